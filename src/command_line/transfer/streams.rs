//! Moves a stream between a node and this program in parts, with DYN.XLOAD and DYN.XDUMP.

use std::io;

use annulus_rdb::stream::{Builder, Stream, decode_part, encode_part};

use super::TransferError;
use super::connection::Connection;
use super::loader::PART_ELEMENTS_MAX;
use crate::backup::spool;
use crate::client::{Pipeline, Reply};

/// The commands that load a stream into an absent key. An item beyond the size is a part of its own.
pub(super) fn parts(key: &[u8], stream: &Stream, part_bytes: usize) -> impl Iterator<Item = io::Result<Pipeline>> {
    let mut items = stream.items().peekable();
    std::iter::from_fn(move || {
        items.peek()?;
        let (mut part, mut bytes) = (Vec::new(), 0);
        while let Some(item) = items.next_if(|item| {
            bytes += item.as_ref().map_or(0, |item| item.bytes());
            part.is_empty() || (bytes <= part_bytes && part.len() < PART_ELEMENTS_MAX)
        }) {
            part.push(item);
        }
        let part = part.into_iter().collect::<io::Result<Vec<_>>>();
        Some(part.map(|part| Pipeline::of(&[b"DYN.XLOAD", key, &encode_part(part)])))
    })
}

/// The command for a stream's first part.
pub(super) fn dump_command(key: &[u8], allows_stale: bool) -> Vec<&[u8]> {
    [&b"DYN.XDUMP"[..], key].into_iter().chain(allows_stale.then_some(&b"STALE"[..])).collect()
}

/// Reads a stream, given the reply to DYN.XDUMP without a cursor. `None` if it is absent, or is deleted or
/// replaced meanwhile.
pub(super) fn read(
    connection: &mut Connection,
    database: u64,
    key: &[u8],
    allows_stale: bool,
    mut reply: Reply,
) -> Result<Option<Stream>, TransferError> {
    let failed = |error: io::Error| TransferError::of_key(key, &error.to_string());
    let mut builder = Builder::new(spool());
    loop {
        if reply == Reply::Null || reply.describe().starts_with("WRONGTYPE") {
            return Ok(None);
        }
        let unexpected = TransferError::of_key(key, reply.describe());
        let Some(Ok([cursor, part])) = reply.into_strings().map(<[_; 2]>::try_from) else { return Err(unexpected) };
        for item in decode_part(&part).ok_or(unexpected)? {
            builder.add(item).map_err(failed)?;
        }
        if cursor.is_empty() {
            return builder.finish().map(Some).map_err(failed);
        }
        let mut command = dump_command(key, allows_stale);
        command.push(&cursor);
        reply = connection.ask(database, &command)?;
    }
}
