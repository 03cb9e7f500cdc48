//! `ls` and `verify` for backups.

use std::io::{self, Write};
use std::path::Path;

use annulus_backup_format::catalog::{Catalog, RunSummary};
use annulus_backup_format::contents;
use annulus_backup_format::manifest::{Checkpoint, ClusterFacts, Manifest};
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
    let mut table = Table::new(&["run", "ended", "keys", "unreadable", "layers", "size", "consistent", "delta"]);
    let (mut runs, mut newest) = (Vec::new(), None);
    let catalog = Catalog::list(&store)?;
    for &run in catalog.runs() {
        match catalog.summary(run) {
            Ok(summary) => {
                table.row(row(&summary));
                runs.push(run_json(&summary));
                newest = Some(summary);
            }
            Err(error) => note(path, error, &mut findings)?,
        }
    }
    for checkpoint in Checkpoint::list(&store)? {
        findings.notice(Site::file(path), format!("the run {} is not finished", checkpoint.run));
    }
    if let Some(newest) = newest.as_ref().filter(|newest| newest.unreadable_keys > 0) {
        note_incomplete(path, &Manifest::read(&store, newest.run)?, &mut findings)?;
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

fn row(summary: &RunSummary) -> [String; 8] {
    let yes_or_no = |holds| if holds { "yes" } else { "no" }.to_owned();
    [
        summary.run.to_string(),
        text::time(summary.ended_ms),
        summary.keys.to_string(),
        summary.unreadable_keys.to_string(),
        summary.layers.to_string(),
        text::bytes(summary.bytes),
        yes_or_no(summary.cut_ms.is_some()),
        yes_or_no(summary.base.is_some()),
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

fn write_cluster(summary: &RunSummary, out: &mut dyn Write) -> io::Result<()> {
    let cluster = &summary.cluster;
    writeln!(out, "\nrun {}: cluster {}, {} partitions", summary.run, cluster.id, summary.partitions)?;
    for keyspace in &cluster.keyspaces {
        let prefix = text::excerpt(&keyspace.prefix, usize::MAX);
        writeln!(out, "  keyspace {prefix} in database {}: {}", keyspace.database, keyspace.policy.join(" "))?;
    }
    users(cluster).iter().try_for_each(|name| writeln!(out, "  user {name}"))?;
    libraries(cluster).iter().try_for_each(|line| writeln!(out, "  library {line}"))
}

fn run_json(summary: &RunSummary) -> Value {
    let cluster = &summary.cluster;
    let keyspaces = cluster.keyspaces.iter().map(|keyspace| {
        json!({ "database": keyspace.database, "prefix": text::escape(&keyspace.prefix), "policy": keyspace.policy })
    });
    json!({
        "run": summary.run.to_string(),
        "began_ms": summary.run.began_ms,
        "ended_ms": summary.ended_ms,
        "keys": summary.keys,
        "unreadable_keys": summary.unreadable_keys,
        "layers": summary.layers,
        "bytes": summary.bytes,
        "cluster": cluster.id,
        "partitions": summary.partitions,
        "keyspaces": keyspaces.collect::<Value>(),
        "users": users(cluster),
        "libraries": libraries(cluster),
        "cut_ms": summary.cut_ms,
        "base": summary.base.map(|base| base.to_string()),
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
