//! Other projects' programs that tests run, from conda-forge.

use super::directory::target_tmp;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The version of each package.
const VERSIONS: [(&str, &str); 4] =
    [("prometheus", "2.34.0"), ("redis-server", "8.8.0"), ("seaweedfs", "4.18"), ("valkey-server", "9.1.0")];

/// The path of a package's program. `micromamba` installs the package once, below cargo's target directory. Without
/// `micromamba`, the program on `PATH` is used. Without either, the caller skips its test, and CI fails.
pub fn conda_program(package: &str, program: &str) -> Option<PathBuf> {
    let (_, version) = VERSIONS.iter().find(|(name, _)| *name == package).expect("the package has a pinned version");
    if let Some(micromamba) = on_path("micromamba") {
        return Some(install(&micromamba, package, version).join("bin").join(program));
    }
    let found = on_path(program);
    if found.is_none() {
        let why = format!("install micromamba, or put {program} of {package} {version} on PATH");
        assert!(std::env::var_os("ANNULUS_CI").is_none(), "CI must run this: {why}");
        eprintln!("SKIPPED: {why}");
    }
    found
}

fn on_path(program: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|path| path.join(program)).find(|path| path.is_file())
}

/// Returns the package's prefix. One lock covers all packages, because they share `micromamba`'s cache.
fn install(micromamba: &Path, package: &str, version: &str) -> PathBuf {
    let root = target_tmp().with_file_name("conda");
    std::fs::create_dir_all(&root).expect("the target directory can be written");
    let lock = File::create(root.join("lock")).expect("the target directory can be written");
    lock.lock().expect("a file can be locked");
    let prefix = root.join(format!("{package}-{version}"));
    let marker = prefix.join("installed");
    if !marker.exists() {
        let _ = std::fs::remove_dir_all(&prefix);
        let mut command = Command::new(micromamba);
        command.args(["create", "-y", "-p"]).arg(&prefix).args(["-c", "conda-forge", &format!("{package}={version}")]);
        let output = command.output().expect("micromamba can be started");
        assert!(output.status.success(), "{package} is not installed:\n{}", String::from_utf8_lossy(&output.stderr));
        File::create(marker).expect("the prefix can be written");
    }
    prefix
}
