//! `annulus admin top`: the safety line and DYN.ADMIN TOP, drawn anew each second.
//!
//! Invariant: when the node stops answering, the error replaces the screen. An old `SAFE` would be dangerous.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use super::client::{CHECK_TIMEOUT, Client};
use super::readable::{bytes, count, duration};
use super::table::aligned;
use super::{AdminError, Credentials, Dialer, Question, Value, admin_command};

const EVERY: Duration = Duration::from_secs(1);

type Format = fn(u64) -> String;
/// The heading, the field and the format of each column of figures.
const COLUMNS: [(&str, &str, Format); 11] = [
    ("req/s", "per_second", count),
    ("errors", "errors", count),
    ("p50", "p50_us", duration),
    ("p99", "p99_us", duration),
    ("p99.9", "p999_us", duration),
    ("busy", "busy_percent", |percent| format!("{percent}%")),
    ("memory", "memory_bytes", bytes),
    ("disk", "disk_bytes", bytes),
    ("keys", "keys", count),
    ("hints", "hints", count),
    ("clients", "clients", count),
];

/// A run of `annulus admin top`.
#[derive(Debug)]
pub struct Top {
    pub(crate) question: Question,
    pub(crate) credentials: Credentials,
    pub(crate) once: bool,
}

impl Top {
    /// Draws until Ctrl-C, or until the reader of a pipe has gone. It fails if the first request does, or if a single
    /// report lacks a member.
    pub fn run(&self) -> Result<(), AdminError> {
        let dialer = Dialer::new(&self.question, &self.credentials, CHECK_TIMEOUT)?;
        let ask = || self.ask(dialer.connect(&self.question.endpoint)?);
        let (mut out, mut began, mut reply) = (io::stdout().lock(), Instant::now(), Ok(ask()?));
        let count = |name| reply.as_ref().ok()?.field("cluster")?.field(name)?.shown().parse::<usize>().ok();
        let silent =
            count("members").zip(count("answering")).map_or(0, |(all, answering)| all.saturating_sub(answering));
        let redraws = out.is_terminal() && !self.once && !self.question.json;
        loop {
            let size =
                rustix::termios::tcgetwinsize(&out).ok().filter(|size| redraws && size.ws_row > 0 && size.ws_col > 0);
            let text = match (reply, self.question.json) {
                (Ok(reply), true) => reply.to_json(),
                (Ok(reply), false) => {
                    render(&reply, size.map(|size| Screen { rows: size.ws_row.into(), columns: size.ws_col.into() }))
                }
                (Err(error), true) => Value::Map(vec![("error".to_owned(), Value::Text(error))]).to_json(),
                (Err(error), false) => format!("UNKNOWN. {error}"),
            };
            let clear = if redraws { "\x1b[H\x1b[J" } else { "" };
            match out.write_all(format!("{clear}{text}\n").as_bytes()) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
                Err(error) => return Err(AdminError::Refused(format!("standard output: {error}"))),
                Ok(()) if self.once => return super::incomplete(silent).map(AdminError::Refused).map_or(Ok(()), Err),
                Ok(()) => {}
            }
            std::thread::sleep(EVERY.saturating_sub(began.elapsed()));
            (began, reply) = (Instant::now(), ask().map_err(|error| error.to_string()));
        }
    }

    /// The reply of TOP, with the field `safety` of STATUS.
    fn ask(&self, mut client: Client) -> Result<Value, AdminError> {
        let mut top = client.ask(&admin_command(&self.question))?;
        let status = client.ask(&[b"DYN.ADMIN", b"STATUS"])?;
        if let (Value::Map(fields), Some(safety)) = (&mut top, status.field("safety")) {
            fields.push(("safety".to_owned(), safety.clone()));
        }
        Ok(top)
    }
}

#[derive(Clone, Copy)]
struct Screen {
    rows: usize,
    columns: usize,
}

/// Draws a reply. A small screen loses the cores first, and then the last nodes that answer.
fn render(top: &Value, screen: Option<Screen>) -> String {
    let Screen { rows: height, columns: width } = screen.unwrap_or(Screen { rows: usize::MAX, columns: usize::MAX });
    let part = |name| top.field(name).unwrap_or(&Value::Null);
    let list = |name| if let Value::List(items) = part(name) { items.as_slice() } else { &[] };
    let (cluster, safety) = (part("cluster"), text(part("safety"), "text"));
    // The other lines are a gap, the heading, the cluster, a note and the cursor.
    let room = height.saturating_sub(safety.len().div_ceil(width) + 5);
    let heading = [format!("last {} s", text(cluster, "seconds")), "state".to_owned()];
    let answering = format!("{}/{}", text(cluster, "answering"), text(cluster, "members"));
    let mut rows = vec![
        heading.into_iter().chain(COLUMNS.map(|column| column.0.to_owned())).collect(),
        row("cluster".to_owned(), answering, cluster),
    ];
    let mut nodes: Vec<&Value> = list("nodes").iter().collect();
    nodes.sort_by_cached_key(|node| (text(node, "state") == "ok", text(node, "address")));
    for node in nodes.iter().take(room) {
        rows.push(row(text(node, "address"), text(node, "state"), node));
        let cores = list("cores").iter().filter(|core| core.field("node") == node.field("node"));
        if nodes.len() + list("cores").len() <= room && cores.clone().count() > 1 {
            rows.extend(cores.map(|core| row(format!("  core {}", text(core, "core")), String::new(), core)));
        }
    }
    let table = aligned(rows, &[&[false; 2][..], &[true; COLUMNS.len()]].concat());
    let mut lines = vec![safety, String::new()];
    lines.extend(table.lines().map(|line| line.chars().take(width).collect()));
    lines.extend((nodes.len() > room).then(|| format!("{} more nodes: --once prints all", nodes.len() - room)));
    lines.join("\n")
}

fn text(map: &Value, field: &str) -> String {
    map.field(field).unwrap_or(&Value::Null).shown()
}

fn row(name: String, state: String, figures: &Value) -> Vec<String> {
    let cells = COLUMNS.map(|(_, field, format)| match figures.field(field) {
        Some(Value::Integer(number)) => format(number.unsigned_abs()),
        _ => "-".to_owned(),
    });
    [name, state].into_iter().chain(cells).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_comes_first_without_figures_and_a_small_screen_keeps_it() {
        let reply = "%4 +safety %1 +text +SAFE. +cluster %4 +seconds :5 +answering :1 +members :2 +per_second :12345 \
                     +nodes *2 %4 +node +1 +address +a +state +ok +p50_us :1500 %3 +address +b +state +silent +per_second _ \
                     +cores *2 %2 +node +1 +core :0 %2 +node +1 +core :1 ";
        let drawn =
            |rows| render(&Value::read(reply.replace(' ', "\r\n").as_bytes()), Some(Screen { rows, columns: 38 }));
        let head = "SAFE.\n\n\
                    last 5 s  state   req/s  errors    p50\n\
                    cluster   1/2     12.3k       -      -\n\
                    b         silent      -       -      -\n\
                    a         ok          -       -  1.5ms";
        assert_eq!(drawn(8), head);
        assert!(drawn(10).strip_prefix(head).unwrap().contains("\n  core 1 "));
        assert!(drawn(7).contains("silent") && drawn(7).ends_with("\n1 more nodes: --once prints all"));
    }
}
