//! The sizes of requests and stored values, and the bounds that go with them.

use annulus::config::ConfigLimits;
use annulus_net::limits::Limits;

pub(super) const MIB: usize = 1 << 20;
pub(super) const MEMORY_LIMIT_BYTES: usize = 256 * MIB;
/// The longest key of database 1. Those of database 0 may have nine bytes more.
pub(super) const KEY_BYTES: usize = 65_526;
/// The longest name of a group, a consumer or a channel.
pub(super) const NAME_BYTES: usize = 4096;
/// A long value is so much shorter than its limit, which includes the headers of an element.
const MARGIN_BYTES: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Scale {
    pub(super) is_full: bool,
    /// `proto-max-bulk-len`.
    pub(super) bulk_bytes: usize,
    /// `cache`.
    pub(super) cache_bytes: usize,
    /// The most arguments of a request.
    pub(super) arguments: usize,
    /// The most bytes of these arguments together.
    pub(super) command_bytes: usize,
    /// How often a request may name the same large value.
    pub(super) duplicates: usize,
    /// The length of the strings that LCS compares. Its limit is on the product of two lengths.
    pub(super) text_bytes: usize,
    /// The commands of a pipeline.
    pub(super) depth: usize,
    /// The elements that each of them names or asks for.
    pub(super) batch: usize,
    /// By how much the heap may grow beyond the accounted memory, apart from the cache.
    pub(super) slack_bytes: usize,
    /// The most counted work of one event-loop iteration.
    pub(super) iteration_ns: u64,
}

impl Scale {
    pub(super) const FULL: Self = Self {
        is_full: true,
        bulk_bytes: ConfigLimits::BULK_BYTES as usize,
        cache_bytes: MEMORY_LIMIT_BYTES / ConfigLimits::CACHE_SHARE as usize,
        arguments: Limits::PRODUCTION.arguments_max,
        command_bytes: Limits::PRODUCTION.command_bytes_max,
        duplicates: Limits::PRODUCTION.arguments_max,
        text_bytes: 5792,
        depth: 2048,
        batch: 256,
        slack_bytes: 32 * MIB,
        iteration_ns: 20_000_000,
    };

    /// Requests have a 32nd of the size. The bounds shrink less, because the server's buffers and time slices do not shrink.
    pub(super) const REDUCED: Self = Self {
        is_full: false,
        bulk_bytes: ConfigLimits::BULK_BYTES_MIN as usize,
        cache_bytes: MIB,
        arguments: Self::FULL.arguments / 32,
        command_bytes: Self::FULL.command_bytes / 32,
        duplicates: 16,
        text_bytes: 1024,
        depth: 256,
        batch: 64,
        slack_bytes: 8 * MIB,
        iteration_ns: 5_000_000,
    };

    /// The elements of a large stored collection. A pipeline can take a batch with each command.
    pub(super) fn large_count(self) -> usize {
        self.depth * self.batch
    }

    /// The elements of a medium collection, which is just large enough to have pages.
    pub(super) fn medium_count(self) -> usize {
        8 * self.batch
    }

    /// The length of a value that is stored so many times, or beside so many others, by one command.
    pub(super) fn value_bytes(self, copies: usize) -> usize {
        self.bulk_bytes / copies - MARGIN_BYTES
    }
}
