//! Other projects' programs that tests run, in pinned versions from conda-forge.

use super::directory::target_tmp;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// An installation that takes longer has no working network.
const INSTALL_SECONDS: &str = "300";

struct Package {
    name: &'static str,
    version: &'static str,
    /// The argument that makes the package's program print its version.
    version_argument: &'static str,
    /// Where it is installed. A process tries only once, because a failure can take long.
    prefix: OnceLock<Result<PathBuf, String>>,
}

static PACKAGES: [Package; 6] = [
    Package::new("cargo-audit", "0.22.1", "--version"),
    Package::new("mdbook", "0.5.2", "--version"),
    Package::new("prometheus", "2.34.0", "--version"),
    Package::new("redis-server", "8.8.0", "--version"),
    Package::new("seaweedfs", "4.18", "version"),
    Package::new("valkey-server", "9.1.0", "--version"),
];

/// [`install_conda_program`] for a test, which is [skipped](crate::skip) if the program cannot be had.
///
/// The test must have `#[ignore]`, because a plain `cargo test` downloads nothing.
pub fn conda_program(package: &str, program: &str) -> Option<PathBuf> {
    if !std::env::args().any(|argument| argument == "--ignored" || argument == "--include-ignored") {
        crate::skip(&format!("it needs {program}, which only a run with --include-ignored downloads"));
        return None;
    }
    install_conda_program(package, program).inspect_err(|why| crate::skip(why)).ok()
}

/// The path of a package's program: the one on `PATH` if it has the pinned version. Otherwise `micromamba` installs the
/// package once, below cargo's target directory.
pub fn install_conda_program(package: &str, program: &str) -> Result<PathBuf, String> {
    let pinned = PACKAGES.iter().find(|pinned| pinned.name == package).expect("the package has a pinned version");
    if let Some(path) = on_path(program).filter(|path| pinned.has_version(path)) {
        return Ok(path);
    }
    match pinned.prefix.get_or_init(|| pinned.install()) {
        Ok(prefix) => Ok(prefix.join("bin").join(program)),
        Err(why) => Err(format!("PATH has no {program} {}, and {why}", pinned.version)),
    }
}

fn on_path(program: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|path| path.join(program)).find(|path| path.is_file())
}

impl Package {
    const fn new(name: &'static str, version: &'static str, version_argument: &'static str) -> Self {
        Self { name, version, version_argument, prefix: OnceLock::new() }
    }

    fn has_version(&self, program: &Path) -> bool {
        Command::new(program).arg(self.version_argument).output().is_ok_and(|output| {
            let text = [output.stdout, output.stderr].concat();
            String::from_utf8_lossy(&text)
                .split([' ', '=', '\n'])
                .any(|word| word.trim_start_matches('v') == self.version)
        })
    }

    /// One lock covers all packages, because they share `micromamba`'s cache.
    fn install(&self) -> Result<PathBuf, String> {
        let Self { name, version, .. } = self;
        let root = target_tmp().with_file_name("conda");
        std::fs::create_dir_all(&root).expect("the target directory can be written");
        let lock = File::create(root.join("lock")).expect("the target directory can be written");
        lock.lock().expect("a file can be locked");
        let prefix = root.join(format!("{name}-{version}"));
        let marker = prefix.join("installed");
        if marker.exists() {
            return Ok(prefix);
        }
        let micromamba = on_path("micromamba").ok_or("no micromamba to install it")?;
        let _ = std::fs::remove_dir_all(&prefix);
        let mut command = Command::new("timeout");
        command.arg(INSTALL_SECONDS).arg(micromamba).args(["create", "-y", "-p"]).arg(&prefix);
        command.args(["-c", "conda-forge", &format!("{name}={version}")]);
        let output = command.output().map_err(|error| format!("micromamba does not start: {error}"))?;
        if !output.status.success() {
            let log = root.join(format!("{name}.log"));
            std::fs::write(&log, [output.stdout, output.stderr].concat()).expect("the target directory can be written");
            return Err(format!("micromamba could not install it ({}): see {}", output.status, log.display()));
        }
        File::create(marker).expect("the prefix can be written");
        Ok(prefix)
    }
}
