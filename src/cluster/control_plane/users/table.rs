//! The users as a state-based CRDT: a map of last-writer-wins registers.
//!
//! Registers compare by generation, then deletion, then stamp. Creating a deleted user again begins a new generation.
//! So a delete wins over every change that has not seen it, and otherwise the later change wins.
//!
//! Old tombstones are purged. The purge horizon travels with every encoding, so a purged tombstone does not return.
//!
//! ```text
//! bytes  little endian
//!     8  the purge horizon, a hybrid logical clock
//!     4  registers
//!        of each, ascending by name:
//!    2+    length of the name, name
//!     8    generation
//!    16    clock, author
//!     8    the clock of the register that it replaced
//!    4+    length of the rules, rules; 0xffffffff for a deleted user
//! ```
//!
//! Invariant: merging is commutative, associative and idempotent, provided that every node has a tombstone before any
//! node purges it.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::sync::Arc;

use annulus_object::Clock;
use siphasher::sip::SipHasher13;

use crate::base::checked_bytes::CheckedBytes;
use crate::base::ids::NodeId;
use crate::base::limits::CLOCK_LAST;
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::membership::Stamp;

/// The longest name.
pub const NAME_BYTES_MAX: usize = 256;
/// The longest rules of one user.
pub const RULES_BYTES_MAX: usize = 64 << 10;
const USERS_MAX: usize = 10_000;
/// The size of the encoding at which a table stops growing. It fits into one message.
const TABLE_BYTES_MAX: usize = 16 << 20;
const REGISTER_HEAD_BYTES: usize = 38;
const DELETED: u32 = u32::MAX;
/// A younger tombstone is never purged: a change that has not seen it may be in flight.
const TOMBSTONE_AGE_MS_MIN: u64 = 3_600_000;

/// A user's name.
pub type UserName = Arc<[u8]>;

/// The new state of one user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserEdit {
    /// The user.
    pub name: UserName,
    /// All of its rules; `None` deletes it.
    pub rules: Option<Arc<[u8]>>,
}

/// Which change has made a user.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UserVersion {
    /// How often a user of this name was deleted before.
    pub generation: u64,
    /// The time of the last change, in Unix milliseconds.
    pub changed_ms: u64,
}

/// The limit that a change would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UserLimit {
    /// The number of users.
    #[error("a cluster has at most {USERS_MAX} users")]
    Users,
    /// The length of a name.
    #[error("a user's name has at most {NAME_BYTES_MAX} bytes")]
    Name,
    /// The length of one user's rules.
    #[error("a user has at most 64 KiB of rules")]
    Rules,
    /// The size of the table.
    #[error("all users together have at most 16 MiB of names and rules")]
    Table,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Register {
    generation: u64,
    stamp: Stamp,
    replaced: Clock,
    rules: Option<Arc<[u8]>>,
}

impl Register {
    fn rank(&self) -> impl Ord {
        let is_deleted = self.rules.is_none() && !mutated(Mutation::LaterUserChangeBeatsDelete);
        (self.generation, is_deleted, self.stamp, self.replaced, &self.rules)
    }

    fn is_purged(&self, horizon: Clock) -> bool {
        self.rules.is_none() && self.stamp.clock <= horizon
    }

    fn encode(&self, name: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(&u16::try_from(name.len()).expect("a name is short").to_le_bytes());
        out.extend_from_slice(name);
        for number in [self.generation, self.stamp.clock.raw(), self.stamp.author.raw(), self.replaced.raw()] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let length = self.rules.as_ref().map_or(DELETED, |rules| u32::try_from(rules.len()).expect("rules are short"));
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(self.rules.as_deref().unwrap_or_default());
    }

    fn hash(&self, name: &[u8]) -> u64 {
        let (mut hasher, mut bytes) = (SipHasher13::new(), Vec::new());
        self.encode(name, &mut bytes);
        hasher.write(&bytes);
        hasher.finish()
    }
}

/// Users and tombstones. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserTable {
    registers: BTreeMap<UserName, Register>,
    horizon: Clock,
    /// The exclusive or of the registers' hashes.
    hashes: u64,
}

impl UserTable {
    /// Whether no user was ever changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.registers.is_empty() && self.horizon == Clock::ZERO
    }

    /// A user's rules, if it exists.
    #[must_use]
    pub fn rules(&self, name: &[u8]) -> Option<&Arc<[u8]>> {
        self.registers.get(name)?.rules.as_ref()
    }

    /// Whether a user of this name has been deleted. Once tombstones were purged, any unknown one may have been.
    #[must_use]
    pub fn may_be_deleted(&self, name: &[u8]) -> bool {
        self.registers.get(name).map_or(self.horizon > Clock::ZERO, |register| register.rules.is_none())
    }

    /// The version of a user or its tombstone.
    #[must_use]
    pub fn version(&self, name: &[u8]) -> Option<UserVersion> {
        let register = self.registers.get(name)?;
        Some(UserVersion { generation: register.generation, changed_ms: register.stamp.clock.unix_ms() })
    }

    /// The users with their rules, ascending by name.
    pub fn iter(&self) -> impl Iterator<Item = (&UserName, &Arc<[u8]>)> {
        self.registers.iter().filter_map(|(name, register)| Some((name, register.rules.as_ref()?)))
    }

    /// The names of the tombstones.
    pub fn deleted(&self) -> impl Iterator<Item = &UserName> {
        self.registers.iter().filter(|(_, register)| register.rules.is_none()).map(|(name, _)| name)
    }

    /// Equal tables have equal digests.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.hashes ^ self.horizon.raw()
    }

    /// The registers that make these edits, for [`UserTable::merge`]. A user that is deleted already keeps its tombstone.
    pub fn prepare(&self, edits: &[UserEdit], author: NodeId, unix_ms: u64) -> Result<Self, UserLimit> {
        let newest = self.registers.values().map(|register| register.stamp.clock).fold(self.horizon, Clock::max);
        let stamp = Stamp { clock: newest.next().max(Clock::from_unix_ms(unix_ms, 0)), author };
        let mut delta = self.without_registers();
        for UserEdit { name, rules } in edits {
            let register = match (self.registers.get(name), rules) {
                (None, None) => continue,
                (_, Some(_)) if name.len() > NAME_BYTES_MAX => return Err(UserLimit::Name),
                (_, Some(rules)) if rules.len() > RULES_BYTES_MAX => return Err(UserLimit::Rules),
                (Some(old), None) if old.rules.is_none() => old.clone(),
                (old, _) => Register {
                    generation: old.map_or(0, |old| old.generation + u64::from(old.rules.is_none())),
                    stamp,
                    replaced: old.map_or(Clock::ZERO, |old| old.stamp.clock),
                    rules: rules.clone(),
                },
            };
            delta.insert(name, register);
        }
        let mut after = self.clone();
        after.merge(&delta);
        // Concurrent changes may have taken the table beyond a limit. It may always shrink.
        if after.iter().count() > USERS_MAX.max(self.iter().count()) {
            return Err(UserLimit::Users);
        }
        if after.bytes() > TABLE_BYTES_MAX.max(self.bytes()) { Err(UserLimit::Table) } else { Ok(delta) }
    }

    fn bytes(&self) -> usize {
        let rules: usize = self.iter().map(|(_, rules)| rules.len()).sum();
        rules + self.registers.keys().map(|name| REGISTER_HEAD_BYTES + name.len()).sum::<usize>()
    }

    /// A table with only this one's purge horizon.
    pub(super) fn without_registers(&self) -> Self {
        Self { horizon: self.horizon, ..Self::default() }
    }

    fn insert(&mut self, name: &UserName, register: Register) {
        self.hashes ^= register.hash(name);
        self.hashes ^= self.registers.insert(Arc::clone(name), register).map_or(0, |old| old.hash(name));
    }

    /// Takes every register that ranks higher in `other`. Returns the changes that have lost against a concurrent one,
    /// each by its user and its author.
    pub fn merge(&mut self, other: &Self) -> Vec<(UserName, NodeId)> {
        self.raise_horizon(other.horizon);
        let (mut losers, horizon) = (Vec::new(), self.horizon);
        for (name, theirs) in other.registers.iter().filter(|(_, theirs)| !theirs.is_purged(horizon)) {
            let ours = self.registers.get(name);
            if ours.is_none_or(|ours| theirs.rank() > ours.rank()) {
                let loser = ours.filter(|ours| ours.replaced == theirs.replaced && ours.rules != theirs.rules);
                losers.extend(loser.map(|loser| (Arc::clone(name), loser.stamp.author)));
                self.insert(name, theirs.clone());
            }
        }
        losers
    }

    /// Purges the old tombstones but the newest `kept`, once there are twice as many. All members must have this table.
    pub fn purge(&mut self, kept: usize, unix_ms: u64) {
        let tombstones = self.registers.values().filter(|register| register.rules.is_none());
        let mut clocks: Vec<Clock> = tombstones.map(|register| register.stamp.clock).collect();
        if clocks.len() > 2 * kept {
            let old = Clock::from_unix_ms(unix_ms.saturating_sub(TOMBSTONE_AGE_MS_MIN), 0);
            let purged = clocks.len() - kept;
            clocks.sort_unstable();
            self.raise_horizon(
                clocks[..purged].iter().rev().find(|clock| **clock <= old).map_or(Clock::ZERO, |it| *it),
            );
        }
    }

    fn raise_horizon(&mut self, horizon: Clock) {
        if horizon > self.horizon {
            self.horizon = horizon;
            for (name, purged) in self.registers.extract_if(.., |_, register| register.is_purged(horizon)) {
                self.hashes ^= purged.hash(&name);
            }
        }
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.horizon.raw().to_le_bytes());
        out.extend_from_slice(&u32::try_from(self.registers.len()).expect("the table is bounded").to_le_bytes());
        self.registers.iter().for_each(|(name, register)| register.encode(name, out));
    }

    /// Validates and decodes a table that fills untrusted bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut bytes = CheckedBytes::new(bytes);
        let clock = |bytes: &mut CheckedBytes<'_>| Clock::from_raw(bytes.u64()?).filter(|clock| *clock <= CLOCK_LAST);
        let mut table = Self { horizon: clock(&mut bytes)?, ..Self::default() };
        for _ in 0..bytes.u32()? {
            let length = Some(usize::from(bytes.u16()?)).filter(|length| *length <= NAME_BYTES_MAX)?;
            let name = UserName::from(bytes.take(length)?);
            let generation = bytes.u64().filter(|generation| *generation < u64::MAX / 2)?;
            let stamp = Stamp { clock: clock(&mut bytes)?, author: NodeId::checked(bytes.u64()?)? };
            let replaced = clock(&mut bytes)?;
            let rules = match bytes.u32()? {
                DELETED => None,
                length => Some(bytes.take(Some(length as usize).filter(|length| *length <= RULES_BYTES_MAX)?)?.into()),
            };
            if table.registers.last_key_value().is_some_and(|(last, _)| *last >= name) {
                return None;
            }
            table.insert(&name, Register { generation, stamp, replaced, rules });
        }
        bytes.rest().is_empty().then_some(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(name: &str, rules: Option<&[u8]>) -> UserEdit {
        UserEdit { name: name.as_bytes().into(), rules: rules.map(Arc::from) }
    }

    fn change(table: &mut UserTable, edits: &[UserEdit], unix_ms: u64) -> Result<(), UserLimit> {
        table.prepare(edits, NodeId::new(1), unix_ms).map(|delta| drop(table.merge(&delta)))
    }

    #[test]
    fn damaged_bytes_never_decode_to_the_same_table() {
        let (mut table, mut bytes) = (UserTable::default(), Vec::new());
        change(&mut table, &[edit("a", Some(b"on")), edit("b", Some(b""))], 5).unwrap();
        change(&mut table, &[edit("a", None)], 6).unwrap();
        table.encode(&mut bytes);
        assert_eq!(UserTable::decode(&bytes), Some(table.clone()));
        for at in 0..bytes.len() {
            assert_eq!(UserTable::decode(&bytes[..at]), None);
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x11;
            assert_ne!(UserTable::decode(&damaged), Some(table.clone()), "byte {at}");
        }
    }

    #[test]
    fn a_change_beyond_a_limit_is_refused_whole() {
        let mut table = UserTable::default();
        let users =
            |count, rules| (0..count).map(|number| edit(&format!("u{number}"), Some(rules))).collect::<Vec<_>>();
        assert_eq!(change(&mut table, &users(1, &[0; RULES_BYTES_MAX + 1]), 1), Err(UserLimit::Rules));
        assert_eq!(change(&mut table, &[edit(&"n".repeat(257), Some(b""))], 1), Err(UserLimit::Name));
        assert_eq!(change(&mut table, &users(256, &[0; RULES_BYTES_MAX]), 1), Err(UserLimit::Table));
        assert_eq!(change(&mut table, &users(USERS_MAX + 1, b"on"), 1), Err(UserLimit::Users));
        assert!(table.is_empty());
        assert_eq!(change(&mut table, &users(USERS_MAX, b"on"), 1), Ok(()));
    }

    #[test]
    fn the_loser_of_two_changes_is_named() {
        let mut table = UserTable::default();
        change(&mut table, &[edit("a", Some(b"1"))], 1).unwrap();
        let early = table.prepare(&[edit("a", Some(b"2"))], NodeId::new(2), 2).unwrap();
        let late = table.prepare(&[edit("a", Some(b"3"))], NodeId::new(3), 3).unwrap();
        assert_eq!(table.merge(&early), []);
        assert_eq!(table.merge(&late), [(b"a"[..].into(), NodeId::new(2))]);
    }
}
