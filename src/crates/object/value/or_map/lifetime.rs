//! The expiry of a merging collection: a multi-value register with a rule for concurrent values.
//!
//! The collection and each deferred write carry the lifetime that their writer has left. Its version vector has two
//! entries: one for the Paxos rounds, and one that all deferred writes share. Of concurrent expiries:
//!
//! 1. with the same time to live, the later one holds: that is a sliding expiry;
//! 2. else a shortening beats an extension, which beats the default of a new key;
//! 3. else the earlier of two shortenings holds, and the later of any others.
//!
//! ```text
//! lifetime   birth u64 │ end u64 │ time to live u64 │ clock u64 │ replaced 2 × u64 │ known 2 × u64 │ origin u8 │ cause u8
//! ```
//!
//! Invariant: an expiry removes only what was added before it. A later addition begins a new lifetime (rule D10).

use annulus_base::bytes::Reader;

use super::version::{clock_at, ms_of};
use crate::mutation::{Mutation, mutated};
use crate::{DecodeError, Dot};

const NEVER: u64 = u64::MAX;
/// Times to live that differ by no more are the same. A client may compute EXPIREAT in whole seconds.
const SAME_TTL_MS: u64 = 1000;

/// The kind of write that has set an expiry: its entry in the version vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Paxos = 0,
    Deferred = 1,
}

/// How an expiry came about, in ascending priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Default = 0,
    Extended = 1,
    Shortened = 2,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lifetime {
    pub(super) born_ms: u64,
    end_ms: u64,
    /// The time to live when it was set; 0 if unknown.
    ttl_ms: u64,
    /// When it was set. With 0 it yields to any other.
    clock: u64,
    origin: Origin,
    cause: Cause,
    /// By origin: the expiries up to this clock are overwritten.
    replaced: [u64; 2],
    /// By origin: the highest clock that was merged into it, its own included.
    known: [u64; 2],
}

fn end_of(expires_at_ms: u64) -> u64 {
    if expires_at_ms == 0 { NEVER } else { expires_at_ms }
}

/// The join of two version vectors.
fn joined(one: [u64; 2], other: [u64; 2]) -> [u64; 2] {
    [one[0].max(other[0]), one[1].max(other[1])]
}

impl Lifetime {
    /// A lifetime that holds only where there is no other.
    pub(super) fn weak(born_ms: u64, expires_at_ms: u64) -> Self {
        Self {
            born_ms,
            end_ms: end_of(expires_at_ms),
            ttl_ms: 0,
            clock: 0,
            origin: Origin::Deferred,
            cause: Cause::Default,
            replaced: [0; 2],
            known: [0; 2],
        }
    }

    /// The weak lifetime of a version in the older format. Its dot may be ahead of its writer's clock.
    pub(super) fn of_dot(dot: Dot, expires_at_ms: u64) -> Self {
        Self::weak(dot.clock.unix_ms().min(end_of(expires_at_ms) - 1), expires_at_ms)
    }

    /// The same lifetime, as set by a write that overwrites all known expiries.
    pub(super) fn set_by(self, origin: Origin, cause: Cause, clock: u64) -> Self {
        let clock = clock.max(self.latest_clock() + 1);
        let mut set = Self { clock, origin, cause, replaced: self.known, ..self };
        set.known[origin as usize] = clock;
        if origin == Origin::Paxos {
            // The rounds of a key are ordered, also across a delete.
            set.replaced[origin as usize] = clock - 1;
        }
        set
    }

    /// The same lifetime, for a writer that knows all expiries up to a clock.
    pub(super) fn knowing(self, clock: u64) -> Self {
        Self { known: [clock; 2], ..self }
    }

    /// The same lifetime, as a deferred write sets it unless it has overwritten these expiries already.
    pub(super) fn overwriting(mut self, others: &[Self], clock: u64) -> Self {
        if others.iter().all(|other| self.has_overwritten(other)) {
            return self;
        }
        self.known = others.iter().map(|other| other.known).fold(self.known, joined);
        self.set_by(Origin::Deferred, Cause::Default, clock)
    }

    /// The same lifetime with another expiry.
    pub(super) fn until(self, expires_at_ms: u64) -> Self {
        Self { end_ms: end_of(expires_at_ms), ..self }
    }

    /// The lifetime after a command has set an expiry.
    pub(super) fn expire(self, expires_at_ms: u64, now_ms: u64, origin: Origin, clock: u64) -> Self {
        let end_ms = end_of(expires_at_ms);
        if end_ms == self.end_ms {
            return self;
        }
        let cause = if end_ms < self.end_ms { Cause::Shortened } else { Cause::Extended };
        Self { end_ms, ttl_ms: end_ms.saturating_sub(now_ms), ..self }.set_by(origin, cause, clock)
    }

    /// The lifetime after a command has found the key absent, and has created it with a default expiry.
    pub(super) fn create(self, expires_at_ms: u64, now_ms: u64, origin: Origin, clock: u64) -> Self {
        let has_ended = self.has_ended(now_ms);
        let born_ms = if has_ended { now_ms.max(self.boundary_ms()) } else { self.born_ms };
        if origin == Origin::Deferred && (self.is_weak() || has_ended) {
            // The key may exist on the other side, whose expiry then stays.
            return Self::weak(born_ms, expires_at_ms);
        }
        Self { born_ms, ttl_ms: 0, ..self.until(expires_at_ms) }.set_by(origin, Cause::Default, clock)
    }

    pub(super) fn is_weak(&self) -> bool {
        self.clock == 0
    }

    pub(super) fn is_same_expiry(&self, other: &Self) -> bool {
        (self.clock, self.origin, self.end_ms) == (other.clock, other.origin, other.end_ms)
    }

    /// The expiry in Unix milliseconds; 0 is never.
    pub(super) fn expires_at_ms(&self) -> u64 {
        if self.end_ms == NEVER { 0 } else { self.end_ms }
    }

    pub(super) fn has_ended(&self, now_ms: u64) -> bool {
        self.end_ms <= now_ms
    }

    fn has_overwritten(&self, other: &Self) -> bool {
        other.clock <= self.replaced[other.origin as usize]
    }

    pub(super) fn ends_before(&self, other: &Self) -> bool {
        self.end_ms < other.end_ms
    }

    pub(super) fn latest_clock(&self) -> u64 {
        self.known[0].max(self.known[1])
    }

    /// The earliest birth of a successor. A slow clock may have set an end before the births that it had seen.
    fn boundary_ms(&self) -> u64 {
        self.end_ms.max(self.born_ms.max(ms_of(self.clock)).saturating_add(1))
    }

    /// Whether a concurrent expiry is a later one with the same time to live.
    fn slides_to(&self, other: &Self) -> bool {
        let is_same_ttl = self.ttl_ms.min(other.ttl_ms) > 0 && self.ttl_ms.abs_diff(other.ttl_ms) <= SAME_TTL_MS;
        is_same_ttl && self.ends_before(other)
    }

    /// Of concurrent expiries that do not slide, the one with the highest priority holds.
    fn priority(&self) -> (Cause, u64, u64) {
        (self.cause, if self.cause == Cause::Shortened { NEVER - self.end_ms } else { self.end_ms }, self.clock)
    }

    /// Merges lifetimes that overlap. There is at least one.
    fn merge(all: impl Iterator<Item = Self> + Clone) -> Self {
        let highest = |vector: fn(Self) -> [u64; 2]| all.clone().map(vector).fold([0; 2], joined);
        let (replaced, known) = (highest(|one| one.replaced), highest(|one| one.known));
        let current = all.clone().filter(|one| one.clock > replaced[one.origin as usize]);
        let newest = || all.clone().max_by_key(|one| (one.clock, one.end_ms));
        let latest = current.clone().filter(|one| !current.clone().any(|other| one.slides_to(&other)));
        let winner = latest.max_by_key(Self::priority).or_else(newest).expect("there is a lifetime");
        let born_ms = all.fold(winner.born_ms, |born_ms, one| born_ms.min(one.born_ms));
        Self { born_ms, replaced, known, ..winner }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let numbers = [self.born_ms, self.end_ms, self.ttl_ms, self.clock];
        out.extend(numbers.into_iter().chain(self.replaced).chain(self.known).flat_map(u64::to_le_bytes));
        out.extend([self.origin as u8, self.cause as u8]);
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const ORIGINS: [Origin; 2] = [Origin::Paxos, Origin::Deferred];
        const CAUSES: [Cause; 3] = [Cause::Default, Cause::Extended, Cause::Shortened];
        Ok(Self {
            born_ms: reader.u64()?,
            end_ms: reader.u64()?,
            ttl_ms: reader.u64()?,
            clock: reader.u64()?,
            replaced: [reader.u64()?, reader.u64()?],
            known: [reader.u64()?, reader.u64()?],
            origin: *ORIGINS.get(usize::from(reader.u8()?)).ok_or(DecodeError::Field)?,
            cause: *CAUSES.get(usize::from(reader.u8()?)).ok_or(DecodeError::Field)?,
        })
    }
}

/// The collection or one deferred write, as far as expiry concerns it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    /// The lifetime that its writer has left.
    pub(super) written: Lifetime,
    /// The same, but born after the lifetimes that it has outlived.
    lifetime: Lifetime,
    /// The clock of its latest addition; 0 if it has none.
    latest_addition: u64,
    /// The result: its additions below this clock have expired.
    pub(super) expired_below: u64,
}

impl Part {
    pub(super) fn new(lifetime: Lifetime, latest_addition: u64) -> Self {
        Self { written: lifetime, lifetime, latest_addition, expired_below: 0 }
    }

    /// The clock of its birth or its latest addition.
    pub(super) fn latest_clock(&self) -> u64 {
        clock_at(self.lifetime.born_ms).max(self.latest_addition)
    }

    /// Whether it was written after another part's expiry, and has not overwritten that. No single lifetime can then
    /// stand for both.
    pub(super) fn has_missed_end_of(&self, other: &Self) -> bool {
        let written_ms = ms_of(self.latest_addition.max(self.written.clock)).max(self.written.born_ms);
        other.written.has_ended(written_ms)
            && other.written.ends_before(&self.written)
            && !self.written.has_overwritten(&other.written)
    }

    /// The part as it goes on after a lifetime has ended, if its writer was active afterwards.
    fn after(self, ended: &Lifetime) -> Option<Self> {
        let born_ms = ended.boundary_ms();
        if self.lifetime.born_ms >= born_ms {
            return Some(self);
        }
        let expired_below = clock_at(ended.end_ms).max(ended.clock + 1).max(self.expired_below);
        let is_later = self.latest_addition.max(self.lifetime.clock) >= expired_below;
        let outlives = is_later && self.lifetime.end_ms > ended.end_ms && !mutated(Mutation::ExpiryTakesLaterAdditions);
        outlives.then_some(Self { lifetime: Lifetime { born_ms, ..self.lifetime }, expired_below, ..self })
    }
}

/// Finds the last lifetime of a key, which may have ended, and the additions that have expired before it. There is at
/// least one part.
pub(super) fn resolve(parts: &mut [Part], now_ms: u64) -> Lifetime {
    loop {
        let left = || parts.iter().filter(|part| part.expired_below != NEVER);
        let first = first_lifetime(left().map(|part| part.lifetime));
        let has_successor = left().any(|part| part.lifetime.born_ms >= first.boundary_ms());
        let adds = |part: Part| part.latest_addition >= part.expired_below.max(1);
        let is_outlived = || first.has_ended(now_ms) && left().filter_map(|part| part.after(&first)).any(adds);
        if !has_successor && !is_outlived() {
            return first;
        }
        // The parts that are left are born later than `first`, so the loop ends.
        for part in parts.iter_mut().filter(|part| part.expired_below != NEVER) {
            *part = part.after(&first).unwrap_or(Part { expired_below: NEVER, ..*part });
        }
    }
}

/// Merges the lifetime that begins first with all that begin before the result ends.
fn first_lifetime(all: impl Iterator<Item = Lifetime> + Clone) -> Lifetime {
    let mut last_birth_ms = all.clone().map(|one| one.born_ms).min().expect("there is a lifetime");
    loop {
        let merged = Lifetime::merge(all.clone().filter(|one| one.born_ms <= last_birth_ms));
        let births = all.clone().map(|one| one.born_ms);
        match births.filter(|born_ms| *born_ms > last_birth_ms).min() {
            Some(born_ms) if born_ms < merged.boundary_ms() || mutated(Mutation::NewCartGainsExpired) => {
                last_birth_ms = born_ms;
            }
            _ => return merged,
        }
    }
}
