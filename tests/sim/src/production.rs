//! The production protocol as the world drives it: a shard, and the ring as that core sees it.
//!
//! The control plane is not run: the world supplies the node's ring and its failure detector's verdicts.
//!
//! Invariant: a shard's view of the ring changes only between events.

use std::collections::BTreeSet;
use std::rc::Rc;

use annulus_cluster::base::ids::{NodeId, Session};
use annulus_cluster::control_plane::route_table::RouteTable;
use annulus_cluster::data_plane::effect::Effects;
use annulus_cluster::data_plane::event::{Event, Now};
use annulus_cluster::data_plane::message::{DigestReply, ExchangeMessage, Message, Unverified};
use annulus_cluster::data_plane::store::{Store, Versions, VersionsView};
use annulus_cluster::shard::{Shard, Start};
use annulus_object::{Dot, Object};

use crate::node::{Described, ExchangeCounts, Known, Load, Protocol, RefillCounts, Setup};
use crate::ring::place_of;

/// A core's view of the ring, the replica states and node liveness.
struct View {
    own: NodeId,
    known: Rc<Known>,
    up: BTreeSet<NodeId>,
    bundles_for: Vec<(NodeId, u16)>,
    table: RouteTable,
}

impl View {
    /// Creates a view in which all nodes are up.
    fn new(own: NodeId, known: Rc<Known>, bundles_for: Vec<(NodeId, u16)>) -> Self {
        let up = known.ring.nodes().collect();
        let table = route_table(own, &known, &up, &bundles_for);
        Self { own, known, up, bundles_for, table }
    }

    fn on_liveness(&mut self, node: NodeId, up: bool) {
        if up {
            self.up.insert(node)
        } else {
            self.up.remove(&node)
        };
        self.make();
    }

    fn make(&mut self) {
        self.table = route_table(self.own, &self.known, &self.up, &self.bundles_for);
    }
}

fn route_table(own: NodeId, known: &Known, up: &BTreeSet<NodeId>, bundles_for: &[(NodeId, u16)]) -> RouteTable {
    let table = RouteTable::with_holdings(own, known.ring.placed(), &known.holdings, up);
    if bundles_for.is_empty() { table } else { table.with_bundles_for(bundles_for) }
}

/// One core's protocol.
pub struct Production {
    shard: Shard,
    view: View,
}

impl<S: Store> Protocol<S> for Production {
    fn new(setup: Setup) -> Self {
        let session = Session(setup.node.raw() << 40 | u64::from(setup.life) << 8 | u64::from(setup.core));
        let start = Start { node: setup.node, session, earlier_actor: setup.earlier_actor, limits: setup.limits };
        Self { shard: Shard::new(start), view: View::new(setup.node, setup.known, setup.bundles_for) }
    }

    fn on_event(&mut self, now: Now, event: Event<'_>, store: &mut S, effects: &mut Effects) {
        if let Event::Liveness { node, up } = event {
            self.view.on_liveness(node, up);
        }
        self.shard.handle(now, event, store, &self.view.table, effects);
    }

    fn follow(&mut self, now: Now, known: Rc<Known>, decided: u64, store: &mut S, effects: &mut Effects) {
        self.view.known = known;
        self.view.make();
        self.shard.follow(now, decided, store, &self.view.table, effects);
    }

    fn gathers_questions(&self) -> bool {
        self.shard.gathers_questions()
    }

    fn may_keep_actor(&self, actor: annulus_object::Actor) -> bool {
        self.shard.may_keep_actor(actor)
    }

    fn load(&self) -> Load {
        let (requests, operations, hints_in_flight) = self.shard.in_flight();
        Load { requests, operations, hints_in_flight, exchanges: self.shard.exchanges_in_flight() }
    }

    fn exchanges(&self) -> ExchangeCounts {
        let counters = self.shard.counters();
        ExchangeCounts {
            begun: counters.exchanges,
            equal: counters.exchanges_equal,
            differing: counters.exchanges_differing,
            failed: counters.exchanges_failed,
            of_dirty: counters.exchanges_of_dirty,
            keys: counters.exchange_keys,
            objects: counters.exchange_objects_received,
        }
    }

    fn refilling(&self) -> RefillCounts {
        let counters = self.shard.counters();
        RefillCounts {
            uncounted: counters.words_uncounted,
            partitions: counters.partitions_refilled,
            batches: counters.batches_taken,
        }
    }

    fn told(bytes: &[u8]) -> Vec<Dot> {
        match Unverified::new(bytes).check(usize::MAX) {
            Ok((_, Message::VersionReply { versions, .. })) => dots_of(versions),
            Ok((_, Message::ObjectReply { object: Some(object), .. })) => versions_of(object),
            _ => Vec::new(),
        }
    }

    fn describe(bytes: &[u8]) -> Described {
        let mut all = Vec::new();
        if let Err(error) = Unverified::new(bytes).check_each(usize::MAX, |_, message| all.push(describe(&message))) {
            return Described { before: format!("bytes that are no message: {error}"), ..Described::default() };
        }
        if all.len() == 1 {
            return all.remove(0);
        }
        let text = |one: Described| {
            let dots = one.dots.map(|dots| format!(" {dots:?}")).unwrap_or_default();
            format!("{}{dots}{}", one.before, one.after)
        };
        let texts: Vec<String> = all.into_iter().map(text).collect();
        Described { before: format!("batch: {}", texts.join("; ")), ..Described::default() }
    }
}

fn versions_of(bytes: &[u8]) -> Vec<Dot> {
    let object = Object::decode(bytes).unwrap_or_default();
    object.siblings().iter().map(|sibling| sibling.dot).collect()
}

fn dots_of(versions: &[u8]) -> Vec<Dot> {
    let mut known = Versions::default();
    VersionsView::check(versions).expect("checked with the message").copy_to(&mut known);
    known.siblings.iter().map(|version| version.dot).collect()
}

fn describe(message: &Message<'_>) -> Described {
    let told =
        |before: &str, dots: Vec<Dot>, after: String| Described { before: before.to_owned(), dots: Some(dots), after };
    let plain = |before: String| Described { before, ..Described::default() };
    match message {
        Message::Write { target, object, .. } => {
            let hint = target.map(|target| format!(" for n{}", place_of(target))).unwrap_or_default();
            told("keep", versions_of(object), hint)
        }
        Message::WriteIfRoom { object, .. } => told("keep", versions_of(object), " if there is room".to_owned()),
        Message::Fullness(fullness) => plain(format!("full: {fullness:?}")),
        Message::Repair { object, .. } => told("take, for repair,", versions_of(object), String::new()),
        Message::WriteReply(outcome) => plain(format!("{outcome:?}")),
        Message::VersionRead { .. } => plain("which versions have you?".to_owned()),
        Message::VersionReply { versions, is_owner } => {
            told("versions:", dots_of(versions), if *is_owner { String::new() } else { " (no owner)".to_owned() })
        }
        Message::BundleRead(digest_requests) => {
            told("have you just", digest_requests.iter().filter_map(|request| request.dot).collect(), "?".to_owned())
        }
        Message::BundleReply(digest_replies) => {
            let word = |digest_reply| match digest_reply {
                DigestReply::Same => "the same".to_owned(),
                DigestReply::Unknown => "cannot tell".to_owned(),
                DigestReply::Versions { is_owner, versions, .. } => {
                    format!("{:?}{}", dots_of(versions.bytes()), if is_owner { "" } else { " (no owner)" })
                }
            };
            plain(digest_replies.iter().map(word).collect::<Vec<_>>().join("; "))
        }
        Message::ObjectRead { .. } => plain("give me all of it".to_owned()),
        Message::ObjectReply { object, .. } => match object {
            Some(object) => told("all of it:", versions_of(object), String::new()),
            None => plain("cannot read it".to_owned()),
        },
        Message::ForwardPut(put) => {
            plain(format!("coordinate this write until {} (forward {})", put.deadline_ms, put.number))
        }
        Message::ForwardGet { .. } => plain("coordinate this read".to_owned()),
        Message::ForwardReply(outcome) => plain(format!("forward: {}", outcome_text(outcome))),
        Message::Exchange(message) => plain(exchange_text(message)),
        Message::LowRead => plain("up to when have you no hints?".to_owned()),
        Message::LowReply { low, .. } => plain(format!("none up to {low:?}")),
        Message::Claim { ballot, .. } => plain(format!("promise it to {ballot:?}; which versions have you?")),
        Message::Lock { signal, .. } => plain(format!("lock: {signal:?}")),
        Message::RenewLease { .. } => plain("renew the lease".to_owned()),
        Message::LeaseExtended { .. } => plain("the lease is extended".to_owned()),
        Message::Release { .. } => plain("it stays as it is".to_owned()),
        Message::Ahead { clock } => plain(format!("it is promised, up to {clock:?}")),
        Message::EvictionHorizons => plain("eviction horizons".to_owned()),
        Message::Committed { ballot, .. } => plain(format!("{ballot:?} is committed")),
        Message::ReadEnded => plain("read ended".to_owned()),
        Message::ClockRead => plain("what time is it?".to_owned()),
        Message::ClockReply { unix_ms } => plain(format!("it is {unix_ms}")),
    }
}

fn exchange_text(message: &ExchangeMessage<'_>) -> String {
    match message {
        ExchangeMessage::RootRead { cut, floor, .. } => {
            format!("is your tree the same at cutoff {cut}, with GC horizon {floor:?}?")
        }
        ExchangeMessage::Equal => "the tree is the same".to_owned(),
        ExchangeMessage::Gone { floor, keys } => {
            format!("of {} keys less is left, up to {floor:?}", keys.iter().count())
        }
        ExchangeMessage::Differs { .. } => "the tree is another".to_owned(),
        ExchangeMessage::Refused { why, .. } => format!("no comparison: {why:?}"),
        ExchangeMessage::SumsRead { bits, nodes, .. } => {
            format!("which sums has level {bits} below {} nodes?", nodes.iter().len())
        }
        ExchangeMessage::Sums(sums) => format!("{} sums", sums.iter().len()),
        ExchangeMessage::KeysRead { from, to } => format!("which keys are from {from:x} to {to:x}?"),
        ExchangeMessage::Keys { next, keys } => {
            let more = if next.is_some() { ", and more" } else { "" };
            format!("{} keys{more}", keys.iter().count())
        }
        ExchangeMessage::Wanted(hashes) => format!("send me {} of them", hashes.iter().len()),
        ExchangeMessage::Offer { round } => format!("get all that I have of it (round {round})"),
        ExchangeMessage::Promise { round } => format!("I have all that you had, and keep it (round {round})"),
        ExchangeMessage::RecordsRead { from, has } => {
            format!("which records have you from {from:x} on? I have {has} keys")
        }
        ExchangeMessage::Records { next, records } => {
            let more = if next.is_some() { ", and more" } else { "" };
            format!("{} bytes of records{more}", records.len())
        }
    }
}

fn outcome_text(outcome: &annulus_cluster::data_plane::message::ForwardOutcome<'_>) -> String {
    use annulus_cluster::data_plane::message::ForwardOutcome as Outcome;
    match outcome {
        Outcome::Written { dot, .. } => format!("written as {dot:?}"),
        Outcome::WrittenBeside { dot, newest, .. } => format!("written as {dot:?} beside {newest:?}"),
        Outcome::Found { object, .. } => format!("found {} siblings", versions_of(object).len()),
        Outcome::Prepared { ballot, object, .. } => {
            format!("prepared {ballot:?}, {} siblings", versions_of(object).len())
        }
        Outcome::Object(object) => format!("an object of {} bytes was written", object.len()),
        Outcome::Full(fullness) => format!("the quorum is full: {fullness:?}"),
        Outcome::Queued => "queued".to_owned(),
        Outcome::Failed(failure) => format!("{failure}"),
        Outcome::NotCarriedOut(why) => format!("not carried out: {why:?}"),
    }
}
