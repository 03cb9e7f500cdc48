//! `dump`, `get` and `space` for one run of a backup.

use std::io::Write;
use std::path::Path;

use annulus_backup_format::catalog::Catalog;
use annulus_backup_format::contents::{self, BackedUpKey};
use annulus_backup_format::manifest::Manifest;
use annulus_backup_format::store::Store;
use annulus_node_meta::slot;
use annulus_rdb::Value;

use super::{no_run, note, note_incomplete, open, values};
use crate::arguments::DumpArguments;
use crate::commands::dump::Filter;
use crate::commands::{Verdict, check_partition, space, tell};
use crate::failure::Failure;
use crate::finding::Findings;
use crate::text;
use crate::usage::Usage;

pub(crate) struct BackupRun<'a> {
    path: &'a Path,
    store: Store,
    manifest: Manifest,
}

impl<'a> BackupRun<'a> {
    /// Opens the run with this name, or the newest. `None` if the path is no directory of backups.
    pub(crate) fn open(path: &'a Path, name: Option<&str>) -> Result<Option<Self>, Failure> {
        if !super::is_backup(path) {
            let what = format!("--run needs a directory of backups, and {} is none", path.display());
            return if name.is_some() { Err(Failure::Usage(what)) } else { Ok(None) };
        }
        let store = open(path);
        let catalog = Catalog::list(&store)?;
        let mut runs = catalog.runs().iter().copied();
        let now_ms = text::now_unix_ms();
        let run = match name {
            None => runs.max_by_key(|run| (!run.is_in_future(now_ms), *run)).ok_or_else(|| no_run(path))?,
            Some(name) => runs
                .find(|run| run.to_string() == name)
                .ok_or_else(|| Failure::Usage(format!("{} has no run {name}; `ls` lists them", path.display())))?,
        };
        Ok(Some(Self { path, manifest: catalog.open(run)?.into_manifest(), store }))
    }

    fn partition_of(&self, key: &[u8]) -> usize {
        usize::from(slot::of_key(key)) * self.manifest.partitions.len() / usize::from(slot::SLOTS)
    }

    /// Visits the intact keys of one partition, or of all.
    fn read(
        &self,
        only: Option<usize>,
        mut visit: impl FnMut(BackedUpKey) -> Result<(), Failure>,
    ) -> Result<Findings, Failure> {
        let mut findings = Findings::default();
        note_incomplete(self.path, &self.manifest, &mut findings)?;
        for partition in (0..self.manifest.partitions.len()).filter(|number| only.is_none_or(|only| only == *number)) {
            match contents::read_partition(&self.store, &self.manifest, partition, &mut visit) {
                Err(Failure::Backup(error)) => note(self.path, error, &mut findings)?,
                result => result?,
            }
        }
        Ok(findings)
    }

    pub(crate) fn dump(&self, arguments: &DumpArguments, out: &mut dyn Write) -> Result<Verdict, Failure> {
        if arguments.all || arguments.hints || arguments.filter.from.is_some() || arguments.filter.to.is_some() {
            return Err(Failure::Usage("--all, --hints, --from and --to do not apply to a backup".to_owned()));
        }
        check_partition(arguments.filter.partition, Some(self.manifest.partitions.len()))?;
        let filter = Filter::new(&arguments.filter)?;
        let of_key = filter.key.as_deref().map(|key| self.partition_of(key));
        let findings = self.read(arguments.filter.partition.map(usize::from).or(of_key), |key| {
            match filter.accepts_key(&key.key) {
                true if arguments.json => values::write_json(&key, arguments.elements, out)?,
                true => values::write(&key, arguments.elements, out)?,
                false => {}
            }
            Ok(())
        })?;
        Ok(tell(&findings))
    }

    pub(crate) fn get(
        &self,
        database: u8,
        key: &str,
        raw: bool,
        json: bool,
        out: &mut dyn Write,
    ) -> Result<Verdict, Failure> {
        let wanted = text::unescape(key)?;
        let mut found = None;
        let findings = self.read(Some(self.partition_of(&wanted)), |key| {
            if key.database.number() == database && key.key == wanted {
                found = Some(key);
            }
            Ok(())
        })?;
        let verdict = tell(&findings);
        let Some(key) = found else {
            let absent = format!("the run {} has no key {}", self.manifest.run, text::excerpt(&wanted, 200));
            return if verdict == Verdict::Found { Ok(verdict) } else { Err(Failure::Usage(absent)) };
        };
        match &key.siblings[..] {
            [(Value::String(string), _)] if raw => out.write_all(string)?,
            [(collection, _)] if raw => out.write_all(&annulus_rdb::dump(collection))?,
            _ if raw => return Err(Failure::several_values()),
            _ if json => values::write_json(&key, true, out)?,
            _ => values::write(&key, true, out)?,
        }
        Ok(verdict)
    }

    pub(crate) fn space(&self, mut usage: Usage, json: bool, out: &mut dyn Write) -> Result<Verdict, Failure> {
        let findings = self.read(None, |key| {
            usage.add_key(values::size(&key)?);
            Ok(())
        })?;
        space::report(usage, &findings, json, out)
    }
}
