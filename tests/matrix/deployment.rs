//! The nodes of a topology, and the steps that make them cold or full.

use std::os::unix::fs::PermissionsExt;

use support::directory::Directory;
use support::figures::Figures;
use support::node::{Node, Options, free_ports};
use support::resp::Client;
use support::retries::Retries;
use support::wait_until;

use crate::cell::{Condition, Topology};
use crate::fixture::{SCRIPT, load_library};
use crate::sizes::Settings;
use crate::wire::is_error;

/// The hash tags of keys on the first and on the second core.
pub(crate) const CORE_TAGS: [&str; 2] = ["{b}", "{a}"];
/// The memory of each core that will be full.
pub(crate) const FULL_CORE_BYTES: usize = 32 << 20;
/// The memory of other cores. The limits for one command follow from it.
const CORE_BYTES: usize = 1 << 30;
const BALLAST_VALUE_BYTES: usize = 1 << 20;
const BALLAST_RETRIES: usize = 20;

pub(crate) struct Deployment {
    /// The first one runs the commands under test.
    pub(crate) nodes: Vec<Node>,
    options: Vec<Options>,
    _directory: Directory,
}

impl Deployment {
    /// Starts warm, empty nodes that can be brought into the condition.
    pub(crate) fn start(settings: Settings, topology: Topology, condition: Condition) -> Self {
        let cores: &[usize] = match topology {
            Topology::OneCore => &[1],
            Topology::TwoCores => &[2],
            Topology::ThreeNodes => &[2, 1, 1],
        };
        let settings = format!(
            "deadline = '5s'\npage-size = {}\nproto-max-bulk-len = {}\n",
            settings.page_bytes(),
            settings.argument_bytes(),
        );
        let (durability, core_bytes) =
            if condition == Condition::Full { ("memory", FULL_CORE_BYTES) } else { ("sync", CORE_BYTES) };
        Self::with_settings(cores, &settings, durability, core_bytes)
    }

    /// Starts one node or three, each with so many cores. The settings are lines of a configuration file.
    pub(crate) fn with_settings(cores: &[usize], settings: &str, durability: &'static str, core_bytes: usize) -> Self {
        let directory = Directory::new("matrix");
        let is_cluster = cores.len() > 1;
        let ports: Vec<u16> = cores.iter().map(|_| free_ports()).collect();
        let mut configuration = format!("partitions = 4\nannounce = 'node'\nunpinned = true\n{settings}");
        if is_cluster {
            let secret = directory.path().join("secret");
            std::fs::write(&secret, "a secret that only these nodes know").expect("the secret can be written");
            std::fs::set_permissions(&secret, PermissionsExt::from_mode(0o600)).expect("the file is ours");
            let seeds: Vec<String> =
                ports.iter().map(|port| format!("127.0.0.1:{}", peer_port(*port) - 10_000)).collect();
            configuration += &format!("cluster = 'matrix'\nfound = 3\nsecret-file = {secret:?}\nseeds = {seeds:?}\n");
            // Unoptimised ciphers would take most of the time.
            configuration += "peer-encryption = 'off'\n";
        }
        let mut options = Vec::new();
        for (&cores, port) in cores.iter().zip(ports) {
            let cores = cores.min(support::processors());
            let mut text = format!("{configuration}memory-limit = {}\n", cores * core_bytes);
            if is_cluster {
                text += &format!("peer-listen = '127.0.0.1:{}'\n", peer_port(port));
            }
            let file = directory.path().join(format!("{port}.toml"));
            std::fs::write(&file, text).expect("the configuration can be written");
            let node = Options::new(&directory.path().join(port.to_string())).cores(cores).durability(durability);
            options.push(Options { port, ..node.argument("--config").argument(&file.to_string_lossy()) });
        }
        let mut deployment = Self { nodes: Vec::new(), options, _directory: directory };
        deployment.start_nodes();
        deployment
    }

    fn start_nodes(&mut self) {
        self.nodes = self.options.iter().map(Options::spawn).collect();
        for node in &mut self.nodes {
            node.wait_ready();
        }
        let members = self.nodes.len();
        for node in &self.nodes {
            let mut client = node.client();
            wait_until("all members", || Figures::of(&mut client).get("members") == members as u64);
            for tag in CORE_TAGS {
                for probe in [format!("DYN.PUT {tag}ready 0 W {members} PW {members}"), format!("INCR {tag}ready")] {
                    wait_until("all replicas to take writes", || client.words(&probe).error().is_none());
                }
            }
            assert_eq!(client.command(&[b"SCRIPT", b"LOAD", SCRIPT.as_bytes()]).error(), None);
            wait_until("the library", || load_library(&mut client).error().is_none());
        }
    }

    /// A connection for the commands under test, to the first core.
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.nodes[0].core_port(0))
    }

    /// A connection for fixtures.
    pub(crate) fn writer(&self) -> Client {
        self.last_core_of(1)
    }

    /// A connection for the state afterwards.
    pub(crate) fn reader(&self) -> Client {
        self.last_core_of(2)
    }

    fn last_core_of(&self, node: usize) -> Client {
        let node = &self.nodes[node % self.nodes.len()];
        Client::connect(node.core_port(node.cores - 1))
    }

    pub(crate) fn enter(&mut self, condition: Condition) {
        match condition {
            Condition::Warm => {}
            Condition::Cold => {
                self.nodes.iter_mut().for_each(Node::stop);
                self.start_nodes();
            }
            Condition::Full => self.fill_memory(),
        }
    }

    /// A full node takes overwrites. So the ballast alone can exceed the limit, and no removal makes room again.
    fn fill_memory(&self) {
        let mut client = self.client();
        client.words(&format!("DYN.CONSISTENCY W {}", self.nodes.len())).expect_ok();
        let tags = &CORE_TAGS[..self.nodes[0].cores];
        let mut retries = Retries::at_most(BALLAST_RETRIES);
        for value in [vec![], vec![b'x'; BALLAST_VALUE_BYTES]] {
            for number in 0..FULL_CORE_BYTES / BALLAST_VALUE_BYTES {
                for tag in tags {
                    let key = format!("{tag}ballast{number}");
                    retries.until_served(&key, || client.command(&[b"SET", key.as_bytes(), &value]));
                }
            }
        }
        for tag in tags {
            let reply = client.words(&format!("SET {tag}one-more 1"));
            assert!(is_error(&reply, "OOM"), "not full: {reply}");
        }
    }

    /// The output of a node that has panicked or ended.
    pub(crate) fn crash(&mut self) -> Option<String> {
        self.nodes.iter_mut().find_map(|node| {
            let ping = |core| Client::try_connect(node.core_port(core))?.try_command(&[b"PING"]);
            if (0..node.cores).all(|core| ping(core).is_ok()) {
                return None;
            }
            let status = node.wait_exit();
            Some(format!("a node has ended with {status}:\n{}", node.said()))
        })
    }
}

/// A port within the node's own block.
fn peer_port(base: u16) -> u16 {
    base + 32
}
