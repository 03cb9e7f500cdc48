//! `annulus export FILE`: walks the keys with SCAN, and writes them as an RDB file.
//!
//! It reads collections with LRANGE, SMEMBERS and the like instead of DUMP, because those do not hold a core for long.
//!
//! Invariant: the file gets its name only when it is whole and durable, and has no key twice, which Redis would refuse.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use annulus_engine::format::record::KEY_BYTES_MAX;
use annulus_rdb::{Family, Value, Writer};
use serde_json::json;

use super::connection::{Connection, ScanPage};
use super::progress::Progress;
use super::{CommonFlags, DATABASES, TransferError, fingerprint, libraries, obstacles, streams};
use crate::client::{Pipeline, Reply};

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
    /// Do with one replica of each key, as after the loss of the others; acknowledged writes and damaged keys may
    /// then be missing
    #[arg(long)]
    allow_stale: bool,
    /// The server that is to load the file; it matters only for field expiries and function libraries
    #[arg(long = "for", value_name = "SERVER", value_enum, default_value = "redis")]
    server: Server,
    #[command(flatten)]
    common: CommonFlags,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Server {
    Redis,
    Valkey,
}

impl Server {
    fn family(self) -> Family {
        match self {
            Self::Redis => Family::Redis,
            Self::Valkey => Family::Valkey,
        }
    }
}

/// An export in progress.
struct Exporter<'a> {
    export: &'a Export,
    connection: Connection,
    writer: Writer<BufWriter<File>>,
    progress: Progress,
    began: Instant,
    counts: Counts,
    /// How hashes are read.
    hash_type: KeyType,
}

#[derive(Default)]
struct Counts {
    keys: u64,
    /// The strings of which the file lacks older siblings.
    with_siblings: u64,
    rdb_version: u16,
    libraries: usize,
    /// The reasons for which the chosen server will refuse the file.
    obstacles: Vec<String>,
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
        let mut connection = Connection::open(&self.common.resolved()?)?;
        connection.require_all_slots()?;
        if self.allow_stale {
            connection.set_read_quorum(1, 0)?;
            eprintln!("annulus: with --allow-stale the file may lack acknowledged writes, and damaged keys");
        } else {
            connection.read_from_majority()?;
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial);
        let counts = self.write(connection, file.map_err(|error| self.failed(&error))?, partial.as_ref());
        let Counts { keys, with_siblings, rdb_version, libraries, obstacles } =
            counts.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        let seconds = began.elapsed().as_secs_f64();
        let siblings = match with_siblings {
            0 => String::new(),
            _ => format!("; {with_siblings} of them have siblings, and the file has only the value that GET shows"),
        };
        let servers = match rdb_version {
            ..=10 => "",
            11 => "; it needs Redis 7.2 or Valkey",
            12 => "; its field expiries need Redis 7.4, or an export with `--for valkey`",
            _ => "; its field expiries need Valkey 9",
        };
        Ok(match self.common.json {
            true => json!({
                "keys": keys, "keys_with_siblings": with_siblings, "seconds": seconds, "rdb_version": rdb_version,
                "libraries": libraries, "obstacles": obstacles,
            })
            .to_string(),
            false => format!(
                "exported {keys} keys to {} in {seconds:.1} s{siblings}{servers}{}{}",
                self.file.display(),
                libraries::report(libraries),
                obstacles::report(&obstacles, self.server.family())
            ),
        })
    }

    fn write(&self, mut connection: Connection, file: File, partial: &Path) -> Result<Counts, TransferError> {
        let databases: Vec<_> = (0..DATABASES).filter_map(|from| Some((from, self.common.target_of(from)?))).collect();
        let total = databases.iter().map(|(from, _)| connection.count_keys(*from)).sum::<Result<u64, _>>()?;
        let family = self.server.family();
        let hash_type = KeyType::of_hashes(&mut connection)?;
        let writer =
            Writer::for_family(BufWriter::with_capacity(1 << 20, file), family).map_err(|error| self.failed(&error))?;
        let (progress, began) = (Progress::new("exporting", total), Instant::now());
        let mut exporter =
            Exporter { export: self, connection, writer, progress, began, counts: Counts::default(), hash_type };
        if self.common.selects_libraries() {
            exporter.copy_libraries()?;
        }
        databases.into_iter().try_for_each(|(from, to)| exporter.copy_database(from, to))?;
        exporter.counts.rdb_version = exporter.writer.version();
        let commit = || {
            exporter.writer.finish()?.into_inner()?.sync_all()?;
            fs::rename(partial, &self.file)?;
            let directory = self.file.parent().filter(|parent| !parent.as_os_str().is_empty());
            File::open(directory.unwrap_or(".".as_ref()))?.sync_all()
        };
        commit().map_err(|error| self.failed(&error))?;
        Ok(exporter.counts)
    }

    fn failed(&self, error: &io::Error) -> TransferError {
        TransferError::Failed(format!("{}: {error}", self.file.display()))
    }
}

impl Exporter<'_> {
    fn copy_libraries(&mut self) -> Result<(), TransferError> {
        let libraries = self.connection.libraries()?;
        self.counts.obstacles = obstacles::of_libraries(&libraries, self.export.server.family());
        for source in libraries.values() {
            self.writer.write_library(source).map_err(|error| self.export.failed(&error))?;
            self.counts.libraries += 1;
        }
        Ok(())
    }

    fn copy_database(&mut self, from: u64, to: u64) -> Result<(), TransferError> {
        // SCAN may return a key twice.
        let mut seen = HashSet::new();
        let mut next = Some(ScanPage::FIRST_CURSOR.to_vec());
        while let Some(cursor) = next {
            let mut page = self.connection.scan(&self.export.common, from, &cursor)?;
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
                of_type.push_read(key, self.export.allow_stale, &mut reads);
                reads.push(&[b"PEXPIRETIME", key]);
            }
            let (mut replies, mut others) = (self.connection.send(from, &reads)?.into_iter(), Vec::new());
            for (key, of_type) in keys.into_iter().zip(types) {
                match replies.next().zip(replies.next()).expect("each command has a reply") {
                    (Reply::Error(text), _) if text.starts_with("WRONGTYPE") => others.push(key),
                    (Reply::Error(text), _) | (_, Reply::Error(text)) => return Err(TransferError::of_key(key, &text)),
                    (first, expiry) if matches!(of_type, KeyType::Stream) => {
                        match streams::read(&mut self.connection, from, key, self.export.allow_stale, first)? {
                            Some(stream) => self.write_key(to, key, Some(Value::Stream(Box::new(stream))), &expiry)?,
                            None => others.push(key),
                        }
                    }
                    (content, expiry) => {
                        self.counts.with_siblings += u64::from(of_type.has_siblings(&content));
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
        let written = self.writer.write_entry(to, key, (expiry_ms >= 0).then_some(expiry_ms), &value);
        written.map_err(|error| self.export.failed(&error))?;
        self.counts.keys += 1;
        self.progress.update(self.counts.keys, self.counts.keys);
        self.export.common.pace(self.began, self.counts.keys);
        Ok(())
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
        let pairs = |strings: Vec<Vec<u8>>| {
            let mut strings = strings.into_iter();
            std::iter::from_fn(move || strings.next().zip(strings.next()))
        };
        let scored = |(member, score): (Vec<u8>, Vec<u8>)| Some((member, str::from_utf8(&score).ok()?.parse().ok()?));
        let value = match self {
            Self::String => reply.into_strings().and_then(|strings| strings.into_iter().nth(1)).map(Value::String),
            Self::List => reply.into_strings().map(Value::List),
            Self::Set => reply.into_strings().map(Value::Set),
            Self::Hash => reply.into_strings().map(|strings| Value::Hash(pairs(strings).collect())),
            Self::ExpiringHash => parse_fields(reply),
            Self::Stream => unreachable!("it takes several replies"),
            Self::SortedSet => reply
                .into_strings()
                .and_then(|strings| pairs(strings).map(scored).collect::<Option<_>>())
                .map(Value::SortedSet),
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
