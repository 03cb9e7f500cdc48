//! Keyspace events, and the queue that takes them from all cores to the one that publishes them.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::config::{Config, EventClasses};
use crate::limits;

/// The publishing core takes about so many bytes of events at a time.
const CHUNK_BYTES: usize = 16 << 10;

#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyEvent<'a> {
    /// The setting when it happened, which selects its channels.
    pub(crate) classes: EventClasses,
    pub(crate) name: &'a [u8],
    /// The key's stored name.
    pub(crate) key: &'a [u8],
}

impl KeyEvent<'_> {
    /// The placeholder of an event without room. It counts as dropped unless its change is rolled back.
    pub(crate) const DROPPED: Self = Self { classes: EventClasses::NONE, name: b"", key: b"" };
}

/// The most bytes of events that wait in one place.
pub(crate) fn bytes_max(config: &Config) -> usize {
    (config.memory_limit_bytes / 16).min(limits::EVENT_QUEUE_BYTES_MAX as u64) as usize
}

/// Events in their order. Each is: classes u16 │ key length u16 │ name length u8 │ key │ name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Events(Vec<u8>);

impl Events {
    pub(crate) fn push(&mut self, KeyEvent { classes, name, key }: KeyEvent<'_>) {
        self.0.extend(classes.0.to_le_bytes());
        self.0.extend(u16::try_from(key.len()).expect("the key's length was checked").to_le_bytes());
        self.0.push(u8::try_from(name.len()).expect("an event has a short name"));
        self.0.extend_from_slice(key);
        self.0.extend_from_slice(name);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = KeyEvent<'_>> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (head, body) = rest.split_first_chunk::<5>()?;
            let (key, body) = body.split_at(u16::from_le_bytes([head[2], head[3]]).into());
            let (name, body) = body.split_at(head[4].into());
            rest = body;
            Some(KeyEvent { classes: EventClasses(u16::from_le_bytes([head[0], head[1]])), name, key })
        })
    }

    /// Moves all events of `later` behind these.
    #[inline]
    pub(crate) fn append(&mut self, later: &mut Self) {
        if !later.is_empty() {
            self.0.extend(std::mem::take(&mut later.0));
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Their size, which is also the position of the next event.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Removes the events from a position on.
    pub(crate) fn truncate(&mut self, position: usize) {
        self.0.truncate(position);
    }

    /// Moves the events from a position on to an earlier position.
    pub(crate) fn move_tail(&mut self, from: usize, to: usize) {
        self.0[to..].rotate_left(from - to);
    }
}

/// The committed events of a node that are not published yet.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    chunks: Mutex<VecDeque<Events>>,
    /// It changes under the lock.
    bytes: AtomicUsize,
}

/// The result of [`EventQueue::push`].
pub(crate) struct Pushed {
    pub(crate) was_empty: bool,
    pub(crate) dropped: u64,
}

impl EventQueue {
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Adds events while the queue has less than `bytes_max`.
    pub(crate) fn push(&self, events: &Events, bytes_max: usize) -> Pushed {
        let mut chunks = self.chunks.lock().expect("a panic ends the process");
        let (was_empty, mut bytes, mut events) = (chunks.is_empty(), self.bytes(), events.iter());
        while bytes < bytes_max
            && let Some(event) = events.next()
        {
            let mut chunk = chunks.pop_back_if(|last| last.bytes() < CHUNK_BYTES).unwrap_or_default();
            bytes -= chunk.bytes();
            chunk.push(event);
            bytes += chunk.bytes();
            if chunk.bytes() >= CHUNK_BYTES {
                chunk.0.shrink_to_fit();
            }
            chunks.push_back(chunk);
        }
        self.bytes.store(bytes, Ordering::Relaxed);
        Pushed { was_empty, dropped: events.count() as u64 }
    }

    /// Takes the oldest events.
    pub(crate) fn pop(&self) -> Events {
        let mut chunks = self.chunks.lock().expect("a panic ends the process");
        let chunk = chunks.pop_front().unwrap_or_default();
        self.bytes.fetch_sub(chunk.bytes(), Ordering::Relaxed);
        chunk
    }
}
