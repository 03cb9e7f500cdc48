//! The configuration of one node: one typed [`Config`], read from one TOML file, overridden by flags, validated once.
//!
//! Keys are parsed only here; every other module gets typed values. [`RuntimeConfig`] holds the few settings that may
//! change while the node runs, and [`runtime`] gives them their Redis names.
//!
//! Invariant: every `Config` is consistent. Each value is in its range, ports neither overlap nor overflow, and a node
//! that other machines can reach has a password or `insecure`. Errors name the key and its origin: file and line, or
//! the flag.

pub(crate) mod aws;
pub(crate) mod backup;
pub(crate) mod client;
mod cluster;
mod console;
pub mod cores;
mod descriptors;
mod environment;
mod event_classes;
mod eviction;
mod keys;
mod limits;
mod listing;
mod parse;
mod ports;
pub(crate) mod redis;
pub mod runtime;
pub(crate) mod security;
mod source;
#[cfg(test)]
mod tests;
pub mod text_file;
pub(crate) mod topology;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

pub use annulus_node_meta::Durability;
pub(crate) use cluster::cluster_name;
pub use cluster::{ClusterConfig, QuorumConfig, Seed};
pub use environment::Environment;
pub(crate) use event_classes::EventClasses;
pub use eviction::MaxmemoryPolicy;
pub use limits::ConfigLimits;
pub use listing::{Setting, settings};
pub(crate) use parse::{duration_of_text, format_long_duration};
pub use ports::Ports;
pub use runtime::{LogLevel, OutputLimit, RuntimeConfig};
pub use source::{ConfigError, Origin, Raw, Sources};

use backup::BackupConfig;
use console::ConsoleConfig;
use limits::ConfigLimits as Limits;
use security::SecurityConfig;

/// Whether cargo has optimised this program, as `src/build.rs` reports it.
pub(crate) const IS_OPTIMISED: bool = option_env!("ANNULUS_OPTIMISED").is_some();
/// What a node and a local cluster say when they start, unless [`IS_OPTIMISED`].
pub(crate) const UNOPTIMISED_WARNING: &str = "this server was built without optimisation, and is many times slower \
    than a release build; use `cargo run --release` to measure it or to serve real traffic";

/// The unit that CLUSTER replies announce as a Redis Cluster node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Announce {
    /// Every core, with its own id and port: cluster clients land on the owning core.
    Core,
    /// The node as a whole, on the base port.
    Node,
    /// Nothing: the node calls itself standalone.
    Off,
}

/// The behaviour of a node in a network partition, while fewer nodes are reachable than R or W require.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenCutOff {
    /// It refuses the requests.
    Refuse,
    /// It serves with the reachable nodes, even if that is only itself.
    Serve,
}

/// A password; its debug form hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

/// The settings that are fixed before the node starts. Sizes are in bytes and per node, unless stated otherwise.
#[derive(Debug, Clone)]
pub struct Config {
    /// Absolute path of the data directory.
    pub data: PathBuf,
    /// The base address for clients. The other ports follow from it (see [`Ports`]).
    pub listen: SocketAddr,
    /// CPU number that each core is pinned to; the length is the number of cores, at least one.
    pub cores: Vec<usize>,
    /// The durability that a write's reply guarantees.
    pub durability: Durability,
    /// Longest time until a write is durable with [`Durability::Interval`].
    pub interval: Duration,
    /// Size of the value cache.
    pub cache_bytes: u64,
    /// Limit of index, cache and buffers together.
    pub memory_limit_bytes: u64,
    /// The behaviour at that limit.
    pub maxmemory_policy: MaxmemoryPolicy,
    /// Size of the hot log; `None` = chosen from the live bytes, see [`Config::hot_log_bytes_per_core`].
    pub hot_log_bytes: Option<u64>,
    /// Where health, metrics and the console are served; `None` = nowhere.
    pub http: Option<SocketAddr>,
    /// Allows listening beyond loopback without a password.
    pub insecure: bool,
    /// The host in CLUSTER replies; `None` = the address that the client reached.
    pub announce_host: Option<String>,
    /// The base port as clients reach it through NAT or a proxy; core k is on this plus 1 plus k.
    pub announce_port: Option<u16>,
    /// The unit that CLUSTER replies announce.
    pub announce: Announce,
    /// The cluster that the node belongs to; `None`: it is always standalone.
    pub cluster: Option<ClusterConfig>,
    /// The replication factor and the default quorums.
    pub quorums: QuorumConfig,
    /// The behaviour while too few nodes are reachable.
    pub when_cut_off: WhenCutOff,
    /// The node demotes itself when most peers find it slow.
    pub demotes_when_slow: bool,
    /// Partitions of the key space (Q); fixed when a cluster is founded.
    pub partitions: u32,
    /// How long a graceful shutdown (SIGTERM) may take.
    pub shutdown_timeout: Duration,
    /// How long an executor's task may run before it should yield.
    pub preempt_timer: Duration,
    /// Every core's executor has a synthetic background task that is always runnable, for measurements.
    pub background_load: bool,
    /// The kernel may move the cores' threads between CPUs; `cores` then gives only their number.
    pub unpinned: bool,
    /// The initial values of the settings that may change while the node runs.
    pub runtime: RuntimeConfig,
    pub(crate) security: SecurityConfig,
    pub(crate) backup: BackupConfig,
    pub(crate) console: ConsoleConfig,
    /// Where each key was given, for the listing; sorted by key.
    origins: Vec<(&'static str, Origin)>,
}

/// The partitions of a new cluster whose first node has these cores.
fn default_partitions(cores: usize) -> u32 {
    let cores = u32::try_from(cores.min(Limits::CORES_MAX)).expect("the limit fits");
    (cores * Limits::PARTITIONS_PER_CORE).next_power_of_two().clamp(Limits::PARTITIONS, Limits::PARTITIONS_MAX)
}

impl Config {
    /// Resolves every key from `sources` (flags over file over default), and validates the whole.
    pub fn build(sources: &Sources, environment: &Environment) -> Result<Self, ConfigError> {
        let unpinned = sources.get("unpinned", parse::boolean)?;
        let parse_cores = if unpinned == Some(true) { cores::parse_unpinned } else { cores::parse };
        let cores = sources.get("cores", |raw| parse_cores(&raw.text()?, &environment.affinity))?;
        let cores = cores.unwrap_or_else(|| cores::ascending(environment.default_cores()));
        let names_cpus = sources.get("cores", |raw| Ok(cores::is_list(&raw.text()?)))?.unwrap_or(false);
        // Containers under a CPU quota all see the machine's CPUs, and would all pin their cores to the first ones.
        let shares_cpus = environment.cpu_quota.is_some() && !names_cpus && cores.len() < environment.affinity.len();
        let listen = sources.get("listen", parse::address)?.unwrap_or(Limits::LISTEN);
        let memory_limit_bytes = sources.get("memory-limit", parse::bytes)?;
        let memory_limit_bytes = memory_limit_bytes.unwrap_or(environment.memory_share(Limits::MEMORY_LIMIT_PERCENT));
        let cache_bytes = sources.get("cache", parse::bytes)?.unwrap_or(memory_limit_bytes / Limits::CACHE_SHARE);
        let http = match sources.get("http", parse::address_or_off)? {
            Some(given) => given,
            None => ports::default_http(listen).map(Some).map_err(|text| sources.error("listen", text))?,
        };
        let durability = sources.get("durability", parse::durability)?.unwrap_or(Durability::Sync);
        let maxmemory_policy = sources.get("maxmemory-policy", |raw| MaxmemoryPolicy::parse(raw, durability))?;
        let partitions = sources.get("partitions", parse::count)?.unwrap_or(default_partitions(cores.len()));
        let config = Self {
            data: sources
                .get("data", parse::path)?
                .map_or_else(|| parse::absolute(Limits::DATA), Ok)
                .map_err(|text| ConfigError::new("data", Origin::Default, text))?,
            listen,
            cores,
            durability,
            interval: sources.get("interval", parse::duration)?.unwrap_or(Limits::INTERVAL),
            cache_bytes,
            memory_limit_bytes,
            maxmemory_policy: maxmemory_policy.unwrap_or(MaxmemoryPolicy::NoEviction),
            hot_log_bytes: sources.get("hot-log-bytes", parse::bytes)?,
            http,
            insecure: sources.get("insecure", parse::boolean)?.unwrap_or(false),
            announce_host: sources.get("announce-host", parse::host_without_port)?,
            announce_port: sources.get("announce-port", parse::port)?,
            announce: sources.get("announce", parse::announce)?.unwrap_or(Announce::Core),
            cluster: ClusterConfig::build(sources, listen)?,
            quorums: QuorumConfig::build(sources, durability)?,
            when_cut_off: sources.get("when-cut-off", parse::when_cut_off)?.unwrap_or(WhenCutOff::Refuse),
            demotes_when_slow: sources.get("demote-when-slow", parse::boolean)?.unwrap_or(true),
            partitions,
            shutdown_timeout: sources.get("shutdown-timeout", parse::duration)?.unwrap_or(Limits::SHUTDOWN_TIMEOUT),
            unpinned: unpinned.unwrap_or(shares_cpus),
            background_load: sources.get("background-load", parse::boolean)?.unwrap_or(false),
            preempt_timer: sources.get("preempt-timer", parse::duration)?.unwrap_or(Limits::PREEMPT_TIMER),
            runtime: RuntimeConfig::build(sources)?,
            security: SecurityConfig::build(sources)?,
            backup: BackupConfig::build(sources)?,
            console: ConsoleConfig::build(sources)?,
            origins: keys::KEYS.iter().map(|key| (key.name, sources.origin(key.name))).collect(),
        };
        config.validate(sources)?;
        Ok(config)
    }

    /// The number of cores; asserted to fit the partition table's type.
    pub fn core_count(&self) -> u16 {
        u16::try_from(self.cores.len()).expect("validated: at most CORES_MAX cores")
    }

    /// The default quorums at a replication factor. Those that no setting names follow it, and the others are capped.
    pub(crate) fn quorums_at(&self, copies: usize) -> QuorumConfig {
        let (founding, copies) = (self.quorums, u8::try_from(copies).expect("few copies"));
        if copies == founding.copies {
            return founding;
        }
        let resolve = |key: &str, configured: u8, default: u8| {
            if self.is_given(key) { configured.min(copies) } else { default }
        };
        let read = resolve("read-quorum", founding.read, copies / 2 + 1);
        let write = resolve("write-quorum", founding.write, copies / 2 + 1);
        let durable = resolve("durable-quorum", founding.durable, if founding.durable > 0 { write } else { 0 });
        QuorumConfig { copies, read, write, durable, ..founding }
    }

    /// The base port that is announced to clients.
    pub fn announced_port(&self) -> u16 {
        self.announce_port.unwrap_or(self.listen.port())
    }

    /// The host to which cluster clients are sent, unless that is the address which each has reached.
    pub(crate) fn announced_host(&self) -> Option<String> {
        let listened = Some(self.listen.ip()).filter(|address| !address.is_unspecified());
        self.announce_host.clone().or(listened.map(|address| address.to_string()))
    }

    /// The ports of this node.
    pub fn ports(&self) -> Ports {
        self.try_ports().expect("validated when built")
    }

    fn try_ports(&self) -> Result<Ports, ports::PortConflict> {
        let peers = self.cluster.as_ref().map(|cluster| cluster.peer_listen);
        Ports::new(self.listen, self.core_count(), self.http, peers)
    }

    /// Size of one core's hot log when the node holds `live_bytes`: what was configured, else 5 % of the live bytes but
    /// at least 256 MiB a node, and in any case between the smallest and the largest size of a core's log.
    pub fn hot_log_bytes_per_core(&self, live_bytes: u64) -> u64 {
        let node = self.hot_log_bytes.unwrap_or(Limits::HOT_LOG_BYTES_MIN_AUTO.max(live_bytes / 20));
        (node / self.cores.len() as u64).clamp(Limits::HOT_LOG_CORE_BYTES_MIN, Limits::HOT_LOG_CORE_BYTES_MAX)
    }

    /// Whether the node evicts keys at its memory limit.
    pub fn is_cache(&self) -> bool {
        self.maxmemory_policy.evicts()
    }

    /// True when only this machine can reach the client ports.
    pub fn is_loopback(&self) -> bool {
        is_loopback(self.listen.ip())
    }

    /// Whether a user without a password may log in.
    pub(crate) fn allows_nopass(&self) -> bool {
        self.is_loopback() || self.insecure
    }

    /// Logs the effective configuration, one line per section, with the origin of each value that is not a default.
    pub fn log(&self) {
        for (section, text) in listing::sections(self) {
            tracing::info!(target: "annulus::config", "configuration [{section}] {text}");
        }
        self.maxmemory_policy.warn_if_replaced();
    }

    /// Every key as (name, value as it would be written, origin), in the order of the documentation. A password is
    /// hidden.
    pub fn listing(&self) -> Vec<(&'static str, String, Origin)> {
        listing::entries(self)
    }

    /// Whether the node may take this number of partitions from its directory or its cluster.
    pub(crate) fn accepts_partitions(&self, partitions: u32) -> bool {
        let is_valid = partitions.is_power_of_two() && partitions <= Limits::PARTITIONS_MAX;
        is_valid && !self.is_given("partitions") && u32::from(self.core_count()) <= partitions
    }

    /// Whether a flag or the file has this key.
    pub(crate) fn is_given(&self, key: &str) -> bool {
        self.origins.iter().any(|(name, origin)| *name == key && *origin != Origin::Default)
    }

    fn validate(&self, sources: &Sources) -> Result<(), ConfigError> {
        self.validate_sizes(sources)?;
        let within = |key: &'static str, value: Duration, low: Duration, high: Duration| {
            let text = || format!("{value:?} is outside {low:?} to {high:?}");
            if (low..=high).contains(&value) { Ok(()) } else { Err(sources.error(key, text())) }
        };
        within("interval", self.interval, Limits::INTERVAL_MIN, Limits::INTERVAL_MAX)?;
        within("shutdown-timeout", self.shutdown_timeout, Limits::SHUTDOWN_MIN, Limits::SHUTDOWN_MAX)?;
        within("preempt-timer", self.preempt_timer, Limits::PREEMPT_MIN, Limits::PREEMPT_MAX)?;
        if !self.partitions.is_power_of_two() || self.partitions > Limits::PARTITIONS_MAX {
            let text = format!("{} is not a power of two up to {}", self.partitions, Limits::PARTITIONS_MAX);
            return Err(sources.error("partitions", text));
        }
        if self.cores.len() > Limits::CORES_MAX.min(self.partitions as usize) {
            let text = format!(
                "{} cores are more than {} or than the {} partitions",
                self.cores.len(),
                Limits::CORES_MAX,
                self.partitions
            );
            return Err(sources.error("cores", text));
        }
        self.try_ports().map_err(|conflict| sources.error(conflict.key, conflict.text))?;
        if self.announced_port().checked_add(self.core_count()).is_none() {
            let text = format!("{} leaves no ports for {} cores", self.announced_port(), self.core_count());
            return Err(sources.error("announce-port", text));
        }
        if self.runtime.requirepass.is_none() && !self.allows_nopass() {
            let text = format!(
                "{} can be reached from other machines and no password is set. Set `requirepass` in the configuration \
                 file, or listen on {}:{}, or pass --insecure if the network itself keeps strangers out",
                self.listen,
                Ipv4Addr::LOCALHOST,
                self.listen.port()
            );
            return Err(sources.error("listen", text));
        }
        if let Some(cluster) = &self.cluster {
            cluster.validate_host(self.announce_host.as_deref()).map_err(|text| sources.error("peer-listen", text))?;
        }
        Ok(())
    }

    fn validate_sizes(&self, sources: &Sources) -> Result<(), ConfigError> {
        let cores = self.cores.len() as u64;
        let size = |bytes: u64| parse::format_bytes(bytes);
        let least = cores * Limits::MEMORY_CORE_BYTES_MIN;
        if self.memory_limit_bytes < least {
            let text =
                format!("{} is below {}, the least for {cores} cores", size(self.memory_limit_bytes), size(least));
            return Err(sources.error("memory-limit", text));
        }
        if self.cache_bytes > self.memory_limit_bytes / 2 {
            let text = format!(
                "{} is more than half of memory-limit ({}): index and buffers need the rest",
                size(self.cache_bytes),
                size(self.memory_limit_bytes)
            );
            return Err(sources.error("cache", text));
        }
        if let Some(bytes) = self.hot_log_bytes {
            let low = cores * Limits::HOT_LOG_CORE_BYTES_MIN;
            let high = cores * Limits::HOT_LOG_CORE_BYTES_MAX;
            if !(low..=high).contains(&bytes) {
                let text = format!("{} is outside {} to {} for {cores} cores", size(bytes), size(low), size(high));
                return Err(sources.error("hot-log-bytes", text));
            }
        }
        self.runtime.validate().map_err(|(key, text)| sources.error(key, text))
    }
}

impl Password {
    /// Takes a password that is not empty.
    pub fn new(text: String) -> Self {
        assert!(!text.is_empty(), "an empty password means none");
        Self(text)
    }

    /// True when `given` is this password; the time it takes depends on the lengths only.
    pub fn matches(&self, given: &[u8]) -> bool {
        let own = self.0.as_bytes();
        let mut difference = own.len() ^ given.len();
        for (index, byte) in given.iter().enumerate() {
            difference |= usize::from(byte ^ own[index % own.len()]);
        }
        difference == 0
    }

    /// The password itself, for CONFIG GET.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("(set)")
    }
}

impl Announce {
    /// As written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Core => "core",
            Self::Node => "node",
            Self::Off => "off",
        }
    }
}

impl WhenCutOff {
    /// As written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Refuse => "refuse",
            Self::Serve => "serve",
        }
    }
}

/// True for addresses that only this machine can reach, IPv4 in IPv6 included.
fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}
