//! Scatter-gather: a command is split into one part per key or per core, and the parts' replies are combined into one.
//!
//! Invariant: a gather ends when its last part has replied. If any part failed, the reply is the worst error. A
//! possible write is never hidden behind a refusal, after which a client might resend the whole command.

use annulus_net::resp::{Protocol, reader, writer};

use super::Routing;
use crate::commands::failures::says_nothing_done;
use crate::commands::range;
use crate::commands::table::Gather as Kind;
use crate::limits;
use crate::shard::clients::replies::ReplyKind;
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyBytes, ReplyTo};
use crate::shard::slab::Slab;

const TOO_LARGE: &[u8] = b"-ERR the values of these keys do not fit into memory-limit: name fewer keys\r\n";
/// The error of a command that wrote some keys and was refused for others. The reason is appended.
const HALF_DONE: &[u8] =
    b"-INDOUBT some keys of this command were written, others were refused: read before retrying. Refused with: ";
/// The buffer for the values of an MGET is larger than they are by this share.
const SPARE_SHARE: usize = 16;

/// One command in parts.
#[derive(Debug)]
pub struct Gather {
    kind: Kind,
    to: ReplyTo,
    protocol: Protocol,
    parts: Vec<Option<ReplyBytes>>,
    missing: usize,
    /// The part at which a choice among the parts begins.
    first: usize,
    /// A prefix of the combined reply.
    head: Vec<u8>,
    /// Whether the parts write.
    writes: bool,
    /// The bytes of the replies so far. Beyond `bytes_max` the command has failed.
    bytes: usize,
    bytes_max: usize,
    /// An estimate of all replies, if they are large.
    expected_bytes: usize,
}

/// A core's gathers in flight.
#[derive(Default)]
pub(in crate::shard) struct Gathers {
    pending: Slab<Gather>,
    /// The sum of their estimated sizes.
    expected_bytes: usize,
}

impl Gathers {
    /// Adds a gather, and returns its index.
    #[inline]
    pub(in crate::shard) fn insert(&mut self, gather: Gather) -> u32 {
        self.pending.insert(gather)
    }

    /// See [`Gather::put_before`].
    pub(super) fn put_before(&mut self, gather: u32, head: &[u8]) {
        self.pending.get_mut(gather).put_before(head);
    }

    /// See [`Gather::limit_to`].
    pub(in crate::shard) fn limit_to(&mut self, gather: u32, bytes: usize) {
        self.pending.get_mut(gather).limit_to(bytes);
    }

    /// Whether a gather has failed because of that limit.
    pub(in crate::shard) fn is_too_large(&self, gather: u32) -> bool {
        let gather = self.pending.get(gather);
        gather.bytes > gather.bytes_max
    }

    /// Notes that the replies of a gather will be large.
    pub(super) fn expect_bytes(&mut self, gather: u32, bytes: usize) {
        self.pending.get_mut(gather).expected_bytes = bytes;
        self.expected_bytes += bytes;
    }

    /// Whether a further MGET of many keys may begin. Its cores answer at different times, and the early parts hold memory.
    #[inline]
    pub(super) fn has_room(&self, core: &Core) -> bool {
        self.expected_bytes == 0
            || self.expected_bytes < core.node.memory_budget.capacity() / 4 / usize::from(core.map.cores())
    }

    /// The memory of the replies that they hold.
    pub(in crate::shard) fn held_bytes(&self) -> usize {
        self.pending.values().map(|gather| gather.bytes.min(gather.bytes_max)).sum()
    }

    #[cfg(test)]
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}

impl Routing {
    /// Fills in a part of a gather. After the last part, removes the gather and returns it.
    #[inline(always)]
    pub fn fill(&mut self, gather: u32, part: u32, reply: &[u8]) -> Option<Gather> {
        let pending = self.gathers.pending.get_mut(gather);
        if !pending.fill(part, reply) {
            return None;
        }
        self.gathers.expected_bytes -= pending.expected_bytes;
        Some(self.gathers.pending.remove(gather))
    }
}

impl Gather {
    /// A gather of `parts` parts, none of which has answered.
    pub fn new(kind: Kind, (to, protocol): (ReplyTo, Protocol), (parts, writes): (usize, bool), random: u64) -> Self {
        assert!(parts > 0, "a command has a part");
        let first = usize::try_from(random % parts as u64).expect("less than parts");
        let head = Vec::new();
        Self {
            kind,
            to,
            protocol,
            parts: vec![None; parts],
            missing: parts,
            first,
            head,
            writes,
            bytes: 0,
            bytes_max: usize::MAX,
            expected_bytes: 0,
        }
    }

    /// Replaces the replies beyond so many bytes with an error. The parts must only read.
    pub(super) fn limit_to(&mut self, bytes: usize) {
        self.bytes_max = bytes;
    }

    /// Prepends the start of a larger reply to the gathered one, such as a map's header and its first values.
    pub fn put_before(&mut self, head: &[u8]) {
        assert_eq!(self.missing, self.parts.len(), "the beginning is known before a part has answered");
        self.head.extend_from_slice(head);
    }

    /// Takes a part's reply; true when it was the last.
    pub fn fill(&mut self, part: u32, reply: &[u8]) -> bool {
        // MGET replies null for a key that holds no string.
        let is_no_string = self.kind == Kind::Positions && reply.starts_with(b"-WRONGTYPE ");
        let null: &[u8] = if self.protocol == Protocol::Resp3 { b"_\r\n" } else { b"$-1\r\n" };
        self.bytes += reply.len();
        let reply = if is_no_string {
            null
        } else if self.bytes > self.bytes_max {
            TOO_LARGE
        } else {
            reply
        };
        let place = &mut self.parts[part as usize];
        assert!(place.is_none(), "a part answers once");
        assert!(self.missing > 0, "a part that had not answered was missing");
        *place = Some(ReplyBytes::from_slice(reply));
        self.missing -= 1;
        self.missing == 0
    }

    /// Where the whole reply goes.
    pub fn to(&self) -> ReplyTo {
        self.to
    }

    /// The RESP version of its replies.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// The parts' replies, each as it came.
    pub fn into_parts(self) -> Vec<ReplyBytes> {
        self.parts.into_iter().map(|part| part.expect("every part has answered")).collect()
    }

    /// Appends the error of the whole command, if a part has failed.
    fn write_worst(&self, out: &mut Vec<u8>) -> bool {
        let parts = || self.parts.iter().flatten().map(|part| &part[..]);
        let failed = || parts().filter(|part| part.first() == Some(&b'-'));
        let Some(first) = failed().next() else { return false };
        if let Some(doubt) = failed().find(|error| ReplyKind::of(error) == ReplyKind::InDoubt) {
            out.extend_from_slice(doubt);
            return true;
        }
        // A permanent error is more informative than a transient one.
        let error = failed().find(|error| !says_nothing_done(error)).unwrap_or(first);
        if self.writes && failed().count() < self.parts.len() {
            out.extend_from_slice(HALF_DONE);
            out.extend_from_slice(&error[1..]);
        } else {
            out.extend_from_slice(error);
        }
        true
    }

    /// Writes the whole reply.
    pub fn finish(&self, out: &mut Vec<u8>) {
        assert_eq!(self.missing, 0, "every part has answered");
        let parts = || self.parts.iter().map(|part| part.as_deref().expect("every part has answered"));
        if self.write_worst(out) {
            return;
        }
        out.extend_from_slice(&self.head);
        match self.kind {
            Kind::Sum => {
                // Another node may reply with any number, so the sum saturates.
                let counts = parts().map(|part| reader::read_integer(part).unwrap_or(0));
                writer::integer(out, counts.fold(0, i64::saturating_add));
            }
            Kind::AllOk => writer::simple(out, "OK"),
            Kind::Positions => {
                writer::array_header(out, self.parts.len());
                // Without room to spare, the next short reply would double a long buffer.
                out.reserve(self.bytes + self.bytes / SPARE_SHARE);
                parts().for_each(|part| out.extend_from_slice(part));
            }
            Kind::Concat => {
                let items = || parts().filter_map(reader::array_items).flatten();
                writer::array_header(out, items().count());
                items().for_each(|item| out.extend_from_slice(item));
            }
            Kind::AnyKey | Kind::AnyOr(_) => {
                // Start at a random part, or RANDOMKEY would return only the first core's keys.
                let order = parts().cycle().skip(self.first).take(self.parts.len());
                match (order.into_iter().find(|part| !is_null(part)), self.kind) {
                    (Some(part), _) => out.extend_from_slice(part),
                    (None, Kind::AnyOr(error)) => writer::error(out, error),
                    (None, _) => writer::null(out, self.protocol),
                }
            }
            Kind::Newest(most) => {
                let mut items: Vec<&[u8]> = parts().filter_map(reader::array_items).flatten().collect();
                items.sort_by_key(|item| std::cmp::Reverse(leading_integer(item)));
                items.truncate(most as usize);
                writer::array_header(out, items.len());
                items.iter().for_each(|item| out.extend_from_slice(item));
            }
            Kind::Sorted { count, is_reverse } => write_sorted(parts(), count as usize, is_reverse, out),
            Kind::Text => {
                let mut text = Vec::new();
                parts().for_each(|part| text.extend_from_slice(reader::read_bulk(part).unwrap_or_default()));
                writer::bulk(out, &text);
            }
        }
    }
}

/// Combines the replies of parts that have written nothing.
pub(super) fn combine_reads(kind: Kind, replies: Vec<ReplyBytes>) -> Vec<u8> {
    combine(kind, replies, false)
}

/// Combines the replies of parts that write. If only some of them were refused, the command is in doubt.
pub(super) fn combine_writes(kind: Kind, replies: Vec<ReplyBytes>) -> Vec<u8> {
    combine(kind, replies, true)
}

fn combine(kind: Kind, replies: Vec<ReplyBytes>, writes: bool) -> Vec<u8> {
    let mut gather = Gather::new(kind, (ReplyTo::Nobody, Protocol::Resp2), (replies.len(), writes), 0);
    gather.parts = replies.into_iter().map(Some).collect();
    gather.missing = 0;
    let mut out = Vec::new();
    gather.finish(&mut out);
    out
}

/// Writes the first `count` keys of sorted arrays.
pub(super) fn write_sorted<'a>(
    parts: impl Iterator<Item = &'a [u8]>,
    count: usize,
    is_reverse: bool,
    out: &mut Vec<u8>,
) {
    let mut keys: Vec<&[u8]> = parts.filter_map(reader::array_items).flatten().filter_map(reader::read_bulk).collect();
    // The stable sort merges runs that are sorted already.
    keys.sort_by(|one, other| if is_reverse { other.cmp(one) } else { one.cmp(other) });
    keys.truncate(count);
    let bytes: usize = keys.iter().map(|key| key.len()).sum();
    if keys.len() > limits::RANGE_KEYS_MAX as usize || bytes > limits::RANGE_BYTES_MAX {
        return writer::error(out, range::TOO_LONG);
    }
    writer::array_header(out, keys.len());
    keys.iter().for_each(|key| writer::bulk(out, key));
}

/// The integer at the start of an array.
fn leading_integer(array: &[u8]) -> i64 {
    reader::array_items(array).and_then(|mut items| items.next()).and_then(reader::read_integer).unwrap_or(0)
}

fn is_null(reply: &[u8]) -> bool {
    reply.starts_with(b"_") || reply.starts_with(b"$-1") || reply.starts_with(b"*-1")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gathered(kind: Kind, replies: &[&[u8]]) -> String {
        let mut gather = Gather::new(kind, (ReplyTo::Nobody, Protocol::Resp2), (replies.len(), true), 1);
        // In any order: the last one first.
        for (part, reply) in replies.iter().enumerate().rev() {
            assert_eq!(gather.fill(u32::try_from(part).unwrap(), reply), part == 0);
        }
        let mut out = Vec::new();
        gather.finish(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn parts_become_one_reply() {
        assert_eq!(gathered(Kind::Sum, &[b":2\r\n", b":40\r\n"]), ":42\r\n");
        let most = b":9223372036854775807\r\n";
        assert_eq!(gathered(Kind::Sum, &[most, b":1\r\n", most]).as_bytes(), most);
        assert_eq!(gathered(Kind::AllOk, &[b"+OK\r\n", b"+OK\r\n"]), "+OK\r\n");
        assert_eq!(gathered(Kind::Positions, &[b"$1\r\na\r\n", b"$-1\r\n"]), "*2\r\n$1\r\na\r\n$-1\r\n");
        assert_eq!(gathered(Kind::Concat, &[b"*1\r\n$1\r\na\r\n", b"*0\r\n"]), "*1\r\n$1\r\na\r\n");
        assert_eq!(gathered(Kind::Text, &[b"$2\r\nx\n\r\n", b"$2\r\ny\n\r\n"]), "$4\r\nx\ny\n\r\n");
    }

    #[test]
    fn one_error_tells_the_worst() {
        let (ok, none, doubt, full): (&[u8], &[u8], &[u8], &[u8]) =
            (b"+OK\r\n", b"-NOQUORUM a\r\n", b"-INDOUBT b\r\n", b"-OOM c\r\n");
        assert_eq!(gathered(Kind::AllOk, &[none, ok, doubt]).as_bytes(), doubt, "it may be written");
        for refusal in [none, full] {
            let told = gathered(Kind::AllOk, &[ok, refusal]);
            let why = told.strip_prefix(std::str::from_utf8(HALF_DONE).unwrap()).expect("a repeat would write again");
            assert_eq!(why.as_bytes(), &refusal[1..]);
        }
        assert_eq!(gathered(Kind::AllOk, &[none, none]).as_bytes(), none);
        assert_eq!(gathered(Kind::AllOk, &[none, full]).as_bytes(), full);
        let mut read = Gather::new(Kind::Positions, (ReplyTo::Nobody, Protocol::Resp2), (2, false), 0);
        assert!(!read.fill(0, b":1\r\n") && read.fill(1, none));
        let mut out = Vec::new();
        read.finish(&mut out);
        assert_eq!(out, none, "nothing was changed by a read");
    }

    #[test]
    fn one_of_several_is_chosen() {
        let (null, a, b): (&[u8], &[u8], &[u8]) = (b"$-1\r\n", b"$1\r\na\r\n", b"$1\r\nb\r\n");
        assert_eq!(gathered(Kind::AnyKey, &[a, b]), "$1\r\nb\r\n");
        assert_eq!(gathered(Kind::AnyKey, &[a, null]), "$1\r\na\r\n");
        assert_eq!(gathered(Kind::AnyKey, &[null, null]), "$-1\r\n");
        assert_eq!(gathered(Kind::AnyOr("ERR none"), &[null, null]), "-ERR none\r\n");
    }

    #[test]
    fn a_head_comes_before_what_is_gathered_but_not_before_an_error() {
        let whole = |second: &[u8]| {
            let mut gather = Gather::new(Kind::Positions, (ReplyTo::Nobody, Protocol::Resp3), (2, false), 0);
            gather.put_before(b"%1\r\n+all\r\n");
            assert!(!gather.fill(0, b":1\r\n") && gather.fill(1, second));
            let mut out = Vec::new();
            gather.finish(&mut out);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(whole(b":2\r\n"), "%1\r\n+all\r\n*2\r\n:1\r\n:2\r\n");
        assert_eq!(whole(b"-ERR no\r\n"), "-ERR no\r\n");
    }

    #[test]
    fn the_newest_of_all_cores_are_kept() {
        let parts: [&[u8]; 2] = [b"*2\r\n*1\r\n:7\r\n*1\r\n:1\r\n", b"*1\r\n*1\r\n:5\r\n"];
        assert_eq!(gathered(Kind::Newest(2), &parts), "*2\r\n*1\r\n:7\r\n*1\r\n:5\r\n");
    }
}
