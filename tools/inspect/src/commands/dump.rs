//! `dump`: records as text, partition by partition in the order of their hashes.

use std::io::Write;
use std::ops::RangeInclusive;

use annulus_engine::record::Kind;
use annulus_engine::{RecordRef, hint_home, hint_target};
use annulus_object::retention;
use annulus_object::{Database, Dot, SiblingRef};
use serde_json::{Value, json};

use super::{Verdict, check_partition, dot_json, dot_text, tell};
use crate::arguments::{DumpArguments, FilterArguments};
use crate::failure::Failure;
use crate::finding::{Findings, Site};
use crate::json_array::JsonArray;
use crate::pages::Pages;
use crate::state::{Fate, Partition};
use crate::store::{Store, record_of};
use crate::text;
use crate::trees;
use crate::typed;
use crate::version::Version;

/// Bytes of a value that are printed.
pub(crate) const VALUE_EXCERPT_BYTES: usize = 80;

/// Which records are wanted.
pub(crate) struct Filter {
    pub key: Option<Vec<u8>>,
    prefix: Vec<u8>,
    partition: Option<u16>,
    hashes: RangeInclusive<u128>,
}

impl Filter {
    pub(crate) fn new(arguments: &FilterArguments) -> Result<Self, Failure> {
        let bytes = |text: &Option<String>| text.as_deref().map(text::unescape).transpose();
        let range = |text: &Option<String>| text.as_deref().map(text::hash_range).transpose();
        let from = range(&arguments.from)?.map_or(0, |(low, _)| low);
        let to = range(&arguments.to)?.map_or(u128::MAX, |(_, high)| high);
        Ok(Self {
            key: bytes(&arguments.key)?,
            prefix: bytes(&arguments.prefix)?.unwrap_or_default(),
            partition: arguments.partition,
            hashes: from..=to,
        })
    }

    /// Whether a version may match, judged without reading its record.
    fn may_accept(&self, version: &Version) -> bool {
        let [first, last] = version.hashes();
        first <= *self.hashes.end() && last >= *self.hashes.start()
    }

    pub(crate) fn accepts_key(&self, key: &[u8]) -> bool {
        self.key.as_deref().is_none_or(|wanted| wanted == key) && key.starts_with(&self.prefix)
    }

    fn accepts(&self, record: &RecordRef<'_>) -> bool {
        self.hashes.contains(&record.hash()) && self.accepts_key(Database::split(record.key()).1)
    }
}

struct Dump<'a> {
    arguments: &'a DumpArguments,
    filter: Filter,
    findings: Findings,
    /// No large collection has lacked a page.
    is_complete: bool,
}

/// Prints the records of a path.
pub(crate) fn run(arguments: &DumpArguments, out: &mut dyn Write) -> Result<Verdict, Failure> {
    let filter = Filter::new(&arguments.filter)?;
    let mut store = Store::open(&arguments.path)?;
    check_partition(filter.partition, store.meta().map(|meta| meta.partitions as usize))?;
    let wanted = filter.key.as_deref().and_then(|key| Store::locate(store.meta(), key));
    let only = filter.partition.or(wanted.map(|wanted| wanted.partition));
    let mut dump = Dump { arguments, filter, findings: store.findings.clone(), is_complete: true };
    if arguments.hints {
        if store.meta().is_none() {
            return Err(Failure::Usage("--hints needs node.meta to tell hints from keys; leave it out".to_owned()));
        }
        for hints in store.hint_partitions() {
            let partition = store.hints(hints, arguments.all)?;
            dump.write_partition(&store, &partition, out)?;
        }
    } else {
        for number in store.partitions().into_iter().filter(|number| only.is_none_or(|only| only == *number)) {
            let partition = store.partition(number, arguments.all)?;
            dump.write_partition(&store, &partition, out)?;
        }
    }
    Ok(match tell(&dump.findings) {
        Verdict::Fine if !dump.is_complete => Verdict::Absent,
        verdict => verdict,
    })
}

impl Dump<'_> {
    fn write_partition(&mut self, store: &Store, partition: &Partition, out: &mut dyn Write) -> Result<(), Failure> {
        let DumpArguments { elements, hints, json, .. } = *self.arguments;
        let pages = elements.then(|| Pages::new(store, partition)).transpose()?;
        let value_bytes = if elements { usize::MAX } else { VALUE_EXCERPT_BYTES };
        let mut versions: Vec<(&Version, Fate)> =
            partition.current.iter().map(|version| (version, Fate::Current)).collect();
        versions.extend(partition.dead.iter().map(|(version, fate)| (version, *fate)));
        versions.sort_by_key(|(version, fate)| (version.hash, *fate, std::cmp::Reverse(version.dot)));
        for (version, fate) in versions.into_iter().filter(|(version, _)| self.filter.may_accept(version)) {
            let site = partition.site_of(&store.log, version);
            let bytes = store.bytes_of(partition, version)?;
            match record_of(&bytes, partition.number, version) {
                Ok(record) if !self.filter.accepts(&record) => {}
                Ok(record) if hints => self.write_hint(&site, &record, fate, out)?,
                Ok(record) if let (Some(pages), Fate::Current) = (&pages, fate) => {
                    self.is_complete &= write_with_elements(&site, &record, pages, json, &mut self.findings, out)?;
                }
                Ok(record) if json => writeln!(out, "{}", record_json(&site, &record, fate))?,
                Ok(record) => write_record(&site, &record, fate, value_bytes, out)?,
                Err(error) => store.note_unreadable(partition, version, &error, &mut self.findings),
            }
        }
        self.findings.extend(partition.findings.clone());
        Ok(())
    }

    fn write_hint(&self, site: &Site, record: &RecordRef<'_>, fate: Fate, out: &mut dyn Write) -> std::io::Result<()> {
        let (home, target) = (hint_home(record.hash()), hint_target(record.hash()));
        if self.filter.partition.is_some_and(|only| only != home) {
            return Ok(());
        }
        if self.arguments.json {
            let mut value = record_json(site, record, fate);
            value["hint"] = json!({ "target": format!("{target:012x}"), "partition": home });
            return writeln!(out, "{value}");
        }
        write_record(site, record, fate, VALUE_EXCERPT_BYTES, out)?;
        writeln!(out, "  hint for node {target:012x}, of partition {home}")
    }
}

/// Prints a current record, and the elements of its large collections. Returns whether all their pages are there.
pub(crate) fn write_with_elements(
    site: &Site,
    record: &RecordRef<'_>,
    pages: &Pages<'_>,
    json: bool,
    findings: &mut Findings,
    out: &mut dyn Write,
) -> Result<bool, Failure> {
    let trees = trees::of_record(record, text::now_unix_ms());
    let mut missing = Vec::new();
    if !json {
        write_record(site, record, Fate::Current, usize::MAX, out)?;
        for mut tree in trees {
            writeln!(out, "  elements of tree {:032x} at commit {}", tree.id().0, tree.root_id().version >> 32)?;
            missing.extend(pages.visit(&mut tree, |element| element.write(usize::MAX, out))?);
        }
    } else if trees.is_empty() {
        writeln!(out, "{}", record_json(site, record, Fate::Current))?;
    } else {
        let mut array = JsonArray::begin(&record_json(site, record, Fate::Current), "trees", out)?;
        for mut tree in trees {
            let commit = (tree.root_id().version >> 32) as u64;
            let head = json!({ "id": format!("{:032x}", tree.id().0), "commit": commit, "count": tree.len() });
            let mut elements = JsonArray::begin(&head, "elements", array.item()?)?;
            missing.extend(pages.visit(&mut tree, |element| write!(elements.item()?, "{}", element.to_json()))?);
            elements.end()?;
        }
        array.end()?;
        writeln!(out)?;
    }
    for page in &missing {
        let (key, page) = (text::key(record.key(), 200), page.number);
        let what =
            format!("{key} lacks page {page}, so its elements are cut off; `verify` tells whether that is damage");
        findings.notice(site.clone(), what);
    }
    Ok(missing.is_empty())
}

/// A record as a few lines.
fn write_record(
    site: &Site,
    record: &RecordRef<'_>,
    fate: Fate,
    value_bytes: usize,
    out: &mut dyn Write,
) -> std::io::Result<()> {
    writeln!(out, "{}", text::key(record.key(), usize::MAX))?;
    writeln!(out, "  partition {}, hash {:032x}, {}", record.partition(), record.hash(), fate.word())?;
    writeln!(out, "  {} bytes at byte {} of {}", record.total_bytes(), site.offset.unwrap_or(0), site.path)?;
    write_context(record, out)?;
    match record.kind() {
        Kind::Siblings => write_siblings(record, value_bytes, out),
        Kind::Tombstone => {
            writeln!(out, "  deleted {}", dot_text(record.dot()))?;
            write_end(record.single_ends_at_ms(), 0, out)
        }
        Kind::Value | Kind::Mark => {
            writeln!(out, "  written {}", dot_text(record.dot()))?;
            write_value_dot(record.siblings().next(), out)?;
            write_expiry(record.expires_at_ms(), out)?;
            write_end(record.single_ends_at_ms(), record.expires_at_ms(), out)?;
            typed::write(record.body(), value_bytes, out)
        }
    }
}

/// Prints the context entries that are not implied by the floor or by a single version's dot.
fn write_context(record: &RecordRef<'_>, out: &mut dyn Write) -> std::io::Result<()> {
    let entries: Vec<String> =
        record.context_entries().map(|(actor, clock)| dot_text(Dot::new(clock, actor))).collect();
    if entries.is_empty() { Ok(()) } else { writeln!(out, "  has seen {}", entries.join(", ")) }
}

/// Prints the origin of a version's value, if its write copied or modified an earlier value.
fn write_value_dot(version: Option<SiblingRef<'_>>, out: &mut dyn Write) -> std::io::Result<()> {
    let Some((version, made)) = version.and_then(|version| Some((version, version.value_dot?))) else { return Ok(()) };
    match version.copy_of() {
        Some(original) => writeln!(out, "  with the value of {}", dot_text(original)),
        None => writeln!(out, "  changes a value that was set at {} ms", made.clock.unix_ms()),
    }
}

pub(crate) fn write_expiry(expires_at_ms: u64, out: &mut dyn Write) -> std::io::Result<()> {
    match expires_at_ms {
        0 => Ok(()),
        at if at <= text::now_unix_ms() => writeln!(out, "  expired {}", text::time(at)),
        at => writeln!(out, "  expires {}", text::time(at)),
    }
}

/// Prints a version's purge time, unless it equals the expiry time.
fn write_end(ends_at_ms: u64, expires_at_ms: u64, out: &mut dyn Write) -> std::io::Result<()> {
    match ends_at_ms {
        0 => Ok(()),
        ends if ends == expires_at_ms => Ok(()),
        retention::PINNED_MS => writeln!(out, "  needed until a Paxos round replaces it"),
        ends if retention::outlives_expiry(ends) => writeln!(out, "  needed until the GC horizon passes its expiry"),
        ends => writeln!(out, "  needed until {}", text::time(ends)),
    }
}

fn write_siblings(record: &RecordRef<'_>, value_bytes: usize, out: &mut dyn Write) -> std::io::Result<()> {
    for sibling in record.siblings() {
        match sibling.value {
            None => {
                writeln!(out, "  sibling deleted {}", dot_text(sibling.dot))?;
                write_end(sibling.ends_at_ms, 0, out)?;
            }
            Some(value) => {
                writeln!(out, "  sibling written {}", dot_text(sibling.dot))?;
                write_value_dot(Some(sibling), out)?;
                write_expiry(sibling.expires_at_ms, out)?;
                write_end(sibling.ends_at_ms, sibling.expires_at_ms, out)?;
                typed::write(value, value_bytes, out)?;
            }
        }
    }
    Ok(())
}

/// A record as JSON.
fn record_json(site: &Site, record: &RecordRef<'_>, fate: Fate) -> Value {
    let (dot, (database, key)) = (record.dot(), Database::split(record.key()));
    let mut value = json!({
        "key": text::escape(key),
        "database": database.number(),
        "partition": record.partition(),
        "hash": format!("{:032x}", record.hash()),
        "fate": fate.word(),
        "kind": kind_word(record.kind()),
        "time_ms": dot.clock.unix_ms(),
        "dot": dot_json(dot),
        "floor": format!("{:014x}", record.header().floor),
        "bytes": record.total_bytes(),
        "path": site.path,
        "offset": site.offset,
    });
    match record.kind() {
        Kind::Tombstone => value["ends_at_ms"] = record.single_ends_at_ms().into(),
        Kind::Mark => {}
        Kind::Value => {
            typed::add_json(record.body(), &mut value);
            value["expires_at_ms"] = record.expires_at_ms().into();
            value["ends_at_ms"] = record.single_ends_at_ms().into();
            note_value_dot(record.siblings().next(), &mut value);
        }
        Kind::Siblings => {
            let one = |sibling: SiblingRef<'_>| {
                let mut value = json!({
                    "dot": dot_json(sibling.dot),
                    "expires_at_ms": sibling.expires_at_ms,
                    "ends_at_ms": sibling.ends_at_ms,
                    "value": null,
                });
                if let Some(stored) = sibling.value {
                    typed::add_json(stored, &mut value);
                }
                note_value_dot(Some(sibling), &mut value);
                value
            };
            value["siblings"] = record.siblings().map(one).collect();
        }
    }
    let entries: Vec<Value> =
        record.context_entries().map(|(actor, clock)| dot_json(Dot::new(clock, actor)).into()).collect();
    if !entries.is_empty() {
        value["has_seen"] = entries.into();
    }
    value
}

fn note_value_dot(version: Option<SiblingRef<'_>>, value: &mut Value) {
    if let Some(made) = version.and_then(|version| version.value_dot) {
        value["value_dot"] = dot_json(made).into();
    }
}

/// The display name of a record kind.
pub(crate) fn kind_word(kind: Kind) -> &'static str {
    match kind {
        Kind::Value => "value",
        Kind::Tombstone => "tombstone",
        Kind::Siblings => "siblings",
        Kind::Mark => "mark",
    }
}
