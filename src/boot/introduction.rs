//! Cluster discovery for a node with an empty directory. Before it stores anything, it creates a cluster, alone or with
//! others, or gets the cluster's identity from a seed.
//!
//! ```text
//! empty ─┬─ neither seeds nor found ──▶ a cluster of one, with an id and a hash key of its own
//!        ├─ found ──▶ each seed is asked once ─┬─ one reports a cluster ──▶ as below
//!        │                                     └─ none does ──▶ id and hash key follow from name and secret
//!        └─ seeds ──▶ asked until one reports the cluster, and this node's former id if it lost its disk
//! ```
//!
//! A former member that joins as a new node, because no seed recognised it, learns its id later: see `control::former`.
//!
//! Invariant: nothing is stored before the cluster is known, because the hash key is in every file.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Endpoint;
use annulus_object::{Actor, Clock};

use crate::config::{ClusterConfig, Config, Seed};
use crate::control;
use crate::node::Node;
use crate::node::files::secrets::{ClusterSecrets, name_hash};
use crate::node::shared::startup::Startup;
use crate::node::view::announced::announced;
use crate::node_meta::{ClusterMeta, MetaError, NodeMeta};

/// The initial and maximum backoff between rounds over all seeds.
const ROUND_MIN: Duration = Duration::from_millis(200);
const ROUND_MAX: Duration = Duration::from_secs(2);
/// The initial and maximum interval between log lines for each seed.
const LINE_MIN: Duration = Duration::from_secs(3);
const LINE_MAX: Duration = Duration::from_secs(300);

/// The node that asks for an introduction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applicant {
    /// A provisional node id, until the node knows its own.
    pub node: NodeId,
    /// Hash of the cluster's name.
    pub name_hash: [u8; 8],
    /// Its peer address. A former member at that address may be this node.
    pub peers: Endpoint,
    /// The source address of its connection.
    pub source: IpAddr,
    /// Partitions of the key space.
    pub partitions: u32,
    /// The replication factor.
    pub copies: u8,
}

/// A seed's reply to an introduction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Introduced {
    /// The cluster's id.
    pub cluster_id: [u8; 16],
    /// The key of the hash over keys.
    pub hash_key: [u8; 16],
    /// The seed's clock, in Unix milliseconds. This node assigns dots above it (rule S6).
    pub clock_ms: u64,
    /// The unreachable member that had this node's address, if any.
    pub known: Option<KnownNode>,
}

/// This node's identity before it lost its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownNode {
    /// Its node id.
    pub node: NodeId,
    /// Its highest known incarnation.
    pub incarnation: u16,
    /// Its highest known generation.
    pub generation: u32,
}

/// Asks the node at an address for its cluster's identity, with a timeout of a few seconds. The applicant gets that
/// node's number of partitions if it has no setting of its own. The error is a message.
pub(super) type Introduce<'a> = dyn Fn(&mut Applicant, SocketAddr) -> Result<Introduced, String> + 'a;

/// The identity of a node with an empty directory. Fails if the system gives no random bytes.
pub(super) fn newcomer(
    config: &Config,
    cluster: &ClusterConfig,
    secrets: &ClusterSecrets,
    introduce: &Introduce<'_>,
    startup: &Startup,
) -> Result<NodeMeta, MetaError> {
    let mut meta = NodeMeta::found(config.core_count(), config.partitions)?;
    let (copies, name_hash) = (config.quorums.copies, name_hash(&cluster.name));
    meta.cluster = ClusterMeta { copies, name_hash, ..ClusterMeta::default() };
    let mut round = Round::new(config, cluster, meta.node_id, introduce);
    startup.set_awaited((!cluster.seeds.is_empty()).then(|| waiting_text(cluster)));
    let founding = cluster.found.map(|count| (count, secrets.founding()));
    match founding {
        None if cluster.seeds.is_empty() => tracing::info!(name = cluster.name, "founding a cluster of one"),
        None => settle(&mut meta, round.ask_until_told())?,
        Some((count, founding)) => {
            (meta.cluster_id, meta.hash_key) = (founding.cluster_id, founding.hash_key);
            meta.cluster.founding = count;
            match round.ask(&mut |_, _| {}) {
                Some(introduced) if introduced.known.is_some() || introduced.cluster_id != meta.cluster_id => {
                    tracing::info!("this cluster was founded before: joining it");
                    meta.cluster.founding = 0;
                    settle(&mut meta, introduced)?;
                }
                // The seed is another waiting founder, or its cluster was founded with the same id. Its map shows
                // which.
                Some(_) | None => tracing::info!(name = cluster.name, nodes = count, "founding a cluster"),
            }
        }
    }
    startup.set_awaited(None);
    meta.partitions = round.applicant.partitions;
    Ok(meta)
}

/// The numbers of partitions of the seeds that answer although gossip does not hear them, as far as this node could take
/// those numbers.
pub(super) fn partitions_of_seeds(node: &Node, introduce: &Introduce<'_>) -> Vec<u32> {
    let Some(cluster) = &node.config.cluster else { return Vec::new() };
    let mut round = Round::new(&node.config, cluster, node.node_id, introduce);
    let view = node.view.get();
    let mut numbers = Vec::new();
    for seed in &cluster.seeds {
        for address in control::resolve_all(&seed.host, seed.peer_port(), round.is_ipv4).into_iter().flatten() {
            let is_heard = view.members.iter().any(|member| member.is_up && member.address == Some(address));
            if !is_heard && round.ask_at(&[address]).is_ok() {
                numbers.push(round.applicant.partitions);
            }
        }
    }
    numbers
}

/// The status text for clients and operators while no seed has answered.
fn waiting_text(cluster: &ClusterConfig) -> String {
    let seeds: Vec<String> = cluster.seeds.iter().map(Seed::to_string).collect();
    let (name, seeds) = (&cluster.name, seeds.join(", "));
    format!(
        "no seed has said yet which cluster `{name}` is; start one of {seeds}, or see in this node's log why they do not"
    )
}

/// Adopts the cluster's identity from a seed, and the node's former id if it had one.
fn settle(meta: &mut NodeMeta, introduced: Introduced) -> Result<(), MetaError> {
    let Introduced { cluster_id, hash_key, clock_ms, known } = introduced;
    (meta.cluster_id, meta.hash_key) = (cluster_id, hash_key);
    meta.clock = Clock::from_unix_ms(clock_ms, 0).raw();
    meta.cluster.has_others = true;
    // A node that has used up its incarnations comes back as a new node.
    let may_return = |known: &KnownNode| known.incarnation < Actor::INCARNATION_MAX && known.generation < u32::MAX;
    let Some(known) = known.filter(may_return) else { return Ok(()) };
    meta.return_as(known.node.raw(), known.incarnation, known.generation)?;
    tracing::warn!(
        node = %known.node,
        incarnation = meta.incarnation,
        "this node was a member before and has lost its disk: it takes its node id back, and counts for no quorum until it has bootstrapped"
    );
    Ok(())
}

/// A round of requests to the seeds.
struct Round<'a> {
    cluster: &'a ClusterConfig,
    applicant: Applicant,
    introduce: &'a Introduce<'a>,
    is_ipv4: bool,
}

impl<'a> Round<'a> {
    fn new(config: &Config, cluster: &'a ClusterConfig, node_id: u64, introduce: &'a Introduce<'a>) -> Self {
        let applicant = Applicant {
            node: NodeId::new(node_id),
            name_hash: name_hash(&cluster.name),
            peers: announced(config, 1, config.core_count()).peers,
            source: cluster.peer_listen.ip(),
            partitions: config.partitions,
            copies: config.quorums.copies,
        };
        Self { cluster, applicant, introduce, is_ipv4: cluster.peer_listen.is_ipv4() }
    }

    /// Asks every seed once, until one answers. Each that fails is passed to `failed`, with the reason.
    fn ask(&mut self, failed: &mut dyn FnMut(&Seed, String)) -> Option<Introduced> {
        for seed in &self.cluster.seeds {
            let addresses = control::resolve_all(&seed.host, seed.peer_port(), self.is_ipv4);
            match addresses.and_then(|addresses| self.ask_at(&addresses)) {
                Ok(introduced) => return Some(introduced),
                Err(why) => failed(seed, why),
            }
        }
        None
    }

    /// Asks at each address of one seed. Fails with the last address's error.
    fn ask_at(&mut self, addresses: &[SocketAddr]) -> Result<Introduced, String> {
        let mut told = Err("it is this node itself".to_owned());
        for &address in addresses {
            if told.is_err() && !self.is_own(address) {
                told = (self.introduce)(&mut self.applicant, address);
            }
        }
        told
    }

    /// Whether an address leads to this node's own socket, which does not answer yet.
    fn is_own(&self, address: SocketAddr) -> bool {
        let listen = self.cluster.peer_listen;
        let is_local = || address.ip().is_loopback() || control::source_address(address) == Some(address.ip());
        address == listen || (listen.ip().is_unspecified() && address.port() == listen.port() && is_local())
    }

    /// Retries with backoff until a seed answers, without a timeout. Periodically logs each failing seed and the
    /// reason.
    fn ask_until_told(&mut self) -> Introduced {
        tracing::info!(name = self.cluster.name, "asking the seeds for the cluster");
        let (mut pause, mut line) = (ROUND_MIN, LINE_MIN);
        let mut next_line = Instant::now() + line;
        loop {
            let is_line = Instant::now() >= next_line;
            let introduced = self.ask(&mut |seed, why| {
                if is_line {
                    tracing::warn!(%seed, why, "waiting for a seed to say which cluster this is");
                }
            });
            if let Some(introduced) = introduced {
                return introduced;
            }
            if is_line {
                line = (line * 2).min(LINE_MAX);
                next_line = Instant::now() + line;
            }
            std::thread::sleep(pause);
            pause = (pause * 2).min(ROUND_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::config::{Environment, Raw, Sources};

    fn config(flags: &[(&'static str, &str)]) -> Config {
        let mut sources = Sources::none();
        for (key, value) in [("cluster", "c"), ("secret-file", "/s")].iter().chain(flags) {
            sources.flag(key, Raw::Text((*value).to_owned()));
        }
        Config::build(&sources, &Environment { affinity: vec![0], cpu_quota: None, memory_bytes: 1 << 30 }).unwrap()
    }

    fn secrets() -> ClusterSecrets {
        ClusterSecrets::new(&[b"0123456789abcdef"], "c")
    }

    fn told(known: Option<KnownNode>) -> Introduced {
        Introduced { cluster_id: [5; 16], hash_key: [6; 16], clock_ms: 1_800_000_000_000, known }
    }

    fn come(flags: &[(&'static str, &str)], introduce: &Introduce<'_>) -> NodeMeta {
        let config = config(flags);
        newcomer(&config, config.cluster.as_ref().unwrap(), &secrets(), introduce, &Startup::default()).unwrap()
    }

    fn nobody(_: &mut Applicant, _: SocketAddr) -> Result<Introduced, String> {
        Err("refused".to_owned())
    }

    #[test]
    fn without_seeds_it_is_a_cluster_of_its_own() {
        let (one, two) = (come(&[], &nobody), come(&[], &nobody));
        assert!(one.cluster_id != two.cluster_id && one.hash_key != two.hash_key);
        assert_eq!((one.cluster.founding, one.cluster.has_others, one.cluster.copies), (0, false, 3));
        assert_eq!(one.cluster.name_hash, name_hash("c"));
    }

    #[test]
    fn founders_agree_without_having_met() {
        let flags = [("found", "3"), ("seeds", "127.0.0.1:7001,127.0.0.1:7002")];
        let (one, two) = (come(&flags, &nobody), come(&flags, &nobody));
        assert_eq!((one.cluster_id, one.hash_key), (two.cluster_id, two.hash_key));
        assert!(one.node_id != two.node_id && one.cluster.founding == 3 && !one.cluster.has_others);
        // A seed that founds just so tells nothing new.
        let founding = secrets().founding();
        let same = Introduced { cluster_id: founding.cluster_id, hash_key: founding.hash_key, ..told(None) };
        let three = come(&flags, &|_, _| Ok(same));
        assert_eq!((three.cluster_id, three.cluster.founding), (one.cluster_id, 3));
        // One of another cluster does, and one that knows who this was.
        let four = come(&flags, &|_, _| Ok(told(None)));
        assert_eq!((four.cluster_id, four.cluster.founding), ([5; 16], 0));
        let known = KnownNode { node: NodeId::new(77), incarnation: 4, generation: 9 };
        let five = come(&flags, &|_, _| Ok(Introduced { known: Some(known), ..same }));
        assert_eq!((five.node_id, five.cluster.founding, five.cluster.is_refilling), (77, 0, true));
    }

    #[test]
    fn seeds_are_asked_until_one_tells() {
        let asked = Cell::new(0);
        let introduce = |applicant: &mut Applicant, address: SocketAddr| {
            assert_eq!((applicant.peers.port, applicant.copies), (17_379, 3));
            asked.set(asked.get() + 1);
            let is_told = asked.get() == 4 && address.port() == 17_002;
            if is_told { Ok(told(None)) } else { Err("refused".to_owned()) }
        };
        let seeds = ("seeds", "127.0.0.1:7001,127.0.0.1:7379,127.0.0.1:7002");
        let meta = come(&[seeds], &introduce);
        assert_eq!((asked.get(), meta.cluster_id, meta.hash_key), (4, [5; 16], [6; 16]), "itself is not asked");
        assert!(meta.cluster.has_others && !meta.cluster.is_refilling && meta.incarnation == 1);
        assert_eq!(meta.clock, Clock::from_unix_ms(1_800_000_000_000, 0).raw());
    }

    #[test]
    fn every_address_of_a_seed_is_asked_but_the_own() {
        let config = config(&[("peer-listen", "0.0.0.0:17379"), ("announce-host", "db")]);
        let cluster = config.cluster.as_ref().unwrap();
        let peers = announced(&config, 1, 1).peers;
        let source = cluster.peer_listen.ip();
        let applicant = Applicant { node: NodeId::new(1), name_hash: [0; 8], peers, source, partitions: 8, copies: 3 };
        let asked = Cell::new(0);
        let introduce = |_: &mut Applicant, address: SocketAddr| {
            asked.set(asked.get() + 1);
            if address.port() == 2 { Ok(told(None)) } else { Err("refused".to_owned()) }
        };
        let mut round = Round { cluster, applicant, introduce: &introduce, is_ipv4: true };
        let addresses = [17_379, 1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 2], port)));
        assert_eq!((round.ask_at(&addresses), asked.get()), (Ok(told(None)), 2));
    }

    #[test]
    fn whoever_waits_says_for_what() {
        let (config, startup) = (config(&[("seeds", "127.0.0.1:7001,127.0.0.1:7002")]), Startup::default());
        let seen = Cell::new(None);
        let introduce = |_: &mut Applicant, _: SocketAddr| {
            seen.set(startup.awaited());
            Ok(told(None))
        };
        newcomer(&config, config.cluster.as_ref().unwrap(), &secrets(), &introduce, &startup).unwrap();
        let seen = seen.take().unwrap();
        assert!(seen.contains("cluster `c`") && seen.contains("start one of 127.0.0.1:7001, 127.0.0.1:7002"), "{seen}");
        assert_eq!(startup.awaited(), None);
    }

    #[test]
    fn who_was_there_before_comes_back_as_itself_under_a_new_incarnation() {
        let known = KnownNode { node: NodeId::new(0xabc), incarnation: 7, generation: 12 };
        let meta = come(&[("seeds", "127.0.0.1:7001")], &|_, _| Ok(told(Some(known))));
        assert_eq!((meta.node_id, meta.incarnation, meta.cluster.generation), (0xabc, 8, 12));
        assert!(meta.cluster.is_refilling && meta.cluster.has_others);
        let used_up = KnownNode { incarnation: Actor::INCARNATION_MAX, ..known };
        let meta = come(&[("seeds", "127.0.0.1:7001")], &|_, _| Ok(told(Some(used_up))));
        assert!(meta.node_id != 0xabc && meta.incarnation == 1 && !meta.cluster.is_refilling);
    }
}
