//! The CPU topology as sysfs shows it: which CPUs are SMT siblings on one physical core.

use std::fs;
use std::path::Path;

/// Reads a list in the kernel's format, such as `0-3,8`. `None` if it is empty or malformed.
pub(crate) fn parse_kernel_list(text: &str) -> Option<Vec<usize>> {
    let mut numbers = Vec::new();
    for part in text.trim().split(',') {
        let (low, high) = part.split_once('-').unwrap_or((part, part));
        let (low, high): (u16, u16) = (low.parse().ok()?, high.parse().ok()?);
        numbers.extend(usize::from(low)..=usize::from(high));
    }
    Some(numbers)
}

/// Orders `cpus` so that every physical core appears once before any appears twice. Siblings outside `cpus` do not
/// count, and a CPU of unknown topology is taken for a physical core.
pub(super) fn physical_cores_first(sys: &Path, cpus: &[usize]) -> Vec<usize> {
    let lower_siblings = |cpu: usize| {
        let path = sys.join(format!("devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"));
        let siblings = fs::read_to_string(path).ok().and_then(|text| parse_kernel_list(&text)).unwrap_or_default();
        siblings.into_iter().filter(|sibling| *sibling < cpu && cpus.contains(sibling)).count()
    };
    let mut ordered = cpus.to_vec();
    ordered.sort_by_cached_key(|cpu| (lower_siblings(*cpu), *cpu));
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(siblings: &[&str], cpus: &[usize]) -> Vec<usize> {
        let sys = tempfile::tempdir().unwrap();
        for (cpu, list) in siblings.iter().enumerate() {
            let directory = sys.path().join(format!("devices/system/cpu/cpu{cpu}/topology"));
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("thread_siblings_list"), format!("{list}\n")).unwrap();
        }
        physical_cores_first(sys.path(), cpus)
    }

    #[test]
    fn siblings_come_last_in_any_numbering() {
        let all = [0, 1, 2, 3];
        assert_eq!(order(&["0-1", "0-1", "2-3", "2-3"], &all), [0, 2, 1, 3]);
        assert_eq!(order(&["0,2", "1,3", "0,2", "1,3"], &all), all);
        assert_eq!(order(&["0-1", "0-1", "2", "3"], &all), [0, 2, 3, 1], "only some cores have SMT");
        assert_eq!(order(&["0-1", "0-1", "2-3", "2-3"], &[1, 2, 3]), [1, 2, 3], "CPU 0 is not allowed");
        assert_eq!(order(&["", "x", "0-99999999999"], &all), all, "the topology is unknown");
    }
}
