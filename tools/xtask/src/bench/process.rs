//! Where the processes of a benchmark run: their CPUs, their priority and their directory.

use crate::shell;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

/// A command that runs on some CPUs. It is killed with this tool where `setpriv` can arrange that; both programs replace
/// themselves, so the id stays that of the program.
pub(crate) fn pinned(cpus: &[usize], program: &Path) -> Command {
    static HAS_SETPRIV: OnceLock<bool> = OnceLock::new();
    let list: Vec<String> = cpus.iter().map(ToString::to_string).collect();
    let mut command = Command::new("taskset");
    command.arg("-c").arg(list.join(","));
    if *HAS_SETPRIV.get_or_init(|| shell::exists("setpriv")) {
        command.args(["setpriv", "--pdeathsig", "KILL"]);
    }
    command.arg(program).stdin(Stdio::null());
    command
}

/// The same for a load generator that shares its CPU with nodes. It gets a higher priority if permitted; otherwise its
/// scheduling delay would count as their latency.
pub(crate) fn pinned_first(cpu: usize, program: &Path) -> Command {
    static MAY: OnceLock<bool> = OnceLock::new();
    let nice = |program: &Path| {
        let mut command = pinned(&[cpu], Path::new("nice"));
        command.args(["-n", "-10"]).arg(program);
        command
    };
    // Without permission, `nice` prints a warning and still runs the program.
    let may =
        || nice(Path::new("true")).output().is_ok_and(|output| output.status.success() && output.stderr.is_empty());
    if *MAY.get_or_init(may) { nice(program) } else { pinned(&[cpu], program) }
}

/// A temporary directory, removed on drop.
pub(crate) struct Scratch {
    path: PathBuf,
}

impl Scratch {
    /// Creates a directory below `parent`, named after this process, and removes those of dead processes.
    pub(crate) fn create(parent: &Path, name: &str) -> Result<Scratch, String> {
        let fail = |error: std::io::Error| format!("{}: {error}", parent.display());
        std::fs::create_dir_all(parent).map_err(fail)?;
        for entry in std::fs::read_dir(parent).map_err(fail)?.flatten() {
            let file_name = entry.file_name();
            let owner = file_name.to_str().and_then(|text| text.strip_prefix(name)?.strip_prefix('-'));
            let owner = owner.and_then(|text| text.parse::<u32>().ok());
            if owner.is_some_and(|id| !Path::new(&format!("/proc/{id}")).exists()) {
                std::fs::remove_dir_all(entry.path()).map_err(fail)?;
            }
        }
        let path = parent.join(format!("{name}-{}", std::process::id()));
        std::fs::create_dir(&path).map_err(fail)?;
        Ok(Scratch { path })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use support::process::Process;

    fn scratch(name: &str) -> Scratch {
        Scratch::create(&std::env::temp_dir(), &format!("xtask-process-{name}")).unwrap()
    }

    #[test]
    fn a_process_that_died_is_an_error_with_the_end_of_its_log() {
        let scratch = scratch("died");
        let mut command = Command::new("sh");
        command.args(["-c", "echo first; echo no such flag >&2; exit 3"]);
        let mut process = Process::spawn_logged(command, "server", &scratch.path().join("log")).unwrap();
        process.wait(Duration::from_secs(10)).unwrap();
        let error = process.check_alive().unwrap_err();
        assert!(error.contains("server") && error.contains("3") && error.contains("no such flag"), "{error}");
    }

    #[test]
    fn what_a_killed_process_left_goes_with_the_next() {
        let outer = scratch("left");
        let left = outer.path().join("data-4294967295");
        std::fs::create_dir_all(left.join("inner")).unwrap();
        std::fs::create_dir(outer.path().join("data-else")).unwrap();
        let mine = Scratch::create(outer.path(), "data").unwrap();
        assert!(!left.exists() && mine.path().exists() && outer.path().join("data-else").exists());
    }

    #[test]
    fn waiting_has_a_deadline_and_the_guard_ends_the_process() {
        let scratch = scratch("late");
        let mut command = Command::new("sleep");
        command.arg("100");
        let mut process = Process::spawn_logged(command, "sleeper", &scratch.path().join("log")).unwrap();
        let id = process.id();
        assert!(process.wait(Duration::from_millis(20)).unwrap_err().contains("did not end within"));
        drop(process);
        assert!(!Path::new(&format!("/proc/{id}")).exists());
        let path = scratch.path().to_path_buf();
        drop(scratch);
        assert!(!path.exists());
    }
}
