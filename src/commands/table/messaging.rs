//! Messages, transactions and scripts.

use super::Access;
use super::access::{ACCESS, NOT_KEY, RO, RW, UPDATE};
use super::build::rows;
use super::refusals::DEBUGGER;
use super::{Command, Command::*, Promise, Route, Route::*, Row};
use crate::commands::scripts;

const ALL_LIBRARIES: &str = "O(N) for N bytes of all libraries";
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

pub(super) static MESSAGING: &[Row] = rows! { Pubsub:
    "psubscribe" -2 () [PUBSUB NOSCRIPT LOADING STALE] "2.0.0"
        => served(PSubscribe, Messages, "pattern [pattern ...]", "O(N) for N patterns",
            "Lets the connection get the messages of all channels that match a pattern.");
    "publish" 3 () [PUBSUB LOADING STALE FAST] "2.0.0"
        => served(Publish, Messages, "channel message", "O(N+M) for N subscribers of the channel and M patterns",
            "Sends a message to all who subscribe to a channel, on all nodes, and returns how many of them are on this node.")
        .promise(Promise::Message);
    "pubsub" -2 () [] "2.8.0"
        => served(PubSub, Session, "", "Depends on the subcommand.", "A container for Pub/Sub introspection commands.")
        .container(PUBSUB);
    "punsubscribe" -1 () [PUBSUB NOSCRIPT LOADING STALE] "2.0.0"
        => served(PUnsubscribe, Messages, "[pattern [pattern ...]]", "O(N) for N patterns",
            "Ends subscriptions to patterns: these, or all.");
    "spublish" 3 (1 1 1) [PUBSUB LOADING STALE FAST] "7.0.0"
        => served(SPublish, Messages, "shardchannel message", "O(N) for N subscribers of the channel",
            "Sends a message to all who subscribe to a sharded channel, as PUBLISH does.")
        .access(NOT_KEY).promise(Promise::Message);
    "ssubscribe" -2 (1 -1 1) [PUBSUB NOSCRIPT LOADING STALE] "7.0.0"
        => served(SSubscribe, Messages, "shardchannel [shardchannel ...]", "O(N) for N channels",
            "Lets the connection get the messages of sharded channels.")
        .access(NOT_KEY);
    "subscribe" -2 () [PUBSUB NOSCRIPT LOADING STALE] "2.0.0"
        => served(Subscribe, Messages, "channel [channel ...]", "O(N) for N channels",
            "Lets the connection get the messages of channels.");
    "sunsubscribe" -1 (1 -1 1) [PUBSUB NOSCRIPT LOADING STALE] "7.0.0"
        => served(SUnsubscribe, Messages, "[shardchannel [shardchannel ...]]", "O(N) for N channels",
            "Ends subscriptions to sharded channels: these, or all.")
        .access(NOT_KEY);
    "unsubscribe" -1 () [PUBSUB NOSCRIPT LOADING STALE] "2.0.0"
        => served(Unsubscribe, Messages, "[channel [channel ...]]", "O(N) for N channels",
            "Ends subscriptions to channels: these, or all.");
};

pub(super) static TRANSACTION: &[Row] = rows! { Transactions:
    "discard" 1 () [NOSCRIPT LOADING STALE FAST ALLOW_BUSY] "2.0.0"
        => served(Discard, Session, "", "O(N) for N commands", "Drops the commands since MULTI, and ends all watching.");
    "exec" 1 () [NOSCRIPT LOADING STALE SKIP_SLOWLOG] "1.2.0"
        => served(Exec, Rounds, "", "That of the commands.", "Runs the commands since MULTI.")
        .promise(Promise::Transaction);
    "multi" 1 () [NOSCRIPT LOADING STALE FAST ALLOW_BUSY] "1.2.0"
        => served(Multi, Session, "", "O(1)", "Begins a transaction: the next commands wait for EXEC.");
    "unwatch" 1 () [NOSCRIPT LOADING STALE FAST ALLOW_BUSY] "2.2.0"
        => served(Unwatch, Session, "", "O(N) for N keys", "Ends all watching.");
    "watch" -2 (1 -1 1) [NOSCRIPT LOADING STALE FAST ALLOW_BUSY] "2.2.0"
        => served(Watch, Rounds, "key [key ...]", "O(N) for N keys", "Lets the next EXEC do nothing if one of these keys has changed.")
        .access(RO).promise(Promise::Read);
};

pub(super) static SCRIPTING: &[Row] = rows! { Scripting:
    "eval" -3 () [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLEKEYS] "2.6.0"
        => data(scripts::eval, Access::Exact, "script numkeys [key [key ...]] [arg [arg ...]]", "That of the script.",
            "Runs a Lua script on any keys: all of its changes are made, or none.")
        .access(RW | ACCESS | UPDATE).route(Route::Script);
    "eval_ro" -3 () [READONLY NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLEKEYS] "7.0.0"
        => data(scripts::eval, Access::Read, "script numkeys [key [key ...]] [arg [arg ...]]", "That of the script.",
            "Runs a Lua script that only reads.")
        .access(RO | ACCESS).route(Route::Script);
    "evalsha" -3 () [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLEKEYS] "2.6.0"
        => data(scripts::eval, Access::Exact, "sha1 numkeys [key [key ...]] [arg [arg ...]]", "That of the script.",
            "Runs a script that this node knows, as EVAL does.")
        .access(RW | ACCESS | UPDATE).route(Route::Script);
    "evalsha_ro" -3 () [READONLY NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLEKEYS] "7.0.0"
        => data(scripts::eval, Access::Read, "sha1 numkeys [key [key ...]] [arg [arg ...]]", "That of the script.",
            "Runs a script that this node knows, as EVAL_RO does.")
        .access(RO | ACCESS).route(Route::Script);
    "fcall" -3 () [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLEKEYS] "7.0.0"
        => data(scripts::eval, Access::Exact, "function numkeys [key [key ...]] [arg [arg ...]]", "That of the function.",
            "Runs a function of a library, as EVAL runs a script.")
        .access(RW | ACCESS | UPDATE).route(Route::Script);
    "fcall_ro" -3 () [READONLY NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLEKEYS] "7.0.0"
        => data(scripts::eval, Access::Read, "function numkeys [key [key ...]] [arg [arg ...]]", "That of the function.",
            "Runs a function that has the flag no-writes.")
        .access(RO | ACCESS).route(Route::Script);
    "function" -2 () [] "7.0.0"
        => served(Function, Session, "", "Depends on the subcommand.", "A container for commands on function libraries.")
        .container(FUNCTION);
    "script" -2 () [] "2.6.0"
        => served(Command::Script, Session, "", "Depends on the subcommand.", "A container for script cache commands.")
        .container(SCRIPT);
};

static PUBSUB: &[Row] = rows! { Pubsub:
    "pubsub|channels" -2 () [PUBSUB LOADING STALE] "2.8.0"
        => served(PubSubChannels, Session, "[pattern]", "O(N) for N channels",
            "Lists the channels that have subscribers.");
    "pubsub|help" 2 () [LOADING STALE] "6.2.0" => help();
    "pubsub|numpat" 2 () [PUBSUB LOADING STALE] "2.8.0"
        => served(PubSubNumPat, Session, "", "O(1)", "Counts the patterns that have subscribers.");
    "pubsub|numsub" -2 () [PUBSUB LOADING STALE] "2.8.0"
        => served(PubSubNumSub, Session, "[channel [channel ...]]", "O(N) for N channels",
            "Counts the subscribers that channels have.");
    "pubsub|shardchannels" -2 () [PUBSUB LOADING STALE] "7.0.0"
        => served(PubSubShardChannels, Session, "[pattern]", "O(N) for N channels",
            "Lists the sharded channels that have subscribers.");
    "pubsub|shardnumsub" -2 () [PUBSUB LOADING STALE] "7.0.0"
        => served(PubSubShardNumSub, Session, "[shardchannel [shardchannel ...]]", "O(N) for N channels",
            "Counts the subscribers that sharded channels have.");
};

static FUNCTION: &[Row] = rows! { Scripting:
    "function|delete" 3 () [WRITE NOSCRIPT] "7.0.0"
        => served(FunctionDelete, Scripts, "library-name", ALL_LIBRARIES, "Deletes a library and its functions on all nodes.");
    "function|dump" 2 () [NOSCRIPT] "7.0.0"
        => served(FunctionDump, Scripts, "", ALL_LIBRARIES, "Returns all libraries in the format of Redis.");
    "function|flush" -2 () [WRITE NOSCRIPT] "7.0.0"
        => served(FunctionFlush, Scripts, "[ASYNC | SYNC]", ALL_LIBRARIES, "Deletes all libraries on all nodes.");
    "function|help" 2 () [LOADING STALE] "7.0.0" => help();
    "function|kill" 2 () [NOSCRIPT ALLOW_BUSY] "7.0.0"
        => served(FunctionKill, Scripts, "", "O(1)", "Ends the function that has run longest on this node.")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]);
    "function|list" -2 () [NOSCRIPT] "7.0.0"
        => served(FunctionList, Scripts, "[LIBRARYNAME library-name-pattern] [WITHCODE]", ALL_LIBRARIES,
            "Lists the libraries and their functions.");
    "function|load" -3 () [WRITE DENYOOM NOSCRIPT] "7.0.0"
        => served(FunctionLoad, Scripts, "[REPLACE] function-code", ALL_LIBRARIES, "Stores a library on all nodes.");
    "function|restore" -3 () [WRITE DENYOOM NOSCRIPT] "7.0.0"
        => served(FunctionRestore, Scripts, "serialized-value [FLUSH | APPEND | REPLACE]", ALL_LIBRARIES,
            "Stores the libraries of a FUNCTION DUMP on all nodes: all of them, or none.");
    "function|stats" 2 () [NOSCRIPT ALLOW_BUSY] "7.0.0"
        => served(FunctionStats, Scripts, "", "O(1)", "Shows the function that has run longest on this node, and counts the libraries.");
};

static SCRIPT: &[Row] = rows! { Scripting:
    "script|debug" 3 () [NOSCRIPT] "3.2.0" => refused(DEBUGGER);
    "script|exists" -3 () [NOSCRIPT] "2.6.0"
        => served(ScriptExists, Scripts, "sha1 [sha1 ...]", "O(N) for N digests", "Tells which of these scripts this node knows.")
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"]);
    "script|flush" -2 () [NOSCRIPT] "2.6.0"
        => served(ScriptFlush, Scripts, "[ASYNC | SYNC]", "O(N) for N scripts", "Lets this node forget its scripts.").tips(ALL_NODES);
    "script|help" 2 () [LOADING STALE] "5.0.0" => help();
    "script|kill" 2 () [NOSCRIPT ALLOW_BUSY] "2.6.0"
        => served(ScriptKill, Scripts, "", "O(1)", "Ends the script that has run longest on this node.");
    "script|load" 3 () [NOSCRIPT STALE] "2.6.0"
        => served(ScriptLoad, Scripts, "script", "O(N) for N bytes", "Gives this node a script, and returns its digest.").tips(ALL_NODES);
    "script|show" 3 () [NOSCRIPT] "8.0.0"
        => served(ScriptShow, Scripts, "sha1", "O(N) for N bytes", "Returns the source of a script that this node knows.");
};
