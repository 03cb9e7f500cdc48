//! The queue of store and load results that the caller has not taken yet.
//!
//! Buffers are reused: the caller swaps those that it has read for those of the next load.
//!
//! Invariant: results are returned in order; `failures` is the number of failed stores among them.

use std::collections::VecDeque;

use annulus_cluster::base::ids::{Home, StoreToken};
use annulus_cluster::data_plane::event::{Event, StoreFailure};
use annulus_engine as engine;

use super::waiting::Loading;

/// Maximum number and size of the buffers kept for reuse.
const BUFFERS_MAX: usize = 64;
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// The result of a load: the key's bytes and the encoded object. Both are empty where there is no object.
#[derive(Debug, Default)]
pub struct LoadedBytes {
    /// The key.
    pub key: Vec<u8>,
    /// The object.
    pub object: Vec<u8>,
}

/// The result of one request, or an engine event.
#[derive(Debug)]
pub enum Ended {
    /// A store.
    Stored {
        /// From the effect.
        token: StoreToken,
        /// Whether it is stored.
        result: Result<(), StoreFailure>,
    },
    /// A load; its bytes are in [`LoadedBytes`].
    Loaded {
        /// From the effect.
        token: StoreToken,
        /// The location that was searched.
        home: Home,
        /// The hash of the key's bytes.
        hash: u128,
        /// False if the disk read failed, so that the object's state is unknown.
        is_told: bool,
    },
    /// Records of a partition, read for a transfer to another node.
    Records {
        /// From the request.
        token: StoreToken,
        /// The concatenated records; `None` if they could not be read.
        records: Option<Vec<u8>>,
        /// The position at which to continue; `None` at the partition's end.
        next: Option<u64>,
    },
    /// The result of ingesting records of a partition from another node.
    Taken {
        /// From the request.
        token: StoreToken,
        /// Whether the records are stored, durably if the store is persistent. If false, none of them may be relied on.
        is_taken: bool,
    },
    /// A log write has completed that may have made a clock durable, as requested by `keep_clock`.
    ClockKept,
    /// A local write was lost, so the node needs a new incarnation, to be passed to
    /// [`engine::Engine::adopt_incarnation`].
    NeedIncarnation,
    /// The disk failed again: nothing more is written.
    ReadOnly,
    /// An event for other users of the engine: the end of a commit, a read of theirs, a snapshot.
    Engine(engine::Event),
}

impl Ended {
    /// The protocol's event for this result, if it has one.
    #[must_use]
    pub fn event<'a>(&self, bytes: &'a LoadedBytes) -> Option<Event<'a>> {
        match *self {
            Self::Stored { token, result } => Some(Event::Stored { token, result }),
            Self::Loaded { token, home, hash, is_told } => {
                let object = is_told.then_some(bytes.object.as_slice());
                Some(Event::Loaded { token, home, key: &bytes.key, hash, object })
            }
            Self::Taken { token, is_taken } => Some(Event::RecordsTaken { token, is_taken }),
            Self::ClockKept => Some(Event::ClockKept),
            Self::Records { .. } => None,
            Self::NeedIncarnation | Self::ReadOnly | Self::Engine(_) => None,
        }
    }
}

/// All results that were not taken yet.
#[derive(Debug, Default)]
pub(super) struct EndedQueue {
    ended: VecDeque<Ended>,
    /// The bytes of the loads among them, in the same order.
    loaded: VecDeque<LoadedBytes>,
    failures: usize,
    buffers: Vec<Vec<u8>>,
}

impl EndedQueue {
    pub(super) fn push(&mut self, ended: Ended) {
        self.ended.push_back(ended);
    }

    pub(super) fn stored(&mut self, token: StoreToken) {
        self.push(Ended::Stored { token, result: Ok(()) });
    }

    pub(super) fn fail(&mut self, token: StoreToken, failure: StoreFailure) {
        self.failures += 1;
        self.push(Ended::Stored { token, result: Err(failure) });
    }

    pub(super) fn loaded(&mut self, loading: Loading, (key, object): (Vec<u8>, Vec<u8>)) {
        let Loading { token, home, hash, key: asked } = loading;
        assert!(!object.is_empty() || key.is_empty(), "a key without an object is reported as absent");
        self.keep(asked);
        self.loaded.push_back(LoadedBytes { key, object });
        self.push(Ended::Loaded { token, home, hash, is_told: true });
    }

    /// Queues a load whose object could not be read.
    pub(super) fn not_told(&mut self, loading: Loading) {
        let Loading { token, home, hash, key } = loading;
        self.keep(key);
        let bytes = LoadedBytes { key: self.buffer(), object: self.buffer() };
        self.loaded.push_back(bytes);
        self.push(Ended::Loaded { token, home, hash, is_told: false });
    }

    #[inline(always)]
    pub(super) fn next(&mut self, bytes: &mut LoadedBytes) -> Option<Ended> {
        let ended = self.ended.pop_front()?;
        match &ended {
            Ended::Stored { result: Err(_), .. } => self.failures -= 1,
            Ended::Loaded { .. } => {
                let loaded = self.loaded.pop_front().expect("a load comes with its bytes");
                let read = std::mem::replace(bytes, loaded);
                self.keep(read.key);
                self.keep(read.object);
            }
            _ => {}
        }
        // A failure that stayed counted would stop this node from assigning dots forever.
        let is_settled = self.failures == 0 && self.loaded.is_empty();
        assert!(!self.ended.is_empty() || is_settled, "the counts are those of the results");
        Some(ended)
    }

    /// Takes the next result if it is a successful store.
    #[inline(always)]
    pub(super) fn next_stored(&mut self) -> Option<StoreToken> {
        let Ended::Stored { token, result: Ok(()) } = *self.ended.front()? else { return None };
        self.ended.pop_front();
        Some(token)
    }

    /// Whether the caller has not taken the result of some failed store yet.
    pub(super) fn has_failures(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ended.is_empty()
    }

    /// An empty buffer.
    pub(super) fn buffer(&mut self) -> Vec<u8> {
        let buffer = self.buffers.pop().unwrap_or_default();
        assert!(buffer.is_empty(), "bytes of an earlier load are not given out again");
        buffer
    }

    /// Keeps a buffer for later.
    pub(super) fn keep(&mut self, mut buffer: Vec<u8>) {
        if self.buffers.len() < BUFFERS_MAX && (1..=BUFFER_BYTES_MAX).contains(&buffer.capacity()) {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }
}
