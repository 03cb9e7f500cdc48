//! `annulus import FILE…`: reads RDB files twice, first to check them and then to write their keys.
//!
//! Invariant: nothing is written unless every file is whole, and every key is supported or skipped by request.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Seek};
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use annulus_engine::format::record;
use annulus_object::Database;
use annulus_object::value::Element;
use annulus_rdb::{Entry, Limits, Reader, Unsupported, Value};
use serde_json::json;

use super::connection::Connection;
use super::loader::{Loader, Record};
use super::progress::Progress;
use super::{CommonFlags, DATABASES, TransferError, shown};

/// The importer holds a few decoded values at a time, each of at most this size.
const DECODED_BYTES_MAX: usize = 4 << 30;
/// The longest key in database 0, and in the others.
const KEY_BYTES_MAX: [usize; 2] = [record::KEY_BYTES_MAX, record::KEY_BYTES_MAX - Database::NAME_BYTES];
/// The bytes of a collection beside its elements, rounded up.
const COLLECTION_HEADER_BYTES: usize = 64;
/// The longest text of a score, rounded up.
const SCORE_BYTES_MAX: usize = 32;
const EXAMPLES_MAX: usize = 10;

/// The flags of `annulus import`.
#[derive(Debug, clap::Args)]
pub struct Import {
    /// RDB files of Redis or Valkey, such as one of each primary; of equal keys the last counts
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Write into databases that have keys, and replace the keys of the same name
    #[arg(long)]
    replace: bool,
    /// Leave out the keys that Annulus cannot store, instead of refusing the files
    #[arg(long)]
    skip_unsupported: bool,
    /// Check the files and the target, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonFlags,
}

/// The fate of a file's entry.
enum Verdict {
    Write(Record),
    Unselected,
    Expired,
    /// Its kind in the plural, and its key.
    Unsupported(String, Vec<u8>),
}

/// The result of one pass over the files.
#[derive(Default)]
struct Summary {
    keys: u64,
    databases: BTreeSet<u64>,
    expired: u64,
    /// For each kind its number, and the first keys.
    unsupported: BTreeMap<String, (u64, Vec<String>)>,
}

/// An open file. Both passes read the same one, even if Redis replaces it meanwhile.
struct Source<'a> {
    path: &'a Path,
    file: File,
    bytes: u64,
}

/// One reading of all files.
struct Pass<'a> {
    import: &'a Import,
    value_bytes_max: usize,
    began: Instant,
    progress: Progress,
    bytes_done: u64,
    summary: Summary,
}

impl Import {
    /// Runs the import, and returns its report.
    pub fn run(&self) -> Result<String, TransferError> {
        let began = Instant::now();
        let sources = self.files.iter().map(|path| Source::open(path)).collect::<Result<Vec<_>, _>>()?;
        let mut connection = Connection::open(&self.common)?;
        connection.require_all_slots()?;
        let value_bytes_max = connection.setting("proto-max-bulk-len")?;
        let unwritten = |error| TransferError::Failed(format!("{error}\nNothing was written."));

        let mut pass = Pass::new(self, "checking", &sources, value_bytes_max);
        sources.iter().try_for_each(|source| pass.read(source, None)).map_err(unwritten)?;
        let summary = pass.end();
        self.check(&summary, &mut connection).map_err(unwritten)?;
        if self.dry_run {
            return Ok(self.report(&summary, began));
        }

        let mut pass = Pass::new(self, "writing", &sources, value_bytes_max);
        for source in &sources {
            // A loader ends before the next file begins, which may have the same keys.
            let mut loader = Loader::start(&self.common, value_bytes_max)?;
            let read = pass.read(source, Some(&mut loader));
            loader.finish().and(read).map_err(|error| {
                TransferError::Failed(format!("{error}\nSome keys are written. Run the import again with --replace."))
            })?;
        }
        Ok(self.report(&pass.end(), began))
    }

    fn check(&self, summary: &Summary, connection: &mut Connection) -> Result<(), TransferError> {
        if !summary.unsupported.is_empty() && !self.skip_unsupported {
            let kinds = summary.unsupported_lines();
            let text = format!("Annulus cannot store these; --skip-unsupported leaves them out:{kinds}");
            return Err(TransferError::Failed(text));
        }
        for database in summary.databases.iter().filter(|_| !self.replace) {
            if connection.count_keys(*database)? > 0 {
                let text = format!("database {database} has keys already; --replace overwrites those of the same name");
                return Err(TransferError::Failed(text));
            }
        }
        Ok(())
    }

    fn report(&self, summary: &Summary, began: Instant) -> String {
        let (Summary { keys, expired, databases, .. }, seconds) = (summary, began.elapsed().as_secs_f64());
        if self.common.json {
            let skipped: BTreeMap<_, _> = summary.unsupported.iter().map(|(kind, (count, _))| (kind, count)).collect();
            let report = json!({
                "dry_run": self.dry_run, "keys": keys, "databases": databases, "expired": expired, "skipped": skipped,
                "seconds": seconds,
            });
            return report.to_string();
        }
        let done = if self.dry_run { "would import" } else { "imported" };
        let mut text = format!("{done} {keys} keys in {seconds:.1} s; {expired} more had expired");
        if !summary.unsupported.is_empty() {
            text += &format!("\nskipped:{}", summary.unsupported_lines());
        }
        text
    }
}

impl Summary {
    fn unsupported_lines(&self) -> String {
        let line = |(kind, (count, examples)): (&String, &(u64, Vec<String>))| {
            let examples = if examples.is_empty() { String::new() } else { format!(" ({})", examples.join(", ")) };
            format!("\n  {kind}: {count}{examples}")
        };
        self.unsupported.iter().map(line).collect()
    }
}

impl<'a> Source<'a> {
    fn open(path: &'a Path) -> Result<Self, TransferError> {
        let failed = |why: &dyn std::fmt::Display| TransferError::Failed(format!("{}: {why}", path.display()));
        if path.to_string_lossy().contains("://") {
            // The address may have a password in it.
            let text = "a source is an RDB file, not an address: `redis-cli --rdb FILE` fetches one from a server";
            return Err(TransferError::Failed(text.to_owned()));
        }
        if !path.metadata().map_err(|error| failed(&error))?.is_file() {
            return Err(failed(&"it is no regular file, so it cannot be read twice: save the RDB data in a file"));
        }
        let file = File::open(path).map_err(|error| failed(&error))?;
        let bytes = file.metadata().map_err(|error| failed(&error))?.len();
        Ok(Self { path, file, bytes })
    }
}

impl<'a> Pass<'a> {
    fn new(import: &'a Import, label: &'static str, sources: &[Source<'_>], value_bytes_max: usize) -> Self {
        let progress = Progress::new(label, sources.iter().map(|source| source.bytes).sum());
        Self { import, value_bytes_max, began: Instant::now(), progress, bytes_done: 0, summary: Summary::default() }
    }

    fn end(self) -> Summary {
        self.summary
    }

    /// Reads a file to its end, or until the loader has stopped.
    fn read(&mut self, source: &Source<'_>, mut loader: Option<&mut Loader>) -> Result<(), TransferError> {
        let failed = |why: &dyn std::fmt::Display| TransferError::Failed(format!("{}: {why}", source.path.display()));
        let mut input = BufReader::with_capacity(1 << 20, &source.file);
        input.rewind().map_err(|error| failed(&error))?;
        let limits = Limits { element_bytes_max: self.value_bytes_max, value_bytes_max: DECODED_BYTES_MAX };
        let mut reader = Reader::new(input, limits).map_err(|error| failed(&error))?;
        while let Some(entry) = reader.next_entry().map_err(|error| failed(&error))? {
            match self.judge(entry) {
                Verdict::Write(record) => {
                    self.summary.keys += 1;
                    self.summary.databases.insert(record.database);
                    if let Some(loader) = &mut loader {
                        self.import.common.pace(self.began, self.summary.keys);
                        if loader.add(record).is_err() {
                            break;
                        }
                    }
                }
                Verdict::Unselected => {}
                Verdict::Expired => self.summary.expired += 1,
                Verdict::Unsupported(kind, key) => {
                    let (count, examples) = self.summary.unsupported.entry(kind).or_default();
                    *count += 1;
                    examples.extend((examples.len() < EXAMPLES_MAX && !key.is_empty()).then(|| shown(&key)));
                }
            }
            self.progress.update(self.bytes_done + reader.offset(), self.summary.keys);
        }
        self.bytes_done += source.bytes;
        Ok(())
    }

    fn judge(&self, Entry { database, key, expires_ms, value }: Entry) -> Verdict {
        let flags = &self.import.common;
        let Some(database) = flags.target_of(database).filter(|_| flags.selects(&key)) else {
            return Verdict::Unselected;
        };
        if expires_ms.is_some_and(has_passed) {
            return Verdict::Expired;
        }
        let kind = match value {
            Err(kind) => kind.to_string(),
            Ok(_) if database >= DATABASES => "keys in databases above 15".to_owned(),
            Ok(_) if key.len() > KEY_BYTES_MAX[usize::from(database > 0)] => "keys that are too long".to_owned(),
            Ok(value) if !self.has_room_for_each_element(&value) => Unsupported::TooLarge.to_string(),
            Ok(value) => return Verdict::Write(Record { database, key, expires_ms, value }),
        };
        Verdict::Unsupported(kind, key)
    }

    /// One write adds at most `proto-max-bulk-len` to a collection, and an element cannot be split. A sorted set's tree
    /// has each member twice.
    fn has_room_for_each_element(&self, value: &Value) -> bool {
        let fits = |bytes: usize| bytes + 2 * Element::OVERHEAD_BYTES + COLLECTION_HEADER_BYTES <= self.value_bytes_max;
        match value {
            Value::String(_) => true,
            Value::List(elements) | Value::Set(elements) => elements.iter().all(|element| fits(element.len())),
            Value::Hash(fields) => fields.iter().all(|(field, value)| fits(field.len() + value.len())),
            Value::SortedSet(members) => members.iter().all(|(member, _)| fits(2 * (member.len() + SCORE_BYTES_MAX))),
        }
    }
}

fn has_passed(unix_ms: i64) -> bool {
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis());
    !u128::try_from(unix_ms).is_ok_and(|unix_ms| unix_ms > now_ms)
}
