//! Hardware baselines for the node's figures: an echo server, synchronous appends and random reads. They use the
//! `io-uring` crate directly, with SINGLE_ISSUER and DEFER_TASKRUN.
//!
//! `cargo bench -p benches --bench floor -- [echo|append|reads|all] [--seconds N] [--directory DIR] [--bytes N] [--json]`; without
//! `--bench`, as under `cargo test`, every part runs for a few milliseconds on a file of 1 MiB.
//!
//! No node, protocol or executor is involved, and no criterion: one long run measures a disk better than many short
//! ones. It listens on 127.0.0.1 only, and unlinks its files before using them.

#[path = "support/random.rs"]
mod random;

mod floor {
    pub(crate) mod append;
    pub(crate) mod direct_file;
    pub(crate) mod echo;
    pub(crate) mod echo_side;
    pub(crate) mod error;
    pub(crate) mod meter;
    pub(crate) mod options;
    pub(crate) mod reads;
    pub(crate) mod report;
    pub(crate) mod ring;
}

use clap::Parser;
use floor::error::FloorError;
use floor::options::{Arguments, Options, Part};
use floor::report::Report;
use floor::{append, echo, reads};
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let options = Options::new(&arguments);
    let mut report = Report::new(arguments.json);
    for (part, run) in [
        (Part::Echo, echo::run as fn(&Options, &mut Report) -> Result<(), FloorError>),
        (Part::Append, append::run),
        (Part::Reads, reads::run),
    ] {
        if !arguments.part.includes(part) {
            continue;
        }
        match run(&options, &mut report) {
            Ok(()) => {}
            // On a machine that lacks support, a trial run skips the part; a measurement fails.
            Err(error) if options.is_trial && error.is_refusal() => report.note(&format!("{part:?} skipped: {error}")),
            Err(error) => {
                eprintln!("floor: {part:?}: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    report.finish();
    ExitCode::SUCCESS
}
