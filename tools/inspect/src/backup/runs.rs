//! `ls` and `verify` for backups.

use std::io::{self, Write};
use std::path::Path;

use annulus_backup_format::contents;
use annulus_backup_format::manifest::{Checkpoint, ClusterFacts, Manifest, StoredRun};
use annulus_node_meta::small_file::Kind;
use serde_json::{Value, json};

use super::{no_run, note, note_incomplete, open};
use crate::commands::{Table, Verdict, tell};
use crate::failure::Failure;
use crate::finding::{Findings, Site};
use crate::text;

/// A node keeps all its libraries in this file.
const LIBRARIES_BYTES_MAX: usize = Kind::USERS.bytes_max() as usize;

pub(crate) fn list(path: &Path, json: bool, out: &mut dyn Write) -> Result<Verdict, Failure> {
    let store = open(path);
    let mut findings = Findings::default();
    let mut table = Table::new(&["run", "ended", "keys", "unreadable", "layers", "size", "consistent"]);
    let (mut runs, mut newest) = (Vec::new(), None);
    for run in Manifest::list(&store)? {
        match StoredRun::read(&store, run) {
            Ok(stored) => {
                table.row(row(&stored));
                runs.push(run_json(&stored));
                newest = Some(stored.into_manifest());
            }
            Err(error) => note(path, error, &mut findings)?,
        }
    }
    for checkpoint in Checkpoint::list(&store)? {
        findings.notice(Site::file(path), format!("the run {} is not finished", checkpoint.run));
    }
    if let Some(newest) = &newest {
        note_incomplete(path, newest, &mut findings)?;
    }
    if json {
        let path = path.display().to_string();
        writeln!(out, "{}", json!({ "path": path, "runs": runs, "findings": findings.to_json() }))?;
    } else {
        table.write(out)?;
        if let Some(newest) = &newest {
            write_cluster(newest, out)?;
        }
    }
    Ok(tell(&findings))
}

/// The bytes that a restore reads, including the layers of earlier runs.
fn bytes_of(manifest: &Manifest) -> u64 {
    manifest.layers().map(|(_, bytes)| bytes).sum()
}

fn row(stored: &StoredRun) -> [String; 7] {
    let manifest = stored.manifest();
    [
        manifest.run.to_string(),
        text::time(manifest.ended_ms),
        manifest.keys().to_string(),
        manifest.unreadable_keys().to_string(),
        manifest.layers().count().to_string(),
        text::bytes(bytes_of(manifest)),
        if stored.cut_ms().is_some() { "yes" } else { "no" }.to_owned(),
    ]
}

/// Only the names: the rules have the hashes of passwords.
fn users(cluster: &ClusterFacts) -> Vec<String> {
    let lines = cluster.users.split(|byte| *byte == b'\n');
    lines.filter_map(|line| line.strip_prefix(b"user ")?.split(|byte| *byte == b' ').next()).map(text::escape).collect()
}

/// The first line of each library, which has its name.
fn libraries(cluster: &ClusterFacts) -> Vec<String> {
    let sources = annulus_rdb::restore_libraries(&cluster.libraries, LIBRARIES_BYTES_MAX).unwrap_or_default();
    sources.iter().filter_map(|source| source.split(|byte| *byte == b'\n').next()).map(text::escape).collect()
}

fn write_cluster(manifest: &Manifest, out: &mut dyn Write) -> io::Result<()> {
    let cluster = &manifest.cluster;
    writeln!(out, "\nrun {}: cluster {}, {} partitions", manifest.run, cluster.id, manifest.partitions.len())?;
    for keyspace in &cluster.keyspaces {
        let prefix = text::excerpt(&keyspace.prefix, usize::MAX);
        writeln!(out, "  keyspace {prefix} in database {}: {}", keyspace.database, keyspace.policy.join(" "))?;
    }
    users(cluster).iter().try_for_each(|name| writeln!(out, "  user {name}"))?;
    libraries(cluster).iter().try_for_each(|line| writeln!(out, "  library {line}"))
}

fn run_json(stored: &StoredRun) -> Value {
    let manifest = stored.manifest();
    let cluster = &manifest.cluster;
    let keyspaces = cluster.keyspaces.iter().map(|keyspace| {
        json!({ "database": keyspace.database, "prefix": text::escape(&keyspace.prefix), "policy": keyspace.policy })
    });
    json!({
        "run": manifest.run.to_string(),
        "began_ms": manifest.run.began_ms,
        "ended_ms": manifest.ended_ms,
        "keys": manifest.keys(),
        "unreadable_keys": manifest.unreadable_keys(),
        "layers": manifest.layers().count(),
        "bytes": bytes_of(manifest),
        "cluster": cluster.id,
        "partitions": manifest.partitions.len(),
        "keyspaces": keyspaces.collect::<Value>(),
        "users": users(cluster),
        "libraries": libraries(cluster),
        "cut_ms": stored.cut_ms(),
    })
}

/// The same check as `annulus admin backup verify`.
pub(crate) fn verify(path: &Path, json: bool, out: &mut dyn Write) -> Result<Verdict, Failure> {
    let contents::Verified { runs, keys, fault_of_newest, damage } = contents::verify(&open(path))?;
    if runs == 0 {
        return Err(no_run(path));
    }
    let mut findings = Findings::default();
    let is_intact = fault_of_newest.is_none();
    for error in fault_of_newest.into_iter().chain(damage.errors()) {
        note(path, error, &mut findings)?;
    }
    let damaged = findings.damaged();
    if json {
        let all = json!({
            "path": path.display().to_string(),
            "runs": runs,
            "keys": keys,
            "newest_is_intact": is_intact,
            "damage": damaged,
            "findings": findings.to_json(),
        });
        writeln!(out, "{all}")?;
    } else {
        findings.iter().try_for_each(|finding| writeln!(out, "{finding}"))?;
        let result = if damaged == 0 { "sound".to_owned() } else { format!("{damaged} damaged") };
        let newest = if is_intact { "intact" } else { "incomplete" };
        writeln!(out, "{}: {result}; {runs} runs; the newest is {newest}, with {keys} readable keys", path.display())?;
    }
    Ok(if damaged == 0 { Verdict::Fine } else { Verdict::Found })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_is_named_by_its_first_line() {
        let payload = annulus_rdb::dump_libraries([&b"#!lua name=shop\nreturn"[..]]);
        assert_eq!(libraries(&ClusterFacts { libraries: payload, ..ClusterFacts::default() }), ["#!lua name=shop"]);
    }
}
