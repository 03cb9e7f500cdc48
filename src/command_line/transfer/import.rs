//! `annulus import`: its flags, the choice of the source, and the steps and reports that all sources share.
//!
//! Invariant: nothing is written before a first pass has found every key supported, or skipped by request.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Instant;

use serde_json::json;

use super::connection::Connection;
use super::files::Files;
use super::live::{self, FollowFlags, RunningServer};
use super::restore::BackupFlags;
use super::rights::RightsCheck;
use super::source::{RefusedCommand, SourceFlags};
use super::summary::{Filter, Summary, Tally};
use super::{CommonFlags, DatabaseChoice, TransferError, libraries};
use crate::client::Pipeline;
use crate::command_line::admin::AdminError;
use crate::config::RuntimeConfig;

/// The flags of `annulus import`.
#[derive(Debug, clap::Args)]
pub struct Import {
    /// A running Redis, Valkey or node of a Redis Cluster as redis://[USER@]HOST[:PORT][/DB], with TLS as rediss://; or
    /// RDB files and append-only directories, such as one of each primary, in which the last of equal keys counts
    #[arg(value_name = "SOURCE", required_unless_present_any = ["finish", "backup"])]
    sources: Vec<PathBuf>,
    /// Write into databases that have keys, and replace the keys of the same name
    #[arg(long, conflicts_with = "follow")]
    replace: bool,
    /// Leave out the keys that Annulus cannot store, instead of refusing the source
    #[arg(long)]
    skip_unsupported: bool,
    /// Check the source and the target, and write nothing
    #[arg(long, conflicts_with = "follow")]
    dry_run: bool,
    /// Compare the source with the target in both directions, and write nothing
    #[arg(long, conflicts_with_all = ["follow", "dry_run", "replace"])]
    verify_only: bool,
    #[command(flatten)]
    following: FollowFlags,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    backup: BackupFlags,
    #[command(flatten)]
    common: CommonFlags,
}

/// A kind of source, whose keys can be read several times.
pub(super) trait Origin {
    /// Reads every key, and writes nothing.
    fn check(&mut self) -> Result<Summary, TransferError>;

    /// Fails if the target has no room for what the source brings beside its keys. It writes nothing.
    fn check_target(&self, _target: &mut Connection) -> Result<(), TransferError> {
        Ok(())
    }

    fn write(&mut self) -> Result<Summary, TransferError>;

    /// Deletes the target's keys that [`Origin::check`] has not found, if the flags say so, and returns their number.
    fn remove_others(&self, _is_dry_run: bool) -> Result<Option<u64>, TransferError> {
        Ok(None)
    }

    /// Compares every key with the target's, and looks for keys that only the target has.
    fn verify(&mut self) -> Result<Summary, TransferError>;

    /// The commands that the source has served and Annulus refuses, if the source knows them.
    fn refused_commands(&mut self) -> Result<Option<Vec<RefusedCommand>>, TransferError> {
        Ok(None)
    }

    /// Malformed forms of the admin commands that writing needs, for [`RightsCheck`].
    fn admin_probes(&self) -> Pipeline {
        Pipeline::default()
    }
}

impl Import {
    /// Runs the import, and returns its report.
    pub fn run(&self) -> Result<String, TransferError> {
        if let Some(directory) = self.following.directory_to_finish() {
            return live::finish(directory, self.common.json);
        }
        let address = self.source.address_among(&self.sources)?;
        if address.is_none() && self.following.directory_to_follow().is_some() {
            return Err(
                AdminError::Usage("--follow needs a running source, such as redis://HOST:PORT".to_owned()).into()
            );
        }
        let flags = &self.flags(address.as_ref().and_then(|address| address.database))?;
        let mut target = match Connection::open(flags) {
            Err(error @ AdminError::Connect { .. })
                if self.dry_run && address.is_none() && !flags.client.names_node() =>
            {
                eprintln!("annulus: only the source is checked, because {error}");
                None
            }
            connection => Some(connection?),
        };
        let (mut value_bytes_max, mut rights) = (RuntimeConfig::default().bulk_bytes_max as usize, None);
        if let Some(target) = &mut target {
            target.require_all_slots()?;
            value_bytes_max = target.setting("proto-max-bulk-len")?;
            if self.dry_run {
                rights = RightsCheck::open(flags, value_bytes_max, address.is_some())?.map(Mutex::new);
            }
        }
        let filter = Filter { flags, value_bytes_max, rights: rights.as_ref() };
        // Each kind of source is chosen here.
        match (address, self.following.directory_to_follow()) {
            (Some(address), Some(directory)) => {
                let server = RunningServer::open(&address, filter)?;
                live::follow(server, &self.following, directory, self.skip_unsupported)
            }
            (Some(address), None) => self.run_once(&mut RunningServer::open(&address, filter)?, filter, target),
            (None, _) => match self.backup.open(filter)? {
                Some(mut backup) => self.run_once(&mut backup, filter, target),
                None => self.run_once(&mut Files::open(&self.sources, filter)?, filter, target),
            },
        }
    }

    /// The flags in force, given the database in the source's URL.
    fn flags(&self, database: Option<u64>) -> Result<CommonFlags, AdminError> {
        let mut flags = self.common.resolved()?;
        match (database, flags.database) {
            (Some(number), None) => {
                eprintln!("annulus: the URL selects database {number}; without it, all databases are read");
                let choice = DatabaseChoice::parse(&number.to_string());
                flags.database = Some(choice.map_err(|why| AdminError::Usage(format!("give --db: {why}")))?);
            }
            (Some(number), Some(choice)) if number != choice.from => {
                return Err(AdminError::Usage("the source's URL and --db select different databases".to_owned()));
            }
            _ => {}
        }
        Ok(flags)
    }

    /// Only a dry run may lack a target.
    fn run_once(
        &self,
        origin: &mut dyn Origin,
        filter: Filter<'_>,
        mut target: Option<Connection>,
    ) -> Result<String, TransferError> {
        let began = Instant::now();
        if self.verify_only {
            let mut summary = origin.verify()?;
            if let Some(target) = &mut target {
                summary.compare_libraries(target)?;
            }
            return self.report_verification(&summary, began);
        }
        let commands = if self.dry_run { origin.refused_commands()? } else { None };
        let remedy = "--replace overwrites those of the same name";
        let checked = origin.check().and_then(|mut summary| {
            require_supported(&summary.unsupported, self.skip_unsupported)?;
            if let Some(rights) = filter.rights {
                let mut probes = origin.admin_probes();
                if !summary.libraries.is_empty() && !self.skip_unsupported {
                    probes.push(&[b"FUNCTION", b"RESTORE", b"DRY-RUN"]);
                }
                rights.lock().expect("no reader panics").finish(&probes)?;
            }
            if let Some(target) = &mut target {
                origin.check_target(target)?;
                if self.dry_run {
                    summary.removed = origin.remove_others(true)?;
                }
            }
            if let Some(target) = target.as_mut().filter(|_| !self.replace) {
                require_empty(target, summary.databases.iter().copied(), remedy)?;
                summary.require_new_libraries(target, &libraries::Libraries::new(), remedy)?;
            }
            Ok(summary)
        });
        let mut summary = checked.map_err(|error| {
            error.followed_by(&format!("Nothing was written.{}", command_lines(commands.as_deref())))
        })?;
        let Some(mut target) = target.filter(|_| !self.dry_run) else {
            return unless_gaps(&summary, self.report(&summary, commands.as_deref(), began));
        };
        summary.write_libraries(&mut target, self.skip_unsupported)?;
        let stored = summary.libraries;
        let written = origin.write().and_then(|mut summary| {
            require_supported(&summary.unsupported, self.skip_unsupported)?;
            // A running source may have changed its libraries meanwhile.
            if summary.libraries != stored {
                if !self.replace {
                    summary.require_new_libraries(&mut target, &stored, remedy)?;
                }
                summary.write_libraries(&mut target, self.skip_unsupported)?;
            }
            summary.removed = origin.remove_others(false)?;
            Ok(summary)
        });
        let advice = "Some keys may have been written. Run the import again with --replace.";
        let summary = written.map_err(|error| error.followed_by(advice))?;
        unless_gaps(&summary, self.report(&summary, None, began))
    }

    fn report(&self, summary: &Summary, commands: Option<&[RefusedCommand]>, began: Instant) -> String {
        let (Summary { keys, expired, databases, unsupported, .. }, seconds) = (summary, began.elapsed().as_secs_f64());
        if self.common.json {
            let mut report = json!({
                "dry_run": self.dry_run, "keys": keys, "databases": databases, "expired": expired,
                "skipped": unsupported.counts(), "seconds": seconds,
                "repeated": summary.repeated.counts().values().sum::<u64>(), "gaps": summary.gaps,
                "libraries": summary.libraries.len(),
            });
            if let Some(removed) = summary.removed {
                report["removed"] = removed.into();
            }
            if let Some(commands) = commands {
                report["refused_commands"] = commands.iter().map(|command| (&command.name, command.calls)).collect();
            }
            return report.to_string();
        }
        let [done, removed] = if self.dry_run { ["would import", "would remove"] } else { ["imported", "removed"] };
        let details = summary.removed.map_or_else(String::new, |count| format!("; {removed} {count} other keys"))
            + &libraries::report(summary.libraries.len())
            + &summary.repeated.lines()
            + &skipped_lines(unsupported)
            + &command_lines(commands)
            + &gap_lines(summary);
        format!("{done} {keys} keys in {seconds:.1} s; {expired} more had expired{details}")
    }

    fn report_verification(&self, summary: &Summary, began: Instant) -> Result<String, TransferError> {
        let (Summary { keys, differences, unsupported, .. }, seconds) = (summary, began.elapsed().as_secs_f64());
        let is_equal = differences.is_empty() && (unsupported.is_empty() || self.skip_unsupported);
        let text = if self.common.json {
            let (differences, skipped) = (differences.counts(), unsupported.counts());
            json!({ "equal": is_equal, "keys": keys, "differences": differences, "skipped": skipped, "seconds": seconds })
                .to_string()
        } else {
            let verdict = if is_equal { "source and target are equal" } else { "source and target differ" };
            let rest = require_supported(unsupported, self.skip_unsupported)
                .map_or_else(|error| format!("\n{error}"), |()| skipped_lines(unsupported));
            format!("compared {keys} keys in {seconds:.1} s: {verdict}{}{rest}", differences.lines())
        };
        if is_equal { Ok(text) } else { Err(TransferError::Different(text)) }
    }
}

/// A report with gaps has the exit code of a failure.
fn unless_gaps(summary: &Summary, report: String) -> Result<String, TransferError> {
    if summary.gaps.is_empty() { Ok(report) } else { Err(TransferError::Different(report)) }
}

fn gap_lines(Summary { gaps, .. }: &Summary) -> String {
    if gaps.is_empty() { String::new() } else { format!("\nthe restore is incomplete:\n  {}", gaps.join("\n  ")) }
}

pub(super) fn require_supported(unsupported: &Tally, skips_unsupported: bool) -> Result<(), TransferError> {
    if unsupported.is_empty() || skips_unsupported {
        return Ok(());
    }
    let kinds = unsupported.lines();
    Err(TransferError::Failed(format!("Annulus cannot store these; --skip-unsupported leaves them out:{kinds}")))
}

pub(super) fn require_empty(
    target: &mut Connection,
    databases: impl Iterator<Item = u64>,
    remedy: &str,
) -> Result<(), TransferError> {
    for database in databases {
        if target.count_keys(database)? > 0 {
            return Err(TransferError::Failed(format!("database {database} has keys already; {remedy}")));
        }
    }
    Ok(())
}

pub(super) fn skipped_lines(unsupported: &Tally) -> String {
    if unsupported.is_empty() { String::new() } else { format!("\nskipped:{}", unsupported.lines()) }
}

fn command_lines(commands: Option<&[RefusedCommand]>) -> String {
    let line = |RefusedCommand { name, calls, advice }: &RefusedCommand| format!("\n  {name}: {calls} ({advice})");
    match commands {
        None => String::new(),
        Some([]) => "\nAnnulus serves every command in the source's statistics".to_owned(),
        Some(commands) => {
            format!("\ncalls of commands that Annulus refuses:{}", commands.iter().map(line).collect::<String>())
        }
    }
}
