//! Cluster commands: each core is announced as a node of its own.

use super::build::rows;
use super::category::CONNECTION;
use super::refusals::{HOT_KEYS, LEADERLESS, NODE_FIGURES, OWN_PLACEMENT};
use super::{Command::*, Route::*, Row};

const CHANGES_BY_ITSELF: &[&str] = &["nondeterministic_output"];

pub(super) static ROWS: &[Row] = rows! { Cluster:
    "cluster" -2 () [] "3.0.0"
        => served(Cluster, Session, "", "Depends on the subcommand.", "A container for Redis Cluster commands.")
        .container(CLUSTER);
    "readonly" 1 () [LOADING STALE FAST] "3.0.0"
        => served(ReadOnly, Session, "", "O(1)", "Lets the connection read at any replica of a key without MOVED.")
        .categories_instead(CONNECTION);
    "readwrite" 1 () [LOADING STALE FAST] "3.0.0"
        => served(ReadWrite, Session, "", "O(1)", "Undoes READONLY.")
        .categories_instead(CONNECTION);
    "asking" 1 () [FAST] "3.0.0"
        => served(Asking, Session, "", "O(1)", "Accepted; no slot is ever half moved.")
        .categories_instead(CONNECTION);
    "sentinel" -2 () [] "2.8.4"
        => served(Sentinel, Session, "", "Depends on the subcommand.", "A container for Redis Sentinel commands.")
        .container(SENTINEL);
};

/// The master name is ignored: there is one cluster, and it has no leader.
static SENTINEL: &[Row] = rows! { Cluster:
    "sentinel|ckquorum" 3 () [] "2.8.4"
        => served(SentinelCkQuorum, Session, "master-name", "O(N) for N nodes", "Tells how many nodes answer.");
    "sentinel|get-master-addr-by-name" 3 () [] "2.8.4"
        => served(SentinelGetMasterAddrByName, Session, "master-name", "O(N) for N nodes",
            "Returns the address of the client's master: a node that answers.");
    "sentinel|help" 2 () [] "6.2.0" => help();
    "sentinel|master" 3 () [] "2.8.4"
        => served(SentinelMaster, Session, "master-name", "O(N) for N nodes", "Describes the client's master.");
    "sentinel|masters" 2 () [] "2.8.4"
        => served(SentinelMasters, Session, "", "O(N) for N nodes",
            "Describes the client's master, under the cluster's name and as mymaster.");
    "sentinel|myid" 2 () [] "6.2.0"
        => served(SentinelMyId, Session, "", "O(1)", "Returns the id of this node.");
    "sentinel|replicas" 3 () [] "5.0.0"
        => served(SentinelReplicas, Session, "master-name", "O(N) for N nodes", "Describes the other nodes that answer.");
    "sentinel|sentinels" 3 () [] "2.8.4"
        => served(SentinelSentinels, Session, "master-name", "O(N) for N nodes", "Describes the other nodes that answer.");
    "sentinel|slaves" 3 () [] "2.8.0"
        => served(SentinelSlaves, Session, "master-name", "O(N) for N nodes", "Describes the other nodes that answer.")
        .deprecated("5.0.0", "`SENTINEL REPLICAS`");

    "sentinel|config" -4 () [ADMIN] "6.2.0" => refused(LEADERLESS);
    "sentinel|failover" 3 () [ADMIN] "2.8.4" => refused(LEADERLESS);
    "sentinel|flushconfig" 2 () [ADMIN] "2.8.4" => refused(LEADERLESS);
    "sentinel|monitor" 6 () [ADMIN] "2.8.4" => refused(LEADERLESS);
    "sentinel|remove" 3 () [ADMIN] "2.8.4" => refused(LEADERLESS);
    "sentinel|reset" 3 () [ADMIN] "2.8.4" => refused(LEADERLESS);
    "sentinel|set" -5 () [ADMIN] "2.8.4" => refused(LEADERLESS);
};

static CLUSTER: &[Row] = rows! { Cluster:
    "cluster|countkeysinslot" 3 () [STALE] "3.0.0"
        => served(ClusterCountKeysInSlot, Slot, "slot",
            "O(N) for N keys of the slot's partition",
            "Counts the keys of a slot.");
    "cluster|getkeysinslot" 4 () [STALE] "3.0.0"
        => served(ClusterGetKeysInSlot, Slot, "slot count", "O(N) for N keys of the slot's partition",
            "Returns some keys of a slot.")
        .tips(CHANGES_BY_ITSELF);
    "cluster|help" 2 () [LOADING STALE] "5.0.0" => help();
    "cluster|info" 2 () [STALE] "3.0.0"
        => served(ClusterInfo, Session, "", "O(1)", "Returns the cluster's state.").tips(CHANGES_BY_ITSELF);
    "cluster|keyslot" 3 () [STALE] "3.0.0"
        => served(ClusterKeySlot, Session, "key-name", "O(N) for N bytes of the key", "Returns the slot of a key.");
    "cluster|links" 2 () [STALE] "7.0.0"
        => served(ClusterLinks, Session, "", "O(N) for N connections",
            "Returns the connections of this node's cores to other nodes.")
        .tips(CHANGES_BY_ITSELF);
    "cluster|myid" 2 () [STALE] "3.0.0"
        => served(ClusterMyId, Session, "", "O(1)", "Returns the id of the node that answers.");
    "cluster|myshardid" 2 () [STALE] "7.2.0"
        => served(ClusterMyShardId, Session, "", "O(1)", "Returns the id of the shard whose primary answers.")
        .tips(CHANGES_BY_ITSELF);
    "cluster|nodes" 2 () [STALE] "3.0.0"
        => served(ClusterNodes, Session, "", "O(N) for N nodes", "Describes the nodes and their slots as text.")
        .tips(CHANGES_BY_ITSELF);
    "cluster|shards" 2 () [STALE] "7.0.0"
        => served(ClusterShards, Session, "", "O(N) for N nodes", "Describes the slots and the nodes that hold them.")
        .tips(CHANGES_BY_ITSELF);
    "cluster|slots" 2 () [STALE] "3.0.0"
        => served(ClusterSlots, Session, "", "O(N) for N nodes", "Describes the slots and the nodes that hold them.")
        .tips(CHANGES_BY_ITSELF).deprecated("7.0.0", "`CLUSTER SHARDS`");

    "cluster|addslots" -3 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|addslotsrange" -4 () [ADMIN STALE NO_ASYNC_LOADING] "7.0.0" => refused(OWN_PLACEMENT);
    "cluster|bumpepoch" 2 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|delslots" -3 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|delslotsrange" -4 () [ADMIN STALE NO_ASYNC_LOADING] "7.0.0" => refused(OWN_PLACEMENT);
    "cluster|failover" -2 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|flushslots" 2 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|forget" 3 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|meet" -4 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|replicate" 3 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|reset" -2 () [ADMIN NOSCRIPT STALE] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|saveconfig" 2 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|set-config-epoch" 3 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|setslot" -4 () [ADMIN STALE NO_ASYNC_LOADING] "3.0.0" => refused(OWN_PLACEMENT);
    "cluster|migration" -4 () [ADMIN STALE NO_ASYNC_LOADING] "8.4.0" => refused(OWN_PLACEMENT);
    "cluster|syncslots" -3 () [ADMIN STALE NO_ASYNC_LOADING] "8.4.0" => refused(OWN_PLACEMENT);
    "cluster|cancelslotmigrations" 2 () [ADMIN STALE NO_ASYNC_LOADING] "9.0.0" => refused(OWN_PLACEMENT);
    "cluster|flushslot" -3 () [WRITE ADMIN NO_ASYNC_LOADING] "9.0.0" => refused(OWN_PLACEMENT);
    "cluster|getslotmigrations" 2 () [ADMIN STALE NO_ASYNC_LOADING] "9.0.0" => refused(OWN_PLACEMENT);
    "cluster|migrateslots" -4 () [ADMIN STALE NO_ASYNC_LOADING] "9.0.0" => refused(OWN_PLACEMENT);
    "cluster|slot-stats" -4 () [LOADING STALE] "8.2.0" => refused(HOT_KEYS);
    "cluster|count-failure-reports" 3 () [ADMIN STALE] "3.0.0" => refused(NODE_FIGURES);
    "cluster|replicas" 3 () [ADMIN STALE] "5.0.0" => refused(NODE_FIGURES);
    "cluster|slaves" 3 () [ADMIN STALE] "3.0.0" => refused(NODE_FIGURES);
};
