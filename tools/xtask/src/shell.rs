//! Runs other programs: prints the command, streams its output, and keeps its result lines.
//!
//! Invariant: a program that could not be started, or ended with a status other than 0, is an error that names it.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const PANICS_MAX: usize = 10;
const PANIC_LINES: usize = 4;

/// The workspace's directory.
pub(crate) fn root() -> PathBuf {
    support::directory::workspace().to_path_buf()
}

/// Where cargo builds.
pub(crate) fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// The directory of the programs that CI tests: optimised, with deliberate bugs that are switched off.
pub(crate) fn ci_programs() -> PathBuf {
    target().join("ci")
}

/// Builds the [`ci_programs`]. Without the tests, crates would have other features and be compiled again.
pub(crate) fn build_ci_programs() -> Result<(), String> {
    run(&mut cargo(&["build", "--workspace", "--bins", "--test", "clients", "--profile", "ci", "--locked"])).map(drop)
}

/// A program with arguments, to be run in the workspace's directory.
pub(crate) fn command(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root()).stdin(Stdio::null());
    command
}

/// `cargo`, as the one that runs this tool.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let program = std::env::var("CARGO").unwrap_or_else(|_| "cargo".into());
    command(&program, arguments)
}

/// The command as a shell line.
pub(crate) fn shown(command: &Command) -> String {
    let mut words: Vec<String> = Vec::new();
    for (name, value) in command.get_envs() {
        if let Some(value) = value {
            words.push(format!("{}={}", name.to_string_lossy(), value.to_string_lossy()));
        }
    }
    let program = Path::new(command.get_program());
    words.push(program.file_name().unwrap_or(program.as_os_str()).to_string_lossy().into_owned());
    words.extend(command.get_args().map(|argument| argument.to_string_lossy().into_owned()));
    words.join(" ")
}

/// Runs the command; returns the test runners' result lines. An error repeats the last panics, which a long log buries.
pub(crate) fn run(command: &mut Command) -> Result<Vec<String>, String> {
    let text = shown(command);
    println!("$ {text}");
    command.stdout(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("{text}: {error}"))?;
    let stdout = child.stdout.take().expect("stdout is piped");
    let (mut results, mut panics) = (Vec::new(), Vec::<Vec<String>>::new());
    for line in BufReader::new(stdout).split(b'\n') {
        let line = line.map_err(|error| format!("{text}: {error}"))?;
        let line = String::from_utf8_lossy(&line).into_owned();
        println!("{line}");
        if line.contains(" panicked at ") {
            panics.push(Vec::new());
        }
        if let Some(panic) = panics.last_mut().filter(|lines| lines.len() < PANIC_LINES) {
            panic.push(format!("\n{line:.400}"));
        }
        if line.starts_with("test result:") || (line.contains(" passed, ") && line.ends_with(" failed")) {
            results.push(line);
        }
    }
    let status = child.wait().map_err(|error| format!("{text}: {error}"))?;
    let panics = panics[panics.len().saturating_sub(PANICS_MAX)..].concat().concat();
    if status.success() { Ok(results) } else { Err(format!("{text}: {status}{panics}")) }
}

/// Runs it silently and returns what it printed.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let text = shown(command);
    let output = command.output().map_err(|error| format!("{text}: {error}"))?;
    if !output.status.success() {
        let printed = [output.stdout, output.stderr].concat();
        return Err(format!("{text}: {}\n{}", output.status, String::from_utf8_lossy(&printed)));
    }
    String::from_utf8(output.stdout).map_err(|_| format!("{text}: printed bytes that are no text"))
}

/// Whether a program of that name can be started.
pub(crate) fn exists(program: &str) -> bool {
    Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok()
}

/// Installs Debian's packages as root. Any other user is told the command.
pub(crate) fn apt(packages: &str) -> Result<(), String> {
    if output(&mut command("id", &["-u"]))?.trim() != "0" {
        return Err(format!("run first: sudo apt-get install --no-install-recommends {packages}"));
    }
    let line =
        format!("DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet --no-install-recommends {packages}");
    run(&mut command("sh", &["-c", &format!("{line} || (apt-get update --quiet && {line})")])).map(|_| ())
}

/// Installs the locked npm packages of a directory. npm refuses a Node.js that is too old for its `package.json`.
pub(crate) fn install_node_packages(directory: &Path) -> Result<(), String> {
    if !exists("npm") {
        return Err("npm is missing: install Node.js 26 or later".into());
    }
    let options = ["ci", "--engine-strict", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"];
    run(command("npm", &options).current_dir(directory)).map(drop)
}

/// Turns the error of a file operation into a message that names the file.
pub(crate) fn at(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
