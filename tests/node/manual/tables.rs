//! Makes the manual's tables from the code, and compares them with the pages. `ANNULUS_BLESS=1` rewrites the pages.

use annulus::commands::error_replies::ERROR_REPLIES;
use annulus::commands::table::{self, flag};
use annulus::config::runtime::parameters::is_hot;
use annulus::config::{self, Config, Environment, Sources};
use annulus::manual::PAGES;
use annulus::node::telemetry::alerts;
use annulus::node::telemetry::metrics::{self, METRICS, Metric, NodeMetrics};
use support::directory::files_below;

use super::{documents, read, root, shown};

fn table(heading: &str, rows: impl IntoIterator<Item = String>) -> String {
    let head = format!("| {heading} |\n|{}\n", "---|".repeat(heading.split('|').count()));
    rows.into_iter().fold(head, |text, row| text + "| " + &row + " |\n")
}

fn pages() -> String {
    let parts = PAGES[1..].chunk_by(|one, other| one.part == other.part).map(|pages| {
        let rows = pages.iter().map(|page| format!("[{0}]({0}.md) | {1}", page.name, page.question));
        format!("## {}\n\n{}", pages[0].part, table("page | question", rows))
    });
    parts.collect::<Vec<_>>().join("\n")
}

fn settings() -> String {
    let machine = Environment { affinity: vec![0], cpu_quota: None, memory_bytes: 8 << 30 };
    let defaults = Config::build(&Sources::none(), &machine).expect("the defaults are valid");
    let (settings, flags) = (config::settings(&defaults).collect::<Vec<_>>(), shown("serve"));
    let row = |config::Setting { name, default, meaning, .. }: &config::Setting| {
        let has_flag = flags.lines().any(|line| line.split_whitespace().next() == Some(&format!("--{name}")));
        let is_hot = is_hot(name) || meaning.contains("CONFIG SET calls it");
        let ways: Vec<_> = [has_flag.then_some("flag"), is_hot.then_some("CONFIG SET")].into_iter().flatten().collect();
        format!("`{name}` | {default} | {meaning} | {}", ways.join(", "))
    };
    let sections = settings.chunk_by(|a, b| a.section == b.section).map(|section| {
        let (initial, rest) = section[0].section.split_at(1);
        let rows = table("setting | default | meaning | also set by", section.iter().map(row));
        format!("### {}{rest}\n\n{rows}", initial.to_uppercase())
    });
    sections.collect::<Vec<_>>().join("\n")
}

/// The metrics of replication, or all others, as `/metrics` describes them.
fn metrics(of_cluster: bool) -> String {
    let exported = metrics::render(&NodeMetrics::new(1));
    let ranges = [(Metric::ReplicatedPuts, Metric::HintsKept), (Metric::PinnedKeys, Metric::Suspicions)];
    let replication: Vec<_> =
        ranges.iter().flat_map(|(first, last)| &METRICS[*first as usize..=*last as usize]).collect();
    let all = exported.lines().filter_map(|line| line.strip_prefix("# HELP annulus_")?.split_once(' '));
    let rows =
        all.filter(|(name, _)| replication.iter().any(|row| row.name == *name) == of_cluster).map(|(name, help)| {
            let ending = if exported.contains(&format!("# TYPE annulus_{name} counter")) { "_total" } else { "" };
            format!("`annulus_{name}{ending}` | {help}")
        });
    table("metric | meaning", rows)
}

fn errors() -> String {
    let rows = ERROR_REPLIES.iter().map(|error| {
        let write = if error.may_have_written() { "**may be done**" } else { "not done" };
        format!("`{}` | {} | {write} | {}", error.begins.replace('|', "\\|"), error.why, error.remedy)
    });
    table("reply begins with | why | the write | do", rows)
}

#[test]
fn the_tables_are_current() {
    let mut tables = table::manual_tables();
    // The pages list the commands by group.
    tables.retain(|(name, _)| *name != "commands");
    tables.extend([("settings", settings()), ("errors", errors()), ("pages", pages())]);
    tables.extend([
        ("metrics", metrics(false)),
        ("cluster-metrics", metrics(true)),
        ("alerts", alerts::manual_table()),
    ]);
    for (name, expected) in tables {
        let (begin, end) = (format!("<!-- {name}:begin -->\n"), format!("<!-- {name}:end -->"));
        let path = documents().into_iter().find(|path| read(path).contains(&begin));
        let path = path.unwrap_or_else(|| panic!("no page has {begin}"));
        let text = read(&path);
        let (before, rest) = text.split_once(&begin).unwrap();
        let (found, after) = rest.split_once(&end).expect("the table has an end");
        if found != expected {
            let remedy = "ANNULUS_BLESS=1 cargo test --test node manual::tables";
            assert!(std::env::var_os("ANNULUS_BLESS").is_some(), "{} is out of date: run {remedy}", path.display());
            std::fs::write(&path, [before, &begin, &expected, &end, after].concat()).unwrap();
        }
    }
}

#[test]
fn metrics_that_pages_name_exist() {
    let all = metrics(false) + &metrics(true);
    for path in documents() {
        for name in read(&path).split('`').filter(|word| word.starts_with("annulus_") && !word.contains("::")) {
            assert!(all.contains(&format!("`{name}`")), "{}: there is no metric {name}", path.display());
        }
    }
}

#[test]
fn every_command_on_data_makes_a_promise() {
    for row in table::served() {
        assert!(row.promise.is_some() || !(row.writes() || row.has(flag::READONLY)), "{} has no promise", row.name);
    }
}

#[test]
fn the_errors_are_those_in_the_sources() {
    /// Capital words that begin a text, and are neither an error nor a command.
    const OTHER_WORDS: &[&str] = &["BEGIN", "CPU", "ERROR", "FROMMEMBER", "GROUP", "HELP", "HTTP", "STORE", "TLS"];
    let mut sources = String::new();
    for directory in ["src", "net/src"].map(|name| root().join(name)) {
        for path in files_below(&directory).into_iter().map(|path| directory.join(path)) {
            let name = path.strip_prefix(root()).unwrap().to_str().unwrap();
            let sends_none = ["test", "error_replies", "src/command_line", "src/config/keys"];
            if name.ends_with(".rs") && !sends_none.iter().any(|part| name.contains(part)) {
                sources += read(&path).split("mod tests {").next().unwrap();
            }
        }
    }
    // These two words are often put in front of a text that is made elsewhere.
    let parts = ERROR_REPLIES
        .iter()
        .flat_map(|error| error.begins.trim_start_matches("ERR ").trim_start_matches("INDOUBT ").split('…'));
    let gone: Vec<_> = parts.filter(|part| !sources.contains(part.trim())).collect();
    let texts = sources.split('"').filter_map(|text| text.trim_start_matches('-').split_once(' '));
    let unlisted: Vec<_> = texts
        .filter(|(word, rest)| word.len() > 2 && word.bytes().all(|byte| byte.is_ascii_uppercase()) && rest.len() > 10)
        .map(|(word, _)| word)
        .filter(|word| !OTHER_WORDS.contains(word) && table::lookup(word.as_bytes()).is_none())
        .filter(|word| !ERROR_REPLIES.iter().any(|error| error.begins.split(' ').next() == Some(word)))
        .collect();
    assert!(gone.is_empty() && unlisted.is_empty(), "error_replies.rs has {gone:?} too many, and lacks {unlisted:?}");
}
