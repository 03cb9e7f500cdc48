//! Writes the results of a suite between its markers, on whichever page of `benches/` has them, and in `README.md`.
//!
//! Invariant: only a complete run beside the peers is written, and the text outside the markers stays as it is.

use super::aims::worst_ratio;
use super::peers::{self, BENCHMARK, HEADLINE, LOAD, NODE, PEERS, REPLICATED};
use super::results::Metric::{self, CpuUs, P50Us, P99Us, Throughput};
use super::results::{Results, Table};
use super::server::Programs;
use super::table::{self, absolute, ratio};
use super::transactions;
use super::verdict::median;
use std::path::Path;

const DETAILS_PAGE: &str = "benches/README.md";
const FRONT_PAGE: &str = "README.md";
const COLUMNS: [(Metric, &str); 3] = [(Throughput, "requests/s"), (CpuUs, "CPU µs"), (P99Us, "p99 µs")];
/// A smaller difference counts as a tie: rounds differ by more than this.
const TIE_PERCENT: f64 = 5.0;

/// The page of `benches/` that has a suite's markers, relative to `root`.
pub(crate) fn page_of(suite: &str, root: &Path) -> Option<String> {
    let files = std::fs::read_dir(root.join("benches")).ok()?.flatten();
    let mut pages = files.filter_map(|file| Some(format!("benches/{}", file.file_name().to_str()?)));
    pages.find(|page| page.ends_with(".md") && updated(&root.join(page), suite, "").is_ok())
}

/// Checks that the results can be written, before anything is measured.
pub(crate) fn check(programs: &Programs, root: &Path) -> Result<(), String> {
    if programs.redis.is_none() || programs.valkey.is_none() || programs.benchmark.is_none() {
        return Err(format!(
            "--update-docs needs valkey-server, redis-server and redis-benchmark on the path; {DETAILS_PAGE} says how to \
             install them"
        ));
    }
    updated(&root.join(FRONT_PAGE), peers::SUITE, "").map(drop)
}

/// Updates the suite's pages below `root`.
pub(crate) fn write(results: &Results, root: &Path) -> Result<(), String> {
    let page = page_of(&results.suite, root).ok_or("no page has the suite's markers")?;
    let sections = match results.suite.as_str() {
        transactions::SUITE => vec![(&*page, beside_first(results).ok_or("a server was not measured")?)],
        peers::SUITE => {
            let rows = rows(results)?;
            vec![(&*page, details(results, &rows)), (FRONT_PAGE, headline(results, &rows))]
        }
        _ => vec![(&*page, summary(results))],
    };
    for (page, text) in sections {
        let path = root.join(page);
        let text = updated(&path, &results.suite, &text)?;
        std::fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
        println!("updated {page}");
    }
    Ok(())
}

fn markers(suite: &str) -> [String; 2] {
    [format!("<!-- bench {suite} -->\n"), format!("<!-- end bench {suite} -->\n")]
}

fn updated(path: &Path, suite: &str, text: &str) -> Result<String, String> {
    let page = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let missing = || format!("{} lacks these lines:\n{}", path.display(), markers(suite).concat());
    between_markers(&page, suite, text).ok_or_else(missing)
}

fn between_markers(page: &str, suite: &str, text: &str) -> Option<String> {
    let [begin, end] = markers(suite);
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(&end)?;
    Some([before, &begin, text, &end, after].concat())
}

/// One case under one load tool.
struct Row<'a> {
    case: &'a str,
    tool: &'a str,
    /// In the order of `COLUMNS`.
    cells: Vec<Cell>,
}

/// One metric of a row.
struct Cell {
    metric: Metric,
    title: &'static str,
    /// Annulus first, then `PEERS`.
    medians: Vec<f64>,
    /// Annulus over the better peer.
    ratio: f64,
}

impl Cell {
    fn is_loss(&self) -> bool {
        let percent_above = (self.ratio * 100.0).round() - 100.0;
        if self.metric == Throughput { percent_above < -TIE_PERCENT } else { percent_above > TIE_PERCENT }
    }
}

fn rows(results: &Results) -> Result<Vec<Row<'_>>, String> {
    if results.failure.is_some() {
        return Err("the run is not complete, so the documents stay as they are".into());
    }
    let tables = &results.tables;
    let row = |name| {
        let cell = |&(metric, title): &(Metric, &'static str)| {
            let medians = [NODE].iter().chain(&PEERS).map(|server| median(tables, name, server, metric));
            let ratio = worst_ratio(tables, name, (NODE, &PEERS), metric)?;
            Some(Cell { metric, title, medians: medians.collect::<Option<_>>()?, ratio })
        };
        let cells = COLUMNS.iter().map(cell).collect::<Option<_>>();
        let (case, tool) = peers::case_and_tool(name);
        Ok(Row { case, tool, cells: cells.ok_or_else(|| format!("{name}: a server was not measured"))? })
    };
    tables.iter().flat_map(Table::cases).map(row).collect()
}

/// The versions, the machine and the rounds.
fn conditions(results: &Results) -> Vec<String> {
    let Results { machine, rounds, seconds, .. } = results;
    let runs = || results.tables.iter().flat_map(|table| &table.runs);
    let doubtful = runs().filter(|run| !run.remarks.is_empty()).count();
    vec![
        format!("* {}", machine.versions.join(", ")),
        format!("* {}, {} CPUs, Linux {}, {}", machine.cpu, machine.cpus, machine.kernel, machine.file_system),
        format!(
            "* {}; rounds: {rounds} of {seconds} s; {doubtful} of {} runs had a warning",
            machine.date,
            runs().count()
        ),
    ]
}

/// The command, the conditions and the tables.
fn summary(results: &Results) -> String {
    let mut lines = vec![String::new(), format!("    {} --update-docs", results.command), String::new()];
    lines.extend(conditions(results));
    lines.push(String::new());
    lines.extend(table::brief(results));
    lines.join("\n") + "\n"
}

/// The conditions, and for each metric a table of medians with their ratios to the first server's.
fn beside_first(results: &Results) -> Option<String> {
    let (table, mut lines) = (results.tables.first()?, conditions(results));
    let servers: Vec<&str> = table.contestants.iter().map(|server| server.name.as_str()).collect();
    for (metric, title) in [(CpuUs, "CPU µs"), (Throughput, "per second"), (P50Us, "p50 µs")] {
        lines.push(String::new());
        lines.push(table_row(title, servers.iter().map(ToString::to_string)));
        lines.push(format!("|---|{}", "--:|".repeat(servers.len())));
        for case in table.cases() {
            let figure = |server| median(&results.tables, case, server, metric).map(absolute);
            let mut cells = vec![figure(servers[0])?];
            for server in &servers[1..] {
                let ratio = ratio(table, case, (server, servers[0]), metric)?.median;
                cells.push(format!("{} ({ratio:.2})", figure(server)?));
            }
            lines.push(table_row(case, cells.into_iter()));
        }
    }
    Some(lines.join("\n") + "\n\n")
}

/// The conditions, one table for each load tool, and the losses.
fn details(results: &Results, rows: &[Row]) -> String {
    let mut lines = conditions(results);
    for tool in [BENCHMARK, LOAD] {
        lines.push(String::new());
        lines.push(table_row(&format!("`{tool}`"), COLUMNS.iter().map(|(_, title)| format!("{title} | ratio"))));
        lines.push(format!("|---|{}", "--:|".repeat(2 * COLUMNS.len())));
        let shown = |cell: &Cell| {
            let medians: Vec<String> = cell.medians.iter().map(|median| absolute(*median)).collect();
            let emphasis = if cell.is_loss() { "**" } else { "" };
            format!("{} | {emphasis}{:.2}{emphasis}", medians.join(" / "), cell.ratio)
        };
        let of_tool = rows.iter().filter(|row| row.tool == tool);
        lines.extend(of_tool.map(|row| table_row(row.case, row.cells.iter().map(shown))));
    }
    lines.extend([String::new(), format!("Annulus loses by more than {TIE_PERCENT} % (bold):"), String::new()]);
    for tool in [BENCHMARK, LOAD] {
        let loss = |row: &Row| {
            let lost = row.cells.iter().filter(|cell| cell.is_loss());
            let titles: Vec<&str> = lost.map(|cell| cell.title.trim_end_matches(" µs")).collect();
            (!titles.is_empty()).then(|| format!("{} ({})", row.case, titles.join(", ")))
        };
        let losses: Vec<String> = rows.iter().filter(|row| row.tool == tool).filter_map(loss).collect();
        lines.push(format!("* under `{tool}`: {}", listed(&losses)));
    }
    lines.join("\n") + "\n\n"
}

/// A few rows with Annulus' own figures, and the cases that it loses under either tool.
fn headline(results: &Results, rows: &[Row]) -> String {
    let Results { machine, .. } = results;
    let peers: Vec<&str> = machine.versions.iter().skip(1).take(PEERS.len()).map(String::as_str).collect();
    let peers = peers.join(" and ").replace(" server", "");
    let mut lines = vec![
        format!("On one core ({}), with the ratio to the better of {peers}:", machine.cpu),
        String::new(),
        table_row("", COLUMNS.iter().map(|(_, title)| title.to_string())),
        format!("|---|{}", "--:|".repeat(COLUMNS.len())),
    ];
    let shown = |cell: &Cell| format!("{} ({:.2})", absolute(cell.medians[0]), cell.ratio);
    let chosen = rows.iter().filter(|row| HEADLINE.contains(&(row.case, row.tool)));
    lines.extend(chosen.map(|row| table_row(row.case, row.cells.iter().map(shown))));
    let mut named: Vec<&str> = Vec::new();
    let mut losses = |metrics: &[Metric]| {
        let first = named.len();
        for row in rows {
            let loses = row.cells.iter().any(|cell| metrics.contains(&cell.metric) && cell.is_loss());
            if loses && !named.contains(&row.case) {
                named.push(row.case);
            }
        }
        let (replicated, others): (Vec<&str>, Vec<&str>) =
            named[first..].iter().partition(|case| case.starts_with(REPLICATED));
        let all = rows.iter().filter(|row| row.case.starts_with(REPLICATED)).count();
        let count = format!("{} of {all} {REPLICATED} cases", replicated.len());
        listed(&[others, if replicated.is_empty() { vec![] } else { vec![&count] }].concat())
    };
    lines.push(String::new());
    lines.push(format!("Annulus loses in requests/s or CPU: {}.", losses(&[Throughput, CpuUs])));
    lines.push(format!("In p99 only: {}.", losses(&[P99Us])));
    let worst = [false, true].map(|is_replicated| worst_cpu(rows, is_replicated));
    lines.push(format!("Worst CPU ratios: {}.", listed(&Vec::from_iter(worst.into_iter().flatten()))));
    lines.join("\n") + "\n"
}

/// The case of one node, or of three, with the highest ratio of CPU time.
fn worst_cpu(rows: &[Row], is_replicated: bool) -> Option<String> {
    let rows = rows.iter().filter(|row| row.case.starts_with(REPLICATED) == is_replicated);
    let ratios = rows.filter_map(|row| Some((row.case, row.cells.iter().find(|cell| cell.metric == CpuUs)?.ratio)));
    let (case, ratio) = ratios.max_by(|one, other| one.1.total_cmp(&other.1))?;
    Some(format!("{case} {ratio:.2}"))
}

fn table_row(head: &str, cells: impl Iterator<Item = String>) -> String {
    format!("| {head} | {} |", cells.collect::<Vec<_>>().join(" | "))
}

fn listed<T: std::borrow::Borrow<str>>(cases: &[T]) -> String {
    if cases.is_empty() { "no case".into() } else { cases.join(", ") }
}

#[cfg(test)]
mod tests;
