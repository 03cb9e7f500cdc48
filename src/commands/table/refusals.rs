//! Why commands are not served, and what to use instead: two half sentences that every refusal prints.

/// One reason, shared by all commands that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The reason for the refusal.
    pub why: &'static str,
    /// The alternative to use.
    pub instead: &'static str,
}

macro_rules! refusals {
    ($($(#[$doc:meta])* $name:ident: $why:literal; $instead:literal;)*) => {
        $($(#[$doc])* pub const $name: Refusal = Refusal { why: $why, instead: $instead };)*
    };
}

// The hidden ones are of commands that are served now. They stay for programs written against earlier releases.
refusals! {
    /// Commands that need a CASPaxos round, while a member is too old to be an acceptor.
    OLD_MEMBER: "a member of the cluster runs an older version, and could change the key in between";
        "upgrade all members, then send it again";
    /// The same, for commands that `relaxed-commands` would allow anyway.
    OLD_MEMBER_OR_RELAXED: "a member of the cluster runs an older version, and could change the key in between";
        "upgrade all members, or let it be done in two steps with relaxed-commands = yes";
    /// Collections, while a member is too old to store them.
    OLD_FORMAT: "a member of the cluster runs an older version, which stores only strings"; "upgrade all members, then send it again";
    #[doc(hidden)]
    COMPARISON: "values are not compared in the store"; "GET both values and compare them in the client";
    #[doc(hidden)]
    TWO_KEYS: "two keys live on different cores and replicas and do not change together";
        "read the old key, write the new one, then remove the old";
    #[doc(hidden)]
    MOVES: "a key of another database is another key, and two keys do not change together";
        "GET the key, SET it in the other database, then DEL it here";
    /// SWAPDB.
    SWAPPED_DATABASES: "the database is a part of each key's name"; "let the clients SELECT the other one";
    /// Redis' serialised values.
    MIGRATION: "a node does not move single keys to another server"; "use DUMP and RESTORE, or annulus export and annulus import";
    #[doc(hidden)]
    OWN_FORMAT: "Redis' serialised values are neither written nor read"; "copy keys with SCAN, GET, PTTL and SET";
    #[doc(hidden)]
    SORTING: "only strings are stored, and there is no list or set to sort"; "sort in the client";
    /// OBJECT.
    STATISTICS_OF_KEYS: "values have no record of their use"; "use OBJECT ENCODING, MEMORY USAGE or DYN.ADMIN HOTKEYS";
    /// CLIENT TRACKING, while a member is too old for it.
    OLD_TRACKING: "a member of the cluster runs an older version, which reports no changes of keys"; "upgrade all members, then send it again";
    #[doc(hidden)]
    CLIENT_CACHES: "the keys that clients cache are not tracked"; "let cached values expire in the client";
    #[doc(hidden)]
    NO_FAILOVER: "no failover has to wait for clients to pause"; "stop the traffic at the clients";
    #[doc(hidden)]
    NOTHING_BLOCKS: "no command blocks"; "close a connection with CLIENT KILL";
    #[doc(hidden)]
    ACCOUNTS: "every client has the same rights"; "set requirepass and use AUTH";
    /// CONFIG REWRITE.
    CONFIGURATION_FILE: "the server never writes its configuration file";
        "edit the file, and CONFIG SET until the next start";
    /// Snapshots and rewrites.
    DURABLE_LOG: "the log keeps every write, and is compacted in the background";
        "see INFO persistence and the setting durability; DYN.ADMIN BACKUP NOW takes a backup";
    /// DEBUG.
    INTERNALS: "clients cannot reach into the server"; "use INFO, SLOWLOG and LATENCY HISTOGRAM";
    /// LATENCY but for HISTOGRAM.
    LATENCY_EVENTS: "latency events are not sampled"; "use LATENCY HISTOGRAM or SLOWLOG";
    /// Redis' replication.
    LEADERLESS: "no node leads or follows another"; "see CLUSTER NODES and INFO";
    /// MEMORY but for USAGE.
    MEMORY_FIGURES: "the allocator has nothing to report or to purge"; "use INFO memory or MEMORY USAGE";
    /// MODULE.
    MODULES: "no code is loaded into the server"; "see COMMAND LIST for what is served";
    #[doc(hidden)]
    MONITORING: "a feed of all commands would slow every core"; "use SLOWLOG, LATENCY HISTOGRAM or INFO commandstats";
    /// Redis 8's arrays.
    ARRAYS: "arrays are not stored"; "use a list, or a hash with the indexes as its fields";
    /// Redis 8's vector sets.
    VECTOR_SETS: "vector sets are not stored"; "keep the vectors in a search engine";
    /// DIGEST, IFDEQ and IFDNE.
    DIGESTS: "values have no digests"; "compare the value itself, with IFEQ or IFNE";
    /// INCREX.
    BOUNDED_COUNTERS: "an increment has no bounds and no expiry"; "use INCRBY and EXPIRE in a script";
    /// Redis 8's further commands on streams.
    STREAM_EXTENSIONS: "streams have the features of Redis 8.2"; "use XADD with your own ids, and XCLAIM";
    /// CLUSTERSCAN.
    SLOT_SCANS: "a cursor names no slot"; "use SCAN";
    /// COMMANDLOG.
    COMMAND_LOG: "large requests and replies are not logged"; "use SLOWLOG or DYN.ADMIN SLOW";
    /// HOTKEYS and CLUSTER SLOT-STATS.
    HOT_KEYS: "Redis' statistics of keys and slots are not kept"; "use DYN.ADMIN HOTKEYS or DYN.ADMIN PARTITIONS";
    /// LOLWUT.
    PICTURES: "the server draws no pictures"; "see INFO server for its version";
    /// CLUSTER's figures about one node.
    NODE_FIGURES: "Redis' cluster bus and replica sets do not exist here"; "use CLUSTER SHARDS or CLUSTER NODES";
    /// CLUSTER's changes of placement.
    OWN_PLACEMENT: "the nodes place slots themselves"; "see CLUSTER SHARDS for where they are";
    #[doc(hidden)]
    LISTS: "only strings are stored"; "keep the list in one encoded value, or one key per element";
    #[doc(hidden)]
    HASHES: "only strings are stored"; "keep one key per field, or all fields in one encoded value";
    #[doc(hidden)]
    SETS: "only strings are stored"; "keep one key per member, or the set in one encoded value";
    #[doc(hidden)]
    SORTED_SETS: "only strings are stored, and keys have no order"; "keep the ranking in one encoded value";
    #[doc(hidden)]
    STREAMS: "streams are not stored"; "use a list or a sorted set, or a message log beside the store";
    #[doc(hidden)]
    BITMAPS: "values are read and written as a whole"; "GET the value, use its bits in the client and SET it";
    #[doc(hidden)]
    SKETCHES: "only plain strings are stored"; "keep the sketch of a library in the client as a value";
    #[doc(hidden)]
    PLACES: "distances are not computed in the store"; "keep geohashes as the scores of a sorted set";
    #[doc(hidden)]
    SORT_PATTERNS: "a pattern names keys on other cores and nodes"; "read those keys with MGET, and sort in the client";
    /// PFDEBUG and PFSELFTEST.
    HYPERLOGLOG_TESTS: "clients cannot reach into the server"; "GET the value, which has Redis' encoding";
    #[doc(hidden)]
    FUNCTIONS: "no code is stored in the cluster"; "send the code as a script, with EVAL or SCRIPT LOAD";
    /// SCRIPT DEBUG.
    DEBUGGER: "a script that waits would hold its core"; "use redis.log, or return what you want to see";
}
