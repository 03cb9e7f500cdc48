//! `cargo xtask advisories`: `cargo-audit` compares `Cargo.lock` with the RustSec database of security advisories.
//!
//! The database is a git repository on the internet, and gains entries while the code stays the same. So this check
//! precedes a release, and CI does not run it.

use crate::shell;
use std::path::PathBuf;
use std::process::Command;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// A copy of the RustSec advisory database; nothing is then downloaded but `cargo-audit` itself
    #[arg(long, value_name = "DIR")]
    database: Option<PathBuf>,
}

/// Fails if a dependency has a known vulnerability, or if the database cannot be had.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let mut audit = Command::new(support::install_conda_program("cargo-audit", "cargo-audit")?);
    audit.arg("audit").arg("--file").arg(shell::root().join("Cargo.lock"));
    if let Some(database) = &arguments.database {
        audit.args(["--no-fetch", "--db"]).arg(database);
    }
    shell::run(&mut audit).map(drop)
}
