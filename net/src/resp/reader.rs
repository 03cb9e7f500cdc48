//! A minimal reply parser, for clients and for a core that merges other cores' replies: it finds a reply's end, integer
//! value or elements. RESP3's streamed replies of unknown length count as malformed.
//!
//! Invariant: no recursion; work and memory are bounded by the input size.

use std::io::{self, BufRead, ErrorKind};

use super::number::decimal;

#[cfg(test)]
mod tests;

/// Maximum nesting depth of aggregates.
pub const NESTING_MAX: usize = 32;
/// How much of a stream's buffer [`read_reply`] examines first.
const FIRST_PIECE_BYTES: usize = 256;

/// The reason why the input is not a valid reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// Not RESP2 or RESP3.
    #[error("malformed reply at byte {at}")]
    Malformed {
        /// Offset of the malformed element.
        at: usize,
    },
    /// The headers announce more bytes than the caller's limit.
    #[error("the reply is larger than {limit} bytes")]
    TooLarge {
        /// The caller's limit.
        limit: usize,
    },
    /// Nested deeper than [`NESTING_MAX`].
    #[error("the reply is nested deeper than {NESTING_MAX}")]
    TooDeep,
}

/// Returns the length of the first reply in `bytes`, including leading attributes; `None` while it is incomplete. A
/// reply that announces more than `limit` bytes is rejected at once. Each call rescans from the start, so it suits
/// replies that arrive in few pieces.
pub fn reply_end(bytes: &[u8], limit: usize) -> Result<Option<usize>, ReplyError> {
    Scanner::new().resume(bytes, limit)
}

/// Reads the bytes of one reply from a blocking stream, and consumes nothing after them. Each element is scanned once.
///
/// A [`ReplyError`] is wrapped in an error of kind `InvalidData`. It also results when `line_limit` bytes of a line have
/// arrived without its end. After any error, the stream is no longer at the start of a reply.
pub fn read_reply(input: &mut impl BufRead, limit: usize, line_limit: usize) -> io::Result<Vec<u8>> {
    let invalid = |error| io::Error::new(ErrorKind::InvalidData, error);
    let mut scanner = Scanner::new();
    let mut reply = Vec::new();
    loop {
        let piece = match input.fill_buf() {
            Ok([]) => return Err(io::Error::new(ErrorKind::UnexpectedEof, "it closed the connection")),
            Ok(piece) => piece,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        // The buffer may hold many short replies. Doubling avoids copying all of them for each.
        let before = reply.len();
        reply.extend_from_slice(&piece[..piece.len().min(before.max(FIRST_PIECE_BYTES))]);
        if let Some(end) = scanner.resume(&reply, limit).map_err(invalid)? {
            input.consume(end - before);
            reply.truncate(end);
            return Ok(reply);
        }
        input.consume(reply.len() - before);
        if reply[scanner.at..].get(..line_limit).is_some_and(|line| !line.contains(&b'\r')) {
            return Err(invalid(ReplyError::Malformed { at: scanner.at }));
        }
    }
}

/// The state of a search for the end of one reply.
struct Scanner {
    /// Remaining elements of each enclosing aggregate; level 0 is the reply itself.
    missing: [usize; NESTING_MAX + 1],
    level: usize,
    /// The offset of the first incomplete element.
    at: usize,
}

impl Scanner {
    #[inline(always)]
    fn new() -> Self {
        let mut scanner = Self { missing: [0; NESTING_MAX + 1], level: 0, at: 0 };
        scanner.missing[0] = 1;
        scanner
    }

    /// `bytes` begins with the bytes of the last call.
    #[inline(always)]
    fn resume(&mut self, bytes: &[u8], limit: usize) -> Result<Option<usize>, ReplyError> {
        loop {
            let Some(element) = element(bytes, self.at, limit)? else {
                return Ok(None);
            };
            self.at = element.next;
            if self.at > limit {
                return Err(ReplyError::TooLarge { limit });
            }
            if !element.is_attribute {
                self.missing[self.level] -= 1;
            }
            if element.children > 0 {
                // An element is at least its type byte and CR LF.
                if element.children > (limit - self.at) / 3 {
                    return Err(ReplyError::TooLarge { limit });
                }
                self.level += 1;
                *self.missing.get_mut(self.level).ok_or(ReplyError::TooDeep)? = element.children;
            }
            while self.missing[self.level] == 0 {
                if self.level == 0 {
                    return Ok(Some(self.at));
                }
                self.level -= 1;
            }
        }
    }
}

/// Parses `reply` as exactly one integer reply.
pub fn read_integer(reply: &[u8]) -> Option<i64> {
    decimal(reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?)
}

/// Parses `reply` as exactly one bulk string; `None` also for a null.
pub fn read_bulk(reply: &[u8]) -> Option<&[u8]> {
    if reply.first() != Some(&b'$') {
        return None;
    }
    let element = element(reply, 0, usize::MAX).ok()??;
    (element.next == reply.len()).then_some(element.body).flatten()
}

/// Parses `reply` as exactly one error reply, and returns its text including the prefix.
pub fn read_error(reply: &[u8]) -> Option<&[u8]> {
    let kind = *reply.first().filter(|kind| matches!(kind, b'-' | b'!'))?;
    let element = element(reply, 0, usize::MAX).ok()?.filter(|element| element.next == reply.len())?;
    if kind == b'-' { Some(&reply[1..reply.len() - 2]) } else { element.body }
}

/// Iterates over the elements of an array, set, push or map (keys and values alternate). `None` unless `reply` is
/// exactly one such reply, without attributes.
pub fn array_items(reply: &[u8]) -> Option<Items<'_>> {
    if !matches!(reply.first()?, b'*' | b'~' | b'>' | b'%') {
        return None;
    }
    if reply_end(reply, reply.len()) != Ok(Some(reply.len())) {
        return None;
    }
    let header = element(reply, 0, reply.len()).ok()??;
    if header.is_null {
        return None;
    }
    Some(Items { rest: &reply[header.next..], count: header.children })
}

/// Iterator of [`array_items`]: each item is the raw bytes of one element, attributes before it included.
#[derive(Debug, Clone)]
pub struct Items<'a> {
    rest: &'a [u8],
    count: usize,
}

impl<'a> Iterator for Items<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        if self.count == 0 {
            return None;
        }
        let end = reply_end(self.rest, self.rest.len());
        let end = end.ok().flatten().expect("array_items has checked every element");
        let (item, rest) = self.rest.split_at(end);
        self.rest = rest;
        self.count -= 1;
        Some(item)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count, Some(self.count))
    }
}

impl ExactSizeIterator for Items<'_> {}

/// One header, with its body if it has one.
struct Element<'a> {
    next: usize,
    children: usize,
    body: Option<&'a [u8]>,
    is_attribute: bool,
    is_null: bool,
}

/// Reads the header, and the body, at `at`; `None` while they are incomplete.
fn element(bytes: &[u8], at: usize, limit: usize) -> Result<Option<Element<'_>>, ReplyError> {
    let malformed = ReplyError::Malformed { at };
    let Some(&kind) = bytes.get(at) else { return Ok(None) };
    if !b"+-:$*_,#!=(%~>|".contains(&kind) {
        return Err(malformed);
    }
    let Some(length) = bytes[at + 1..].iter().position(|byte| *byte == b'\r') else {
        return if bytes.len() > limit { Err(ReplyError::TooLarge { limit }) } else { Ok(None) };
    };
    let line = &bytes[at + 1..at + 1 + length];
    let next = at + length + 3;
    match bytes.get(next - 1) {
        None => return Ok(None),
        Some(b'\n') => {}
        Some(_) => return Err(malformed),
    }
    let plain = Element { next, children: 0, body: None, is_attribute: false, is_null: false };
    let counted = matches!(kind, b'$' | b'*' | b'!' | b'=' | b'%' | b'~' | b'>' | b'|');
    if !counted {
        return if is_scalar(kind, line) { Ok(Some(plain)) } else { Err(malformed) };
    }
    let count = match decimal(line).map(usize::try_from) {
        Some(Ok(count)) => count,
        Some(Err(_)) if line == b"-1" && matches!(kind, b'$' | b'*') => {
            return Ok(Some(Element { is_null: true, ..plain }));
        }
        _ => return Err(malformed),
    };
    if count > limit {
        return Err(ReplyError::TooLarge { limit });
    }
    match kind {
        b'*' | b'~' | b'>' => Ok(Some(Element { children: count, ..plain })),
        b'%' => Ok(Some(Element { children: count.saturating_mul(2), ..plain })),
        b'|' => Ok(Some(Element { children: count.saturating_mul(2), is_attribute: true, ..plain })),
        _ => with_body(bytes, plain, count, limit).map_err(|error| error.unwrap_or(malformed)),
    }
}

/// Completes a header with its body of `count` bytes and CR LF. The error is `None` when malformed.
fn with_body<'a>(
    bytes: &'a [u8],
    header: Element<'a>,
    count: usize,
    limit: usize,
) -> Result<Option<Element<'a>>, Option<ReplyError>> {
    let end = header.next.saturating_add(count);
    let next = end.saturating_add(2);
    if next > limit {
        return Err(Some(ReplyError::TooLarge { limit }));
    }
    match bytes.get(end..next) {
        None => Ok(None),
        Some(b"\r\n") => Ok(Some(Element { next, body: Some(&bytes[header.next..end]), ..header })),
        Some(_) => Err(None),
    }
}

fn is_scalar(kind: u8, line: &[u8]) -> bool {
    match kind {
        b'_' => line.is_empty(),
        b'#' => line == b"t" || line == b"f",
        b':' => decimal(line).is_some(),
        _ => true,
    }
}
