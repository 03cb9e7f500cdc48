//! A cgroup that limits a server's memory together with its share of the kernel's page cache.
//!
//! Without it, a store that reads through the page cache would keep all its data in the machine's free memory.

use super::server::Server;
use crate::shell;
use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup";

/// A cgroup of the memory controller. It is removed on drop, so its servers must end first.
pub(crate) struct MemoryGroup {
    path: PathBuf,
}

impl MemoryGroup {
    pub(crate) fn create(name: &str, bytes: u64) -> Result<MemoryGroup, String> {
        let own = Path::new("/proc/self/cgroup");
        let (parent, limit) = parent_and_limit_file(&std::fs::read_to_string(own).map_err(shell::at(own))?);
        let path = parent.join(format!("bench-{}-{name}", std::process::id()));
        std::fs::create_dir(&path).map_err(|error| {
            format!(
                "{}: {error}; this suite limits the servers' memory with cgroups, so run it as root",
                path.display()
            )
        })?;
        let group = MemoryGroup { path };
        group.write(limit, bytes)?;
        Ok(group)
    }

    /// Moves a server into the group. Call it right after the start, because earlier allocations do not count.
    pub(crate) fn add(&self, server: &Server) -> Result<(), String> {
        server.ids().try_for_each(|id| self.write("cgroup.procs", id.into()))
    }

    fn write(&self, file: &str, number: u64) -> Result<(), String> {
        let path = self.path.join(file);
        std::fs::write(&path, number.to_string()).map_err(shell::at(&path))
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.path);
    }
}

/// Where a new group goes, given the groups of this process, and the name of the file with its limit.
fn parent_and_limit_file(own_groups: &str) -> (PathBuf, &'static str) {
    match own_groups.lines().find_map(|line| line.split_once(":memory:/")) {
        Some((_, own)) => (Path::new(ROOT).join("memory").join(own), "memory.limit_in_bytes"),
        // In version 2, only the root may have both processes and limited children.
        None => (ROOT.into(), "memory.max"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_cgroups_are_understood() {
        let first = parent_and_limit_file("5:cpu:/\n4:memory:/user/7\n0::/\n");
        assert_eq!(first, ("/sys/fs/cgroup/memory/user/7".into(), "memory.limit_in_bytes"));
        assert_eq!(parent_and_limit_file("0::/user.slice\n"), ("/sys/fs/cgroup".into(), "memory.max"));
    }
}
