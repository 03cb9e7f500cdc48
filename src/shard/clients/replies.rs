//! A reorder buffer: keeps one client's replies in command order, although they complete out of order.
//!
//! A reply that is ready while nothing is outstanding goes straight to the output. Otherwise it takes a *slot*. Slots
//! move to the output from the front as they become ready.
//!
//! Invariant: output bytes are in command order, and every slot is filled exactly once.

use std::collections::VecDeque;

use crate::limits;
use crate::node::shared::request_budget::RequestReservation;
use crate::node::telemetry::slow_requests::RequestLabel;
use crate::shard::core::timing::{Completed, UNTIMED};
use crate::shard::execution::request::Reply;

/// The slack in the held bytes above which they are compacted.
const HELD_SLACK_BYTES: usize = 64 << 10;
/// The bytes of held and outstanding replies at which the client's next command waits.
const EXPECTED_BYTES_MAX: usize = 1 << 20;
/// A request with less weight is light.
const LIGHT_WEIGHT: usize = 16;

/// The outcome of a command, as its reply reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyKind {
    /// It was carried out, or the client wants no reply.
    Done,
    /// It was answered with an error.
    Error,
    /// It is unknown whether it was carried out.
    InDoubt,
}

/// The released name of [`ReplyKind`].
#[doc(hidden)]
pub use ReplyKind as Says;

impl ReplyKind {
    /// Classifies a complete reply.
    #[inline]
    pub fn of(reply: &[u8]) -> Self {
        match reply.first() {
            Some(b'-') if reply.starts_with(b"-INDOUBT ") => Self::InDoubt,
            Some(b'-') => Self::Error,
            _ => Self::Done,
        }
    }
}

/// A reply's slot, with the position of its held bytes once it is filled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Slot {
    Missing {
        /// When the request arrived, steady nanoseconds.
        arrived_ns: u64,
        /// The reply is dropped when it comes: the client wants none (`CLIENT REPLY`).
        is_muted: bool,
        /// The index of its label.
        label: Option<u16>,
        /// Its part of [`Replies::weight`].
        weight: u16,
    },
    Held {
        start: usize,
        bytes: usize,
    },
}

/// Replies that are kept instead of sent, to become part of a later reply.
#[derive(Debug, Default)]
pub(crate) struct Captured {
    pub(crate) replies: Vec<Vec<u8>>,
    /// The next muted reply joins them.
    pub(crate) takes_next: bool,
}

impl Captured {
    fn on_muted(&mut self, reply: &[u8]) {
        if std::mem::take(&mut self.takes_next) {
            self.replies.push(reply.to_vec());
        }
    }
}

/// The pending replies of one client.
#[derive(Debug, Default)]
pub struct Replies {
    output: Vec<u8>,
    slots: VecDeque<Slot>,
    /// The commands and keys of the outstanding requests, for those that turn out slow.
    labels: slab::Slab<RequestLabel>,
    /// Number of the slot at the front; wraps.
    first_slot: u32,
    /// Slots that are not filled.
    outstanding: usize,
    /// The weight of their requests. Light ones do not count, because their number limits them.
    weight: usize,
    /// The memory of the large ones, each with its slot.
    reservations: Vec<(u32, RequestReservation)>,
    /// Bytes of filled slots, with gaps where replies have left.
    held: Vec<u8>,
    /// Bytes of filled slots.
    held_bytes: usize,
    /// The first slot of the current burst: the commands that last arrived together.
    burst_slot: u32,
    /// A reply of the current burst needed no slot.
    burst_has_direct: bool,
    /// Bytes of the last deferred reply.
    last_bytes: usize,
    /// Bytes of the send in flight.
    sending_bytes: usize,
    /// When the commands that run now arrived, steady nanoseconds.
    pub(crate) arrived_ns: u64,
    /// Replies that were ever deferred.
    pub(crate) deferred: u64,
    /// The deferred replies that have come, until the core takes them.
    pub(crate) completed: Completed,
    pub(crate) captured: Captured,
}

impl Replies {
    /// Counts the duration of the outstanding requests from now on.
    pub(crate) fn restart_timing(&mut self, now_ns: u64) {
        for slot in &mut self.slots {
            if let Slot::Missing { arrived_ns, .. } = slot {
                *arrived_ns = now_ns.max(*arrived_ns);
            }
        }
    }

    /// Leaves the last request, whose reply is outstanding, out of the request durations.
    pub(crate) fn exempt_last_from_timing(&mut self) {
        if let Some(Slot::Missing { arrived_ns, .. }) = self.slots.back_mut() {
            *arrived_ns = UNTIMED;
        }
    }

    /// Labels the last request, if its reply is outstanding.
    #[inline]
    pub(crate) fn label_last(&mut self, new: RequestLabel) {
        if let Some(Slot::Missing { label: label @ None, .. }) = self.slots.back_mut() {
            *label = Some(u16::try_from(self.labels.insert(new)).expect("outstanding requests are bounded"));
        }
    }

    /// Counts the last request, if its reply is outstanding, against [`limits::SESSION_WEIGHT_MAX`].
    #[inline]
    pub(crate) fn weigh_last(&mut self, arguments: usize, bytes: usize) {
        let new = arguments + (bytes >> 10);
        if new >= LIGHT_WEIGHT
            && let Some(Slot::Missing { weight: weight @ 0, .. }) = self.slots.back_mut()
        {
            *weight = u16::try_from(new).unwrap_or(u16::MAX);
            self.weight += usize::from(*weight);
        }
    }

    /// Keeps the memory of a request until its reply comes, if it has taken this slot and that reply is outstanding.
    pub(crate) fn hold_until_filled(&mut self, slot: u32, reservation: RequestReservation) {
        if let Some(Slot::Missing { .. }) = self.slots.get(slot.wrapping_sub(self.first_slot) as usize) {
            self.reservations.push((slot, reservation));
        }
    }

    /// Frees the memory of the request with this slot, if it has any.
    #[inline]
    pub(crate) fn release_memory(&mut self, slot: u32) {
        if !self.reservations.is_empty() {
            self.reservations.retain(|(other, _)| *other != slot);
        }
    }

    /// The arrival and the label of an outstanding request.
    #[inline]
    pub(crate) fn labelled(&self, slot: u32) -> Option<(u64, &RequestLabel)> {
        match *self.slots.get(slot.wrapping_sub(self.first_slot) as usize)? {
            Slot::Missing { arrived_ns, label, .. } => Some((arrived_ns, &self.labels[label?.into()])),
            Slot::Held { .. } => None,
        }
    }

    /// Starts a burst of commands that arrived together. Their replies may share one send.
    pub fn begin_burst(&mut self) {
        self.burst_slot = self.first_slot.wrapping_add(u32::try_from(self.slots.len()).expect("slots are bounded"));
        self.burst_has_direct = false;
    }

    /// True when the replies that are ready and the one that is awaited answer commands that arrived together.
    pub fn is_within_burst(&self) -> bool {
        let into_burst = self.first_slot.wrapping_sub(self.burst_slot).cast_signed();
        self.outstanding > 0 && (into_burst > 0 || into_burst == 0 && self.burst_has_direct)
    }

    /// Lets `write` answer the next command. A ready reply is queued for output. A deferred one gets the slot whose
    /// number `write` was given.
    #[inline]
    pub fn answer(&mut self, write: impl FnOnce(u32, &mut Vec<u8>) -> Reply) -> ReplyKind {
        let ahead = u32::try_from(self.slots.len()).expect("slots are bounded by the session");
        let slot = self.first_slot.wrapping_add(ahead);
        let is_direct = self.slots.is_empty();
        if !is_direct {
            self.maybe_close_gaps();
        }
        let target = if is_direct { &mut self.output } else { &mut self.held };
        let start = target.len();
        if write(slot, target) == Reply::Later {
            target.truncate(start);
            self.defer(false);
            return ReplyKind::Done;
        }
        let bytes = target.len() - start;
        let says = ReplyKind::of(&target[start..]);
        if is_direct {
            self.burst_has_direct = true;
        } else {
            self.held_bytes += bytes;
            self.slots.push_back(Slot::Held { start, bytes });
        }
        says
    }

    /// Adds a reply that is ready.
    pub fn push(&mut self, reply: &[u8]) {
        self.answer(|_, out| {
            out.extend_from_slice(reply);
            Reply::Ready
        });
    }

    /// The output, for a message that overtakes the outstanding replies.
    pub(super) fn output_mut(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Reserves a slot for a deferred reply. [`Replies::fill`] takes its number.
    pub fn reserve(&mut self) -> u32 {
        let mut reserved = 0;
        self.answer(|slot, _| {
            reserved = slot;
            Reply::Later
        });
        reserved
    }

    /// As [`Replies::answer`], for a client that wants no reply. A deferred command still gets a slot, so that later
    /// commands can wait for it.
    pub(crate) fn answer_muted(&mut self, write: impl FnOnce(u32, &mut Vec<u8>) -> Reply) -> ReplyKind {
        let mut unsent = Vec::new();
        if write(self.next_slot(), &mut unsent) == Reply::Ready {
            self.captured.on_muted(&unsent);
            return ReplyKind::of(&unsent);
        }
        self.defer(true);
        ReplyKind::Done
    }

    #[inline]
    fn defer(&mut self, is_muted: bool) {
        self.slots.push_back(Slot::Missing { arrived_ns: self.arrived_ns, is_muted, label: None, weight: 0 });
        self.outstanding += 1;
        self.deferred += 1;
        assert!(self.outstanding <= self.slots.len(), "every reply that is outstanding has its place");
    }

    /// The number of the next slot.
    #[inline]
    pub(crate) fn next_slot(&self) -> u32 {
        // Slots are bounded by the session.
        self.first_slot.wrapping_add(self.slots.len() as u32)
    }

    /// Whether a reply is outstanding before `slot`, a number that [`Replies::next_slot`] returned.
    #[inline]
    pub(crate) fn awaits_before(&self, slot: u32) -> bool {
        (slot.wrapping_sub(self.first_slot).wrapping_sub(1) as usize) < self.slots.len()
    }

    /// Lets `write` fill a reserved slot; `None` if the reply is deferred again. An empty reply means no reply.
    pub fn fill(&mut self, slot: u32, write: impl FnOnce(&mut Vec<u8>) -> Reply) -> Option<ReplyKind> {
        let index = slot.wrapping_sub(self.first_slot) as usize;
        assert!(index < self.slots.len(), "a slot leaves only after it was filled");
        let Slot::Missing { arrived_ns, is_muted, label, weight } = self.slots[index] else {
            panic!("a slot is filled once")
        };
        if index > 0 {
            self.maybe_close_gaps();
        }
        let target = if index == 0 { &mut self.output } else { &mut self.held };
        let start = target.len();
        if write(target) == Reply::Later {
            target.truncate(start);
            return None;
        }
        let says = ReplyKind::of(&target[start..]);
        if is_muted {
            self.captured.on_muted(&target[start..]);
            target.truncate(start);
        }
        let bytes = target.len() - start;
        assert!(self.outstanding > 0, "a slot that is filled was outstanding");
        self.outstanding -= 1;
        self.weight -= usize::from(weight);
        self.release_memory(slot);
        self.last_bytes = bytes;
        self.completed.add(arrived_ns, 1);
        if let Some(label) = label {
            self.labels.remove(label.into());
        }
        if index > 0 {
            self.held_bytes += bytes;
            self.slots[index] = Slot::Held { start, bytes };
            return Some(says);
        }
        self.leave();
        while let Some(&Slot::Held { start, bytes }) = self.slots.front() {
            self.output.extend_from_slice(&self.held[start..start + bytes]);
            self.held_bytes -= bytes;
            self.leave();
        }
        if self.slots.is_empty() {
            assert_eq!(self.held_bytes, 0, "held bytes belong to slots");
            self.held.clear();
        }
        Some(says)
    }

    /// Fills a reserved slot with a complete reply.
    pub fn fill_with(&mut self, slot: u32, reply: &[u8]) -> ReplyKind {
        let filled = self.fill(slot, |out| {
            out.extend_from_slice(reply);
            Reply::Ready
        });
        filled.expect("the reply is ready")
    }

    /// Removes the front slot, whose reply has moved to the output.
    fn leave(&mut self) {
        assert!(!self.slots.is_empty(), "a sent reply had a slot");
        self.slots.pop_front();
        self.first_slot = self.first_slot.wrapping_add(1);
    }

    fn maybe_close_gaps(&mut self) {
        if self.held.len() > HELD_SLACK_BYTES + 2 * self.held_bytes {
            self.close_gaps();
        }
    }

    fn close_gaps(&mut self) {
        let mut packed = Vec::with_capacity(2 * self.held_bytes);
        for slot in &mut self.slots {
            if let Slot::Held { start, bytes } = slot {
                let from = std::mem::replace(start, packed.len());
                packed.extend_from_slice(&self.held[from..from + *bytes]);
            }
        }
        assert_eq!(packed.len(), self.held_bytes, "every byte that is held belongs to a slot");
        self.held = packed;
    }

    /// Whether all replies before this slot have moved to the output.
    pub fn is_next(&self, slot: u32) -> bool {
        slot == self.first_slot
    }

    /// Replies that are not ready.
    pub fn outstanding(&self) -> usize {
        self.outstanding
    }

    /// Bytes of replies that wait here, for the client's output limit.
    pub fn bytes(&self) -> usize {
        self.output.len() + self.held_bytes
    }

    /// Bytes that the client has not read.
    pub fn unread_bytes(&self) -> usize {
        self.sending_bytes + self.bytes()
    }

    /// Whether the outstanding requests are too many or too heavy, or their replies too large if they resemble the last one.
    #[inline]
    pub(super) fn expects_too_much(&self) -> bool {
        self.outstanding > 1
            && (self.outstanding >= limits::SESSION_OUTSTANDING_MAX
                || self.weight > limits::SESSION_WEIGHT_MAX.into()
                || self.held_bytes + self.outstanding * self.last_bytes > EXPECTED_BYTES_MAX)
    }

    /// Bytes of the replies that wait for earlier ones.
    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(super) fn sending_bytes(&self) -> usize {
        self.sending_bytes
    }

    /// True when there is something to send.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Drops the output of a client that is gone. Late replies still find their slots.
    pub fn drop_output(&mut self) {
        self.output = Vec::new();
    }

    /// Takes the output for a send, and leaves the empty `spare` in its place. [`Replies::sent`] follows.
    pub fn take_output(&mut self, spare: Vec<u8>) -> Vec<u8> {
        assert!(spare.is_empty(), "replies are not mixed with what another client was sent");
        assert_eq!(self.sending_bytes, 0, "one send is in flight at a time");
        self.sending_bytes = self.output.len();
        if self.slots.is_empty() && self.held.capacity() > HELD_SLACK_BYTES {
            self.held = Vec::new();
        }
        if self.slots.is_empty() && self.labels.capacity() * size_of::<RequestLabel>() > HELD_SLACK_BYTES {
            self.labels = slab::Slab::new();
        }
        std::mem::replace(&mut self.output, spare)
    }

    /// Records that `bytes` of the taken output have been sent. The rest follows.
    pub(crate) fn sent_part(&mut self, bytes: usize) {
        assert!(bytes < self.sending_bytes, "a part is less than the whole");
        self.sending_bytes -= bytes;
    }

    /// Records the completion of the last send.
    pub fn sent(&mut self) {
        self.sending_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::{Replies, Reply, ReplyKind};

    fn output(replies: &mut Replies) -> String {
        let output = replies.take_output(Vec::new());
        replies.sent();
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn ready_replies_go_straight_out() {
        let mut replies = Replies::default();
        replies.push(b"a");
        replies.push(b"b");
        assert_eq!(output(&mut replies), "ab");
        assert_eq!(replies.outstanding(), 0);
    }

    #[test]
    fn every_order_of_three_late_replies_keeps_the_commands_order() {
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut replies = Replies::default();
            let slots = [replies.reserve(), replies.reserve(), replies.reserve()];
            replies.push(b"d");
            assert!(!replies.has_output());
            for index in order {
                replies.fill_with(slots[index], &[b'a' + u8::try_from(index).unwrap()]);
            }
            assert_eq!(output(&mut replies), "abcd");
            assert!(replies.slots.is_empty());
            assert_eq!(replies.bytes(), 0);
        }
    }

    #[test]
    fn a_reply_that_comes_later_leaves_nothing_behind() {
        let mut replies = Replies::default();
        let half = |out: &mut Vec<u8>| {
            out.extend_from_slice(b"half");
            Reply::Later
        };
        let mut slots = [0; 2];
        for slot in &mut slots {
            replies.answer(|number, out| {
                *slot = number;
                half(out)
            });
        }
        for slot in slots {
            assert_eq!(replies.fill(slot, half), None);
        }
        assert_eq!(replies.outstanding(), 2);
        assert_eq!(replies.fill_with(slots[1], b"-INDOUBT x"), ReplyKind::InDoubt);
        assert_eq!(replies.fill_with(slots[0], b"-ERR x"), ReplyKind::Error);
        assert_eq!(output(&mut replies), "-ERR x-INDOUBT x");
    }

    #[test]
    fn gaps_are_closed_while_replies_keep_coming() {
        let mut replies = Replies::default();
        let reply = vec![b'x'; 1000];
        let mut before = replies.reserve();
        for _ in 0..5000 {
            // A reply is held behind an outstanding one, and the slots are never all gone.
            let (outstanding, held) = (replies.reserve(), replies.reserve());
            replies.fill_with(held, &reply);
            replies.fill_with(before, &reply);
            before = outstanding;
            assert!(replies.held.len() <= super::HELD_SLACK_BYTES + 3 * replies.held_bytes + 1000);
        }
        replies.fill_with(before, &reply);
        assert_eq!(output(&mut replies).len(), 10_001 * 1000);
        assert_eq!((replies.held_bytes, replies.held.len()), (0, 0));
    }

    #[test]
    fn slot_numbers_wrap() {
        let mut replies = Replies { first_slot: u32::MAX, ..Replies::default() };
        let slots = [replies.reserve(), replies.reserve()];
        assert_eq!(slots, [u32::MAX, 0]);
        replies.fill_with(slots[1], b"b");
        replies.fill_with(slots[0], b"a");
        assert_eq!(output(&mut replies), "ab");
    }

    #[test]
    #[should_panic(expected = "filled once")]
    fn a_slot_is_not_filled_twice() {
        let mut replies = Replies::default();
        replies.reserve();
        let second = replies.reserve();
        replies.fill_with(second, b"x");
        replies.fill_with(second, b"y");
    }

    #[test]
    fn only_replies_to_what_arrived_together_wait_for_each_other() {
        let mut replies = Replies::default();
        replies.begin_burst();
        let (a, b) = (replies.reserve(), replies.reserve());
        assert!(!replies.is_within_burst(), "nothing of it is ready");
        replies.fill_with(a, b"a");
        assert!(replies.is_within_burst());
        replies.begin_burst();
        let c = replies.reserve();
        assert!(!replies.is_within_burst(), "b came before c");
        replies.fill_with(b, b"b");
        assert!(!replies.is_within_burst(), "c came alone");
        replies.fill_with(c, b"c");
        replies.begin_burst();
        replies.push(b"d");
        let e = replies.reserve();
        assert!(replies.is_within_burst(), "d needed no slot, e does");
        replies.fill_with(e, b"e");
        assert!(!replies.is_within_burst(), "nothing is awaited");
        assert_eq!(output(&mut replies), "abcde");
    }
}
