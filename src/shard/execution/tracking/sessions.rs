//! A tracker's sessions with the reporters of other nodes (rule C2).
//!
//! A pong proves that the reporter has all requests before its ping, and that all its earlier reports have arrived. It
//! extends the lease from the time of the ping. A new session is trusted at once if its node is up. One that replaces a
//! failed session gets watches only after its first pong, so a lasting fault invalidates tracked keys only once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::placement::route::Routes;
use smallvec::SmallVec;

use super::message::{Header, Sequence, WatchRequest};
use super::prefixes::PrefixTable;
use super::table::own_partitions;
use crate::node::core_map::CoreMap;
use crate::node::shared::tracking::ClientRef;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::core::tracking_notice::FlushScope;
use crate::shard::links::Links;

pub(super) const PING_US: u64 = 400_000;
pub(super) const LEASE_US: u64 = 2_000_000;

/// A core of another node, or `None` for this core.
pub(super) type Peer = Option<PeerCore>;

struct Session {
    sequence: Sequence,
    outgoing: Vec<WatchRequest>,
    is_trusted: bool,
    has_watches: bool,
    /// Clients have relied on their prefixes before this session's first pong.
    has_missed_writes: bool,
    lease_from_us: u64,
    /// The time and the round of each unanswered ping.
    pings: VecDeque<(u64, u64)>,
    answered_round: u64,
}

#[derive(Default)]
pub(super) struct Sessions {
    remote: BTreeMap<PeerCore, Session>,
    /// The requests for this core's own reporter, which needs no lease.
    pub(super) local: VecDeque<WatchRequest>,
    pub(super) has_prefixes: bool,
    last_session: u64,
    /// The number of times that all reporters were pinged.
    round: u64,
}

/// The number of cores of a member that supports tracking.
pub(super) fn cores_of(core: &Core, node: NodeId) -> Option<u16> {
    let announced = core.cluster.view.member(node)?.announced.as_ref()?;
    (announced.version >= Feature::Tracking.since_version()).then_some(announced.cores)
}

fn peer_of(core: &Core, node: NodeId, partition: u16) -> Option<PeerCore> {
    Some(PeerCore { node, core: CoreMap::core_among(partition, core.map.partitions(), cores_of(core, node)?) })
}

/// The cores of other members that share a partition with this one.
fn all_peers(core: &Core) -> BTreeSet<PeerCore> {
    let view = &core.cluster.view;
    let partitions = own_partitions(core);
    let peers_on = |node| {
        let first = peer_of(core, node, partitions.clone().next()?)?;
        let last = peer_of(core, node, partitions.end - 1)?;
        Some((first.core..=last.core).map(move |core| PeerCore { node, core }))
    };
    let members = view.members.iter().filter(|it| it.node != view.own && (it.role != Role::Removed || it.is_up));
    members.filter_map(|member| peers_on(member.node)).flatten().collect()
}

impl Sessions {
    pub(super) fn is_empty(&self) -> bool {
        self.remote.is_empty()
    }

    /// The reporters end their side after a timeout.
    pub(super) fn close_all(&mut self) {
        self.remote.clear();
    }

    fn open(&mut self, core: &Core, peer: PeerCore) -> &mut Session {
        self.remote.entry(peer).or_insert_with(|| {
            // The start time keeps the sessions of two runs apart.
            self.last_session = self.last_session.max(core.node.started_ms << 20) + 1;
            Session {
                sequence: Sequence::new(self.last_session),
                outgoing: Vec::new(),
                is_trusted: core.cluster.view.routes.is_up(peer.node),
                has_watches: false,
                has_missed_writes: self.has_prefixes,
                lease_from_us: core.now_us(),
                pings: VecDeque::new(),
                answered_round: 0,
            }
        })
    }

    /// Forgets former members. With `opens_all`, begins a session with every other.
    pub(super) fn follow_members(&mut self, core: &Core, opens_all: bool) {
        let peers = all_peers(core);
        self.remote.retain(|peer, session| session.is_trusted || peers.contains(peer));
        if opens_all {
            for peer in peers {
                self.open(core, peer);
            }
        }
    }

    /// The trusted replicas of a partition, if they are a majority.
    pub(super) fn majority(&mut self, core: &Core, partition: u16) -> Option<SmallVec<[Peer; 4]>> {
        let view = &core.cluster.view;
        let replicas =
            if core.cluster.is_standalone() { std::slice::from_ref(&view.own) } else { view.routes.owners(partition) };
        let if_trusted = |node: &NodeId| {
            if *node == view.own {
                Some(None)
            } else {
                peer_of(core, *node, partition).filter(|peer| self.open(core, *peer).is_trusted).map(Some)
            }
        };
        let trusted: SmallVec<_> = replicas.iter().filter_map(if_trusted).collect();
        (2 * trusted.len() > replicas.len() || mutated(Mutation::WatchAtMinority)).then_some(trusted)
    }

    pub(super) fn request(&mut self, peer: Peer, request: WatchRequest) {
        let Some(peer) = peer else { return self.local.push_back(request) };
        let session = self.remote.get_mut(&peer).expect("a trusted replica has a session");
        session.has_watches |= matches!(request, WatchRequest::Watch { .. });
        session.outgoing.push(request);
    }

    pub(super) fn request_all(&mut self, request: WatchRequest) {
        for session in self.remote.values_mut() {
            session.has_watches &= !matches!(request, WatchRequest::UnwatchAll);
            session.outgoing.push(request.clone());
        }
        self.local.push_back(request);
    }

    /// Pings all reporters, and returns the number of this round.
    pub(super) fn ping(&mut self, now_us: u64) -> u64 {
        self.round += 1;
        for session in self.remote.values_mut() {
            session.pings.push_back((now_us, self.round));
            session.outgoing.push(WatchRequest::Ping);
        }
        self.round
    }

    pub(super) fn is_answered(&self, round: u64) -> bool {
        self.remote.values().all(|session| !session.is_trusted || session.answered_round >= round)
    }

    pub(super) fn on_pong(&mut self, peer: PeerCore) -> Option<FlushScope> {
        let session = self.remote.get_mut(&peer)?;
        (session.lease_from_us, session.answered_round) = session.pings.pop_front()?;
        let was_trusted = std::mem::replace(&mut session.is_trusted, true);
        let has_missed_writes = std::mem::take(&mut session.has_missed_writes) || !was_trusted;
        (has_missed_writes && self.has_prefixes).then_some(FlushScope::BroadcastClients)
    }

    /// The frame counts of the session that a frame belongs to, unless that has ended.
    pub(super) fn sequence(&mut self, peer: PeerCore, header: Header) -> Option<&mut Sequence> {
        Some(&mut self.remote.get_mut(&peer)?.sequence).filter(|sequence| sequence.is_session_of(header))
    }

    pub(super) fn next_expired(&self, now_us: u64) -> Option<PeerCore> {
        let (peer, _) = self.remote.iter().find(|(_, session)| now_us >= session.lease_from_us + LEASE_US)?;
        (!mutated(Mutation::SilenceIgnored)).then_some(*peer)
    }

    /// Replaces a session that has failed, and returns whose caches have relied on it. A silent member may still serve
    /// reads, and cannot report when their values end. So BCAST clients are flushed at each lease that it misses.
    pub(super) fn restart(&mut self, core: &Core, peer: PeerCore) -> Option<FlushScope> {
        let failed = self.remote.remove(&peer)?;
        self.open(core, peer).is_trusted = false;
        if failed.has_watches {
            Some(FlushScope::AllClients)
        } else {
            self.has_prefixes.then_some(FlushScope::BroadcastClients)
        }
    }

    pub(super) fn send(&mut self, core: &Core, links: &mut Links, prefixes: &PrefixTable<ClientRef>) {
        for (peer, session) in self.remote.iter_mut().filter(|(_, session)| !session.outgoing.is_empty()) {
            let mut requests = std::mem::take(&mut session.outgoing);
            if !session.sequence.has_sent() {
                let subscriptions = prefixes.iter().map(|(prefix, _)| WatchRequest::Subscribe(prefix.into()));
                requests.splice(..0, [WatchRequest::Open(own_partitions(core))].into_iter().chain(subscriptions));
            }
            session.sequence.send(requests, |frame| links.send_tracking(core, *peer, frame));
        }
    }
}
