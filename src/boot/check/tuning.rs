//! Advice on kernel settings that affect latency: CPU governor, NUMA, interrupts, I/O scheduler, swap, clock source.
//!
//! A setting that the machine does not show, as in many guests and containers, has no finding.
//!
//! Invariant: it only reads `/proc` and `/sys`, and no finding is a failure.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::Finding;
use super::storage::nearest_directory;
use crate::config::topology::parse_kernel_list;
use crate::config::{Config, cores};

/// Clock sources that are coarse, or usually need a system call for each reading.
const SLOW_CLOCKS: [&str; 6] = ["hpet", "acpi_pm", "pit", "jiffies", "refined-jiffies", "xen"];

/// `root` holds `proc` and `sys`. `affinity` has the CPUs that the process may use.
pub(super) fn findings(config: &Config, affinity: &[usize], root: &Path) -> Vec<Finding> {
    let cpus = if config.unpinned { affinity } else { &config.cores };
    let mut findings = Vec::new();
    findings.extend(governor(root, cpus));
    findings.extend(numa(root, cpus, config.unpinned));
    for interface in names_in(&root.join("sys/class/net")) {
        findings.extend(interrupts(root, &interface, cpus));
    }
    if let Some(metadata) = nearest_directory(&config.data).and_then(|directory| fs::metadata(directory).ok()) {
        let (major, minor) = (rustix::fs::major(metadata.dev()), rustix::fs::minor(metadata.dev()));
        findings.extend(schedulers(&root.join(format!("sys/dev/block/{major}:{minor}"))));
    }
    findings.extend(swap(root));
    findings.extend(clock_source(root));
    findings
}

fn read(directory: &Path, file: &str) -> Option<String> {
    Some(fs::read_to_string(directory.join(file)).ok()?.trim().to_owned())
}

fn names_in(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

fn list(numbers: impl IntoIterator<Item = usize>) -> String {
    let mut numbers: Vec<usize> = numbers.into_iter().collect();
    numbers.sort_unstable();
    cores::format(&numbers).trim_end_matches(',').to_owned()
}

fn governor(root: &Path, cpus: &[usize]) -> Option<Finding> {
    let name = "CPU governor";
    let of_cpu = |cpu: &usize| read(root, &format!("sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor"));
    let governors: BTreeSet<String> = cpus.iter().filter_map(of_cpu).collect();
    let Some(slow) = governors.iter().find(|governor| *governor != "performance") else {
        return governors.first().map(|governor| Finding::ok(name, governor));
    };
    let text = format!("{slow}: a CPU that was idle serves its next requests at a low frequency");
    let remedy = format!("`cpupower -c {} frequency-set -g performance`", list(cpus.iter().copied()));
    Some(Finding::warn(name, text, remedy))
}

/// A core is pinned before it builds its store, and Linux puts a page on the NUMA node of the CPU that first touches
/// it. So the node sets no memory policy, and this names the settings that defeat the default.
fn numa(root: &Path, cpus: &[usize], is_unpinned: bool) -> Option<Finding> {
    let name = "NUMA";
    let directory = root.join("sys/devices/system/node");
    let read_list = |file: &str| parse_kernel_list(&read(&directory, file)?);
    let mut nodes = read_list("online").filter(|nodes| nodes.len() > 1)?;
    nodes.retain(|node| {
        read_list(&format!("node{node}/cpulist")).is_some_and(|own| own.iter().any(|cpu| cpus.contains(cpu)))
    });
    let shown = list(nodes.iter().copied());
    if is_unpinned && nodes.len() > 1 {
        let text = format!("unpinned cores move between NUMA nodes {shown}, away from their memory");
        return Some(Finding::warn(name, text, "set `unpinned = false`, or start it under `numactl --cpunodebind`"));
    }
    let status = read(root, "proc/self/status")?;
    let allowed = status.lines().find_map(|line| parse_kernel_list(line.strip_prefix("Mems_allowed_list:")?))?;
    if let Some(node) = nodes.iter().find(|node| !allowed.contains(node)) {
        let text = format!("cores run on NUMA node {node}, which has no memory that this process may use");
        return Some(Finding::warn(name, text, "add it to cpuset.mems, or choose other CPUs with --cores"));
    }
    // A mapping without a policy of its own shows that of the process.
    let maps = read(root, "proc/self/numa_maps")?;
    let policy = maps.split_whitespace().nth(1)?;
    let names_only_own_node = nodes.len() == 1 && policy.ends_with(&format!(":{shown}"));
    let is_local = ["default", "local"].contains(&policy) || names_only_own_node;
    // Among several bound nodes the kernel takes the nearest.
    let bound = policy.strip_prefix("bind:").and_then(parse_kernel_list).unwrap_or_default();
    if is_local || nodes.iter().all(|node| bound.contains(node)) {
        return Some(Finding::ok(name, format!("cores on NUMA nodes {shown} allocate locally")));
    }
    let text = format!("the memory policy {policy} gives cores the memory of other NUMA nodes");
    Some(Finding::warn(name, text, "`numactl --localalloc`, or NUMAPolicy=local in the systemd unit"))
}

/// Each core owns a fixed share of the keys, so one that handles all interrupts limits the whole node.
fn interrupts(root: &Path, interface: &str, cpus: &[usize]) -> Option<Finding> {
    let name = "interrupts";
    let directory = root.join("sys/class/net").join(interface);
    if read(&directory, "operstate")? == "down" {
        return None;
    }
    // A virtio device is a child of the PCI device that has the interrupts.
    let places = ["device/msi_irqs", "device/../msi_irqs"];
    let irqs = places.iter().map(|place| names_in(&directory.join(place))).find(|irqs| !irqs.is_empty())?;
    let targets_of = |irq: &String| {
        let directory = root.join("proc/irq").join(irq);
        parse_kernel_list(
            &read(&directory, "effective_affinity_list").or_else(|| read(&directory, "smp_affinity_list"))?,
        )
    };
    let targets: BTreeSet<usize> = irqs.iter().filter_map(targets_of).flatten().collect();
    let first = *targets.first()?;
    if targets.len() == 1 && cpus.len() > 1 && cpus.contains(&first) {
        let text = format!("{interface} interrupts only CPU {first}, which also runs a core");
        let remedy = "spread them with irqbalance or /proc/irq/*/smp_affinity_list, or leave that CPU out of --cores";
        return Some(Finding::warn(name, text, remedy));
    }
    Some(Finding::ok(name, format!("{interface} interrupts CPUs {}", list(targets))))
}

/// The schedulers of the disks below a block device, which may be a partition, a RAID or a logical volume.
fn schedulers(device: &Path) -> Vec<Finding> {
    let Ok(mut device) = fs::canonicalize(device) else {
        return Vec::new();
    };
    if device.join("partition").exists() {
        device.pop();
    }
    let below = device.join("slaves");
    let mut findings: Vec<Finding> = names_in(&below).iter().flat_map(|name| schedulers(&below.join(name))).collect();
    findings.extend(scheduler(&device));
    findings.dedup();
    findings
}

fn scheduler(device: &Path) -> Option<Finding> {
    let name = "I/O scheduler";
    let disk = device.file_name()?.to_str()?;
    let choices = read(device, "queue/scheduler")?;
    let chosen = choices.split(['[', ']']).nth(1)?;
    if chosen == "none" || read(device, "queue/rotational")? == "1" {
        return Some(Finding::ok(name, format!("{disk} uses {chosen}")));
    }
    let text = format!("the SSD {disk} uses {chosen}, which adds work to every request");
    Some(Finding::warn(name, text, format!("`echo none > /sys/block/{disk}/queue/scheduler`")))
}

fn swap(root: &Path) -> Option<Finding> {
    let name = "swap";
    // The first line is a heading.
    if read(root, "proc/swaps")?.lines().count() <= 1 {
        return Some(Finding::ok(name, "off"));
    }
    let swappiness: u32 = read(root, "proc/sys/vm/swappiness")?.parse().ok()?;
    let text = format!("on, with vm.swappiness {swappiness}");
    if swappiness <= 1 {
        return Some(Finding::ok(name, text));
    }
    let remedy = "`sysctl -w vm.swappiness=1`, or `swapoff -a`";
    Some(Finding::warn(name, format!("{text}: a swapped page stalls all clients of its core"), remedy))
}

fn clock_source(root: &Path) -> Option<Finding> {
    let name = "clock source";
    let place = "sys/devices/system/clocksource/clocksource0";
    let current = read(&root.join(place), "current_clocksource")?;
    if !SLOW_CLOCKS.contains(&current.as_str()) {
        return Some(Finding::ok(name, current));
    }
    let available = read(&root.join(place), "available_clocksource").unwrap_or_default();
    let remedy = match available.split_whitespace().find(|source| !SLOW_CLOCKS.contains(source)) {
        Some(fast) => format!("`echo {fast} > /{place}/current_clocksource`"),
        None => "`dmesg | grep -i -e tsc -e clocksource` says why the kernel offers no better one".to_owned(),
    };
    Some(Finding::warn(name, format!("{current} is slow or coarse, and the event loop reads it often"), remedy))
}

#[cfg(test)]
mod tests;
