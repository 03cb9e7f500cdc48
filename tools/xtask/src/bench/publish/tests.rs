use super::*;
use crate::bench::machine::Machine;
use crate::bench::results::{FORMAT, Run, Values};
use crate::bench::runner::contestant;
use crate::bench::server::{Product, Setup};
use crate::shell;

/// One round of the whole suite. `figures` gives a server's values for a case, in the order of `COLUMNS`.
fn results(figures: impl Fn(&str, &str) -> [f64; 3]) -> Results {
    let mut runs = Vec::new();
    for case in peers::blocks().iter().flat_map(|block| &block.cases) {
        for server in [NODE, "valkey", "redis"] {
            let values: Values = COLUMNS.iter().map(|(metric, _)| *metric).zip(figures(&case.name, server)).collect();
            runs.push(Run { case: case.name.clone(), contestant: server.into(), round: 1, values, remarks: vec![] });
        }
    }
    let versions =
        ["annulus 0.2.0 (0123456789ab)", "Redis server 8.8.0", "Valkey server 9.1.0", "redis-benchmark 8.8.0"];
    let machine = Machine {
        cpu: "AMD EPYC".into(),
        cpus: 2,
        server_cpu: 0,
        client_cpu: 1,
        memory_mib: 1024,
        kernel: "6.1".into(),
        file_system: "ext4".into(),
        device: "vda".into(),
        versions: versions.map(String::from).into(),
        commit: "abc".into(),
        date: "2026-01-01 00:00 UTC".into(),
    };
    Results {
        format: FORMAT,
        suite: peers::SUITE.into(),
        about: String::new(),
        command: String::new(),
        rounds: 1,
        seconds: 1,
        machine,
        tables: vec![Table {
            title: String::new(),
            contestants: vec![],
            pairs: vec![],
            columns: vec![],
            runs,
            notes: vec![],
        }],
        floor: vec![],
        notes: vec![],
        verdict: vec![],
        failure: None,
    }
}

/// Valkey has the better rate and Redis the better CPU time.
fn mixed() -> Results {
    results(|case, server| match (server, case) {
        ("valkey", _) => [100_000.0, 5.0, 400.0],
        ("redis", _) => [80_000.0, 4.0, 500.0],
        (_, "EVAL P16, redis-benchmark" | "3-node DEL P1, annulus-load") => [90_000.0, 6.0, 400.0],
        (_, "GET P1, redis-benchmark") => [95_000.0, 4.2, 420.0],
        (_, "SET P1, annulus-load" | "SET P1, redis-benchmark") => [150_000.0, 2.0, 800.0],
        _ => [150_000.0, 2.0, 200.0],
    })
}

#[test]
fn the_details_compare_with_the_better_peer_and_name_the_losses() {
    let results = mixed();
    let text = details(&results, &rows(&results).unwrap());
    for line in [
        "* AMD EPYC, 2 CPUs, Linux 6.1, ext4",
        "| `annulus-load` | requests/s | ratio | CPU µs | ratio | p99 µs | ratio |",
        "| EVAL P16 | 90,000 / 100,000 / 80,000 | **0.90** | 6.00 / 5.00 / 4.00 | **1.50** | 400 / 400 / 500 | 1.00 |",
        "* under `redis-benchmark`: SET P1 (p99), EVAL P16 (requests/s, CPU)",
        "* under `annulus-load`: SET P1 (p99), 3-node DEL P1 (requests/s, CPU)",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}

#[test]
fn the_headline_names_each_loss_once() {
    let results = mixed();
    let wanted = "\
On one core (AMD EPYC), with the ratio to the better of Redis 8.8.0 and Valkey 9.1.0:

|  | requests/s | CPU µs | p99 µs |
|---|--:|--:|--:|
| SET P16 | 150,000 (1.50) | 2.00 (0.50) | 200 (0.50) |
| GET P1 | 95,000 (0.95) | 4.20 (1.05) | 420 (1.05) |
| durable SET P1 | 150,000 (1.50) | 2.00 (0.50) | 200 (0.50) |
| 3-node SET P1 | 150,000 (1.50) | 2.00 (0.50) | 200 (0.50) |
| 3-node SET P1 WAIT | 150,000 (1.50) | 2.00 (0.50) | 200 (0.50) |

Annulus loses in requests/s or CPU: EVAL P16, 1 of 13 3-node cases.
In p99 only: SET P1.
Worst CPU ratios: EVAL P16 1.50, 3-node DEL P1 1.50.
";
    assert_eq!(headline(&results, &rows(&results).unwrap()), wanted);
}

#[test]
fn an_incomplete_run_is_not_written() {
    assert!(rows(&Results { failure: Some("a server ended".into()), ..mixed() }).is_err());
    let mut without_valkey = mixed();
    without_valkey.tables[0].runs.retain(|run| run.contestant != "valkey");
    assert!(rows(&without_valkey).is_err());
}

#[test]
fn only_the_text_between_the_markers_changes() {
    let [begin, end] = markers("a");
    let page = |text: &str| format!("before\n{begin}{text}{end}after\n");
    assert_eq!(between_markers(&page("old\n"), "a", "new\n"), Some(page("new\n")));
    assert_eq!(between_markers(&page(""), "a", "new\n"), Some(page("new\n")));
    assert_eq!(between_markers(&format!("{end}{begin}"), "a", "new\n"), None);
}

#[test]
fn both_pages_have_their_markers_and_the_front_page_stays_short() {
    let results = results(|_, server| if server == NODE { [1e6, 100.0, 20_000.0] } else { [2e6, 50.0, 10_000.0] });
    assert_eq!(page_of(peers::SUITE, &shell::root()).as_deref(), Some(DETAILS_PAGE));
    assert_eq!(page_of("no-such-suite", &shell::root()), None);
    let page =
        updated(&shell::root().join(FRONT_PAGE), peers::SUITE, &headline(&results, &rows(&results).unwrap())).unwrap();
    let section = page.split("\n## ").find(|section| section.contains(&markers(peers::SUITE)[0])).unwrap();
    assert!(section.len() < 1_100, "{} bytes:\n{section}", section.len());
}

#[test]
fn a_table_beside_one_peer_has_ratios_and_no_gap() {
    let mut results = mixed();
    results.tables[0].contestants =
        ["redis", NODE].map(|name| contestant(&Setup::new(name, Product::Redis, &[]))).into();
    assert_eq!(beside_first(&results), None);
    for run in &mut results.tables[0].runs {
        run.values.insert(P50Us, 100.0);
    }
    let text = beside_first(&results).unwrap();
    assert!(text.contains("\n| EVAL P16, redis-benchmark | 4.00 | 6.00 (1.50) |\n"), "{text}");
}

#[test]
fn a_summary_has_ratios_or_else_absolute_figures() {
    let mut results = mixed();
    results.tables[0].contestants = vec![contestant(&Setup::new(NODE, Product::Redis, &[]))];
    results.tables[0].columns = vec![CpuUs];
    let row = |results: &Results| summary(results).lines().find(|line| line.starts_with("| EVAL")).map(String::from);
    assert_eq!(row(&results).unwrap(), "| EVAL P16, redis-benchmark | annulus | 6.00 (6.00–6.00) |");
    results.tables[0].pairs = vec![(NODE.into(), "redis".into())];
    assert_eq!(row(&results).unwrap(), "| EVAL P16, redis-benchmark | annulus / redis | 1.50 (1.50–1.50) |");
}
