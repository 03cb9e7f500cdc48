//! `get`: the current record of one key.

use std::io::Write;
use std::path::Path;

use annulus_engine::record::Kind;
use annulus_engine::{RecordRef, index::IndexHash};
use annulus_node_meta::CoreMap;
use annulus_object::Database;

use super::{Verdict, tell};
use crate::commands::dump::write_with_elements;
use crate::failure::Failure;
use crate::finding::Findings;
use crate::log::Scope;
use crate::pages::Pages;
use crate::state::Partition;
use crate::store::{Store, Wanted, record_of};
use crate::text;
use crate::typed;
use crate::version::Version;

/// Maximum attempts to find a record in a log that changes concurrently.
const TRIES: usize = 5;

/// Prints the record of a key of a database.
pub(crate) fn run(
    path: &Path,
    (database, key): (u8, &str),
    raw: bool,
    json: bool,
    out: &mut dyn Write,
) -> Result<Verdict, Failure> {
    let (database, mut key) = (Database::new(database).expect("checked with the arguments"), text::unescape(key)?);
    if !database.stores_plainly(&key) {
        let mut name = Vec::new();
        database.push_name(&key, &mut name);
        key = name;
    }
    for _ in 1..TRIES {
        if let (verdict, true) = look(path, &key, (raw, json), out)? {
            return Ok(verdict);
        }
    }
    look(path, &key, (raw, json), out).map(|(verdict, _)| verdict)
}

/// One attempt. Returns `false` if the record was overwritten in the log, so that the caller should retry.
fn look(path: &Path, key: &[u8], form: (bool, bool), out: &mut dyn Write) -> Result<(Verdict, bool), Failure> {
    let mut store = Store::open_with(path, |listing| {
        // The other cores' logs cannot contain the key.
        let map = listing.meta.as_ref().map(|meta| CoreMap::new(meta.partitions, meta.cores));
        let wanted = Store::locate(listing.meta.as_ref(), key);
        Scope { core: map.zip(wanted).map(|(map, wanted)| map.core_of(wanted.partition)), ..Scope::default() }
    })?;
    let wanted = Store::locate(store.meta(), key);
    let mut findings = store.findings.clone();
    for number in store.partitions() {
        if wanted.is_some_and(|wanted| wanted.partition != number) {
            continue;
        }
        let partition = store.partition(number, false)?;
        findings.extend(partition.findings.clone());
        let found = find(&store, &partition, wanted, key, &mut findings)?;
        let Some((version, bytes)) = found else { continue };
        let verdict = tell(&findings);
        let record = record_of(&bytes, number, &version).expect("it was checked when it was found");
        let is_value = print(&store, &partition, &version, &record, form, out)?;
        return Ok((if is_value || verdict == Verdict::Found { verdict } else { Verdict::Absent }, true));
    }
    if findings.has_stale() {
        return Ok((Verdict::Absent, false));
    }
    let verdict = tell(&findings);
    // Stderr may be closed.
    let _ = writeln!(std::io::stderr(), "annulus-inspect: there is no record of {}", text::key(key, 200));
    Ok((if verdict == Verdict::Found { verdict } else { Verdict::Absent }, true))
}

/// Finds the key's current record by its hash, or by a full scan if the hash is unknown.
fn find(
    store: &Store,
    partition: &Partition,
    wanted: Option<Wanted>,
    key: &[u8],
    findings: &mut Findings,
) -> Result<Option<(Version, Vec<u8>)>, Failure> {
    let candidates = match wanted {
        None => partition.current.as_slice(),
        Some(wanted) => partition.current_of(IndexHash::of(wanted.hash)),
    };
    for version in candidates {
        let bytes = store.bytes_of(partition, version)?;
        match record_of(&bytes, partition.number, version) {
            Ok(record) if record.key() == key => return Ok(Some((version.clone(), bytes.into_owned()))),
            Ok(_) => {}
            Err(error) => store.note_unreadable(partition, version, &error, findings),
        }
    }
    Ok(None)
}

/// Prints the record. Returns whether it has a complete, unexpired value other than an empty collection.
fn print(
    store: &Store,
    partition: &Partition,
    version: &Version,
    record: &RecordRef<'_>,
    (raw, json): (bool, bool),
    out: &mut dyn Write,
) -> Result<bool, Failure> {
    let site = partition.site_of(&store.log, version);
    if raw {
        if record.kind() == Kind::Siblings {
            return Err(Failure::several_values());
        }
        out.write_all(&typed::raw(record.body())?)?;
    } else {
        let mut findings = Findings::default();
        if !write_with_elements(&site, record, &Pages::new(store, partition)?, json, &mut findings, out)? {
            tell(&findings);
            return Ok(false);
        }
    }
    Ok(record.is_shown(text::now_unix_ms()) && !record.is_hidden())
}
