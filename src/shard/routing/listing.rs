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
use annulus_object::keyspace::Policy;

use super::dispatch::key_bytes_max;
use super::key_query::{KeyList, Query, Step};
use super::range_pages::RangePages;
use super::scan::StepResult;
use crate::commands::consistency::Count;
use crate::commands::glob;
use crate::commands::range::ALLOWS_PARTIAL;
use crate::node::view::cluster_view::ClusterView;
use crate::node::view::coverage::{self, PartitionSet, Position};
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::part_reply::Expected;
use crate::shard::execution::request::ReplyBytes;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{CoreView, ErrorReply, Io, Part};

/// So many disputed keys are read at a time.
const READS_MAX: usize = 256;

/// The keys that a listing covers in its partitions.
enum Span {
    /// KEYS.
    All,
    Step(Step),
    Range(RangePages),
}

/// The partitions that each of some cores lists.
type Round = BTreeMap<PeerCore, Vec<PartitionId>>;

pub(super) struct Listing {
    query: Query,
    span: Span,
    view: Arc<ClusterView>,
    /// That of the keyspace in which the pattern or the range lies.
    policy: Policy,
    /// Any replica will do for R, because the node or the pattern's keyspace serves when it is cut off.
    does_with_any: bool,
    /// The complete replicas of some partition are no quorum, so a range asks the partial ones too.
    asks_partial: bool,
    /// The rounds to come. KEYS has one for each replica of a partition, so that no link carries several long replies.
    rounds: VecDeque<Round>,
    /// The replicas that have answered for each partition, their replies, and the first error of another.
    answered: BTreeMap<PartitionId, Vec<NodeId>>,
    replies: Vec<(NodeId, ReplyBytes)>,
    error: Option<ErrorReply>,
    /// The least and the greatest position that a replica has reached in a step.
    reached: Option<(Position, Position)>,
    disputed: VecDeque<Vec<u8>>,
    /// A read from all replicas has failed, so the further ones have the client's quorum.
    has_failed_read: bool,
    found: KeyList,
}

impl Listing {
    /// KEYS on some partitions, in ascending order. The error is the reply.
    pub(super) fn of_all_keys(
        core: &CoreView,
        query: Query,
        partitions: impl IntoIterator<Item = PartitionId>,
    ) -> Result<Self, String> {
        Self::new(core, query, Span::All, partitions.into_iter())
    }

    /// DYN.RANGE on some partitions, in ascending order. The error is the reply.
    pub(super) fn of_range(
        core: &CoreView,
        query: Query,
        pages: RangePages,
        partitions: impl Iterator<Item = PartitionId>,
    ) -> Result<Self, String> {
        Self::new(core, query, Span::Range(pages), partitions)
    }

    /// One step of SCAN. It asks one core of each replica, so it ends early where any node's core changes. The error is
    /// the reply.
    pub(super) fn of_step(core: &CoreView, query: Query, step: Step) -> Result<Self, String> {
        let view = &core.cluster.view;
        let first = u16::try_from(step.from.partition).expect("at most 16384 partitions");
        let nodes = view.members.iter().map(|member| member.node).chain([view.own]);
        let end = nodes.fold(step.end, |end, node| coverage::core_end(view, &core.map, node, first, end));
        let end = u16::try_from(end).expect("at most 16384 partitions");
        Self::new(core, query, Span::Step(Step { end: end.into(), ..step }), first..end)
    }

    /// Runs KEYS or DYN.RANGE, and returns the client's reply.
    pub(super) async fn reply(mut self, io: Io) -> JobResult {
        self.list_page(&io).await?;
        while self.plan_next_page(&io.view())? {
            self.list_page(&io).await?;
        }
        let mut reply = Vec::new();
        self.found.write(&mut reply);
        Ok(if let Span::Range(pages) = &self.span { pages.reply(&reply) } else { reply })
    }

    /// Runs a step of SCAN. The next step begins where the slowest replica has stopped.
    pub(super) async fn run_step(mut self, io: &Io) -> Result<StepResult, ErrorReply> {
        self.list_page(io).await?;
        let (Span::Step(step), Some((least, most))) = (self.span, self.reached) else {
            unreachable!("a replica has answered the step")
        };
        let reached = if mutated(Mutation::ScanFollowsFarthestReplica) { most } else { least };
        Ok(StepResult::new(step, self.found, reached, self.error.is_some()))
    }

    /// Asks the replicas for their keys, merges the lists, and reads the disputed keys.
    async fn list_page(&mut self, io: &Io) -> Result<(), ErrorReply> {
        while let Some(round) = self.rounds.pop_front() {
            let parts = round.iter().map(|(peer, partitions)| self.list_part(&io.view(), *peer, partitions));
            let replies = io.send_all(parts.collect()).await;
            self.take_lists(&io.view(), round, replies);
        }
        let core = io.view();
        if let Some(error) = &self.error
            && !self.answered.iter().all(|(partition, nodes)| self.is_quorum(&core, *partition, nodes))
        {
            return Err(error.clone());
        }
        self.merge(&core);
        while !self.disputed.is_empty() {
            let parts = self.disputed.iter().take(READS_MAX).map(|key| self.type_part(&io.view(), key));
            let replies = io.send_all(parts.collect()).await;
            self.take_types(&replies)?;
        }
        Ok(())
    }

    fn new(
        core: &CoreView,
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
            found: KeyList::default(),
        };
        listing.plan_rounds(core, partitions)?;
        Ok(listing)
    }

    fn plan_rounds(&mut self, core: &CoreView, partitions: impl Iterator<Item = PartitionId>) -> Result<(), String> {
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
    fn is_quorum(&self, core: &CoreView, partition: PartitionId, nodes: &[NodeId]) -> bool {
        let view = &self.view;
        let quorum = core.cluster.quorum(self.query.options.consistency, &self.policy);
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

    /// The command with which a replica lists its keys of some partitions.
    fn list_part(&self, core: &CoreView, peer: PeerCore, partitions: &[PartitionId]) -> Part {
        let mut args: Vec<&[u8]> = match &self.span {
            Span::All => vec![b"KEYS", self.query.pattern.as_deref().unwrap_or(b"*")],
            Span::Range(pages) => pages.arguments(),
            Span::Step(step) => return self.query.step_part(core, peer, *step),
        };
        let partitions = PartitionSet::encode(partitions.iter().copied());
        args.push(&partitions);
        let flag = if self.asks_partial { ALLOWS_PARTIAL } else { 0 };
        Part::at(core, peer, &self.query.request(flag, &args), Expected::Keys)
    }

    fn take_lists(&mut self, core: &CoreView, round: Round, replies: Vec<ReplyBytes>) {
        for ((peer, partitions), reply) in round.into_iter().zip(replies) {
            if let Err(error) = ErrorReply::check(&reply) {
                // A silent node is waited for only once.
                self.rounds.iter_mut().for_each(|later| later.retain(|other, _| other.node != peer.node));
                self.rounds.retain(|later| !later.is_empty());
                // A replica that is busy or builds its index is not cut off.
                self.does_with_any &= reply.starts_with(b"-NOQUORUM ");
                self.error.get_or_insert(error);
                continue;
            }
            match &mut self.span {
                Span::All => {}
                Span::Step(step) => {
                    let at = step.read_reply(core, peer, &reply).reached;
                    self.reached = Some(self.reached.map_or((at, at), |(least, most)| (least.min(at), most.max(at))));
                }
                Span::Range(pages) => pages.on_reply(&reply),
            }
            partitions.into_iter().for_each(|partition| self.answered.entry(partition).or_default().push(peer.node));
            self.replies.push((peer.node, reply));
        }
    }

    /// Sorts the listed keys into those on which the replicas agree, and the disputed ones.
    fn merge(&mut self, core: &CoreView) {
        let replies = std::mem::take(&mut self.replies);
        let mut keys = Vec::new();
        for (node, reply) in &replies {
            let list = match self.span {
                Span::Step(_) => array_items(reply).and_then(Iterator::last),
                Span::All | Span::Range(_) => Some(&reply[..]),
            };
            keys.extend(list.and_then(array_items).into_iter().flatten().filter_map(read_bulk).map(|key| (key, *node)));
        }
        if matches!(self.span, Span::Step(_)) {
            // A step walks through all its partitions, also those of which a node has only an outdated copy.
            let is_replica =
                |key, node| self.answered.get(&core.partition_of(key)).is_some_and(|it| it.contains(&node));
            keys.retain(|(key, node)| is_replica(key, *node));
        }
        keys.sort_unstable();
        let mut wanted = usize::MAX;
        if let Span::Range(pages) = &self.span {
            wanted = pages.select(&mut keys);
        }
        for same in keys.chunk_by(|one, other| one.0 == other.0) {
            if self.found.len() >= wanted {
                break;
            }
            let key = same[0].0;
            let partition = core.partition_of(key);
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
                Some(nodes) if is_agreed(nodes) || mutated(Mutation::ListingKeepsDisputedKeys) => self.found.push(key),
                Some(_) if mutated(Mutation::ListingDropsDisputedKeys) => {}
                Some(_) => self.disputed.push_back(key.to_vec()),
            }
        }
    }

    /// The read that decides whether a disputed key exists.
    fn type_part(&self, core: &CoreView, key: &[u8]) -> Part {
        let partition = core.partition_of(key);
        let name = self.query.database.name(key);
        let args: [&[u8]; 2] = [b"TYPE", &name];
        let mut request = self.query.request(partition, &args);
        let consistency = &mut request.asker.consistency;
        consistency.attributes = false;
        if !self.has_failed_read {
            let nodes = &self.answered[&partition];
            let complete = nodes.iter().filter(|node| self.view.routes.is_complete_replica(partition, **node));
            consistency.set(Count::R, nodes.len().try_into().expect("replicas are few"));
            consistency.set(Count::Pr, complete.count().try_into().expect("replicas are few"));
        }
        Part::local(core.map.core_of(partition), &request)
    }

    /// Takes the replies to TYPE.
    fn take_types(&mut self, replies: &[ReplyBytes]) -> Result<(), ErrorReply> {
        let is_last_attempt = self.has_failed_read;
        for reply in replies {
            let key = self.disputed.pop_front().expect("each read is of a disputed key");
            match reply.strip_prefix(b"+").map(<[u8]>::trim_ascii_end) {
                Some(b"none") => {}
                Some(found) if self.query.of_type.is_some_and(|wanted| wanted.as_bytes() != found) => {}
                Some(_) => self.found.push(&key),
                None if is_last_attempt => {
                    return Err(ErrorReply::check(reply).expect_err("TYPE replies with a name or an error"));
                }
                None => {
                    self.has_failed_read = true;
                    self.disputed.push_back(key);
                }
            }
        }
        Ok(())
    }

    /// Plans a further page if a range has too few keys, because some of them were deleted. Returns whether it did.
    fn plan_next_page(&mut self, core: &CoreView) -> Result<bool, String> {
        let Span::Range(pages) = &mut self.span else { return Ok(false) };
        if !pages.advance(self.found.len())? {
            return Ok(false);
        }
        self.view = Arc::clone(&core.cluster.view);
        self.error = None;
        let partitions = std::mem::take(&mut self.answered).into_keys();
        self.plan_rounds(core, partitions).map(|()| true)
    }
}
