//! A backup as the source of an import. Its keys are written anew, so the cluster may have any size.
//!
//! ```text
//! function libraries ─▶ keyspaces ─▶ keys ─▶ users
//! ```
//!
//! Keyspaces come first, because a cart is stored differently. Users come last, because they may lock this client out.
//! Only a hash or a set that needs pages precedes a keyspace that merges, as it did in the source.
//!
//! A keyspace's `ttl` applies to a write without an expiry. So a persistent key in such a keyspace is written with an expiry
//! that never comes, which PERSIST then removes. Siblings keep it, because PERSIST would merge them.

use std::collections::BTreeSet;
use std::time::Instant;

use annulus_object::keyspace::KEYSPACES_MAX;
use annulus_rdb::{Entry, Value};

use super::connection::Connection;
use super::import::Origin;
use super::loader::{self, Loader, Record};
use super::progress::Progress;
use super::removal::RestoredKeys;
use super::run_choice::{RunChoice, require_unambiguous};
use super::siblings::{NEVER_MS, write_siblings};
use super::summary::{Filter, Summary, Verdict};
use super::verifier::Verifier;
use super::{TransferError, shown, sizes};
use crate::backup::catalog::Catalog;
use crate::backup::contents::{self, BackedUpKey};
use crate::backup::manifest::{KeyspaceBackup, Manifest, RunId};
use crate::backup::salvage::Salvage;
use crate::backup::store::{LONG_RETRY, Store};
use crate::backup::{BackupError, unix_ms};
use crate::client::{Pipeline, Reply};
use crate::command_line::admin::AdminError;
use crate::config::backup::{S3Access, Target};
use crate::node::slot::SLOTS;

/// So many keys wait for their PERSIST at most.
const PERSISTENT_KEYS_MAX: usize = 50_000;

/// The flags that choose a backup.
#[derive(Debug, clap::Args)]
pub(super) struct BackupFlags {
    /// Restore a backup from this place, instead of importing a SOURCE
    #[arg(long, value_name = "DIR|s3://BUCKET/PATH", conflicts_with_all = ["sources", "follow", "finish"])]
    backup: Option<String>,
    /// The last run that has the state of this second or an earlier one, such as 2027-01-31T02:00:00Z; a fraction is exact. Or the run of this name [default: the newest]
    #[arg(long, value_name = "TIME|RUN", requires = "backup", value_parser = RunChoice::parse)]
    at: Option<RunChoice>,
    /// Restore no keyspaces, users or function libraries
    #[arg(long, requires = "backup")]
    keys_only: bool,
    /// With --replace, also delete the target's keys that the run lacks, among those that --match and --db select
    #[arg(long, requires_all = ["backup", "replace"], conflicts_with_all = ["skip_damaged", "skip_unsupported"])]
    remove_others: bool,
    /// Go on past damage in the backup, with keys from older runs where they have them; the exit code is then 1
    #[arg(long, requires = "backup", conflicts_with = "verify_only")]
    skip_damaged: bool,
    #[command(flatten)]
    access: S3Access,
}

impl From<BackupError> for TransferError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Damaged(..) | BackupError::Key(_) => {
                Self::Failed(format!("{error}; --skip-damaged restores the rest"))
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}

pub(super) struct Backup<'a> {
    store: Store,
    manifest: Manifest,
    filter: Filter<'a>,
    /// Whether keyspaces, users and function libraries are restored too.
    is_whole: bool,
    skips_damage: bool,
    /// A key may have to be written before the keyspaces, which takes a pass of its own.
    may_have_early_keys: bool,
    /// The faults of the newer manifests that were passed over.
    skipped_runs: Vec<String>,
    /// With `--remove-others`, the keys that the check has found.
    restored_keys: Option<RestoredKeys>,
}

impl BackupFlags {
    /// Finds the run, if the flags name a backup.
    pub(super) fn open<'a>(&self, filter: Filter<'a>) -> Result<Option<Backup<'a>>, TransferError> {
        let Some(place) = &self.backup else { return Ok(None) };
        let target =
            Target::parse(place, self.access.clone()).map_err(|why| AdminError::Usage(format!("--backup: {why}")))?;
        let store = crate::backup::open_store(&target, LONG_RETRY)?;
        let catalog = Catalog::list(&store)?;
        let mut runs = catalog.runs().to_vec();
        if let Some(choice) = self.at {
            choice.drop_runs_with_later_cuts(&catalog, &mut runs)?;
        }
        let is_chosen = |run: &&RunId| match self.at {
            None => !run.is_in_future(unix_ms()),
            Some(choice) => choice.admits(**run),
        };
        let mut run = match (runs.iter().rfind(is_chosen), runs.first().zip(runs.last())) {
            (Some(run), _) => *run,
            (None, None) => return Err(TransferError::Failed(format!("{target} has no backup"))),
            (None, Some((oldest, newest))) => {
                let (oldest, newest) = (oldest.time(), newest.time());
                let text =
                    format!("{target} has no such run: the oldest run began at {oldest}, the newest at {newest}");
                return Err(TransferError::Failed(text));
            }
        };
        let mut skipped_runs = Vec::new();
        for lost in catalog.lost()?.iter().map(|(lost, _)| lost).filter(is_chosen).filter(|lost| **lost > run) {
            let text = format!("the store has data of the later run {lost}, but its manifest is missing");
            if !self.skip_damaged {
                return Err(TransferError::Failed(format!(
                    "{text}; copy it there, or restore the older run with --at {run}"
                )));
            }
            skipped_runs.push(format!("{text}, so the run {run} takes its place"));
        }
        if !self.skip_damaged
            && let Some((error, intact)) = catalog.find_damaged_delta(run)?
        {
            let advice =
                intact.map(|run| format!("; restore the newest run that needs no damaged delta with --at {run}"));
            return Err(TransferError::Failed(format!("{error}{}", advice.unwrap_or_default())));
        }
        let stored = loop {
            match (catalog.open(run), runs.iter().rfind(|older| **older < run)) {
                (Err(error @ BackupError::Damaged(..)), Some(older)) if self.skip_damaged => {
                    skipped_runs.push(format!("{error}, so the run {older} takes its place"));
                    run = *older;
                }
                (Err(error), None) => return Err(TransferError::Failed(error.to_string())),
                (stored, _) => break stored?,
            }
        };
        let consistency = match stored.cut_ms() {
            Some(_) if self.skip_damaged => "all of one moment, unless damaged keys are skipped",
            Some(_) => "all of one moment",
            None => "each of its own moment, so it can have part of a transaction",
        };
        let manifest = stored.into_manifest();
        if !self.skip_damaged {
            manifest.require_complete()?;
        }
        if self.at.is_none_or(|choice| choice.is_imprecise_for(run)) {
            require_unambiguous(&catalog, &runs, &manifest)?;
        }
        eprintln!("annulus: the run {run} began at {}, and has {} keys, {consistency}", run.time(), manifest.keys());
        let is_whole = !self.keys_only && filter.flags.pattern.is_none() && filter.flags.database.is_none();
        Ok(Some(Backup {
            store,
            manifest,
            filter,
            is_whole,
            skips_damage: self.skip_damaged,
            may_have_early_keys: true,
            skipped_runs,
            restored_keys: self.remove_others.then(RestoredKeys::default),
        }))
    }
}

impl Backup<'_> {
    /// Reads the run. `take` gets each key's siblings that have not expired, the one that GET showed first.
    fn read(
        &self,
        label: &'static str,
        mut take: impl FnMut(Vec<Record>) -> Result<(), TransferError>,
    ) -> Result<Summary, TransferError> {
        let (mut progress, mut summary, mut done) = (Progress::new(label, self.manifest.keys()), self.libraries()?, 0);
        let mut visit = |BackedUpKey { database, key, siblings }, older_run: Option<RunId>| {
            done += 1;
            progress.update(done, summary.keys);
            let (mut records, mut has_expired) = (Vec::new(), false);
            for (value, expires_at_ms) in siblings {
                let expires_ms = i64::try_from(expires_at_ms).ok().filter(|at_ms| *at_ms > 0);
                let entry =
                    Entry { database: database.number().into(), key: key.clone(), expires_ms, value: Ok(value) };
                match self.filter.judge(entry) {
                    Verdict::Write(record) => records.push(record),
                    Verdict::Unselected => {}
                    Verdict::Expired => has_expired = true,
                    Verdict::Unsupported(kind, key) => summary.unsupported.add(&kind, &key),
                }
            }
            summary.expired += u64::from(has_expired && records.is_empty());
            records.first().inspect(|record| summary.count_key(record.database));
            if let Some(run) = older_run.filter(|_| has_expired || !records.is_empty()) {
                summary.gaps.push(format!(
                    "key {} of database {} is as of {}",
                    shown(&key),
                    database.number(),
                    run.time()
                ));
            }
            if records.is_empty() { Ok(()) } else { take(records) }
        };
        if self.skips_damage {
            let gaps = self.salvage(visit)?;
            summary.gaps.splice(..0, gaps);
        } else {
            for partition in 0..self.manifest.partitions.len() {
                contents::read_partition(&self.store, &self.manifest, partition, |key| visit(key, None))?;
            }
        }
        Ok(summary)
    }

    /// Visits all keys that some run has intact, and describes the others.
    fn salvage(
        &self,
        mut visit: impl FnMut(BackedUpKey, Option<RunId>) -> Result<(), TransferError>,
    ) -> Result<Vec<String>, TransferError> {
        let (mut salvage, mut gaps) = (Salvage::new(&self.store, &self.manifest), self.skipped_runs.clone());
        let slots = usize::from(SLOTS) / self.manifest.partitions.len().max(1);
        for (partition, backup) in self.manifest.partitions.iter().enumerate() {
            let mut found = 0;
            salvage.read_partition(partition, |key, older_run| {
                found += 1;
                visit(key, older_run)
            })?;
            let place = format!("slots {} to {}", partition * slots, (partition + 1) * slots - 1);
            if found < backup.keys {
                gaps.push(format!(
                    "{place}: at least {} of {} keys are lost, with their names",
                    backup.keys - found,
                    backup.keys
                ));
            }
            if let count @ 1.. = backup.unreadable.count {
                let errors = backup.unreadable.errors.join("; ");
                gaps.push(format!(
                    "{place}: {count} keys are older or missing, since the run could not read them: {errors}"
                ));
            }
        }
        Ok(salvage.damage.errors().map(|error| error.to_string()).chain(gaps).collect())
    }

    /// A summary with only the function libraries.
    fn libraries(&self) -> Result<Summary, TransferError> {
        let (mut summary, payload) = (Summary::default(), &self.manifest.cluster.libraries);
        if self.is_whole && !payload.is_empty() {
            let sources = annulus_rdb::restore_libraries(payload, super::libraries::DECODED_BYTES_MAX)
                .map_err(|error| TransferError::Failed(format!("the backup's function libraries: {error}")))?;
            sources.iter().for_each(|source| summary.add_library(source));
        }
        Ok(summary)
    }

    /// Whether a key may need pages, which a keyspace of the run would deny it.
    fn precedes_keyspaces(&self, record: &Record) -> bool {
        let merges =
            |it: &KeyspaceBackup| record.key.starts_with(&it.prefix) && it.policy.iter().any(|word| word == "merge");
        let (value, bytes_max) = (&record.value, self.filter.value_bytes_max);
        let part_bytes = loader::part_bytes(bytes_max);
        let needs_pages = || match value {
            Value::Hash(_) | Value::Set(_) => {
                !loader::fits_cart_in_parts(value, bytes_max) && !sizes::fits_whole(value, bytes_max)
            }
            // Its writes need a majority anyway, so it gains nothing from staying packed.
            Value::ExpiringHash(_) => loader::is_large(value, part_bytes),
            _ => false,
        };
        self.is_whole && self.manifest.cluster.keyspaces.iter().any(merges) && needs_pages()
    }

    /// Writes some keys. The summary counts all.
    fn write_keys(
        &self,
        target: &mut Connection,
        is_selected: impl Fn(&Record) -> bool,
    ) -> Result<Summary, TransferError> {
        let Filter { flags, value_bytes_max, .. } = self.filter;
        let (mut loader, mut persistent) = (Loader::start(flags, value_bytes_max)?, Vec::new());
        let (began, mut keys, prefixes) = (Instant::now(), 0, self.expiring_prefixes(target)?);
        let summary = self.read("writing", |mut siblings| {
            if !is_selected(&siblings[0]) {
                return Ok(());
            }
            keys += 1;
            flags.pace(began, keys);
            let has_prefix =
                |prefix: &Vec<u8>| siblings[0].key.escape_ascii().take(prefix.len()).eq(prefix.iter().copied());
            if prefixes.iter().any(has_prefix) {
                if let [Record { database, key, expires_ms: None, .. }] = &siblings[..] {
                    persistent.push((*database, key.clone()));
                }
                siblings.iter_mut().for_each(|sibling| sibling.expires_ms = sibling.expires_ms.or(Some(NEVER_MS)));
            }
            if siblings.len() > 1 {
                return write_siblings(target, &siblings);
            }
            loader.add(siblings.remove(0)).map_err(|_| TransferError::Failed("the loader has stopped".to_owned()))?;
            if persistent.len() >= PERSISTENT_KEYS_MAX {
                std::mem::replace(&mut loader, Loader::start(flags, value_bytes_max)?).finish()?;
                persist(target, &std::mem::take(&mut persistent), flags.batch_keys())?;
            }
            Ok(())
        });
        let summary = loader.finish().and(summary)?;
        persist(target, &persistent, flags.batch_keys())?;
        Ok(summary)
    }

    fn set_keyspaces(&self, target: &mut Connection) -> Result<(), TransferError> {
        for keyspace in &self.manifest.cluster.keyspaces {
            let database = keyspace.database.to_string();
            let head: [&[u8]; 6] = [b"DYN.ADMIN", b"KEYSPACE", b"SET", &keyspace.prefix, b"db", database.as_bytes()];
            let words: Vec<_> = head.into_iter().chain(keyspace.policy.iter().map(String::as_bytes)).collect();
            if let Reply::Error(why) = target.ask(0, &words)? {
                let (prefix, policy) = (keyspace.prefix.escape_ascii(), keyspace.policy.join(" "));
                let advice = "set the keyspaces yourself, and use --keys-only";
                return Err(TransferError::Failed(format!(
                    "keyspace \"{prefix}\" db {database} {policy}: {why}; {advice}"
                )));
            }
        }
        Ok(())
    }

    fn set_users(&self, target: &mut Connection) -> Result<(), TransferError> {
        let mut ask = |words: &[&[u8]]| match target.ask(0, words)? {
            Reply::Error(why) => Err(TransferError::Failed(format!("all keys are restored, but not the users: {why}"))),
            reply => Ok(reply),
        };
        let cluster = &self.manifest.cluster;
        for name in cluster.deleted_users.iter().map(String::as_bytes) {
            // This leaves a tombstone.
            if ask(&[b"ACL", b"GETUSER", name])? == Reply::Null {
                ask(&[b"ACL", b"SETUSER", name])?;
                ask(&[b"ACL", b"DELUSER", name])?;
            }
        }
        if !cluster.users.is_empty() {
            let said = ask(&[b"DYN.ADMIN", b"USERS", b"IMPORT", &cluster.users])?.into_bytes().unwrap_or_default();
            eprintln!("annulus: {}", String::from_utf8_lossy(&said));
        }
        Ok(())
    }

    /// The escaped prefixes of the keyspaces with a `ttl`. The run's stand in for the target's if this user may not ask.
    fn expiring_prefixes(&self, target: &mut Connection) -> Result<Vec<Vec<u8>>, TransferError> {
        let listed = target.ask(0, &[b"DYN.ADMIN", b"KEYSPACES"])?;
        let Some(Reply::Array(policies)) = listed.field("policies") else {
            let expiring =
                self.manifest.cluster.keyspaces.iter().filter(|it| it.policy.iter().any(|word| word == "ttl"));
            return Ok(expiring.map(|keyspace| keyspace.prefix.escape_ascii().collect()).collect());
        };
        let prefix = |policy: &Reply| match (policy.field("prefix")?, policy.field("ttl")?) {
            (Reply::Bytes(prefix), Reply::Bytes(_)) => Some(prefix.clone()),
            _ => None,
        };
        Ok(policies.iter().filter_map(prefix).collect())
    }
}

/// Removes the expiries of keys that a loader has written.
fn persist(target: &mut Connection, keys: &[(u64, Vec<u8>)], batch_keys: usize) -> Result<(), TransferError> {
    keys.chunk_by(|one, other| one.0 == other.0).flat_map(|keys| keys.chunks(batch_keys)).try_for_each(|keys| {
        let mut pipeline = Pipeline::default();
        keys.iter().for_each(|(_, key)| pipeline.push(&[b"PERSIST", key]));
        loader::write_batch(target, keys[0].0, &pipeline)
    })
}

impl Origin for Backup<'_> {
    fn check(&mut self) -> Result<Summary, TransferError> {
        let has_ttl = self.manifest.cluster.keyspaces.iter().any(|it| it.policy.iter().any(|word| word == "ttl"));
        let mut has_early_keys = false;
        let mut restored_keys = self.restored_keys.take();
        if let (Some(rights), Some(_)) = (self.filter.rights, &restored_keys) {
            rights.lock().expect("no reader panics").commands.insert(b"DEL");
        }
        let summary = self.read("checking", |siblings| {
            if let Some(keys) = &mut restored_keys {
                keys.add(&siblings[0]);
            }
            has_early_keys |= self.precedes_keyspaces(&siblings[0]);
            if let Some(rights) = self.filter.rights {
                let commands = &mut rights.lock().expect("no reader panics").commands;
                commands.extend(has_ttl.then_some(&b"PERSIST"[..]));
                commands.extend([&b"DYN.GET"[..], b"DYN.PUT"].into_iter().filter(|_| siblings.len() > 1));
            }
            Ok(())
        })?;
        self.may_have_early_keys = has_early_keys;
        self.restored_keys = restored_keys;
        Ok(summary)
    }

    fn remove_others(&self, is_dry_run: bool) -> Result<Option<u64>, TransferError> {
        self.restored_keys.as_ref().map(|keys| keys.remove_others(self.filter.flags, is_dry_run)).transpose()
    }

    fn check_target(&self, target: &mut Connection) -> Result<(), TransferError> {
        let keyspaces = &self.manifest.cluster.keyspaces;
        if !self.is_whole || keyspaces.is_empty() {
            return Ok(());
        }
        let listed = target.ask(0, &[b"DYN.ADMIN", b"KEYSPACES"])?;
        // A user who may not ask learns of the limit when the restore sets the keyspaces.
        let Some(Reply::Array(policies)) = listed.field("policies") else { return Ok(()) };
        let name = |policy: &Reply| match (policy.field("db")?, policy.field("prefix")?) {
            (Reply::Integer(database), Reply::Bytes(prefix)) => Some((*database, prefix.clone())),
            _ => None,
        };
        let mut names: BTreeSet<(i64, Vec<u8>)> = policies.iter().filter_map(name).collect();
        names.extend(keyspaces.iter().map(|it| (it.database.into(), it.prefix.escape_ascii().collect())));
        if names.len() > KEYSPACES_MAX {
            return Err(TransferError::Failed(format!(
                "the run and the target have {} keyspaces together, and a cluster has at most {KEYSPACES_MAX}; drop some \
                 of the target's, or use --keys-only",
                names.len()
            )));
        }
        Ok(())
    }

    fn write(&mut self) -> Result<Summary, TransferError> {
        let mut target = Connection::open(self.filter.flags)?;
        if self.may_have_early_keys {
            self.write_keys(&mut target, |record| self.precedes_keyspaces(record))?;
        }
        if self.is_whole {
            self.set_keyspaces(&mut target)?;
        }
        let summary = self.write_keys(&mut target, |record| !self.precedes_keyspaces(record))?;
        if self.is_whole {
            self.set_users(&mut target)?;
        }
        Ok(summary)
    }

    fn verify(&mut self) -> Result<Summary, TransferError> {
        let mut verifier = Verifier::open(self.filter.flags)?;
        let summary = self.read("comparing", |mut siblings| verifier.add_present(siblings.swap_remove(0)))?;
        verifier.finish(summary)
    }

    fn admin_probes(&self) -> Pipeline {
        let (mut probes, cluster) = (Pipeline::default(), &self.manifest.cluster);
        for keyspace in cluster.keyspaces.iter().filter(|_| self.is_whole) {
            probes.push(&[b"DYN.ADMIN", b"KEYSPACE", b"DRY-RUN", &keyspace.prefix]);
        }
        if self.is_whole && !cluster.users.is_empty() {
            probes.push(&[b"DYN.ADMIN", b"USERS", b"DRY-RUN"]);
        }
        probes
    }
}
