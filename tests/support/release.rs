//! The last release, from this repository's history: the baseline of the upgrade test and of `cargo xtask semver`.

use super::directory::{target_tmp, workspace};
use std::path::PathBuf;
use std::process::Command;

/// The commit of the last release.
pub const LAST: &str = "a29c209f";

/// Unpacks a commit below cargo's target directory, once. Fails in a shallow clone, or outside a clone.
pub fn sources(commit: &str) -> Result<PathBuf, String> {
    let directory = target_tmp().with_file_name("releases").join(commit);
    let (archive, marker) = (directory.join("sources.tar"), directory.join("unpacked"));
    if !marker.exists() {
        let failed = |error| format!("{}: {error}", directory.display());
        std::fs::create_dir_all(&directory).map_err(failed)?;
        run(Command::new("git").current_dir(workspace()).args(["archive", "--output"]).arg(&archive).arg(commit))
            .map_err(|error| format!("commit {commit} needs a clone with the whole history: {error}"))?;
        run(Command::new("tar").current_dir(&directory).arg("-xf").arg(&archive))?;
        std::fs::remove_file(archive).and_then(|()| std::fs::write(marker, "")).map_err(failed)?;
    }
    Ok(directory)
}

/// The last release's server: `ANNULUS_RELEASED_BINARY`, else a debug build, which takes minutes the first time.
pub fn server() -> Result<PathBuf, String> {
    build_server("debug", &["--config", "profile.dev.package.annulus.opt-level=0"])
}

/// As [`server`], but optimised, for heavy loads. Its build takes longer.
pub fn optimised_server() -> Result<PathBuf, String> {
    let settings = ["--config", "profile.release.lto='off'", "--config", "profile.release.codegen-units=16"];
    build_server("release", &[&["--release", "--config", "profile.release.opt-level=2"][..], &settings].concat())
}

fn build_server(directory: &str, flags: &[&str]) -> Result<PathBuf, String> {
    if let Some(path) = std::env::var_os("ANNULUS_RELEASED_BINARY") {
        return Ok(path.into());
    }
    let sources = sources(LAST)?;
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(&sources).args(["build", "--quiet", "--locked", "--bin", "annulus", "--target-dir", "target"]);
    run(cargo.args(flags))?;
    Ok(sources.join("target").join(directory).join("annulus"))
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
