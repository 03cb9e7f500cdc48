//! The cluster's settings: the part of the map that belongs to no node. Gossip spreads it as one entry under a reserved
//! id, so forgetting a node never removes a setting.
//!
//! Each keyspace is one last-writer-wins register, which is replaced whole: otherwise two operators' R and W could mix.
//! A drop leaves a tombstone. Beyond [`REGISTERS_MAX`] registers the oldest tombstone is purged.
//!
//! The replication factor has two registers: operators write its target, and the cluster writes each step towards it.
//!
//! [`SettingChange`] is released, and cannot grow. A new setting belongs in `numbered.rs`.
//!
//! ```text
//! bytes  little endian
//!     2  registers
//!        of each, the restored rings, the target, the step and the event classes first, then the keyspaces
//!        ascending by database and prefix, then the numbered settings ascending:
//!     1    kind: 1 a keyspace, 2 a dropped keyspace, 3 the target of the replication factor, 4 its last step,
//!          5 the restored rings, 6 a keyspace whose cut-off-after is not the default, 7 the event classes,
//!          8 a numbered setting
//!    16    clock, author
//!     9    of the restored rings: a digest (8), and 0 equal, 1 different or 2 accepted; nothing follows
//!     1    of a target or a step: the factor, plus 128 if the step has ended on all members; nothing follows
//!     2    of the event classes: the bits of `notify-keyspace-events`; nothing follows
//!     9    of a numbered setting: its number (1) and its value (8); nothing follows
//!    2+    database (1), length of the prefix (1), prefix
//!    18    of a keyspace: R, W, PR, PW, DW (1 each: a count, 253 majority, 254 all, 255 unset);
//!          when-cut-off (1: 0 unset, 1 refuse, 2 serve), early acknowledgement (1), conflicts (1: 0 siblings, 1 lww, 2 merge),
//!          index (1: 0 auto, 1 hash, 2 ordered), compression (1: 0 none, 1 zstd), time to live in milliseconds (8)
//!     2    of kind 6: cut-off-after in milliseconds
//! ```
//!
//! Invariant: merging is commutative, associative and idempotent as long as no register is purged.

use std::collections::BTreeMap;

use annulus_object::keyspace::{
    Conflicts, Index, KEYSPACES_MAX, Keyspace, KeyspaceName, KeyspaceOptions, Keyspaces, PREFIX_BYTES_MAX, Policy,
    Replicas,
};
use annulus_object::{Clock, Database};

use super::numbered::{NUMBERED_BYTES_MAX, Numbered};
use super::restore::RestoredRings;
use super::{MapError, Register, Stamp};
use crate::base::checked_bytes::CheckedBytes;
use crate::base::feature::Feature;
use crate::base::ids::NodeId;
use crate::base::limits::{CLOCK_LAST, COPIES_MAX};
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::node::Refusal;

/// The first protocol version that has settings. A cluster with any setting refuses older nodes.
pub const SETTINGS_SINCE_VERSION: u16 = 7;
/// The most keyspaces and tombstones together.
const REGISTERS_MAX: usize = 4 * KEYSPACES_MAX;
const POLICY_BYTES: usize = 20;
/// An upper bound of the encoding.
pub(crate) const SETTINGS_BYTES_MAX: usize =
    256 + NUMBERED_BYTES_MAX + REGISTERS_MAX * (19 + PREFIX_BYTES_MAX + POLICY_BYTES);

const KEYSPACE: u8 = 1;
const DROPPED_KEYSPACE: u8 = 2;
const COPIES_TARGET: u8 = 3;
const COPIES_STEP: u8 = 4;
const RESTORED_RINGS: u8 = 5;
const KEYSPACE_WITH_CUT_OFF: u8 = 6;
const EVENT_CLASSES: u8 = 7;
const NUMBERED: u8 = 8;
const STEP_ENDED: u8 = 128;
const MAJORITY: u8 = 253;
const ALL: u8 = 254;
const UNSET: u8 = 255;
/// The values of a policy's fields, indexed by their encoding.
const SERVES_CUT_OFF: [Option<bool>; 3] = [None, Some(false), Some(true)];
const CONFLICTS: [Conflicts; 3] = [Conflicts::Siblings, Conflicts::Lww, Conflicts::Merge];
const INDEXES: [Index; 3] = [Index::Auto, Index::Hash, Index::Ordered];

/// An operator's change of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingChange {
    /// Gives a keyspace a policy, or drops the keyspace.
    Keyspace(KeyspaceName, Option<Policy>),
    /// Sets the replication factor that the cluster is to reach.
    Copies(u8),
    /// Sets the replication factor of the ring. Only a control plane does that, once the previous step has ended.
    CopiesStep(u8),
    /// Records that the step to this factor has ended on all members, and that no other is needed.
    CopiesReached(u8),
    /// Gives up the writes that a restore from snapshots of different rings may lack.
    AcceptRestore,
    /// Gives a keyspace a policy and its options.
    KeyspaceWithCutOff(KeyspaceName, Policy, KeyspaceOptions),
    /// Sets the bits of `notify-keyspace-events`.
    EventClasses(u16),
}

impl SettingChange {
    /// The oldest protocol version that members may have for this change.
    pub(crate) fn oldest_version(self) -> u32 {
        match self {
            Self::KeyspaceWithCutOff(.., options) if options.compresses() => Feature::Compression.since_version(),
            Self::KeyspaceWithCutOff(.., options) if options.has_cut_off_after() => {
                Feature::CutOffAfter.since_version()
            }
            Self::EventClasses(_) => Feature::KeyspaceEvents.since_version(),
            _ => SETTINGS_SINCE_VERSION.into(),
        }
    }
}

/// The settings. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// A tombstone has no policy.
    keyspaces: BTreeMap<KeyspaceName, Register<Option<(Policy, KeyspaceOptions)>>>,
    copies_target: Option<Register<u8>>,
    copies_step: Option<Register<u8>>,
    event_classes: Option<Register<u16>>,
    pub(super) restored_rings: Option<RestoredRings>,
    pub(super) numbered: Numbered,
}

impl Settings {
    /// Whether no setting was ever made.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keyspaces.is_empty()
            && self.copies_registers().next().is_none()
            && self.restored_rings.is_none()
            && self.event_classes.is_none()
            && self.numbered.is_empty()
    }

    /// The oldest protocol version whose nodes understand these settings.
    #[must_use]
    pub fn oldest_version(&self) -> u16 {
        match self.restored_rings {
            _ if !self.numbered.is_empty() => self.finalized_version() as u16,
            _ if self.options().any(|(_, options)| options.compresses()) => Feature::Compression.since_version() as u16,
            Some(_) => Feature::RestoredRings.since_version() as u16,
            None if self.options().next().is_some() => Feature::CutOffAfter.since_version() as u16,
            None if self.event_classes.is_some() => Feature::KeyspaceEvents.since_version() as u16,
            None if self.is_empty() => 0,
            None => SETTINGS_SINCE_VERSION,
        }
    }

    /// Whether the cluster was restored from snapshots of different rings, and no operator has accepted that.
    #[must_use]
    pub fn restore_spans_rebalance(&self) -> bool {
        self.restored_rings.is_some_and(RestoredRings::differ)
    }

    /// The replication factor, unless it is still the one with which the cluster was founded.
    #[must_use]
    pub fn copies(&self) -> Option<u8> {
        self.copies_step.as_ref().map(|register| register.value & !STEP_ENDED)
    }

    /// The replication factor that an operator has last asked for.
    #[must_use]
    pub fn target_copies(&self) -> Option<u8> {
        self.copies_target.as_ref().map(|register| register.value)
    }

    /// The target of the replication factor, until it is reached. The cluster was founded with the factor `founding`.
    #[must_use]
    pub fn pending_copies(&self, founding: u8) -> Option<u8> {
        let step = self.copies_step.as_ref().map_or(founding | STEP_ENDED, |register| register.value);
        self.target_copies().filter(|target| step != target | STEP_ENDED)
    }

    fn copies_registers(&self) -> impl Iterator<Item = (u8, &Register<u8>)> {
        let registers = [(COPIES_TARGET, &self.copies_target), (COPIES_STEP, &self.copies_step)];
        registers.into_iter().filter_map(|(kind, register)| Some((kind, register.as_ref()?)))
    }

    /// The bits of `notify-keyspace-events`; `None` if it was never set.
    #[must_use]
    pub fn event_classes(&self) -> Option<u16> {
        self.event_classes.as_ref().map(|register| register.value)
    }

    /// Builds the lookup table of the keyspaces.
    #[must_use]
    pub fn keyspaces(&self) -> Keyspaces {
        self.options().fold(Keyspaces::new(self.live()), |table, (name, after)| table.with_cut_off_after(name, after))
    }

    /// The keyspaces whose options are not the default.
    fn options(&self) -> impl Iterator<Item = (KeyspaceName, KeyspaceOptions)> {
        let all = self.keyspaces.iter().filter_map(|(name, register)| Some((*name, register.value?.1)));
        all.filter(|(_, after)| *after != KeyspaceOptions::DEFAULT)
    }

    /// The same for a node that may be a cache. A replica that has evicted a value has lost its context too, so only
    /// last-writer-wins makes its next write replace that value on the others.
    #[must_use]
    pub fn keyspaces_in_force(&self, is_cache: bool) -> Keyspaces {
        if is_cache { self.keyspaces().with_lww_everywhere() } else { self.keyspaces() }
    }

    fn live(&self) -> impl Iterator<Item = Keyspace> {
        self.keyspaces.iter().filter_map(|(name, register)| Some(Keyspace { name: *name, policy: register.value?.0 }))
    }

    /// Whether these settings allow a change.
    pub fn allow(&self, change: SettingChange) -> Result<(), Refusal> {
        let (name, policy) = match change {
            SettingChange::Keyspace(name, policy) => (name, policy),
            SettingChange::KeyspaceWithCutOff(name, policy, _) => (name, Some(policy)),
            SettingChange::Copies(copies) => return self.allow_copies(copies),
            SettingChange::CopiesStep(_)
            | SettingChange::CopiesReached(_)
            | SettingChange::AcceptRestore
            | SettingChange::EventClasses(_) => {
                return Ok(());
            }
        };
        match (self.live().any(|keyspace| keyspace.name == name), policy) {
            (false, None) => Err(Refusal::NoKeyspace),
            (false, Some(_)) if self.live().count() >= KEYSPACES_MAX => Err(Refusal::TooManyKeyspaces),
            _ => Ok(()),
        }
    }

    fn allow_copies(&self, copies: u8) -> Result<(), Refusal> {
        for Keyspace { name, policy: Policy { r, w, pr, pw, dw, .. } } in self.live() {
            for (quorum, replicas) in [("R", r), ("W", w), ("PR", pr), ("PW", pw), ("DW", dw)] {
                if let Some(Replicas::Count(count)) = replicas
                    && count > copies
                {
                    return Err(Refusal::QuorumAboveCopies { keyspace: name, quorum, count });
                }
            }
        }
        Ok(())
    }

    /// The settings that hold one change.
    pub(super) fn of(change: SettingChange, stamp: Stamp) -> Self {
        let mut settings = Self::default();
        match change {
            SettingChange::Keyspace(name, policy) => {
                let value = policy.map(|policy| (policy, KeyspaceOptions::DEFAULT));
                settings.keyspaces.insert(name, Register { stamp, value });
            }
            SettingChange::KeyspaceWithCutOff(name, policy, after) => {
                settings.keyspaces.insert(name, Register { stamp, value: Some((policy, after)) });
            }
            SettingChange::Copies(value) => settings.copies_target = Some(Register { stamp, value }),
            SettingChange::CopiesStep(value) => settings.copies_step = Some(Register { stamp, value }),
            SettingChange::CopiesReached(copies) => {
                settings.copies_step = Some(Register { stamp, value: copies | STEP_ENDED });
            }
            SettingChange::AcceptRestore => settings.restored_rings = Some(RestoredRings::accepted(stamp)),
            SettingChange::EventClasses(value) => settings.event_classes = Some(Register { stamp, value }),
        }
        settings
    }

    /// The largest clock of the registers.
    pub(super) fn clock(&self) -> Clock {
        let copies = self.copies_registers().map(|(_, register)| register.stamp.clock);
        let others = copies.chain(self.restored_rings.map(|rings| rings.stamp.clock));
        let others = others.chain(self.event_classes.as_ref().map(|register| register.stamp.clock));
        let others = others.chain(self.numbered.clocks());
        self.keyspaces.values().map(|register| register.stamp.clock).chain(others).fold(Clock::ZERO, Clock::max)
    }

    /// Merges every register that is newer in `other`.
    pub(super) fn merge(&mut self, other: &Self) {
        self.copies_target = self.copies_target.take().max(other.copies_target.clone());
        self.copies_step = self.copies_step.take().max(other.copies_step.clone());
        self.event_classes = self.event_classes.take().max(other.event_classes.clone());
        self.restored_rings = self.restored_rings.into_iter().chain(other.restored_rings).reduce(RestoredRings::merge);
        self.numbered.merge(&other.numbered);
        for (name, theirs) in &other.keyspaces {
            let ours = self.keyspaces.entry(*name).or_insert_with(|| theirs.clone());
            let older = theirs.min(ours).value;
            *ours = theirs.max(ours).clone();
            if let (Some((newer, _)), Some((older, _)), true) =
                (&mut ours.value, older, mutated(Mutation::PolicyMergedByField))
            {
                newer.r = newer.r.or(older.r);
                newer.w = newer.w.or(older.w);
            }
        }
        while self.keyspaces.len() > REGISTERS_MAX {
            let oldest = self.keyspaces.iter().min_by_key(|(_, register)| (register.value.is_some(), register.stamp));
            let oldest = *oldest.expect("there are too many").0;
            self.keyspaces.remove(&oldest);
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let registers = usize::from(self.restored_rings.is_some())
            + self.copies_registers().count()
            + usize::from(self.event_classes.is_some())
            + self.keyspaces.len()
            + self.numbered.len();
        out.extend_from_slice(&u16::try_from(registers).expect("registers are bounded").to_le_bytes());
        if let Some(rings) = self.restored_rings {
            out.push(RESTORED_RINGS);
            rings.encode(out);
        }
        for (kind, Register { stamp, value }) in self.copies_registers() {
            out.push(kind);
            stamp.encode(out);
            out.push(*value);
        }
        if let Some(Register { stamp, value }) = &self.event_classes {
            out.push(EVENT_CLASSES);
            stamp.encode(out);
            out.extend_from_slice(&value.to_le_bytes());
        }
        for (name, Register { stamp, value }) in &self.keyspaces {
            out.push(match value {
                None => DROPPED_KEYSPACE,
                Some((_, options)) if options.has_cut_off_after() => KEYSPACE_WITH_CUT_OFF,
                Some(_) => KEYSPACE,
            });
            stamp.encode(out);
            let length = u8::try_from(name.prefix().len()).expect("a prefix is short");
            out.extend_from_slice(&[name.database().number(), length]);
            out.extend_from_slice(name.prefix());
            let Some((policy, options)) = value else { continue };
            encode_policy(policy, options.compresses(), out);
            if options.has_cut_off_after() {
                out.extend_from_slice(&options.as_ms().to_le_bytes());
            }
        }
        self.numbered.encode(NUMBERED, out);
    }

    /// Validates and decodes settings that fill untrusted bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, MapError> {
        let mut bytes = CheckedBytes::new(bytes);
        match Self::read(&mut bytes) {
            Some(settings) if bytes.rest().is_empty() => Ok(settings),
            _ => Err(MapError::Value(NodeId::SETTINGS)),
        }
    }

    fn read(bytes: &mut CheckedBytes<'_>) -> Option<Self> {
        let mut settings = Self::default();
        for _ in 0..bytes.u16().filter(|count| *count > 0)? {
            let kind = bytes.u8()?;
            let clock = Clock::from_raw(bytes.u64()?).filter(|clock| *clock <= CLOCK_LAST)?;
            let stamp = Stamp { clock, author: NodeId::checked(bytes.u64()?)? };
            if kind == NUMBERED {
                settings.numbered.read(stamp, bytes)?;
                continue;
            }
            if !settings.numbered.is_empty() {
                return None;
            }
            if kind == RESTORED_RINGS && settings.is_empty() {
                settings.restored_rings = Some(RestoredRings::read(stamp, bytes)?);
                continue;
            }
            let is_before_classes = settings.event_classes.is_none() && settings.keyspaces.is_empty();
            if kind == EVENT_CLASSES && is_before_classes {
                settings.event_classes = Some(Register { stamp, value: bytes.u16()? });
                continue;
            }
            if let COPIES_TARGET | COPIES_STEP = kind {
                let is_in_order = is_before_classes && settings.copies_registers().all(|(read, _)| read < kind);
                let flags = if kind == COPIES_STEP { STEP_ENDED } else { 0 };
                let value = bytes
                    .u8()
                    .filter(|value| is_in_order && (1..=COPIES_MAX).contains(&usize::from(value & !flags)))?;
                let register =
                    if kind == COPIES_TARGET { &mut settings.copies_target } else { &mut settings.copies_step };
                *register = Some(Register { stamp, value });
                continue;
            }
            let database = Database::new(bytes.u8()?)?;
            let length = bytes.u8()?;
            let name = KeyspaceName::new(database, bytes.take(length.into())?)?;
            let value = match kind {
                KEYSPACE | KEYSPACE_WITH_CUT_OFF => {
                    let (policy, compresses) = read_policy(bytes)?;
                    let options = match kind {
                        KEYSPACE => KeyspaceOptions::DEFAULT,
                        _ => KeyspaceOptions::from_ms(bytes.u16()?.into()).filter(|it| it.has_cut_off_after())?,
                    };
                    Some((policy, options.with_compression(compresses)))
                }
                DROPPED_KEYSPACE => None,
                _ => return None,
            };
            if settings.keyspaces.last_key_value().is_some_and(|(last, _)| *last >= name) {
                return None;
            }
            settings.keyspaces.insert(name, Register { stamp, value });
        }
        (settings.keyspaces.len() <= REGISTERS_MAX).then_some(settings)
    }
}

fn encode_policy(policy: &Policy, compresses: bool, out: &mut Vec<u8>) {
    fn number<T: PartialEq>(all: &[T], one: T) -> u8 {
        all.iter().position(|other| *other == one).expect("all are numbered") as u8
    }
    let Policy { r, w, pr, pw, dw, serves_cut_off, acks_early, conflicts, index, ttl_ms } = *policy;
    out.extend([r, w, pr, pw, dw].map(|replicas| match replicas {
        Some(Replicas::Count(count)) => count,
        Some(Replicas::Majority) => MAJORITY,
        Some(Replicas::All) => ALL,
        None => UNSET,
    }));
    out.extend([number(&SERVES_CUT_OFF, serves_cut_off), acks_early.into(), number(&CONFLICTS, conflicts)]);
    out.extend([number(&INDEXES, index), compresses.into()]);
    out.extend_from_slice(&ttl_ms.to_le_bytes());
}

/// A policy, and whether its keyspace compresses.
fn read_policy(bytes: &mut CheckedBytes<'_>) -> Option<(Policy, bool)> {
    let replicas = |byte: u8, least: u8| match byte {
        UNSET => Some(None),
        ALL => Some(Some(Replicas::All)),
        MAJORITY => Some(Some(Replicas::Majority)),
        count => (count >= least && usize::from(count) <= COPIES_MAX).then_some(Some(Replicas::Count(count))),
    };
    let &[r, w, pr, pw, dw, serves_cut_off, acks_early @ 0..=1, conflicts, index, compresses @ 0..=1] =
        bytes.take(10)?
    else {
        return None;
    };
    let policy = Policy {
        r: replicas(r, 1)?,
        w: replicas(w, 1)?,
        pr: replicas(pr, 0)?,
        pw: replicas(pw, 0)?,
        dw: replicas(dw, 0)?,
        serves_cut_off: *SERVES_CUT_OFF.get(usize::from(serves_cut_off))?,
        acks_early: acks_early == 1,
        conflicts: *CONFLICTS.get(usize::from(conflicts))?,
        index: *INDEXES.get(usize::from(index))?,
        ttl_ms: bytes.u64()?,
    };
    Some((policy, compresses == 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control_plane::membership::{Membership, UnverifiedMembership};

    fn change(prefix: &str, policy: Option<Policy>) -> SettingChange {
        SettingChange::Keyspace(KeyspaceName::new(Database::ZERO, prefix.as_bytes()).unwrap(), policy)
    }

    fn write(map: &mut Membership, change: SettingChange) {
        assert!(map.configure(map.epoch().next(), NodeId::new(1), change));
    }

    #[test]
    fn settings_survive_encoding_and_damaged_bytes_never_decode_to_the_same_map() {
        let policy = Policy {
            r: Some(Replicas::Count(1)),
            w: Some(Replicas::All),
            pw: Some(Replicas::Majority),
            serves_cut_off: Some(true),
            acks_early: true,
            conflicts: Conflicts::Lww,
            index: Index::Ordered,
            ttl_ms: 1 << 40,
            ..Policy::DEFAULT
        };
        let (mut map, mut bytes) = (Membership::default(), Vec::new());
        write(&mut map, change("b:", Some(policy)));
        write(&mut map, change("", Some(Policy::DEFAULT)));
        write(&mut map, change("a:", None));
        let name = KeyspaceName::new(Database::ZERO, b"c:").unwrap();
        write(&mut map, SettingChange::KeyspaceWithCutOff(name, policy, KeyspaceOptions::DEFAULT));
        assert_eq!(map.settings().oldest_version(), SETTINGS_SINCE_VERSION);
        write(&mut map, SettingChange::KeyspaceWithCutOff(name, policy, KeyspaceOptions::MIN));
        assert_eq!(map.settings().oldest_version(), 10);
        write(&mut map, SettingChange::Copies(5));
        write(&mut map, SettingChange::CopiesReached(4));
        assert_eq!((map.settings().copies(), map.settings().pending_copies(3)), (Some(4), Some(5)));
        map.encode(&mut bytes);
        assert_eq!(UnverifiedMembership::new(&bytes).check(), Ok(map.clone()));
        assert_eq!((map.len(), map.stamps().count()), (0, 0), "the settings are no member");
        for at in 0..bytes.len() {
            assert!(UnverifiedMembership::new(&bytes[..at]).check().is_err());
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x11;
            assert_ne!(UnverifiedMembership::new(&damaged).check(), Ok(map.clone()), "byte {at}");
        }
    }

    #[test]
    fn keyspaces_and_tombstones_are_bounded() {
        let mut map = Membership::default();
        let long = |number: usize| format!("{number:064}");
        (0..KEYSPACES_MAX).for_each(|number| write(&mut map, change(&long(number), Some(Policy::DEFAULT))));
        assert_eq!(map.settings().allow(change("more", Some(Policy::DEFAULT))), Err(Refusal::TooManyKeyspaces));
        assert_eq!(map.settings().allow(change(&long(0), Some(Policy::DEFAULT))), Ok(()));
        assert_eq!(map.settings().allow(change("more", None)), Err(Refusal::NoKeyspace));
        (100..100 + REGISTERS_MAX).for_each(|number| write(&mut map, change(&long(number), None)));
        assert_eq!(map.settings().keyspaces().list().len(), KEYSPACES_MAX, "tombstones are purged first");
        let mut bytes = Vec::new();
        map.settings().encode(&mut bytes);
        assert!(bytes.len() <= SETTINGS_BYTES_MAX && Settings::decode(&bytes).is_ok());
    }
}
