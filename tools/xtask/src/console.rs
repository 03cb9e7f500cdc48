//! `cargo xtask console`: checks the console's JavaScript, and tests the page in headless Chromium against real nodes.
//!
//! The tests are the scripts of `tools/console`. Their packages come from npm in pinned versions.

use crate::shell;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A run that takes longer counts as hung.
const RUN_SECONDS: &str = "600";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The suites to run; all unless told
    #[arg(value_parser = ["cluster", "standalone", "large"])]
    suites: Vec<String>,
    /// Make the README's picture from a cluster under load, instead of testing
    #[arg(long, conflicts_with = "suites")]
    picture: bool,
    /// Against this binary; nothing is built. The picture needs annulus-load beside it
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Installs, builds, runs.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    install()?;
    lint()?;
    if arguments.binary.is_none() {
        shell::build_ci_programs()?;
    }
    let binary = arguments.binary.clone().unwrap_or_else(ci_binary);
    match &arguments.suites[..] {
        [] if arguments.picture => picture(&binary),
        [] => test(&binary).map(drop),
        suites => run_suites(&binary, suites).map(drop),
    }
}

fn picture(binary: &Path) -> Result<(), String> {
    if !shell::exists("pngquant") {
        shell::apt("pngquant fonts-inter")?;
    }
    run_suites(binary, &["picture".into()]).map(drop)
}

/// The server that CI tests.
pub(crate) fn ci_binary() -> PathBuf {
    shell::ci_programs().join("annulus")
}

fn scripts() -> PathBuf {
    shell::root().join("tools/console")
}

fn beside_scripts(program: &str, arguments: &[&str]) -> Command {
    let mut command = shell::command(program, arguments);
    command.current_dir(scripts());
    command
}

/// Installs the browser if it is missing, and the scripts' packages.
pub(crate) fn install() -> Result<(), String> {
    if std::env::var_os("ANNULUS_CHROMIUM").is_none() && !shell::exists("chromium") {
        shell::apt("chromium")?;
    }
    if !shell::exists("openssl") {
        shell::apt("openssl")?;
    }
    install_packages()
}

/// Installs the packages of the scripts and the lints.
pub(crate) fn install_packages() -> Result<(), String> {
    shell::install_node_packages(&scripts())
}

/// Checks the types, lints and format of the page and of its tests.
pub(crate) fn lint() -> Result<Vec<String>, String> {
    shell::run(&mut beside_scripts("npm", &["run", "--silent", "check"]))
}

/// Runs all suites; returns their lines of counts. The cluster's mostly waits, so the others run beside it.
pub(crate) fn test(binary: &Path) -> Result<Vec<String>, String> {
    std::thread::scope(|scope| {
        let cluster = scope.spawn(|| run_suites(binary, &["cluster".into()]));
        let others = run_suites(binary, &["standalone".into(), "large".into()]);
        Ok([cluster.join().expect("what goes wrong is returned")?, others?].concat())
    })
}

fn run_suites(binary: &Path, suites: &[String]) -> Result<Vec<String>, String> {
    let binary = binary.canonicalize().map_err(|error| format!("{}: {error}", binary.display()))?;
    // `--foreground` lets Ctrl-C reach the script, which stops its nodes.
    let mut script = beside_scripts("timeout", &["--foreground", RUN_SECONDS, "node", "run.js"]);
    shell::run(script.args(suites).env("ANNULUS_BINARY", binary))
}
