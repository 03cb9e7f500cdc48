//! `cargo xtask package`: the Debian package, `target/package/annulus.deb`, and its trial on a clean root file system.
//!
//! The files of `tools/package/`, the programs, the manual's site, and what the server prints about its command line
//! are gathered in one directory, which cargo-deb packs. CI does not run this, because the release build takes minutes.

use crate::shell::{self, at};
use crate::{pgo, site};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const CARGO_DEB_VERSION: &str = "3.8.0";
/// The programs of the package, each named as its crate.
const PROGRAMS: [&str; 3] = ["annulus", "annulus-inspect", "annulus-load"];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Pack annulus, annulus-inspect and annulus-load from this directory instead of making a release build
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Do not optimise the server by a profile, which takes a second build and a machine on which a node can run
    #[arg(long, conflicts_with = "binaries")]
    no_pgo: bool,
    /// The number behind the version; apt upgrades to a package with a higher one
    #[arg(long, value_name = "N", default_value_t = 1)]
    revision: u32,
    /// Compress quickly; the package is larger
    #[arg(long)]
    fast: bool,
    /// Then install, start, upgrade, remove and purge it on a clean Debian; needs root, debootstrap and systemd-nspawn
    #[arg(long = "try")]
    trial: bool,
}

/// Builds the package, and tries it if asked.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    // Without dpkg-shlibdeps, cargo-deb only warns and makes a package that does not name the C library that it needs.
    if !shell::exists("dpkg-shlibdeps") {
        return Err("dpkg-shlibdeps is missing: apt install dpkg-dev".into());
    }
    let target = shell::root().join(shell::target());
    let files = target.join("package-files");
    let site = site::build()?;
    gather(&programs(arguments, &target)?, &site, &files)?;

    let package = target.join("package/annulus.deb");
    let version = format!("{}-{}", env!("CARGO_PKG_VERSION"), arguments.revision);
    let mut pack = cargo_deb(&target)?;
    // The programs keep their line tables, for backtraces and profiles.
    pack.current_dir(&files).args(["--no-build", "--no-strip", "--compress-system", "--deb-version", &version]);
    if arguments.fast {
        pack.args(["--fast", "--compress-type", "gzip"]);
    }
    shell::run(pack.arg("--output").arg(&package))?;

    if arguments.trial {
        let script = shell::root().join("tools/package/trial/run.sh");
        shell::run(Command::new(script).arg(&package).arg(target.join("package-trial")))?;
    }
    Ok(())
}

/// The paths of [`PROGRAMS`], built unless they were given.
fn programs(arguments: &Arguments, target: &Path) -> Result<[PathBuf; 3], String> {
    let all_in = |directory: &Path| PROGRAMS.map(|name| directory.join(name));
    if let Some(directory) = &arguments.binaries {
        return Ok(all_in(directory));
    }
    let [server, inspector, load] = all_in(&target.join("dist"));
    let mut build =
        shell::cargo(&["build", "--profile=dist", "--locked", "-p", "annulus-inspect", "-p", "annulus-load"]);
    let missing = |what: &String| println!("MISSING {what}. Without it the server is not optimised by a profile");
    if arguments.no_pgo || pgo::merger().inspect_err(missing).is_err() {
        shell::run(build.args(["-p", "annulus"]))?;
        return Ok([server, inspector, load]);
    }
    shell::run(&mut build)?;
    pgo::run().map_err(|why| format!("{why}; --no-pgo builds the package without a profile"))?;
    Ok([pgo::program()?, inspector, load])
}

/// Fills `files` anew with everything that `tools/package/deb.toml` names.
fn gather(programs: &[PathBuf; 3], site: &Path, files: &Path) -> Result<(), String> {
    if files.exists() {
        fs::remove_dir_all(files).map_err(at(files))?;
    }
    let man = files.join("man");
    for directory in [&man, &files.join("scripts")] {
        fs::create_dir_all(directory).map_err(at(directory))?;
    }
    let copy = |from: PathBuf, name: &str| fs::copy(&from, files.join(name)).map_err(at(&from));
    for (program, name) in programs.iter().zip(PROGRAMS) {
        copy(program.clone(), name)?;
    }
    let sources = shell::root().join("tools/package");
    for name in
        ["annulus.service", "annulus.toml", "seccomp.json", "scripts/postinst", "scripts/prerm", "scripts/postrm"]
    {
        copy(sources.join(name), name)?;
    }
    copy(sources.join("deb.toml"), "Cargo.toml")?;
    copy(shell::root().join("LICENSE"), "LICENSE")?;
    fs::rename(site, files.join("html")).map_err(at(site))?;

    let server = || Command::new(files.join("annulus"));
    for name in ["bash", "fish", "zsh"] {
        let path = files.join(format!("completions.{name}"));
        fs::write(&path, shell::output(server().args(["completions", name]))?).map_err(at(&path))?;
    }
    shell::output(server().arg("man").arg(&man))?;
    shell::output(Command::new("gzip").args(["--best", "--no-name", "--recursive"]).arg(&man)).map(drop)
}

/// cargo-deb, installed below `target` at the first use. A debug build is enough, because xz or gzip compresses for it.
fn cargo_deb(target: &Path) -> Result<Command, String> {
    let root = target.join("cargo-deb");
    let program = root.join("bin/cargo-deb");
    let version = shell::output(Command::new(&program).arg("--version")).unwrap_or_default();
    if !version.trim().ends_with(CARGO_DEB_VERSION) {
        let mut install = shell::cargo(&["install", "cargo-deb", "--version", CARGO_DEB_VERSION]);
        shell::run(install.args(["--locked", "--debug", "--no-default-features", "--root"]).arg(&root))?;
    }
    Ok(Command::new(program))
}
