//! Tests of the machine: kernel, io_uring, locked memory, descriptors, CPUs, memory.

use annulus_net::probe::{self, Facts, ProbeError};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::Finding;
use crate::config::{Config, Environment, cores};

/// Below this limit of locked memory the executor refuses to start.
const LOCKED_BYTES_MIN: u64 = 512 * 1024;
/// Rings of one core: its own and those of its executor.
const RINGS_PER_CORE: usize = 4;

const MEMLOCK_REMEDY: &str = "raise the locked-memory limit: `ulimit -l unlimited`, LimitMEMLOCK=infinity in the systemd \
                              unit, or `--ulimit memlock=-1` for a container";

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let locked = getrlimit(Resource::Memlock).current;
    let mut findings = vec![
        kernel(&Facts::read()),
        io_uring(probe::rings(config.cores.len() * RINGS_PER_CORE), config.cores.len()),
        locked_memory(locked),
        descriptors(config, raise_descriptor_limit()),
        cpus(config, Environment::detect()),
    ];
    findings.extend(getrlimit(Resource::Fsize).current.map(file_size));
    findings
}

/// Raises the descriptor limit to its hard limit, and returns the effective limit; `u64::MAX` for none.
pub fn raise_descriptor_limit() -> u64 {
    let before = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: before.maximum, maximum: before.maximum });
    let in_force = if raised.is_ok() { before.maximum } else { before.current };
    in_force.unwrap_or(u64::MAX)
}

fn kernel(facts: &Facts) -> Finding {
    let (major, minor) = probe::KERNEL_MIN;
    match facts.is_kernel_new_enough() {
        true => Finding::ok("kernel", format!("{} is at least {major}.{minor}", facts.kernel_release)),
        false => Finding::fail(
            "kernel",
            format!("{} is older than {major}.{minor}", facts.kernel_release),
            format!("boot Linux {major}.{minor} or newer"),
        ),
    }
}

/// The result of building the rings of all cores at once.
pub(super) fn io_uring(result: Result<(), ProbeError>, cores: usize) -> Finding {
    let name = "io_uring";
    let Err(error) = result else {
        return Finding::ok(name, format!("the rings of {cores} cores can be built"));
    };
    let remedy = match &error {
        ProbeError::Seccomp => {
            "run the container with a profile that allows io_uring_setup, io_uring_enter and io_uring_register, for example \
             `docker run --security-opt seccomp=profile.json` (or seccomp=unconfined), or \
             securityContext.seccompProfile in Kubernetes"
        }
        ProbeError::Sysctl(1) => {
            "`sysctl -w kernel.io_uring_disabled=0` on the host, or put this user into the group of kernel.io_uring_group"
        }
        ProbeError::Sysctl(_) => "`sysctl -w kernel.io_uring_disabled=0` on the host",
        ProbeError::KernelTooOld(_) => "boot Linux 6.1 or newer",
        ProbeError::NotBuilt => "boot a kernel built with CONFIG_IO_URING=y",
        ProbeError::LockedMemory { .. } => MEMLOCK_REMEDY,
        ProbeError::Descriptors => "raise the descriptor limit: `ulimit -n`, or LimitNOFILE= in the systemd unit",
        ProbeError::Operation(_) => "boot an unmodified Linux 6.1 or newer",
        ProbeError::Other(_) => "a security module (SELinux, AppArmor) may forbid it: its audit log says so",
    };
    Finding::fail(name, error.to_string(), remedy)
}

/// `None` is no limit.
pub(super) fn locked_memory(limit: Option<u64>) -> Finding {
    let name = "locked memory";
    match limit {
        None => Finding::ok(name, "unlimited"),
        Some(bytes) if bytes < LOCKED_BYTES_MIN => Finding::fail(
            name,
            format!("the limit is {} KiB, the executor wants at least {} KiB", bytes / 1024, LOCKED_BYTES_MIN / 1024),
            MEMLOCK_REMEDY,
        ),
        Some(bytes) => Finding::ok(name, format!("the limit is {} KiB", bytes / 1024)),
    }
}

/// Partition files grow with the data, so any limit may be reached.
fn file_size(limit: u64) -> Finding {
    Finding::warn(
        "file size",
        format!("a file may have {} KiB: writes fail when one needs more", limit / 1024),
        "`ulimit -f unlimited`, or LimitFSIZE=infinity in the systemd unit",
    )
}

pub(super) fn descriptors(config: &Config, limit: u64) -> Finding {
    let name = "descriptors";
    let own = config.own_descriptors();
    let wanted = u64::from(config.runtime.maxclients) + own + config.later_descriptors();
    if limit >= wanted {
        return Finding::ok(name, format!("{limit} suffice for {} clients", config.runtime.maxclients));
    }
    let remedy = format!("`ulimit -Hn {wanted}`, LimitNOFILE={wanted} in the systemd unit, or a smaller maxclients");
    if limit <= own {
        return Finding::fail(name, format!("{limit} do not suffice for the node itself ({own})"), remedy);
    }
    let clients_max = config.runtime.maxclients;
    let clients = config.clients_within(limit).min(clients_max.into());
    Finding::warn(name, format!("{limit} suffice for about {clients} of {clients_max} clients"), remedy)
}

pub(super) fn cpus(config: &Config, environment: Result<Environment, String>) -> Finding {
    let name = "cores";
    let list = cores::format(&config.cores);
    let list = list.trim_end_matches(',');
    let environment = match environment {
        Ok(environment) => environment,
        Err(text) => return Finding::fail(name, text, "mount /proc"),
    };
    if let Some(cpu) = config.cores.iter().find(|cpu| !environment.affinity.contains(cpu)) {
        let allowed = cores::format(&environment.affinity);
        return Finding::fail(
            name,
            format!("CPU {cpu} may not be used by this process, only {allowed}"),
            "choose others with --cores",
        );
    }
    if config.cores.len() > environment.affinity.len() {
        return Finding::warn(
            name,
            format!(
                "{} cores share {} CPUs, and will wait for each other",
                config.cores.len(),
                environment.affinity.len()
            ),
            format!("--cores {}, unless this is a test", environment.default_cores().len()),
        );
    }
    if config.cores.len() > environment.default_cores().len() {
        let granted = environment.cpu_quota.unwrap_or_default();
        return Finding::warn(
            name,
            format!(
                "{} cores, but the cgroup grants the time of {}.{} CPUs: cores will stand still now and then",
                config.cores.len(),
                granted / 1000,
                granted % 1000 / 100
            ),
            format!("--cores {}, or a greater CPU limit", environment.default_cores().len()),
        );
    }
    if config.memory_limit_bytes > environment.memory_bytes {
        return Finding::warn(
            "memory",
            format!(
                "memory-limit is {} MiB, the cgroup or machine has {} MiB",
                config.memory_limit_bytes >> 20,
                environment.memory_bytes >> 20
            ),
            "choose at most 80 % of it with --memory-limit",
        );
    }
    let memory = config.memory_limit_bytes >> 20;
    let place = if config.unpinned { "any CPU".to_owned() } else { format!("CPUs {list}") };
    Finding::ok(name, format!("{} cores on {place}, {memory} MiB of memory", config.cores.len()))
}
