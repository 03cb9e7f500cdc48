//! The keys that are stored before a case, and the names by which requests find them.

use super::encoder::Encoder;
use super::scale::Scale;

/// The length of short keys, names, elements and values.
pub(super) const SHORT_BYTES: usize = 8;
/// The entries that one command delivers. With the longest names they stay within its limit.
const DELIVERED_ENTRIES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Nothing,
    String,
    /// Strings that LCS can compare.
    Texts,
    /// As many strings as a collection has elements.
    Keys,
    /// A HyperLogLog.
    Sketch,
    List,
    Set,
    Hash,
    /// A hash of numbers.
    Counters,
    /// A hash whose fields expire.
    Expiring,
    SortedSet,
    /// A geospatial index.
    Places,
    /// A stream with a group, whose consumer has the first half of the entries pending.
    Stream,
}

impl Kind {
    pub(super) fn named(name: &str) -> Self {
        match name {
            "list" => Self::List,
            "expiring" => Self::Expiring,
            "stream" => Self::Stream,
            _ => panic!("no kind is named {name}"),
        }
    }

    pub(super) fn is_collection(self) -> bool {
        !matches!(self, Self::Nothing | Self::String | Self::Texts | Self::Keys | Self::Sketch)
    }

    /// How many times the length of an element counts against `proto-max-bulk-len`. A field has a value of the same length.
    pub(super) fn copies(self) -> usize {
        match self {
            Self::Nothing | Self::String | Self::Texts | Self::Keys | Self::Sketch | Self::List | Self::Set => 1,
            Self::Hash | Self::Counters | Self::SortedSet | Self::Places | Self::Stream => 2,
            Self::Expiring => 4,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stored {
    pub(super) kind: Kind,
    pub(super) keys: usize,
    /// The elements of each key.
    pub(super) count: usize,
    pub(super) key_bytes: usize,
    /// The length of the names of the group and its consumer.
    pub(super) name_bytes: usize,
    pub(super) element_bytes: usize,
    pub(super) value_bytes: usize,
    /// The length of the first string, or of the first field's value.
    pub(super) first_value_bytes: usize,
}

impl Stored {
    /// The commands that store it.
    pub(super) fn writes(self, scale: Scale) -> Encoder {
        let mut out = Encoder::default();
        for key in 0..self.keys {
            match self.kind {
                Kind::Nothing => {}
                Kind::String | Kind::Texts => self.write_string(&mut out, key, self.first_value_bytes),
                Kind::Keys if key > 0 => {}
                Kind::Keys => {
                    (0..self.count).for_each(|key| self.write_string(&mut out, key, self.value_bytes_of(key)))
                }
                Kind::Stream => self.write_stream(&mut out, key, scale),
                _ => self.write_collection(&mut out, key, scale),
            }
        }
        out
    }

    fn value_bytes_of(self, number: usize) -> usize {
        if number == 0 { self.first_value_bytes } else { self.value_bytes }
    }

    fn write_string(self, out: &mut Encoder, key: usize, bytes: usize) {
        out.word("SET");
        out.numbered(key, self.key_bytes);
        out.numbered(key, bytes);
        out.end_command();
    }

    fn write_collection(self, out: &mut Encoder, key: usize, scale: Scale) {
        let name = match self.kind {
            Kind::Sketch => "PFADD",
            Kind::List => "RPUSH",
            Kind::Set => "SADD",
            Kind::Hash | Kind::Counters => "HSET",
            Kind::Expiring => "HSETEX",
            Kind::SortedSet => "ZADD",
            Kind::Places => "GEOADD",
            other => unreachable!("{other:?} has no elements"),
        };
        // Each command has a quarter of the most bytes, even if it carries the longest key.
        let step = (scale.bulk_bytes / 4 / (self.element_bytes + self.value_bytes + 16)).clamp(1, 8192);
        for first in (0..self.count).step_by(step) {
            let numbers = first..self.count.min(first + step);
            out.word(name);
            out.numbered(key, self.key_bytes);
            if self.kind == Kind::Expiring {
                out.words(&format!("EX 100000000 FIELDS {}", numbers.len()));
            }
            for number in numbers {
                match self.kind {
                    Kind::SortedSet => out.number(number),
                    Kind::Places => out.words(&format!("{} {}", longitude(number), latitude(number))),
                    _ => {}
                }
                out.numbered(number, self.element_bytes);
                match self.kind {
                    Kind::Hash | Kind::Expiring => out.numbered(number, self.value_bytes_of(number)),
                    Kind::Counters => out.number(number),
                    _ => {}
                }
            }
            out.end_command();
        }
    }

    fn write_stream(self, out: &mut Encoder, key: usize, scale: Scale) {
        for number in 0..self.count {
            out.word("XADD");
            out.numbered(key, self.key_bytes);
            out.number(number + 1);
            out.numbered(number, self.element_bytes);
            out.numbered(number, self.value_bytes);
            out.end_command();
        }
        out.words("XGROUP CREATE");
        out.numbered(key, self.key_bytes);
        out.numbered(0, self.name_bytes);
        out.word("0");
        out.end_command();
        // A pending entry stores both names twice.
        let pending = (self.count / 2).min(scale.command_bytes / (4 * self.name_bytes));
        for first in (0..pending).step_by(DELIVERED_ENTRIES) {
            out.words("XREADGROUP GROUP");
            out.numbered(0, self.name_bytes);
            out.numbered(0, self.name_bytes);
            out.words(&format!("COUNT {} STREAMS", DELIVERED_ENTRIES.min(pending - first)));
            out.numbered(key, self.key_bytes);
            out.word(">");
            out.end_command();
        }
    }
}

/// Places lie on a grid, a hundredth of a degree apart.
pub(super) fn longitude(number: usize) -> f64 {
    (number % 1024) as f64 / 100.0
}

pub(super) fn latitude(number: usize) -> f64 {
    (number / 1024 % 4096) as f64 / 100.0
}
