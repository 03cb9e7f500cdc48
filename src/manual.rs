//! The manual: its pages, compiled in, and the search of `annulus help`.
//!
//! The pages are Markdown, so that a code host shows them too; `text` lays them out for a terminal. The search
//! indexes the rows of tables between `<!-- NAME:begin -->` and `<!-- NAME:end -->`. `tests/node/manual/tables.rs`
//! generates these tables from the code, except the glossary's.

mod text;

/// One page.
#[derive(Debug)]
pub struct Page {
    /// The topic, and the name of the file without `.md`.
    pub name: &'static str,
    /// The question that the page answers.
    pub question: &'static str,
    /// Other words and phrases that lead to the page, with commas between them.
    words: &'static str,
    /// The source text.
    pub markdown: &'static str,
}

macro_rules! pages {
    ($($name:literal $question:literal $words:literal;)*) => {
        &[$(Page {
            name: $name, question: $question, words: $words, markdown: include_str!(concat!("manual/", $name, ".md")),
        }),*]
    };
}

/// All pages, in the order of the index.
pub static PAGES: &[Page] = pages! {
    "index" "Which page do I need?"
        "manual, topics";
    "install" "How do I install one node, or a cluster of three machines?"
        "installation, package, debian, deb, systemd, container, docker, build, requirements, io_uring, \
         setup, pgo";
    "kubernetes" "How do I run a cluster on Kubernetes?"
        "k8s, statefulset, pod, headless service, manifest";
    "local-cluster" "How do I try failures on my own machine?"
        "local cluster, demo, tutorial";
    "how-it-works" "How do the ring, quorums, hints, version vectors and Paxos work? What differs from Dynamo?"
        "architecture, design, dynamo, ring, consistent hashing, rendezvous hashing, partition, replica, \
         replication factor, preference list, coordinator, fallback, majority, sloppy quorum, hint, hinted handoff, \
         digest read, batched digest read, read repair, always writeable, dot, version vector, dotted version vector, \
         vector clock, causal context, hybrid logical clock, incarnation, paxos, caspaxos, consensus, ballot, \
         caspaxos round, proposer, acceptor, prepare, accept";
    "background-work" "How do anti-entropy, gossip, rebalancing, tombstone GC and compaction work?"
        "anti-entropy, merkle tree, cutoff epoch, membership, gossip, failure detector, failure detection, swim, \
         heartbeat, fingerprint, rebalance, rebalancing, bootstrap, catch-up task, handoff, partition handoff, \
         replica state, target replica, serving replica, complete replica, partial replica, non-serving holder, \
         former holder, tombstone, tombstone gc, garbage collection, gc horizon, hint watermark, purge, purge time, \
         flush marker, write-ahead log, wal, commit log, group commit, log flush, compaction, storage engine, \
         event loop, event-loop iteration, prefetch, watchdog";
    "latency" "One node is slow: what do clients notice, and how do I find it?"
        "slow node, tail latency, p99, hedged read, hedging, probation, demotion, demoted, outlier, gray failure, \
         snitch, speculative retry, round trip, coalescing";
    "clients" "How do I use it from Django, or with another framework or client library?"
        "django, python, javascript, nodejs, java, go, php, ruby, rust, rails, laravel, spring, library, \
         framework, redis-benchmark";
    "sentinel" "Which node does a client in Sentinel mode use, and when does that change?"
        "master, switch-master";
    "consistency" "What does `OK` guarantee? Two clients wrote at once: what do I read?"
        "sibling, conflict, concurrent, two clients, at once, quorum, context, stale, clock, durability, \
         durable, strict quorum, linearizable, linearizability, network partition, split brain";
    "keyspaces" "Which policy suits a cart, a session, a cache, a catalogue or a ledger?"
        "keyspace, policy, preset, prefix, last-writer-wins, lww, cart, session, catalogue, ledger, default ttl";
    "commands" "Which commands read and write keys, and what differs from Redis?"
        "redis, string, lock, counter, expiry, read-modify-write, compare-and-set";
    "collections" "How do hashes, lists, sets, job queues and merged carts work in a cluster?"
        "collection, hash, list, sorted set, bitmap, hyperloglog, job queue, blocking pop, receipt, deferred write, \
         fold, celery, sidekiq";
    "field-expiry" "How do single fields of a hash expire?"
        "field expiry, field ttl";
    "large-collections" "How do collections of millions of elements work, and how do I salvage one?"
        "page, b+tree, redo log, checkpoint, sweeper, salvage";
    "streams" "How do streams and consumer groups work in a cluster?" "stream, consumer group, pending entry, trimming";
    "collection-commands" "Which commands act on hashes, lists, sets and sorted sets?" "field, member, score, geo, geospatial";
    "promises" "What does each command guarantee under concurrent writes, a network partition and a retry?"
        "guarantee, retry, split, idempotent";
    "ordering" "In which order do the commands of a pipeline take effect?"
        "order, pipeline, pipelining, strict, overtake";
    "transactions" "What do MULTI, WATCH and Lua scripts guarantee?"
        "lua, script, atomic";
    "functions" "How do I store Lua code in the cluster?"
        "stored procedure, function library";
    "messages" "Which subscribers get a published message?"
        "pubsub, subscriber, channel, burst, backpressure, flow control";
    "notifications" "How do clients hear that a key has changed or expired?"
        "notify-keyspace-events, keyevent, expired, keyspace notifications, keyspace events";
    "client-caching" "How do clients cache values under CLIENT TRACKING, and how stale can they be?"
        "client-side caching, invalidation, bcast";
    "databases" "What do SELECT, FLUSHDB, KEYS and SCAN cover?"
        "db";
    "cache" "How do I run a cache that evicts keys? How does that differ from Redis' LRU?"
        "eviction, evict, evicted, lru, lrm, lfu, maxmemory, allkeys-lru, allkeys-lrm, eviction horizon, hit ratio";
    "ranges" "How do I list keys in order, or find those with a prefix quickly?"
        "range, range query, prefix scan, ordered index, sorted keys, pagination, b-tree";
    "server-commands" "Which commands on connections, the server and the cluster are served?"
        "connection";
    "differences" "Which settings and statistics differ from those of Redis and Valkey?" "compatibility";
    "refused-commands" "Which Redis commands are refused, and what do I use instead?"
        "refused, unsupported";
    "errors" "Why did my SET answer `INDOUBT`? What do I do after another error?"
        "indoubt, in doubt";
    "configuration" "How do I configure a node? What do its exit codes mean?"
        "config, configure, toml, flag, exit code";
    "settings" "Which settings are there, and what are their defaults?"
        "option, default";
    "network" "What must the firewall let through?"
        "firewall, port, dns, hostname";
    "security" "How do I lock a cluster with TLS and users? How do I change a certificate or the secret?"
        "password, secret, rotation, ssl, mtls, certificate, encryption, encrypted, hardening";
    "users" "How do I give each program its own rights? I am locked out: what now?"
        "user, acl, access control, permission, selector, login, locked out";
    "sizing" "How much memory and disk do 100 million keys need?"
        "memory, ram, size, capacity, million, hardware";
    "tuning" "Which CPUs do the cores take, and which kernel settings matter?"
        "numa, smt, hyperthreading, governor, interrupt, irq, swap, clock source, sync latency, measure-disk";
    "zones" "How do I spread a cluster over racks or data centres? What if one of them fails?"
        "zone, rack, data centre, data center, datacenter, availability zone, wan, region, stretched cluster, failure domain";
    "machines" "Is my data safe now? May I take a node down? A machine burnt down: what now?"
        "safe, safety, down, burnt, burned, fire, dead, died, replace, add, remove, join, leave, \
         restart, reboot, maintenance, scale, decommission";
    "operations" "What does a node do at start and stop, when it is full, and when data is damaged?"
        "start, stop, shutdown, crash, disk, disk watermark, full, damage, corrupt, corruption, scrub, forget-missing";
    "overload" "What happens when clients send more than a node can serve?"
        "overloaded, load shedding, shedding, admission window, admission control, fair queueing, fairness, codel, working memory";
    "upgrade" "How do I upgrade, and what do clients notice?"
        "update, downgrade, rollback";
    "upgrade-crates" "What must a program change that uses the Rust crates of an older version?"
        "crate, api";
    "backup" "How do I back a cluster up on a schedule, and restore it or some keys?"
        "back up, restore, s3, bucket, incremental, retention, disaster recovery";
    "snapshots" "How do I copy a node's files, and restore a node, a cluster or one key range from them?"
        "snapshot, key range, restore one key range, drill, clone, image";
    "migration" "How do I move my data in from Redis or Valkey, and out again?"
        "move from redis, import, export, rdb";
    "monitoring" "How do I see whether a node is healthy, busy or slow?"
        "health, slow";
    "diagnosis" "Which node, key or request is slow, and what does each replica of a key hold?"
        "top, hot key, slow request, trace, tracing, moves";
    "alerts" "At which value of a metric do I act, and how do I set up Prometheus and Grafana?"
        "alert, when to act, prometheus, grafana, dashboard";
    "console" "What does the web console show?"
        "web console, browser, gui";
    "console-access" "How do I reach the console from another machine, and who may log in?"
        "https, token, reverse proxy";
    "metrics" "What do the metrics of clients and storage count?"
        "openmetrics";
    "cluster-metrics" "What do the metrics of replication count?"
        "replication";
    "administration" "What can `annulus admin` show and change?"
        "status, dyn.admin, admin request";
    "limits" "How large may keys and values be? What is missing?"
        "maximum, missing, faq";
    "glossary" "What does a term mean, and what do Dynamo, Cassandra and Riak call it?"
        "words, terms, cassandra, riak, owner, whole, filling, claim, errand, floor, stray, drain, hot log, turn";
};

/// How many topics are suggested for an unknown one.
const SUGGESTIONS: usize = 3;

/// A row of an indexed table: a command, setting, metric, error or term.
struct Entry {
    heading: &'static str,
    row: &'static str,
}

impl Entry {
    /// The names in its first cell. The row of `CLIENT LIST` is also found by `client`.
    fn names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for name in text::cells(self.row).first().into_iter().flat_map(|cell| cell.split(", ")).map(normal) {
            names.extend(name.split_once(' ').map(|(first, _)| first.to_owned()));
            names.extend(
                ["dyn.admin ", "annulus_"].iter().find_map(|prefix| name.strip_prefix(prefix)).map(str::to_owned),
            );
            names.push(name);
        }
        names
    }
}

impl Page {
    fn topics(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.words.split(", "))
    }

    fn entries(&self) -> Vec<Entry> {
        let blocks = self.markdown.split(":begin -->\n").skip(1).filter_map(|rest| rest.split("<!--").next());
        let mut entries = Vec::new();
        for table in blocks.flat_map(|block| block.split("\n\n")) {
            let mut lines = table.lines();
            let heading = lines.next().unwrap_or_default();
            entries.extend(lines.skip(1).map(|row| Entry { heading, row }));
        }
        entries
    }

    /// How well the page fits; an earlier part of the result outweighs all later parts.
    fn fit(&self, query: &str) -> (bool, bool, usize, bool) {
        let words = padded(query);
        let is_asked = |topic: &str| {
            let singular = topic.strip_suffix('s').unwrap_or(topic);
            words.contains(&padded(singular)) || words.contains(&padded(&format!("{singular}s")))
        };
        // The page of guarantees repeats the names of commands that other pages describe.
        let entries = if self.name == "promises" { Vec::new() } else { self.entries() };
        let names: Vec<String> = entries.iter().flat_map(Entry::names).collect();
        (
            self.topics().any(|topic| padded(topic) == words),
            names.iter().any(|name| padded(name) == words),
            self.topics().filter(|topic| is_asked(topic)).map(str::len).sum(),
            names.iter().any(|name| words.starts_with(&padded(name))),
        )
    }
}

/// Lower case, with one blank between words, without punctuation and the dashes of a flag.
fn normal(text: &str) -> String {
    let words = text.split_whitespace().map(|word| word.trim_matches(|c: char| !c.is_alphanumeric()));
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ").to_lowercase()
}

/// A phrase in the form in which phrases are compared: between blanks, and with blanks for hyphens.
fn padded(phrase: &str) -> String {
    format!(" {} ", phrase.replace('-', " "))
}

/// The page for a topic, a term, a question, or the name of a command, setting, metric or error.
pub fn find(query: &str) -> Option<&'static Page> {
    let query = normal(query);
    // The first page wins a tie.
    let (page, fit) = PAGES.iter().rev().map(|page| (page, page.fit(&query))).max_by_key(|(_, fit)| *fit)?;
    (fit != (false, false, 0, false)).then_some(page)
}

/// The output of `annulus help`: all table rows with exactly this name, then the page.
pub fn answer(query: &str) -> Option<String> {
    let (page, query) = (find(query)?, padded(&normal(query)));
    let entries =
        PAGES.iter().flat_map(Page::entries).filter(|entry| entry.names().iter().any(|name| padded(name) == query));
    let rows: String = entries.map(|entry| text::record(entry.heading, entry.row) + "\n").collect();
    Some(rows + &text::page(page.markdown))
}

/// The topics at the least edit distance from a query. A page that mentions the query counts as two edits away.
pub fn nearest(query: &str) -> Vec<(String, &'static Page)> {
    let query = normal(query);
    let mut near = Vec::new();
    for page in PAGES {
        let mentions = if query.is_empty() { 0 } else { page.markdown.to_lowercase().matches(&query).count() };
        let names = page.entries().into_iter().flat_map(|entry| entry.names());
        let topics = page.topics().map(str::to_owned).chain(names);
        let closest = topics.map(|topic| (strsim::levenshtein(&query, &topic), topic)).min_by_key(|(edits, _)| *edits);
        if let Some((edits, topic)) = closest {
            let (edits, topic) = if mentions > 0 && edits > 2 { (2, page.name.to_owned()) } else { (edits, topic) };
            near.push(((edits, usize::MAX - mentions), topic, page));
        }
    }
    near.sort_by_key(|(rank, ..)| *rank);
    near.dedup_by(|later, earlier| later.1 == earlier.1);
    near.into_iter().take(SUGGESTIONS).map(|(_, topic, page)| (topic, page)).collect()
}

/// The names of all pages, in lines.
pub fn topics() -> String {
    text::wrap(&PAGES.iter().map(|page| page.name).collect::<Vec<_>>().join(", "), "  ", "  ")
}
