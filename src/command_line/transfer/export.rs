//! `annulus export FILE`: walks the keys with SCAN, and writes them as an RDB file.
//!
//! It reads collections with LRANGE, HGETALL and the like instead of DUMP, because those do not hold a core for long.
//!
//! Invariant: the file gets its name only when it is whole and durable, and has no key twice, which Redis would refuse.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use annulus_rdb::{Value, Writer};
use serde_json::json;

use super::connection::{Connection, Pipeline, Reply};
use super::progress::Progress;
use super::{CommonFlags, DATABASES, TransferError};

/// The number of values that are in memory at a time.
const READ_KEYS_MAX: usize = 64;
/// A key whose type changes between TYPE and the read is tried this often.
const ATTEMPTS_MAX: usize = 10;

/// The flags of `annulus export`.
#[derive(Debug, clap::Args)]
pub struct Export {
    /// The RDB file; an existing one is replaced when the new one is whole
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    common: CommonFlags,
}

/// An export in progress.
struct Exporter<'a> {
    export: &'a Export,
    connection: Connection,
    writer: Writer<BufWriter<File>>,
    progress: Progress,
    began: Instant,
    keys: u64,
}

impl Export {
    /// Runs the export, and returns its report.
    pub fn run(&self) -> Result<String, TransferError> {
        let began = Instant::now();
        if self.common.database.is_some_and(|choice| choice.from >= DATABASES) {
            return Err(TransferError::Failed("--db: a node has the databases 0 to 15".to_owned()));
        }
        if self.file.metadata().is_ok_and(|existing| !existing.is_file()) {
            return Err(self.failed(&io::Error::other("it exists, and is no regular file")));
        }
        let mut partial = self.file.clone().into_os_string();
        partial.push(format!(".{}.partial", std::process::id()));
        let mut connection = Connection::open(&self.common)?;
        connection.require_all_slots()?;
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial);
        let keys = self.write(connection, file.map_err(|error| self.failed(&error))?, partial.as_ref());
        let keys = keys.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        let seconds = began.elapsed().as_secs_f64();
        Ok(match self.common.json {
            true => json!({ "keys": keys, "seconds": seconds }).to_string(),
            false => format!("exported {keys} keys to {} in {seconds:.1} s", self.file.display()),
        })
    }

    fn write(&self, mut connection: Connection, file: File, partial: &Path) -> Result<u64, TransferError> {
        let databases: Vec<_> = (0..DATABASES).filter_map(|from| Some((from, self.common.target_of(from)?))).collect();
        let total = databases.iter().map(|(from, _)| connection.count_keys(*from)).sum::<Result<u64, _>>()?;
        let writer = Writer::new(BufWriter::with_capacity(1 << 20, file)).map_err(|error| self.failed(&error))?;
        let (progress, began) = (Progress::new("exporting", total), Instant::now());
        let mut exporter = Exporter { export: self, connection, writer, progress, began, keys: 0 };
        databases.into_iter().try_for_each(|(from, to)| exporter.copy_database(from, to))?;
        let commit = || {
            exporter.writer.finish()?.into_inner()?.sync_all()?;
            fs::rename(partial, &self.file)?;
            let directory = self.file.parent().filter(|parent| !parent.as_os_str().is_empty());
            File::open(directory.unwrap_or(".".as_ref()))?.sync_all()
        };
        commit().map_err(|error| self.failed(&error))?;
        Ok(exporter.keys)
    }

    fn failed(&self, error: &io::Error) -> TransferError {
        TransferError::Failed(format!("{}: {error}", self.file.display()))
    }
}

impl Exporter<'_> {
    fn copy_database(&mut self, from: u64, to: u64) -> Result<(), TransferError> {
        let flags = &self.export.common;
        let (pattern, count) = (flags.pattern.as_deref().unwrap_or("*"), flags.batch_keys().to_string());
        // SCAN may return a key twice. Among 2^32 keys, two hashes of 128 bits are equal with a probability of 2^-65.
        let mut seen = HashSet::<[u8; 16]>::new();
        let mut cursor = b"0".to_vec();
        loop {
            let words: [&[u8]; 6] = [b"SCAN", &cursor, b"MATCH", pattern.as_bytes(), b"COUNT", count.as_bytes()];
            let (next, mut keys) = scan_result(self.connection.ask(from, &words)?)?;
            keys.retain(|key| seen.insert(*blake3::hash(key).as_bytes().first_chunk().expect("it has 32 bytes")));
            for keys in keys.chunks(READ_KEYS_MAX) {
                self.copy_keys(from, to, keys.iter().map(Vec::as_slice).collect())?;
            }
            if next == b"0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    fn copy_keys(&mut self, from: u64, to: u64, mut keys: Vec<&[u8]>) -> Result<(), TransferError> {
        // Most keys are strings, so the first attempt does not ask for the types.
        let mut types = vec![KeyType::String; keys.len()];
        for _ in 0..ATTEMPTS_MAX {
            let mut reads = Pipeline::default();
            for (key, of_type) in keys.iter().zip(&types) {
                of_type.push_read(key, &mut reads);
                reads.push(&[b"PEXPIRETIME", key]);
            }
            let (mut replies, mut others) = (self.connection.send(from, &reads)?.into_iter(), Vec::new());
            for (key, of_type) in keys.into_iter().zip(types) {
                match replies.next().zip(replies.next()).expect("each command has a reply") {
                    (Reply::Error(text), _) if text.starts_with("WRONGTYPE") => others.push(key),
                    (Reply::Error(text), _) | (_, Reply::Error(text)) => return Err(TransferError::of_key(key, &text)),
                    (content, expiry) => self.write_key(to, key, of_type.parse(key, content)?, &expiry)?,
                }
            }
            if others.is_empty() {
                return Ok(());
            }
            (types, keys) = (self.types_of(from, &others)?, others);
        }
        Err(TransferError::of_key(keys[0], "its type changes faster than it can be read"))
    }

    fn types_of(&mut self, database: u64, keys: &[&[u8]]) -> Result<Vec<KeyType>, TransferError> {
        let mut questions = Pipeline::default();
        keys.iter().for_each(|key| questions.push(&[b"TYPE", key]));
        let replies = self.connection.send(database, &questions)?;
        keys.iter().zip(replies).map(|(key, reply)| KeyType::of(key, &reply)).collect()
    }

    /// Writes a key, unless it was deleted since SCAN has returned it.
    fn write_key(&mut self, to: u64, key: &[u8], value: Option<Value>, expiry: &Reply) -> Result<(), TransferError> {
        let (Some(value), &Reply::Integer(expiry_ms @ -1..)) = (value, expiry) else { return Ok(()) };
        let written = self.writer.write_entry(to, key, (expiry_ms >= 0).then_some(expiry_ms), &value);
        written.map_err(|error| self.export.failed(&error))?;
        self.keys += 1;
        self.progress.update(self.keys, self.keys);
        self.export.common.pace(self.began, self.keys);
        Ok(())
    }
}

/// The next cursor and the keys.
fn scan_result(reply: Reply) -> Result<(Vec<u8>, Vec<Vec<u8>>), TransferError> {
    let failure = TransferError::Failed(format!("SCAN: {}", reply.describe()));
    let Reply::Array(items) = reply else { return Err(failure) };
    let Ok([cursor, keys]) = <[Reply; 2]>::try_from(items) else { return Err(failure) };
    cursor.into_bytes().zip(keys.into_strings()).ok_or(failure)
}

#[derive(Clone, Copy)]
enum KeyType {
    String,
    List,
    Set,
    Hash,
    SortedSet,
}

impl KeyType {
    fn of(key: &[u8], reply: &Reply) -> Result<Self, TransferError> {
        let Reply::Bytes(name) = reply else { return Err(TransferError::of_key(key, reply.describe())) };
        match &name[..] {
            b"string" | b"none" => Ok(Self::String),
            b"list" => Ok(Self::List),
            b"set" => Ok(Self::Set),
            b"hash" => Ok(Self::Hash),
            b"zset" => Ok(Self::SortedSet),
            _ => Err(TransferError::of_key(key, &format!("its type is {}, which is unknown", name.escape_ascii()))),
        }
    }

    fn push_read(self, key: &[u8], pipeline: &mut Pipeline) {
        match self {
            Self::String => pipeline.push(&[b"GET", key]),
            Self::List => pipeline.push(&[b"LRANGE", key, b"0", b"-1"]),
            Self::Set => pipeline.push(&[b"SMEMBERS", key]),
            Self::Hash => pipeline.push(&[b"HGETALL", key]),
            Self::SortedSet => pipeline.push(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
        }
    }

    /// The value in the reply to its read; `None` if the key is gone.
    fn parse(self, key: &[u8], reply: Reply) -> Result<Option<Value>, TransferError> {
        if reply == Reply::Null || reply == Reply::Array(Vec::new()) {
            return Ok(None);
        }
        let pairs = |strings: Vec<Vec<u8>>| {
            let mut strings = strings.into_iter();
            std::iter::from_fn(move || strings.next().zip(strings.next()))
        };
        let scored = |(member, score): (Vec<u8>, Vec<u8>)| Some((member, str::from_utf8(&score).ok()?.parse().ok()?));
        let value = match self {
            Self::String => reply.into_bytes().map(Value::String),
            Self::List => reply.into_strings().map(Value::List),
            Self::Set => reply.into_strings().map(Value::Set),
            Self::Hash => reply.into_strings().map(|strings| Value::Hash(pairs(strings).collect())),
            Self::SortedSet => reply
                .into_strings()
                .and_then(|strings| pairs(strings).map(scored).collect::<Option<_>>())
                .map(Value::SortedSet),
        };
        value.map(Some).ok_or_else(|| TransferError::of_key(key, "the node's reply has an unexpected form"))
    }
}
