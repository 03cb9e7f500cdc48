//! The settings that are one number each. A new cluster-wide setting is a variant of [`Setting`], and needs no other
//! change to the map, its gossip or its file.
//!
//! Invariant: a value only rises, so merging is commutative, associative and idempotent. A map with any of these settings
//! is finalized at a version that knows it.

use std::collections::BTreeMap;

use annulus_object::Clock;

use super::{Membership, Register, Settings, Stamp};
use crate::base::checked_bytes::CheckedBytes;
use crate::base::feature::{Feature, LAST_UNGATED_VERSION};
use crate::base::ids::NodeId;

/// The numbers of all settings are below this one.
const SETTINGS_MAX: u8 = 32;
/// An upper bound of the encoding.
pub(super) const NUMBERED_BYTES_MAX: usize = SETTINGS_MAX as usize * 26;

/// A cluster-wide setting whose value is a number that only rises. The discriminant is its number in the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum Setting {
    /// The protocol version up to which upgrades are finalized. The cluster uses its features, and refuses older nodes.
    FinalizedVersion = 1,
    /// The raw clock of the newest loss of data in which acknowledged writes may be gone.
    NewestLoss = 2,
    /// The raw clock of the newest such loss that an operator has accepted.
    AcceptedLoss = 3,
    /// The number of cores for which the ring is balanced: see [`Settings::ring_cores`].
    RingCores = 4,
}

impl Setting {
    const ALL: &[Self] = &[Self::FinalizedVersion, Self::NewestLoss, Self::AcceptedLoss, Self::RingCores];

    /// The setting whose discriminant this is.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.iter().copied().find(|setting| *setting as u8 == number)
    }

    /// The protocol version that all members need before the setting gets this value. Setting it finalizes that version.
    #[must_use]
    pub fn needed_version(self, value: u64) -> u32 {
        match self {
            Self::NewestLoss | Self::AcceptedLoss | Self::RingCores => Feature::NumberedSettings.since_version(),
            Self::FinalizedVersion => {
                u32::from(u16::try_from(value).unwrap_or(u16::MAX)).max(Feature::NumberedSettings.since_version())
            }
        }
    }
}

/// The values by their settings' numbers. Those of a later version are kept, so that its map can be read and refused.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Numbered(BTreeMap<u8, Register<u64>>);

impl Numbered {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn clocks(&self) -> impl Iterator<Item = Clock> {
        self.0.values().map(|register| register.stamp.clock)
    }

    fn raise(&mut self, number: u8, new: &Register<u64>) {
        let register = self.0.entry(number).or_insert_with(|| new.clone());
        register.stamp = register.stamp.max(new.stamp);
        register.value = register.value.max(new.value);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (number, register) in &other.0 {
            self.raise(*number, register);
        }
    }

    /// Appends each value as a register of this kind.
    pub(super) fn encode(&self, kind: u8, out: &mut Vec<u8>) {
        for (number, Register { stamp, value }) in &self.0 {
            out.push(kind);
            stamp.encode(out);
            out.push(*number);
            out.extend_from_slice(&value.to_le_bytes());
        }
    }

    /// Reads the fields behind a register's stamp. The first register must be the finalized version.
    pub(super) fn read(&mut self, stamp: Stamp, bytes: &mut CheckedBytes<'_>) -> Option<()> {
        let number = bytes.u8()?;
        let value = bytes.u64()?;
        let is_valid = match self.0.last_key_value() {
            Some((last, _)) => *last < number && number < SETTINGS_MAX,
            None => {
                let finalized = Setting::FinalizedVersion;
                number == finalized as u8 && value == u64::from(finalized.needed_version(value))
            }
        };
        if !is_valid {
            return None;
        }
        self.0.insert(number, Register { stamp, value });
        Some(())
    }
}

impl Settings {
    /// The value of a numbered setting; `None` if it was never set.
    #[must_use]
    pub fn value(&self, setting: Setting) -> Option<u64> {
        self.numbered.0.get(&(setting as u8)).map(|register| register.value)
    }

    /// The newest protocol version whose features the cluster may use, if all members speak it.
    #[must_use]
    pub fn finalized_version(&self) -> u32 {
        let value = self.value(Setting::FinalizedVersion);
        value.map_or(LAST_UNGATED_VERSION, |version| Setting::FinalizedVersion.needed_version(version))
    }
}

impl Membership {
    /// Raises a setting, and finalizes the version that it needs. Returns true if the map changed.
    pub fn raise(&mut self, clock: Clock, author: NodeId, setting: Setting, value: u64) -> bool {
        let mut raised = Settings::default();
        let version = setting.needed_version(value);
        if self.settings.finalized_version() < version {
            raised.numbered.raise(Setting::FinalizedVersion as u8, &Register::new(clock, author, version.into()));
        }
        if setting != Setting::FinalizedVersion && self.settings.value(setting) < Some(value) {
            raised.numbered.raise(setting as u8, &Register::new(clock, author, value));
        }
        self.merge_settings(&raised)
    }

    /// Finalizes a protocol version under the map's latest clock. It is for a map that no other node has yet.
    pub fn finalize(&mut self, author: NodeId, version: u32) {
        if version > LAST_UNGATED_VERSION {
            self.raise(self.epoch().max(Clock::ZERO.next()), author, Setting::FinalizedVersion, version.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control_plane::membership::{SettingChange, UnverifiedMembership};

    fn finalized(clock: u64, version: u64) -> Membership {
        let mut map = Membership::default();
        assert!(map.raise(Clock::from_raw(clock).unwrap(), NodeId::new(1), Setting::FinalizedVersion, version));
        map
    }

    #[test]
    fn a_later_write_does_not_lower_the_finalized_version() {
        let (newer, later) = (finalized(5, 12), finalized(9, 11));
        let (mut one, mut other) = (newer.clone(), later.clone());
        assert_eq!((one.merge(&later), other.merge(&newer)), (Ok(true), Ok(true)));
        assert_eq!(one, other);
        assert_eq!((one.settings().finalized_version(), one.settings().oldest_version()), (12, 12));
        assert!(!one.raise(one.epoch().next(), NodeId::new(2), Setting::FinalizedVersion, 12), "it is idempotent");
    }

    #[test]
    fn damaged_bytes_never_decode_to_the_same_map() {
        let (mut map, mut bytes) = (finalized(5, 11), Vec::new());
        map.configure(map.epoch().next(), NodeId::new(1), SettingChange::Copies(5));
        map.encode(&mut bytes);
        assert_eq!(UnverifiedMembership::new(&bytes).check(), Ok(map.clone()));
        for at in 0..bytes.len() {
            assert!(UnverifiedMembership::new(&bytes[..at]).check().is_err());
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x11;
            assert_ne!(UnverifiedMembership::new(&damaged).check(), Ok(map.clone()), "byte {at}");
        }
    }
}
