//! The programs of the workspace, as the tests start them.
//!
//! Invariant: a program that cannot be built fails the test; it never silently weakens it.

use std::path::PathBuf;
use std::process::Command;

/// The path of a program: the one in the environment variable, else the one that cargo built for this test binary.
/// Otherwise cargo builds it, which a test run of the whole workspace has already done.
pub fn binary(name: &str, variable: &str) -> PathBuf {
    let named = std::env::var_os(variable).or_else(|| std::env::var_os(format!("CARGO_BIN_EXE_{name}")));
    named.map_or_else(|| build(name), PathBuf::from)
}

/// Where cargo puts programs; the tests themselves are in `build/PACKAGE/HASH/out` below it.
pub(crate) fn built_beside() -> PathBuf {
    let own = std::env::current_exe().expect("the system knows what runs");
    let directory = own.parent().expect("a program is in a directory");
    let levels = if directory.ends_with("out") { 4 } else { 0 };
    directory.ancestors().nth(levels).expect("cargo has made these directories").to_owned()
}

/// The profile that the running test was built with.
fn profile() -> String {
    let directory = built_beside();
    let name = directory.file_name().expect("a profile has a directory").to_string_lossy();
    if name == "debug" { "test".into() } else { name.into_owned() }
}

/// Builds it as `cargo test --workspace` does. With fewer packages, or without a test among the targets, crates would
/// have other features and be built again.
fn build(name: &str) -> PathBuf {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    command.args(["build", "--locked", "--workspace", "--bin", name, "--test", "clients"]);
    command.args(["--profile", &profile(), "--message-format", "json"]);
    let output = command.output().expect("cargo can be started");
    assert!(output.status.success(), "{name} is not built:\n{}", String::from_utf8_lossy(&output.stderr));
    let messages = String::from_utf8(output.stdout).expect("cargo prints text");
    let executable = |line: &str| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        let is_ours = message["target"]["name"] == name;
        Some(PathBuf::from(message["executable"].as_str().filter(|_| is_ours)?))
    };
    messages.lines().find_map(executable).expect("cargo names the program that it built")
}
