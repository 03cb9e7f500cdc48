//! `annulus import`: its flags, the choice of the source, and the steps and reports that all sources share.
//!
//! Invariant: nothing is written before a first pass has found every key supported, or skipped by request.

use std::path::PathBuf;
use std::time::Instant;

use serde_json::json;

use super::connection::Connection;
use super::files::Files;
use super::live::{self, FollowFlags, RunningServer};
use super::restore::BackupFlags;
use super::source::{RefusedCommand, SourceFlags};
use super::summary::{Filter, Summary, Tally};
use super::{CommonFlags, TransferError};
use crate::command_line::admin::AdminError;

/// The flags of `annulus import`.
#[derive(Debug, clap::Args)]
pub struct Import {
    /// A running Redis, Valkey or node of a Redis Cluster as redis://[USER@]HOST[:PORT], with TLS as rediss://; or RDB
    /// files, such as one of each primary, in which the last of equal keys counts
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

    fn write(&mut self) -> Result<Summary, TransferError>;

    /// Compares every key with the target's, and looks for keys that only the target has.
    fn verify(&mut self) -> Result<Summary, TransferError>;

    /// The commands that the source has served and Annulus refuses, if the source knows them.
    fn refused_commands(&mut self) -> Result<Option<Vec<RefusedCommand>>, TransferError> {
        Ok(None)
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
        let mut target = Connection::open(&self.common)?;
        target.require_all_slots()?;
        let filter = Filter { flags: &self.common, value_bytes_max: target.setting("proto-max-bulk-len")? };
        // Each kind of source is chosen here.
        match (address, self.following.directory_to_follow()) {
            (Some(address), Some(directory)) => {
                let server = RunningServer::open(&address, filter)?;
                live::follow(server, &self.following, directory, self.skip_unsupported)
            }
            (Some(address), None) => self.run_once(&mut RunningServer::open(&address, filter)?, &mut target),
            (None, _) => match self.backup.open(filter)? {
                Some(mut backup) => self.run_once(&mut backup, &mut target),
                None => self.run_once(&mut Files::open(&self.sources, filter)?, &mut target),
            },
        }
    }

    fn run_once(&self, origin: &mut impl Origin, target: &mut Connection) -> Result<String, TransferError> {
        let began = Instant::now();
        if self.verify_only {
            return self.report_verification(&origin.verify()?, began);
        }
        let commands = if self.dry_run { origin.refused_commands()? } else { None };
        let checked = origin.check().and_then(|summary| {
            require_supported(&summary.unsupported, self.skip_unsupported)?;
            let remedy = "--replace overwrites those of the same name";
            require_empty(target, summary.databases.iter().copied().filter(|_| !self.replace), remedy)?;
            Ok(summary)
        });
        let summary = checked.map_err(|error| {
            error.followed_by(&format!("Nothing was written.{}", command_lines(commands.as_deref())))
        })?;
        if self.dry_run {
            return Ok(self.report(&summary, commands.as_deref(), began));
        }
        let written = origin.write().and_then(|summary| {
            require_supported(&summary.unsupported, self.skip_unsupported)?;
            Ok(summary)
        });
        let advice = "Some keys are written. Run the import again with --replace.";
        Ok(self.report(&written.map_err(|error| error.followed_by(advice))?, None, began))
    }

    fn report(&self, summary: &Summary, commands: Option<&[RefusedCommand]>, began: Instant) -> String {
        let (Summary { keys, expired, databases, unsupported, .. }, seconds) = (summary, began.elapsed().as_secs_f64());
        if self.common.json {
            let mut report = json!({
                "dry_run": self.dry_run, "keys": keys, "databases": databases, "expired": expired,
                "skipped": unsupported.counts(), "seconds": seconds,
            });
            if let Some(commands) = commands {
                report["refused_commands"] = commands.iter().map(|command| (&command.name, command.calls)).collect();
            }
            return report.to_string();
        }
        let done = if self.dry_run { "would import" } else { "imported" };
        let details = skipped_lines(unsupported) + &command_lines(commands);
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
