//! Parses the command line of `annulus-load torture` into settings.
//!
//! Invariant: an invalid option is rejected here, by name, before anything is sent.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use annulus_history::Level;
use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};

use super::consistency;
use super::faults::{Fault, Plan};
use super::history::Kind;
use super::hook::Hook;
use crate::arguments::BadOption;
use crate::endpoints::resolve;

/// Upper limits of the options.
const CLIENTS_MAX: u32 = 1000;
const KEYS_MAX: u32 = 100_000;
const ATTEMPTS_MAX: u64 = 5_000_000;
const SECONDS_MAX: f64 = 24.0 * 3600.0;
/// More clients on a few keys have more orders than the checker can search.
const CONSISTENCY_CLIENTS_MAX: u32 = 16;
const CONSISTENCY_KEYS_MAX: u32 = 100;
const HISTORY_WORKLOADS: &str = "consistency, bank or list-append";
/// The defaults of --clients, --keys, --clock-skew and --settle.
const CLIENTS: u32 = 12;
const KEYS: u32 = 8;
const SKEW_MS: u64 = 500;
const SETTLE_SECONDS: f64 = 120.0;
/// The defaults of --service-level. The rate is that of one client.
const SERVICE_FAULTS: [Fault; 6] = [Fault::Stop, Fault::Kill, Fault::Pause, Fault::Cut, Fault::CutIn, Fault::Split];
const SERVICE_KINDS: [Kind; 4] = [Kind::Register, Kind::Delete, Kind::Cart, Kind::Queue];
const SERVICE_RATE: f64 = 25.0;
const SERVICE_KEYS: u32 = 300;
/// Fallback nodes exist only in a cluster with more nodes than a key has replicas.
const REPLICAS: usize = 3;

/// A value of --workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WorkloadName {
    Durability(Kind),
    Consistency,
    Bank,
    ListAppend,
}

impl ValueEnum for WorkloadName {
    fn value_variants<'a>() -> &'a [Self] {
        use WorkloadName::{Bank, Consistency, Durability, ListAppend};
        &[
            Durability(Kind::Set),
            Durability(Kind::Siblings),
            Durability(Kind::Register),
            Durability(Kind::Delete),
            Durability(Kind::Cart),
            Durability(Kind::Queue),
            Durability(Kind::SortedSet),
            Durability(Kind::Stream),
            Consistency,
            Bank,
            ListAppend,
        ]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            Self::Durability(kind) => kind.to_possible_value(),
            Self::Consistency => Some(
                PossibleValue::new("consistency")
                    .help("Pipelines of mixed commands, whose history must have a legal order; runs by itself"),
            ),
            Self::Bank => {
                Some(PossibleValue::new("bank").help("Transfers, moves and renames, whose totals must not change"))
            }
            Self::ListAppend => {
                Some(PossibleValue::new("list-append").help("Transactions that must be strictly serializable"))
            }
        }
    }
}

/// A value of --level.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum LevelName {
    /// No fallback node stands in for a replica
    Strict,
    /// Fallback nodes may stand in, so reads may be stale
    Sloppy,
}

/// Options of a torture.
#[derive(Debug, Clone, Args)]
pub(crate) struct Options {
    /// Nodes, each by an address for clients; those of --dev unless told
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Directory of a running `annulus dev`, whose nodes can be hurt
    #[arg(long, value_name = "DIR")]
    dev: Option<PathBuf>,
    /// Hurt or heal a node every so many seconds on average: kill -9, pause, cut (both ways, one way), slow links
    #[arg(long, value_name = "SECONDS", requires = "dev")]
    faults: Option<f64>,
    /// Nodes that are hurt at a time; as many as leave three, but one at least, unless told
    #[arg(long, value_name = "N")]
    faults_at_once: Option<usize>,
    /// Inject these faults in turn, all but cut-out and slow by default, and fail if more than 1 request in 10,000 fails
    /// or 1 in 1,000 takes over 300 ms. By default each node has a client for each of register, delete, cart and queue,
    /// with 25 attempts a second on 300 keys
    #[arg(long, value_enum, value_name = "FAULT,…", value_delimiter = ',', num_args = 0..=1)]
    #[arg(requires = "dev", conflicts_with_all = ["faults", "faults_at_once", "seconds"])]
    service_level: Option<Vec<Fault>>,
    /// With --service-level: the length of each fault; half as long follows for the recovery
    #[arg(long, value_name = "S", default_value_t = 12.0, requires = "service_level")]
    fault_seconds: f64,
    /// What is tried; set, siblings, register and delete unless told
    #[arg(long, value_enum, value_name = "W,…", value_delimiter = ',')]
    workload: Vec<WorkloadName>,
    /// The contract of consistency and list-append; sloppy with --faults on more than three nodes, else strict
    #[arg(long, value_enum)]
    level: Option<LevelName>,
    /// Let the consistency workload send FLUSHALL and FLUSHDB, which DELETE ALL KEYS of the cluster
    #[arg(long)]
    flush: bool,
    /// Seconds of load
    #[arg(long, value_name = "S", default_value_t = 30.0)]
    seconds: f64,
    /// Clients, each on a thread, tied to the nodes in turn; 12 unless told, 2 to 5 for consistency, 10 for bank and list-append
    #[arg(long, value_name = "C")]
    clients: Option<u32>,
    /// Keys in use at a time, of each workload; 8 unless told, or 2 to 6 for consistency, bank and list-append
    #[arg(long, value_name = "K")]
    keys: Option<u32>,
    /// Attempts a second over all clients; as fast as answers come unless told
    #[arg(long, value_name = "R")]
    rate: Option<f64>,
    /// End after so many attempts
    #[arg(long, value_name = "N", default_value_t = 2_000_000)]
    count: u64,
    /// How long a client waits for an answer, milliseconds
    // The alias is the released name.
    #[arg(long, visible_alias = "patience", value_name = "MS", default_value_t = 2000)]
    timeout: u64,
    /// Clients never go to another node than their own
    #[arg(long)]
    stay: bool,
    /// Nodes that a write needs (W); decides what counts as reachable
    #[arg(long, value_name = "W", default_value_t = 2)]
    write_quorum: usize,
    /// By how much the nodes' clocks may be apart, milliseconds; 500 unless told, or 0 for consistency with --dev
    #[arg(long, value_name = "MS")]
    clock_skew: Option<u64>,
    /// Writes that fail so many seconds after a client's node could not reach enough others are told apart, too
    #[arg(long, value_name = "S", default_value_t = 0.0)]
    grace: f64,
    /// Seconds that the cluster may take to agree afterwards [default: 120]
    #[arg(long, value_name = "S")]
    settle: Option<f64>,
    /// Of everything random; from the clock unless told
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Write the report as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

/// The validated options.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// Every node.
    pub endpoints: Vec<SocketAddr>,
    /// The fault injection hook, and the faults.
    pub faults: Option<(Hook, Plan)>,
    /// The run measures the service level. Its faults end the load, and `length` is only a limit.
    pub requires_service_level: bool,
    /// The workloads to run, without duplicates.
    pub kinds: Vec<Kind>,
    /// The consistency workload, which runs instead of `kinds`.
    pub consistency: Option<consistency::Settings>,
    /// Duration of the load.
    pub length: Duration,
    /// Number of client threads.
    pub clients: u32,
    /// Keys in use at a time, per workload.
    pub keys: u32,
    /// Attempts per second per client.
    pub rate: Option<f64>,
    /// Attempts at most.
    pub attempts_max: u64,
    /// Reply timeout.
    pub timeout: Duration,
    /// Clients stay with their node.
    pub stays: bool,
    /// W.
    pub write_quorum: usize,
    /// Maximum clock skew.
    pub skew: Duration,
    /// Time after a node regains a write quorum during which its failures are counted separately.
    pub grace: Duration,
    /// Time allowed for the nodes to converge.
    pub settle: Duration,
    /// Random seed.
    pub seed: u64,
}

fn within<T: PartialOrd + std::fmt::Display>(option: &str, value: T, least: T, most: T) -> Result<T, String> {
    if value >= least && value <= most {
        return Ok(value);
    }
    Err(format!("--{option}: {value} is outside {least} to {most}"))
}

impl Options {
    /// Validates the options and resolves the nodes.
    pub(crate) fn settings(&self, unix_ns: u64) -> Result<Settings, Box<dyn std::error::Error>> {
        let hook = self.dev.as_deref().map(Hook::read).transpose()?;
        let mut endpoints = Vec::new();
        for endpoint in &self.endpoints {
            endpoints.push(resolve(endpoint)?);
        }
        if let Some(hook) = &hook {
            let nodes = hook.endpoints();
            if endpoints.is_empty() {
                endpoints = nodes;
            } else if endpoints != nodes && (self.faults.is_some() || self.service_level.is_some()) {
                return Err(format!(
                    "--endpoints: with --faults or --service-level they are those of --dev: {nodes:?}"
                )
                .into());
            }
        }
        if endpoints.is_empty() {
            return Err("--endpoints: which nodes? Or --dev DIR for those of `annulus dev`".into());
        }
        let nodes = endpoints.len();
        let faults = hook.zip(self.fault_plan(nodes)?);
        let consistency = self.consistency(nodes)?;
        // The nodes of `annulus dev` share one clock.
        let skew_ms = self.clock_skew.unwrap_or(if consistency.is_some() && self.dev.is_some() { 0 } else { SKEW_MS });
        let requires_service_level = self.service_level.is_some();
        let kinds = self.kinds();
        let clients = self.clients(nodes * kinds.len())?;
        let keys = self.keys.unwrap_or(if requires_service_level { SERVICE_KEYS } else { KEYS });
        let seconds = if requires_service_level { SECONDS_MAX } else { self.seconds };
        let rate = self.rate.map(|rate| within("rate", rate, 0.1, 1e6)).transpose()?;
        Ok(Settings {
            faults,
            requires_service_level,
            kinds,
            consistency,
            length: Duration::from_secs_f64(within("seconds", seconds, 0.1, SECONDS_MAX)?),
            clients,
            keys: within("keys", keys, 1, KEYS_MAX)?,
            rate: rate.map(|rate| rate / f64::from(clients)).or(requires_service_level.then_some(SERVICE_RATE)),
            attempts_max: within("count", self.count, 1, ATTEMPTS_MAX)?,
            timeout: Duration::from_millis(within("timeout", self.timeout, 10, 60_000)?),
            stays: self.stay || requires_service_level,
            write_quorum: within("write-quorum", self.write_quorum, 1, nodes)?,
            skew: Duration::from_millis(within("clock-skew", skew_ms, 0, 3_600_000)?),
            grace: Duration::from_secs_f64(within("grace", self.grace, 0.0, 3600.0)?),
            settle: Duration::from_secs_f64(within("settle", self.settle.unwrap_or(SETTLE_SECONDS), 0.0, SECONDS_MAX)?),
            seed: self.seed.unwrap_or(unix_ns),
            endpoints,
        })
    }

    /// The options without an effect on these settings' run. They are not refused: released command lines keep working.
    pub(crate) fn unused(&self, settings: &Settings) -> Vec<BadOption> {
        let is_consistency = self.workload.contains(&WorkloadName::Consistency);
        let compares_clocks = is_consistency || settings.kinds.contains(&Kind::Register);
        let has_grace = settings.faults.is_some() && !self.records_history();
        BadOption::without_effect(&[
            ("faults-at-once", self.faults_at_once.is_some() && self.faults.is_none(), "--faults is not given"),
            ("clock-skew", self.clock_skew.is_some() && !compares_clocks, "only register and consistency use clocks"),
            ("grace", self.grace > 0.0 && !has_grace, "this run counts no failures under faults"),
            ("settle", self.settle.is_some() && is_consistency, "each round of consistency is checked at once"),
        ])
    }

    fn fault_plan(&self, nodes: usize) -> Result<Option<Plan>, String> {
        if let Some(faults) = &self.service_level {
            if nodes < REPLICAS {
                return Err(format!("--service-level: needs at least {REPLICAS} nodes"));
            }
            if self.records_history() {
                return Err(format!("--service-level: cannot be combined with --workload {HISTORY_WORKLOADS}"));
            }
            let faults = if faults.is_empty() { SERVICE_FAULTS.to_vec() } else { faults.clone() };
            let length = Duration::from_secs_f64(within("fault-seconds", self.fault_seconds, 0.1, 3600.0)?);
            return Ok(Some(Plan::Sequence { faults, length }));
        }
        let Some(seconds) = self.faults else { return Ok(None) };
        let interval = Duration::from_secs_f64(within("faults", seconds, 0.1, 3600.0)?);
        let at_once = self.faults_at_once.unwrap_or(nodes.saturating_sub(3).max(1));
        Ok(Some(Plan::Random { interval, at_once: within("faults-at-once", at_once, 1, nodes)? }))
    }

    fn kinds(&self) -> Vec<Kind> {
        if self.workload.is_empty() {
            return Vec::from(if self.service_level.is_some() { SERVICE_KINDS } else { Kind::DEFAULT });
        }
        Kind::ALL.into_iter().filter(|kind| self.workload.contains(&WorkloadName::Durability(*kind))).collect()
    }

    /// The service level needs a client for each of the `pairs` of node and workload.
    fn clients(&self, pairs: usize) -> Result<u32, String> {
        let pairs = u32::try_from(pairs).unwrap_or(u32::MAX);
        let (default, least) = if self.service_level.is_some() { (pairs, pairs) } else { (CLIENTS, 1) };
        within("clients", self.clients.unwrap_or(default), least, CLIENTS_MAX)
    }

    fn records_history(&self) -> bool {
        self.workload.iter().any(|name| !matches!(name, WorkloadName::Durability(_)))
    }

    fn consistency(&self, nodes: usize) -> Result<Option<consistency::Settings>, String> {
        let is_consistency = self.workload.contains(&WorkloadName::Consistency);
        if self.flush && !is_consistency {
            return Err("--flush: needs --workload consistency".to_owned());
        }
        if !self.records_history() {
            return self.level.map_or(Ok(None), |_| Err(format!("--level: needs --workload {HISTORY_WORKLOADS}")));
        }
        if is_consistency && self.workload.iter().any(|name| *name != WorkloadName::Consistency) {
            return Err("--workload: consistency cannot be combined with other workloads".to_owned());
        }
        if !self.kinds().is_empty() {
            return Err("--workload: bank and list-append can be combined only with each other".to_owned());
        }
        let count = |option, value: Option<u32>, most| {
            value.map(|value| within(option, value, 1, most).map(|value| value as usize)).transpose()
        };
        Ok(Some(consistency::Settings {
            level: match self.level {
                Some(LevelName::Sloppy) => Level::Sloppy,
                None if self.faults.is_some() && nodes > REPLICAS => Level::Sloppy,
                Some(LevelName::Strict) | None => Level::Strict,
            },
            allows_flush: self.flush,
            has_bank: self.workload.contains(&WorkloadName::Bank),
            has_list_append: self.workload.contains(&WorkloadName::ListAppend),
            clients: count(
                "clients",
                self.clients,
                if is_consistency { CONSISTENCY_CLIENTS_MAX } else { CLIENTS_MAX },
            )?,
            keys: count("keys", self.keys, CONSISTENCY_KEYS_MAX)?,
            rate: self.rate,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::{Arguments, Chore};
    use clap::Parser;

    fn parse(options: &str) -> Result<Options, String> {
        let words = ["annulus-load", "torture"].into_iter().chain(options.split_whitespace());
        let parsed = Arguments::try_parse_from(words).map_err(|error| error.to_string())?;
        let Chore::Torture(options) = parsed.chore else { panic!("a torture") };
        Ok(*options)
    }

    fn settings(options: &str) -> Result<Settings, String> {
        parse(options)?.settings(7).map_err(|error| error.to_string())
    }

    #[test]
    fn unused_options_are_named() {
        for (used, unused) in [
            ("--settle 1 --clock-skew 1", "--faults-at-once"),
            ("--workload bank --settle 1", "--clock-skew"),
            ("--workload consistency --clock-skew 1", "--settle"),
            ("--workload set", "--grace"),
        ] {
            let options = parse(&format!("--endpoints 127.0.0.1:1,127.0.0.1:2 {used} {unused} 1")).unwrap();
            let found = options.unused(&options.settings(7).unwrap());
            assert!(matches!(&found[..], [only] if only.to_string().starts_with(unused)), "{found:?}");
        }
    }

    #[test]
    fn options_become_settings() {
        let nodes = "--endpoints 127.0.0.1:1,127.0.0.1:2";
        let all = settings(nodes).unwrap();
        assert_eq!((all.endpoints.len(), all.kinds.as_slice(), all.seed), (2, &Kind::DEFAULT[..], 7));
        let some = settings(&format!("{nodes} --workload delete,set,set --rate 120 --clients 4 --stay")).unwrap();
        assert_eq!((some.kinds, some.rate, some.stays), (vec![Kind::Set, Kind::Delete], Some(30.0), true));
    }

    #[test]
    fn the_consistency_workload_flushes_only_when_told() {
        let nodes = "--endpoints 127.0.0.1:1,127.0.0.1:2";
        assert!(settings(nodes).unwrap().consistency.is_none());
        let plain = settings(&format!("{nodes} --workload consistency")).unwrap().consistency.unwrap();
        assert_eq!((plain.level, plain.allows_flush, plain.clients), (Level::Strict, false, None));
        let options = format!("{nodes} --workload consistency --flush --level sloppy --clients 3");
        let told = settings(&options).unwrap().consistency.unwrap();
        assert_eq!((told.level, told.allows_flush, told.clients), (Level::Sloppy, true, Some(3)));
    }

    #[test]
    fn the_service_level_has_its_own_defaults() {
        let directory = tempfile::tempdir().unwrap();
        let nodes = [1, 2, 3].map(|port| serde_json::json!({ "listen": format!("127.0.0.1:{port}") }));
        let state = serde_json::json!({ "control": "127.0.0.1:4", "token": "", "nodes": nodes });
        std::fs::write(directory.path().join("dev.json"), state.to_string()).unwrap();
        let with = |options| settings(&format!("--dev {} --service-level {options}", directory.path().display()));
        let all = with("").unwrap();
        assert_eq!((all.clients, all.rate, all.stays), (12, Some(25.0), true));
        assert!(matches!(all.faults, Some((_, Plan::Sequence { faults, .. })) if faults == SERVICE_FAULTS));
        assert_eq!(with("cut,split --workload cart").unwrap().clients, 3);
        for options in ["--clients 11", "--seconds 5", "--workload consistency", "--endpoints 127.0.0.1:9", "flood"] {
            let error = with(options).unwrap_err();
            assert!(error.contains(options.split(' ').next().unwrap()), "{error}");
        }
    }

    #[test]
    fn what_cannot_be_is_named() {
        for (options, word) in [
            ("", "--endpoints"),
            ("--endpoints nonsense", "nonsense"),
            ("--endpoints 127.0.0.1:1 --clients 0", "--clients"),
            ("--endpoints 127.0.0.1:1 --seconds 0", "--seconds"),
            ("--endpoints 127.0.0.1:1 --rate 0", "--rate"),
            ("--endpoints 127.0.0.1:1 --write-quorum 1 --keys 0", "--keys"),
            ("--endpoints 127.0.0.1:1", "--write-quorum"),
            ("--endpoints 127.0.0.1:1 --faults 3", "--dev"),
            ("--dev /nonexistent", "/nonexistent/dev.json"),
            ("--endpoints 127.0.0.1:1 --workload consistency,set", "--workload"),
            ("--endpoints 127.0.0.1:1 --workload consistency --clients 17", "--clients"),
            ("--endpoints 127.0.0.1:1 --flush", "--flush"),
            ("--endpoints 127.0.0.1:1 --level strict", "--level"),
            ("--endpoints 127.0.0.1:1 --workload bank,set", "--workload"),
            ("--endpoints 127.0.0.1:1 --workload list-append --flush", "--flush"),
            ("--workload sets", "sets"),
        ] {
            let error = settings(options).unwrap_err();
            assert!(error.contains(word), "{options}: {error}");
        }
    }
}
