//! `space`: the largest keys, and the space by type and by prefix.
//!
//! Invariant: each current record counts once. A page counts for the key that has its tree.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use annulus_engine::RecordRef;
use annulus_object::Database;
use annulus_object::value;
use annulus_object::value::transaction::{Image, Intent};
use annulus_object::value::tree::{InternalName, Tree, TreeId};

use super::{Verdict, tell};
use crate::failure::Failure;
use crate::finding::Findings;
use crate::state::Partition;
use crate::store::{Store, record_of};
use crate::usage::{KeySize, Sum, Usage};
use crate::version::Version;
use crate::{text, trees};

pub(crate) fn run(path: &Path, mut usage: Usage, json: bool, out: &mut dyn Write) -> Result<Verdict, Failure> {
    let mut store = Store::open(path)?;
    let mut findings = store.findings.clone();
    for number in store.partitions() {
        let partition = store.partition(number, false)?;
        add_partition(&store, &partition, &mut usage, &mut findings)?;
        findings.extend(partition.findings);
    }
    for hints in store.hint_partitions() {
        let partition = store.hints(hints, false)?;
        partition.keys().for_each(|versions| usage.add_other("hints", sum_of(versions)));
        findings.extend(partition.findings);
    }
    report(usage, &findings, json, out)
}

pub(crate) fn report(usage: Usage, findings: &Findings, json: bool, out: &mut dyn Write) -> Result<Verdict, Failure> {
    if json {
        let mut all = usage.into_json();
        all["findings"] = findings.to_json();
        writeln!(out, "{all}")?;
    } else {
        usage.write(out)?;
    }
    Ok(tell(findings))
}

fn sum_of(versions: &[Version]) -> Sum {
    Sum::one(versions.iter().map(|version| u64::from(version.bytes)).sum())
}

/// What a record's bytes count for.
enum Owner {
    Key(KeySize, Vec<TreeId>),
    /// With the bytes that compression would save.
    Tree(TreeId, u64),
    Other(&'static str),
}

fn add_partition(
    store: &Store,
    partition: &Partition,
    usage: &mut Usage,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let mut pages = BTreeMap::<TreeId, Sum>::new();
    let mut large_collections = Vec::new();
    let now_ms = text::now_unix_ms();
    for versions in partition.keys() {
        let sum = sum_of(versions);
        let version = versions.iter().find(|version| !version.is_tombstone()).unwrap_or(&versions[0]);
        let bytes = store.bytes_of(partition, version)?;
        match record_of(&bytes, partition.number, version).map(|record| owner_of(&record, sum.bytes, now_ms)) {
            Ok(Owner::Key(key, trees)) if trees.is_empty() => usage.add_key(key),
            Ok(Owner::Key(key, trees)) => large_collections.push((key, trees)),
            Ok(Owner::Tree(tree, compressible)) => pages.entry(tree).or_default().add(Sum { compressible, ..sum }),
            Ok(Owner::Other(kind)) => usage.add_other(kind, sum),
            Err(error) => {
                store.note_unreadable(partition, version, &error, findings);
                usage.add_other("unreadable", sum);
            }
        }
    }
    for (mut key, trees) in large_collections {
        for sum in trees.iter().filter_map(|tree| pages.remove(tree)) {
            key.bytes += sum.bytes;
            key.compressible += sum.compressible;
        }
        usage.add_key(key);
    }
    pages.into_values().for_each(|sum| usage.add_other("pages without a key", sum));
    Ok(())
}

/// The bytes that a stored value would lose if it were written again with `compression zstd`.
fn compressible_bytes(stored: &[u8]) -> u64 {
    let plain = value::without_receipts(stored);
    value::compression::compress_if_smaller(plain).map_or(0, |compressed| plain.len() - compressed.len()) as u64
}

fn owner_of(record: &RecordRef<'_>, bytes: u64, now_ms: u64) -> Owner {
    let Some(mut stored) = record.shown(now_ms).and_then(|shown| shown.value) else {
        return Owner::Other(if record.deletes() { "tombstones" } else { "expired" });
    };
    if let Some(InternalName::Page(tree, _) | InternalName::Anchor(tree)) = InternalName::parse(record.key()) {
        return Owner::Tree(tree, compressible_bytes(stored));
    }
    if Database::split_user_key(record.key()).is_none() {
        return Owner::Other("transactions");
    }
    if let Some(intent) = Intent::decode(stored) {
        let image = intent.image(Image::After).value.or(intent.image(Image::Before).value);
        let Some(image) = image else { return Owner::Other("transactions") };
        stored = image;
    } else if record.is_hidden() {
        return Owner::Other("empty collections");
    }
    // A deferred write has only the changes of its collection.
    let packed = value::collection_of(stored).filter(|_| !value::is_deferred(stored));
    let elements = packed.map(|packed| packed.len()).or_else(|| Some(trees::open(stored)?.len()));
    let name = record.key().to_vec();
    let compressible = compressible_bytes(stored);
    let key = KeySize { bytes, name, type_name: value::type_name(stored), elements, compressible };
    Owner::Key(key, trees::of_record(record, now_ms).iter().map(Tree::id).collect())
}
