//! The rows of DYN.ADMIN, our own commands for operators.
//!
//! `commands::admin` explains how to add one.

use super::build::rows;
use super::{Command::*, Route::*, Row};

const FIGURES: &[&str] = &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"];
const SURVEY: &[&str] = &["nondeterministic_output"];

pub(super) static ROWS: &[Row] = rows! { Server:
    "dyn.admin" -2 () [] "0.1.0"
        => served(DynAdmin, Session, "", "Depends on the subcommand.", "A container for administration commands.")
        .container(ADMIN);
    "dyn.trace" -3 () [NOSCRIPT] "0.2.0"
        => served(DynTrace, Rounds, "command key [argument [argument ...]]", "That of the command.",
            "Runs a single-key or an atomic command, and returns its reply with the time of each step.")
        .tips(&["nondeterministic_output"]);
};

static ADMIN: &[Row] = rows! { Server:
    "dyn.admin|apply" -4 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminApply, Session, "number <JOIN | LEAVE | REMOVE | WEIGHT> node [node ...] [FORCE]", "O(N) for N partitions",
            "Makes the changes of a plan, all at once, unless members have been changed since. Replies when those that leave hold nothing any more. \
             FORCE is as for LEAVE.");
    "dyn.admin|backup" -3 () [ADMIN NOSCRIPT] "0.2.0"
        => served(DynAdminBackup, Session, "<NOW [FULL] [FORCE] | LIST | VERIFY>", "O(N) for N keys",
            "Backs the cluster up to `backup-to`, lists the backups there, or reads and checks them.");
    "dyn.admin|compaction" 3 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminCompaction, Session, "<PAUSE | RESUME>", "O(N) for N cores",
            "Pauses or resumes log flushes and compactions. The write-ahead log grows while they are paused.")
        .tips(FIGURES);
    "dyn.admin|copies" -2 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminCopies, Session, "[number [WAIT]]", "O(N) for N partitions",
            "Returns the replication factor, or changes it step by step. With WAIT it answers when the last rebalance has ended.");
    "dyn.admin|drain" -2 () [ADMIN NOSCRIPT STALE] "0.4.0"
        => served(DynAdmin, Session, "[STATUS | CANCEL]", "O(1)",
            "Fails this node's readiness and moves its work to the other members, returns how far that has come, or takes it back.");
    "dyn.admin|events" 2 () [ADMIN NOSCRIPT STALE] "0.3.0"
        => served(DynAdminEvents, Session, "", "O(N) for N nodes", "Returns all nodes' newest log lines.")
        .tips(SURVEY);
    "dyn.admin|forget" -3 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminForget, Session, "node [GIVE-UP-DATA]", "O(N) for N partitions",
            "Forgets a removed node for good. GIVE-UP-DATA abandons data that only this node has. For the node, LOSS or RESTORE accepts missing writes.");
    "dyn.admin|help" 2 () [LOADING STALE] "0.1.0" => help();
    "dyn.admin|hints" 2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminHints, Session, "", "O(N) for N nodes and cores",
            "Returns the hints that each core keeps for unreachable nodes.")
        .tips(FIGURES);
    "dyn.admin|hotkeys" -2 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminHotKeys, Session, "[CLUSTER]", "O(N) for N cores",
            "Returns the keys that the clients of this node, or of all nodes, use most, with their estimated rates.")
        .tips(FIGURES);
    "dyn.admin|join" -2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminJoin, Session, "[node]", "O(N) for N partitions",
            "Bootstraps a node into the ring: this one, or the one with that id or address.");
    "dyn.admin|key" 3 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminKey, Session, "key", "O(N) for N nodes",
            "Returns a key's versions on each replica, and its hints. It repairs nothing.")
        .tips(SURVEY);
    "dyn.admin|keyspace" -4 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminKeyspace, Session, "<SET | DROP | CHECK> prefix [DB number] [field value [field value ...]]", "O(N) for N keyspaces",
            "Gives the keys with a prefix a policy in place of their earlier one, drops the policy and keeps the keys, or returns what SET would change.");
    "dyn.admin|keyspaces" 2 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminKeyspaces, Session, "", "O(N) for N keyspaces",
            "Returns the keyspaces with their policies, their use on this node, and advice.")
        .tips(FIGURES);
    "dyn.admin|leave" -2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminLeave, Session, "[node] [WAIT] [FORCE]", "O(N) for N partitions",
            "Decommissions a node: this one, or the one with that id or address. With WAIT it answers when that node holds \
             nothing any more. Without FORCE it is refused if fewer members than copies would remain.");
    "dyn.admin|members" 2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminMembers, Session, "", "O(N) for N nodes", "Returns the map of the cluster as this node has it.")
        .tips(FIGURES);
    "dyn.admin|merkle" -2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminMerkle, Session, "[first [last]]", "O(N) for N partitions",
            "Returns the Merkle root of all partitions, of one, or of some.")
        .tips(FIGURES);
    "dyn.admin|moves" 2 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminMoves, Session, "", "O(N) for N partitions",
            "Returns the replicas that a rebalance still has to move, and what each move waits for.")
        .tips(SURVEY);
    "dyn.admin|partitions" -2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminPartitions, Session, "[first [last]]", "O(N) for N partitions",
            "Returns core, keys and files of all partitions, of one, or of some.")
        .tips(FIGURES);
    "dyn.admin|plan" -4 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminPlan, Session, "<JOIN | LEAVE | REMOVE | WEIGHT> node [node ...]", "O(N) for N partitions",
            "Returns the rebalance that membership changes would cause, and the command that makes them.");
    "dyn.admin|reload" 2 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminReload, Session, "", "O(1)", "Lets this node read its TLS certificate and the cluster's secret again.");
    "dyn.admin|remove" 3 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminRemove, Session, "node", "O(N) for N partitions",
            "Removes a node that does not answer: the others take over its partitions. Replies when it is removed.");
    "dyn.admin|resources" 2 () [ADMIN NOSCRIPT STALE] "0.3.0"
        => served(DynAdminResources, Session, "", "O(N) for N nodes", "Returns each node's capacity and certificate expiry.")
        .tips(SURVEY);
    "dyn.admin|ring" -2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminRing, Session, "[OWNERS]", "O(N) for N partitions",
            "Returns how the partitions are spread over the nodes, or the replicas of each.")
        .tips(FIGURES);
    "dyn.admin|ring-cores" -2 () [ADMIN NOSCRIPT STALE] "0.4.0"
        => served(DynAdmin, Session, "[cores]", "O(N) for N partitions",
            "Returns how equal the cores of each node are, or balances the ring for nodes with this number of cores.");
    "dyn.admin|scrub" -2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminScrub, Session, "[PLACES | NOW]", "O(N) for N cores",
            "Returns how far the scrub has come, or the damaged places that it has found, or lets it read everything now.")
        .tips(FIGURES);
    "dyn.admin|slow" -2 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminSlow, Session, "[seconds]", "O(N) for N nodes",
            "Returns the slowest recent requests of all nodes, with their waits included.")
        .tips(SURVEY);
    "dyn.admin|snapshot" -3 () [ADMIN NOSCRIPT] "0.1.0"
        => served(DynAdminSnapshot, Session, "directory [ALL]", "O(N) for N files, and for the bytes of the log",
            "Writes a snapshot of the node to a directory of its machine, or with ALL those of all members as of one moment.")
        .tips(FIGURES);
    "dyn.admin|status" 2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminStatus, Session, "", "O(N) for N cores", "Returns how the node, the cluster, and each of its cores stand.")
        .tips(FIGURES);
    "dyn.admin|sync" -2 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminSync, Session, "[first [last]]", "O(N) for N partitions",
            "Returns since when anti-entropy knows replicas to be equal, for all partitions, one, or some, by peer.")
        .tips(FIGURES);
    "dyn.admin|top" -2 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminTop, Session, "[HISTORY] [seconds [node]]", "O(N) for N nodes and cores",
            "Returns the load and the latency of each node and core, or their history for the cluster or one node.")
        .tips(SURVEY);
    "dyn.admin|upgrade" -2 () [ADMIN NOSCRIPT STALE] "0.4.0"
        => served(DynAdmin, Session, "[FINALIZE]", "O(N) for N nodes",
            "Returns whether the last upgrade is finalized, or finalizes it. Older versions cannot run afterwards.");
    "dyn.admin|users" -2 () [ADMIN NOSCRIPT STALE] "0.2.0"
        => served(DynAdminUsers, Session, "[IMPORT text | CHECK text]", "O(N) for N users",
            "Returns the users and their rules, defines those of an ACL file anew, or returns what that would change.");
    "dyn.admin|weight" 4 () [ADMIN NOSCRIPT STALE] "0.1.0"
        => served(DynAdminWeight, Session, "node weight", "O(N) for N partitions",
            "Says how much a node takes, compared with others; the usual weight is 100.");
};
