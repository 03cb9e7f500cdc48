//! The error replies that a client must be ready for, as the manual lists them.
//!
//! The full texts are in the code that sends them. `tests/node/manual/tables.rs` checks that each row occurs in the
//! sources, and that each error word in the sources has a row.

/// One kind of error reply.
#[derive(Clone, Copy, Debug)]
pub struct ErrorReply {
    /// How the reply begins; `…` stands for any text.
    pub begins: &'static str,
    /// The cause, in Markdown.
    pub why: &'static str,
    /// The remedy, in Markdown.
    pub remedy: &'static str,
}

impl ErrorReply {
    /// Whether the write may have been carried out.
    pub fn may_have_written(&self) -> bool {
        self.begins.starts_with("INDOUBT")
    }
}

/// All kinds.
pub const ERROR_REPLIES: &[ErrorReply] = &[
    ErrorReply {
        begins: "ERR … is not served by Annulus",
        why: "the command is refused: see [refused commands](commands.md#refused-commands)",
        remedy: "what the text says",
    },
    ErrorReply { begins: "NOAUTH", why: "the client must log in", remedy: "AUTH, or the client's password option" },
    ErrorReply {
        begins: "WRONGPASS",
        why: "the password is wrong, or the [user](security.md#users) is unknown or off",
        remedy: "check both; `ACL LOG` shows the name that the client gave",
    },
    ErrorReply {
        begins: "NOPERM",
        why: "the user's [rules](security.md#rules) deny the command, a key or a channel",
        remedy: "`ACL LOG` shows which; allow it with `ACL SETUSER`",
    },
    ErrorReply {
        begins: "ERR this port needs TLS",
        why: "the node requires [TLS](security.md#2-give-clients-tls), and closes the connection",
        remedy: "turn TLS on in the client",
    },
    ErrorReply { begins: "NOPROTO", why: "HELLO asked for an unknown version of the protocol", remedy: "use 2 or 3" },
    ErrorReply {
        begins: "LOADING",
        why: "the node reads its log, or waits for a seed to say which cluster there is",
        remedy: "connect again later; the reply says how far the node is, or what it waits for",
    },
    ErrorReply {
        begins: "CLUSTERDOWN",
        why: "the cluster is not founded yet, or no node owns the key's partition",
        remedy: "start the other nodes; `annulus admin status` shows which are missing",
    },
    ErrorReply {
        begins: "MOVED",
        why: "you are on a core's port, and the core is not the key's primary",
        remedy: "use a cluster client, or the base port",
    },
    ErrorReply {
        begins: "OOM",
        why: "the memory limit is reached, and the key is new or its collection would grow",
        remedy: "delete keys, raise `memory-limit`, or add memory",
    },
    ErrorReply {
        begins: "OOM open transactions",
        why: "the commands that wait for EXEC, and the watched keys, take too much memory",
        remedy: "send smaller transactions, or raise `memory-limit`",
    },
    ErrorReply {
        begins: "OOM the keys of blocked clients",
        why: "blocking commands name too many keys together",
        remedy: "name fewer keys, or raise `memory-limit`",
    },
    ErrorReply {
        begins: "OOM subscriptions",
        why: "the node's subscriptions would exceed a quarter of `memory-limit`",
        remedy: "subscribe to fewer channels, or raise `memory-limit`",
    },
    ErrorReply {
        begins: "OOM the command needs",
        why: "the request has so many arguments, keys or bytes that it can never fit into `memory-limit`",
        remedy: "send fewer arguments at once, or raise `memory-limit`",
    },
    ErrorReply {
        begins: "OOM too many large commands",
        why: "the request exceeds the memory for input, or other clients have held that for 5 s",
        remedy: "send it again later, or raise `memory-limit`",
    },
    ErrorReply {
        begins: "BUSY",
        why: "a snapshot or too many membership changes are in progress; or a core has too many requests of \
            other nodes' clients in flight: 32,768 keys, or 256 MiB. (The core's own clients wait instead)",
        remedy: "ask again when the snapshot has ended, or a little later",
    },
    ErrorReply {
        begins: "BUSY the node is overloaded",
        why: "the command has waited longer than `shed-after`: see [overload](performance.md#overload)",
        remedy: "send it again after a random, growing pause; lower the load, or add nodes",
    },
    ErrorReply {
        begins: "MISCONF the disk is nearly full",
        why: "a [disk watermark](operations.md#disk) is reached",
        remedy: "free space on the file system",
    },
    ErrorReply {
        begins: "MISCONF this core is read-only",
        why: "disk writes have failed, or files of the node were removed",
        remedy: "see the log, replace the disk or [bring the files back](operations.md#files-that-are-missing), \
            start the node again",
    },
    ErrorReply {
        begins: "INDOUBT",
        why: "the disk write failed, or fewer than W nodes have confirmed the write in time, or only some \
            keys of the command were written: then the text ends with why the others were refused",
        remedy: "read the key before you write again: see \
            [consistency](guarantees.md#indoubt-the-outcome-of-a-write-is-unknown)",
    },
    ErrorReply {
        begins: "INDOUBT FLUSHALL is under way",
        why: "all keys are deleted as soon as the member that is named answers",
        remedy: "start that member; go on writing: new writes are kept",
    },
    ErrorReply {
        begins: "ERR FLUSHALL …",
        why: "a member does not answer, runs an older version, or has a clock that is more than a minute \
            ahead",
        remedy: "what the text says, then ask again",
    },
    ErrorReply {
        begins: "NOQUORUM",
        why: "too few nodes answered for R or W until the deadline, or this node coordinates no writes now",
        remedy: "check which nodes are down, or lower the quorum: `DYN.CONSISTENCY`",
    },
    ErrorReply { begins: "INVALIDOBJ", why: "a HyperLogLog's string was changed", remedy: "delete the key" },
    ErrorReply {
        begins: "WRONGTYPE",
        why: "the key holds another type than the command needs. DYN.GET reads only strings",
        remedy: "see its type with TYPE",
    },
    ErrorReply {
        begins: "UNBLOCKED",
        why: "CLIENT UNBLOCK with ERROR has ended a blocking pop",
        remedy: "send the pop again if the client should go on",
    },
    ErrorReply {
        begins: "NOINDEX",
        why: "DYN.RANGE needs an [ordered index](ranges.md#the-index) that is being built, or cannot be built",
        remedy: "send it again while the reply shows progress; otherwise what the text says",
    },
    ErrorReply {
        begins: "TRYAGAIN the node is shutting down",
        why: "the node is stopping",
        remedy: "connect to another node, or again later",
    },
    ErrorReply {
        begins: "EXECABORT",
        why: "a command since MULTI was refused",
        remedy: "mend that command, and send the transaction again",
    },
    ErrorReply {
        begins: "CROSSSLOT",
        why: "SSUBSCRIBE names channels of several slots",
        remedy: "send one command for each slot",
    },
    ErrorReply {
        begins: "NOSCRIPT",
        why: "this node does not know the script",
        remedy: "send it with EVAL; client libraries do so by themselves",
    },
    ErrorReply { begins: "BUSYKEY", why: "RESTORE has found its key", remedy: "add REPLACE, or use another key" },
    ErrorReply {
        begins: "NOGROUP",
        why: "the stream or its consumer group does not exist",
        remedy: "send XGROUP CREATE with MKSTREAM",
    },
    ErrorReply { begins: "BUSYGROUP", why: "XGROUP CREATE has found its group", remedy: "use that group" },
    ErrorReply {
        begins: "NOTBUSY",
        why: "SCRIPT KILL or FUNCTION KILL found nothing to end on this node",
        remedy: "nothing: a script that runs too long ends by itself",
    },
    ErrorReply {
        begins: "BUSY The script",
        why: "the script ran longer than `busy-reply-threshold`",
        remedy: "shorten the script, or raise the setting",
    },
    ErrorReply {
        begins: "TOOMANYSIBLINGS",
        why: "writers that do not read have made 64 siblings of a key, or a new expiry or a transaction could drop a sibling",
        remedy: "`DYN.GET` the key, and `DYN.PUT` it with the context; or DEL it",
    },
    ErrorReply {
        begins: "ERR the value is too long",
        why: "the value, or the value with the siblings that would stay beside it, has more than 32 MiB",
        remedy: "write shorter values; a write with the context of `DYN.GET` replaces the siblings",
    },
    ErrorReply {
        begins: "ERR reading the value failed",
        why: "a record cannot be read, or its checksum is wrong",
        remedy: "see the log; write the key again",
    },
    ErrorReply {
        begins: "ERR Can't execute '…': only (P|S)SUBSCRIBE …",
        why: "the connection has subscribed to messages, and in RESP2 it can do nothing else",
        remedy: "use another connection, or `HELLO 3` before it subscribes",
    },
    ErrorReply {
        begins: "ERR one connection subscribes to at most …",
        why: "see [limits](limits.md#sizes)",
        remedy: "subscribe with several connections",
    },
    ErrorReply {
        begins: "ERR max number of clients reached",
        why: "`maxclients` is reached",
        remedy: "`CONFIG SET maxclients`, or fewer connections",
    },
    ErrorReply {
        begins: "ERR the key has … bytes",
        why: "a key has at most 65,535 bytes, outside database 0 at most 65,526",
        remedy: "use shorter keys",
    },
    ErrorReply {
        begins: "ERR databases other than 0 …",
        why: "a member of the cluster runs a version that does not know them",
        remedy: "upgrade the node that is named",
    },
    ErrorReply {
        begins: "ERR nothing was done: SELECT was refused before",
        why: "the command was meant for the database that SELECT did not choose",
        remedy: "look at the answer of SELECT; `SELECT 0` goes on in database 0",
    },
    ErrorReply {
        begins: "ERR string exceeds maximum allowed size",
        why: "the value is longer than `proto-max-bulk-len`",
        remedy: "write shorter values, or raise it (at most 32 MiB)",
    },
    ErrorReply {
        begins: "ERR Protocol error: …",
        why: "the request is malformed or too large",
        remedy: "the connection is closed; [net](../../net/README.md#resp-requests) lists the texts",
    },
];
