//! The machine's resources: the CPUs that this process may use, its CPU quota, and the memory of its cgroup or the
//! machine.
//!
//! Read once at start, from `/proc` and `/sys`; tests give other roots.

use std::fs;
use std::path::{Path, PathBuf};

/// The resources that defaults are derived from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Environment {
    /// CPU numbers of the affinity mask, not empty, in the order in which cores take them. [`Self::detect`] gives
    /// them ascending.
    pub affinity: Vec<usize>,
    /// CPU time that the cgroup grants, in thousandths of a CPU; `None` for no quota.
    pub cpu_quota: Option<u64>,
    /// Memory of the cgroup, or of the machine when that is less.
    pub memory_bytes: u64,
}

impl Environment {
    /// Queries the kernel. Fails with a message if the affinity or the memory size cannot be read.
    pub fn detect() -> Result<Self, String> {
        let (proc, cgroup) = (Path::new("/proc"), Path::new("/sys/fs/cgroup"));
        let memory_bytes = memory_bytes(proc, cgroup)?;
        Ok(Self { affinity: affinity()?, cpu_quota: least_limit(proc, cgroup, "cpu", cpu_limit), memory_bytes })
    }

    /// Orders the CPUs so that a node with fewer cores than CPUs avoids SMT siblings.
    pub(crate) fn with_physical_cores_first(self) -> Self {
        Self { affinity: super::topology::physical_cores_first(Path::new("/sys"), &self.affinity), ..self }
    }

    /// The default CPUs: all, or as many as the cgroup's quota lets run all the time. A throttled core delays all
    /// others.
    pub fn default_cores(&self) -> &[usize] {
        let granted = self.cpu_quota.map_or(usize::MAX, |quota| usize::try_from(quota / 1000).unwrap_or(usize::MAX));
        &self.affinity[..granted.clamp(1, self.affinity.len())]
    }

    /// `percent` of the memory, rounded down to whole MiB if it is at least 1 MiB.
    pub(super) fn memory_share(&self, percent: u64) -> u64 {
        assert!(percent <= 100);
        let bytes = u128::from(self.memory_bytes) * u128::from(percent) / 100;
        let bytes = u64::try_from(bytes).expect("a share is not more than the whole");
        if bytes >= 1 << 20 { bytes >> 20 << 20 } else { bytes }
    }
}

fn affinity() -> Result<Vec<usize>, String> {
    let set =
        rustix::thread::sched_getaffinity(None).map_err(|error| format!("the CPU affinity is unreadable: {error}"))?;
    let cpus: Vec<usize> = (0..rustix::thread::CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect();
    if cpus.is_empty() { Err("the CPU affinity mask is empty".to_owned()) } else { Ok(cpus) }
}

/// The machine's memory, or the least limit of the process's cgroups when that is smaller.
fn memory_bytes(proc: &Path, cgroup: &Path) -> Result<u64, String> {
    let machine = machine_bytes(proc)?;
    let limit = least_limit(proc, cgroup, "memory", memory_limit).unwrap_or(u64::MAX);
    Ok(machine.min(limit))
}

fn machine_bytes(proc: &Path) -> Result<u64, String> {
    let text =
        fs::read_to_string(proc.join("meminfo")).map_err(|error| format!("/proc/meminfo is unreadable: {error}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = line.and_then(|rest| rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    kib.map(|kib| kib * 1024).ok_or_else(|| "/proc/meminfo names no MemTotal".to_owned())
}

/// The lowest limit from the process's cgroup up to the root, for version 2 (`0::/path`) and version 1
/// (`N:memory:/path`). `read` gets a directory and whether it is version 2, and returns its limit. If the path is not
/// visible from here, the root's limit applies.
fn least_limit(proc: &Path, cgroup: &Path, controller: &str, read: impl Fn(&Path, bool) -> Option<u64>) -> Option<u64> {
    let text = fs::read_to_string(proc.join("self/cgroup")).ok()?;
    let mut least: Option<u64> = None;
    for line in text.lines() {
        let mut parts = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) = (parts.next(), parts.next(), parts.next()) else {
            continue;
        };
        let is_new = controllers.is_empty();
        if !is_new && controllers.split(',').all(|name| name != controller) {
            continue;
        }
        let root = if is_new { cgroup.to_path_buf() } else { cgroup.join(controller) };
        let directory: PathBuf = root.join(path.trim_start_matches('/'));
        let on_the_way = directory.ancestors().take_while(|directory| directory.starts_with(&root));
        least = least.into_iter().chain(on_the_way.filter_map(|directory| read(directory, is_new))).min();
    }
    least
}

fn memory_limit(directory: &Path, is_new: bool) -> Option<u64> {
    let file = if is_new { "memory.max" } else { "memory.limit_in_bytes" };
    fs::read_to_string(directory.join(file)).ok()?.trim().parse().ok()
}

/// The CPU quota in thousandths of a CPU: the allowed microseconds divided by the period.
fn cpu_limit(directory: &Path, is_new: bool) -> Option<u64> {
    let read = |file: &str| fs::read_to_string(directory.join(file)).ok();
    let text = match is_new {
        true => read("cpu.max")?,
        false => format!("{} {}", read("cpu.cfs_quota_us")?.trim(), read("cpu.cfs_period_us")?.trim()),
    };
    // `max` or a negative number means no limit.
    let (quota, period) = text.trim().split_once(' ')?;
    let (quota, period): (u64, u64) = (quota.parse().ok()?, period.parse().ok()?);
    quota.checked_mul(1000)?.checked_div(period)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roots(cgroup_line: &str, limits: &[(&str, &str)]) -> (tempfile::TempDir, PathBuf, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let (proc, cgroup) = (root.path().join("proc"), root.path().join("cgroup"));
        fs::create_dir_all(proc.join("self")).unwrap();
        fs::write(proc.join("meminfo"), "MemTotal:        8000000 kB\nMemFree: 1 kB\n").unwrap();
        fs::write(proc.join("self/cgroup"), cgroup_line).unwrap();
        for (path, text) in limits {
            fs::create_dir_all(cgroup.join(path).parent().unwrap()).unwrap();
            fs::write(cgroup.join(path), text).unwrap();
        }
        (root, proc, cgroup)
    }

    #[test]
    fn the_least_limit_on_the_way_counts() {
        let limits = [("a/b/memory.max", "max\n"), ("a/memory.max", "1000000\n"), ("memory.max", "2000000\n")];
        let (_root, proc, cgroup) = roots("0::/a/b\n", &limits);
        assert_eq!(memory_bytes(&proc, &cgroup), Ok(1_000_000));
    }

    #[test]
    fn version_1_and_unlimited() {
        let limits = [("memory/x/memory.limit_in_bytes", "9223372036854771712\n")];
        let (_root, proc, cgroup) = roots("5:cpu,cpuacct:/x\n4:memory:/x\n", &limits);
        assert_eq!(memory_bytes(&proc, &cgroup), Ok(8_000_000 * 1024));
        fs::write(cgroup.join("memory/x/memory.limit_in_bytes"), "4096000").unwrap();
        assert_eq!(memory_bytes(&proc, &cgroup), Ok(4_096_000));
    }

    #[test]
    fn a_path_outside_the_namespace_falls_back_to_the_root() {
        let (_root, proc, cgroup) = roots("0::/system.slice/gone\n", &[("memory.max", "77\n")]);
        assert_eq!(memory_bytes(&proc, &cgroup), Ok(77));
    }

    #[test]
    fn a_quota_of_cpu_time_sets_the_number_of_cores() {
        let quota = |line: &str, limits: &[(&str, &str)]| {
            let (_root, proc, cgroup) = roots(line, limits);
            least_limit(&proc, &cgroup, "cpu", cpu_limit)
        };
        let new = [("a/cpu.max", "250000 100000\n"), ("cpu.max", "max 100000\n")];
        assert_eq!(quota("0::/a\n", &new), Some(2500));
        let old = [("cpu/x/cpu.cfs_quota_us", "50000\n"), ("cpu/x/cpu.cfs_period_us", "100000\n")];
        assert_eq!(quota("5:cpu,cpuacct:/x\n", &old), Some(500));
        let none = [("cpu/x/cpu.cfs_quota_us", "-1\n"), ("cpu/x/cpu.cfs_period_us", "100000\n")];
        assert_eq!((quota("5:cpu,cpuacct:/x\n", &none), quota("0::/a\n", &[])), (None, None));
        let cores =
            |cpu_quota| Environment { affinity: vec![0, 2, 4], cpu_quota, memory_bytes: 1 }.default_cores().to_vec();
        assert_eq!(
            [None, Some(500), Some(2500), Some(9000)].map(cores),
            [vec![0, 2, 4], vec![0], vec![0, 2], vec![0, 2, 4]]
        );
    }

    #[test]
    fn this_machine_is_understood() {
        let environment = Environment::detect().unwrap();
        assert!(environment.memory_bytes > 1 << 20);
        assert!(environment.affinity.is_sorted());
    }
}
