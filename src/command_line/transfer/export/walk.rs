//! An export without a cut: walks the keys with SCAN, and reads each as it is when its turn comes.
//!
//! It reads collections with LRANGE, SMEMBERS and the like instead of DUMP, because those do not hold a core for long.

use std::collections::HashSet;

use annulus_engine::format::record::KEY_BYTES_MAX;
use annulus_rdb::Value;

use super::Output;
use crate::client::{Pipeline, Reply};
use crate::command_line::transfer::connection::{Connection, ScanPage};
use crate::command_line::transfer::key_reader::{pairs, sorted_set};
use crate::command_line::transfer::{TransferError, fingerprint, streams};

/// The number of values that are in memory at a time.
const READ_KEYS_MAX: usize = 64;
/// A key whose type changes between TYPE and the read is tried this often.
const ATTEMPTS_MAX: usize = 10;

/// Writes all selected keys.
pub(super) fn copy_all(connection: &mut Connection, output: &mut Output<'_>) -> Result<(), TransferError> {
    let hash_type = KeyType::of_hashes(connection)?;
    let databases = output.export.common.database_pairs();
    let mut walk = Walk { connection, output, hash_type };
    databases.into_iter().try_for_each(|pair| walk.copy_database(pair.from, pair.to))
}

struct Walk<'a, 'b> {
    connection: &'a mut Connection,
    output: &'a mut Output<'b>,
    /// How hashes are read.
    hash_type: KeyType,
}

impl Walk<'_, '_> {
    fn copy_database(&mut self, from: u64, to: u64) -> Result<(), TransferError> {
        // SCAN may return a key twice.
        let mut seen = HashSet::new();
        let mut next = Some(ScanPage::FIRST_CURSOR.to_vec());
        while let Some(cursor) = next {
            let mut page = self.connection.scan(&self.output.export.common, from, &cursor)?;
            page.keys.retain(|key| seen.insert(fingerprint(from, key)));
            for keys in page.keys.chunks(READ_KEYS_MAX) {
                self.copy_keys(from, to, keys.iter().map(Vec::as_slice).collect())?;
            }
            next = page.next;
        }
        Ok(())
    }

    fn copy_keys(&mut self, from: u64, to: u64, mut keys: Vec<&[u8]>) -> Result<(), TransferError> {
        // Most keys are strings, so the first attempt does not ask for the types.
        let mut types = vec![KeyType::String; keys.len()];
        for _ in 0..ATTEMPTS_MAX {
            let mut reads = Pipeline::default();
            for (key, of_type) in keys.iter().zip(&types) {
                of_type.push_read(key, self.output.export.allow_stale, &mut reads);
                reads.push(&[b"PEXPIRETIME", key]);
            }
            let (mut replies, mut others) = (self.connection.send(from, &reads)?.into_iter(), Vec::new());
            for (key, of_type) in keys.into_iter().zip(types) {
                match replies.next().zip(replies.next()).expect("each command has a reply") {
                    (Reply::Error(text), _) if text.starts_with("WRONGTYPE") => others.push(key),
                    (Reply::Error(text), _) | (_, Reply::Error(text)) => return Err(TransferError::of_key(key, &text)),
                    (first, expiry) if matches!(of_type, KeyType::Stream) => {
                        match streams::read(self.connection, from, key, self.output.export.allow_stale, first)? {
                            Some(stream) => self.write_key(to, key, Some(Value::Stream(Box::new(stream))), &expiry)?,
                            None => others.push(key),
                        }
                    }
                    (content, expiry) => {
                        self.output.counts.with_siblings += u64::from(of_type.has_siblings(&content));
                        self.write_key(to, key, of_type.parse(key, content)?, &expiry)?;
                    }
                }
            }
            if others.is_empty() {
                return Ok(());
            }
            (types, keys) = (self.types_of(from, &others)?, others);
        }
        Err(TransferError::of_key(keys[0], "it is replaced faster than it can be read"))
    }

    fn types_of(&mut self, database: u64, keys: &[&[u8]]) -> Result<Vec<KeyType>, TransferError> {
        let mut questions = Pipeline::default();
        keys.iter().for_each(|key| questions.push(&[b"TYPE", key]));
        let replies = self.connection.send(database, &questions)?;
        keys.iter().zip(replies).map(|(key, reply)| KeyType::of(key, &reply, self.hash_type)).collect()
    }

    /// Writes a key, unless it was deleted since SCAN has returned it.
    fn write_key(&mut self, to: u64, key: &[u8], value: Option<Value>, expiry: &Reply) -> Result<(), TransferError> {
        let (Some(value), &Reply::Integer(expiry_ms @ -1..)) = (value, expiry) else { return Ok(()) };
        self.output.write_key(to, key, (expiry_ms >= 0).then_some(expiry_ms), &value)
    }
}

#[derive(Clone, Copy)]
enum KeyType {
    String,
    List,
    Set,
    Hash,
    ExpiringHash,
    SortedSet,
    Stream,
}

impl KeyType {
    /// A release without field expiries lacks DYN.HDUMP, and a user from that time may lack the right.
    fn of_hashes(connection: &mut Connection) -> Result<Self, TransferError> {
        // A key that is too long is refused without a read.
        Ok(match connection.ask(0, &[b"DYN.HDUMP", &vec![0; KEY_BYTES_MAX + 1]])?.describe() {
            text if text.starts_with("ERR unknown command") => Self::Hash,
            text if text.starts_with("NOPERM") && text.ends_with("command") => {
                eprintln!("annulus: the file will lack the expiries of hash fields: give the user +dyn.hdump");
                Self::Hash
            }
            _ => Self::ExpiringHash,
        })
    }

    fn of(key: &[u8], reply: &Reply, hash_type: Self) -> Result<Self, TransferError> {
        let Reply::Bytes(name) = reply else { return Err(TransferError::of_key(key, reply.describe())) };
        match &name[..] {
            b"string" | b"none" => Ok(Self::String),
            b"list" => Ok(Self::List),
            b"set" => Ok(Self::Set),
            b"hash" => Ok(hash_type),
            b"stream" => Ok(Self::Stream),
            b"zset" => Ok(Self::SortedSet),
            _ => Err(TransferError::of_key(key, &format!("its type is {}, which is unknown", name.escape_ascii()))),
        }
    }

    fn push_read(self, key: &[u8], allows_stale: bool, pipeline: &mut Pipeline) {
        match self {
            Self::String => pipeline.push(&[b"DYN.GET", key]),
            Self::List => pipeline.push(&[b"LRANGE", key, b"0", b"-1"]),
            Self::Set => pipeline.push(&[b"SMEMBERS", key]),
            Self::Hash => pipeline.push(&[b"HGETALL", key]),
            Self::ExpiringHash => pipeline.push(&[b"DYN.HDUMP", key]),
            Self::Stream => pipeline.push(&streams::dump_command(key, allows_stale)),
            Self::SortedSet => pipeline.push(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
        }
    }

    /// DYN.GET gives a context, and then the values from the newest on.
    fn has_siblings(self, reply: &Reply) -> bool {
        matches!((self, reply), (Self::String, Reply::Array(items)) if items.len() > 2)
    }

    /// The value in the reply to its read; `None` if the key is gone.
    fn parse(self, key: &[u8], reply: Reply) -> Result<Option<Value>, TransferError> {
        let items_if_gone = usize::from(matches!(self, Self::String));
        if matches!(&reply, Reply::Array(items) if items.len() == items_if_gone) {
            return Ok(None);
        }
        let value = match self {
            Self::String => reply.into_strings().and_then(|strings| strings.into_iter().nth(1)).map(Value::String),
            Self::List => reply.into_strings().map(Value::List),
            Self::Set => reply.into_strings().map(Value::Set),
            Self::Hash => reply.into_strings().map(|strings| Value::Hash(pairs(strings).collect())),
            Self::ExpiringHash => parse_fields(reply),
            Self::Stream => unreachable!("it takes several replies"),
            Self::SortedSet => reply.into_strings().and_then(sorted_set),
        };
        value.map(Some).ok_or_else(|| TransferError::of_key(key, "the node's reply has an unexpected form"))
    }
}

/// The hash in a reply to DYN.HDUMP.
fn parse_fields(reply: Reply) -> Option<Value> {
    let Reply::Array(items) = reply else { return None };
    let mut fields = Vec::with_capacity(items.len() / 3);
    let mut items = items.into_iter();
    while let Some(field) = items.next() {
        let (Reply::Bytes(value), Reply::Integer(expiry)) = items.next().zip(items.next())? else { return None };
        fields.push((field.into_bytes()?, value, (expiry > 0).then_some(expiry.cast_unsigned())));
    }
    Some(Value::of_fields(fields))
}
