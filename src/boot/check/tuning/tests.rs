//! The advice for made-up `/proc` and `/sys` trees.

use super::super::Verdict;
use super::*;
use crate::config::{Environment, Sources};

/// A machine with four CPUs.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn place(&self, path: &str) -> std::path::PathBuf {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    fn set(&self, path: &str, text: &str) {
        fs::write(self.place(path), format!("{text}\n")).unwrap();
    }

    fn link(&self, path: &str, target: &str) {
        std::os::unix::fs::symlink(self.place(target), self.place(path)).unwrap();
    }

    /// Expects exactly one finding: the settings that a test leaves out must have none.
    #[track_caller]
    fn advises(&self, settings: &str, verdict: Verdict, words: &str) {
        let environment = Environment { affinity: vec![0, 1, 2, 3], cpu_quota: None, memory_bytes: 1 << 30 };
        let text = format!("data = \"{}/data\"\n{settings}", self.0.path().display());
        let config = Config::build(&Sources::parse("a.toml", &text).unwrap(), &environment).unwrap();
        let found = findings(&config, &environment.affinity, self.0.path());
        assert!(found.len() == 1 && found[0].verdict == verdict, "{found:?}");
        assert!(found[0].text.contains(words) || found[0].remedy.contains(words), "{found:?}");
    }
}

#[test]
fn only_the_governors_of_the_nodes_cpus_count() {
    let machine = Machine::new();
    machine.set("sys/devices/system/cpu/cpu0/cpufreq/scaling_governor", "performance");
    machine.set("sys/devices/system/cpu/cpu3/cpufreq/scaling_governor", "powersave");
    machine.advises("", Verdict::Warn, "cpupower -c 0-3 ");
    machine.advises("cores = 2", Verdict::Ok, "performance");
    machine.advises("cores = 2\nunpinned = true", Verdict::Warn, "powersave");
}

#[test]
fn causes_of_remote_memory_are_named() {
    let machine = Machine::new();
    machine.set("sys/devices/system/node/online", "0-1");
    machine.set("sys/devices/system/node/node0/cpulist", "0-1");
    machine.set("sys/devices/system/node/node1/cpulist", "2-3");
    machine.set("proc/self/status", "Name:\tannulus\nMems_allowed_list:\t0-1");
    for (policy, settings, verdict, words) in [
        ("default", "", Verdict::Ok, "nodes 0-1 "),
        ("default", "unpinned = true", Verdict::Warn, "unpinned"),
        ("interleave:0-1", "", Verdict::Warn, "interleave"),
        ("bind:0-1", "", Verdict::Ok, "nodes 0-1 "),
        ("bind:0", "", Verdict::Warn, "bind:0"),
        ("prefer:0", "cores = 2", Verdict::Ok, "nodes 0 "),
    ] {
        machine.set("proc/self/numa_maps", &format!("55d0c0000000 {policy} file=/usr/bin/annulus"));
        machine.advises(settings, verdict, words);
    }
    machine.set("proc/self/status", "Mems_allowed_list:\t0");
    machine.advises("", Verdict::Warn, "NUMA node 1,");
}

#[test]
fn interrupts_must_not_all_hit_one_core() {
    for device in ["sys/devices/pci", "sys/devices/pci/virtio0"] {
        let machine = Machine::new();
        machine.set("sys/class/net/lo/operstate", "unknown");
        machine.set("sys/class/net/eth0/operstate", "up");
        machine.set(&format!("{device}/vendor"), "0");
        machine.link("sys/class/net/eth0/device", device);
        for irq in [40, 41] {
            machine.set(&format!("sys/devices/pci/msi_irqs/{irq}"), "msix");
            machine.set(&format!("proc/irq/{irq}/smp_affinity_list"), "0-3");
            machine.set(&format!("proc/irq/{irq}/effective_affinity_list"), "0");
        }
        machine.advises("", Verdict::Warn, "eth0 interrupts only CPU 0");
        machine.advises("cores = \"1-3\"", Verdict::Ok, "CPUs 0");
        machine.set("proc/irq/41/effective_affinity_list", "2");
        machine.advises("", Verdict::Ok, "CPUs 0,2");
    }
}

#[test]
fn the_scheduler_is_found_below_a_volume_on_a_partition() {
    let machine = Machine::new();
    let device = fs::metadata(machine.0.path()).unwrap().dev();
    let number = format!("sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    machine.link(&number, "sys/block/dm-0");
    machine.set("sys/block/dm-0/queue/scheduler", "none");
    machine.link("sys/block/dm-0/slaves/sda2", "sys/block/sda/sda2");
    machine.set("sys/block/sda/sda2/partition", "2");
    for (choices, rotational, verdict, words) in [
        ("none [bfq]", "0", Verdict::Warn, "echo none > /sys/block/sda/queue/scheduler"),
        ("none [bfq]", "1", Verdict::Ok, "sda uses bfq"),
        ("[none] bfq", "0", Verdict::Ok, "sda uses none"),
    ] {
        machine.set("sys/block/sda/queue/scheduler", choices);
        machine.set("sys/block/sda/queue/rotational", rotational);
        machine.advises("", verdict, words);
    }
}

#[test]
fn eager_swapping_is_a_warning() {
    let machine = Machine::new();
    machine.set("proc/sys/vm/swappiness", "60");
    machine.set("proc/swaps", "Filename Type Size Used Priority");
    machine.advises("", Verdict::Ok, "off");
    machine.set("proc/swaps", "Filename Type Size Used Priority\n/dev/sda3 partition 1024 0 -2");
    machine.advises("", Verdict::Warn, "vm.swappiness 60");
    machine.set("proc/sys/vm/swappiness", "1");
    machine.advises("", Verdict::Ok, "vm.swappiness 1");
}

#[test]
fn only_an_available_clock_is_advised() {
    let machine = Machine::new();
    for (current, available, verdict, words) in [
        ("tsc", "tsc hpet", Verdict::Ok, "tsc"),
        ("hpet", "hpet tsc", Verdict::Warn, "echo tsc > /sys/devices/"),
        ("hpet", "hpet acpi_pm", Verdict::Warn, "dmesg"),
    ] {
        machine.set("sys/devices/system/clocksource/clocksource0/current_clocksource", current);
        machine.set("sys/devices/system/clocksource/clocksource0/available_clocksource", available);
        machine.advises("", verdict, words);
    }
}
