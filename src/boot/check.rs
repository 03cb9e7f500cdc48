//! The preflight: whether a node with this configuration can run here, test by test, each with its cause and exact
//! remedy.
//!
//! `annulus check` prints it; `serve` runs it first, holding the data directory's lock and without trying the ports,
//! which it is about to bind itself. It changes nothing but the soft descriptor limit, and leaves nothing behind.
//!
//! Invariant: every failed test has a remedy.

mod certificate;
pub mod data_lock;
mod storage;
mod sync_latency;
mod system;
#[cfg(test)]
mod tests;
mod tuning;

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

use crate::config::{ClusterConfig, Config, Environment};
use crate::node::files::secrets::{Ambiguity, ClusterSecrets};

pub use data_lock::{DataLock, LockError};
pub use system::raise_descriptor_limit;

/// How a test ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// As it should be.
    Ok,
    /// The node runs, but not as well as it could.
    Warn,
    /// The node does not run.
    Fail,
}

/// One test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The subject of the test.
    pub name: &'static str,
    /// How it ended.
    pub verdict: Verdict,
    /// The observation; for a failure, the cause.
    pub text: String,
    /// The remedy; never empty for a failure.
    pub remedy: String,
}

/// All tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// In the order in which they ran.
    pub findings: Vec<Finding>,
}

/// Whether to test the resources that a running node holds itself: its ports and the lock of its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ports {
    /// Yes: `annulus check`, which also advises on the kernel's settings.
    Probe,
    /// No: `annulus serve`, which has the lock already and is about to bind the ports.
    Skip,
}

/// Runs every test. Only that of the backups' store takes more than milliseconds.
pub fn run(config: &Config, ports: Ports) -> Report {
    let config = &super::partition_count::of_directory(config);
    let mut findings = system::findings(config);
    findings.extend(storage::findings(config, ports));
    if ports == Ports::Probe {
        let bind = |address| TcpListener::bind(address).map(drop);
        findings.extend(config.ports().bound().into_iter().map(|(whose, address)| port(&whose, address, bind)));
        let bind = |address| UdpSocket::bind(address).map(drop);
        findings.extend(config.ports().gossip().map(|address| port("peers, UDP", address, bind)));
        findings.extend(backup_target(config));
        if let Ok(environment) = Environment::detect() {
            findings.extend(tuning::findings(config, &environment.affinity, Path::new("/")));
        }
    }
    findings.extend(lent_ports(config, Path::new("/proc/sys/net/ipv4")));
    findings.extend(config.cluster.iter().flat_map(|cluster| secret(cluster, &config.data)));
    findings.extend(certificate::findings(config));
    findings.push(safety(config));
    assert!(findings.iter().all(|finding| finding.verdict == Verdict::Ok || !finding.remedy.is_empty()));
    Report { findings }
}

/// Runs every test of `annulus check`, and then measures the disk's sync latency for up to two seconds.
pub fn run_and_measure(config: &Config) -> Report {
    let mut report = run(config, Ports::Probe);
    report.findings.push(sync_latency::finding(&config.data, config.durability));
    report
}

impl Report {
    /// The worst verdict.
    pub fn verdict(&self) -> Verdict {
        self.findings.iter().map(|finding| finding.verdict).max().unwrap_or(Verdict::Ok)
    }

    /// True when a node cannot run.
    pub fn failed(&self) -> bool {
        self.verdict() == Verdict::Fail
    }

    /// Only the failed tests, for an error message.
    pub fn failures(&self) -> Self {
        let failed = |finding: &&Finding| finding.verdict == Verdict::Fail;
        Self { findings: self.findings.iter().filter(failed).cloned().collect() }
    }

    /// Logs the warnings, one line per test. The caller reports failures.
    pub fn log_warnings(&self) {
        for finding in self.findings.iter().filter(|finding| finding.verdict == Verdict::Warn) {
            let Finding { name, text, remedy, .. } = finding;
            tracing::warn!("check {name}: {text}; {remedy}");
        }
    }
}

impl Finding {
    pub(crate) fn ok(name: &'static str, text: impl Into<String>) -> Self {
        Self { name, verdict: Verdict::Ok, text: text.into(), remedy: String::new() }
    }

    pub(crate) fn warn(name: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { name, verdict: Verdict::Warn, text: text.into(), remedy: remedy.into() }
    }

    pub(crate) fn fail(name: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { name, verdict: Verdict::Fail, text: text.into(), remedy: remedy.into() }
    }
}

impl fmt::Display for Report {
    /// One line per test, with the remedy below each warning or failure.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            let mark = match finding.verdict {
                Verdict::Ok => "ok  ",
                Verdict::Warn => "warn",
                Verdict::Fail => "FAIL",
            };
            writeln!(formatter, "{mark}  {:<17} {}", finding.name, finding.text)?;
            if !finding.remedy.is_empty() {
                writeln!(formatter, "      {:<17} -> {}", "", finding.remedy)?;
            }
        }
        let count = |verdict, noun| match self.findings.iter().filter(|finding| finding.verdict == verdict).count() {
            1 => format!("1 {noun}"),
            count => format!("{count} {noun}s"),
        };
        let (failures, warnings) = (count(Verdict::Fail, "failure"), count(Verdict::Warn, "warning"));
        match self.failed() {
            false => write!(formatter, "a node can run here ({warnings})"),
            true => write!(formatter, "a node cannot run here ({failures}, {warnings})"),
        }
    }
}

/// A node serves without its backups, so their fault is a warning.
fn backup_target(config: &Config) -> Option<Finding> {
    Some(match crate::backup::target::probe(config, config.backup.target.as_ref()?) {
        Ok(text) => Finding::ok("backup", text),
        Err(error) => Finding::warn("backup", error.to_string(), "correct that: see `annulus help backup`"),
    })
}

fn port(whose: &str, address: SocketAddr, bind: impl FnOnce(SocketAddr) -> io::Result<()>) -> Finding {
    let name = "port";
    match bind(address) {
        Ok(()) => Finding::ok(name, format!("{address} ({whose}) is free")),
        Err(error) => bind_failure(name, whose, address, &error),
    }
}

/// The finding for an address that cannot be bound. `serve` also uses it when its own bind fails.
pub fn bind_failure(name: &'static str, whose: &str, address: SocketAddr, error: &io::Error) -> Finding {
    let number = address.port();
    match error.kind() {
        io::ErrorKind::AddrInUse => Finding::fail(
            name,
            format!("{address} ({whose}) is taken by another process"),
            format!(
                "`ss -ltnp 'sport = :{number}'` names it; stop it, or choose another port with --listen, --http or --peer-listen"
            ),
        ),
        io::ErrorKind::AddrNotAvailable => Finding::fail(
            name,
            format!("{address} ({whose}) is no address of this machine"),
            "`ip address` lists them; choose one with --listen, --http or --peer-listen",
        ),
        io::ErrorKind::PermissionDenied => Finding::fail(
            name,
            format!("{address} ({whose}) may not be bound by this user"),
            "choose a port from 1024 up with --listen, --http or --peer-listen",
        ),
        _ => Finding::fail(
            name,
            format!("{address} ({whose}) cannot be bound: {error}"),
            "choose another address with --listen, --http or --peer-listen",
        ),
    }
}

/// Warns of ports in the kernel's ephemeral range: any program on the machine may hold one when the node starts.
fn lent_ports(config: &Config, settings: &Path) -> Option<Finding> {
    let read = |file: &str| std::fs::read_to_string(settings.join(file)).ok();
    let range = read("ip_local_port_range")?;
    let (first, last) = range.trim().split_once(char::is_whitespace)?;
    let (first, last): (u16, u16) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    let reserved = read("ip_local_reserved_ports").unwrap_or_default();
    let is_reserved = |port: u16| {
        reserved.trim().split(',').any(|part| {
            let (low, high) = part.split_once('-').unwrap_or((part, part));
            low.parse().is_ok_and(|low: u16| low <= port) && high.parse().is_ok_and(|high: u16| port <= high)
        })
    };
    let ports: Vec<String> = config
        .ports()
        .bound()
        .into_iter()
        .map(|(_, address)| address.port())
        .filter(|port| (first..=last).contains(port) && !is_reserved(*port))
        .map(|port| port.to_string())
        .collect();
    let ports = ports.join(",");
    let text = format!(
        "{ports}: the kernel gives ports {first} to {last} to outgoing connections, and may have given one of these"
    );
    let remedy = format!("`sysctl -w net.ipv4.ip_local_reserved_ports={ports}`, or choose ports below {first}");
    (!ports.is_empty()).then(|| Finding::warn("lent ports", text, remedy))
}

/// Checks the cluster's secret, without showing it.
fn secret(cluster: &ClusterConfig, data: &Path) -> Vec<Finding> {
    let (name, path) = ("secret", cluster.secret_file.display());
    let secrets = match ClusterSecrets::read(&cluster.secret_file, &cluster.name) {
        Ok(secrets) => secrets,
        Err(error) => {
            let remedy = "write one secret into it, the same on every node: `openssl rand -hex 32`, and `chmod 600` it";
            return vec![Finding::fail(name, error.to_string(), remedy)];
        }
    };
    let access = if secrets.is_readable_by_others() {
        Finding::warn(name, format!("other users can read {path}"), format!("`chmod 600 {path}`"))
    } else {
        Finding::ok(name, format!("{path} holds {secrets:?}"))
    };
    let ambiguity = secrets.ambiguity().map(|ambiguity| match ambiguity {
        // A node that has run with this file must start after an upgrade. A new one must not accept a public text.
        Ambiguity::GuessedSecret(line) if matches!(crate::node_meta::read(data), Ok(None)) => Finding::fail(
            name,
            format!("{path} has only comments"),
            format!("add a secret: `openssl rand -hex 32`. If line {line} is the secret, write a backslash before it"),
        ),
        Ambiguity::ProseBesideSecret(line) => Finding::warn(
            name,
            format!("line {line} of {path} has several words, and counts as one of two secrets"),
            "if it is a comment, write # before it",
        ),
        Ambiguity::TakenAsSecret(line) | Ambiguity::GuessedSecret(line) => Finding::warn(
            name,
            format!("line {line} of {path} begins like a comment, but counts as the secret: the file has no other"),
            "if it is a comment, change the secret (`annulus help security`); otherwise write a backslash before it",
        ),
        Ambiguity::TakenAsComment(line) => Finding::warn(
            name,
            format!("line {line} of {path} looks like a secret, but counts as a comment"),
            "if it is a secret, write a backslash before it; otherwise remove it",
        ),
    });
    std::iter::once(access).chain(ambiguity).collect()
}

fn safety(config: &Config) -> Finding {
    let name = "safety";
    let has_password = config.runtime.requirepass.is_some();
    if config.is_loopback() {
        return Finding::ok(name, format!("{} is reachable from this machine only", config.listen));
    }
    match has_password {
        true => Finding::ok(name, format!("{} asks for a password", config.listen)),
        false => Finding::warn(
            name,
            format!("{} is open to everybody who can reach it, as --insecure wants", config.listen),
            "set requirepass in the configuration file unless the network keeps strangers out",
        ),
    }
}
