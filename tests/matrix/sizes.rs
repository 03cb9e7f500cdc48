//! The server's internal thresholds, and the values that lie just below and above them.

use annulus::config::ConfigLimits;
use annulus_net::limits::{BULK_BYTES_CEILING, LinkLimits};

/// Bytes of a packed collection without elements.
const HEADER_BYTES: usize = 14;
/// Packed bytes of a short element.
const SHORT_BYTES: usize = 24;
/// More than the key and the headers that travel with a value.
const MARGIN_BYTES: usize = 512;

/// The settings from which thresholds follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Settings {
    Small,
    Default,
}

impl Settings {
    pub(crate) const ALL: [Self; 2] = [Self::Small, Self::Default];

    /// `page-size`.
    pub(crate) fn page_bytes(self) -> usize {
        if self == Self::Small { 32 } else { 2048 }
    }

    /// `proto-max-bulk-len`.
    pub(crate) fn argument_bytes(self) -> usize {
        (if self == Self::Small { ConfigLimits::BULK_BYTES_MIN } else { ConfigLimits::BULK_BYTES }) as usize
    }

    pub(crate) fn packed_bytes(self) -> usize {
        (3 * self.page_bytes()).max(128)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Threshold {
    /// A packed collection gets pages.
    Packed,
    /// A command with more elements builds a hash table.
    LookupTable,
    /// A longer reply is written in steps.
    ReplyStep,
    /// Additions wait for a checkpoint.
    RedoLog,
    /// A message between nodes takes several frames.
    LinkFrame,
    /// A record goes to the write-ahead log of large records.
    SmallRecord,
    /// A batch between cores is full, and so is a frame of the write-ahead log.
    CoreBatch,
    /// One argument, or one stored result, is refused.
    Argument,
    /// A collection fits no record, no object between nodes, and no argument under any setting.
    LargestRecord,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    Absent,
    Below(Threshold),
    Above(Threshold),
    /// Two trials whose work is compared. The second has ten times the elements, stored and in the arguments.
    TenfoldValues,
    /// The same with ten times the commands.
    TenfoldCommands,
}

/// The sizes of one trial's values and arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    /// Elements of a collection.
    pub(crate) count: usize,
    /// Packed bytes of each.
    pub(crate) element_bytes: usize,
    /// The length of strings, of the middle element and of `$new`, if it is set apart.
    pub(crate) long_bytes: Option<usize>,
    /// Elements in a list of arguments.
    pub(crate) arguments: usize,
    /// How often the command is sent, unless it is sent alone.
    pub(crate) commands: usize,
}

impl Shape {
    pub(crate) const SMALL: Self =
        Self { count: 5, element_bytes: SHORT_BYTES, long_bytes: None, arguments: 3, commands: 2 };

    /// The size of a packed collection; exact unless it has a long element.
    pub(crate) fn bytes(self) -> usize {
        HEADER_BYTES + self.count * self.element_bytes + self.long_bytes.unwrap_or(0)
    }
}

impl Size {
    pub(crate) fn all() -> Vec<Self> {
        use Threshold::*;
        let thresholds =
            [Packed, LookupTable, ReplyStep, RedoLog, LinkFrame, SmallRecord, CoreBatch, Argument, LargestRecord];
        let sides = thresholds.into_iter().flat_map(|threshold| [Self::Below(threshold), Self::Above(threshold)]);
        // Work is counted first, before other cells leave deleted collections to the sweeper.
        [Self::TenfoldValues, Self::TenfoldCommands, Self::Absent].into_iter().chain(sides).collect()
    }

    /// The shape of each trial.
    pub(crate) fn shapes(self, settings: Settings) -> Vec<Shape> {
        let packed = Threshold::Packed.shape(settings, false);
        let tenfold = [packed.count, 10 * packed.count].into_iter();
        match self {
            Self::Absent => vec![Shape { count: 0, ..Shape::SMALL }],
            Self::Below(threshold) => vec![threshold.shape(settings, false)],
            Self::Above(threshold) => vec![threshold.shape(settings, true)],
            Self::TenfoldValues => tenfold.map(|n| Shape { count: n + n / 2, arguments: n / 2, ..packed }).collect(),
            Self::TenfoldCommands => tenfold.map(|n| Shape { commands: 2 * n, ..packed }).collect(),
        }
    }

    /// The bytes of one key in all trials.
    pub(crate) fn bytes(self, settings: Settings) -> usize {
        self.shapes(settings).into_iter().map(Shape::bytes).sum()
    }
}

impl Threshold {
    fn shape(self, settings: Settings, is_above: bool) -> Shape {
        let one_more = usize::from(is_above);
        let collection = |bytes: usize, element_bytes| Shape {
            count: (bytes - HEADER_BYTES) / element_bytes + one_more,
            element_bytes,
            ..Shape::SMALL
        };
        let value = |bytes: usize| Shape {
            long_bytes: Some(if is_above { bytes + 1 } else { bytes - MARGIN_BYTES }),
            ..Shape::SMALL
        };
        match self {
            Self::Packed => collection(settings.packed_bytes(), SHORT_BYTES),
            Self::LookupTable => Shape { count: 70, arguments: 64 + one_more, ..Shape::SMALL },
            Self::ReplyStep => Shape { count: 16 * settings.page_bytes().min(1024) + one_more, ..Shape::SMALL },
            Self::RedoLog => value(256 * settings.page_bytes()),
            Self::LinkFrame => value(LinkLimits::PRODUCTION.chunk_bytes),
            Self::SmallRecord => value(annulus_engine::Limits::PRODUCTION.small_record_bytes_max),
            Self::CoreBatch => value(annulus::limits::MESH_BATCH_BYTES),
            Self::Argument => value(settings.argument_bytes()),
            Self::LargestRecord => collection(BULK_BYTES_CEILING, 60_000),
        }
    }
}
