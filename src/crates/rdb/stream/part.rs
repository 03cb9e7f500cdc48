//! Some items of a stream, for which RDB has no form. Backups store this encoding, so it must never change.
//!
//! ```text
//! part   0xEE │ item*                                      no DUMP payload begins with this byte
//! item   h │ last id │ highest deleted id │ entries added
//!        e │ id │ n │ (field │ value)*n
//!        g │ group │ last delivered id │ entries read
//!        c │ group │ consumer │ seen │ active
//!        p │ group │ id │ consumer │ delivered │ deliveries
//! ```
//!
//! A number is an RDB length, with 2^64 - 1 for none. An id is two numbers, and a string a number and so many bytes.

use std::io;

use super::decode::{self, unless_negative};
use super::encode::{self, NONE};
use super::{Consumer, Header, Item, Pending};
use crate::encode::{length, string};
use crate::error::Fault;
use crate::input::Input;

const MARKER: u8 = 0xEE;
/// Bounds the memory of a decoded part: the words of its entries, where each item counts as some more.
const WORDS_MAX: u64 = 1 << 22;
const WORDS_PER_ITEM: u64 = 4;

/// Tells a part from a DUMP payload.
pub fn is_part(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARKER)
}

/// Encodes any number of items.
pub fn encode_part(items: impl IntoIterator<Item = Item>) -> Vec<u8> {
    let mut part = vec![MARKER];
    for item in items {
        write_item(&mut part, &item).expect("a Vec accepts every write");
    }
    part
}

/// Decodes a part, which may be a client's. `None` if it is malformed, or has millions of words.
pub fn decode_part(part: &[u8]) -> Option<Vec<Item>> {
    let mut input = Input::new(part.strip_prefix(&[MARKER])?);
    let (mut items, mut words_left) = (Vec::new(), WORDS_MAX);
    while !input.is_at_end().ok()? {
        words_left = words_left.checked_sub(WORDS_PER_ITEM)?;
        items.push(read_item(&mut input, &mut words_left).ok()?);
    }
    Some(items)
}

fn write_item(out: &mut Vec<u8>, item: &Item) -> io::Result<()> {
    match item {
        Item::Header(header) => {
            out.push(b'h');
            encode::id(out, header.last_id)?;
            encode::id(out, header.max_deleted_id)?;
            length(out, header.entries_added)
        }
        Item::Entry(id, words) => {
            out.push(b'e');
            encode::id(out, *id)?;
            length(out, words.len() as u64 / 2)?;
            words.iter().try_for_each(|word| string(out, word))
        }
        Item::Group(name, cursor) => {
            out.push(b'g');
            string(out, name)?;
            encode::cursor(out, *cursor)
        }
        Item::Consumer(group, name, consumer) => {
            out.push(b'c');
            string(out, group)?;
            string(out, name)?;
            length(out, consumer.seen_ms)?;
            length(out, consumer.active_ms.unwrap_or(NONE))
        }
        Item::Pending(group, id, pending) => {
            out.push(b'p');
            string(out, group)?;
            encode::id(out, *id)?;
            string(out, &pending.consumer)?;
            length(out, pending.delivered_ms)?;
            length(out, pending.deliveries)
        }
    }
}

fn read_item(input: &mut Input<&[u8]>, words_left: &mut u64) -> Result<Item, Fault> {
    const MALFORMED: Fault = Fault::Damaged("an item of a stream is malformed");
    let string = |input: &mut Input<&[u8]>| input.length().and_then(|length| input.bytes(length));
    let time = |input: &mut Input<&[u8]>| unless_negative(input.length()?).ok_or(MALFORMED);
    Ok(match input.byte()? {
        b'h' => Item::Header(Header {
            last_id: decode::id(input)?,
            max_deleted_id: decode::id(input)?,
            entries_added: input.length()?,
        }),
        b'e' => {
            let id = decode::id(input)?;
            let words = input.length()?.checked_mul(2).filter(|words| *words > 0 && id > 0).ok_or(MALFORMED)?;
            *words_left = words_left.checked_sub(words).ok_or(MALFORMED)?;
            Item::Entry(id, (0..words).map(|_| string(input)).collect::<Result<_, _>>()?)
        }
        b'g' => Item::Group(string(input)?, decode::cursor(input)?),
        b'c' => Item::Consumer(
            string(input)?,
            string(input)?,
            Consumer { seen_ms: time(input)?, active_ms: unless_negative(input.length()?) },
        ),
        b'p' => Item::Pending(
            string(input)?,
            decode::id(input)?,
            Pending { consumer: string(input)?, delivered_ms: time(input)?, deliveries: input.length()? },
        ),
        _ => return Err(MALFORMED),
    })
}
