//! The messages between a tracker and a reporter, on the signal channel.
//!
//! ```text
//! frame   kind u8 │ session │ number │ item │ item │ …
//! item    tag u8 │ fields               numbers are varints; names and contexts follow their length
//! ```

use std::ops::Range;

use annulus_base::bytes::{Reader, put_bytes, put_varint};
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_object::{Actor, Clock, Context, Dot};

use super::read_version::{Lifetime, ReadVersion};
use crate::shard::execution::owned_key::{OwnedKey, locate};

const REQUESTS: u8 = 42;
const REPORTS: u8 = 43;
const RESET: u8 = 44;
/// A frame of this size takes no further item.
const FRAME_BYTES: usize = 16 << 10;

pub(in crate::shard) fn is_tracking_frame(signal: &[u8]) -> bool {
    matches!(signal.first(), Some(REQUESTS..=RESET))
}

/// From a tracker to a reporter.
#[derive(Debug, Clone)]
#[rustfmt::skip]
pub(super) enum WatchRequest {
    /// The first of a session: prefixes apply to these partitions.
    Open(Range<u16>),
    /// Replaces the tracker's earlier watch of the key.
    Watch { key: OwnedKey, id: u64, version: ReadVersion },
    Unwatch(OwnedKey),
    UnwatchAll,
    Subscribe(Box<[u8]>),
    Unsubscribe(Box<[u8]>),
    /// Passes [`Report::Evicted`] on to a member that is no replica, but may have served reads of the partition.
    Evicted { partition: u16, horizon: Clock },
    Ping,
}

/// Why a key is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// This is the only new version.
    Write(Dot),
    /// A write of this NOLOOP client. It is never sent to another node.
    Client(u64),
    Other,
}

/// From a reporter to a tracker.
#[derive(Debug, Clone)]
#[rustfmt::skip]
pub(super) enum Report {
    /// Ends the watch with this id. Without one, the key has a subscribed prefix.
    Changed { key: OwnedKey, watch: Option<u64>, cause: Cause },
    /// Any keys with a subscribed prefix may have changed.
    BulkChange,
    Evicted { partition: u16, horizon: Clock },
    Pong { flush_marker: Clock, cores: u16 },
}

/// The session of a frame, and its number in that direction.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    session: u64,
    number: u64,
}

impl Header {
    fn encode(self, kind: u8) -> Vec<u8> {
        let mut frame = vec![kind];
        put_varint(&mut frame, self.session);
        put_varint(&mut frame, self.number);
        frame
    }

    /// The answer to a frame that continues no session.
    pub(super) fn reset_frame(self) -> Vec<u8> {
        self.encode(RESET)
    }
}

/// One end's counts of the frames of a session.
pub(super) struct Sequence {
    session: u64,
    sent: u64,
    received: u64,
}

impl Sequence {
    pub(super) fn new(session: u64) -> Self {
        Self { session, sent: 0, received: 0 }
    }

    /// The sequence that a frame begins, if it is the first of its session.
    pub(super) fn begun_by(header: Header) -> Option<Self> {
        (header.number == 0).then(|| Self::new(header.session))
    }

    pub(super) fn is_session_of(&self, header: Header) -> bool {
        self.session == header.session
    }

    pub(super) fn has_sent(&self) -> bool {
        self.sent > 0
    }

    /// Counts a frame. Returns false after a gap.
    pub(super) fn receive(&mut self, header: Header) -> bool {
        self.received += 1;
        header.number == self.received - 1 || mutated(Mutation::GapIgnored)
    }

    pub(super) fn send<T: Item>(&mut self, items: impl IntoIterator<Item = T>, mut send: impl FnMut(&[u8])) {
        let mut items = items.into_iter().peekable();
        while items.peek().is_some() {
            let mut frame = Header { session: self.session, number: self.sent }.encode(T::KIND);
            while let Some(item) = items.next_if(|_| frame.len() < FRAME_BYTES) {
                item.encode(&mut frame);
            }
            self.sent += 1;
            send(&frame);
        }
    }
}

pub(super) trait Item {
    const KIND: u8;

    fn encode(&self, out: &mut Vec<u8>);
}

fn put_item(out: &mut Vec<u8>, tag: u8, strings: &[&[u8]], numbers: &[u64]) {
    out.push(tag);
    strings.iter().for_each(|string| put_bytes(out, string));
    numbers.iter().for_each(|number| put_varint(out, *number));
}

impl Item for WatchRequest {
    const KIND: u8 = REQUESTS;

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Open(partitions) => put_item(out, 0, &[], &[partitions.start.into(), partitions.end.into()]),
            Self::Watch { key, id, version } => {
                let mut context = Vec::new();
                version.context.encode(&mut context);
                put_item(out, 1, &[key.borrow().bytes, &context], &[*id, version.lifetime.birth.raw()]);
            }
            Self::Unwatch(key) => put_item(out, 2, &[key.borrow().bytes], &[]),
            Self::UnwatchAll => put_item(out, 3, &[], &[]),
            Self::Subscribe(prefix) => put_item(out, 4, &[prefix], &[]),
            Self::Unsubscribe(prefix) => put_item(out, 5, &[prefix], &[]),
            Self::Evicted { partition, horizon } => put_item(out, 6, &[], &[(*partition).into(), horizon.raw()]),
            Self::Ping => put_item(out, 7, &[], &[]),
        }
    }
}

impl Item for Report {
    const KIND: u8 = REPORTS;

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            // The ids of watches begin at 1.
            Self::Changed { key, watch, cause: Cause::Write(dot) } => {
                put_item(out, 0, &[key.borrow().bytes], &[watch.unwrap_or(0), dot.clock.raw(), dot.actor.raw()]);
            }
            Self::Changed { key, watch, .. } => put_item(out, 1, &[key.borrow().bytes], &[watch.unwrap_or(0)]),
            Self::BulkChange => put_item(out, 2, &[], &[]),
            Self::Evicted { partition, horizon } => put_item(out, 3, &[], &[(*partition).into(), horizon.raw()]),
            Self::Pong { flush_marker, cores } => put_item(out, 4, &[], &[flush_marker.raw(), (*cores).into()]),
        }
    }
}

pub(super) enum Frame {
    Requests(Header, Vec<WatchRequest>),
    Reports(Header, Vec<Report>),
    Reset(Header),
}

impl Frame {
    pub(super) fn decode(bytes: &[u8], partitions: u32, hash_key: &[u8; 16]) -> Option<Self> {
        let mut decoder = Decoder { reader: Reader::new(bytes), partitions, hash_key };
        let kind = decoder.reader.u8().ok()?;
        let header = Header { session: decoder.number()?, number: decoder.number()? };
        match kind {
            REQUESTS => Some(Self::Requests(header, decoder.items(Decoder::request)?)),
            REPORTS => Some(Self::Reports(header, decoder.items(Decoder::report)?)),
            RESET => Some(Self::Reset(header)),
            _ => None,
        }
    }
}

struct Decoder<'a> {
    reader: Reader<'a>,
    partitions: u32,
    hash_key: &'a [u8; 16],
}

impl Decoder<'_> {
    fn items<T>(&mut self, item: fn(&mut Self, u8) -> Option<T>) -> Option<Vec<T>> {
        std::iter::from_fn(|| self.reader.u8().ok().map(|tag| item(self, tag))).collect()
    }

    fn number<T: TryFrom<u128>>(&mut self) -> Option<T> {
        self.reader.varint().ok()
    }

    fn clock(&mut self) -> Option<Clock> {
        Clock::from_raw(self.number()?)
    }

    fn partition(&mut self) -> Option<u16> {
        self.number::<u16>().filter(|partition| u32::from(*partition) < self.partitions)
    }

    fn key(&mut self) -> Option<OwnedKey> {
        Some(OwnedKey::of(&locate(self.reader.bytes().ok()?, self.partitions, self.hash_key)))
    }

    fn request(&mut self, tag: u8) -> Option<WatchRequest> {
        Some(match tag {
            0 => WatchRequest::Open(self.number()?..self.number()?),
            1 => {
                let key = self.key()?;
                let context = Context::decode(self.reader.bytes().ok()?).ok()?;
                let id = self.number()?;
                // Another node needs neither the digest nor the expiry.
                let version = ReadVersion { context, digest: 0, lifetime: Lifetime::new(0, self.clock()?) };
                WatchRequest::Watch { key, id, version }
            }
            2 => WatchRequest::Unwatch(self.key()?),
            3 => WatchRequest::UnwatchAll,
            4 => WatchRequest::Subscribe(self.reader.bytes().ok()?.into()),
            5 => WatchRequest::Unsubscribe(self.reader.bytes().ok()?.into()),
            6 => WatchRequest::Evicted { partition: self.partition()?, horizon: self.clock()? },
            7 => WatchRequest::Ping,
            _ => return None,
        })
    }

    fn report(&mut self, tag: u8) -> Option<Report> {
        Some(match tag {
            0 | 1 => Report::Changed {
                key: self.key()?,
                watch: Some(self.number::<u64>()?).filter(|id| *id != 0),
                cause: match tag {
                    0 => Cause::Write(Dot::new(self.clock()?, Actor::from_raw(self.number()?))),
                    _ => Cause::Other,
                },
            },
            2 => Report::BulkChange,
            3 => Report::Evicted { partition: self.partition()?, horizon: self.clock()? },
            4 => Report::Pong { flush_marker: self.clock()?, cores: self.number()? },
            _ => return None,
        })
    }
}
