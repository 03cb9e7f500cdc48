//! Peer handshakes: a new node's introduction to its seeds, and the acceptor and dialer of a running node.
//!
//! Invariant: no link is made before every core can receive it, nor while the node loads or shuts down.

use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Setting, Settings};
use annulus_cluster::data_plane::event::Now;
use annulus_net::handshake::{self, Gate, Keys};

use super::BootError;
use super::introduction::{Applicant, Introduced, KnownNode};
use crate::config::Config;
use crate::config::security::PeerEncryption;
use crate::env::driver::now;
use crate::node::Node;
use crate::node::files::secrets::ClusterSecrets;
use crate::node::files::users_file;
use crate::node::view::announced::announced;
use crate::node_meta::NodeMeta;
use crate::peers::acceptor::Acceptor;
use crate::peers::core_inbox::CoreSender;
use crate::peers::dialer::{self, Dialer};
use crate::peers::{HandshakeContext, HandshakeCounters, HandshakeFailed, Offered};

fn offered(config: &Config) -> Offered {
    Offered::here().for_cache(config.is_cache()).with_encryption(config.security.peer_encryption != PeerEncryption::Off)
}

/// Returns a function that asks a node for its cluster's identity, by a handshake.
pub(super) fn introducer(
    secrets: Option<&ClusterSecrets>,
    config: &Config,
) -> impl Fn(&mut Applicant, SocketAddr) -> Result<Introduced, String> {
    move |applicant, address| {
        let secrets = secrets.ok_or("this node has no secret of a cluster")?;
        let mut asking = applicant.clone();
        let mut answer = ask_for_introduction(secrets, &asking, config, address);
        if let Err(HandshakeFailed::Refused(refusal)) = &answer
            && let Some(partitions) = super::partition_count::in_refusal(refusal)
        {
            if partitions < config.core_count().into() {
                return Err(format!("{address} has {partitions} partitions: set `cores` to at most that number"));
            }
            if config.accepts_partitions(partitions) {
                asking.partitions = partitions;
                answer = ask_for_introduction(secrets, &asking, config, address);
            }
        }
        let told = answer.map_err(|error| format!("{address} {error}"))?;
        // Only a complete handshake proves that the number is from a node with the secret.
        *applicant = asking;
        let known = told.known.and_then(|known| {
            let node = NodeId::checked(known.node)?;
            let generation = u32::try_from(known.generation).ok()?;
            Some(KnownNode { node, incarnation: known.incarnation, generation })
        });
        let clock_ms = now().unix_ms.saturating_add_signed(told.skew_ms);
        Ok(Introduced { cluster_id: told.cluster_id, hash_key: told.hash_key, clock_ms, known })
    }
}

/// The handshake of a node that is not running yet.
pub(super) fn ask_for_introduction(
    secrets: &ClusterSecrets,
    applicant: &Applicant,
    config: &Config,
    address: SocketAddr,
) -> Result<handshake::Introduced, HandshakeFailed> {
    let offered = offered(config);
    let identity = handshake::Identity {
        node: applicant.node.raw(),
        generation: 0,
        cluster_name: applicant.name_hash,
        cluster_id: [0; 16],
        partitions: applicant.partitions,
        copies: applicant.copies.into(),
        host: applicant.peers.host.to_string(),
        port: applicant.peers.port,
        versions: offered.versions,
        capabilities: offered.capabilities,
    };
    let keys = Keys::new(secrets.handshake());
    let context = HandshakeContext {
        identity,
        keys: Box::new(move || keys.clone()),
        requires_encryption: config.security.peer_encryption == PeerEncryption::Required,
        hash_key: [0; 16],
        cores: 1,
        source: applicant.source,
        gate: Box::new(|| Gate::Loading),
        oldest_version: Box::new(|| 0),
        clock_ms: Box::new(|| now().unix_ms),
        counters: HandshakeCounters::default(),
    };
    dialer::introduce(&context, address)
}

/// The handshake context of a node that has a cluster.
pub(super) struct Links {
    context: Arc<HandshakeContext>,
}

impl Links {
    /// `None` for a node without a cluster.
    pub(super) fn of(node: &Arc<Node>, meta: &NodeMeta, stored: &Settings) -> Option<Self> {
        node.config.cluster.as_ref()?;
        let peers = announced(&node.config, meta.incarnation, meta.cores).peers;
        let offered = offered(&node.config);
        let identity = handshake::Identity {
            node: meta.node_id,
            generation: meta.cluster.generation.into(),
            cluster_name: meta.cluster.name_hash,
            cluster_id: meta.cluster_id,
            partitions: meta.partitions,
            copies: meta.cluster.copies.into(),
            host: peers.host.to_string(),
            port: peers.port,
            versions: offered.versions,
            capabilities: offered.capabilities,
        };
        let of_node = Arc::clone(node);
        // Peers are accepted once every core has recovered. Their messages wait the short time until the cores serve.
        let gate = move || if of_node.has_left() { Gate::Draining } else { Gate::Open };
        let of_node = Arc::clone(node);
        // Peers are accepted before the first view has the stored settings.
        let finalized = stored.value(Setting::FinalizedVersion).map_or(0, |_| stored.oldest_version());
        let oldest_version = move || {
            let of_settings = of_node.view.get().oldest_version.max(finalized);
            match &of_node.users.get().stored.table {
                table if table.is_empty() => of_settings,
                table => of_settings.max(users_file::version_needed(table) as u16),
            }
        };
        let of_node = Arc::clone(node);
        // A new node assigns its dots above the time of the seed that introduces it.
        let time_ms = move || {
            let wall = now();
            of_node.skews.node_time_ms(Now { unix_ms: wall.unix_ms, steady_us: wall.steady_ns / 1000 })
        };
        let of_node = Arc::clone(node);
        let context = HandshakeContext {
            identity,
            keys: Box::new(move || Keys::new(of_node.secrets.get().expect("a cluster has secrets").handshake())),
            requires_encryption: node.config.security.peer_encryption == PeerEncryption::Required,
            hash_key: meta.hash_key,
            cores: node.map.cores(),
            source: node.config.ports().peers().ip(),
            gate: Box::new(gate),
            oldest_version: Box::new(oldest_version),
            clock_ms: Box::new(time_ms),
            counters: HandshakeCounters::default(),
        };
        Some(Self { context: Arc::new(context) })
    }

    /// Starts dialling and accepting links. Every core must have its inbox.
    pub(super) fn start(self, node: &Arc<Node>, listener: OwnedFd) -> Result<RunningLinks, BootError> {
        let inbox =
            |core: &std::sync::OnceLock<CoreSender>| core.get().expect("a core that has recovered has one").clone();
        let senders: Vec<CoreSender> = node.inboxes.iter().map(inbox).collect();
        let dialer = Dialer::new(Arc::clone(&self.context), senders.clone());
        assert!(node.dialer.set(dialer.clone()).is_ok(), "links begin once");
        let of_node = Arc::clone(node);
        let lookup = Arc::new(move |host: &str, port: u16| known_at(&of_node, host, port));
        let acceptor = Acceptor::start(TcpListener::from(listener), self.context, senders, lookup)
            .map_err(|error| BootError::System(format!("peers cannot be accepted: {error}")))?;
        Ok(RunningLinks { acceptor: Some(acceptor), dialer })
    }
}

/// The unreachable member that announced this address, if any. A new node at that address is that member without its
/// disk.
fn known_at(node: &Node, host: &str, port: u16) -> Option<handshake::KnownNode> {
    let view = node.view.get();
    let is_there =
        |peers: &annulus_cluster::control_plane::membership::Endpoint| &*peers.host == host && peers.port == port;
    let mut gone = view.members.iter().filter(|member| member.node != view.own && !member.is_up);
    let member = gone.find(|member| member.announced.as_ref().is_some_and(|announced| is_there(&announced.peers)))?;
    let incarnation = member.announced.as_ref().map_or(0, |announced| announced.incarnation);
    // If it has used higher numbers than are known here, the cluster corrects it as soon as it hears from it.
    Some(handshake::KnownNode { node: member.node.raw(), incarnation, generation: 0 })
}

/// The dialer and acceptor threads. They stop when this is dropped.
pub(super) struct RunningLinks {
    acceptor: Option<Acceptor>,
    dialer: Dialer,
}

impl Drop for RunningLinks {
    fn drop(&mut self) {
        self.dialer.end();
        if let Some(acceptor) = self.acceptor.take() {
            acceptor.end();
        }
    }
}
