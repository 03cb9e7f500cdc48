//! The replies to the parts of a command that run on other cores. Another node's reply is checked, because that node may run
//! another version or have a bug.

use annulus_net::resp::reader::{array_items, read_bulk, read_integer, reply_end};

use crate::node::view::coverage::{CursorForm, Position};

/// Appends a message for `Channel::Reply`.
pub fn encode_reply(out: &mut Vec<u8>, token: u64, reply: &[u8]) {
    out.extend_from_slice(&token.to_le_bytes());
    out.extend_from_slice(reply);
}

/// Splits a message into token and reply; `None` if it is malformed. The reply is not validated.
pub fn decode_reply(message: &[u8]) -> Option<(u64, &[u8])> {
    let (token, reply) = message.split_first_chunk()?;
    Some((u64::from_le_bytes(*token), reply))
}

/// The expected kind of a reply, unless it is an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// A number of keys.
    Count,
    /// Keys.
    Keys,
    /// A string, or null.
    Key,
    /// The result of a SCAN step.
    Step {
        /// Where it began.
        from: Position,
        /// Where it ends at the latest.
        end: u32,
    },
}

impl Expected {
    /// Whether a reply is one whole value, and of the right kind.
    pub fn accepts(self, reply: &[u8]) -> bool {
        if reply_end(reply, reply.len()) != Ok(Some(reply.len())) {
            return false;
        }
        match (self, reply[0]) {
            (_, b'-') => true,
            (Self::Count, _) => read_integer(reply).is_some_and(|count| count >= 0),
            (Self::Keys, b'*') => {
                array_items(reply).is_some_and(|mut items| items.all(|item| read_bulk(item).is_some()))
            }
            (Self::Key, _) => read_bulk(reply).is_some() || matches!(reply, b"_\r\n" | b"$-1\r\n"),
            (Self::Step { from, end }, b'*') => read_step(reply, from, end, CursorForm::Peer).is_some(),
            _ => false,
        }
    }
}

/// One core's result for a SCAN on the base port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepReply<'a> {
    /// The new position of the walk, which is past the old one.
    pub reached: Position,
    /// Number of keys.
    pub found: usize,
    /// The keys, RESP.
    pub keys: &'a [u8],
}

/// Parses the reply to a SCAN step that ends before the partition `end`; `None` for anything else, such as an error.
pub fn read_step(reply: &[u8], from: Position, end: u32, form: CursorForm) -> Option<StepReply<'_>> {
    let mut parts = array_items(reply)?;
    let (Some(cursor), Some(keys), None) = (parts.next(), parts.next(), parts.next()) else { return None };
    let cursor = std::str::from_utf8(read_bulk(cursor)?).ok()?.parse::<u64>().ok()?;
    let reached = if cursor == 0 { Position::at(end) } else { Position::from_cursor(cursor, end, form)? };
    if reached <= from {
        return None;
    }
    let found = array_items(keys)?.map(|key| read_bulk(key).map(|_| key.len())).collect::<Option<Vec<usize>>>()?;
    let keys = &keys[keys.len() - found.iter().sum::<usize>()..];
    Some(StepReply { reached, found: found.len(), keys })
}
