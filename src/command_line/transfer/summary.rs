//! Which of a source's keys the target can store, and the counts of an import.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use annulus_engine::format::record;
use annulus_object::Database;
use annulus_rdb::{Entry, Limits, Unsupported, Value};

use super::libraries::Libraries;
use super::loader::Record;
use super::rights::RightsCheck;
use super::{CommonFlags, DATABASES, now_ms, shown, sizes};
use crate::backup::unix_ms;
use crate::commands::data::{dump, stream};

/// The importer holds a few decoded values at a time, each of at most this size.
const DECODED_BYTES_MAX: usize = 4 << 30;
/// The longest key in database 0, and in the others.
const KEY_BYTES_MAX: [usize; 2] = [record::KEY_BYTES_MAX, record::KEY_BYTES_MAX - Database::NAME_BYTES];
const EXAMPLES_MAX: usize = 10;

/// The fate of a source's entry.
pub(super) enum Verdict {
    Write(Record),
    Unselected,
    Expired,
    /// Its kind in the plural, and its key.
    Unsupported(String, Vec<u8>),
}

/// The user's selection and the target's limits.
#[derive(Clone, Copy)]
pub(super) struct Filter<'a> {
    pub(super) flags: &'a CommonFlags,
    /// The target's `proto-max-bulk-len`.
    pub(super) value_bytes_max: usize,
    /// In a dry run, it gets each key that would be written.
    pub(super) rights: Option<&'a Mutex<RightsCheck>>,
}

impl Filter<'_> {
    pub(super) fn limits(self) -> Limits {
        Limits { element_bytes_max: self.value_bytes_max, value_bytes_max: DECODED_BYTES_MAX }
    }

    pub(super) fn judge(self, Entry { database, key, expires_ms, value }: Entry) -> Verdict {
        let Some(database) = self.flags.target_of(database).filter(|_| self.flags.selects(&key)) else {
            return Verdict::Unselected;
        };
        if expires_ms.is_some_and(|at_ms| at_ms <= now_ms()) {
            return Verdict::Expired;
        }
        let Some(value) = value.map(|value| dump::with_live_fields(value, unix_ms())).transpose() else {
            return Verdict::Expired;
        };
        let kind = match value {
            Err(kind) => kind.to_string(),
            Ok(_) if database >= DATABASES => "keys in databases above 15".to_owned(),
            Ok(_) if !can_name(database, &key) => "keys that are too long".to_owned(),
            Ok(value) if !sizes::can_write(&value, self.value_bytes_max) => Unsupported::TooLarge.to_string(),
            Ok(Value::Stream(stream)) if !stream::transfer::is_within_limits(&stream) => {
                Unsupported::TooLarge.to_string()
            }
            Ok(value) => {
                let record = Record { database, key, expires_ms, value };
                if let Some(rights) = self.rights {
                    rights.lock().expect("no reader panics").add(&record);
                }
                return Verdict::Write(record);
            }
        };
        Verdict::Unsupported(kind, key)
    }
}

/// Whether a node can have a key of this database and name.
pub(super) fn can_name(database: u64, key: &[u8]) -> bool {
    database < DATABASES && key.len() <= KEY_BYTES_MAX[usize::from(database > 0)]
}

/// The result of one pass over a source.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) keys: u64,
    /// A line for each part of a backup that cannot be restored.
    pub(super) gaps: Vec<String>,
    /// The target's databases into which the keys go.
    pub(super) databases: BTreeSet<u64>,
    pub(super) expired: u64,
    /// The target's other keys that were deleted, if the user has asked for that.
    pub(super) removed: Option<u64>,
    pub(super) unsupported: Tally,
    pub(super) differences: Tally,
    pub(super) repeated: Tally,
    pub(super) libraries: Libraries,
}

impl Summary {
    pub(super) fn count_key(&mut self, database: u64) {
        self.keys += 1;
        self.databases.insert(database);
    }
}

/// For each kind of keys their number, and the first ones.
#[derive(Default)]
pub(super) struct Tally(BTreeMap<String, (u64, Vec<String>)>);

impl Tally {
    pub(super) fn add(&mut self, kind: &str, key: &[u8]) {
        let (count, examples) = self.0.entry(kind.to_owned()).or_default();
        *count += 1;
        examples.extend((examples.len() < EXAMPLES_MAX && !key.is_empty()).then(|| shown(key)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn counts(&self) -> BTreeMap<&str, u64> {
        self.0.iter().map(|(kind, (count, _))| (kind.as_str(), *count)).collect()
    }

    /// An indented line for each kind, each after a line break.
    pub(super) fn lines(&self) -> String {
        let line = |(kind, (count, examples)): (&String, &(u64, Vec<String>))| {
            let examples = if examples.is_empty() { String::new() } else { format!(" ({})", examples.join(", ")) };
            format!("\n  {kind}: {count}{examples}")
        };
        self.0.iter().map(line).collect()
    }
}
