//! Three replicas and two fallbacks of one key. Each step calls the production functions in the server's order.

use std::ops::Range;

use annulus_base::random::mix;

use super::cart::{Cart, Command};
use super::oracle::{Observation, Oracle, Outcome, Verdict, additions_in};
use crate::value::or_map::{Changes, OrMap, Update, collect_garbage, join};
use crate::value::{self, CollectionType, collection_of};
use crate::{Actor, Clock, Dot, Object, Sibling, SiblingRef, Version, Write, retention};

pub(super) const NODES: usize = 5;
pub(super) const REPLICAS: Range<usize> = 0..3;
pub(super) const FALLBACKS: Range<usize> = 3..NODES;
const START_MS: u64 = 1_800_000_000_000;
const STRING: &[u8] = b"string";

#[derive(Default)]
pub(super) struct Node {
    pub(super) store: Object,
    pub(super) clock_ahead_ms: u64,
    incarnation: u16,
    proposer: Option<u64>,
}

/// A Paxos round. One in doubt reaches only its first acceptor.
#[derive(Debug, Clone, Copy)]
pub(super) struct Round {
    pub(super) proposer: usize,
    pub(super) acceptors: [usize; 2],
    pub(super) outcome: Outcome,
}

impl Round {
    pub(super) const HEALTHY: Self = Self { proposer: 0, acceptors: [0, 1], outcome: Outcome::Committed };
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) nodes: [Node; NODES],
    pub(super) siblings_max: usize,
    pub(super) default_ttl_ms: Option<u64>,
    pub(super) elapsed_ms: u64,
    /// Without it, amounts may be any numbers.
    pub(super) oracle: Option<Oracle>,
    /// The result of the last write of a client.
    pub(super) last_written: Cart,
    horizon: Clock,
}

fn siblings(object: &Object) -> impl Iterator<Item = SiblingRef<'_>> {
    object.siblings().iter().map(Sibling::borrowed)
}

/// The write of the last round.
fn base(object: &Object) -> Option<SiblingRef<'_>> {
    siblings(object).find(|sibling| sibling.dot.actor == Actor::CLAIMS)
}

fn is_string(object: &Object) -> bool {
    base(object).is_some_and(|base| base.value == Some(STRING))
}

fn has_deferred(object: &Object) -> bool {
    siblings(object).any(|sibling| sibling.value.is_some_and(value::is_deferred))
}

fn stored_map(object: &Object, now_ms: u64) -> Option<OrMap<'_>> {
    OrMap::of_version(&base(object).filter(|base| base.is_live(now_ms) || retention::outlives_expiry(base.ends_at_ms))?)
}

fn folded_map(object: &Object, now_ms: u64) -> OrMap<'_> {
    let mut map = stored_map(object, now_ms).unwrap_or(OrMap::absent(CollectionType::Hash, now_ms));
    if has_deferred(object) && !is_string(object) {
        map.fold(siblings(object), now_ms);
    }
    map.make_cumulative();
    map
}

fn version(dot: Dot, value: Option<Vec<u8>>, expires_at_ms: u64) -> Sibling {
    let write = Write { value: value.as_deref(), expires_at_ms, value_dot: None };
    let ends_at_ms = retention::purge_time_of(&write).unwrap_or(0);
    Sibling { dot, expires_at_ms, value, value_dot: None, ends_at_ms }
}

/// An emptied collection stays for a minute.
fn version_of_map(dot: Dot, map: &OrMap<'_>) -> Sibling {
    version(dot, Some(map.encode()), if map.is_empty() { dot.clock.unix_ms() + 60_000 } else { map.expires_at_ms() })
}

impl Cluster {
    pub(super) fn with_sibling_limit(siblings_max: usize) -> Self {
        Self { siblings_max, ..Self::default() }
    }

    fn true_ms(&self) -> u64 {
        START_MS + self.elapsed_ms
    }

    pub(super) fn now_ms(&self, node: usize) -> u64 {
        self.true_ms() + self.nodes[node].clock_ahead_ms
    }

    fn new_dot(&mut self, actor: Actor) -> Dot {
        self.elapsed_ms += 1;
        Dot::new(Clock::from_unix_ms(self.true_ms(), 0), actor)
    }

    pub(super) fn read(&self, node: usize) -> Cart {
        Cart::of(&folded_map(&self.nodes[node].store, self.now_ms(node))).at(self.now_ms(node))
    }

    /// Merges an object into a node's, by rules F2 and F4.
    pub(super) fn deliver(&mut self, mut sent: Object, node: usize) {
        let store = &mut self.nodes[node].store;
        let is_old = |sibling: &Sibling| sibling.dot.clock <= self.horizon;
        if REPLICAS.contains(&node) {
            sent.drop_ended(|sibling| is_old(sibling) && siblings(store).all(|own| own.dot != sibling.dot));
        } else if sent.siblings().iter().all(is_old) {
            return;
        }
        if !sent.siblings().is_empty() {
            store.merge(sent);
        }
    }

    pub(super) fn repair(&mut self, from: usize, to: usize) {
        if self.nodes[from].store != self.nodes[to].store {
            self.deliver(self.nodes[from].store.clone(), to);
        }
    }

    pub(super) fn hand_off(&mut self, fallback: usize, replica: usize) {
        self.repair(fallback, replica);
        self.nodes[fallback].store = Object::default();
        // Rule S4.
        self.nodes[fallback].incarnation += 1;
    }

    pub(super) fn restart(&mut self, node: usize) {
        self.nodes[node].incarnation += 1;
        self.nodes[node].proposer = None;
    }

    pub(super) fn heal(&mut self) {
        FALLBACKS.for_each(|fallback| self.hand_off(fallback, 0));
        for (from, to) in [(1, 0), (2, 0), (0, 1), (0, 2)] {
            self.repair(from, to);
        }
    }

    /// Raises the GC horizon as far as rules F1 and F3 allow, and purges.
    pub(super) fn raise_horizon(&mut self, lag_ms: u64) {
        let now_ms = self.true_ms();
        let hints = self.nodes[FALLBACKS].iter().flat_map(|node| node.store.siblings());
        let watermark_ms = hints.map(|hint| hint.dot.clock.unix_ms() - 1).fold(now_ms - lag_ms, u64::min);
        let horizon = Clock::from_unix_ms(watermark_ms, 0);
        let tree = |node: usize| siblings(&self.nodes[node].store).map(|it| it.dot).filter(|it| it.clock <= horizon);
        if horizon < self.horizon || !tree(0).eq(tree(1)) || !tree(0).eq(tree(2)) {
            return;
        }
        self.horizon = horizon;
        for Node { store, .. } in &mut self.nodes[REPLICAS] {
            let all: Vec<_> = siblings(store).map(|sibling| Version::of(&sibling)).collect();
            store.drop_ended(|it| retention::is_purgeable(&Version::of(&it.borrowed()), &all, horizon, now_ms));
            if store.siblings().is_empty() {
                *store = Object::default();
            }
        }
    }

    /// Runs a transaction on a map, and lets `write` store its update. `None` if it changes nothing.
    fn execute<'c, T>(
        &self,
        map: &OrMap<'_>,
        now_ms: u64,
        commands: &'c [Command],
        write: impl FnOnce(&Update<'_>) -> T,
    ) -> Verdict<Option<(T, Observation<'c>)>> {
        let default_expiry_ms = self.default_ttl_ms.map_or(0, |ttl_ms| now_ms + ttl_ms);
        let before = Cart::of(map).at(now_ms);
        let (result, edits) = before.after(commands, now_ms, default_expiry_ms);
        if result == before && edits.is_empty() && !commands.contains(&Command::Del) {
            return Ok(None);
        }
        let (packed, tag) = (result.packed(), map.new_tag(now_ms, mix(self.elapsed_ms)));
        let update = Update::new(collection_of(&packed).unwrap(), &edits, tag, now_ms);
        let written = write(&update.expiring(result.expires_at_ms, default_expiry_ms));
        let seen = self.oracle.as_ref().map(|_| additions_in(map, now_ms)).transpose()?.unwrap_or_default();
        Ok(Some((written, Observation { commands, seen, result })))
    }

    fn record(&mut self, observation: Observation<'_>, dot: Dot, outcome: Outcome) {
        if let Some(oracle) = &mut self.oracle {
            oracle.on_write(&observation, dot, outcome);
        }
        self.last_written = observation.result;
    }

    /// A node runs a transaction on its own object. The coordinator may have writes that the node has not seen.
    pub(super) fn defer(&mut self, node: usize, coordinator: usize, commands: &[Command]) -> Verdict {
        let dot = self.new_dot(Actor::new(coordinator as u64 + 1, self.nodes[coordinator].incarnation + 1));
        let (found, now_ms) = (self.nodes[node].store.clone(), self.now_ms(node));
        let (map, stored) = (folded_map(&found, now_ms), stored_map(&found, now_ms));
        let executed = self.execute(&map, now_ms, commands, |update| map.defer(update, stored.as_ref()).encode())?;
        let Some((value, observation)) = executed.filter(|_| !is_string(&found)) else { return Ok(()) };
        if Changes::of(&value).unwrap().counts().1 > 0 {
            // Rule D7.
            self.repair(node, coordinator);
        }
        let has_seen_all = self.nodes[coordinator].store == found;
        let head = self.compose(coordinator, dot, value);
        self.record(observation, dot, Outcome::Deferred(head));
        if has_seen_all { self.check_last_write(&self.nodes[coordinator].store, now_ms) } else { Ok(()) }
    }

    /// Stores a deferred write. Returns the head of its run.
    fn compose(&mut self, coordinator: usize, dot: Dot, mut value: Vec<u8>) -> Option<Dot> {
        let store = &mut self.nodes[coordinator].store;
        let mut stays: Vec<_> = siblings(store).collect();
        if stays.len() >= self.siblings_max {
            let joined = join(Changes::of(&value).unwrap(), dot, &stays);
            stays.retain(|sibling| Some(sibling.dot) != joined.replaces);
            value = joined.value;
        }
        let head = Changes::of(&value).unwrap().head();
        let (new, mut context, mut bytes) = (version(dot, Some(value), 0), store.context().clone(), Vec::new());
        context.insert(dot);
        crate::encode_object(&context, stays.into_iter().chain([new.borrowed()]), &mut bytes);
        store.merge(Object::decode(&bytes).unwrap());
        head
    }

    /// Checks that an object shows the result of the last write.
    pub(super) fn check_last_write(&self, object: &Object, now_ms: u64) -> Verdict {
        let (shown, expected) = (Cart::of(&folded_map(object, now_ms)).at(now_ms), self.last_written.at(now_ms));
        if shown == expected { Ok(()) } else { Err(format!("a read shows {shown:?} in place of {expected:?}")) }
    }

    /// Returns a round's dot and what it reads. A majority stores the deferred writes before the round folds them.
    fn prepare(&mut self, Round { acceptors: [first, second], .. }: Round) -> (Dot, Object) {
        let mut found = self.nodes[first].store.clone();
        found.merge(self.nodes[second].store.clone());
        if has_deferred(&found) {
            self.deliver(found.clone(), first);
            self.deliver(found.clone(), second);
        }
        (self.new_dot(Actor::CLAIMS), found)
    }

    fn accept(&mut self, round: Round, written: Object) {
        self.deliver(written.clone(), round.acceptors[0]);
        match round.outcome {
            Outcome::InDoubt => self.nodes[round.proposer].proposer = None,
            _ => self.deliver(written, round.acceptors[1]),
        }
    }

    fn write_string(&mut self, round: Round, dot: Dot, found: &Object, value: Option<Vec<u8>>) {
        if let Some(oracle) = &mut self.oracle {
            oracle.on_string(found.context(), round.outcome);
        }
        self.last_written = Cart::default();
        self.accept(round, Object::single(version(dot, value, 0), found.context().clone()));
    }

    pub(super) fn set_string(&mut self, round: Round) {
        let (dot, found) = self.prepare(round);
        self.write_string(round, dot, &found, Some(STRING.to_vec()));
    }

    /// Runs a transaction with a majority. Without commands it is a background round, which folds or collects garbage.
    pub(super) fn commit(&mut self, round: Round, commands: &[Command]) -> Verdict {
        let (dot, found) = self.prepare(round);
        if is_string(&found) {
            self.write_string(round, dot, &found, (!commands.contains(&Command::Del)).then(|| STRING.to_vec()));
            return Ok(());
        }
        let now_ms = self.now_ms(round.proposer);
        let object_of = |version| Object::single(version, found.context().clone());
        let folded = object_of(match base(&found) {
            _ if has_deferred(&found) => version_of_map(dot, &folded_map(&found, now_ms)),
            Some(SiblingRef { value: Some(stored), expires_at_ms, .. }) => {
                let collected = collect_garbage(stored, self.horizon, dot.clock).filter(|_| commands.is_empty());
                version(dot, Some(collected.unwrap_or(stored.to_vec())), expires_at_ms)
            }
            _ => version(dot, None, 0),
        });
        let map = folded_map(&folded, now_ms);
        if let Some(oracle) = &self.oracle {
            oracle.check_round(&additions_in(&map, now_ms)?)?;
        }
        let proposer = *self.nodes[round.proposer].proposer.get_or_insert(dot.clock.raw());
        let executed = self.execute(&map, now_ms, commands, |update| {
            let mut map = folded_map(&folded, now_ms);
            map.commit(update, proposer);
            object_of(if map.is_empty() && !map.has_marks() {
                version(dot, None, 0)
            } else {
                version_of_map(dot, &map)
            })
        })?;
        let Some((written, observation)) = executed else {
            self.accept(round, folded);
            return Ok(());
        };
        self.record(observation, dot, round.outcome);
        self.check_last_write(&written, now_ms)?;
        self.accept(round, written);
        Ok(())
    }

    /// Delivers and folds all writes, and asks the oracle.
    pub(super) fn converge(&mut self) -> Verdict {
        self.heal();
        self.commit(Round::HEALTHY, &[])?;
        self.heal();
        let Some(oracle) = &self.oracle else { return Ok(()) };
        let present = additions_in(&folded_map(&self.nodes[0].store, self.now_ms(0)), self.now_ms(0))?;
        oracle.check_converged(&present, self.true_ms())
    }
}
