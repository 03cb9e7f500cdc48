//! The table of keys: every key of the configuration file once, with its section of the listing and its line in the
//! manual.

/// One key of the configuration.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    /// As written in the file.
    pub(super) name: &'static str,
    /// Under which heading it is printed.
    pub(super) section: &'static str,
    /// The value may be an array in the file, and a comma-separated list in a flag.
    pub(super) is_list: bool,
    /// Its description in the manual, in Markdown.
    pub(super) meaning: &'static str,
    /// The default in words, where it is absent or depends on the machine or on other keys.
    pub(super) default: Option<&'static str>,
}

impl Key {
    const fn by_default(mut self, words: &'static str) -> Self {
        self.default = Some(words);
        self
    }
}

const fn key(section: &'static str, name: &'static str, meaning: &'static str) -> Key {
    Key { name, section, meaning, default: None, is_list: false }
}

const fn list(section: &'static str, name: &'static str, meaning: &'static str) -> Key {
    Key { name, section, meaning, default: None, is_list: true }
}

/// Every key, in the order in which the listing prints them; sections are contiguous.
pub(super) const KEYS: &[Key] = &[
    key("storage", "data", "data directory; one process at a time can use it").by_default("`./annulus-data`"),
    key("storage", "durability", "`sync`, `interval` or `memory`: [what a reply guarantees](guarantees.md#durability)"),
    key("storage", "interval", "for `durability = \"interval\"`; 10 ms to 1 s"),
    key(
        "storage",
        "hot-log-bytes",
        "budget of the log, shared by the cores; 5 % of the live bytes where that is more. Above the \
         budget writers are slowed down, and at one and a half of it they wait. A segment is an eighth of a core's \
         share, 4 to 64 MiB",
    )
    .by_default("256 MiB"),
    key(
        "storage",
        "partitions",
        "a power of two up to 16384, fixed at founding; without it, that of the cluster, or 128 for each core",
    ),
    key("memory", "memory-limit", "index, cache and buffers together; at least 16 MiB for each core")
        .by_default("80 % of the cgroup or machine"),
    key("memory", "cache", "the newest part of the log, and values that were read; at most half of `memory-limit`")
        .by_default("a quarter of `memory-limit`"),
    key(
        "memory",
        "maxmemory-policy",
        "at `memory-limit`, `noeviction` refuses new keys; with memory durability, `allkeys-lrm` [evicts](cache.md); the \
         same on every node",
    ),
    key("network", "listen", "base address; the port is at most 55535"),
    key("network", "http", "health, metrics and the console, or `off`").by_default("`127.0.0.1`, base port + 2000"),
    key(
        "network",
        "console",
        "the [console](console.md#console-access): `on`, `off`, or `insecure` to need no TLS beyond loopback",
    ),
    list("network", "console-hosts", "further host names under which browsers reach the console").by_default("none"),
    key("network", "insecure", "the node may listen beyond loopback without a password"),
    key("network", "requirepass", "password of the [user](security.md#users) `default`, at most 512 bytes")
        .by_default("none"),
    key("network", "announce", "CLUSTER replies name every `core`, or the `node` as one, or are `off` (standalone)"),
    key("network", "announce-host", "host in CLUSTER and MOVED replies, and for other nodes").by_default("as reached"),
    key(
        "network",
        "announce-port",
        "base port in these replies, where clients reach the node through other ports (containers, NAT); \
         core k is on it plus 1 plus k",
    )
    .by_default("port of `listen`"),
    key("security", "tls", "[TLS for clients](security.md): `off`, `allowed` beside plain connections, or `required`")
        .by_default("`required` with a certificate"),
    key("security", "tls-cert-file", "the node's certificate and its issuers, as PEM").by_default("none"),
    key("security", "tls-key-file", "its key, as PEM").by_default("none"),
    key("security", "tls-auth-clients", "whether clients present certificates: `no`, `optional` or `yes`"),
    key("security", "tls-ca-cert-file", "the issuers of client certificates, as PEM").by_default("none"),
    key("security", "tls-auth-clients-user", "the first DNS name in a client's certificate logs that user in"),
    key("security", "peer-encryption", "links are encrypted if both nodes can (`auto`), always (`required`), or `off`"),
    key("security", "snapshot-root", "snapshots go below this directory; users other than `default` need it")
        .by_default("none"),
    key(
        "security",
        "rescue",
        "from loopback, `default` [logs in by `requirepass`](security.md#locked-out) and may do everything",
    ),
    key("backup", "backup-to", "a directory or `s3://BUCKET/PATH` for [backups](backup.md); the same on every node")
        .by_default("none"),
    key(
        "backup",
        "backup-every",
        "the time between two runs, or `never`; below an hour, most runs are [deltas](backup.md#runs-every-minute)",
    ),
    key("backup", "backup-at", "a time of day for runs, in UTC; with it, `backup-every` is a day by default"),
    key("backup", "backup-keep", "how far back a restore can go; at least a day"),
    key(
        "backup",
        "backup-rate",
        "bytes that a run reads in a second, on all members together; a key counts as at least 1 KiB",
    ),
    key("backup", "backup-endpoint", "the URL of an S3-compatible store").by_default("Amazon S3"),
    key("backup", "backup-region", "the bucket's region"),
    key("backup", "backup-credentials-file", "the store's keys, as in `~/.aws/credentials`")
        .by_default("the `AWS_` variables"),
    key("backup", "backup-ca-file", "the authorities of the store's certificate, as PEM")
        .by_default("the system's, else Mozilla's"),
    key("backup", "backup-instance-role", "take the keys from the machine's EC2 metadata service instead"),
    key(
        "cluster",
        "cluster",
        "name of the cluster, 1 to 64 printable characters; without it the node is alone for ever",
    )
    .by_default("none"),
    key(
        "cluster",
        "secret-file",
        "needed with `cluster`: a file whose line of at least 16 bytes is the same on every node",
    )
    .by_default("none"),
    list(
        "cluster",
        "seeds",
        "other nodes, each by the address of its `listen` (`[\"db1:7379\", \"db2:7379\"]`). Nodes talk \
         to each other at that port plus 10000. A node with another `peer-listen` port is named by that \
         port minus 10000",
    )
    .by_default("none"),
    key(
        "cluster",
        "found",
        "so many nodes with empty directories become the cluster as soon as they see each other; ignored \
         by a node that is a member",
    )
    .by_default("none"),
    key(
        "cluster",
        "zone",
        "the failure domain, such as a rack: replicas are spread over zones; at most 63 characters. \
         A member's new zone counts when no other membership change is in progress",
    )
    .by_default("as the cluster knows it"),
    key("cluster", "peer-listen", "where other nodes connect, TCP and UDP; no wildcard unless `announce-host` is set")
        .by_default("host of `listen`, base port + 10000"),
    key(
        "cluster",
        "peer-announce",
        "HOST:PORT under which other nodes reach `peer-listen`, where something stands between",
    )
    .by_default("`announce-host`, or `peer-listen`"),
    key(
        "cluster",
        "copies",
        "the replication factor (N) with which the cluster is founded, at most 16; the same on every node, also after `annulus admin copies`",
    ),
    key("cluster", "read-quorum", "nodes that answer a read (R)").by_default("a majority of N"),
    key("cluster", "write-quorum", "nodes that have a write before it is acknowledged (W)")
        .by_default("a majority of N"),
    key("cluster", "durable-quorum", "how many of them have it on stable storage (DW)")
        .by_default("W with `durability = \"sync\"`, else 0"),
    key(
        "cluster",
        "deadline",
        "a command is answered by then; one that writes a large value, a second later for every 4 MiB of \
         it; across data centres, twelve round trips later; a Paxos write in doubt, up to 15 times as long later; 10 ms to 60 s",
    ),
    key(
        "cluster",
        "when-cut-off",
        "what a node does while fewer nodes answer than R or W ask for: `refuse`, or `serve` with those \
         that do: see [consistency](guarantees.md#a-node-that-is-cut-off)",
    ),
    key(
        "cluster",
        "demote-when-slow",
        "a node that most peers find slow leaves exact commands and cluster clients to others: see \
         [latency](performance.md#demotion)",
    ),
    key(
        "cluster",
        "replace-dead-after",
        "a member that does not answer for so long is removed, and the cluster rebalances: see \
         [machines](machines.md#let-the-cluster-replace-a-dead-node); 1 min to 30 days; the same on every \
         node",
    )
    .by_default("`off`"),
    key("clients", "maxclients", "clients of the whole node; lowered at the start if file descriptors are short"),
    key("clients", "timeout", "seconds until an idle client is closed, 0 = never"),
    key("clients", "tcp-keepalive", "seconds between keep-alive probes, 0 = none; more than 32767 counts as 32767"),
    key(
        "clients",
        "proto-max-bulk-len",
        "longest argument, so longest value; 1 to 32 MiB. A change applies to new connections",
    ),
    key("clients", "page-size", "bytes of a page of a [large collection](collections.md#page-size), up to 16 KiB"),
    key(
        "clients",
        "redo-log-size",
        "target size of a large collection's [redo log](collections.md#the-redo-log), up to 32 MiB; with 0 a checkpoint stores all changed pages",
    ),
    key(
        "clients",
        "client-output-buffer-limit",
        "HARD SOFT SECONDS: a client that does not read is closed above HARD, or after SECONDS above \
         SOFT",
    ),
    key(
        "clients",
        "subscriber-output-buffer-limit",
        "the same of a client that has subscribed to messages, if HARD is less; 0 = as other clients. \
         CONFIG SET calls it `client-output-buffer-limit pubsub …`",
    ),
    key(
        "clients",
        "relaxed-commands",
        "serve [locks and counters](commands.md#locks-and-counters) also without a majority: other \
         clients may then write between the read and the write",
    ),
    key(
        "clients",
        "command-order",
        "`key` or `strict`: the [order](guarantees.md#order-in-a-pipeline) of a connection's pipelined commands; with `strict` each \
         waits for all earlier ones",
    ),
    key(
        "clients",
        "transactions",
        "`auto`, `strict` or `per-key`: which commands on several keys are [atomic](transactions.md)",
    ),
    key(
        "clients",
        "sentinel-master",
        "the [master that SENTINEL names](clients.md#the-sentinel-master): `any` node, one of this node's `zone`, or `self`",
    ),
    key(
        "clients",
        "coalesce-requests",
        "how long a busy core may [let a request wait for others](performance.md#coalescing), up to 1 ms; 0 is never",
    ),
    key(
        "clients",
        "time-slice",
        "how long a core [runs commands before it turns to other clients](performance.md#time-slices), 100 µs to 10 s",
    ),
    key(
        "clients",
        "tracking-table-max-keys",
        "keys that a node [tracks](clients.md#client-side-caching); 0 is no limit",
    ),
    key(
        "clients",
        "shed-after",
        "under [overload](performance.md#overload), commands that have waited this long are refused with `BUSY`: 1 ms to 60 s, \
         such as `50ms`; 0 is never",
    ),
    key(
        "clients",
        "stream-node-max-entries",
        "`~` trims a [stream](streams.md#trimming) in blocks of at most this many entries",
    ),
    key(
        "clients",
        "busy-reply-threshold",
        "milliseconds of CPU time after which a [script](transactions.md#scripts) is ended",
    ),
    key(
        "cores",
        "cores",
        "CPUs. A number counts those that the process may use, physical cores first. A list has a comma or dash \
         (`\"0,2-3\"`; `\"3,\"` is CPU 3)",
    )
    .by_default("all, or as many as the cgroup's CPU limit lets run all the time"),
    key(
        "cores",
        "unpinned",
        "the kernel moves cores between CPUs, and `cores` only says how many there are: for nodes that \
         share a machine, and for tests with more cores than CPUs",
    )
    .by_default("`false`; `true` under a cgroup's CPU limit, unless `cores` is a list or takes all CPUs"),
    key("cores", "preempt-timer", "background work yields after this time; 100 µs to 10 ms"),
    key(
        "cores",
        "background-load",
        "a synthetic background task on every core that always wants to run, for measurements",
    ),
    key(
        "cores",
        "shutdown-timeout",
        "a node that stops ends its drain by then, and cuts its clients off; 100 ms to 10 min",
    ),
    key(
        "observability",
        "log-level",
        "error, warn, info, debug or trace; logs go to standard error. CONFIG SET calls it `loglevel` \
         and takes Redis' words",
    ),
    key("observability", "slowlog-log-slower-than", "microseconds, -1 = none"),
    key("observability", "slowlog-max-len", "entries, up to 16384"),
    key("observability", "acllog-max-len", "entries of ACL LOG, up to 4096"),
    key("observability", "latency-tracking", "time every command"),
];

/// The key of that name.
pub(super) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// The key that is meant by a misspelt name, if one is close.
pub(super) fn similar(name: &str) -> Option<&'static str> {
    let name = name.replace('_', "-").to_ascii_lowercase();
    let closest = KEYS.iter().map(|key| (strsim::levenshtein(&name, key.name), key.name)).min();
    closest.filter(|(distance, _)| *distance <= 2).map(|(_, name)| name)
}
