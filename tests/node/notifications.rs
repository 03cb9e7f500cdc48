//! The keyspace events of every write command, compared with those that Valkey publishes.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use annulus::commands::table::{self, flag};
use support::directory::Directory;
use support::local_cluster::LocalCluster;
use support::mirror::Mirror;
use support::node::{Options, free_ports_for};
use support::resp::Client;

/// Each line begins on an empty database, and has only the keys `a` and `b`. `$dump` is the DUMP of a string.
static CASES: LazyLock<String> =
    LazyLock::new(|| std::fs::read_to_string("tests/node/notifications.txt").expect("the cases can be read"));

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mode {
    Plain,
    Multi,
    /// Each command in a script of its own.
    Script,
}

struct Server {
    client: Client,
    subscriber: Client,
    dump: Vec<u8>,
}

impl Server {
    fn new(mut client: Client, mut subscriber: Client, classes: &str) -> Self {
        client.words("SET end 1").expect_ok();
        client.words(&format!("CONFIG SET notify-keyspace-events {classes}")).expect_ok();
        subscriber.words("PSUBSCRIBE __key*");
        let dump = client.words("DUMP end").bytes().to_vec();
        let mut server = Self { client, subscriber, dump };
        server.take_events();
        server
    }

    /// Completes the events of a case. In a cluster, those of a key may wait for a read, and come after the mark.
    fn await_events(&mut self, events: &mut Vec<String>, count: usize) {
        let began = Instant::now();
        while events.len() < count && began.elapsed() < Duration::from_secs(5) {
            events.extend(self.take_events());
        }
    }

    /// The messages up to a last write, which marks their end.
    fn take_events(&mut self) -> Vec<String> {
        self.client.words("APPEND end 1");
        let mut events = Vec::new();
        loop {
            let message = self.subscriber.read_reply().expect("an event in time");
            let [channel, payload] = [2, 3].map(|at| String::from_utf8_lossy(message.items()[at].bytes()));
            if channel.ends_with(":append") && payload == "end" {
                return events;
            }
            if !channel.ends_with(":end") && payload != "end" {
                events.push(format!("{} {payload}", channel.replace("__", "")));
            }
        }
    }

    fn events_of(&mut self, case: &str, mode: Mode) -> Vec<String> {
        if mode == Mode::Multi {
            self.client.words("MULTI").expect_ok();
        }
        for command in case.split("; ") {
            let script = ["EVAL", "return redis.pcall(unpack(ARGV))", "1", "a"].into_iter();
            let words = script.filter(|_| mode == Mode::Script).chain(command.split(' '));
            let args: Vec<_> =
                words.map(|word| if word == "$dump" { &self.dump[..] } else { word.as_bytes() }).collect();
            self.client.command(&args);
        }
        if mode == Mode::Multi {
            assert_eq!(self.client.words("EXEC").error(), None, "{case}");
        }
        for command in ["DEL a", "DEL b", "SELECT 1", "DEL a", "SELECT 0"] {
            self.client.words(command);
        }
        self.take_events()
    }
}

fn cases() -> impl Iterator<Item = &'static str> {
    CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn compare(client: Client, subscriber: Client, classes: &str) {
    let directory = Directory::new(&format!("events-mirror-{classes}"));
    let (Some(valkey), Some(redis)) = (Mirror::start_program("valkey-server", &directory), Mirror::start(&directory))
    else {
        return;
    };
    let mut mirrors =
        [valkey.port, redis.port].map(|port| Server::new(Client::connect(port), Client::connect(port), classes));
    let (mut own, mut differences) = (Server::new(client, subscriber, classes), Vec::new());
    let modes: &[Mode] = if classes.contains('A') { &[Mode::Plain, Mode::Multi, Mode::Script] } else { &[Mode::Plain] };
    for &mode in modes {
        for line in cases() {
            let (mirror, case) = line.strip_prefix("redis: ").map_or((0, line), |case| (1, case));
            let mut both = [own.events_of(case, mode), mirrors[mirror].events_of(case, mode)];
            assert!(!both[1].is_empty() || !classes.contains('A'), "{case}");
            let [ours, theirs] = &mut both;
            own.await_events(ours, theirs.len());
            // Only the events of one key have an order.
            if classes.contains('n') && ["RENAME", "MOVE"].iter().any(|name| case.contains(name)) {
                both.iter_mut().for_each(|events| events.sort_by_key(|event| event.contains(":new")));
            }
            if both[0] != both[1] {
                differences.push(format!(
                    "{mode:?} {case}\n  ours   {}\n  theirs {}",
                    both[0].join(", "),
                    both[1].join(", ")
                ));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_node_publishes_the_events_of_valkey() {
    let directory = Directory::new("events");
    let node = Options::new(directory.path()).durability("memory").start();
    // No two classes are on in the same runs.
    for classes in ["EAn", "KE$lht", "E$gzt", "E$hsz"] {
        compare(node.client(), node.client(), classes);
    }
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_cluster_publishes_the_events_of_valkey() {
    let (directory, port) = (Directory::new("events-cluster"), free_ports_for(3));
    let _cluster = LocalCluster::start(&directory.path().join("cluster"), port, 3);
    compare(Client::connect(port), Client::connect(port + 100), "EA");
}

#[test]
fn the_last_classes_of_a_transaction_stay() {
    let directory = Directory::new("events-order");
    let node = Options::new(directory.path()).start();
    let mut client = node.client();
    for round in 0..20 {
        client.words("MULTI").expect_ok();
        for classes in ["gK", "lK", "sK", "xK"] {
            client.words(&format!("CONFIG SET notify-keyspace-events {classes}"));
        }
        client.words("EXEC").items().iter().for_each(|reply| reply.expect_ok());
        assert_eq!(client.words("CONFIG GET notify-keyspace-events").items()[1].bytes(), b"xK", "round {round}");
    }
}

#[test]
fn every_write_command_has_a_case() {
    let commands = cases().flat_map(|line| line.trim_start_matches("redis: ").split("; "));
    let name_of = |command: &str| {
        let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
        table::resolve(words[0], Some(words[1])).expect("the table has the command").name
    };
    let covered: BTreeSet<_> = commands.map(name_of).collect();
    let rows = table::served().flat_map(|row| row.served_subcommands().chain([row]));
    let writes = rows.filter(|row| row.has(flag::WRITE) && (row.keys.is_some() || row.has(flag::MOVABLEKEYS)));
    // The simulator tests the commands that only Annulus has.
    let missing: Vec<_> =
        writes.map(|row| row.name).filter(|name| !covered.contains(name) && !name.starts_with("dyn.")).collect();
    assert!(missing.is_empty(), "notifications.txt lacks {missing:?}");
}

/// One hash has its expiry from before the events were on. Nobody writes either hash again.
fn expect_hexpired_of_small_hashes(mut client: Client, mut subscriber: Client) {
    let expire_field = |client: &mut Client, key: &str| {
        client.words(&format!("HSET {key} phone on tablet on"));
        assert_eq!(client.words(&format!("HPEXPIRE {key} 500 FIELDS 1 phone")).to_string(), "*[:1]");
    };
    subscriber.words("SUBSCRIBE __keyevent@0__:hexpired");
    expire_field(&mut client, "early");
    client.words("CONFIG SET notify-keyspace-events Eh").expect_ok();
    expire_field(&mut client, "late");
    let keys = [(); 2].map(|()| subscriber.read_reply().expect("an event in time").items()[2].bytes().to_vec());
    assert_eq!(BTreeSet::from(keys), [b"early".to_vec(), b"late".to_vec()].into());
    assert_eq!(client.words("HGETALL late").to_string(), r#"*["tablet", "on"]"#);
}

#[test]
#[ignore = "slow"]
fn an_expired_field_of_a_small_hash_needs_no_write_for_its_event() {
    let directory = Directory::new("events-fields");
    let node = Options::new(&directory.path().join("node")).start();
    expect_hexpired_of_small_hashes(node.client(), node.client());
    let port = free_ports_for(3);
    let _cluster = LocalCluster::start(&directory.path().join("cluster"), port, 3);
    expect_hexpired_of_small_hashes(Client::connect(port), Client::connect(port + 100));
}
