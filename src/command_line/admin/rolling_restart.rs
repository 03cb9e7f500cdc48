//! `annulus admin rolling-restart`: restarts one member after the other with a command of the operator's.
//!
//! ```text
//! wait until every member calls the cluster healthy ─▶ run the command ─▶ wait for the member's new process ─▶ next
//! ```
//!
//! Invariant: the command runs only while all members answer with the processes that this run knows, and none needs the
//! member. Anything else ends the run, and leaves the remaining members as they are.

use std::collections::BTreeSet;
use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use super::client::CHECK_TIMEOUT;
use super::{AdminError, Credentials, Dialer, Question, Value, members, table};
use crate::config::format_long_duration;

const POLL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct RollingRestart {
    pub(crate) question: Question,
    pub(crate) credentials: Credentials,
    /// A shell command, with `{host}`, `{port}` or `{node}`.
    pub(crate) command: String,
    pub(crate) dry_run: bool,
    pub(crate) timeout: Duration,
}

/// A member, and what this run knows of it.
struct Target {
    node: String,
    address: String,
    command: String,
    process: Process,
}

/// A running server, as INFO describes it.
#[derive(Clone, PartialEq, Eq)]
struct Process {
    run_id: String,
    version: String,
}

/// What one member says.
struct Report {
    process: Process,
    status: Value,
}

impl Report {
    fn text(&self, part: &str, field: &str) -> String {
        self.status.field(part).and_then(|part| part.field(field)).map(Value::shown).unwrap_or_default()
    }

    /// The ids of the members whose rows in the status have this value in a field.
    fn members_with(&self, field: &str, is_wanted: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let Some(Value::List(rows)) = self.status.field("members") else { return BTreeSet::new() };
        let text = |row: &Value, field| row.field(field).map(Value::shown).unwrap_or_default();
        rows.iter().filter(|row| is_wanted(&text(row, field))).map(|row| text(row, "node")).collect()
    }
}

fn report_of(dialer: &Dialer, address: &str) -> Result<Report, AdminError> {
    let mut client = dialer.connect(address)?;
    let status = client.ask(&[b"DYN.ADMIN", b"STATUS"])?;
    let info = client.ask(&[b"INFO", b"server"])?.shown();
    let run_id = info.lines().find_map(|line| line.strip_prefix("run_id:")).map(str::trim);
    let run_id = run_id.ok_or_else(|| AdminError::Refused(format!("{address} reports no run_id")))?.to_owned();
    let version = status.field("node").and_then(|node| node.field("version")).map(Value::shown).unwrap_or_default();
    Ok(Report { process: Process { run_id, version }, status })
}

/// The command for a member. The values come from the network, so only those are taken that a shell reads as one word.
fn command_for(template: &str, node: &str, address: &str) -> Result<String, String> {
    let (host, port) = address.rsplit_once(':').expect("an address has a port");
    let mut command = template.to_owned();
    for (name, value) in [("{host}", host.trim_matches(['[', ']'])), ("{port}", port), ("{node}", node)] {
        let is_plain = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-_".contains(&byte));
        if !is_plain || value.is_empty() || value.starts_with('-') {
            return Err(format!("a member has the {name} {value:?}, which is not safe in a command"));
        }
        command = command.replace(name, value);
    }
    Ok(command)
}

impl RollingRestart {
    /// A node with much data takes minutes to load.
    pub(crate) const TIMEOUT: Duration = Duration::from_mins(30);

    pub(crate) fn run(&self) -> Result<String, AdminError> {
        let dialer = Dialer::new(&self.question, &self.credentials, CHECK_TIMEOUT)?;
        let mut targets = self.targets(&dialer)?;
        let mut rows = Vec::new();
        for turn in 0..targets.len() {
            let before = targets[turn].process.version.clone();
            if !self.dry_run {
                self.await_health(&dialer, &targets, Some(&targets[turn]))
                    .map_err(|why| stopped(&why, &targets, turn, turn))?;
                self.restart(&dialer, &mut targets, turn).map_err(|why| stopped(&why, &targets, turn, turn + 1))?;
            }
            let Target { node, address, command, process } = &targets[turn];
            let last = if self.dry_run { ("command", command) } else { ("version_after", &process.version) };
            let fields = [("node", node), ("address", address), ("version", &before), last];
            rows.push(Value::Map(fields.map(|(name, text)| (name.to_owned(), Value::Text(text.clone()))).into()));
        }
        if !self.dry_run {
            let all = targets.len();
            self.await_health(&dialer, &targets, None).map_err(|why| stopped(&why, &targets, all, all))?;
        }
        let rows = Value::List(rows);
        Ok(if self.question.json { rows.to_json() } else { table::render(&rows) })
    }

    /// The members in the order of their restarts.
    fn targets(&self, dialer: &Dialer) -> Result<Vec<Target>, AdminError> {
        let mut members = members::list(&mut dialer.connect(&self.question.endpoint)?)?;
        members.retain(|member| !member.is_removed);
        members.sort_by(|one, other| one.address.cmp(&other.address));
        if members.len() < 2 {
            let text = "this node is alone, so its clients would notice a restart: stop and start it yourself";
            return Err(AdminError::Refused(text.to_owned()));
        }
        let mut targets: Vec<Target> = Vec::new();
        for members::Member { node, address, .. } in members {
            let address =
                address.ok_or_else(|| AdminError::Refused(format!("the address of the member {node} is not known")))?;
            let command = command_for(&self.command, &node, &address).map_err(AdminError::Refused)?;
            if let Some(twin) = targets.iter().find(|target| target.command == command) {
                return Err(AdminError::Usage(format!(
                    "the command is the same for {} and {address}: use {{host}}, {{port}} or {{node}} in it",
                    twin.address
                )));
            }
            let report = report_of(dialer, &address)
                .map_err(|error| AdminError::Refused(format!("{error}. No member was restarted")))?;
            targets.push(Target { node, address, command, process: report.process });
        }
        Ok(targets)
    }

    fn restart(&self, dialer: &Dialer, targets: &mut [Target], turn: usize) -> Result<(), String> {
        let place = format!("[{}/{}]", turn + 1, targets.len());
        let target = &mut targets[turn];
        let began = Instant::now();
        eprintln!("{place} {}: {}", target.address, target.command);
        self.run_command(&target.command)?;
        let report = self.wait(|| match report_of(dialer, &target.address) {
            Ok(report) if report.process != target.process => Ok(Ok(report)),
            Ok(_) => Ok(Err(format!("{} still runs its old process", target.address))),
            Err(error) if error.is_denial() => Err(error.to_string()),
            Err(error) => Ok(Err(error.to_string())),
        })?;
        let has_lost_files =
            report.text("node", "began_empty") == "yes" && report.text("node", "durability") != "memory";
        if has_lost_files || report.text("node", "node_id") != target.node {
            return Err(format!("{} has returned without its data directory", target.address));
        }
        target.process = report.process;
        let seconds = began.elapsed().as_secs_f64();
        eprintln!("{place} {} is back after {seconds:.1} s, with version {}", target.address, target.process.version);
        Ok(())
    }

    fn run_command(&self, command: &str) -> Result<(), String> {
        let failed = |error: io::Error| format!("the command cannot be run: {error}");
        // Standard output is for the result.
        let mut child = Command::new("sh").arg("-c").arg(command).stdout(io::stderr()).spawn().map_err(failed)?;
        let began = Instant::now();
        loop {
            match child.try_wait().map_err(failed)? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(format!("the command has failed ({status})")),
                None if began.elapsed() < self.timeout => std::thread::sleep(POLL),
                None => {
                    child.kill().and_then(|()| child.wait()).map_err(failed)?;
                    let timeout = format_long_duration(self.timeout);
                    return Err(format!(
                        "the command has not ended within {timeout}; what it has started may still run"
                    ));
                }
            }
        }
    }

    /// Waits until all members call the cluster healthy, and allow stopping `next`.
    fn await_health(&self, dialer: &Dialer, targets: &[Target], next: Option<&Target>) -> Result<(), String> {
        let nodes: BTreeSet<String> = targets.iter().map(|target| target.node.clone()).collect();
        self.wait(|| {
            let mut obstacle = None;
            for Target { node, address, process, .. } in targets {
                let report = report_of(dialer, address).map_err(|error| error.to_string())?;
                let line = report.text("safety", "text");
                if report.process != *process {
                    return Err(format!("{address} has restarted out of turn"));
                }
                if report.members_with("role", |role| role != "removed") != nodes {
                    return Err(format!("{address} reports that the members have changed"));
                }
                if report.members_with("fault", |fault| fault == "draining").contains(node) {
                    return Err(format!("{address} is drained: restart it first, or send it `drain cancel`"));
                }
                if report.text("safety", "healthy") != "yes" || report.text("safety", "partitions_moving") != "0" {
                    obstacle.get_or_insert(line);
                } else if let Some(next) = next
                    && report.members_with("needed", |needed| needed == "yes").contains(&next.node)
                {
                    return Err(format!("even the healthy cluster cannot do without {}: {line}", next.address));
                }
            }
            Ok(obstacle.map_or(Ok(()), Err))
        })
    }

    /// Calls `attempt` until it gives a result. Its inner error is a reason to go on waiting, and is shown as progress.
    fn wait<T>(&self, attempt: impl Fn() -> Result<Result<T, String>, String>) -> Result<T, String> {
        const SHOW_EVERY: Duration = Duration::from_secs(5);
        let began = Instant::now();
        let mut shown = began;
        loop {
            let obstacle = match attempt()? {
                Ok(result) => return Ok(result),
                Err(obstacle) => obstacle,
            };
            if began.elapsed() >= self.timeout {
                return Err(format!("after {}: {obstacle}", format_long_duration(self.timeout)));
            }
            if shown.elapsed() >= SHOW_EVERY {
                eprintln!("waiting: {obstacle}");
                shown = Instant::now();
            }
            std::thread::sleep(POLL);
        }
    }
}

/// The error of a run that has restarted the first `done` members, and has run the command for the first `begun`.
fn stopped(why: &str, targets: &[Target], done: usize, begun: usize) -> AdminError {
    let mut text = format!("the rolling restart has stopped: {why}");
    let groups = [("restarted", 0..done), ("to be checked", done..begun), ("untouched", begun..targets.len())];
    for (state, group) in groups.into_iter().filter(|(_, group)| !group.is_empty()) {
        let addresses: Vec<&str> = targets[group].iter().map(|target| target.address.as_str()).collect();
        text += &format!("\n{state}: {}", addresses.join(", "));
    }
    AdminError::Refused(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_gets_only_plain_words() {
        let command = |address| command_for("ssh {host} restart {port} {node} {host}", "00ab", address);
        assert_eq!(command("[::1]:7379").unwrap(), "ssh ::1 restart 7379 00ab ::1");
        for address in ["a;b:1", "$(a):1", "-oProxyCommand:1", "a b:1", ":1"] {
            assert!(command(address).unwrap_err().contains("not safe"), "{address}");
        }
    }
}
