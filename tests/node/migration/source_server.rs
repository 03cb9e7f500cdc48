//! A real Redis or Valkey as the source of an import, and a client that writes to it.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use annulus_rdb::restore;
use support::node::free_ports;
use support::process::Process;
use support::random::Random;
use support::resp::{Client, Reply};
use support::{conda_program, wait_until};

use super::{Contents, LIMITS, in_order};

/// Dropping it kills the process.
pub(super) struct SourceServer {
    _process: Process,
    pub(super) port: u16,
}

impl SourceServer {
    /// `program` is `redis-server` or `valkey-server`. In `arguments`, `$SPARE` stands for a free port.
    pub(super) fn start(program: &str, directory: &Path, arguments: &str) -> Option<Self> {
        let (mut command, port) = (Command::new(conda_program(program, program)?), free_ports());
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]);
        command.args(["--repl-diskless-sync-delay", "0", "--cluster-config-file", &format!("{port}.conf")]);
        command.args(arguments.replace("$SPARE", &(port + 1).to_string()).split_whitespace());
        command.current_dir(directory).stdout(Stdio::null());
        let server = Self { _process: Process::spawn(&mut command, program).expect("it starts"), port };
        wait_until("the source to listen", || Client::try_connect(port).is_ok());
        Some(server)
    }

    pub(super) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Runs commands that semicolons separate, and returns the last reply.
    pub(super) fn run(&self, commands: &str) -> Reply {
        let mut client = Client::connect(self.port);
        let run = |words| Some(client.words(words)).inspect(|reply| assert_eq!(reply.error(), None, "{words}"));
        commands.split(';').filter_map(run).reduce(|_, last| last).expect("there is a command")
    }

    pub(super) fn text(&self, command: &str) -> String {
        String::from_utf8_lossy(self.run(command).bytes()).into_owned()
    }

    /// The keys that Annulus can store.
    pub(super) fn contents(&self) -> Contents {
        let (mut client, mut contents) = (Client::connect(self.port), Contents::new());
        for database in 0..16 {
            if client.words(&format!("SELECT {database}")).error().is_some() {
                break;
            }
            for key in client.words("KEYS *").items().iter().map(Reply::bytes) {
                let mut ask = |command: &[u8]| {
                    client.words("ASKING");
                    client.command(&[command, key])
                };
                let expiry = Some(ask(b"PEXPIRETIME").integer()).filter(|at_ms| *at_ms >= 0);
                if let Ok(value) = restore(ask(b"DUMP").bytes(), LIMITS) {
                    contents.insert((database, key.to_vec()), (expiry, in_order(value)));
                }
            }
        }
        contents
    }
}

/// `A` and `B` stand for two keys of one slot. A command that is refused, as with WRONGTYPE, changes nothing.
const WRITES: [&str; 21] = [
    "INCR A",
    "MSET A 1 B 2",
    "RPUSH A 3 1 2",
    "LMOVE A B LEFT RIGHT",
    "SORT A STORE B",
    "HINCRBY A field 1",
    "HEXPIRE A 9999 FIELDS 1 field",
    "XADD A MAXLEN 3 * field 1",
    "XGROUP CREATE A group 0",
    "SADD A 1 2 3",
    "SPOP A",
    "ZINCRBY A 0.1 member",
    "ZUNIONSTORE B 1 A",
    "RENAME A B",
    "COPY A B DB 1 REPLACE",
    "MOVE A 2",
    "DEL A",
    "EXPIRE A 9999",
    "PERSIST A",
    "PEXPIRE A 1",
    "EVAL redis.call('incr',KEYS[1]) 1 A",
];
const WRITES_MAX: u64 = 100_000;

/// A thread that sends random writes, and follows MOVED and ASK.
pub(super) struct Writers {
    count: Arc<AtomicU64>,
    stops: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writers {
    pub(super) fn start(port: u16) -> Self {
        let (count, stops) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let mut random = Random::new(Random::seed_from_environment());
        let (counter, stop) = (Arc::clone(&count), Arc::clone(&stops));
        let thread = std::thread::spawn(move || {
            let mut client = Client::connect(port);
            while !stop.load(Ordering::Relaxed) && counter.fetch_add(1, Ordering::Relaxed) < WRITES_MAX {
                let (write, tag) = (WRITES[random.below(WRITES.len() as u64) as usize], random.below(20));
                let words = write.split(' ').map(|word| match word {
                    "A" | "B" => format!("{{{tag}}}{}", random.below(20)),
                    _ => word.to_owned(),
                });
                let words = words.collect::<Vec<_>>().join(" ");
                let reply = client.words(&words);
                let redirection = reply.error().filter(|text| text.starts_with("MOVED ") || text.starts_with("ASK "));
                if let Some(port) = redirection.and_then(|text| text.rsplit(':').next()?.parse().ok()) {
                    client = Client::connect(port);
                    client.words("ASKING");
                    client.words(&words);
                }
                std::thread::sleep(Duration::from_micros(500));
            }
        });
        Self { count, stops, thread }
    }

    pub(super) fn wait_for_more(&self, writes: u64) {
        let wanted = self.count.load(Ordering::Relaxed) + writes;
        wait_until("more writes", || self.count.load(Ordering::Relaxed) >= wanted);
    }

    pub(super) fn stop(self) {
        self.stops.store(true, Ordering::Relaxed);
        self.thread.join().expect("the source answers");
    }
}
