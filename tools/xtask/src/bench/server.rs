//! A server under measurement, or a replicated group of them: product, flags, start and stop.
//!
//! Invariant: a `Server` has replied to PING, its replicas are connected, and its processes end with it.

use super::copies;
use super::counters::{self, Cpu};
use super::node::{ANSWER, LOOK, Launch, Node};
use super::{redis_benchmark, wire};
use crate::shell;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The timeout of SAVE.
const SAVE: Duration = Duration::from_secs(180);
/// The startup timeout of a server with data.
pub(crate) const START: Duration = Duration::from_secs(300);
/// Between two base ports: a node also listens on the ports next to its own.
const PORT_STEP: u16 = 100;
/// The port distance between two replicas.
const COPY_STEP: u16 = 10;
/// The number of servers in a replicated setup.
pub(crate) const COPIES: u16 = 3;
/// From a node's port for clients to that of its metrics.
pub(crate) const METRICS_OFFSET: u16 = 2_000;
/// The cluster secret; it guards nothing that outlives the run.
const SECRET: &str = "known to every node of this bench";
/// Below the kernel's ephemeral port range.
pub(super) const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// A product under comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Product {
    Annulus,
    Redis,
    Valkey,
    /// Only as a single server.
    Kvrocks,
}

/// How one contestant is started.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub name: &'static str,
    pub product: Product,
    pub flags: Vec<String>,
    /// A node's cores; with more than one it also gets the second CPU.
    pub cores: &'static str,
    /// The number of replicas: 1, or `COPIES`.
    pub copies: u16,
    /// Additional nodes that own no partitions at first.
    pub spares: u16,
    /// Additional options for the load generator.
    pub load: Vec<&'static str>,
    /// Whether a node also serves metrics over HTTP, for counters that INFO lacks.
    pub tells_metrics: bool,
    /// The clients connect to every replica that takes their requests.
    pub spreads_clients: bool,
}

impl Setup {
    pub(crate) fn new(name: &'static str, product: Product, flags: &[&str]) -> Setup {
        Setup {
            name,
            product,
            flags: flags.iter().map(ToString::to_string).collect(),
            cores: "1",
            copies: 1,
            spares: 0,
            load: Vec::new(),
            tells_metrics: false,
            spreads_clients: false,
        }
    }

    /// Three replicas: nodes of a cluster, or a primary and its replicas.
    pub(crate) fn replicated(self) -> Setup {
        Setup { copies: COPIES, ..self }
    }

    /// The same with clients on all replicas. Only the primary of a peer takes writes.
    pub(crate) fn with_clients_on_all(self) -> Setup {
        Setup { spreads_clients: true, ..self }
    }

    /// Adds spare nodes that can join.
    pub(crate) fn with_spares(self, spares: u16) -> Setup {
        Setup { spares, ..self }
    }

    /// The same under a load with these options.
    pub(crate) fn under(self, load: &[&'static str]) -> Setup {
        Setup { load: load.to_vec(), ..self }
    }

    /// The same with its metrics on the port that is [`METRICS_OFFSET`] above the clients'.
    pub(crate) fn with_metrics(self) -> Setup {
        Setup { tells_metrics: true, ..self }
    }

    /// The same on so many cores.
    pub(crate) fn with_cores(self, cores: &'static str) -> Setup {
        Setup { cores, ..self }
    }

    /// The port of the load, given that of plain connections. Redis and Valkey serve TLS on a port of its own.
    fn load_port(&self, port: u16) -> u16 {
        port + u16::from(self.product != Product::Annulus && self.flags.iter().any(|it| it == "--tls-cert-file"))
    }

    /// The arguments of server `number`.
    fn arguments(&self, data: &str, ports: &[String], number: usize) -> Vec<String> {
        let listen = format!("127.0.0.1:{}", ports[number]);
        let own: &[&str] = match self.product {
            Product::Annulus => &["serve", "--data", data, "--listen", &listen, "--cores", self.cores],
            Product::Redis | Product::Valkey => {
                &["--dir", data, "--port", &ports[number], "--bind", "127.0.0.1", "--save", ""]
            }
            Product::Kvrocks => &["--dir", data, "--port", &ports[number], "--bind", "127.0.0.1"],
        };
        let is_silent = self.product == Product::Annulus && !self.tells_metrics;
        let http: &[&str] = if is_silent { &["--http", "off"] } else { &[] };
        let words = own.iter().chain(http).map(|word| (*word).to_string()).chain(self.flags.iter().cloned());
        words.chain(self.companions(data, ports, number)).collect()
    }

    /// The arguments that connect one server to the others.
    fn companions(&self, data: &str, ports: &[String], number: usize) -> Vec<String> {
        let (first, all) = (&ports[0], ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>());
        let words: &[&str] = match (self.product, number) {
            _ if ports.len() == 1 => &[],
            (Product::Annulus, _) => {
                let (secret, count) = (format!("{data}.secret"), self.copies.to_string());
                let named = ["--cluster", "bench", "--secret-file", &secret, "--seeds", &all.join(",")];
                let founds = ["--found", &count];
                let founds = if number < usize::from(self.copies) { &founds[..] } else { &[] };
                return named.iter().chain(founds).map(|word| (*word).to_string()).collect();
            }
            // By default, a primary waits five seconds before it sends its data to a new replica.
            (Product::Redis | Product::Valkey, 0) => &["--repl-diskless-sync-delay", "0"],
            (Product::Redis | Product::Valkey, _) => &["--replicaof", "127.0.0.1", first],
            (Product::Kvrocks, _) => unreachable!("no suite replicates Kvrocks"),
        };
        words.iter().map(|word| (*word).to_string()).collect()
    }

    /// The command line, with placeholders for the directory and ports.
    pub(crate) fn shown(&self) -> String {
        let program = match self.product {
            Product::Annulus => "annulus",
            Product::Redis => "redis-server",
            Product::Valkey => "valkey-server",
            Product::Kvrocks => "kvrocks",
        };
        let quoted = |word: String| if word.is_empty() { "''".into() } else { word };
        let ports: Vec<String> = match self.copies {
            1 => vec!["PORT".into()],
            copies => (1..=copies).map(|number| format!("PORT{number}")).collect(),
        };
        let last = ports.len() - 1;
        let arguments = self.arguments("DIR", &ports, last).into_iter().map(quoted);
        let words: Vec<String> = std::iter::once(program.to_string()).chain(arguments).collect();
        let load = if self.load.is_empty() { String::new() } else { format!(", under {}", self.load.join(" ")) };
        format!("{}{load}", words.join(" "))
    }
}

/// The programs that were found, and the CPUs that they get.
#[derive(Debug, Clone)]
pub(crate) struct Programs {
    pub annulus: PathBuf,
    pub load: PathBuf,
    pub redis: Option<PathBuf>,
    pub valkey: Option<PathBuf>,
    pub kvrocks: Option<PathBuf>,
    pub benchmark: Option<PathBuf>,
    /// The search for free ports begins here.
    pub first_port: u16,
    pub server_cpu: usize,
    /// For a server's second core, and for nodes that join: the client's where the machine has only two.
    pub second_cpu: usize,
    pub client_cpu: usize,
}

impl Programs {
    /// The program of a product, if there is one.
    pub(crate) fn of(&self, product: Product) -> Option<&Path> {
        match product {
            Product::Annulus => Some(&self.annulus),
            Product::Redis => self.redis.as_deref(),
            Product::Valkey => self.valkey.as_deref(),
            Product::Kvrocks => self.kvrocks.as_deref(),
        }
    }

    /// Annulus alone, on these CPUs.
    pub(crate) fn new(annulus: PathBuf, load: PathBuf, cpus: &[usize]) -> Result<Programs, String> {
        if !shell::exists("taskset") {
            return Err("taskset is missing (package util-linux): servers and clients could not be pinned".into());
        }
        let (Some(&server_cpu), Some(&client_cpu)) = (cpus.first(), cpus.last()) else {
            return Err("this process may run on no CPU that is known".into());
        };
        let second_cpu = cpus.get(1).copied().unwrap_or(client_cpu);
        let first_port = PORTS.start + (std::process::id() % 20) as u16 * PORT_STEP;
        Ok(Programs {
            annulus,
            load,
            redis: None,
            valkey: None,
            kvrocks: None,
            benchmark: None,
            first_port,
            server_cpu,
            second_cpu,
            client_cpu,
        })
    }

    /// Looks for the other products on the path, and says which are missing.
    pub(crate) fn with_others(self) -> Programs {
        let on_path = |name: &str| {
            let problem = match shell::output(&mut shell::command(name, &["--version"])) {
                Err(_) => "not on the path",
                // Valkey's packages install their server under both names.
                Ok(version) if name == "redis-server" && !version.starts_with("Redis") => {
                    "the first on the path is not Redis"
                }
                Ok(_) => return Some(PathBuf::from(name)),
            };
            println!("MISSING {name}: {problem}; benches/README.md says how to install it");
            None
        };
        let benchmark = on_path(redis_benchmark::PROGRAM);
        // Only one suite needs Kvrocks, and reports its absence.
        let kvrocks = shell::exists("kvrocks").then(|| PathBuf::from("kvrocks"));
        Programs { redis: on_path("redis-server"), valkey: on_path("valkey-server"), kvrocks, benchmark, ..self }
    }
}

/// A running server, with its replicas.
pub(crate) struct Server {
    /// Commands go to the first node.
    nodes: Vec<Node>,
    /// The port to which `annulus-load` connects.
    load_port: u16,
    /// It connects to so many replicas.
    pub loaded_copies: u16,
}

impl Server {
    /// Starts the server on a data directory, and waits until it replies to PING and writes reach all replicas.
    pub(crate) fn start(programs: &Programs, setup: &Setup, data: &Path) -> Result<Server, String> {
        let mut server = Server::spawn(programs, setup, data)?;
        server.wait_until_serving(setup)?;
        Ok(server)
    }

    /// The wait of [`Server::start`].
    pub(crate) fn wait_until_serving(&mut self, setup: &Setup) -> Result<(), String> {
        let is_ok = |port, words: &[&str], wanted| wire::ask(port, words, ANSWER).is_ok_and(|reply| reply == wanted);
        self.wait_until(START, |port| is_ok(port, &["PING"], "PONG"))?;
        if self.is_unoptimised() {
            return Err(format!("{} was built without optimisation; measure a release build", setup.name));
        }
        if setup.copies > 1 {
            // A node replies before it knows all replicas, and would redirect a cluster client.
            let says_safe = |status: String| copies::values(&status, "text").any(|text| text.starts_with("SAFE."));
            let is_safe = |port| wire::ask(port, &["DYN.ADMIN", "STATUS"], ANSWER).is_ok_and(says_safe);
            let others = (setup.copies - 1).to_string();
            self.wait_until(START, |port| match setup.product {
                Product::Annulus => ports(port, setup.copies).all(is_safe),
                Product::Redis | Product::Valkey | Product::Kvrocks => is_ok(port, &["WAIT", &others, "100"], &others),
            })?;
        }
        Ok(())
    }

    /// Starts the processes without waiting for them to serve.
    pub(crate) fn spawn(programs: &Programs, setup: &Setup, data: &Path) -> Result<Server, String> {
        let program = programs.of(setup.product).ok_or_else(|| format!("{} is not there", setup.name))?;
        let port = free_port(programs.first_port)?;
        let names: Vec<String> = ports(port, setup.copies + setup.spares).map(|port| port.to_string()).collect();
        let cpus = [programs.server_cpu, programs.second_cpu];
        let (mut nodes, load_port) = (Vec::new(), setup.load_port(port));
        let tls_port = if load_port == port { Vec::new() } else { vec!["--tls-port".into(), load_port.to_string()] };
        for number in 0..names.len() {
            // A machine that is added later brings a CPU of its own.
            let one = if number < usize::from(setup.copies) { &cpus[..1] } else { &cpus[1..] };
            let own = if number == 0 { data.to_path_buf() } else { data.with_extension(number.to_string()) };
            std::fs::create_dir_all(&own).map_err(|error| format!("{}: {error}", own.display()))?;
            let own_text = own.to_string_lossy().into_owned();
            if setup.product == Product::Annulus && names.len() > 1 {
                write_secret(Path::new(&format!("{own_text}.secret")))?;
            }
            nodes.push(Node::spawn(Launch {
                program: program.to_path_buf(),
                arguments: [setup.arguments(&own_text, &names, number), tls_port.clone()].concat(),
                cpus: if setup.cores == "1" { one.to_vec() } else { cpus.to_vec() },
                name: setup.name,
                data: own,
                port: port + COPY_STEP * u16::try_from(number).expect("few copies"),
            })?);
        }
        Ok(Server { nodes, load_port, loaded_copies: 1 })
    }

    /// A server whose nodes the caller has started. There must be at least one.
    pub(crate) fn of_nodes(nodes: Vec<Node>) -> Server {
        Server { load_port: nodes[0].port(), nodes, loaded_copies: 1 }
    }

    /// Waits until `wanted` holds; returns the time taken.
    pub(crate) fn wait_until(&mut self, deadline: Duration, wanted: impl Fn(u16) -> bool) -> Result<Duration, String> {
        let started = Instant::now();
        while !wanted(self.port()) {
            self.check_alive()?;
            if started.elapsed() > deadline {
                return Err(self.first().failure(&format!("is not as wanted after {deadline:?}")));
            }
            std::thread::sleep(LOOK);
        }
        Ok(started.elapsed())
    }

    /// Other products, and releases up to 0.3.0, do not have this field of INFO.
    fn is_unoptimised(&self) -> bool {
        let info = wire::ask(self.port(), &["INFO", "annulus"], ANSWER);
        info.is_ok_and(|info| wire::field(&info, "optimised_build") == Some(0))
    }

    fn first(&self) -> &Node {
        self.nodes.first().expect("spawned with at least one")
    }

    pub(crate) fn port(&self) -> u16 {
        self.first().port()
    }

    /// The value of `annulus-load`'s `--endpoint`.
    pub(crate) fn endpoints(&self) -> String {
        ports(self.load_port, self.loaded_copies).map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
    }

    /// All nodes, including stopped ones.
    pub(crate) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Node `number`, counted from 0, for stopping or starting it.
    pub(crate) fn node(&mut self, number: usize) -> &mut Node {
        &mut self.nodes[number]
    }

    /// Ids of the processes that run.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.nodes.iter().filter_map(Node::id)
    }

    /// CPU time so far, of each process.
    pub(crate) fn cpu(&self) -> Result<Vec<Cpu>, String> {
        self.ids().map(Cpu::of).collect()
    }

    /// Bytes that it has had written to storage, as the kernel counts.
    pub(crate) fn written_bytes(&self) -> Result<u64, String> {
        self.ids().map(counters::written_bytes).sum()
    }

    /// Bytes of memory that its processes hold.
    pub(crate) fn resident_bytes(&self) -> Result<u64, String> {
        self.ids().map(counters::resident_bytes).sum()
    }

    /// Records read from disk so far; `None` if the server does not count them.
    pub(crate) fn record_reads(&self) -> Result<Option<u64>, String> {
        Ok(wire::field(&self.ask(&["INFO", "stats"])?, "record_reads"))
    }

    /// The server's count of commands so far; `None` for several nodes, which also count forwarded commands.
    pub(crate) fn commands(&self) -> Result<Option<u64>, String> {
        if self.nodes.len() > 1 {
            return Ok(None);
        }
        let info = self.ask(&["INFO", "stats"])?;
        wire::field(&info, "total_commands_processed").map(Some).ok_or_else(|| "INFO stats counts no commands".into())
    }

    /// Sends one command to the first node and returns the reply.
    pub(crate) fn ask(&self, words: &[&str]) -> Result<String, String> {
        let deadline = if words == ["SAVE"] { SAVE } else { ANSWER };
        self.first().ask(words, deadline)
    }

    /// Sends one command to each running node and returns the replies.
    pub(crate) fn ask_all(&self, words: &[&str]) -> Result<Vec<String>, String> {
        self.nodes.iter().filter(|node| node.id().is_some()).map(|node| node.ask(words, ANSWER)).collect()
    }

    /// Returns an error if a node has exited unexpectedly.
    pub(crate) fn check_alive(&mut self) -> Result<(), String> {
        self.nodes.iter_mut().try_for_each(Node::check_alive)
    }

    /// Ends it as an operator would.
    pub(crate) fn stop(mut self) -> Result<(), String> {
        self.nodes.iter_mut().try_for_each(Node::stop)
    }

    /// `kill -9`.
    pub(crate) fn kill(mut self) -> Result<(), String> {
        self.nodes.iter_mut().try_for_each(Node::kill)
    }
}

/// The ports of the replicas.
pub(super) fn ports(first: u16, copies: u16) -> impl Iterator<Item = u16> {
    (0..copies).map(move |number| first + number * COPY_STEP)
}

/// Writes the secret with mode 0600, as a node requires.
pub(super) fn write_secret(path: &Path) -> Result<(), String> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let mut options = std::fs::OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(SECRET.as_bytes())).map_err(|error| format!("{}: {error}", path.display()))
}

/// A base port with free ports for its cores and its replicas.
pub(super) fn free_port(first: u16) -> Result<u16, String> {
    let free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let mut bases = (first..PORTS.end).step_by(usize::from(PORT_STEP));
    let has_room = |port: u16| (port..port + 3).all(free) && free(port + METRICS_OFFSET) && free(port + 10_000);
    let room = |port| ports(port, 2 * COPIES).all(has_room);
    bases.find(|&port| room(port)).ok_or_else(|| "no free block of ports on 127.0.0.1".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shown_can_be_typed() {
        let setup = Setup::new("redis", Product::Redis, &["--appendonly", "no"]);
        let wanted = "redis-server --dir DIR --port PORT --bind 127.0.0.1 --save '' --appendonly no";
        assert_eq!(setup.shown(), wanted);
        let setup = Setup::new("quiet", Product::Annulus, &["--durability", "sync"]);
        assert!(setup.shown().starts_with("annulus serve --data DIR --listen 127.0.0.1:PORT --cores 1"));
        assert_eq!(setup.arguments("d", &["9".into()], 0)[4], "127.0.0.1:9");
        let setup = Setup::new("copies", Product::Redis, &[]).replicated().under(&["--wait", "1"]);
        assert!(setup.shown().ends_with("--replicaof 127.0.0.1 PORT1, under --wait 1"), "{}", setup.shown());
        let nodes = Setup::new("nodes", Product::Annulus, &[]).replicated().with_metrics().shown();
        assert!(setup.shown().contains("--port PORT3") && !nodes.contains("--http"), "{nodes}");
        assert!(
            nodes.contains("--listen 127.0.0.1:PORT3")
                && nodes.contains("--seeds 127.0.0.1:PORT1,127")
                && nodes.ends_with("--found 3")
        );
    }
}
