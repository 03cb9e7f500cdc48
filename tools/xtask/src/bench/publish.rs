//! Writes the results of a suite between its markers, on whichever page of `benches/` has them, and in `README.md`.
//!
//! Invariant: only a complete run beside the peers is written, and the text outside the markers stays as it is.

use super::chart::Chart;
use super::quorum::{self, store::Store};
use super::results::Metric::{CpuUs, P50Us, Throughput};
use super::results::Results;
use super::server::Programs;
use super::suite::Options;
use super::table::{self, absolute, ratio};
use super::verdict::median;
use super::{compaction, comparison, headline, peers, timeline, transactions, ycsb};
use crate::shell;
use std::path::Path;

const DETAILS_PAGE: &str = "benches/README.md";
const FRONT_PAGE: &str = "README.md";
/// The suites that the front page shows, and the shortest run of them that it accepts.
const FRONT_SUITES: [&str; 2] = [quorum::SUITE, headline::SUITE];
const FRONT_ROUNDS_MIN: u32 = 5;
const FRONT_SECONDS_MIN: u32 = 5;

/// What the front page shows of a suite. The text has a link to the chart.
pub(crate) struct FrontPage {
    pub text: String,
    pub chart: Chart,
}

/// Where a suite's chart is stored, relative to the workspace.
pub(crate) fn chart_path(results: &Results) -> String {
    format!("benches/{}.svg", results.suite)
}

/// The page of `benches/` that has a suite's markers, relative to `root`.
pub(crate) fn page_of(suite: &str, root: &Path) -> Option<String> {
    let files = std::fs::read_dir(root.join("benches")).ok()?.flatten();
    let mut pages = files.filter_map(|file| Some(format!("benches/{}", file.file_name().to_str()?)));
    pages.find(|page| page.ends_with(".md") && updated(&root.join(page), suite, "").is_ok())
}

/// Checks that the results of a suite can be written, before anything is measured.
pub(crate) fn check(suite: &str, options: &Options, programs: &Programs, root: &Path) -> Result<(), String> {
    if page_of(suite, root).is_none() {
        return Err(format!("--update-docs: no page of benches/ shows the suite {suite}"));
    }
    if FRONT_SUITES.contains(&suite) {
        if options.rounds < FRONT_ROUNDS_MIN || options.seconds < FRONT_SECONDS_MIN {
            return Err(format!(
                "--update-docs: {FRONT_PAGE} shows the suite {suite}, so it needs at least --rounds {FRONT_ROUNDS_MIN} \
                 --seconds {FRONT_SECONDS_MIN}"
            ));
        }
        updated(&root.join(FRONT_PAGE), suite, "")?;
    }
    let missing = missing_programs(suite, programs);
    if !missing.is_empty() {
        return Err(format!(
            "--update-docs: the suite {suite} needs {} on the path; {DETAILS_PAGE} says how to install the peers",
            missing.join(", ")
        ));
    }
    Ok(())
}

fn missing_programs(suite: &str, programs: &Programs) -> Vec<&'static str> {
    if suite == quorum::SUITE {
        let stores = Store::ALL.into_iter().filter(|store| !store.is_installed(programs));
        let mut names: Vec<&str> = stores.map(Store::program).collect();
        names.dedup();
        return names;
    }
    if suite == ycsb::SUITE {
        return Vec::from_iter(programs.kvrocks.is_none().then_some("kvrocks"));
    }
    if suite == compaction::SUITE {
        return Vec::new();
    }
    let needed = [
        ("valkey-server", &programs.valkey),
        ("redis-server", &programs.redis),
        ("redis-benchmark", &programs.benchmark),
    ];
    needed.into_iter().filter(|(_, found)| found.is_none()).map(|(name, _)| name).collect()
}

/// Updates the suite's pages and its chart below `root`. No file is written unless all of them can be made.
pub(crate) fn write(results: &Results, root: &Path) -> Result<(), String> {
    if results.failure.is_some() {
        return Err("the run is not complete, so the documents stay as they are".into());
    }
    let suite = results.suite.as_str();
    let (details, front) = match suite {
        quorum::SUITE => (quorum::report::details(results)?, Some(quorum::report::front_page(results)?)),
        headline::SUITE => (comparison::details(results)?, Some(headline::front_page(results)?)),
        peers::SUITE => (comparison::details(results)?, None),
        transactions::SUITE => (beside_first(results).ok_or("a server was not measured")?, None),
        compaction::SUITE => (compaction::report::details(results)?, None),
        ycsb::SUITE => (ycsb::report::details(results)?, None),
        _ => (summary(results), None),
    };
    let page = page_of(suite, root).ok_or("no page has the suite's markers")?;
    let mut files = vec![(page.clone(), updated(&root.join(page), suite, &details)?)];
    if let Some(FrontPage { text, chart }) = front {
        // Without the empty lines, Markdown can take a marker for a part of the text beside it.
        files.push((FRONT_PAGE.into(), updated(&root.join(FRONT_PAGE), suite, &format!("\n{text}\n"))?));
        files.push((chart_path(results), chart.svg()?));
    }
    if let Some(plots) = timeline::plots(results)? {
        files.push((chart_path(results), plots));
    }
    for (name, text) in files {
        let path = root.join(&name);
        std::fs::write(&path, text).map_err(shell::at(&path))?;
        println!("updated {name}");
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

/// The versions, the machine and the rounds.
pub(crate) fn conditions(results: &Results) -> Vec<String> {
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
            lines.push(table_row(case, cells));
        }
    }
    Some(lines.join("\n") + "\n\n")
}

pub(crate) fn table_row(head: &str, cells: impl IntoIterator<Item = String>) -> String {
    format!("| {head} | {} |", Vec::from_iter(cells).join(" | "))
}

#[cfg(test)]
mod tests;
