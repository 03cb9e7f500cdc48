//! The 24 bytes of a row of the side table.
//!
//! ```text
//! w0  hash high 64
//! w1  instant in Unix ms 48 (0 = never) │ database 4 │ bare 1 │ ends 1 │ expired 1 │ filled 1 │ hash low 8
//! w2  hidden 1 │ field expiries 1 │ number of the details in the slab, plus one (0 = none)
//! ```
//!
//! `instant` is the expiry time. With `ends` it is also the purge time; with `bare` it is only the purge time, and
//! there is no expiry. Any other purge time is in the details.

use annulus_object::Database;
use annulus_object::retention::PINNED_MS;

use super::{EXPIRY_MS_MAX, Extra};
use crate::index::{IndexHash, Slot};

const FILLED: u64 = 1 << 8;
pub(super) const EXPIRED: u64 = 1 << 9;
pub(super) const HAS_PURGE_TIME: u64 = 1 << 10;
const BARE: u64 = 1 << 11;
const DATABASE_SHIFT: u32 = 12;
/// In the third word: the key counts for [`Database::HIDDEN`].
const HIDDEN: u64 = 1 << 63;
/// In the third word: see [`Extra::has_field_expiries`].
const FIELD_EXPIRIES: u64 = 1 << 62;

const _: () = assert!(Database::COUNT <= 1 << (16 - DATABASE_SHIFT), "a row has four bits for the database");
const _: () = assert!(PINNED_MS <= EXPIRY_MS_MAX);

/// A packed row: the key's hash, a time, and the number of its details.
#[derive(Clone, Copy)]
pub(super) struct Packed(pub(super) [u64; 3]);

impl Packed {
    pub(super) fn new(hash: IndexHash, extra: &Extra<'_>, details: Option<u64>) -> Packed {
        let number = details.map_or(0, |number| number + 1) | if extra.has_field_expiries { FIELD_EXPIRIES } else { 0 };
        let expired = if extra.has_expired { EXPIRED } else { 0 };
        let (instant, flags) = match (extra.expires_at_ms, extra.ends_at_ms) {
            (0, purge_time) if purge_time > 0 => (purge_time, HAS_PURGE_TIME | BARE),
            (expires, purge_time) if expires == purge_time && purge_time > 0 => (expires, HAS_PURGE_TIME | expired),
            (expires, _) => (expires, expired),
        };
        let instant = instant.min(EXPIRY_MS_MAX);
        let (database, number) = match extra.database {
            Database::HIDDEN => (0, number | HIDDEN),
            database => (u64::from(database.number()) << DATABASE_SHIFT, number),
        };
        Packed([hash.high, instant << 16 | database | flags | FILLED | u64::from(hash.low), number])
    }

    /// The row of a value of database 0 that never expires.
    #[inline(always)]
    pub(super) fn of_lasting_value(hash: IndexHash, is_pinned: bool, details: Option<u64>) -> Packed {
        let purge_time = if is_pinned { PINNED_MS << 16 | HAS_PURGE_TIME | BARE } else { 0 };
        Packed([hash.high, purge_time | FILLED | u64::from(hash.low), details.map_or(0, |number| number + 1)])
    }

    pub(super) fn has(self, flag: u64) -> bool {
        self.0[1] & flag != 0
    }

    pub(super) fn instant(self) -> u64 {
        self.0[1] >> 16
    }

    pub(super) fn expires_at_ms(self) -> u64 {
        if self.has(BARE) { 0 } else { self.instant() }
    }

    /// Whether the row has an expiry time and is not yet marked expired.
    pub(super) fn is_expiring(self) -> bool {
        self.expires_at_ms() > 0 && !self.has(EXPIRED)
    }

    pub(super) fn details(self) -> Option<u64> {
        (self.0[2] & !(HIDDEN | FIELD_EXPIRIES)).checked_sub(1)
    }

    pub(super) fn has_field_expiries(self) -> bool {
        self.0[2] & FIELD_EXPIRIES != 0
    }

    pub(super) fn database(self) -> Database {
        if self.0[2] & HIDDEN != 0 {
            return Database::HIDDEN;
        }
        let number = self.0[1] >> DATABASE_SHIFT & 0xF;
        Database::new(number as u8).expect("four bits number a database")
    }
}

impl Slot for Packed {
    const EMPTY: Packed = Packed([0; 3]);
    /// Each intent of a transaction has a row for a few milliseconds.
    const KEEPS_SMALLEST_TABLE: bool = true;

    #[inline]
    fn is_empty(&self) -> bool {
        self.0[1] & FILLED == 0
    }

    #[inline]
    fn high(&self) -> u64 {
        self.0[0]
    }

    #[inline]
    fn low(&self) -> u8 {
        self.0[1] as u8
    }
}
