//! `cargo xtask advisories`: `cargo-audit` compares `Cargo.lock` with the RustSec database of security advisories.
//!
//! The database is a git repository on the internet, and gains entries while the code stays the same. So this check
//! precedes a release, and CI does not run it.

use crate::shell;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::directory::files_below;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// A copy of the RustSec advisory database; nothing is then downloaded but `cargo-audit` itself
    #[arg(long, value_name = "DIR")]
    database: Option<PathBuf>,
}

/// Fails if a dependency has a known vulnerability, or if the database cannot be had.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    if let Some(database) = &arguments.database {
        check_database(database)?;
    }
    let mut audit = Command::new(support::install_conda_program("cargo-audit", "cargo-audit")?);
    audit.arg("audit").arg("--file").arg(shell::root().join("Cargo.lock"));
    if let Some(database) = &arguments.database {
        audit.args(["--no-fetch", "--db"]).arg(database);
    }
    shell::run(&mut audit).map(drop)
}

/// `cargo-audit` takes any directory for a database, and finds no vulnerability in an empty one.
fn check_database(database: &Path) -> Result<(), String> {
    let crates = database.join("crates");
    let is_advisory = |file: &PathBuf| file.file_name().is_some_and(|name| name.as_bytes().starts_with(b"RUSTSEC-"));
    if crates.is_dir() && files_below(&crates).iter().any(is_advisory) {
        return Ok(());
    }
    Err(format!("--database: {} has no advisories; name a clone of RustSec's advisory-db", crates.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use support::directory::Directory;

    #[test]
    fn a_database_without_advisories_is_refused() {
        let database = Directory::new("advisories");
        for part in ["crates", "crates/libc"] {
            assert!(check_database(database.path()).is_err(), "without {part}");
            std::fs::create_dir(database.path().join(part)).unwrap();
        }
        std::fs::write(database.path().join("crates/libc/lib.rs"), "").unwrap();
        assert!(check_database(database.path()).is_err());
        std::fs::write(database.path().join("crates/libc/RUSTSEC-2000-0001.md"), "").unwrap();
        assert_eq!(check_database(database.path()), Ok(()));
    }
}
