//! `cargo xtask pgo`: the server, optimised by a profile of its own work.
//!
//! ```text
//! a build that counts its branches ──▶ training (`bench::training`) ──▶ one profile ──▶ a build by that profile
//! ```
//!
//! A request passes through many short functions, and no single one costs much. The compiler lays these out and inlines them better
//! when it knows which run. No profile is kept in the repository, because it fits only one state of the code and one compiler.
//!
//! Invariant: the profile is made from the code that is built by it.

use crate::{bench, shell};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const MERGER: &str = "llvm-profdata";

/// Where the optimised server is, once it is built.
pub fn program() -> Result<PathBuf, String> {
    Ok(directory().join(host()?).join("release/annulus"))
}

/// Builds, trains and builds again.
pub fn run() -> Result<(), String> {
    let merger = merger()?;
    // The compiler is not told of another profile under the same name, and counts of earlier runs would be added to.
    let profiles = directory().join("profiles");
    if directory().exists() {
        fs::remove_dir_all(directory()).map_err(|error| format!("{}: {error}", directory().display()))?;
    }
    shell::run(&mut shell::cargo(&["build", "--release", "--locked", "--package", "annulus-load"]))?;
    build("generate", &profiles)?;
    bench::train(program()?)?;
    let profile = directory().join("annulus.profdata");
    shell::run(Command::new(merger).arg("merge").arg("--output").arg(&profile).arg(&profiles))?;
    build("use", &profile)?;
    println!("The optimised server is {}", program()?.display());
    Ok(())
}

/// The program that makes one profile of many. It has to be of the compiler's LLVM, so that of the toolchain goes first.
pub fn merger() -> Result<PathBuf, String> {
    let libraries = shell::output(&mut shell::command("rustc", &["--print", "target-libdir"]))?;
    let own = Path::new(libraries.trim()).with_file_name("bin").join(MERGER);
    match () {
        () if own.exists() => Ok(own),
        () if shell::exists(MERGER) => Ok(MERGER.into()),
        () => Err(format!("{MERGER} is missing: rustup component add llvm-tools")),
    }
}

/// A directory of its own, because other flags would make cargo build all else anew.
fn directory() -> PathBuf {
    shell::root().join(shell::target()).join("pgo")
}

fn host() -> Result<String, String> {
    shell::output(&mut shell::command("rustc", &["--print", "host-tuple"])).map(|host| host.trim().to_owned())
}

/// With a target named, build scripts and macros do not get the flag.
fn build(step: &str, path: &Path) -> Result<(), String> {
    let mut build = shell::cargo(&["build", "--release", "--locked", "--package", "annulus", "--target", &host()?]);
    build.arg("--target-dir").arg(directory());
    shell::run(build.env("CARGO_ENCODED_RUSTFLAGS", format!("-Cprofile-{step}={}", path.display()))).map(drop)
}
