//! `annulus-inspect`: reads data directories, backups and single files without a node, and never writes to them.
//!
//! ```text
//! listing ── which files ──▶ log, partition_file ──▶ state ──▶ commands
//!                            frames that count,      which of a key's versions counts
//!                            runs of a file
//! ```
//!
//! [`store`] opens a path and returns its partitions one at a time, as recovery would see them. [`finding`] describes
//! damage to the files, and [`failure`] the errors that stop the tool.

mod arguments;
mod backup;
mod commands;
mod element;
mod failure;
mod finding;
mod hints;
mod json_array;
mod listing;
mod log;
mod map;
mod node_files;
mod pages;
mod partition_file;
mod run;
mod run_writer;
mod source;
mod state;
mod store;
mod text;
mod transactions;
mod trees;
mod typed;
mod usage;
mod version;
mod walk;

use std::io::{self, BufWriter, Write};
use std::process::ExitCode;

use clap::Parser;

use arguments::{Arguments, Command};
use backup::keys::BackupRun;
use commands::Verdict;
use failure::Failure;
use usage::Usage;

const EXIT_FAILED: u8 = 1;
const EXIT_FOUND: u8 = 2;

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // The output may be closed.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { EXIT_FAILED } else { 0 });
        }
    };
    let mut out = BufWriter::new(io::stdout().lock());
    let result = run(arguments.command, &mut out);
    let flushed = out.flush().map_err(Failure::Output);
    match result.and_then(|verdict| flushed.map(|()| verdict)) {
        Ok(Verdict::Fine) => ExitCode::SUCCESS,
        Ok(Verdict::Absent) => ExitCode::from(EXIT_FAILED),
        Ok(Verdict::Found) => ExitCode::from(EXIT_FOUND),
        // The reader closed the pipe, as `head` does: not an error.
        Err(Failure::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(failure) => {
            let _ = writeln!(io::stderr(), "annulus-inspect: {failure}");
            ExitCode::from(if failure.is_damage() { EXIT_FOUND } else { EXIT_FAILED })
        }
    }
}

fn run(command: Command, out: &mut dyn Write) -> Result<Verdict, Failure> {
    match command {
        Command::Ls { path, json } if backup::is_backup(&path) => backup::runs::list(&path, json, out),
        Command::Ls { path, json } => commands::ls::run(&path, json, out),
        Command::Files { path, json } => commands::files::run(&path, json, out),
        Command::Dump(dump) => match BackupRun::open(&dump.path, dump.run.as_deref())? {
            Some(backup) => backup.dump(&dump, out),
            None => commands::dump::run(&dump, out),
        },
        Command::Get { path, key, database, run, raw, json } => match BackupRun::open(&path, run.as_deref())? {
            Some(backup) => backup.get(database, &key, raw, json, out),
            None => commands::get::run(&path, (database, &key), raw, json, out),
        },
        Command::Space(space) => match BackupRun::open(&space.path, space.run.as_deref())? {
            Some(backup) => backup.space(Usage::new(&space)?, space.json, out),
            None => commands::space::run(&space.path, Usage::new(&space)?, space.json, out),
        },
        Command::Verify { paths, json } => commands::verify::run(&paths, json, out),
        Command::Merkle { path, leaves, json } => commands::merkle::run(&path, leaves, json, out),
        Command::Diff { a, b, max, values, json } => {
            commands::diff::run(&a, &b, &commands::diff::Options { max, values, json }, out)
        }
        Command::Salvage { source, destination } => commands::salvage::run(&source, &destination, out),
        Command::Stats { path, json } => commands::stats::run(&path, json, out),
    }
}
