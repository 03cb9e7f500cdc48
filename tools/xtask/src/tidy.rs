//! `cargo xtask tidy`: the few rules that rustc, clippy and rustfmt do not know.
//!
//! Each rule is a pure function of the sources to a list of findings; this file collects the sources, runs the rules and prints.

pub(crate) mod documents;
mod layering;
mod licences;
#[cfg(test)]
mod tests;

use crate::shell;
use std::path::Path;

/// The allowed top-level names, besides a licence and dot files: one listing shows the project's parts.
const TOP_LEVEL: &[&str] =
    &["Cargo.toml", "Cargo.lock", "src", "engine", "net", "benches", "tests", "tools", "README.md"];

/// Files and directories that may switch off the lint against `unsafe`.
const UNSAFE: &[&str] = &[
    "benches/floor/ring.rs",
    "engine/src/base/prefetch.rs",
    "net/src/ring",
    "src/crates/cluster/tests/allocations.rs",
    "src/env/",
    "src/crates/script/raw",
    "src/crates/script/watchdog.rs",
    "tools/inspect/src/map.rs",
];

/// Machine-specific paths. Written in halves, so that this file passes its own rule.
const FOREIGN: &[&str] = &[
    concat!("/wo", "rk/"),
    concat!("/fa", "rm/"),
    concat!("/ho", "me/"),
    concat!("/ro", "ot/"),
    concat!("/Us", "ers/"),
];

/// One violation, with its location.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Finding {
    /// path relative to the workspace
    path: String,
    /// line, from 1; 0 for the file as a whole
    line: usize,
    what: String,
}

impl Finding {
    fn new(path: &str, line: usize, what: impl Into<String>) -> Self {
        Finding { path: path.into(), line, what: what.into() }
    }
}

/// One file that git knows or would add.
pub(crate) struct Source {
    /// relative to the workspace, with `/`
    path: String,
    text: String,
}

/// Runs every rule.
pub(crate) fn run() -> Result<(), String> {
    let root = shell::root();
    let sources = collect(&root)?;
    let mut findings = Vec::new();
    findings.extend(documents::check(&sources, &root));
    findings.extend(sources.iter().flat_map(check_source));
    findings.extend(layering::check(&sources));
    findings.extend(licences::check()?);
    findings.sort();
    for finding in &findings {
        println!("{}:{}: {}", finding.path, finding.line, finding.what);
    }
    let files = sources.len();
    println!("tidy: {files} files, {} findings", findings.len());
    if findings.is_empty() { Ok(()) } else { Err(format!("tidy: {} findings", findings.len())) }
}

/// Checks the file's location, its use of `unsafe`, and machine-specific paths.
fn check_source(source: &Source) -> Vec<Finding> {
    let Source { path, text } = source;
    let mut findings = Vec::new();
    let first = path.split('/').next().unwrap_or_default();
    if !TOP_LEVEL.contains(&first) && !first.starts_with('.') && !first.starts_with("LICENSE") {
        findings.push(Finding::new(path, 0, "a stray name at the top level"));
    }
    for (index, line) in text.lines().enumerate() {
        let allows = line.trim_start().starts_with('#') && line.contains("allow(unsafe_code");
        if allows && !UNSAFE.iter().any(|place| path.starts_with(place)) {
            findings.push(Finding::new(path, index + 1, format!("unsafe, allowed in: {}", UNSAFE.join(" "))));
        }
        if FOREIGN.iter().any(|word| line.contains(word)) {
            findings.push(Finding::new(path, index + 1, "an absolute path of one machine"));
        }
    }
    findings
}

/// Every file that is tracked, or would be by `git add`; binary ones are left out.
fn collect(root: &Path) -> Result<Vec<Source>, String> {
    let list = ["ls-files", "--cached", "--others", "--exclude-standard", "-z"];
    let list = shell::output(&mut shell::command("git", &list))?;
    let mut sources: Vec<Source> = Vec::new();
    for path in list.split('\0').filter(|path| !path.is_empty()) {
        // Deleted and not yet committed: git still lists it.
        let Ok(bytes) = std::fs::read(root.join(path)) else {
            continue;
        };
        if let Ok(text) = String::from_utf8(bytes) {
            sources.push(Source { path: path.into(), text });
        }
    }
    if sources.len() < 10 {
        return Err("tidy found hardly any files: is this the workspace?".into());
    }
    Ok(sources)
}
