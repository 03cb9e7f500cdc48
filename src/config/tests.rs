//! Tests of the configuration: defaults, ranges, error locations, relations between settings, the listing.

use std::time::Duration;

use super::*;

const GIB: u64 = 1 << 30;

const _: () = {
    const fn crosses_cores<T: Send + Sync>() {}
    crosses_cores::<Config>();
    crosses_cores::<RuntimeConfig>();
};

fn environment() -> Environment {
    Environment { affinity: vec![0, 1, 4, 5], cpu_quota: None, memory_bytes: 10 * GIB }
}

fn from_file(text: &str) -> Result<Config, ConfigError> {
    Config::build(&Sources::parse("a.toml", text)?, &environment())
}

fn refusal(text: &str) -> String {
    from_file(text).unwrap_err().to_string()
}

#[test]
fn defaults() {
    let config = Config::build(&Sources::none(), &environment()).unwrap();
    assert!(config.data.is_absolute() && config.data.ends_with("annulus-data"));
    assert_eq!(config.listen.to_string(), "127.0.0.1:7379");
    assert_eq!(config.http.unwrap().to_string(), "127.0.0.1:9379");
    assert_eq!(config.cores, [0, 1, 4, 5]);
    assert_eq!(config.durability, Durability::Sync);
    assert_eq!(config.memory_limit_bytes, 8 * GIB);
    assert_eq!(config.cache_bytes, 2 * GIB);
    assert_eq!(config.hot_log_bytes, None);
    assert_eq!(config.partitions, 1024);
    assert_eq!(config.preempt_timer, Duration::from_micros(250));
    assert_eq!(config.runtime, RuntimeConfig::default());
}

#[test]
fn under_a_cpu_quota_only_named_or_own_cpus_are_pinned() {
    for (text, cpu_quota, is_unpinned) in [
        ("", None, false),
        ("cores = 2", None, false),
        ("", Some(2000), true),
        ("cores = 2", Some(4000), true),
        ("", Some(4000), false),
        ("cores = \"4-5\"", Some(2000), false),
        ("unpinned = false", Some(2000), false),
    ] {
        let config =
            Config::build(&Sources::parse("a.toml", text).unwrap(), &Environment { cpu_quota, ..environment() });
        assert_eq!(config.unwrap().unpinned, is_unpinned, "{text} {cpu_quota:?}");
    }
}

#[test]
fn every_key_is_read_from_the_file() {
    let config = from_file(
        r#"
data = "/var/lib/annulus"
listen = "0.0.0.0:7000"
cores = "0,4-5"
durability = "interval"
interval = "50ms"
cache = 1048576
maxmemory-policy = "noeviction"
memory-limit = "2gb"
hot-log-bytes = "512 MiB"
http = "off"
console = "insecure"
console-hosts = ["db", "db.example.org"]
insecure = false
requirepass = "secret"
maxclients = 20
timeout = 30
tcp-keepalive = 0
proto-max-bulk-len = "32mb"
page-size = "4kb"
redo-log-size = "1mb"
client-output-buffer-limit = "128mb 64mb 10"
subscriber-output-buffer-limit = "64mb 16mb 5"
shutdown-timeout = "3s"
slowlog-log-slower-than = -1
slowlog-max-len = 7
acllog-max-len = 9
tracking-table-max-keys = 5000
busy-reply-threshold = 20
stream-node-max-entries = 50
latency-tracking = "no"
relaxed-commands = true
command-order = "strict"
transactions = "per-key"
sentinel-master = "zone"
shed-after = "50ms"
coalesce-requests = "20us"
time-slice = "5ms"
announce-host = "db-1.example.org"
announce-port = 17379
announce = "node"
partitions = 16384
log-level = "debug"
preempt-timer = "100us"
background-load = true
unpinned = true
cluster = "c-1"
secret-file = "/etc/secret"
seeds = ["db1:7379", "[::1]:7000"]
found = 3
zone = "australia-southeast1-a"
peer-listen = "127.0.0.1:17001"
peer-announce = "db1:17002"
copies = 5
read-quorum = 2
write-quorum = 4
durable-quorum = 1
deadline = "2s"
when-cut-off = "serve"
demote-when-slow = false
replace-dead-after = "2h"
tls = "allowed"
tls-cert-file = "node.crt"
tls-key-file = "node.key"
tls-auth-clients = "optional"
tls-ca-cert-file = "/ca.crt"
tls-auth-clients-user = true
peer-encryption = "required"
snapshot-root = "/backup"
backup-to = "s3://bucket/shop/"
backup-every = "90min"
backup-at = "2:30"
backup-ca-file = "/ca"
backup-keep = "48h"
backup-rate = "1MiB"
backup-endpoint = "https://store:9000"
backup-region = "eu-west-1"
backup-credentials-file = "/keys"
backup-instance-role = false
rescue = true
"#,
    )
    .unwrap();
    assert_eq!(config.data.to_str(), Some("/var/lib/annulus"));
    assert_eq!(config.cores, [0, 4, 5]);
    assert_eq!((config.durability, config.interval), (Durability::Interval, Duration::from_millis(50)));
    assert_eq!((config.cache_bytes, config.memory_limit_bytes), (1 << 20, 2 * GIB));
    assert_eq!((config.hot_log_bytes, config.http), (Some(512 << 20), None));
    assert_eq!((config.announce, config.partitions), (Announce::Node, 16_384));
    assert_eq!(config.announce_host.as_deref(), Some("db-1.example.org"));
    assert_eq!(config.shutdown_timeout, Duration::from_secs(3));
    assert!(config.background_load && config.unpinned);
    let runtime = &config.runtime;
    assert!(runtime.requirepass.as_ref().unwrap().matches(b"secret"));
    assert_eq!((runtime.maxclients, runtime.timeout_s, runtime.tcp_keepalive_s), (20, 30, 0));
    assert_eq!(runtime.script_ms_max, 20);
    assert_eq!(runtime.stream_block_entries, 50);
    assert_eq!((runtime.slowlog_slower_than_us, runtime.slowlog_entries_max), (-1, 7));
    assert_eq!((runtime.latency_tracking, runtime.log_level), (false, LogLevel::Debug));
    assert!(runtime.relaxed_commands);
    assert_eq!(runtime.sentinel_master.name(), "zone");
    assert_eq!(runtime.transactions.name(), "per-key");
    assert_eq!((runtime.command_order.name(), runtime.shed_after), ("strict", Duration::from_millis(50)));
    let output = OutputLimit { hard_bytes: 128 << 20, soft_bytes: 64 << 20, soft_seconds: 10 };
    assert_eq!(runtime.output_limit, output);
    let subscriber = OutputLimit { hard_bytes: 64 << 20, soft_bytes: 16 << 20, soft_seconds: 5 };
    assert_eq!(runtime.subscriber_limit, subscriber);
    let cluster = config.cluster.as_ref().unwrap();
    assert_eq!((cluster.name.as_str(), cluster.secret_file.to_str()), ("c-1", Some("/etc/secret")));
    let seeds: Vec<(&str, u16)> = cluster.seeds.iter().map(|seed| (seed.host.as_str(), seed.peer_port())).collect();
    assert_eq!(seeds, [("db1", 17_379), ("::1", 17_000)]);
    assert_eq!((cluster.found, cluster.zone.unwrap().name()), (Some(3), "australia-southeast1-a"));
    assert_eq!((config.ports().peers(), config.ports().gossip()), (cluster.peer_listen, Some(cluster.peer_listen)));
    assert_eq!(cluster.replace_dead_after, Some(Duration::from_secs(7200)));
    let deadline = Duration::from_secs(2);
    assert_eq!((config.announce_port, config.when_cut_off), (Some(17_379), WhenCutOff::Serve));
    assert_eq!(config.quorums, QuorumConfig { copies: 5, read: 2, write: 4, durable: 1, deadline });
    let security = ["tls", "tls-auth-clients", "tls-ca-cert-file", "peer-encryption", "snapshot-root", "rescue"];
    let security = security.map(|key| config.security.value(key).unwrap()).join(" ");
    assert_eq!(security, "allowed optional /ca.crt required /backup true");
    let backup = ["to", "every", "keep", "rate", "endpoint", "region", "credentials-file", "at", "ca-file"];
    let backup = backup.map(|key| config.backup.value(&format!("backup-{key}")).unwrap()).join(" ");
    assert_eq!(backup, "s3://bucket/shop 90min 2d 1MiB https://store:9000 eu-west-1 /keys 02:30 /ca");
    let period_at = |minute: u64| config.backup.period((24 * 60 + minute) * 60_000);
    assert!(period_at(149) < period_at(150) && period_at(150) == period_at(239));
    // No key of the table is left a default here, or this test does not know it.
    assert!(config.listing().iter().all(|(_, _, origin)| *origin != Origin::Default), "{:?}", config.listing());
}

#[test]
fn errors_name_file_line_and_key() {
    assert_eq!(
        refusal("listen = \"127.0.0.1:7379\"\n\nmax-clients = 5\n"),
        "a.toml:3: unknown key `max-clients`; did you mean `maxclients`?"
    );
    assert_eq!(refusal("zzz = 1"), "a.toml:1: unknown key `zzz`");
    assert_eq!(refusal("# one\ninterval = \"5ms\""), "a.toml:2: interval: 5ms is outside 10ms to 1s");
    assert_eq!(refusal("\ncache = true"), "a.toml:2: cache: true is not a value of this key");
    assert!(refusal("[data]\nx = 1").starts_with("a.toml:1: data: a table is not"), "{}", refusal("[data]\nx = 1"));
    assert!(
        refusal("cores = 2\ncores = 3").starts_with("a.toml:2: duplicate key"),
        "{}",
        refusal("cores = 2\ncores = 3")
    );
    assert!(refusal("cores = 2\nlisten = \n").starts_with("a.toml:2: "), "{}", refusal("cores = 2\nlisten = \n"));
    assert!(refusal("requirepass = 1234").contains("must be a string in quotes"));
}

#[test]
fn values_out_of_range_are_refused() {
    let cases = [
        ("durability = \"fast\"", "`fast` is not one of sync, interval, memory"),
        ("interval = \"2s\"", "outside 10ms to 1s"),
        ("interval = 100", "write a number and us, ms, s, min, h or d"),
        ("cache = \"lots\"", "is not a size"),
        ("cache = \"9gb\"", "more than half of memory-limit"),
        ("cache = \"99999999999tb\"", "is not a size"),
        ("memory-limit = \"10mb\"", "below 64MiB, the least for 4 cores"),
        ("hot-log-bytes = \"1mb\"", "outside 64MiB to 32GiB for 4 cores"),
        ("partitions = 1000", "not a power of two"),
        ("partitions = 32768", "not a power of two up to 16384"),
        ("partitions = 2", "4 cores are more than"),
        ("partitions = 0", "not a power of two"),
        ("maxclients = 0", "outside 1 to"),
        ("maxclients = -1", "not a whole number"),
        ("proto-max-bulk-len = \"64mb\"", "outside 1048576 to 33554432"),
        ("client-output-buffer-limit = \"1mb\"", "outside 33554432 to"),
        ("client-output-buffer-limit = \"64mb 65mb 1\"", "outside 0 to 67108864"),
        ("client-output-buffer-limit = \"64mb 65mb\"", "HARD SOFT SECONDS"),
        ("shutdown-timeout = \"0s\"", "outside 100ms to 600s"),
        ("preempt-timer = \"1us\"", "outside 100µs to 10ms"),
        ("log-level = \"loud\"", "not one of error, warn, info"),
        ("announce-host = \"0.0.0.0\"", "wildcard"),
        ("announce-host = \"a b\"", "not a host name"),
        ("announce-host = \"db1:7379\"", "has a port"),
        ("announce-port = 0", "is no port"),
        ("announce-port = 65535", "leaves no ports for"),
        ("data = \"\"", "empty"),
        ("slowlog-log-slower-than = -2", "-1 for none"),
        ("latency-tracking = \"maybe\"", "not true or false"),
    ];
    for (text, expected) in cases {
        let refused = refusal(text);
        assert!(refused.starts_with("a.toml:1: ") || text.starts_with("partitions = 2"), "{refused}");
        assert!(refused.contains(expected), "{text}: {refused}");
    }
}

#[test]
fn addresses_and_ports() {
    let cases = [
        ("listen = \"127.0.0.1\"", "not HOST:PORT"),
        ("listen = \":7379\"", "the host is missing"),
        ("listen = \"127.0.0.1:0\"", "port 0"),
        ("listen = \"127.0.0.1:70000\"", "from 1 to 65535"),
        ("listen = \"127.0.0.1:60000\"", "too high"),
        ("listen = \"127.0.0.1:64000\"", "too high"),
        ("http = \"127.0.0.1:7379\"", "used by the node itself"),
        ("http = \"127.0.0.1:7383\"", "used by the node itself"),
        ("http = \"127.0.0.1:17379\"", "used by the node itself"),
    ];
    for (text, expected) in cases {
        assert!(refusal(text).contains(expected), "{text}: {}", refusal(text));
    }
    let ports = from_file("listen = \"[::1]:7000\"\nhttp = \"127.0.0.1:7005\"").unwrap().ports();
    assert_eq!(ports.core(3).to_string(), "[::1]:7004");
    assert_eq!(ports.peers().port(), 17_000);
    assert_eq!(ports.bound().len(), 6);
    assert!(from_file("listen = \"localhost:7000\"").unwrap().is_loopback());
}

#[test]
fn strangers_need_a_password() {
    let refused = refusal("listen = \"0.0.0.0:7379\"");
    assert!(refused.contains("`requirepass`") && refused.contains("--insecure"), "{refused}");
    assert!(from_file("listen = \"0.0.0.0:7379\"\nrequirepass = \"x\"").is_ok());
    assert!(from_file("listen = \"0.0.0.0:7379\"\ninsecure = true").is_ok());
    assert!(from_file("listen = \"127.3.2.1:7379\"").is_ok());
    assert!(from_file("listen = \"[::ffff:127.0.0.1]:7379\"").is_ok());
    assert!(refusal("listen = \"0.0.0.0:7379\"\nrequirepass = \"\"").contains("no password"));
}

#[test]
fn a_cluster_is_whole_or_not_there() {
    let with = |rest: &str| format!("cluster = \"c\"\nsecret-file = \"/s\"\n{rest}");
    let cluster = from_file(&with("seeds = \"db1:7000, db2:7000\"")).unwrap().cluster.unwrap();
    assert_eq!((cluster.seeds[1].to_string().as_str(), cluster.found), ("db2:7000", None));
    assert_eq!(cluster.peer_listen.to_string(), "127.0.0.1:17379");
    assert!(from_file("").unwrap().cluster.is_none() && from_file("").unwrap().ports().gossip().is_none());
    assert!(refusal("cluster = \"c\"").contains("a cluster has a secret: write at least 16"));
    for lonely in
        ["secret-file = \"/s\"", "seeds = \"a:1\"", "found = 1", "zone = \"z\"", "peer-listen = \"127.0.0.1:17379\""]
    {
        let key = lonely.split(' ').next().unwrap();
        assert_eq!(refusal(lonely), format!("a.toml:1: {key}: it is of a cluster: name that with `cluster`"));
    }
    let cases = [
        ("found = 0", "0 nodes found nothing"),
        ("found = 65", "65 is more than 64"),
        ("seeds = \"db1\"", "`db1` is not HOST:PORT"),
        ("seeds = \"db1:7379,\"", "`` is not HOST:PORT"),
        ("seeds = \"db1:60000\"", "the port is from 1 to 55535"),
        ("seeds = \"0.0.0.0:7379\"", "wildcard"),
        ("seeds = [true]", "true is not a value"),
        ("zone = \"a b\"", "is no zone"),
        ("zone = \"\"", "is no zone"),
        ("peer-listen = \"127.0.0.1:9000\"", "port 9000 is not above 10000"),
        ("peer-listen = \"0.0.0.0:17379\"", "other nodes must be told one: set `announce-host`"),
        ("http = \"127.0.0.1:17379\"", "used by the node itself"),
        ("listen = \"127.0.0.1:20000\"\npeer-listen = \"127.0.0.1:20004\"", "port 20004 is for clients"),
    ];
    for (text, expected) in cases {
        let refused = refusal(&with(text));
        assert!(refused.contains(expected), "{text}: {refused}");
    }
    for name in ["", "a b", "ü", &"n".repeat(65)] {
        assert!(refusal(&format!("cluster = \"{name}\"")).contains("is no name"), "{name}");
    }
    assert!(from_file(&with("announce-host = \"db1\"\npeer-listen = \"0.0.0.0:17379\"")).is_ok());
}

#[test]
fn quorums_follow_the_copies() {
    let of = |text: &str| {
        let QuorumConfig { copies, read, write, durable, .. } = from_file(text).unwrap().quorums;
        (copies, read, write, durable)
    };
    assert_eq!(of(""), (3, 2, 2, 2));
    assert_eq!(of("copies = 1"), (1, 1, 1, 1));
    assert_eq!(of("copies = 5\nwrite-quorum = 4"), (5, 3, 4, 4));
    assert_eq!(of("durability = \"interval\""), (3, 2, 2, 0));
    assert_eq!(of("durability = \"interval\"\ndurable-quorum = 3"), (3, 2, 2, 3));
    let cases = [
        ("copies = 0", "0 is outside 1 to 16"),
        ("copies = 17", "17 is outside 1 to 16"),
        ("read-quorum = 4", "4 is outside 1 to 3, the number of copies"),
        ("write-quorum = 0", "0 is outside 1 to 3"),
        ("durable-quorum = 300", "300 is outside 0 to 3"),
        ("durable-quorum = 1\ndurability = \"memory\"", "nothing is ever on stable storage"),
        ("shed-after = \"2min\"", "120s is outside 1ms to 60s; 0 turns shedding off"),
        ("coalesce-requests = \"2ms\"", "2ms is more than 1ms"),
        ("time-slice = 0", "0ns is outside 100µs to 10s"),
        ("shed-after = 50", "`50` is not a duration"),
        ("deadline = \"1ms\"", "outside 10ms to 60s"),
        ("replace-dead-after = \"5s\"", "5s is outside 60s to 2592000s: a restart must not move data; or off"),
        ("replace-dead-after = \"never\"", "`never` is not a duration"),
    ];
    for (text, expected) in cases {
        assert!(refusal(text).contains(expected), "{text}: {}", refusal(text));
    }
}

#[test]
fn default_quorums_follow_a_changed_factor_and_explicit_ones_are_capped() {
    for (text, copies, expected) in [
        ("", 5, (3, 3, 3)),
        ("", 1, (1, 1, 1)),
        ("durability = \"interval\"", 4, (3, 3, 0)),
        ("read-quorum = 2", 5, (2, 3, 3)),
        ("write-quorum = 3", 2, (2, 2, 2)),
        ("write-quorum = 1", 5, (3, 1, 1)),
        ("durable-quorum = 2", 5, (3, 3, 2)),
    ] {
        let quorums = from_file(text).unwrap().quorums_at(copies);
        assert_eq!((quorums.read, quorums.write, quorums.durable), expected, "{text} at {copies}");
    }
}

#[test]
fn flags_override_the_file_and_are_named() {
    let mut sources = Sources::parse("a.toml", "cores = 3\ninterval = \"20ms\"").unwrap();
    sources.flag("cores", Raw::Text("1".to_owned()));
    let config = Config::build(&sources, &environment()).unwrap();
    assert_eq!(config.cores, [0]);
    assert_eq!(config.interval, Duration::from_millis(20));
    sources.flag("cores", Raw::Text("9".to_owned()));
    let refused = Config::build(&sources, &environment()).unwrap_err().to_string();
    assert_eq!(
        refused,
        "--cores: 9 cores are wanted, but this process may use 4 (0-1,4-5); --unpinned allows more cores than CPUs"
    );
}

#[test]
fn unpinned_cores_may_outnumber_the_cpus() {
    let config = from_file("cores = 16\nunpinned = true").unwrap();
    assert_eq!(config.core_count(), 16);
    assert!(config.listing().iter().any(|(key, value, _)| *key == "cores" && value == "16"));
    assert!(refusal("cores = 16\nunpinned = false").contains("--unpinned"));
    assert!(refusal("cores = 99999999999\nunpinned = true").contains("more than 1024"));
    assert!(refusal("cores = \"0-15\"\nunpinned = true").contains("CPU 2 is not among"));
}

#[test]
fn a_count_takes_the_preferred_cpus_and_the_default_takes_all() {
    let machine = Environment { affinity: vec![0, 2, 1, 3], ..environment() };
    let cpus = |text: &str| Config::build(&Sources::parse("a.toml", text).unwrap(), &machine).unwrap().cores;
    assert_eq!(cpus("cores = 2"), [0, 2]);
    assert_eq!(cpus("cores = 3"), [0, 1, 2]);
    assert_eq!(cpus(""), [0, 1, 2, 3]);
}

#[test]
fn lists_of_cpus() {
    let affinity = [0, 1, 4, 5];
    assert_eq!(cores::parse("all", &affinity), Ok(vec![0, 1, 4, 5]));
    assert_eq!(cores::parse("3", &affinity), Ok(vec![0, 1, 4]));
    assert_eq!(cores::parse("5,0-1", &affinity), Ok(vec![5, 0, 1]));
    assert_eq!(cores::parse("4,", &affinity), Ok(vec![4]));
    assert_eq!(cores::parse("4-4", &affinity), Ok(vec![4]));
    for bad in ["", ",", "-", "0", "0-", "1-0", "0,0", "0-2", "9,", "x", "1,x", "0-99999999999999999999", "0-8192"] {
        assert!(cores::parse(bad, &affinity).is_err(), "{bad}");
    }
    for list in [&[0][..], &[3], &[0, 1, 2], &[0, 2, 3, 7]] {
        assert_eq!(cores::parse(&cores::format(list), &[0, 1, 2, 3, 7]).as_deref(), Ok(list));
    }
}

#[test]
fn hot_log_follows_the_live_bytes() {
    let config = from_file("cores = 2").unwrap();
    assert_eq!(config.hot_log_bytes_per_core(0), 128 << 20);
    assert_eq!(config.hot_log_bytes_per_core(20 * GIB), 512 << 20);
    assert_eq!(config.hot_log_bytes_per_core(u64::MAX), 8 * GIB);
    assert_eq!(from_file("cores = 2\nhot-log-bytes = \"64mb\"").unwrap().hot_log_bytes_per_core(GIB), 32 << 20);
}

#[test]
fn the_listing_is_one_line_a_section_and_hides_the_password() {
    let config = from_file("requirepass = \"hush\"\ncache = \"1gb\"").unwrap();
    let sections = listing::sections(&config);
    let names: Vec<&str> = sections.iter().map(|(section, _)| *section).collect();
    assert_eq!(
        names,
        ["storage", "memory", "network", "security", "backup", "cluster", "clients", "cores", "observability"]
    );
    assert_eq!(sections[1].1, "memory-limit=8GiB cache=1GiB (a.toml:2) maxmemory-policy=noeviction");
    assert!(sections[2].1.contains("requirepass=(set) (a.toml:1)"));
    assert!(!format!("{sections:?} {config:?}").contains("hush"));
}

#[test]
fn passwords() {
    let password = Password::new("pässword".to_owned());
    assert!(password.matches("pässword".as_bytes()));
    for wrong in ["", "p", "pässworD", "pässwordpässword", "pässword\0"] {
        assert!(!password.matches(wrong.as_bytes()), "{wrong}");
    }
}

#[test]
fn sizes_and_durations_round_trip() {
    for bytes in [0, 1, 1023, 1024, 1_500_000, 3 << 20, 5 << 30, 7 << 40, u64::MAX] {
        assert_eq!(parse::bytes_text(&parse::format_bytes(bytes)), Some(bytes));
    }
    assert_eq!(parse::format_bytes(1536), "1536B");
    for text in ["250us", "100ms", "10s"] {
        let duration = parse::duration(&Raw::Text(text.to_owned())).unwrap();
        assert_eq!(parse::format_duration(duration), text);
    }
}

#[test]
fn values_as_people_write_them() {
    let text = |text: &str| Raw::Text(text.to_owned());
    for (written, seconds) in [
        ("5min", 300.0),
        ("1h", 3600.0),
        ("0.5s", 0.5),
        ("100 ms", 0.1),
        ("2 Sec", 2.0),
        ("5m", 300.0),
        ("1d", 86_400.0),
    ] {
        assert_eq!(parse::duration(&text(written)).map(|found| found.as_secs_f64()), Ok(seconds), "{written}");
    }
    for (written, bytes) in [
        ("64 MB", 64 << 20),
        ("1.5gb", 3 << 29),
        ("1048576", 1 << 20),
        ("16KiB", 16 << 10),
        ("0.5k", 512),
        ("4Gi", 4 << 30),
        ("512Mi", 512 << 20),
    ] {
        assert_eq!(parse::bytes(&text(written)), Ok(bytes), "{written}");
    }
    // Two numbers are none, and not their product.
    for wrong in ["5 0kb", "64 1", "1 048 576", "1.5.1k", "kb"] {
        assert!(parse::bytes(&text(wrong)).is_err(), "{wrong}");
    }
    for wrong in ["", "5", ".5s", "5.s", "1.2.3s", "5 parsecs", "-1s", "99999999999999999999h"] {
        assert!(parse::duration(&text(wrong)).is_err(), "{wrong}");
    }
    assert!(parse::bytes(&text("1.5 pounds")).is_err() && parse::bytes(&text("99999999999t")).is_err());
    assert_eq!(parse::log_level(&text("Warning")), Ok(runtime::LogLevel::Warn));
    assert_eq!(parse::durability(&text("Sync")), Ok(Durability::Sync));
    assert_eq!((parse::boolean(&text("Yes")), parse::boolean(&text("off"))), (Ok(true), Ok(false)));
    let home = std::env::home_dir().unwrap();
    assert_eq!((parse::absolute("~/data"), parse::absolute("~")), (Ok(home.join("data")), Ok(home)));
    assert!(parse::absolute("~somebody/data").is_err());
}

#[test]
fn quotes_of_word_processors_are_named() {
    let error = Sources::parse("f", "cache = 1\nlisten = “127.0.0.1:7379”\n").unwrap_err().to_string();
    assert!(error.contains("f:2") && error.contains('“'), "{error}");
}

#[test]
fn beyond_loopback_the_console_needs_tls_and_a_password() {
    let (open, tls) = ("http = \"0.0.0.0:9379\"\n", "tls-cert-file = \"/c\"\ntls-key-file = \"/k\"\n");
    // Plain connections pass; encrypted ones pass; a password is needed.
    for (file, expected) in [
        (String::new(), [true, true, false]),
        (tls.to_owned(), [true, true, false]),
        (format!("{open}insecure = true"), [false, true, true]),
        (format!("{open}{tls}"), [false, true, true]),
        (format!("{open}console = \"insecure\""), [true, true, false]),
        (format!("{tls}console = \"off\""), [false, false, false]),
    ] {
        let config = from_file(&file).unwrap();
        let passes = |is_encrypted| config.console_refusal(is_encrypted).is_none();
        assert_eq!([passes(false), passes(true), config.is_console_guarded()], expected, "{file}");
    }
    for bad in ["console = \"yes\"", "console-hosts = [\"db:9379\"]", "console-hosts = \"*\""] {
        assert!(from_file(bad).is_err(), "{bad}");
    }
}

#[test]
fn the_default_gives_each_core_128_partitions() {
    let defaults = [1, 8, 9, 48, 64, 128, 1024].map(super::default_partitions);
    assert_eq!(defaults, [1024, 1024, 2048, 8192, 8192, 16_384, 16_384]);
}
