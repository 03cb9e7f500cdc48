//! KEYS, DYN.RANGE and one step of SCAN as quorum reads: every reachable replica lists its keys, and the lists are merged.
//!
//! A key that only some replicas have is either new or deleted. A read from all of them decides which, and repairs them.
//! If that fails, as beside a damaged record, a read with the client's own quorum decides, or else the listing fails.
//! A replica asks for that read by listing a key twice: a transaction's intent creates or deletes it.
//!
//! Invariant: a disputed key is listed only if such a read has found it, and left out only if one has found it absent.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use annulus_cluster::base::ids::{NodeId, PartitionId};
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_engine::keyed_hash;
use annulus_net::resp::reader::{array_items, read_bulk};
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;
use annulus_object::keyspace::Policy;

use super::Routing;
use super::dispatch::key_bytes_max;
use super::gather::Gather;
use super::mesh::RequestFlags;
use super::peer_parts::BUSY;
use super::range::RangePages;
use super::remote::{self, Expected};
use crate::commands::consistency::{ClientOptions, Count};
use crate::commands::glob;
use crate::commands::range::ALLOWS_PARTIAL;
use crate::commands::table::{self, Gather as GatherKind};
use crate::node::slot;
use crate::node::view::cluster_view::ClusterView;
use crate::node::view::coverage::{self, CursorForm, PartitionSet, Position};
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyBytes, ReplyTo, Request};
use crate::shard::links::Links;

/// So many disputed keys are read at a time.
const READS_MAX: usize = 256;

/// The keys that a client asks for.
#[derive(Clone)]
pub(super) struct Query {
    pub(super) protocol: Protocol,
    pub(super) asker: ClientOptions,
    pub(super) database: Database,
    pub(super) pattern: Option<Vec<u8>>,
    pub(super) of_type: Option<&'static str>,
}

/// A step of SCAN looks at about `count` keys before the partition `end`.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) from: Position,
    pub(super) end: u32,
    pub(super) count: usize,
}

/// The keys that a listing covers in its partitions.
#[derive(Clone)]
pub(super) enum Span {
    /// KEYS.
    All,
    Step(Step),
    Range(RangePages),
}

/// The partitions that each of some cores lists.
type Round = BTreeMap<PeerCore, Vec<PartitionId>>;

pub(super) struct Listing {
    to: ReplyTo,
    query: Query,
    span: Span,
    view: Arc<ClusterView>,
    /// That of the keyspace in which the pattern or the range lies.
    policy: Policy,
    /// Any replica will do for R, because the node or the pattern's keyspace serves when it is cut off.
    does_with_any: bool,
    /// The complete replicas of some partition are no quorum, so a range asks the partial ones too.
    asks_partial: bool,
    /// The first is in flight. KEYS has one for each replica of a partition, so that no link carries several long replies.
    rounds: VecDeque<Round>,
    /// The replicas that have answered for each partition, their replies, and the first error of another.
    answered: BTreeMap<PartitionId, Vec<NodeId>>,
    replies: Vec<(NodeId, ReplyBytes)>,
    error: Option<ReplyBytes>,
    /// The least and the greatest position that a replica has reached in a step.
    reached: Option<(Position, Position)>,
    /// The reads of the first ones are in flight after the last round.
    disputed: VecDeque<Vec<u8>>,
    /// A read from all replicas has failed, so the further ones have the client's quorum.
    has_failed_read: bool,
    /// RESP bulk strings.
    found: Vec<u8>,
    found_count: usize,
}

/// The encoding of the cursors that a core takes and returns.
pub(super) fn form_for(core: &Core, peer: PeerCore) -> CursorForm {
    if peer.node == core.cluster.view.own { CursorForm::Client } else { CursorForm::Peer }
}

fn partition_of(core: &Core, key: &[u8]) -> PartitionId {
    slot::partition(slot::of_key(key), core.map.partitions())
}

impl Listing {
    /// Lists some partitions, in ascending order. Those of a step have the same replicas. The error is the reply.
    pub(super) fn new(
        core: &Core,
        query: Query,
        span: Span,
        partitions: impl Iterator<Item = PartitionId>,
    ) -> Result<Self, String> {
        let prefix = match &span {
            Span::Range(pages) => pages.prefix(),
            _ => glob::literal_prefix(query.pattern.as_deref().unwrap_or_default()),
        };
        let keyspaces = &core.cluster.keyspaces;
        let policy =
            keyspaces.find_in(query.database, prefix).map_or(Policy::DEFAULT, |index| keyspaces.list()[index].policy);
        let mut listing = Self {
            does_with_any: policy.serves_cut_off.unwrap_or(core.cluster.is_cut_off),
            asks_partial: false,
            to: ReplyTo::Nobody,
            query,
            span,
            view: Arc::clone(&core.cluster.view),
            policy,
            rounds: VecDeque::new(),
            answered: BTreeMap::new(),
            replies: Vec::new(),
            error: None,
            reached: None,
            disputed: VecDeque::new(),
            has_failed_read: false,
            found: Vec::new(),
            found_count: 0,
        };
        listing.plan_rounds(core, partitions)?;
        Ok(listing)
    }

    fn plan_rounds(&mut self, core: &Core, partitions: impl Iterator<Item = PartitionId>) -> Result<(), String> {
        for partition in partitions {
            let mut replicas: Vec<_> = coverage::replica_cores(&self.view, &core.map, partition).collect();
            let mut nodes: Vec<_> = replicas.iter().map(|replica| replica.node).collect();
            if matches!(self.span, Span::Range(_)) {
                // A partial replica of an older version refuses a range, so it is asked only if it is needed.
                let is_complete = |node: &NodeId| self.view.routes.is_complete_replica(partition, *node);
                let complete: Vec<_> = nodes.iter().copied().filter(is_complete).collect();
                if self.is_quorum(core, partition, &complete) {
                    replicas.retain(|replica| complete.contains(&replica.node));
                    nodes = complete;
                } else {
                    self.asks_partial = true;
                }
            }
            if !self.is_quorum(core, partition, &nodes) {
                return Err(format!("NOQUORUM too few replicas of partition {partition} are reachable and up to date"));
            }
            self.answered.insert(partition, Vec::new());
            for (place, replica) in replicas.into_iter().enumerate() {
                let round = if matches!(self.span, Span::All) { place } else { 0 };
                self.rounds.resize_with(self.rounds.len().max(round + 1), Round::new);
                self.rounds[round].entry(replica).or_default().push(partition);
            }
        }
        Ok(())
    }

    /// Whether these replicas may answer for a partition. As for GET, R may be a sloppy quorum, and PR may not.
    fn is_quorum(&self, core: &Core, partition: PartitionId, nodes: &[NodeId]) -> bool {
        let view = &self.view;
        let quorum = core.quorum(self.query.asker.consistency, &self.policy);
        let is_complete = |node: &NodeId| view.routes.is_complete_replica(partition, *node);
        let complete = nodes.iter().copied().filter(is_complete);
        let current = complete.clone().filter(|node| !view.health.is_behind(*node)).count();
        // A partial replica stands in for no other one.
        let partial = coverage::replica_cores(view, &core.map, partition).filter(|it| !is_complete(&it.node)).count();
        let is_sloppy = self.error.is_none() && core.cluster.reachable >= usize::from(quorum.r) + partial;
        let has_r = current > 0 && (complete.count() >= quorum.r.into() || is_sloppy);
        let has_all = nodes.len() == view.routes.owners(partition).len();
        !nodes.is_empty() && current >= quorum.pr.into() && (has_r || has_all || self.does_with_any)
    }

    fn add(&mut self, key: &[u8]) {
        writer::bulk(&mut self.found, key);
        self.found_count += 1;
    }

    fn take_lists(&mut self, core: &Core, round: Round, replies: Vec<ReplyBytes>) {
        for ((peer, partitions), reply) in round.into_iter().zip(replies) {
            if reply.starts_with(b"-") {
                // A silent node is waited for only once.
                self.rounds.iter_mut().for_each(|later| later.retain(|other, _| other.node != peer.node));
                self.rounds.retain(|later| !later.is_empty());
                // A replica that is busy or builds its index is not cut off.
                self.does_with_any &= reply.starts_with(b"-NOQUORUM ");
                self.error.get_or_insert(reply);
                continue;
            }
            match &mut self.span {
                Span::All => {}
                Span::Step(Step { from, end, .. }) => {
                    let step = remote::read_step(&reply, *from, *end, form_for(core, peer));
                    let at = step.expect("it was checked").reached;
                    self.reached = Some(self.reached.map_or((at, at), |(least, most)| (least.min(at), most.max(at))));
                }
                Span::Range(pages) => pages.on_reply(&reply),
            }
            partitions.into_iter().for_each(|partition| self.answered.entry(partition).or_default().push(peer.node));
            self.replies.push((peer.node, reply));
        }
    }

    /// Sorts the listed keys into those on which the replicas agree, and the disputed ones.
    fn merge(&mut self, core: &Core) {
        let replies = std::mem::take(&mut self.replies);
        let mut keys = Vec::new();
        for (node, reply) in &replies {
            let list = match self.span {
                Span::Step(_) => array_items(reply).and_then(Iterator::last),
                Span::All | Span::Range(_) => Some(&reply[..]),
            };
            keys.extend(list.and_then(array_items).into_iter().flatten().filter_map(read_bulk).map(|key| (key, *node)));
        }
        keys.sort_unstable();
        let mut wanted = usize::MAX;
        if let Span::Range(pages) = &self.span {
            wanted = pages.select(&mut keys);
        }
        for same in keys.chunk_by(|one, other| one.0 == other.0) {
            if self.found_count >= wanted {
                break;
            }
            let (key, partition) = (same[0].0, partition_of(core, same[0].0));
            // Beside a majority, a replica that bootstraps disputes nothing.
            let is_agreed = |nodes: &[NodeId]| {
                let has_majority = 2 * same.len() > self.view.copies;
                let mut lacking = nodes.iter().filter(|node| !same.iter().any(|(_, lister)| lister == *node));
                lacking.all(|node| has_majority && !self.view.routes.is_complete_replica(partition, *node))
            };
            let position = || {
                let hash = keyed_hash(&core.hash_key, &self.query.database.name(key));
                Position { partition: partition.into(), hash: (hash >> 64) as u64 }
            };
            match self.answered.get(&partition) {
                // The next step lists it.
                _ if self.reached.is_some_and(|(least, most)| least < most && position() >= least) => {}
                None => {}
                // Only a faulty node lists it, and it cannot be read.
                Some(_) if key.len() > key_bytes_max(self.query.database.stores_plainly(key)) => {}
                Some(_) if same.windows(2).any(|pair| pair[0] == pair[1]) => self.disputed.push_back(key.to_vec()),
                Some(nodes) if is_agreed(nodes) || mutated(Mutation::ListingKeepsDisputedKeys) => self.add(key),
                Some(_) if mutated(Mutation::ListingDropsDisputedKeys) => {}
                Some(_) => self.disputed.push_back(key.to_vec()),
            }
        }
    }

    /// Takes the replies to TYPE. The error is the reply.
    fn take_types(&mut self, replies: &[ReplyBytes]) -> Result<(), Vec<u8>> {
        let is_last_attempt = self.has_failed_read;
        for reply in replies {
            let key = self.disputed.pop_front().expect("each read is of a disputed key");
            match reply.strip_prefix(b"+").map(<[u8]>::trim_ascii_end) {
                Some(b"none") => {}
                Some(found) if self.query.of_type.is_some_and(|wanted| wanted.as_bytes() != found) => {}
                Some(_) => self.add(&key),
                None if is_last_attempt => return Err(reply.to_vec()),
                None => {
                    self.has_failed_read = true;
                    self.disputed.push_back(key);
                }
            }
        }
        Ok(())
    }

    /// Plans a further page if a range has too few keys, because some of them were deleted. Returns whether it did.
    fn plan_next_page(&mut self, core: &Core) -> Result<bool, String> {
        let Span::Range(pages) = &mut self.span else { return Ok(false) };
        if !pages.advance(self.found_count)? {
            return Ok(false);
        }
        self.view = Arc::clone(&core.cluster.view);
        self.error = None;
        let partitions = std::mem::take(&mut self.answered).into_keys();
        self.plan_rounds(core, partitions).map(|()| true)
    }

    /// The reply, as one replica would send it to another node.
    fn reply(&self) -> Vec<u8> {
        let mut reply = Vec::with_capacity(self.found.len() + 64);
        if let (Span::Step(step), Some((least, most))) = (&self.span, self.reached) {
            let next = if mutated(Mutation::ScanFollowsFarthestReplica) { most } else { least };
            let cursor = if next == Position::at(step.end) { 0 } else { next.cursor(CursorForm::Peer) };
            writer::array_header(&mut reply, 2);
            writer::bulk(&mut reply, cursor.to_string().as_bytes());
        }
        writer::array_header(&mut reply, self.found_count);
        reply.extend_from_slice(&self.found);
        match &self.span {
            Span::Range(pages) => pages.reply(&reply),
            Span::All | Span::Step(_) => reply,
        }
    }
}

impl Routing {
    /// Begins an admitted listing of at least one partition.
    pub(super) fn begin_listing(&mut self, core: &mut Core, links: &mut Links, listing: Listing, to: ReplyTo) {
        let number = self.listings.insert(Listing { to, ..listing });
        self.ask_replicas(core, links, number);
    }

    /// Refuses a listing whose first round has no room.
    pub(super) fn admit(&self, listing: Listing) -> Result<Listing, String> {
        if self.parts.has_room(listing.rounds[0].len()) { Ok(listing) } else { Err(BUSY.to_owned()) }
    }

    /// Takes the replies of a round, or of some reads. If the listing has ended, returns its destination and reply.
    pub(in crate::shard) fn on_listing_replies(
        &mut self,
        core: &mut Core,
        links: &mut Links,
        number: u32,
        replies: Vec<ReplyBytes>,
    ) -> Option<(ReplyTo, Vec<u8>)> {
        let listing = self.listings.get_mut(number);
        if let Some(round) = listing.rounds.pop_front() {
            listing.take_lists(core, round, replies);
            if !listing.rounds.is_empty() {
                return self.begin_next_round(core, links, number);
            }
            let lacks_quorum = || !listing.answered.iter().all(|(of, nodes)| listing.is_quorum(core, *of, nodes));
            if let Some(error) = listing.error.clone().filter(|_| lacks_quorum()) {
                return Some((self.listings.remove(number).to, error.to_vec()));
            }
            if let (Some(_), ReplyTo::Walk { walk }) = (&listing.error, listing.to) {
                // Further steps would wait for the same node.
                self.walks.get_mut(walk).scan.stop();
            }
            listing.merge(core);
        } else if let Err(error) = listing.take_types(&replies) {
            return Some((self.listings.remove(number).to, error));
        }
        if !listing.disputed.is_empty() {
            self.read_disputed(core, number);
            return None;
        }
        let reply = match listing.plan_next_page(core) {
            Ok(true) => return self.begin_next_round(core, links, number),
            Ok(false) => listing.reply(),
            Err(text) => format!("-{text}\r\n").into_bytes(),
        };
        Some((self.listings.remove(number).to, reply))
    }

    /// Ends the listing with an error if the round has no room.
    fn begin_next_round(&mut self, core: &mut Core, links: &mut Links, number: u32) -> Option<(ReplyTo, Vec<u8>)> {
        if !self.parts.has_room(self.listings.get_mut(number).rounds[0].len()) {
            return Some((self.listings.remove(number).to, format!("-{BUSY}\r\n").into_bytes()));
        }
        self.ask_replicas(core, links, number);
        None
    }

    /// The destinations of so many replies, which reach a listing together.
    fn gather_for(&mut self, number: u32, parts: usize) -> impl Iterator<Item = ReplyTo> + use<> {
        let to = (ReplyTo::Listing { number }, Protocol::Resp2);
        let gather = self.gathers.insert(Gather::new(GatherKind::Concat, to, (parts, false), 0));
        (0..).map(move |part| ReplyTo::Gather { gather, part })
    }

    fn ask_replicas(&mut self, core: &mut Core, links: &mut Links, number: u32) {
        let listing = self.listings.get_mut(number);
        let (round, query, span) = (listing.rounds[0].clone(), listing.query.clone(), listing.span.clone());
        let flag = if listing.asks_partial { ALLOWS_PARTIAL } else { 0 };
        for (to, (peer, partitions)) in self.gather_for(number, round.len()).zip(round) {
            let mut args: Vec<&[u8]> = match &span {
                Span::All => vec![b"KEYS", query.pattern.as_deref().unwrap_or(b"*")],
                Span::Range(pages) => pages.arguments(),
                Span::Step(step) => {
                    self.ask_step(core, links, peer, &query, *step, to);
                    continue;
                }
            };
            let partitions = PartitionSet::encode(partitions.into_iter());
            args.push(&partitions);
            self.ask_core(core, links, peer, &query.request(flag, &args), Expected::Keys, to);
        }
    }

    /// Sends a step of SCAN to one core. There must be room for it.
    pub(super) fn ask_step(
        &mut self,
        core: &mut Core,
        links: &mut Links,
        peer: PeerCore,
        query: &Query,
        Step { from, end, count }: Step,
        to: ReplyTo,
    ) {
        let (cursor, count) = (from.cursor(form_for(core, peer)).to_string(), count.to_string());
        let mut args: Vec<&[u8]> = vec![b"SCAN", cursor.as_bytes(), b"COUNT", count.as_bytes()];
        if let Some(pattern) = &query.pattern {
            args.extend([b"MATCH", pattern.as_slice()]);
        }
        if let Some(name) = query.of_type {
            args.extend([b"TYPE", name.as_bytes()]);
        }
        self.ask_core(
            core,
            links,
            peer,
            &query.request(remote::step_until(end), &args),
            Expected::Step { from, end },
            to,
        );
    }

    fn ask_core(
        &mut self,
        core: &mut Core,
        links: &mut Links,
        peer: PeerCore,
        request: &Request<'_>,
        expected: Expected,
        to: ReplyTo,
    ) {
        if peer.node == core.cluster.view.own {
            return self.run_on(core, peer.core, request, to);
        }
        let flags = RequestFlags::new(request.protocol, request.partition).of(request.database);
        self.parts.ask_for(core, links, peer, (request.command(), expected), (flags, request.args), to);
    }

    fn read_disputed(&mut self, core: &mut Core, number: u32) {
        let listing = self.listings.get_mut(number);
        let (mut query, reads_all) = (listing.query.clone(), !listing.has_failed_read);
        let with_quorum = |key: &Vec<u8>| {
            let partition = partition_of(core, key);
            let nodes = &listing.answered[&partition];
            let complete = nodes.iter().filter(|node| listing.view.routes.is_complete_replica(partition, **node));
            (query.database.name(key).to_vec(), partition, nodes.len(), complete.count())
        };
        let reads: Vec<_> = listing.disputed.iter().take(READS_MAX).map(with_quorum).collect();
        query.asker.consistency.attributes = false;
        for (to, (name, partition, r, pr)) in self.gather_for(number, reads.len()).zip(reads) {
            if reads_all {
                query.asker.consistency.set(Count::R, r.try_into().expect("replicas are few"));
                query.asker.consistency.set(Count::Pr, pr.try_into().expect("replicas are few"));
            }
            self.run_on(core, core.map.core_of(partition), &query.request(partition, &[b"TYPE", &name]), to);
        }
    }
}

impl Query {
    fn request<'a>(&self, partition: u16, args: &'a [&'a [u8]]) -> Request<'a> {
        let row = table::lookup(args[0]).expect("it has a row");
        Request::new(row, (self.protocol, self.asker), self.database, partition, args)
    }
}
