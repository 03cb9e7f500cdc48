//! The list of pages, with the words that lead to each page and section.

use super::{Page, Section};

macro_rules! pages {
    ($($part:ident: $($name:literal $question:literal $words:literal $(, $topic:literal => $more:literal)*;)+)+) => {
        &[$($(Page {
            name: $name,
            part: stringify!($part),
            question: $question,
            words: $words,
            sections: &[$(Section { topic: $topic, words: $more }),*],
            markdown: include_str!(concat!($name, ".md")),
        }),+),+]
    };
}

/// All pages, in the order of the index.
pub static PAGES: &[Page] = pages! {
    Start:
    "index" "Which page do I need?"
        "manual, topics";
    "local-cluster" "How do I get started, and try failures on my own machine?"
        "local cluster, demo, tutorial, getting started, quick start";
    "install" "How do I install one node, or a cluster of three machines?"
        "installation, package, debian, deb, systemd, container, docker, build, requirements, io_uring, setup, \
         pgo, unoptimised, unoptimized";
    "kubernetes" "How do I run a cluster on Kubernetes?"
        "k8s, statefulset, pod, headless service, manifest";
    "migration" "How do I move my data in from Redis or Valkey, and out again?"
        "move from redis, import, export, rdb";

    Concepts:
    "how-it-works" "How do the ring, quorums, hints, version vectors and Paxos work? What differs from Dynamo?"
        "architecture, design, dynamo, ring, consistent hashing, rendezvous hashing, partition, replica, \
         replication factor, preference list, coordinator, fallback, majority, sloppy quorum, hint, \
         hinted handoff, digest read, batched digest read, read repair, always writeable, dot, version vector, \
         dotted version vector, vector clock, causal context, hybrid logical clock, incarnation, paxos, caspaxos, \
         consensus, ballot, caspaxos round, proposer, acceptor, prepare, accept",
        "strategy-3" => "virtual nodes, vnode",
        "load-balancing" => "load balancer",
        "write-path" => "read path";
    "background-work" "How do anti-entropy, gossip, rebalancing, tombstone GC and compaction work?"
        "anti-entropy, merkle tree, cutoff epoch, membership, gossip, failure detector, failure detection, swim, \
         heartbeat, fingerprint, rebalance, rebalancing, bootstrap, catch-up task, handoff, partition handoff, \
         replica state, target replica, serving replica, complete replica, partial replica, non-serving holder, \
         former holder, tombstone, tombstone gc, garbage collection, gc horizon, hint watermark, purge, \
         purge time, flush marker, write-ahead log, wal, commit log, group commit, log flush, compaction, \
         storage engine, event loop, event-loop iteration, prefetch, watchdog, thread per core, shard per core";
    "guarantees" "What does `OK` guarantee? Two clients wrote at once: what do I read? In which order does a pipeline run?"
        "consistency, eventual consistency, guarantee, sibling, conflict, concurrent, two clients, at once, \
         quorum, context, stale, clock, durability, durable, strict quorum, linearizable, linearizability, \
         network partition, split brain",
        "promises" => "retry, split, idempotent",
        "ordering" => "order, pipeline, pipelining, strict, overtake";

    Develop:
    "clients" "How do I use it from Django or another library, in Sentinel mode, or with client-side caching?"
        "django, python, javascript, nodejs, java, go, php, ruby, rust, rails, laravel, spring, library, \
         framework, sidekiq, redis-benchmark",
        "sentinel" => "master, switch-master",
        "client-caching" => "client-side caching, invalidation, bcast";
    "collections" "How do hashes, lists, sets, job queues and merged carts work, also with millions of elements?"
        "collection, hash, list, sorted set, bitmap, hyperloglog, job queue, blocking pop, receipt, \
         deferred write, fold, celery",
        "field-expiry" => "field expiry, field ttl",
        "large-collections" => "page, b+tree, redo log, checkpoint, sweeper, salvage";
    "streams" "How do streams and consumer groups work in a cluster?"
        "stream, consumer group, pending entry, trimming";
    "transactions" "What do MULTI, WATCH, Lua scripts and functions guarantee?"
        "lua, script, atomic",
        "functions" => "stored procedure, function library";
    "keyspaces" "Which policy suits a cart, a session, a cache, a catalogue or a ledger?"
        "keyspace, policy, preset, prefix, last-writer-wins, lww, cart, session, catalogue, ledger, default ttl";
    "cache" "How do I run a cache that evicts keys? How does that differ from Redis' LRU?"
        "eviction, evict, evicted, lru, lrm, lfu, maxmemory, allkeys-lru, allkeys-lrm, eviction horizon, \
         hit ratio";
    "ranges" "How do I list keys in order, or find those with a prefix quickly?"
        "range, range query, prefix scan, ordered index, sorted keys, pagination, b-tree";
    "messages" "Which subscribers get a published message or a keyspace notification?"
        "pubsub, subscriber, channel, burst, backpressure, flow control",
        "notifications" => "notify-keyspace-events, keyevent, expired, keyspace notifications, keyspace events";

    Operate:
    "sizing" "How much memory and disk do 100 million keys need? Which CPUs and kernel settings matter?"
        "memory, ram, size, capacity, million, hardware",
        "tuning" =>
            "numa, smt, hyperthreading, governor, interrupt, irq, swap, clock source, sync latency, measure-disk";
    "network" "What must the firewall let through?"
        "firewall, port, dns, hostname";
    "security" "How do I lock a cluster with TLS and users? How do I change a certificate or the secret?"
        "password, secret, rotation, ssl, mtls, certificate, encryption, encrypted, hardening",
        "users" => "user, acl, access control, permission, selector, login, locked out";
    "machines" "Is my data safe now? May I take a node down? A machine burnt down: what now?"
        "safe, safety, down, burnt, burned, fire, dead, died, replace, add, remove, join, leave, restart, reboot, \
         maintenance, scale, decommission";
    "zones" "How do I spread a cluster over racks or data centres? What if one of them fails?"
        "zone, rack, data centre, data center, datacenter, availability zone, wan, region, stretched cluster, \
         failure domain";
    "backup" "How do I back a cluster up or take a snapshot, and restore it or some keys?"
        "back up, restore, s3, bucket, incremental, retention, disaster recovery",
        "snapshots" => "snapshot, key range, restore one key range, drill, clone, image";
    "monitoring" "How do I see whether a node is healthy? At which value of a metric do I act?"
        "health, slow",
        "alerts" => "alert, when to act, prometheus, grafana, dashboard";
    "performance" "Which node, key or request is slow? What happens under overload?"
        "diagnosis, speed, throughput, benchmark",
        "percentiles" => "percentile, p50, p99, p99.9, p999, 99.9",
        "load-reports" => "top, hot key, slow request, trace, tracing, moves",
        "latency" =>
            "slow node, tail latency, hedged read, hedging, probation, demotion, demoted, outlier, \
             gray failure, snitch, speculative retry, round trip, coalescing",
        "overload" =>
            "overloaded, load shedding, shedding, admission window, admission control, fair queueing, fairness, \
             codel, working memory";
    "console" "What does the web console show, and who may log in?"
        "web console, browser, gui",
        "console-access" => "https, token, reverse proxy";
    "operations" "What does a node do at start and stop, when it is full, and when data is damaged?"
        "start, stop, shutdown, crash, disk, disk watermark, full, damage, corrupt, corruption, scrub, \
         forget-missing",
        "inspect" => "annulus-inspect, inspector, partition file, data file";
    "upgrade" "How do I upgrade, and can I go back?"
        "update, downgrade, rollback",
        "upgrade-crates" => "crate, api";

    Reference:
    "commands" "Which commands are served or refused, and what differs from Redis?"
        "redis, string, lock, counter, expiry, read-modify-write, compare-and-set",
        "databases" => "db",
        "collection-commands" => "field, member, score, geo, geospatial",
        "server-commands" => "connection",
        "differences" => "compatibility",
        "refused-commands" => "refused, unsupported";
    "settings" "How do I configure a node? Which settings are there?"
        "configuration, config, configure, toml, flag, exit code",
        "all-settings" => "option, default";
    "metrics" "What do the metrics count?"
        "openmetrics",
        "cluster-metrics" => "replication";
    "administration" "What can `annulus admin` show and change?"
        "status, dyn.admin, admin request";
    "errors" "Why did my SET answer `INDOUBT`? What do I do after another error?"
        "indoubt, in doubt";
    "limits" "How large may keys and values be? What is missing? Which issues are known?"
        "maximum, missing, faq, known issues";
    "glossary" "What does a term mean, and what do Dynamo, Cassandra and Riak call it?"
        "words, terms, cassandra, riak, owner, whole, filling, claim, errand, floor, stray, drain, hot log, turn";
};
