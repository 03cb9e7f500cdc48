//! Records the spans of DYN.TRACE, by watching the replication protocol's events and effects on one key.
//!
//! The key's core asks the replicas to record too, with one frame ahead of the command's own messages:
//!
//! ```text
//! Channel::Trace    trace id u64 | key hash u128        little-endian
//! ```
//!
//! If that frame is late or lost, the replica appears as a bare round trip.
//!
//! Invariant: recording changes no message and no reply. Recordings are bounded in number, size and time.

use std::cell::RefCell;

use annulus_cluster::base::ids::{Home, NodeId, RequestId, StoreToken};
use annulus_cluster::data_plane::effect::{Answer, Effect, Effects, Reach};
use annulus_cluster::data_plane::event::Event;
use annulus_cluster::data_plane::message::{ForwardOutcome, Header, Message, Unverified, WriteOutcome};

use crate::commands::survey::trace::{Operation, Span};

/// The recordings of a core. A further one is ignored.
const RECORDINGS_MAX: usize = 64;
const SPANS_MAX: usize = 256;
/// A recording that was not collected ends after this time.
const LIFETIME_US: u64 = 30_000_000;

/// One core's recordings.
#[derive(Debug)]
pub(crate) struct Tracer {
    core: u16,
    /// The protocol is driven with a shared borrow of the core.
    recordings: Vec<RefCell<Recording>>,
}

#[derive(Debug)]
struct Recording {
    trace: u64,
    hash: u128,
    core: u16,
    began_us: u64,
    spans: Vec<Span>,
}

pub(crate) fn encode_begin(trace: u64, hash: u128) -> Vec<u8> {
    [&trace.to_le_bytes()[..], &hash.to_le_bytes()].concat()
}

impl Tracer {
    pub(crate) fn new(core: u16) -> Self {
        Self { core, recordings: Vec::new() }
    }

    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        !self.recordings.is_empty()
    }

    /// Begins a recording; `false` if there are too many.
    pub(crate) fn begin(&mut self, trace: u64, hash: u128, now_us: u64) -> bool {
        if self.recordings.len() >= RECORDINGS_MAX {
            return false;
        }
        let recording = Recording { trace, hash, core: self.core, began_us: now_us, spans: Vec::new() };
        self.recordings.push(RefCell::new(recording));
        true
    }

    /// Begins the recording that a frame of [`encode_begin`] asks for.
    pub(crate) fn on_frame(&mut self, bytes: &[u8], now_us: u64) {
        if let Some((trace, rest)) = bytes.split_first_chunk()
            && let Some(hash) = rest.first_chunk()
        {
            self.begin(u64::from_le_bytes(*trace), u128::from_le_bytes(*hash), now_us);
        }
    }

    /// Ends a recording, and returns its spans in the order of their starts.
    pub(crate) fn end(&mut self, trace: u64) -> Vec<Span> {
        let ended = self.recordings.extract_if(.., |recording| recording.get_mut().trace == trace).next();
        ended.map(|recording| recording.into_inner().spans).unwrap_or_default()
    }

    pub(crate) fn expire(&mut self, now_us: u64) {
        self.recordings.retain_mut(|recording| now_us < recording.get_mut().began_us + LIFETIME_US);
    }

    /// Records an event before the protocol handles it.
    #[cold]
    pub(crate) fn on_event(&self, event: &Event<'_>, now_us: u64) {
        self.recordings.iter().for_each(|recording| recording.borrow_mut().on_event(event, now_us));
    }

    /// Records the effects from index `first` on.
    #[cold]
    pub(crate) fn on_effects(&self, effects: &Effects, first: usize, now_us: u64) {
        for recording in &self.recordings {
            effects.list()[first..].iter().for_each(|effect| recording.borrow_mut().on_effect(effect, effects, now_us));
        }
    }
}

impl Recording {
    fn open(&mut self, operation: Operation, step: &str, detail: String, now_us: u64) {
        if self.spans.len() < SPANS_MAX {
            let step = step.to_owned();
            let core = self.core;
            self.spans.push(Span { operation, step, detail, core, start_us: now_us, duration_us: None });
        }
    }

    fn close(&mut self, operation: Operation, outcome: &str, now_us: u64) {
        let is_it = |span: &&mut Span| span.operation == operation && span.duration_us.is_none();
        let Some(span) = self.spans.iter_mut().find(is_it) else { return };
        span.duration_us = Some(now_us.saturating_sub(span.start_us));
        if !outcome.is_empty() {
            span.detail = format!("{}: {outcome}", span.detail);
        }
    }

    fn on_event(&mut self, event: &Event<'_>, now_us: u64) {
        let failed = |has_failed| if has_failed { "failed" } else { "" };
        let (client, detail) = match *event {
            Event::Get(get) | Event::HotGet(get) if get.key.hash == self.hash => {
                (get.client, format!("read from {} of {} replicas", get.quorum.r, get.quorum.n))
            }
            Event::Put(put) if put.key.hash == self.hash => {
                (put.client, format!("write to {} of {} replicas", put.quorum.w, put.quorum.n))
            }
            Event::Claim(get) | Event::PrepareToDelete(get) if get.key.hash == self.hash => {
                (get.client, "Paxos prepare".to_owned())
            }
            Event::ClaimedPut { put, .. } if put.key.hash == self.hash => (put.client, "Paxos accept".to_owned()),
            Event::Stored { token, result } => {
                return self.close(Operation::Store { token: token.0 }, failed(result.is_err()), now_us);
            }
            Event::Loaded { token, object, .. } => {
                return self.close(Operation::Store { token: token.0 }, failed(object.is_none()), now_us);
            }
            Event::Message { from, bytes } => return self.on_message(from, Direction::In, bytes, now_us),
            _ => return,
        };
        self.open(Operation::Quorum { token: client.0 }, "quorum", detail, now_us);
    }

    fn on_effect(&mut self, effect: &Effect, effects: &Effects, now_us: u64) {
        match *effect {
            Effect::Send { to, ref message, .. } => self.on_message(to, Direction::Out, effects.bytes(message), now_us),
            Effect::Store { token, home, hash, .. } if hash == self.hash && token != StoreToken::NOBODY => {
                let detail = match home {
                    Home::Owned(_) => "commit".to_owned(),
                    Home::Hinted { target, .. } => format!("commit of a hint for {target}"),
                };
                self.open(Operation::Store { token: token.0 }, "disk", detail, now_us);
            }
            Effect::Load { token, hash, .. } if hash == self.hash => {
                self.open(Operation::Store { token: token.0 }, "disk", "read".to_owned(), now_us);
            }
            Effect::Answer { client, ref answer } => {
                let outcome = match answer {
                    Answer::Failed(failure) => &failure.to_string(),
                    Answer::Found { reach: Reach::Fewer, .. } => "too few answered",
                    Answer::WrittenBeside { .. } => "beside a sibling",
                    Answer::Found { .. } | Answer::Written { .. } => "",
                };
                self.close(Operation::Quorum { token: client.0 }, outcome, now_us);
            }
            _ => {}
        }
    }

    fn on_message(&mut self, peer: NodeId, direction: Direction, bytes: &[u8], now_us: u64) {
        let visit = |header: Header, message| self.on_decoded(peer, direction, header.request, &message, now_us);
        // The protocol counts a bad message.
        let _ = Unverified::with_horizons(bytes).0.check_each(usize::MAX, visit);
    }

    fn on_decoded(
        &mut self,
        peer: NodeId,
        direction: Direction,
        request: RequestId,
        message: &Message<'_>,
        now_us: u64,
    ) {
        let sent = Operation::Sent { to: peer.raw(), request: request.0 };
        let received = Operation::Received { from: peer.raw(), request: request.0 };
        let (begun, answered) = if direction == Direction::Out { (sent, received) } else { (received, sent) };
        if let Some(outcome) = outcome_of(message) {
            self.close(answered, outcome, now_us);
        } else if let Some((step, detail)) = step_of(message, self.hash) {
            self.open(begun, step, detail, now_us);
            if matches!(message, Message::Repair { .. }) {
                // A repair gets no reply.
                self.close(begun, "", now_us);
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    In,
    Out,
}

/// The step and its detail, if the message is a request on the key with this hash.
fn step_of(message: &Message<'_>, wanted: u128) -> Option<(&'static str, String)> {
    let (hash, step, detail) = match *message {
        Message::Write { hash, target: Some(target), .. } if hash == wanted => {
            return Some(("hint", format!("write for {target}")));
        }
        Message::Write { hash, is_claimed: true, .. } | Message::WriteIfRoom { hash, is_accept: true, .. } => {
            (hash, "accept", "Paxos accept")
        }
        Message::Write { hash, .. } | Message::WriteIfRoom { hash, .. } => (hash, "write", "write to a replica"),
        Message::Claim { hash, .. } => (hash, "prepare", "Paxos prepare"),
        Message::Repair { hash, .. } => (hash, "repair", "read repair, not awaited"),
        Message::VersionRead { hash, .. } => (hash, "read", "digest read"),
        Message::BundleRead(batch) => (batch.iter().find(|one| one.hash == wanted)?.hash, "read", "digest read"),
        Message::ObjectRead { hash, .. } => (hash, "fetch", "read of the value"),
        Message::ForwardGet { hash, .. } => (hash, "forward", "a replica coordinates the read"),
        Message::ForwardPut(put) => (put.hash, "forward", "a replica coordinates the write"),
        _ => return None,
    };
    (hash == wanted).then(|| (step, detail.to_owned()))
}

/// The outcome, if the message is a final reply. That of a plain success is empty.
fn outcome_of(message: &Message<'_>) -> Option<&'static str> {
    Some(match message {
        Message::ForwardReply(ForwardOutcome::Queued | ForwardOutcome::Full(_) | ForwardOutcome::Object(_)) => {
            return None;
        }
        Message::WriteReply(WriteOutcome::Refused(_)) | Message::ForwardReply(ForwardOutcome::NotCarriedOut(_)) => {
            "refused"
        }
        Message::ForwardReply(ForwardOutcome::Failed(_)) | Message::ObjectReply { object: None, .. } => "failed",
        Message::Ahead { .. } => "promised to a higher ballot",
        Message::WriteReply(_) | Message::ForwardReply(_) | Message::BundleReply(_) => "",
        Message::VersionReply { .. } | Message::ObjectReply { .. } => "",
        _ => return None,
    })
}
