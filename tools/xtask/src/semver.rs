//! `cargo xtask semver`: `cargo-semver-checks` compares the public items of every library with a release.
//!
//! This file makes the rustdoc JSON itself, for two reasons. One `cargo doc` serves the whole workspace, with its lock
//! file. And the checker ignores `#[doc(hidden)]` items, but ours are aliases that released programs use, so the
//! attribute is replaced on both sides.

use crate::shell;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::release;

const CHECKER: &str = "cargo-semver-checks";
const CHECKER_VERSION: &str = "0.52.0";
/// The flags that the checker would pass.
const RUSTDOC_FLAGS: &str =
    "-Z unstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The released commit
    #[arg(default_value = release::LAST)]
    pub(crate) commit: String,
}

/// Fails if a program that compiles against `commit` may not compile against the working tree.
pub(crate) fn run(commit: &str) -> Result<(), String> {
    let place = shell::root().join(shell::target()).join("semver");
    let checker = install(&place.join("checker"))?;
    let build = place.join("build");
    let hash = shell::output(&mut shell::command("git", &["rev-parse", "--short=8", &format!("{commit}^{{commit}}")]))?;
    let compiler = shell::output(&mut shell::command("rustc", &["--version"]))?;
    let released = place.join(format!("{}-{}", hash.trim(), compiler.split(' ').nth(1).unwrap_or_default()));
    if !released.exists() {
        document(&release::sources(hash.trim())?, &build, &released)?;
    }
    let current = place.join("current");
    document(&shell::root(), &build, &current)?;
    let libraries = json_files(&released);
    let mut broken = Vec::new();
    for library in &libraries {
        let file = library.file_name().expect("a file has a name");
        let mut check = Command::new(&checker);
        check.args(["semver-checks", "--release-type", "minor"]);
        check.arg("--baseline-rustdoc").arg(library).arg("--current-rustdoc").arg(current.join(file));
        if shell::run(&mut check).is_err() {
            broken.push(file.to_string_lossy().replace(".json", ""));
        }
    }
    if !broken.is_empty() {
        return Err(format!("these libraries do not keep the public items of {commit}: {}", broken.join(", ")));
    }
    println!("{} libraries keep the public items of {commit}", libraries.len());
    Ok(())
}

/// The checker on `PATH` if it has the pinned version; otherwise one that cargo builds once.
fn install(place: &Path) -> Result<PathBuf, String> {
    let version = shell::output(&mut shell::command(CHECKER, &["--version"]));
    if version.is_ok_and(|text| text.split_whitespace().any(|word| word == CHECKER_VERSION)) {
        return Ok(CHECKER.into());
    }
    let mut cargo = shell::cargo(&["install", "--quiet", "--locked", CHECKER, "--version", CHECKER_VERSION]);
    // Optimising its 400 dependencies takes far longer than all checks.
    cargo.args(["--debug", "--config", "profile.dev.package.'*'.opt-level=0", "--config", "profile.dev.debug=false"]);
    shell::run(cargo.arg("--root").arg(place))?;
    Ok(place.join("bin").join(CHECKER))
}

/// Makes the directory `output`, with `LIBRARY.json` for each library of a workspace.
fn document(workspace: &Path, target: &Path, output: &Path) -> Result<(), String> {
    let cargo = |arguments: &[&str]| {
        let mut cargo = shell::cargo(arguments);
        cargo.args(["--workspace", "--locked", "--quiet", "--target-dir"]).arg(target).current_dir(workspace);
        shell::run(cargo.envs([("CARGO_INCREMENTAL", "0"), ("RUSTC_BOOTSTRAP", "1"), ("RUSTDOCFLAGS", RUSTDOC_FLAGS)]))
    };
    let documentation = target.join("doc");
    for stale in [&documentation, output] {
        let _ = std::fs::remove_dir_all(stale);
    }
    // Both workspaces share the build of the dependencies, but cargo cannot tell their own packages apart.
    cargo(&["clean"])?;
    cargo(&["doc", "--lib", "--no-deps"])?;
    let libraries = json_files(&documentation);
    if libraries.is_empty() {
        return Err(format!("rustdoc wrote no JSON for {}", workspace.display()));
    }
    for path in libraries {
        unhide(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    std::fs::rename(documentation, output).map_err(|error| format!("{}: {error}", output.display()))
}

fn json_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = support::directory::files_below(directory);
    files.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
    files
}

fn unhide(path: &Path) -> std::io::Result<()> {
    std::fs::write(path, std::fs::read_to_string(path)?.replace("#[doc(hidden)]", "#[doc(inline)]"))
}
