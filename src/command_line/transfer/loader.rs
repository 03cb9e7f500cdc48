//! Writes keys into a cluster, in pipelines over several connections.
//!
//! A string is one SET, and a small collection one RESTORE. Both may be repeated. A large collection is a DEL and then
//! parts, and begins anew after a failure, because a part of a list must not be pushed twice. The parts follow the
//! order of the node's B+tree, so that each fills pages of its own (bulk loading).
//!
//! A large collection whose parts the node would refuse is one RESTORE too, which deletes nothing if it fails. That is
//! one with an element near the size limit. In a keyspace that merges, it is also one that is itself near that limit, or
//! has field expiries. A loader also replaces an existing key by one RESTORE whenever that takes the collection.
//! Otherwise it first saves the key's old value, and writes that back after a failure.
//!
//! Invariant: the caller gives each key to a loader only once, so the order of the connections does not matter.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use annulus_object::value::Element;
use annulus_object::value::tree::cursor_of;
use annulus_rdb::{ExpiringField, Value};

use super::connection::{Backoff, Connection};
use super::old_value::OldValue;
use super::siblings::{NEVER_MS, write_siblings};
use super::{CommonFlags, TransferError, may_have_expired, rights, shown, sizes, streams};
use crate::client::{Pipeline, Reply};
use crate::commands::hash::expiring::MERGING;

const CONNECTIONS: usize = 4;
/// The size at which a pipeline is sent, and of a part of a large collection.
pub(super) const BATCH_BYTES: usize = 1 << 20;
pub(super) const PART_ELEMENTS_MAX: usize = 5000;
/// A larger collection with two trees that one write creates may get no pages, and could then not grow beyond `proto-max-bulk-len`.
const TWO_TREES_BYTES_MAX: usize = 12 << 20;

/// A key that is to be written.
pub(super) struct Record {
    pub(super) database: u64,
    pub(super) key: Vec<u8>,
    pub(super) expires_ms: Option<i64>,
    pub(super) value: Value,
}

enum Job {
    Batch { database: u64, pipeline: Pipeline },
    LargeCollection { record: Record, value_bytes_max: usize },
}

pub(super) struct Loader {
    /// It has no room, so each connection holds one job at most. It is closed by the first failure.
    jobs: SyncSender<Job>,
    workers: Vec<JoinHandle<Result<(), TransferError>>>,
    database: u64,
    pipeline: Pipeline,
    batch_keys: usize,
    value_bytes_max: usize,
}

/// The workers' end of the queue; `None` after a failure.
type SharedJobs = Arc<Mutex<Option<Receiver<Job>>>>;

/// A connection has failed. [`Loader::finish`] returns the cause.
pub(super) struct Stopped;

impl Loader {
    /// `value_bytes_max` is the target's `proto-max-bulk-len`.
    pub(super) fn start(flags: &CommonFlags, value_bytes_max: usize) -> Result<Self, TransferError> {
        let (jobs, receiver) = sync_channel(0);
        let receiver = Arc::new(Mutex::new(Some(receiver)));
        let start_worker = |_| {
            let (connection, receiver) = (Connection::open(flags)?, Arc::clone(&receiver));
            let started = thread::Builder::new().spawn(move || work(connection, &receiver));
            started.map_err(|error| TransferError::Failed(format!("a thread cannot be started: {error}")))
        };
        let workers = (0..CONNECTIONS).map(start_worker).collect::<Result<_, TransferError>>()?;
        let batch_keys = flags.batch_keys();
        Ok(Self { jobs, workers, database: 0, pipeline: Pipeline::default(), batch_keys, value_bytes_max })
    }

    pub(super) fn add(&mut self, record: Record) -> Result<(), Stopped> {
        if record.database != self.database {
            self.flush()?;
            self.database = record.database;
        }
        let value_bytes_max = self.value_bytes_max;
        if is_large(&record.value, part_bytes(value_bytes_max)) {
            return self.jobs.send(Job::LargeCollection { record, value_bytes_max }).or(Err(Stopped));
        }
        push_write(&record, &mut self.pipeline);
        if self.pipeline.len() >= self.batch_keys || self.pipeline.size() >= BATCH_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> Result<(), Stopped> {
        let pipeline = std::mem::take(&mut self.pipeline);
        if pipeline.len() == 0 {
            return Ok(());
        }
        self.jobs.send(Job::Batch { database: self.database, pipeline }).or(Err(Stopped))
    }

    /// Waits until every key is acknowledged.
    pub(super) fn finish(mut self) -> Result<(), TransferError> {
        let flushed = self.flush();
        drop(self.jobs);
        let results: Vec<_> = self.workers.into_iter().map(|worker| worker.join().expect("no worker panics")).collect();
        results.into_iter().collect::<Result<(), _>>()?;
        assert!(flushed.is_ok(), "only a worker that has failed closes the queue");
        Ok(())
    }
}

fn work(mut connection: Connection, jobs: &SharedJobs) -> Result<(), TransferError> {
    let lock = || jobs.lock().expect("no worker panics");
    let next = || lock().as_ref()?.recv().ok();
    let result = std::iter::from_fn(next).try_for_each(|job| match job {
        Job::Batch { database, pipeline } => write_batch(&mut connection, database, &pipeline),
        Job::LargeCollection { record, value_bytes_max } => load_large(&mut connection, &record, value_bytes_max),
    });
    if result.is_err() {
        lock().take();
    }
    result
}

/// The size of a large collection's parts. A node charges a ZADD up to eight times its part's size.
pub(super) fn part_bytes(value_bytes_max: usize) -> usize {
    BATCH_BYTES.min(value_bytes_max / 8)
}

/// Whether a value needs [`write_large`] instead of [`push_write`].
pub(super) fn is_large(value: &Value, part_bytes: usize) -> bool {
    !matches!(value, Value::String(_)) && element_sizes(value).sum::<usize>() > part_bytes
}

pub(super) fn push_write(record: &Record, pipeline: &mut Pipeline) {
    let (key, expiry) = (&record.key[..], record.expires_ms.map(|at_ms| at_ms.to_string()));
    match (&record.value, expiry.as_ref().map(String::as_bytes)) {
        (Value::String(string), None) => pipeline.push(&[b"SET", key, string]),
        (Value::String(string), Some(expiry)) => pipeline.push(&[b"SET", key, string, b"PXAT", expiry]),
        (value, expiry) => {
            let payload = annulus_rdb::dump(value);
            pipeline.push(&[b"RESTORE", key, expiry.unwrap_or(b"0"), &payload, b"REPLACE", b"ABSTTL"]);
        }
    }
}

pub(super) fn write_batch(
    connection: &mut Connection,
    database: u64,
    pipeline: &Pipeline,
) -> Result<(), TransferError> {
    let replies = connection.send(database, pipeline)?;
    match replies.iter().position(|reply| !matches!(reply, Reply::Bytes(_) | Reply::Integer(_))) {
        Some(at) => Err(TransferError::of_key(&pipeline.key(at), replies[at].describe())),
        None => Ok(()),
    }
}

/// Writes a large collection, and leaves its key as it was if that fails.
fn load_large(connection: &mut Connection, record: &Record, value_bytes_max: usize) -> Result<(), TransferError> {
    if refuses_parts(connection, record, value_bytes_max)? {
        return write_whole(connection, record, value_bytes_max);
    }
    if connection.ask(record.database, &[b"EXISTS", &record.key])? != Reply::Integer(0) {
        return replace_large(connection, record, value_bytes_max);
    }
    write_parts(connection, record, value_bytes_max).map_err(|error| {
        match connection.send_once(record.database, &Pipeline::of(&[b"DEL", &record.key])).as_deref() {
            Ok([Reply::Integer(_)]) => error,
            _ => error.followed_by(&may_be_incomplete(record)),
        }
    })
}

fn replace_large(connection: &mut Connection, record: &Record, value_bytes_max: usize) -> Result<(), TransferError> {
    if try_replace_whole(connection, record, value_bytes_max)? {
        return Ok(());
    }
    require_rights_for_parts(connection, record)?;
    let old = OldValue::save(connection, record.database, &record.key)?;
    let Err(error) = write_parts(connection, record, value_bytes_max) else { return Ok(()) };
    let Some(mut old) = old else { return Err(error.followed_by(&may_be_incomplete(record))) };
    Err(match write_back(connection, &mut old.siblings, value_bytes_max) {
        Ok(()) => error.followed_by(&format!("The key {} has its old value again.", shown(&record.key))),
        Err(why) => error
            .followed_by(&may_be_incomplete(record))
            .followed_by(&format!("Its old value cannot be written back: {why}"))
            .followed_by(&old.keep_file()),
    })
}

/// Replaces the rest of a failed write by the key's old values. That rest may have filled the node.
fn write_back(
    connection: &mut Connection,
    siblings: &mut [Record],
    value_bytes_max: usize,
) -> Result<(), TransferError> {
    let old = &siblings[0];
    connection.waits_for_space = true;
    write_batch(connection, old.database, &Pipeline::of(&[b"DEL", &old.key]))?;
    if siblings.len() > 1 {
        write_siblings(connection, siblings)?;
    } else if !is_large(&old.value, part_bytes(value_bytes_max)) {
        let mut pipeline = Pipeline::default();
        push_write(old, &mut pipeline);
        write_batch(connection, old.database, &pipeline)?;
    } else {
        write_large(connection, old, value_bytes_max)?;
    }
    if old.expires_ms.is_some() || connection.ask(old.database, &[b"PEXPIRETIME", &old.key])? == Reply::Integer(-1) {
        return Ok(());
    }
    // The key's keyspace has given it an expiry. PERSIST would merge siblings.
    if siblings.len() == 1 {
        return write_batch(connection, old.database, &Pipeline::of(&[b"PERSIST", &old.key]));
    }
    siblings.iter_mut().for_each(|sibling| sibling.expires_ms = Some(NEVER_MS));
    write_siblings(connection, siblings)
}

pub(super) fn may_be_incomplete(record: &Record) -> String {
    format!("The key {} may be missing or incomplete now.", shown(&record.key))
}

/// Fails if the user may not run a command that follows the DEL of a key.
fn require_rights_for_parts(connection: &mut Connection, record: &Record) -> Result<(), TransferError> {
    let (add, count) = commands_of(&record.value);
    let mut commands = vec![add, count];
    if record.expires_ms.is_some() {
        commands.push(b"PEXPIREAT");
    }
    match rights::denials_of_commands(connection, record.database, commands)?.first() {
        Some(denial) => Err(TransferError::of_key(&record.key, denial.describe())),
        None => Ok(()),
    }
}

/// Replaces a key with one RESTORE. Returns false, and has changed nothing, if the collection needs parts.
fn try_replace_whole(
    connection: &mut Connection,
    record: &Record,
    value_bytes_max: usize,
) -> Result<bool, TransferError> {
    let bytes_max = match record.value {
        Value::SortedSet(_) | Value::ExpiringHash(_) => value_bytes_max.min(TWO_TREES_BYTES_MAX),
        _ => value_bytes_max,
    };
    // The first condition avoids encoding a huge collection.
    if element_sizes(&record.value).sum::<usize>() > bytes_max || !sizes::fits_whole(&record.value, bytes_max) {
        return Ok(false);
    }
    let mut pipeline = Pipeline::default();
    push_write(record, &mut pipeline);
    let Reply::Error(text) = connection.send(record.database, &pipeline)?.remove(0) else { return Ok(true) };
    // A node also limits the decoded size, and a user may have only the rights for parts.
    let is_too_large = text.starts_with("ERR Annulus does not restore") || text.contains("proto-max-bulk-len");
    if is_too_large || text.starts_with("NOPERM") { Ok(false) } else { Err(TransferError::of_key(&record.key, &text)) }
}

pub(super) fn write_large(
    connection: &mut Connection,
    record: &Record,
    value_bytes_max: usize,
) -> Result<(), TransferError> {
    if refuses_parts(connection, record, value_bytes_max)? {
        return write_whole(connection, record, value_bytes_max);
    }
    write_parts(connection, record, value_bytes_max)
}

/// Whether the target would refuse a part of a collection. That must be known before the DEL of its key.
fn refuses_parts(connection: &mut Connection, record: &Record, value_bytes_max: usize) -> Result<bool, TransferError> {
    Ok(!sizes::fits_in_parts(&record.value, value_bytes_max)
        || !fits_cart_in_parts(&record.value, value_bytes_max) && merges(connection, record)?)
}

fn write_parts(connection: &mut Connection, record: &Record, value_bytes_max: usize) -> Result<(), TransferError> {
    let mut backoff = Backoff::new();
    while let Some(failure) = try_large(connection, record, value_bytes_max)? {
        backoff.wait(&failure)?;
    }
    Ok(())
}

/// Writes a large collection once. Returns the failure after which it must begin anew.
fn try_large(
    connection: &mut Connection,
    record: &Record,
    value_bytes_max: usize,
) -> Result<Option<String>, TransferError> {
    let Record { database, key, expires_ms, value } = record;
    let parts = parts(key, value, value_bytes_max);
    let count = Pipeline::of(&[commands_of(value).1, key]);
    let expiry = expires_ms.map(|at_ms| Pipeline::of(&[b"PEXPIREAT", key, at_ms.to_string().as_bytes()]));
    let mut last = 0;
    for commands in std::iter::once(Ok(Pipeline::of(&[b"DEL", key]))).chain(parts).chain([Ok(count)]) {
        let commands = commands.map_err(|error| TransferError::of_key(key, &error.to_string()))?;
        last = match connection.send_once(*database, &commands).map(first_failure) {
            Ok(Reply::Integer(number)) => number,
            Ok(reply) if reply.transient_error().is_some() => return Ok(Some(reply.describe().to_owned())),
            Ok(reply) if reply.describe() == MERGING => {
                return write_whole(connection, record, value_bytes_max).map(|()| None);
            }
            Ok(reply) => return Err(TransferError::of_key(key, reply.describe())),
            Err(error) if error.is_denial() => return Err(error.into()),
            Err(error) => return Ok(Some(error.to_string())),
        };
    }
    // A part from a lost connection may have arrived after the DEL.
    if !is_length_of(value, last) {
        return Ok(Some(
            TransferError::of_key(key, &format!("it has {last} elements, unlike the source's")).to_string(),
        ));
    }
    match expiry.map(|command| connection.send(*database, &command)).transpose()?.as_deref() {
        Some([Reply::Error(text)]) => Err(TransferError::of_key(key, text)),
        _ => Ok(None),
    }
}

/// Whether a keyspace that merges would take all parts of a collection.
pub(super) fn fits_cart_in_parts(value: &Value, value_bytes_max: usize) -> bool {
    match value {
        Value::Hash(_) | Value::Set(_) => sizes::fits_in_packed_parts(value, value_bytes_max),
        Value::ExpiringHash(_) => false,
        _ => true,
    }
}

/// Whether the target says that a key is under `conflicts merge`.
fn merges(connection: &mut Connection, record: &Record) -> Result<bool, TransferError> {
    let policy = connection.ask(record.database, &[b"DYN.KEYSPACE", &record.key])?;
    Ok(matches!(policy.field("conflicts"), Some(Reply::Bytes(conflicts)) if conflicts == b"merge"))
}

fn too_large_to_merge(record: &Record, bytes_max: usize) -> TransferError {
    let why = format!(
        "a hash or set under `conflicts merge` has at most {bytes_max} bytes (proto-max-bulk-len); remove its keyspace \
         from the target for the import"
    );
    TransferError::of_key(&record.key, &why)
}

/// Replaces a key by a collection, with one command. Only a keyspace that merges sends one here that is too large for it.
fn write_whole(connection: &mut Connection, record: &Record, value_bytes_max: usize) -> Result<(), TransferError> {
    if !sizes::fits_whole(&record.value, value_bytes_max) {
        return Err(too_large_to_merge(record, value_bytes_max));
    }
    let mut pipeline = Pipeline::default();
    push_write(record, &mut pipeline);
    write_batch(connection, record.database, &pipeline)
}

/// The first reply that is no integer, or else the first.
fn first_failure(mut replies: Vec<Reply>) -> Reply {
    replies.swap_remove(replies.iter().position(|reply| !matches!(reply, Reply::Integer(_))).unwrap_or(0))
}

/// Whether a node that has a collection may count so many elements now.
pub(super) fn is_length_of(value: &Value, found: i64) -> bool {
    let Ok(found) = usize::try_from(found) else { return false };
    match value {
        Value::Stream(stream) => stream.length() == found as u64,
        Value::ExpiringHash(fields) => {
            (fields.iter().filter(|field| !may_have_expired(field.2)).count()..=fields.len()).contains(&found)
        }
        _ => element_sizes(value).count() == found,
    }
}

/// The commands that fill an absent key with a collection.
fn parts<'a>(
    key: &'a [u8],
    value: &'a Value,
    value_bytes_max: usize,
) -> Box<dyn Iterator<Item = io::Result<Pipeline>> + 'a> {
    let part_bytes = part_bytes(value_bytes_max);
    if let Value::Stream(stream) = value {
        return Box::new(streams::parts(key, stream, part_bytes));
    }
    let mut order = tree_order(value);
    let sizes = sizes::of_elements(value);
    if let Value::SortedSet(_) = value
        && let Some(largest) = order.iter().position(|at| sizes[*at].charged > value_bytes_max / 2)
    {
        // Only the write that creates the set takes it.
        order[..=largest].rotate_right(1);
    }
    let sizes: Vec<_> = order.iter().map(|at| sizes[*at]).collect();
    let mut ranges = split(sizes.iter().map(|size| size.charged), part_bytes);
    if let Value::Hash(_) | Value::Set(_) = value {
        ranges = sizes::split_for_packed(ranges, &sizes, value_bytes_max);
    }
    Box::new(ranges.into_iter().map(move |range| Ok(part(key, value, &order[range]))))
}

/// The commands that add a collection's elements, and that count them.
pub(super) fn commands_of(value: &Value) -> (&'static [u8], &'static [u8]) {
    match value {
        Value::String(_) => unreachable!("a string is written whole"),
        Value::List(_) => (b"RPUSH", b"LLEN"),
        Value::Set(_) => (b"SADD", b"SCARD"),
        Value::Hash(_) => (b"HSET", b"HLEN"),
        Value::SortedSet(_) => (b"ZADD", b"ZCARD"),
        Value::ExpiringHash(_) => (b"HSETEX", b"HLEN"),
        Value::Stream(_) => (b"DYN.XLOAD", b"XLEN"),
    }
}

/// The bytes that each element takes in a node. A string or a stream counts as one.
pub(super) fn element_sizes(value: &Value) -> impl Iterator<Item = usize> {
    let lengths: Box<dyn Iterator<Item = usize>> = match value {
        Value::String(string) => Box::new(std::iter::once(string.len())),
        Value::List(elements) | Value::Set(elements) => Box::new(elements.iter().map(Vec::len)),
        Value::Hash(fields) => Box::new(fields.iter().map(|(field, value)| field.len() + value.len())),
        Value::SortedSet(members) => Box::new(members.iter().map(|(member, _)| member.len())),
        Value::ExpiringHash(fields) => {
            Box::new(fields.iter().map(|(field, value, _)| field.len() + value.len() + size_of::<u64>()))
        }
        Value::Stream(stream) => Box::new(std::iter::once(stream.bytes())),
    };
    lengths.map(|length| length + Element::OVERHEAD_BYTES)
}

/// The positions of a collection's elements, in the order of a node's pages. A sorted set has a second tree, by
/// score, whose pages are still written at random.
fn tree_order(value: &Value) -> Vec<usize> {
    let mut order: Vec<usize> = (0..element_sizes(value).count()).collect();
    match value {
        Value::String(_) | Value::List(_) | Value::Stream(_) => {}
        Value::ExpiringHash(fields) => order.sort_by_cached_key(|at| cursor_of(&fields[*at].0)),
        Value::Set(members) => order.sort_by_cached_key(|at| cursor_of(&members[*at])),
        Value::Hash(fields) => order.sort_by_cached_key(|at| cursor_of(&fields[*at].0)),
        Value::SortedSet(members) => order.sort_by_cached_key(|at| cursor_of(&members[*at].0)),
    }
    order
}

/// The positions of each part's elements, given their sizes. An element beyond the size is a part of its own.
pub(super) fn split(sizes: impl Iterator<Item = usize>, part_bytes: usize) -> Vec<std::ops::Range<usize>> {
    let (mut parts, mut bytes) = (Vec::<std::ops::Range<usize>>::new(), 0);
    for (at, size) in sizes.enumerate() {
        match parts.last_mut() {
            Some(last) if bytes + size <= part_bytes && last.len() < PART_ELEMENTS_MAX => {
                (last.end, bytes) = (at + 1, bytes + size);
            }
            _ => {
                parts.push(at..at + 1);
                bytes = size;
            }
        }
    }
    parts
}

/// The command that adds the elements at some positions.
fn part(key: &[u8], value: &Value, positions: &[usize]) -> Pipeline {
    let (mut words, scores): (Vec<&[u8]>, Vec<String>);
    words = vec![commands_of(value).0, key];
    let positions = positions.iter().copied();
    match value {
        Value::String(_) | Value::Stream(_) => unreachable!("it has no positions"),
        Value::ExpiringHash(fields) => return expiring_part(key, positions.map(|at| &fields[at]).collect()),
        Value::List(elements) | Value::Set(elements) => words.extend(positions.map(|at| &elements[at][..])),
        Value::Hash(fields) => words.extend(positions.flat_map(|at| [&fields[at].0[..], &fields[at].1])),
        Value::SortedSet(members) => {
            scores = positions.clone().map(|at| sizes::score_text(members[at].1)).collect();
            words.extend(positions.zip(&scores).flat_map(|(at, score)| [score.as_bytes(), &members[at].0]));
        }
    }
    Pipeline::of(&words)
}

/// One HSETEX for each expiry, so that no field is ever there without its own.
fn expiring_part(key: &[u8], mut fields: Vec<&ExpiringField>) -> Pipeline {
    let mut pipeline = Pipeline::default();
    fields.sort_by_key(|field| field.2);
    for fields in fields.chunk_by(|one, other| one.2 == other.2) {
        let (expiry, count) = (fields[0].2.map(|at_ms| at_ms.to_string()), fields.len().to_string());
        let mut words: Vec<&[u8]> = vec![b"HSETEX", key];
        words.extend(expiry.iter().flat_map(|at_ms| [b"PXAT", at_ms.as_bytes()]));
        words.extend([b"FIELDS", count.as_bytes()]);
        words.extend(fields.iter().flat_map(|(field, value, _)| [&field[..], value]));
        pipeline.push(&words);
    }
    pipeline
}
