//! The suite `headline`: the five loads beside Valkey and Redis that the front page shows, and its words for them.
//!
//! Invariant: the front page gives the peers' own figures, never a ratio, and names the worst loss.

use super::chart::{Bar, Chart, OURS, PEER, PEER_DOING_LESS, Panel};
use super::comparison::Peers::{self, Plain, Waiting};
use super::comparison::{self, Aim, INCR, PRODUCTS, Row, durable_servers, load, on_disk, on_three_nodes, saturated};
use super::publish::{FrontPage, chart_path, table_row};
use super::results::Metric::{CpuUs, P99Us, Throughput};
use super::results::Results;
use super::suite::{Block, KEYS, Options, Part, VALUE_BYTES, in_memory};
use super::table::{absolute, grouped};

pub(crate) const SUITE: &str = "headline";

const GET: &str = "GET, no pipelining";
const SET_PIPELINED: &str = "SET, 16 pipelined";
const DURABLE_SET: &str = "durable SET, no pipelining";
const CLUSTER_SET: &str = "SET on three nodes, no pipelining";
const CLUSTER_INCR_PIPELINED: &str = "INCR on three nodes, 16 pipelined";

const AIMS: &[Aim] = &[
    (GET, Plain, CpuUs, 0.7),
    (SET_PIPELINED, Plain, CpuUs, 0.45),
    (DURABLE_SET, Plain, Throughput, 1.4),
    (CLUSTER_SET, Plain, CpuUs, 1.1),
    (CLUSTER_SET, Plain, P99Us, 1.2),
    (CLUSTER_SET, Waiting, CpuUs, 1.0),
    (CLUSTER_INCR_PIPELINED, Plain, CpuUs, 2.0),
];

pub(crate) fn parts(_: &Options) -> Vec<Part> {
    blocks().map(Part::Loads).into()
}

pub(super) fn blocks() -> [Block; 4] {
    let memory = vec![load(GET, "get", &[], saturated(1)), load(SET_PIPELINED, "set", &[], saturated(16))];
    let durable = vec![load(DURABLE_SET, "set", &[], saturated(1))];
    [
        in_memory("Memory only", VALUE_BYTES, KEYS, memory),
        on_disk("Every reply after the data is on disk", durable_servers(), durable),
        on_three_nodes(&[Plain, Waiting], vec![load(CLUSTER_SET, "set", &[], saturated(1))]),
        on_three_nodes(&[Plain], vec![load(CLUSTER_INCR_PIPELINED, "set", INCR, saturated(16))]),
    ]
}

pub(crate) fn verdict(results: &Results) -> Vec<String> {
    comparison::judge(results, AIMS)
}

/// The chart of the loads on three nodes, the table of all loads, and the worst loss.
pub(super) fn front_page(results: &Results) -> Result<FrontPage, String> {
    let rows = comparison::rows(results)?;
    let [valkey, redis] = PRODUCTS.map(|product| results.machine.named_version(product));
    let mut lines = vec![
        format!("![The CPU time of a replicated write in Annulus, Valkey and Redis]({})", chart_path(results)),
        String::new(),
        "The table gives requests per second, and in brackets the servers' CPU time for one request, without the \
         kernel's own threads. The first two loads run in memory on one core, and the others sync every write to disk. \
         On three nodes, Annulus waits for a second disk; Valkey and Redis do so only with WAIT. \
         The three nodes share one CPU and one disk."
            .into(),
        String::new(),
        format!("| load | Annulus | {valkey} | {redis} |"),
        "|---|--:|--:|--:|".into(),
    ];
    for Row { case, peers, rate, cpu_us, .. } in &rows {
        let label = if *peers == Waiting { "the same, Valkey and Redis with WAIT" } else { case };
        let servers =
            [(rate.ours, cpu_us.ours), (rate.theirs[0], cpu_us.theirs[0]), (rate.theirs[1], cpu_us.theirs[1])];
        lines.push(table_row(label, servers.map(|(rate, cpu)| format!("{} ({} µs)", grouped(rate), absolute(cpu)))));
    }
    lines.push(String::new());
    lines.push(worst_loss(&rows));
    lines.extend(doubts(results));
    let notes = vec![
        "Shorter is better. Without WAIT, Valkey and Redis reply before a replica has the write.".into(),
        format!("{valkey}, {redis}. The three nodes share one CPU and one disk, and their times are added."),
    ];
    Ok(FrontPage { text: lines.join("\n") + "\n", chart: chart(&rows, notes) })
}

/// One sentence about the row in which the CPU time of Annulus is furthest above that of the better peer.
fn worst_loss(rows: &[Row]) -> String {
    let losses = rows.iter().filter(|row| row.cpu_us.is_loss());
    let Some(worst) = losses.max_by(|one, other| one.cpu_us.ratio.total_cmp(&other.cpu_us.ratio)) else {
        return "Under none of these loads does Annulus need clearly more CPU time than Valkey or Redis.".into();
    };
    let better = if worst.cpu_us.theirs[0] <= worst.cpu_us.theirs[1] { 0 } else { 1 };
    format!(
        "**The worst loss in this table is {}:** Annulus needs {} µs of CPU time for a request, where {} needs {} µs.",
        worst.label(),
        absolute(worst.cpu_us.ours),
        PRODUCTS[better],
        absolute(worst.cpu_us.theirs[better]),
    )
}

/// One list item for each load in which most rounds of a server had a warning, such as a saturated load generator.
fn doubts(results: &Results) -> Vec<String> {
    let mut doubts = Vec::new();
    for table in &results.tables {
        for first in table.runs.iter().filter(|run| run.round == 1) {
            let rounds =
                || table.runs.iter().filter(|run| run.case == first.case && run.contestant == first.contestant);
            let warnings: Vec<&String> = rounds().filter_map(|run| run.remarks.first()).collect();
            if 2 * warnings.len() > rounds().count() {
                doubts.push(format!(
                    "* Most rounds of {} under \"{}\" had a warning: {}.",
                    first.contestant, first.case, warnings[0]
                ));
            }
        }
    }
    doubts
}

fn chart(rows: &[Row], notes: Vec<String>) -> Chart {
    let bar = |cpu_us: f64| Bar::new(cpu_us, format!("{} µs", absolute(cpu_us)));
    let panel = |case: &str| {
        let row = |peers: Peers| rows.iter().find(|row| row.case == case && row.peers == peers);
        let mut bars = vec![row(Plain).map_or(Bar::absent("not measured"), |row| bar(row.cpu_us.ours))];
        for peers in [Plain, Waiting] {
            match row(peers) {
                Some(row) => bars.extend(row.cpu_us.theirs.map(bar)),
                None => bars.extend(PRODUCTS.map(|_| Bar::absent("not measured"))),
            }
        }
        Panel { title: case.into(), subtitle: "CPU time per request, at full load".into(), bars }
    };
    let mut names = vec![("Annulus".to_string(), OURS)];
    names.extend(PRODUCTS.map(|product| (product.to_string(), PEER_DOING_LESS)));
    names.extend(PRODUCTS.map(|product| (format!("{product} with WAIT"), PEER)));
    Chart {
        title: "Annulus beside a primary with two replicas".into(),
        rows: names,
        panels: vec![panel(CLUSTER_SET), panel(CLUSTER_INCR_PIPELINED)],
        notes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::comparison::tests::results_of;

    #[test]
    fn the_front_page_has_the_figures_of_all_servers_and_the_worst_loss() {
        let ours = |case: &str| match case {
            CLUSTER_SET => [60_000.0, 7.0, 900.0],
            CLUSTER_INCR_PIPELINED => [20_000.0, 22.0, 900.0],
            _ => [150_000.0, 2.0, 200.0],
        };
        let FrontPage { text, chart } = front_page(&results_of(SUITE, &blocks(), ours)).unwrap();
        let wanted = "\
| load | Annulus | Valkey 9.1.0 | Redis 8.8.0 |
|---|--:|--:|--:|
| GET, no pipelining | 150,000 (2.00 µs) | 100,000 (5.00 µs) | 80,000 (4.00 µs) |
| SET, 16 pipelined | 150,000 (2.00 µs) | 100,000 (5.00 µs) | 80,000 (4.00 µs) |
| durable SET, no pipelining | 150,000 (2.00 µs) | 100,000 (5.00 µs) | 80,000 (4.00 µs) |
| SET on three nodes, no pipelining | 60,000 (7.00 µs) | 100,000 (5.00 µs) | 80,000 (4.00 µs) |
| the same, Valkey and Redis with WAIT | 60,000 (7.00 µs) | 50,000 (10.0 µs) | 40,000 (8.00 µs) |
| INCR on three nodes, 16 pipelined | 20,000 (22.0 µs) | 100,000 (5.00 µs) | 80,000 (4.00 µs) |

**The worst loss in this table is INCR on three nodes, 16 pipelined:** Annulus needs 22.0 µs of CPU time for a \
request, where Redis needs 4.00 µs.
";
        assert!(text.contains("(benches/headline.svg)") && text.ends_with(wanted), "{text}");
        let svg = chart.svg().unwrap();
        assert!(["7.00 µs", "10.0 µs", "22.0 µs", "Redis with WAIT"].iter().all(|label| svg.contains(label)), "{svg}");
    }

    #[test]
    fn the_front_page_repeats_a_warning_of_most_rounds() {
        let mut results = results_of(SUITE, &blocks(), |_| [100_000.0, 4.2, 400.0]);
        results.tables[0].runs[0].remarks.push("load generator limited".into());
        let text = front_page(&results).unwrap().text;
        assert!(text.ends_with("under \"GET, no pipelining\" had a warning: load generator limited.\n"), "{text}");
    }

    #[test]
    fn a_tie_is_no_loss() {
        let page = front_page(&results_of(SUITE, &blocks(), |_| [100_000.0, 4.2, 400.0])).unwrap();
        assert!(page.text.contains("Under none of these loads"), "{}", page.text);
    }
}
