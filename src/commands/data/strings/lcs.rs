//! LCS: the longest common subsequence, by dynamic programming (Wagner and Fischer 1974). Ties break as in Redis.

use annulus_net::resp::writer;

use crate::commands::call::{Call, NOT_AN_INTEGER, SYNTAX_ERROR, Stop};
use crate::commands::data::parse_integer;
use crate::commands::elements::is;
use crate::commands::transaction::MultiCall;
use crate::limits;

/// So many cells of the table take about as long as one element of a collection.
const CELLS_PER_ELEMENT: usize = 128;

/// Consecutive bytes that both strings have.
struct Match {
    starts: [usize; 2],
    length: usize,
}

pub(super) fn lcs(call: &mut MultiCall<'_, '_>) -> Result<(), Stop> {
    let read = |call: &mut Call<'_>| match call.key.string() {
        Ok(string) => Ok(string.unwrap_or_default().to_vec()),
        Err(stop) if stop.is_wrong_type() => Err("ERR The specified keys must contain string values".into()),
        Err(stop) => Err(stop),
    };
    let (one, other) = (call.on_key(call.args[1], read)?, call.on_key(call.args[2], read)?);
    let (mut wants_length, mut wants_matches, mut with_lengths, mut length_min) = (false, false, false, 0);
    let mut options = call.args[3..].iter();
    while let Some(option) = options.next() {
        match option {
            _ if is(option, "LEN") => wants_length = true,
            _ if is(option, "IDX") => wants_matches = true,
            _ if is(option, "WITHMATCHLEN") => with_lengths = true,
            _ => {
                let text = options.next().filter(|_| is(option, "MINMATCHLEN")).ok_or(SYNTAX_ERROR)?;
                length_min = usize::try_from(parse_integer(text).ok_or(NOT_AN_INTEGER)?).unwrap_or(0);
            }
        }
    }
    if wants_length && wants_matches {
        return Err("ERR If you want both the length and indexes, please just use IDX.".into());
    }
    let (cells, most) = (one.len() * other.len(), limits::LCS_CELLS_MAX);
    if cells > most {
        return Err(format!("ERR the product of the lengths exceeds {most}: compare the strings in the client").into());
    }
    call.spend(cells / CELLS_PER_ELEMENT)?;
    let (mut matches, reply) = (matches(&one, &other), &mut call.reply);
    let common: Vec<u8> = matches.iter().rev().flat_map(|it| &one[it.starts[0]..][..it.length]).copied().collect();
    if !wants_matches {
        return if wants_length { reply.integer(common.len()) } else { reply.bulk(&common) };
    }
    matches.retain(|it| it.length >= length_min);
    writer::map_header(reply.out, reply.protocol, 2);
    reply.bulk(b"matches")?;
    reply.array(matches.len())?;
    for Match { starts, length } in matches {
        reply.array(2 + usize::from(with_lengths))?;
        for start in starts {
            reply.array(2)?;
            reply.integer(start)?;
            reply.integer(start + length - 1)?;
        }
        if with_lengths {
            reply.integer(length)?;
        }
    }
    reply.bulk(b"len")?;
    reply.integer(common.len())
}

/// The parts of a longest common subsequence, the last first.
fn matches(one: &[u8], other: &[u8]) -> Vec<Match> {
    const { assert!(limits::LCS_CELLS_MAX.isqrt() <= u16::MAX as usize) };
    // A cell has the length for two prefixes that are not empty.
    let mut table: Vec<u16> = Vec::with_capacity(one.len() * other.len());
    let length =
        |table: &[u16], i: usize, j: usize| if i == 0 || j == 0 { 0 } else { table[(i - 1) * other.len() + j - 1] };
    for (i, byte) in one.iter().enumerate() {
        for (j, other_byte) in other.iter().enumerate() {
            table.push(match byte == other_byte {
                true => length(&table, i, j) + 1,
                false => length(&table, i, j + 1).max(length(&table, i + 1, j)),
            });
        }
    }
    let (mut i, mut j, mut matches) = (one.len(), other.len(), Vec::new());
    while i > 0 && j > 0 {
        let common = one[..i].iter().rev().zip(other[..j].iter().rev()).take_while(|(a, b)| a == b).count();
        if common > 0 {
            i -= common;
            j -= common;
            matches.push(Match { starts: [i, j], length: common });
        } else if length(&table, i - 1, j) > length(&table, i, j - 1) {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    matches
}
