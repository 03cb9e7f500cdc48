//! `cargo xtask pgo`: builds the server with profile-guided optimisation (PGO).
//!
//! ```text
//! a build that counts its branches ──▶ training (`bench::training`) ──▶ one profile ──▶ a build by that profile
//! ```
//!
//! A request passes through many short functions, and no single one costs much. The compiler lays these out and inlines them better
//! when it knows which run. No profile is kept in the repository, because it fits only one state of the code and one compiler.
//!
//! Invariant: the profile comes from the same code that it optimises.

use crate::{bench, shell};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const MERGER: &str = "llvm-profdata";
/// The compiler's flags, in the form in which a path may have spaces.
const FLAGS: &str = "CARGO_ENCODED_RUSTFLAGS";
const SEPARATOR: &str = "\x1f";

/// Where the optimised server is, once it is built.
pub(crate) fn program() -> Result<PathBuf, String> {
    Ok(directory().join(host()?).join("dist/annulus"))
}

/// Builds, trains and builds again.
pub(crate) fn run() -> Result<(), String> {
    let merger = merger().map_err(|what| format!("missing {what}"))?;
    let profiles = directory().join("profiles");
    // Counts of an earlier training would be added to those of this one.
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

/// Finds `llvm-profdata`, in the toolchain or on the path. One from another LLVM version may not read the profiles.
pub(crate) fn merger() -> Result<PathBuf, String> {
    let rustc = |arguments| shell::output(&mut shell::command("rustc", arguments));
    let own = Path::new(rustc(&["--print", "target-libdir"])?.trim()).with_file_name("bin").join(MERGER);
    let compiler = rustc(&["--version", "--verbose"])?;
    let wanted = llvm_release(&compiler).ok_or("rustc does not name its LLVM")?;
    let fits = |program: &PathBuf| {
        let said = shell::output(Command::new(program).args(["merge", "--version"]));
        said.is_ok_and(|said| llvm_release(&said) == Some(wanted))
    };
    let found = [own, MERGER.into()].into_iter().find(fits);
    found.ok_or_else(|| format!("{MERGER} of LLVM {wanted}: `rustup component add llvm-tools` installs it"))
}

/// The major LLVM version in a program's version output.
fn llvm_release(said: &str) -> Option<&str> {
    said.split_once("LLVM version")?.1.trim_start_matches([':', ' ']).split('.').next()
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
    let mut build =
        shell::cargo(&["build", "--profile=dist", "--locked", "--package", "annulus", "--target", &host()?]);
    build.arg("--target-dir").arg(directory());
    // This variable overrides both that a user may have set, so it includes their flags.
    let plain =
        || std::env::var("RUSTFLAGS").unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(SEPARATOR);
    let inherited = std::env::var(FLAGS).unwrap_or_else(|_| plain());
    let flags = format!("{inherited}{SEPARATOR}-Cprofile-{step}={}", path.display());
    shell::run(build.env(FLAGS, flags.trim_start_matches(SEPARATOR))).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_release_of_llvm_is_read_from_the_compiler_and_from_its_tools() {
        assert_eq!(llvm_release("release: 1.95.0\nLLVM version: 22.1.2\n"), Some("22"));
        assert_eq!(llvm_release("LLVM (http://llvm.org/):\n  LLVM version 22.1.2-rust-1.95.0\n"), Some("22"));
        assert_eq!(llvm_release("Debian LLVM version 14.0.6\n"), Some("14"));
        assert_eq!(llvm_release("Unknown command!"), None);
    }
}
