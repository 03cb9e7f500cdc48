//! The stores that are compared: how each is started, and where its clients connect.
//!
//! Invariant: no store's failure detection is tuned, so each pause is the one that a user gets by default.

use super::connection::{Connection, Outcome, Protocol};
use super::resp::Resp;
use super::{etcd, mongodb, valkey_cluster};
use crate::bench::comparison::AOF;
use crate::bench::machine;
use crate::bench::node::{ANSWER, Launch, Node};
use crate::bench::server::{self, COPIES, Product, Programs, Server, Setup};
use crate::shell;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long one step of a cluster's start may take, and the wait between two attempts at it.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY: Duration = Duration::from_millis(100);
/// The first port in the command lines that a report shows.
const SHOWN_PORT: u16 = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    Annulus,
    /// The same write as `SET … GET`, which is linearizable like those of etcd and MongoDB.
    AnnulusPaxos,
    Etcd,
    MongoDb,
    /// A primary and two replicas that sync every write.
    ValkeyWait,
    /// It does less than the others, because it acknowledges a write from the primary's memory.
    ValkeyCluster,
}

impl Store {
    pub(crate) const ALL: [Store; 6] =
        [Store::Annulus, Store::AnnulusPaxos, Store::Etcd, Store::MongoDb, Store::ValkeyWait, Store::ValkeyCluster];

    pub(super) fn name(self) -> &'static str {
        match self {
            Store::Annulus => "Annulus",
            Store::AnnulusPaxos => "Annulus with Paxos",
            Store::Etcd => "etcd",
            Store::MongoDb => "MongoDB",
            Store::ValkeyWait => "Valkey with WAIT",
            Store::ValkeyCluster => "Valkey Cluster",
        }
    }

    pub(crate) fn program(self) -> &'static str {
        match self {
            Store::Annulus | Store::AnnulusPaxos => "annulus",
            Store::Etcd => etcd::PROGRAM,
            Store::MongoDb => mongodb::PROGRAM,
            Store::ValkeyWait | Store::ValkeyCluster => "valkey-server",
        }
    }

    pub(crate) fn is_installed(self, programs: &Programs) -> bool {
        match self {
            Store::Annulus | Store::AnnulusPaxos => true,
            Store::Etcd | Store::MongoDb => shell::exists(self.program()),
            Store::ValkeyWait | Store::ValkeyCluster => programs.valkey.is_some(),
        }
    }

    /// Whether writes resume without an operator. Nothing promotes a replica of a plain Valkey primary.
    pub(super) fn fails_over(self) -> bool {
        self != Store::ValkeyWait
    }

    pub(super) fn protocol(self) -> Box<dyn Protocol> {
        match self {
            Store::Annulus | Store::ValkeyCluster => Box::new(Resp::Set),
            Store::AnnulusPaxos => Box::new(Resp::SetGet),
            Store::Etcd => Box::new(etcd::Put::default()),
            Store::MongoDb => Box::new(mongodb::Upsert),
            Store::ValkeyWait => Box::new(Resp::SetWait),
        }
    }

    /// The command line of one node.
    pub(super) fn shown(self) -> String {
        match self.recipe() {
            Recipe::Shared(setup) => setup.shown(),
            Recipe::Own { nodes, arguments } => {
                let ports: Vec<u16> = server::ports(SHOWN_PORT, nodes).collect();
                let quoted = |word: String| if word.is_empty() { "''".into() } else { word };
                let words: Vec<String> = arguments("DIR", SHOWN_PORT, &ports).into_iter().map(quoted).collect();
                format!("{} {}", self.program(), words.join(" "))
            }
        }
    }

    /// Starts a new cluster with its data below `scratch`, and waits until all its nodes take part.
    pub(super) fn start(self, programs: &Programs, scratch: &Path) -> Result<Server, String> {
        let mut server = match self.recipe() {
            Recipe::Shared(setup) => return Server::start(programs, &setup, &scratch.join("node")),
            Recipe::Own { nodes, arguments } => self.spawn(programs, scratch, nodes, arguments)?,
        };
        let ports = ports(&server);
        if self == Store::MongoDb {
            retry(&mut server, || mongodb::initiate(&ports))?;
            retry(&mut server, || mongodb::elect(&ports))?;
        } else if self == Store::ValkeyCluster {
            retry(&mut server, || valkey_cluster::ping(&ports))?;
            valkey_cluster::introduce(&ports)?;
            retry(&mut server, || valkey_cluster::replicate(&ports))?;
            retry(&mut server, || valkey_cluster::check_ready(&ports))?;
        }
        Ok(server)
    }

    /// Connects each client to a node that has just acknowledged a write of it. That is the leader where there is one.
    pub(super) fn connect(self, server: &mut Server, clients: usize) -> Result<Vec<Connection>, String> {
        let all = ports(server);
        let candidates = retry(server, || match self {
            Store::Annulus | Store::AnnulusPaxos | Store::ValkeyCluster => Ok(all.clone()),
            Store::Etcd => Ok(vec![etcd::leader(&all)?]),
            Store::MongoDb => Ok(vec![mongodb::primary(&all)?.ok_or("no node is the primary")?]),
            Store::ValkeyWait => Ok(vec![all[0]]),
        })?;
        (0..clients).map(|client| retry(server, || self.connect_one(client, &candidates))).collect()
    }

    /// Each client begins its search at another node, which spreads the clients where all nodes take writes.
    fn connect_one(self, client: usize, ports: &[u16]) -> Result<Connection, String> {
        let mut refusal = String::new();
        for &port in ports.iter().cycle().skip(client).take(ports.len()) {
            let mut connection = Connection::open(self.protocol(), client, port, ANSWER)?;
            match connection.write()? {
                Outcome::Acknowledged => return Ok(connection),
                Outcome::Refused(error) => refusal = error,
            }
        }
        Err(format!("no node takes a write: {refusal}"))
    }

    fn recipe(self) -> Recipe {
        let shared =
            |product, flags: &[&'static str]| Recipe::Shared(Setup::new(self.name(), product, flags).replicated());
        match self {
            Store::Annulus | Store::AnnulusPaxos => shared(Product::Annulus, &["--durability", "sync"]),
            Store::ValkeyWait => shared(Product::Valkey, AOF),
            Store::Etcd => Recipe::Own { nodes: COPIES, arguments: etcd::arguments },
            Store::MongoDb => Recipe::Own { nodes: COPIES, arguments: |data, port, _| mongodb::arguments(data, port) },
            Store::ValkeyCluster => Recipe::Own {
                nodes: valkey_cluster::NODES,
                arguments: |data, port, _| valkey_cluster::arguments(data, port),
            },
        }
    }

    fn spawn(self, programs: &Programs, scratch: &Path, count: u16, arguments: Arguments) -> Result<Server, String> {
        let ports: Vec<u16> = server::ports(server::free_port(programs.first_port)?, count).collect();
        let mut nodes = Vec::new();
        for &port in &ports {
            let data = scratch.join(format!("node-{port}"));
            std::fs::create_dir(&data).map_err(shell::at(&data))?;
            nodes.push(Node::spawn(Launch {
                program: self.program().into(),
                arguments: arguments(&data.to_string_lossy(), port, &ports),
                cpus: vec![programs.server_cpu],
                name: self.name(),
                data,
                port,
            })?);
        }
        Ok(Server::of_nodes(nodes))
    }
}

/// Gives a node's arguments from its directory, its port and the ports of all nodes.
type Arguments = fn(&str, u16, &[u16]) -> Vec<String>;

/// How the nodes of a store are started.
enum Recipe {
    /// They are started as in the other suites.
    Shared(Setup),
    /// Only this suite knows them.
    Own { nodes: u16, arguments: Arguments },
}

/// The ports of all nodes.
pub(super) fn ports(server: &Server) -> Vec<u16> {
    server.nodes().iter().map(Node::port).collect()
}

/// Repeats a step until it succeeds, a node dies, or the time is up.
fn retry<T>(server: &mut Server, step: impl Fn() -> Result<T, String>) -> Result<T, String> {
    let started = Instant::now();
    loop {
        let result = step();
        server.check_alive()?;
        match result {
            Ok(value) => return Ok(value),
            Err(error) if started.elapsed() > STEP_TIMEOUT => {
                return Err(server.node(0).failure(&format!("is not ready after {STEP_TIMEOUT:?} ({error})")));
            }
            Err(_) => std::thread::sleep(RETRY),
        }
    }
}

/// The versions of the programs that are there, each as the product's name and its number.
pub(crate) fn versions(programs: &Programs) -> Vec<String> {
    let mut versions = vec![machine::annulus_version(programs)];
    for (product, store) in [("etcd", Store::Etcd), ("MongoDB", Store::MongoDb), ("Valkey", Store::ValkeyWait)] {
        if let Ok(text) = shell::output(&mut shell::command(store.program(), &["--version"])) {
            versions.push(format!("{product} {}", version_number(&text).unwrap_or("unknown")));
        }
    }
    versions
}

/// The first number with a dot in the output of `--version`.
pub(crate) fn version_number(text: &str) -> Option<&str> {
    text.split(|letter: char| !letter.is_ascii_digit() && letter != '.').find(|number| number.contains('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_program_tells_its_version_in_its_own_way() {
        assert_eq!(version_number("etcd Version: 3.5.1\nGo Version: go1.16.3\n"), Some("3.5.1"));
        assert_eq!(version_number("db version v6.0.16\nBuild Info: {"), Some("6.0.16"));
        assert_eq!(version_number("Valkey server v=9.1.0 sha=00000000:0 malloc=jemalloc-5.3.0"), Some("9.1.0"));
        assert_eq!(version_number("no number"), None);
    }

    #[test]
    fn every_store_listens_on_the_loopback_address_only() {
        for store in Store::ALL {
            let line = store.shown();
            assert!(line.starts_with(store.program()) && line.contains("127.0.0.1"), "{line}");
        }
    }
}
