//! Several nodes that are one cluster, on loopback addresses of their own, with a relay on every link between them.
//!
//! How soon nodes find each other, and how long a write takes, depends on what else runs: tests wait for what they want to see.
//!
//! Invariant: what is waited for has a deadline, and nodes are ended by their handles.

use annulus::command_line::dev::relay::{Relay, RelayedNode};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use support::directory::Directory;
use support::figures::{Figures, fields, roots, status};
use support::node::{Node, Options, free_ports};
use support::resp::{Client, Reply};
use support::torture::Torture;
use support::wait_until;

/// A seed is named by a port this far below its peer port.
const SEED_OFFSET: u16 = 10_000;

/// Where a node is, whether it runs or not.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    /// of clients
    pub port: u16,
    /// of peers
    pub peers: RelayedNode,
    /// its data
    pub data: PathBuf,
}

impl Place {
    /// Its entry in `--seeds`.
    pub(crate) fn as_seed(&self) -> String {
        SocketAddr::new(self.peers.front.ip(), self.peers.front.port() - SEED_OFFSET).to_string()
    }
}

/// The nodes.
pub(crate) struct Cluster {
    /// between the nodes
    pub relay: Relay,
    /// by number
    pub places: Vec<Place>,
    nodes: Vec<Option<Node>>,
    directory: Directory,
    secret: PathBuf,
}

impl Cluster {
    /// Founds a cluster and waits until every node sees all others as Active.
    pub(crate) fn start(name: &str, count: usize) -> Self {
        let cluster = Self::start_with(name, count, |options, _| options);
        cluster.wait_members(&(0..count).collect::<Vec<_>>(), count, count);
        cluster
    }

    /// Starts nodes whose options `change` makes of the usual ones; waits only until each serves.
    pub(crate) fn start_with(name: &str, count: usize, change: impl Fn(Options, &Self) -> Options) -> Self {
        Torture::prepare();
        let directory = Directory::new(name);
        let secret = directory.path().join("secret");
        write_secret(&secret, "a secret that only these nodes know");
        let places: Vec<Place> = (0..count).map(|number| place(&directory, number)).collect();
        let relayed: Vec<RelayedNode> = places.iter().map(|place| place.peers).collect();
        let relay = Relay::start(&relayed).expect("loopback addresses have free ports");
        let mut cluster = Self { relay, places, nodes: Vec::new(), directory, secret };
        let spawned = (0..count).map(|number| Some(change(cluster.options(number), &cluster).spawn()));
        cluster.nodes = spawned.collect();
        cluster.nodes.iter_mut().flatten().for_each(|node| drop(node.wait_ready()));
        cluster
    }

    /// What node `number` is started with.
    pub(crate) fn options(&self, number: usize) -> Options {
        self.options_at(&self.places[number], "test", &self.secret)
    }

    /// What a node of another place, another cluster or with another secret is started with.
    pub(crate) fn options_at(&self, place: &Place, cluster: &str, secret: &Path) -> Options {
        let processors = support::processors();
        let seeds: Vec<String> =
            self.places.iter().filter(|other| other.port != place.port).map(Place::as_seed).collect();
        let core = self.places.iter().position(|other| other.port == place.port).unwrap_or(0) % processors;
        let mut options = Options::new(&place.data).cores(1);
        options.port = place.port;
        let flags = [
            ("--cores", format!("{core},")),
            ("--cluster", cluster.to_owned()),
            ("--secret-file", secret.display().to_string()),
            ("--found", self.places.len().to_string()),
            ("--seeds", seeds.join(",")),
            ("--peer-listen", place.peers.real.to_string()),
            ("--peer-announce", place.peers.front.to_string()),
            ("--memory-limit", "256mb".to_owned()),
            ("--hot-log-bytes", "32mb".to_owned()),
        ];
        flags
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .fold(options, |options, (flag, value)| options.argument(flag).argument(value))
    }

    /// A place beside the cluster's, without a relay: it announces where it listens.
    pub(crate) fn place_beside(&self) -> Place {
        self.place_apart(self.places.len())
    }

    /// One of several such places.
    pub(crate) fn place_apart(&self, number: usize) -> Place {
        let mut place = place(&self.directory, number + 20);
        place.peers.front = place.peers.real;
        place
    }

    /// The file with the cluster's secret.
    pub(crate) fn secret(&self) -> &Path {
        &self.secret
    }

    /// Where files of a test may be.
    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// The ports of all nodes' clients.
    pub(crate) fn ports(&self) -> Vec<u16> {
        self.places.iter().map(|place| place.port).collect()
    }

    /// A running node.
    pub(crate) fn node(&mut self, number: usize) -> &mut Node {
        self.nodes[number].as_mut().expect("the node runs")
    }

    /// A connection to a node.
    pub(crate) fn client(&self, number: usize) -> Client {
        Client::connect(self.places[number].port)
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, number: usize) {
        self.nodes[number].take().expect("the node runs").kill();
    }

    /// SIGTERM, and the process ends as it should.
    pub(crate) fn stop(&mut self, number: usize) {
        self.nodes[number].take().expect("the node runs").stop();
    }

    /// Starts a node that was killed or stopped; it serves when this returns.
    pub(crate) fn restart(&mut self, number: usize) {
        self.restart_with(number, |options| options);
    }

    /// The same, with options that `change` makes of the usual ones.
    pub(crate) fn restart_with(&mut self, number: usize, change: impl FnOnce(Options) -> Options) {
        assert!(self.nodes[number].is_none(), "the node does not run");
        self.nodes[number] = Some(change(self.options(number)).start());
    }

    /// Removes everything that a node that does not run had stored, but not what says who it is.
    pub(crate) fn lose_data(&mut self, number: usize) {
        for entry in std::fs::read_dir(&self.places[number].data).expect("a data directory").flatten() {
            if entry.path().is_dir() {
                std::fs::remove_dir_all(entry.path()).expect("our own directory");
            }
        }
    }

    /// Gives all nodes, none of which runs, other addresses: without relays between them, they announce where they listen.
    pub(crate) fn move_to_other_addresses(&mut self) {
        assert!(self.nodes.iter().all(Option::is_none), "no node runs");
        for number in 0..self.places.len() {
            let elsewhere = place(&self.directory, number + 40);
            let RelayedNode { real, .. } = elsewhere.peers;
            let data = self.places[number].data.clone();
            self.places[number] = Place { peers: RelayedNode { front: real, real }, data, ..elsewhere };
        }
    }

    /// Takes a node's disk away.
    pub(crate) fn wipe(&mut self, number: usize) {
        assert!(self.nodes[number].is_none(), "the node does not run");
        std::fs::remove_dir_all(&self.places[number].data).expect("the node had a directory");
    }

    /// Waits until each of `who` counts so many members, and so many that are up.
    pub(crate) fn wait_members(&self, who: &[usize], members: usize, up: usize) {
        for number in who {
            let what = format!("node {number} to see {members} members, {up} of them up");
            wait_until(&what, || {
                let status = status(&mut self.client(*number));
                let is = |name: &str, count: usize| {
                    status.get(name).is_some_and(|reply| *reply == Reply::Integer(count as i64))
                };
                is("members_active", members) && is("members_up", up)
            });
        }
    }

    /// Waits until no node keeps a hint and all have the same roots, which they do when each owns all partitions; gives how
    /// long that took.
    pub(crate) fn wait_converged(&self) -> Duration {
        let began = Instant::now();
        wait_until("hints to be handed over and roots to be equal", || {
            let mut clients: Vec<Client> = (0..self.places.len()).map(|number| self.client(number)).collect();
            let hints: i64 = clients.iter_mut().map(hints).sum();
            let mut roots = clients.iter_mut().map(roots);
            let first = roots.next().expect("there is a node");
            let is_done = hints == 0 && roots.all(|other| other == first);
            if !is_done {
                std::thread::sleep(Duration::from_millis(200));
            }
            is_done
        });
        began.elapsed()
    }

    /// Starts verified load on every node.
    pub(crate) fn torture(&self, options: &str) -> Torture {
        Torture::start(&self.ports(), self.path(), options)
    }

    /// Waits until the first three nodes have served enough commands of a load to show what is lost. Its clients may be at
    /// any of them: they leave a node that is gone.
    pub(crate) fn expect_load(&self) {
        const COMMANDS: u64 = 300;
        let mut clients = [0, 1, 2].map(|node| self.client(node));
        let mut commands = || -> u64 {
            let of = |client| Figures::of_section(client, "stats").get("total_commands_processed");
            clients.iter_mut().map(of).sum()
        };
        let (before, mut looks) = (commands(), 0);
        wait_until("the load to go on", || {
            looks += 3;
            commands() >= before + looks + COMMANDS
        });
    }
}

/// Writes a file with a secret as nodes want it: readable by its owner alone.
pub(crate) fn write_secret(path: &Path, secret: &str) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::write(path, format!("{secret}\n")).expect("a file");
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).expect("our own file");
}

fn place(directory: &Directory, number: usize) -> Place {
    let port = free_ports();
    // The peer ports come from the node's own block, on an address that `annulus dev` does not use.
    let ip = Ipv4Addr::new(127, 0, 2, u8::try_from(number + 1).expect("few nodes"));
    let front = SocketAddr::new(ip.into(), port + 32);
    let real = SocketAddr::new(ip.into(), port + 33);
    Place { port, peers: RelayedNode { front, real }, data: directory.path().join(format!("node-{number}")) }
}

/// How many hints a node keeps for others.
pub(crate) fn hints(client: &mut Client) -> i64 {
    let reply = client.words("DYN.ADMIN HINTS");
    reply.items().iter().map(|target| fields(target)["hints"].integer()).sum()
}
