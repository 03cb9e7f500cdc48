//! A feed that attaches to a primary as a replica does, with PSYNC, and takes only the keys' names from the commands.
//!
//! It needs no snapshot, because SCAN and DUMP give the keys. It asks for an empty one, and discards what comes. It
//! always acknowledges offset 0, so that WAIT does not count it as a copy of the data.

use std::convert::Infallible;
use std::io::{self, BufRead, BufReader, Read};

use super::changes::Change;
use super::command_keys::CommandKeys;
use super::feed::{Link, Listener, Position};
use crate::client::{Pipeline, Reply};
use crate::command_line::admin::AdminError;
use crate::command_line::transfer::source::Info;

/// A server that does not know one of these refuses it, and the feed works without.
const OPTIONS: [[&[u8]; 2]; 3] = [
    [b"capa", b"eof"],
    // From Redis 7.0, the snapshot then has no keys.
    [b"rdb-filter-only", b""],
    // Valkey drops a replica of an older version when a hash has field expiries.
    [b"version", b"9.0.0"],
];
const LINE_BYTES_MAX: u64 = 4096;

/// The position up to which a primary has applied writes, from its `INFO replication`.
pub(super) fn position_of(info: &Info) -> Option<Position> {
    let offset = info.field("master_repl_offset")?.parse().ok()?;
    Some(Position { history: info.field("master_replid")?.to_owned(), offset })
}

pub(super) fn listen(listener: &mut Listener) -> Result<Infallible, AdminError> {
    let mut link = listener.open_link()?;
    let answer = request_stream(&mut link).map_err(|error| listener.broken(error))?;
    let start = parse_answer(&answer, &listener.endpoint)?;
    let commands = CommandKeys::load(listener)?;
    discard_snapshot(&mut link).map_err(|error| listener.broken(error))?;
    link.get_mut().heartbeat = Some(Box::new(|| Pipeline::of(&[b"REPLCONF", b"ACK", b"0"])));
    let consumed = |link: &BufReader<Link>| link.get_ref().bytes_read - link.buffer().len() as u64;
    let (first_offset, first_byte, mut database) = (start.offset, consumed(&link), 0);
    listener.attach(start);
    loop {
        let words = Reply::read(&mut link).map_err(|error| listener.broken(error))?.into_strings();
        let mut words = words.filter(|words| !words.is_empty()).ok_or_else(|| listener.broken(malformed()))?;
        words[0].make_ascii_lowercase();
        if words[0] == b"select" {
            database = number(words.get(1)).ok_or_else(|| listener.broken(malformed()))?;
        } else {
            note_command(listener, &commands, database, &words)?;
        }
        listener.advance(first_offset + consumed(&link) - first_byte);
    }
}

/// Returns the answer to PSYNC.
fn request_stream(link: &mut BufReader<Link>) -> io::Result<String> {
    for [name, value] in OPTIONS {
        link.get_mut().send(&Pipeline::of(&[b"REPLCONF", name, value]))?;
        Reply::read(link)?;
    }
    link.get_mut().send(&Pipeline::of(&[b"PSYNC", b"?", b"-1"]))?;
    read_line(link)
}

fn parse_answer(answer: &str, endpoint: &str) -> Result<Position, AdminError> {
    if let ["+FULLRESYNC", history, offset] = answer.split(' ').collect::<Vec<_>>()[..]
        && let Ok(offset) = offset.parse()
    {
        return Ok(Position { history: history.to_owned(), offset });
    }
    let text = answer.trim_start_matches('-');
    Err(AdminError::Refused(format!("{text} ({endpoint} refuses PSYNC: --scan follows it without)")))
}

/// The next line that is not empty. A primary sends empty ones while it prepares the snapshot.
fn read_line(link: &mut impl BufRead) -> io::Result<String> {
    loop {
        let mut line = String::new();
        if link.by_ref().take(LINE_BYTES_MAX).read_line(&mut line)? == 0 {
            return Err(io::Error::other("it closed the connection after PSYNC: --scan follows it without"));
        }
        if !line.trim().is_empty() {
            return Ok(line.trim().to_owned());
        }
    }
}

/// A snapshot has a length, or ends with a mark after which the primary waits for an acknowledgement.
fn discard_snapshot(link: &mut impl BufRead) -> io::Result<()> {
    let header = read_line(link)?;
    let Some(mark) = header.strip_prefix("$EOF:") else {
        let length = header.strip_prefix('$').and_then(|length| length.parse().ok()).ok_or_else(malformed)?;
        let copied = io::copy(&mut link.take(length), &mut io::sink())?;
        return if copied == length { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
    };
    let mut tail = Vec::new();
    while !tail.ends_with(mark.as_bytes()) {
        tail.drain(..tail.len().saturating_sub(mark.len()));
        let bytes = link.fill_buf()?;
        let count = bytes.len();
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        tail.extend_from_slice(bytes);
        link.consume(count);
    }
    Ok(())
}

fn note_command(
    listener: &mut Listener,
    commands: &CommandKeys,
    database: u64,
    words: &[Vec<u8>],
) -> Result<(), AdminError> {
    let is_selected = |database: Option<u64>| database.is_none_or(|from| listener.flags.target_of(from).is_some());
    let mut other_database = None;
    match &words[0][..] {
        b"ping" | b"multi" | b"exec" | b"publish" | b"spublish" | b"replconf" | b"script" | b"function" => {
            return Ok(());
        }
        b"flushdb" if !is_selected(Some(database)) => return Ok(()),
        b"swapdb" if !is_selected(number(words.get(1))) && !is_selected(number(words.get(2))) => return Ok(()),
        name @ (b"flushall" | b"flushdb" | b"swapdb") => {
            let mut changes = listener.changes.lock();
            (changes.flush, changes.has_gap) = (Some(String::from_utf8_lossy(name).to_uppercase()), true);
            return Ok(());
        }
        b"move" => other_database = number(words.get(2)),
        b"copy" => {
            let option = words.iter().skip(3).rposition(|word| word.eq_ignore_ascii_case(b"db"));
            other_database = option.and_then(|at| number(words.get(at + 4)));
        }
        _ => {}
    }
    let change = if matches!(&words[0][..], b"del" | b"unlink" | b"hdel") { Change::Removal } else { Change::Write };
    match commands.keys_of(listener, words)? {
        Some(keys) => {
            for database in std::iter::once(database).chain(other_database) {
                keys.iter().for_each(|key| listener.note(database, key, change));
            }
        }
        None => {
            let mut changes = listener.changes.lock();
            changes.has_gap = true;
            // Redis before 7.0 may replicate a script instead of its effects.
            if words[0].starts_with(b"eval") {
                changes.written = Some(b"(of a script)".to_vec());
            }
        }
    }
    Ok(())
}

fn number(word: Option<&Vec<u8>>) -> Option<u64> {
    str::from_utf8(word?).ok()?.parse().ok()
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its replication stream has an unknown form")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_either_form_is_discarded_to_its_end() {
        for (input, rest) in [("\n\n$5\r\nREDIS*1", "*1"), ("\n$EOF:mark\r\nREDISmarmark", "")] {
            let mut link = BufReader::with_capacity(3, input.as_bytes());
            discard_snapshot(&mut link).unwrap();
            assert_eq!(io::read_to_string(link).unwrap(), rest);
        }
        for cut in ["", "$6\r\nREDIS", "$EOF:mark\r\nREDISmar", "+OK\r\n"] {
            assert!(discard_snapshot(&mut cut.as_bytes()).is_err(), "{cut}");
        }
    }
}
