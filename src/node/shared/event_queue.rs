//! Keyspace events, and the queue that takes them from all cores to the one that publishes them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crate::config::{Config, EventClasses};
use crate::limits;

/// The publishing core takes about so many bytes of events at a time.
const CHUNK_BYTES: usize = 16 << 10;
/// The bytes of an event before its key.
const HEAD_BYTES: usize = 5;
/// The flag beside the length of an event's name that says it has an id.
const HAS_ID: u8 = 0x80;

#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyEvent<'a> {
    /// The setting when it happened, which selects its channels.
    pub(crate) classes: EventClasses,
    pub(crate) name: &'a [u8],
    /// The key's stored name.
    pub(crate) key: &'a [u8],
    /// Subscribers get only the first event with this id.
    pub(crate) id: Option<u64>,
}

impl KeyEvent<'_> {
    /// The placeholder of an event without room. It counts as dropped unless its change is rolled back.
    pub(crate) const DROPPED: Self = Self { classes: EventClasses::NONE, name: b"", key: b"", id: None };
}

/// The most bytes of events that wait in one place.
pub(crate) fn bytes_max(config: &Config) -> usize {
    (config.memory_limit_bytes / 16).min(limits::EVENT_QUEUE_BYTES_MAX as u64) as usize
}

/// The memory of one core's events whose writes have not committed yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct UncommittedBytes(Arc<AtomicUsize>);

impl UncommittedBytes {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    fn charge(&self, bytes: usize) -> Charge {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        Charge { total: self.clone(), bytes }
    }
}

/// Bytes that count until it is dropped, however their write ends.
#[derive(Debug)]
struct Charge {
    total: UncommittedBytes,
    bytes: usize,
}

impl Clone for Charge {
    fn clone(&self) -> Self {
        self.total.charge(self.bytes)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[derive(Debug, Clone, Default)]
struct Buffer {
    /// Each event is: classes u16 │ key length u16 │ name length u8, with [`HAS_ID`] │ key │ name │ perhaps id u64.
    encoded: Vec<u8>,
    charge: Option<Charge>,
}

/// Events in their order. Every write carries them, so without any they are a null pointer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Events(Option<Box<Buffer>>);

impl Events {
    #[inline]
    fn encoded(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |buffer| buffer.encoded.as_slice())
    }

    fn encoded_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0.get_or_insert_default().encoded
    }

    /// Counts their present memory in `total` until they are dropped, or no longer anywhere.
    #[inline]
    pub(crate) fn charge_to(&mut self, total: Option<&UncommittedBytes>) {
        if let Some(buffer) = &mut self.0 {
            buffer.charge = total.map(|total| total.charge(buffer.encoded.capacity()));
        }
    }

    pub(crate) fn push(&mut self, KeyEvent { classes, name, key, id }: KeyEvent<'_>) {
        let out = self.encoded_mut();
        out.reserve(HEAD_BYTES + key.len() + name.len());
        out.extend(classes.0.to_le_bytes());
        out.extend(u16::try_from(key.len()).expect("the key's length was checked").to_le_bytes());
        assert!(name.len() < HAS_ID.into(), "an event has a short name");
        out.push(name.len() as u8 | id.map_or(0, |_| HAS_ID));
        out.extend_from_slice(key);
        out.extend_from_slice(name);
        if let Some(id) = id {
            out.extend(id.to_le_bytes());
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = KeyEvent<'_>> {
        let mut rest = self.encoded();
        std::iter::from_fn(move || {
            let (head, body) = rest.split_first_chunk::<HEAD_BYTES>()?;
            let (key, body) = body.split_at(u16::from_le_bytes([head[2], head[3]]).into());
            let (name, body) = body.split_at((head[4] & !HAS_ID).into());
            rest = body;
            let mut id = None;
            if head[4] & HAS_ID != 0 {
                let (bytes, body) = body.split_first_chunk()?;
                id = Some(u64::from_le_bytes(*bytes));
                rest = body;
            }
            Some(KeyEvent { classes: EventClasses(u16::from_le_bytes([head[0], head[1]])), name, key, id })
        })
    }

    /// Moves all events of `later` behind these.
    #[inline]
    pub(crate) fn append(&mut self, later: &mut Self) {
        if let Some(later) = later.0.take() {
            self.encoded_mut().extend_from_slice(&later.encoded);
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.encoded().is_empty()
    }

    /// Their size, which is also the position of the next event.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.encoded().len()
    }

    /// Removes the events from a position on.
    pub(crate) fn truncate(&mut self, position: usize) {
        match &mut self.0 {
            Some(buffer) if position > 0 => buffer.encoded.truncate(position),
            _ => self.0 = None,
        }
    }

    /// Moves the events from a position on to an earlier position.
    pub(crate) fn move_tail(&mut self, from: usize, to: usize) {
        if let Some(buffer) = &mut self.0 {
            buffer.encoded[to..].rotate_left(from - to);
        }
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
                chunk.encoded_mut().shrink_to_fit();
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
