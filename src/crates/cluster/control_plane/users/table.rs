//! The users and the function libraries as a state-based CRDT: a map of last-writer-wins registers.
//!
//! Registers compare by generation, then deletion, then stamp. Creating a deleted user again begins a new generation.
//! So a delete wins over every change that has not seen it, and otherwise the later change wins.
//!
//! Old tombstones are purged. Each namespace's purge horizon travels with every encoding, so a purged tombstone does not
//! return.
//!
//! ```text
//! bytes  little endian
//!     8  the purge horizon of the users, a hybrid logical clock
//!     4  registers
//!        of each, ascending by name, the users first:
//!    2+    length of the name, name; a library adds 0x8000 to the length, which protocol 9 refuses
//!     8    generation
//!    16    clock, author
//!     8    the clock of the register that it replaced
//!    4+    length of the rules, rules; 0xffffffff for a deleted user
//!     8  the purge horizon of the libraries, unless it is zero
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
/// The longest value of one function library.
pub const LIBRARY_BYTES_MAX: usize = 512 << 10;
const IS_LIBRARY: u16 = 0x8000;
const USERS_MAX: usize = 10_000;
/// The size of the encoding at which a table stops growing. It fits into one message.
const TABLE_BYTES_MAX: usize = 16 << 20;
/// The part of it that libraries and their tombstones may take, so that they never block a change of users.
const LIBRARIES_SHARE_BYTES: usize = 12 << 20;
const REGISTER_HEAD_BYTES: usize = 38;
const DELETED: u32 = u32::MAX;
/// A younger tombstone is never purged: a change that has not seen it may be in flight.
const TOMBSTONE_AGE_MS_MIN: u64 = 3_600_000;

/// A user's name.
pub type UserName = Arc<[u8]>;

/// What a register holds. A library is stored like a user whose rules are its code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Namespace {
    /// Those of ACL SETUSER.
    Users,
    /// Those of FUNCTION LOAD.
    Libraries,
}

impl Namespace {
    const ALL: [Self; 2] = [Self::Users, Self::Libraries];

    const fn value_bytes_max(self) -> usize {
        match self {
            Self::Users => RULES_BYTES_MAX,
            Self::Libraries => LIBRARY_BYTES_MAX,
        }
    }
}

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
    /// The libraries' part of the table.
    #[error("all libraries and the names of those deleted in the last hour have at most 12 MiB")]
    Libraries,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Register {
    namespace: Namespace,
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
        let tag = if self.namespace == Namespace::Libraries { IS_LIBRARY } else { 0 };
        out.extend_from_slice(&(u16::try_from(name.len()).expect("a name is short") | tag).to_le_bytes());
        out.extend_from_slice(name);
        for number in [self.generation, self.stamp.clock.raw(), self.stamp.author.raw(), self.replaced.raw()] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let length = self.rules.as_ref().map_or(DELETED, |rules| u32::try_from(rules.len()).expect("rules are short"));
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(self.rules.as_deref().unwrap_or_default());
    }

    fn hash(&self, name: &[u8]) -> u64 {
        let mut hasher = SipHasher13::new();
        let mut bytes = Vec::new();
        self.encode(name, &mut bytes);
        hasher.write(&bytes);
        hasher.finish()
    }
}

/// Users, function libraries and tombstones. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserTable {
    /// By [`Namespace`].
    registers: [BTreeMap<UserName, Register>; 2],
    horizons: [Clock; 2],
    /// The exclusive or of the registers' hashes.
    hashes: u64,
}

impl UserTable {
    const fn of(&self, namespace: Namespace) -> &BTreeMap<UserName, Register> {
        &self.registers[namespace as usize]
    }

    const fn horizon(&self, namespace: Namespace) -> Clock {
        self.horizons[namespace as usize]
    }

    fn all(&self) -> impl Iterator<Item = (&UserName, &Register)> {
        self.registers.iter().flatten()
    }

    /// Whether a namespace has a value, a tombstone or a purge horizon.
    #[must_use]
    pub fn uses(&self, namespace: Namespace) -> bool {
        !self.of(namespace).is_empty() || self.horizon(namespace) > Clock::ZERO
    }

    /// The function libraries, ascending by name. A deleted one has no value.
    pub fn libraries(&self) -> impl Iterator<Item = (&UserName, Option<&Arc<[u8]>>)> {
        self.of(Namespace::Libraries).iter().map(|(name, register)| (name, register.rules.as_ref()))
    }

    /// Whether nothing was ever changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !Namespace::ALL.into_iter().any(|namespace| self.uses(namespace))
    }

    /// A user's rules, if it exists.
    #[must_use]
    pub fn rules(&self, name: &[u8]) -> Option<&Arc<[u8]>> {
        self.of(Namespace::Users).get(name)?.rules.as_ref()
    }

    /// Whether a user of this name has been deleted. Once tombstones were purged, any unknown one may have been.
    #[must_use]
    pub fn may_be_deleted(&self, name: &[u8]) -> bool {
        let has_purged = self.horizon(Namespace::Users) > Clock::ZERO;
        self.of(Namespace::Users).get(name).map_or(has_purged, |register| register.rules.is_none())
    }

    /// The version of a user or its tombstone.
    #[must_use]
    pub fn version(&self, name: &[u8]) -> Option<UserVersion> {
        let register = self.of(Namespace::Users).get(name)?;
        Some(UserVersion { generation: register.generation, changed_ms: register.stamp.clock.unix_ms() })
    }

    /// The users with their rules, ascending by name.
    pub fn iter(&self) -> impl Iterator<Item = (&UserName, &Arc<[u8]>)> {
        self.of(Namespace::Users).iter().filter_map(|(name, register)| Some((name, register.rules.as_ref()?)))
    }

    /// The names of the tombstones.
    pub fn deleted(&self) -> impl Iterator<Item = &UserName> {
        self.of(Namespace::Users).iter().filter(|(_, register)| register.rules.is_none()).map(|(name, _)| name)
    }

    /// Equal tables have equal digests.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.hashes ^ self.horizon(Namespace::Users).raw() ^ self.horizon(Namespace::Libraries).raw().rotate_left(32)
    }

    /// The registers that make these edits, for [`UserTable::merge`]. A user that is deleted already keeps its tombstone.
    pub fn prepare(&self, edits: &[UserEdit], author: NodeId, unix_ms: u64) -> Result<Self, UserLimit> {
        self.prepare_in(Namespace::Users, edits, author, unix_ms)
    }

    /// As [`UserTable::prepare`], in any namespace.
    pub fn prepare_in(
        &self,
        namespace: Namespace,
        edits: &[UserEdit],
        author: NodeId,
        unix_ms: u64,
    ) -> Result<Self, UserLimit> {
        let newest = self.all().map(|(_, register)| register.stamp.clock).fold(self.horizon(namespace), Clock::max);
        let stamp = Stamp { clock: newest.next().max(Clock::from_unix_ms(unix_ms, 0)), author };
        let mut delta = self.without_registers();
        for UserEdit { name, rules } in edits {
            let register = match (self.of(namespace).get(name), rules) {
                (None, None) => continue,
                (_, Some(_)) if name.len() > NAME_BYTES_MAX => return Err(UserLimit::Name),
                (_, Some(rules)) if rules.len() > namespace.value_bytes_max() => return Err(UserLimit::Rules),
                (Some(old), None) if old.rules.is_none() => old.clone(),
                (old, _) => Register {
                    namespace,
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
        if after.bytes_of(Namespace::Libraries) > LIBRARIES_SHARE_BYTES.max(self.bytes_of(Namespace::Libraries)) {
            return Err(UserLimit::Libraries);
        }
        if after.bytes() > TABLE_BYTES_MAX.max(self.bytes()) { Err(UserLimit::Table) } else { Ok(delta) }
    }

    fn bytes(&self) -> usize {
        self.bytes_of(Namespace::Users) + self.bytes_of(Namespace::Libraries)
    }

    fn bytes_of(&self, namespace: Namespace) -> usize {
        let value_bytes = |register: &Register| register.rules.as_ref().map_or(0, |rules| rules.len());
        self.of(namespace).iter().map(|(name, register)| REGISTER_HEAD_BYTES + name.len() + value_bytes(register)).sum()
    }

    /// A table with only this one's purge horizons.
    pub(super) fn without_registers(&self) -> Self {
        Self { horizons: self.horizons, ..Self::default() }
    }

    fn insert(&mut self, name: &UserName, register: Register) {
        self.hashes ^= register.hash(name);
        self.hashes ^= self.registers[register.namespace as usize]
            .insert(Arc::clone(name), register)
            .map_or(0, |old| old.hash(name));
    }

    /// Takes every register that ranks higher in `other`. Returns the changes that have lost against a concurrent one,
    /// each by its user and its author.
    pub fn merge(&mut self, other: &Self) -> Vec<(UserName, NodeId)> {
        for namespace in Namespace::ALL {
            self.raise_horizon(namespace, other.horizon(namespace));
        }
        let mut losers = Vec::new();
        let horizons = self.horizons;
        for (name, theirs) in other.all().filter(|(_, theirs)| !theirs.is_purged(horizons[theirs.namespace as usize])) {
            let ours = self.of(theirs.namespace).get(name);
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
        for namespace in Namespace::ALL {
            self.purge_in(namespace, kept, unix_ms);
        }
    }

    fn purge_in(&mut self, namespace: Namespace, kept: usize, unix_ms: u64) {
        let tombstones = self.of(namespace).values().filter(|register| register.rules.is_none());
        let mut clocks: Vec<Clock> = tombstones.map(|register| register.stamp.clock).collect();
        if clocks.len() > 2 * kept {
            let old = Clock::from_unix_ms(unix_ms.saturating_sub(TOMBSTONE_AGE_MS_MIN), 0);
            let purged = clocks.len() - kept;
            clocks.sort_unstable();
            self.raise_horizon(
                namespace,
                clocks[..purged].iter().rev().find(|clock| **clock <= old).map_or(Clock::ZERO, |it| *it),
            );
        }
    }

    fn raise_horizon(&mut self, namespace: Namespace, horizon: Clock) {
        if horizon > self.horizon(namespace) {
            self.horizons[namespace as usize] = horizon;
            let registers = &mut self.registers[namespace as usize];
            for (name, purged) in registers.extract_if(.., |_, register| register.is_purged(horizon)) {
                self.hashes ^= purged.hash(&name);
            }
        }
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.horizon(Namespace::Users).raw().to_le_bytes());
        out.extend_from_slice(&u32::try_from(self.all().count()).expect("the table is bounded").to_le_bytes());
        self.all().for_each(|(name, register)| register.encode(name, out));
        if self.horizon(Namespace::Libraries) > Clock::ZERO {
            out.extend_from_slice(&self.horizon(Namespace::Libraries).raw().to_le_bytes());
        }
    }

    /// Validates and decodes a table that fills untrusted bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut bytes = CheckedBytes::new(bytes);
        let clock = |bytes: &mut CheckedBytes<'_>| Clock::from_raw(bytes.u64()?).filter(|clock| *clock <= CLOCK_LAST);
        let mut table = Self { horizons: [clock(&mut bytes)?, Clock::ZERO], ..Self::default() };
        let mut last = None;
        for _ in 0..bytes.u32()? {
            let tagged = bytes.u16()?;
            let namespace = if tagged & IS_LIBRARY == 0 { Namespace::Users } else { Namespace::Libraries };
            let length = Some(usize::from(tagged & !IS_LIBRARY)).filter(|length| *length <= NAME_BYTES_MAX)?;
            let name = UserName::from(bytes.take(length)?);
            let generation = bytes.u64().filter(|generation| *generation < u64::MAX / 2)?;
            let stamp = Stamp { clock: clock(&mut bytes)?, author: NodeId::checked(bytes.u64()?)? };
            let replaced = clock(&mut bytes)?;
            let rules = match bytes.u32()? {
                DELETED => None,
                length if length as usize > namespace.value_bytes_max() => return None,
                length => Some(bytes.take(length as usize)?.into()),
            };
            let previous = last.replace((namespace, Arc::clone(&name)));
            if previous >= last {
                return None;
            }
            table.insert(&name, Register { namespace, generation, stamp, replaced, rules });
        }
        let rest = bytes.rest();
        if !rest.is_empty() {
            let horizon =
                clock(&mut CheckedBytes::new(rest)).filter(|it| *it > Clock::ZERO && rest.len() == size_of::<u64>());
            table.horizons[Namespace::Libraries as usize] = horizon?;
        }
        Some(table)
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
        let library = table.prepare_in(Namespace::Libraries, &[edit("a", Some(b"code"))], NodeId::new(1), 7).unwrap();
        table.merge(&library);
        assert_eq!((table.rules(b"a"), table.libraries().count()), (None, 1));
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
    fn deleted_libraries_neither_block_nor_delete_users() {
        let mut table = UserTable::default();
        let change_libraries = |table: &mut UserTable, names: std::ops::Range<usize>, code: Option<&[u8]>| {
            let edits: Vec<_> = names.map(|number| edit(&format!("{number:0256}"), code)).collect();
            table.prepare_in(Namespace::Libraries, &edits, NodeId::new(1), 1).map(|delta| drop(table.merge(&delta)))
        };
        let code = vec![0; LIBRARY_BYTES_MAX];
        change_libraries(&mut table, 100..2100, Some(b"")).unwrap();
        change_libraries(&mut table, 100..2100, None).unwrap();
        assert_eq!(change_libraries(&mut table, 0..23, Some(&code)), Err(UserLimit::Libraries));
        let (mut unpurged, mut bytes) = (table.clone(), Vec::new());
        table.purge(1, 1_800_000_000_000);
        assert!(!table.may_be_deleted(b"unknown") && table.uses(Namespace::Libraries));
        table.encode(&mut bytes);
        unpurged.merge(&UserTable::decode(&bytes).unwrap());
        assert_eq!(unpurged, table);
        assert_eq!(change_libraries(&mut table, 0..23, Some(&code)), Ok(()));
        assert_eq!(change(&mut table, &[edit("a", Some(b"off"))], 2), Ok(()));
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
