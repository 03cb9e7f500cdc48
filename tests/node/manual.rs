//! The README and the manual: links and the search here; generated `tables` and runnable `examples` below.

mod examples;
mod tables;

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use annulus::manual::{self, PAGES};
use support::node::binary;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The README and all pages.
fn documents() -> Vec<PathBuf> {
    let pages = PAGES.iter().map(|page| root().join(format!("src/manual/{}.md", page.name)));
    std::iter::once(root().join("README.md")).chain(pages).collect()
}

fn help(query: &str) -> Output {
    let mut command = Command::new(binary());
    command.arg("help").args(query.split_whitespace()).env("PAGER", "echo paged").output().expect("it starts")
}

fn shown(query: &str) -> String {
    let output = help(query);
    assert!(output.status.success(), "{query}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn every_page_is_compiled_in() {
    for path in std::fs::read_dir(root().join("src/manual")).unwrap().map(|entry| entry.unwrap().path()) {
        let is_page = path.extension().is_some_and(|ending| ending == "md");
        assert!(!is_page || documents().contains(&path), "{} is not in src/manual.rs", path.display());
    }
}

#[test]
fn links_lead_to_headings() {
    let anchor_of = |heading: &str| {
        let words = heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        words.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    };
    for path in documents() {
        let text = read(&path);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next()?.split_once('#'));
        for (file, anchor) in links.filter(|(file, _)| !file.contains("://")) {
            let target = if file.is_empty() { text.clone() } else { read(&path.with_file_name(file)) };
            let found = target.lines().filter(|line| line.starts_with('#') && anchor_of(line) == anchor).count();
            assert_eq!(found, 1, "{}: the headings of {file}#{anchor}", path.display());
        }
    }
}

#[test]
fn ten_questions_find_their_answers() {
    for (question, word, page, answer) in [
        ("is my data safe now", "safe", "machines", "NOT SAFE"),
        ("may I take a node down", "down", "machines", "You may take down"),
        ("a machine burnt down", "burnt", "machines", "Replace a dead node"),
        ("how do I upgrade?", "upgrade", "upgrade", "Restart one node"),
        ("how do I back up on a schedule", "restore", "backup", "backup-to"),
        ("how do I restore one key range", "snapshot", "backup", "--partition"),
        ("how much memory for 100 million keys", "memory", "sizing", "100 million"),
        ("why did my SET answer INDOUBT", "INDOUBT", "errors", "may or may not"),
        ("two clients wrote at once, what do I read", "conflict", "guarantees", "Two clients write at once"),
        ("what must the firewall let through", "firewall", "network", "UDP"),
        ("how do I use it from Django", "django", "clients", "Django"),
    ] {
        for query in [question, word] {
            assert_eq!(manual::find(query).map(|page| page.name), Some(page), "{query}");
            assert!(shown(query).contains(answer), "{query}: the page does not say {answer}");
        }
    }
}

/// Standard terms of the field, by the page that explains them.
const TERMS: &[(&str, &str)] = &[
    (
        "how-it-works",
        "Paxos, CASPaxos, CASPaxos round, ballot, proposer, acceptor, prepare, accept, majority, dot, version vector, \
         dotted version vector, vector clock, hybrid logical clock, consistent hashing, preference list, \
         replication factor, sloppy quorum, hint, hinted handoff, read repair, batched digest read",
    ),
    (
        "background-work",
        "anti-entropy, anti-entropy exchange, Merkle tree, cutoff epoch, gossip, failure detector, SWIM, heartbeat, \
         fingerprint, rebalance, bootstrap, catch-up task, handoff, partition handoff, replica state, target replica, \
         serving replica, non-serving holder, former holder, complete replica, partial replica, tombstone, \
         tombstone GC, GC horizon, hint watermark, purge, purge time, flush marker, write-ahead log, log flush, \
         compaction, event-loop iteration, prefetch, watchdog",
    ),
    ("local-cluster", "getting started"),
    (
        "guarantees",
        "linearizable, network partition, quorum, context, sibling, guarantee, eventual consistency, split brain",
    ),
    ("performance", "performance"),
    ("zones", "zone, rack, data centre, data center, availability zone, WAN"),
    ("machines", "decommission"),
    ("operations", "disk watermark, shutdown"),
    ("messages", "subscribers, backpressure"),
    ("commands", "FLUSHDB"),
    ("administration", "admin request"),
    ("glossary", "Cassandra, Riak, standalone, unknown holder, pending acknowledgement, key queue, retry budget"),
];

#[test]
#[ignore = "slow"]
fn standard_terms_find_their_pages() {
    for (name, terms) in TERMS {
        let page = PAGES.iter().find(|page| page.name == *name).unwrap();
        let title = page.markdown.lines().next().unwrap();
        let text = page.markdown.replace('*', "").split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
        for term in terms.split(", ") {
            assert!(text.contains(&term.to_lowercase()), "{name} does not mention {term}");
            assert!(shown(term).lines().any(|line| line == title), "`annulus help {term}` does not show {name}");
            for query in [term.to_lowercase(), term.to_uppercase(), term.replace('-', " "), term.replace(' ', "-")] {
                assert_eq!(manual::find(&query).map(|page| page.name), Some(*name), "{query}");
            }
        }
    }
}

#[test]
fn techniques_and_tools_find_their_explanations() {
    for (queries, page, explanation) in [
        ("strategy 3, Strategy-3, what is strategy 3?", "how-it-works", "a fixed number of equal partitions"),
        ("virtual nodes, virtual node, vnodes", "how-it-works", "Annulus has no virtual nodes"),
        (
            "load balancing, load-balancing, load balancer",
            "how-it-works",
            "1.05 times its fair share of the partitions",
        ),
        ("p99.9, P99.9, what is the p99.9?, percentiles", "performance", "999 of 1,000 requests"),
        ("thread per core, shard-per-core", "background-work", "it owns a share of the partitions"),
        (
            "inspect partition file, how do I inspect a partition file?, annulus-inspect",
            "operations",
            "annulus-inspect dump annulus-data/partitions/",
        ),
    ] {
        for query in queries.split(", ") {
            assert_eq!(manual::find(query).map(|page| page.name), Some(page), "{query}");
            let text = shown(query).split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(text.contains(explanation), "`annulus help {query}` does not say: {explanation}");
        }
    }
}

#[test]
fn a_term_with_a_section_of_its_own_is_explained_on_the_first_screen() {
    for (term, heading) in [
        ("strategy 3", "## Strategy 3 and virtual nodes"),
        ("virtual nodes", "## Strategy 3 and virtual nodes"),
        ("load balancing", "## Load balancing"),
        ("p99", "## Percentiles: p99 and p99.9"),
        ("p99.9", "## Percentiles: p99 and p99.9"),
    ] {
        let text = shown(term);
        assert!(text.lines().take(20).any(|line| line == heading), "`annulus help {term}` shows:\n{text}");
    }
}

#[test]
fn a_link_keeps_its_text_if_that_is_the_name_of_a_page() {
    let text = shown("backup").split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains("the keyspaces (`annulus help keyspaces`)"), "{text}");
}

#[test]
fn the_pages_of_released_versions_lead_to_their_text() {
    for (topic, heading) in [
        ("consistency", "# Guarantees: what a reply promises"),
        ("promises", "## Guarantees of each command"),
        ("ordering", "## Order in a pipeline"),
        ("sentinel", "## The Sentinel master"),
        ("client-caching", "## Client-side caching"),
        ("field-expiry", "## Hash fields that expire"),
        ("large-collections", "## Large collections"),
        ("functions", "## Functions"),
        ("notifications", "## Keyspace notifications"),
        ("databases", "## Databases, KEYS and SCAN"),
        ("collection-commands", "## Commands on collections"),
        ("server-commands", "## Server commands"),
        ("differences", "## Differences in server commands"),
        ("refused-commands", "## Refused commands"),
        ("tuning", "## Tuning"),
        ("users", "## Users"),
        ("snapshots", "## Snapshots"),
        ("alerts", "## Alerts and the dashboard"),
        ("diagnosis", "# Performance: load, slow nodes and overload"),
        ("latency", "## Slow nodes and tail latency"),
        ("overload", "## Overload"),
        ("console-access", "## Console access"),
        ("upgrade-crates", "## Programs that use the Rust crates"),
        ("configuration", "# Configuration and settings"),
        ("cluster-metrics", "## Metrics of replication"),
    ] {
        assert!(shown(topic).lines().any(|line| line == heading), "`annulus help {topic}` does not show {heading}");
    }
    assert!(!shown("users").contains("# Security"), "a section is shown without its page");
}

#[test]
#[ignore = "slow"]
fn names_find_their_rows() {
    for page in PAGES {
        assert_eq!(manual::find(page.name).map(|found| found.name), Some(page.name));
        assert!(!manual::answer(page.name).unwrap().contains("<!--"), "{}", page.name);
    }
    for row in annulus::commands::table::all() {
        assert!(manual::find(row.name).is_some(), "{}", row.name);
    }
    for (query, fact) in [
        ("incr", "Retry: Not safe"),
        ("client list", "open connections"),
        ("SWAPDB", "the database is a part"),
        ("noquorum", "too few nodes"),
        ("--write-quorum", "a majority of N"),
        ("GC horizon", "gc_grace_seconds"),
        ("annulus_hints_kept", "did not answer"),
    ] {
        let text = shown(query);
        assert!(text.split("\n#").next().unwrap().contains(fact), "{query}: {text}");
    }
}

#[test]
fn commands_of_the_program_keep_their_help() {
    for (query, fact) in [("", "sizing"), ("--help", "sizing"), ("serve", "--listen"), ("dev cut", "--way")] {
        assert!(shown(query).contains(fact), "{query}");
    }
}

#[test]
#[ignore = "slow"]
fn an_unknown_topic_names_the_nearest() {
    let long = "ü".repeat(5000);
    for (query, near) in [("bakup", "backup"), ("firewal", "firewall"), ("nohup", "operations"), ("?", ""), (&long, "")]
    {
        let output = help(query);
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{query}");
        assert!(said.lines().nth(1).unwrap().contains(&format!("annulus help {near}")), "{said}");
    }
}

#[test]
fn a_terminal_gets_a_pager() {
    for (pager, expected) in [("sed s/^/paged:/", "paged:# Backup"), ("/no/such/pager", "# Backup"), ("", "# Backup")] {
        // `script` of util-linux runs a command on a new terminal.
        let mut script = Command::new("script");
        script.args(["-qec", "\"$PROGRAM\" help backup", "/dev/null"]).env("PROGRAM", binary()).env("PAGER", pager);
        let Ok(output) = script.stdin(Stdio::null()).output() else {
            return support::skip("`script` of util-linux is not installed");
        };
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{pager}: {output:?}");
    }
}

#[test]
fn man_pages_are_written() {
    let directory = tempfile::tempdir().unwrap();
    let man = |path: &str| Command::new(binary()).arg("man").arg(directory.path().join(path)).output().unwrap();
    assert!(man("new").status.success());
    assert!(read(&directory.path().join("new/annulus-serve.1")).contains("durability"));
    assert_eq!(man("new/annulus.1").status.code(), Some(1), "a file is no directory");
}
