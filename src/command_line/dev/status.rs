//! The nodes' status: polled by one thread each, and shown as a table.
//!
//! Invariant: an unresponsive node blocks only its own thread, and its stale status is never shown as current.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::command_line::admin::{self, Credentials, Question};

/// The polling interval.
const INTERVAL: Duration = Duration::from_millis(250);
/// A status counts as current for this long.
const FRESH: Duration = Duration::from_secs(2);

const LOCKED: &str = "locked";

/// The status that a node last reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Standing {
    /// Its node id, unless it is locked.
    pub id: Option<String>,
    /// `ready`, `loading`, …
    pub phase: String,
    /// Members that own partitions.
    pub members: u64,
    /// How many of those it considers up.
    pub members_up: u64,
    /// Keys that it holds.
    pub keys: u64,
    /// N, R and W that are in force.
    pub quorums: [u64; 3],
}

type Answer = Option<(Instant, Standing)>;

/// Polls every node.
#[derive(Debug, Clone)]
pub(super) struct Watch {
    answers: Arc<Vec<Mutex<Answer>>>,
}

impl Standing {
    /// Parses the reply to DYN.ADMIN STATUS. A node that reports no members is standalone.
    fn of(reply: &Value) -> Option<Self> {
        let node = &reply["node"];
        let number = |name: &str| node[name].as_u64().unwrap_or(1);
        let keys = reply["cores"].as_array()?.iter().filter_map(|core| core["keys"].as_u64()).sum();
        Some(Self {
            id: node["node_id"].as_str().map(str::to_owned),
            phase: node["phase"].as_str()?.to_owned(),
            members: number("members_active"),
            members_up: number("members_up"),
            keys,
            quorums: ["copies", "read_quorum", "write_quorum"].map(number),
        })
    }

    /// Queries the node now; `None` if it is loading or does not reply.
    pub(crate) fn ask(endpoint: SocketAddr, credentials: &Credentials) -> Option<Self> {
        let words = vec!["status".to_owned()];
        let question = Question { endpoint: endpoint.to_string(), password_file: None, json: true, words };
        match admin::run_as(&question, credentials) {
            Ok(reply) => Self::of(&serde_json::from_str(&reply).ok()?),
            Err(error) if error.is_denial() && !admin::is_loading(&question.endpoint, credentials).ok()? => {
                Some(Self { id: None, phase: LOCKED.to_owned(), members: 0, members_up: 0, keys: 0, quorums: [0; 3] })
            }
            Err(_) => None,
        }
    }

    /// Whether it serves, but does not show its status to `default`. Its numbers are unknown.
    pub(crate) fn is_locked(&self) -> bool {
        self.phase == LOCKED
    }

    /// Whether it serves in a cluster of `nodes`, all of which it sees as far as is known.
    pub(crate) fn is_complete(&self, nodes: usize) -> bool {
        self.is_locked() || self.phase == "ready" && [self.members, self.members_up] == [nodes as u64; 2]
    }
}

impl Watch {
    /// Starts polling. The threads end with the process.
    pub(crate) fn start(endpoints: &[SocketAddr], credentials: &Credentials) -> std::io::Result<Self> {
        let answers: Arc<Vec<Mutex<Answer>>> = Arc::new(endpoints.iter().map(|_| Mutex::new(None)).collect());
        for (number, endpoint) in endpoints.iter().enumerate() {
            let (endpoint, answers, credentials) = (*endpoint, Arc::clone(&answers), credentials.clone());
            let body = move || {
                loop {
                    if let Some(standing) = Standing::ask(endpoint, &credentials) {
                        *answers[number].lock().expect("no thread panics with it") = Some((Instant::now(), standing));
                    }
                    std::thread::sleep(INTERVAL);
                }
            };
            std::thread::Builder::new().name(format!("dev-status-{number}")).spawn(body)?;
        }
        Ok(Self { answers })
    }

    /// The id that a node has reported last, however long ago.
    pub(crate) fn id_of(&self, node: usize) -> Option<String> {
        self.answers[node].lock().expect("no thread panics with it").as_ref()?.1.id.clone()
    }

    /// A node's status, if it is current.
    pub(crate) fn of(&self, node: usize) -> Option<Standing> {
        let answer = self.answers[node].lock().expect("no thread panics with it");
        answer.as_ref().filter(|(at, _)| at.elapsed() < FRESH).map(|(_, standing)| standing.clone())
    }
}

/// One line of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Row {
    /// For clients.
    pub listen: SocketAddr,
    /// Its process, while there is one.
    pub process: Option<u32>,
    /// Its injected faults.
    pub fault: String,
    /// Its current status.
    pub standing: Option<Standing>,
}

/// The table: a header, then one line per node.
pub(super) fn table(rows: &[Row]) -> String {
    let mut text = format!(
        "{:<5} {:<22} {:>8}  {:<10} {:>8} {:>9}  {}\n",
        "node", "clients", "process", "state", "members", "keys", "fault"
    );
    for (number, row) in rows.iter().enumerate() {
        let process = row.process.map_or_else(|| "-".to_owned(), |id| id.to_string());
        let (state, members, keys) = match (&row.standing, row.process) {
            (Some(said), Some(_)) if said.is_locked() => (LOCKED, "-".to_owned(), "-".to_owned()),
            (Some(said), Some(_)) => {
                (said.phase.as_str(), format!("{}/{}", said.members_up, said.members), said.keys.to_string())
            }
            (_, Some(_)) => ("no answer", "-".to_owned(), "-".to_owned()),
            (_, None) => ("down", "-".to_owned(), "-".to_owned()),
        };
        writeln!(
            text,
            "{number:<5} {:<22} {process:>8}  {state:<10} {members:>8} {keys:>9}  {}",
            row.listen.to_string(),
            row.fault
        )
        .expect("writing to a string");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_a_node_says_of_itself() {
        let reply = json!({
            "node": { "phase": "ready", "members_active": 3, "members_up": 2, "copies": 3, "read_quorum": 2, "write_quorum": 2 },
            "cores": [{ "keys": 4 }, { "keys": 5 }],
        });
        let standing = Standing::of(&reply).unwrap();
        assert_eq!((standing.keys, standing.quorums, standing.is_complete(3)), (9, [3, 2, 2], false));
        let all = Standing { members_up: 3, ..standing };
        assert!(all.is_complete(3) && !all.is_complete(2));
        let alone = Standing::of(&json!({ "node": { "phase": "ready" }, "cores": [] })).unwrap();
        assert!(alone.is_complete(1) && !alone.is_complete(3));
        assert_eq!(Standing::of(&json!("-LOADING")), None);
    }

    #[test]
    fn the_table_has_a_line_for_each_node() {
        let standing =
            Standing { id: None, phase: "ready".into(), members: 3, members_up: 2, keys: 7, quorums: [3, 2, 2] };
        let listen = "127.0.0.1:7379".parse().unwrap();
        let row = |process, fault: &str, standing| Row { listen, process, fault: fault.into(), standing };
        let text = table(&[
            row(Some(12), "", Some(standing.clone())),
            row(Some(13), "paused", None),
            row(None, "killed", Some(standing)),
        ]);
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(
            lines,
            [
                "node  clients                 process  state       members      keys  fault",
                "0     127.0.0.1:7379               12  ready           2/3         7",
                "1     127.0.0.1:7379               13  no answer         -         -  paused",
                "2     127.0.0.1:7379                -  down              -         -  killed",
            ]
        );
    }
}
