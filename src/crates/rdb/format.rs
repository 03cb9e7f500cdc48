//! The numbers of the format: versions, opcodes, types, and the checksum.

use crc::{CRC_64_REDIS, Crc, Digest, Table};

pub(crate) static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
pub(crate) type Checksum = Digest<'static, u64, Table<16>>;

/// Valkey's expiry of a field that has none. Redis writes zero.
pub(crate) const VALKEY_NO_EXPIRY: u64 = u64::MAX;
/// Redis loads no later expiry of a field. It is in the year 10889.
pub(crate) const REDIS_EXPIRY_MS_MAX: u64 = (1 << 48) - 1;

/// A line of servers. Type 22 and opcode 243 mean different things in the two. Valkey before
/// version 9 writes Redis' format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Family {
    /// RDB versions 1 to 14.
    Redis,
    /// RDB version 80.
    Valkey,
}

impl Family {
    pub(crate) fn of_version(version: u16) -> Option<Self> {
        match version {
            1..=14 => Some(Self::Redis),
            80 => Some(Self::Valkey),
            _ => None,
        }
    }
}

/// The first byte of a record that is not a key.
pub(crate) mod opcode {
    pub(crate) const REDIS_KEY_METADATA: u8 = 243;
    pub(crate) const VALKEY_SLOT_IMPORT: u8 = 243;
    pub(crate) const SLOT_INFO: u8 = 244;
    pub(crate) const FUNCTION: u8 = 245;
    pub(crate) const FUNCTION_PRE_RELEASE: u8 = 246;
    pub(crate) const MODULE_AUX: u8 = 247;
    pub(crate) const IDLE: u8 = 248;
    pub(crate) const FREQUENCY: u8 = 249;
    pub(crate) const AUX: u8 = 250;
    pub(crate) const RESIZE_DATABASE: u8 = 251;
    pub(crate) const EXPIRY_MS: u8 = 252;
    pub(crate) const EXPIRY_SECONDS: u8 = 253;
    pub(crate) const SELECT_DATABASE: u8 = 254;
    pub(crate) const END: u8 = 255;
}

/// The types that the encoder writes.
pub(crate) mod plain_type {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const SORTED_SET: u8 = 5;
    pub(crate) const STREAM: u8 = 19;
    pub(crate) const STREAM_WITH_ACTIVE_TIMES: u8 = 21;
    pub(crate) const VALKEY_EXPIRING_HASH: u8 = 22;
    pub(crate) const REDIS_EXPIRING_HASH: u8 = 24;
}

/// The meaning of a type byte.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ValueType {
    String,
    Collection(Collection, Layout),
    Stream(StreamVersion),
    Module,
    ModulePreRelease,
    Array,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Collection {
    List,
    Set,
    Hash,
    SortedSet,
}

/// The arrangement of a collection's elements.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Layout {
    /// A count, then the strings of each item; a score is a binary double.
    Plain,
    /// As `Plain`, with scores as text.
    TextScores,
    /// One string that holds all elements.
    Packed(Packing),
    /// A count, then ziplists.
    Quicklist,
    /// A count, then listpacks and single large elements.
    Quicklist2,
    /// A count, then expiry, field and value.
    RedisExpiries(EarliestExpiry),
    /// A listpack of field, value and expiry.
    RedisPackedExpiries(EarliestExpiry),
    /// A count, then field, value and expiry.
    ValkeyExpiries,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Packing {
    Zipmap,
    Ziplist,
    Intset,
    Listpack,
}

/// Redis 7.4 begins a hash with the earliest expiry of its fields. Its release candidates did not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EarliestExpiry {
    Absent,
    Present,
}

/// Each version of a stream adds to the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamVersion {
    Original,
    Counters,
    ActiveTimes,
    IdempotentProducers,
    NackZones,
}

impl ValueType {
    pub(crate) fn of_byte(family: Family, byte: u8) -> Option<Self> {
        use Collection::{Hash, List, Set, SortedSet};
        Some(match byte {
            plain_type::STRING => Self::String,
            plain_type::LIST => Self::Collection(List, Layout::Plain),
            plain_type::SET => Self::Collection(Set, Layout::Plain),
            3 => Self::Collection(SortedSet, Layout::TextScores),
            plain_type::HASH => Self::Collection(Hash, Layout::Plain),
            plain_type::SORTED_SET => Self::Collection(SortedSet, Layout::Plain),
            6 => Self::ModulePreRelease,
            7 => Self::Module,
            9 => Self::Collection(Hash, Layout::Packed(Packing::Zipmap)),
            10 => Self::Collection(List, Layout::Packed(Packing::Ziplist)),
            11 => Self::Collection(Set, Layout::Packed(Packing::Intset)),
            12 => Self::Collection(SortedSet, Layout::Packed(Packing::Ziplist)),
            13 => Self::Collection(Hash, Layout::Packed(Packing::Ziplist)),
            14 => Self::Collection(List, Layout::Quicklist),
            15 => Self::Stream(StreamVersion::Original),
            16 => Self::Collection(Hash, Layout::Packed(Packing::Listpack)),
            17 => Self::Collection(SortedSet, Layout::Packed(Packing::Listpack)),
            18 => Self::Collection(List, Layout::Quicklist2),
            plain_type::STREAM => Self::Stream(StreamVersion::Counters),
            20 => Self::Collection(Set, Layout::Packed(Packing::Listpack)),
            plain_type::STREAM_WITH_ACTIVE_TIMES => Self::Stream(StreamVersion::ActiveTimes),
            plain_type::VALKEY_EXPIRING_HASH if family == Family::Valkey => {
                Self::Collection(Hash, Layout::ValkeyExpiries)
            }
            _ if family == Family::Valkey => return None,
            22 => Self::Collection(Hash, Layout::RedisExpiries(EarliestExpiry::Absent)),
            23 => Self::Collection(Hash, Layout::RedisPackedExpiries(EarliestExpiry::Absent)),
            plain_type::REDIS_EXPIRING_HASH => Self::Collection(Hash, Layout::RedisExpiries(EarliestExpiry::Present)),
            25 => Self::Collection(Hash, Layout::RedisPackedExpiries(EarliestExpiry::Present)),
            26 => Self::Stream(StreamVersion::IdempotentProducers),
            27 => Self::Stream(StreamVersion::NackZones),
            28 => Self::Array,
            _ => return None,
        })
    }
}
