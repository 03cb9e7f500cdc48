use super::*;
use crate::bench::comparison::NODE;
use crate::bench::comparison::tests::results_of;
use crate::bench::process::Scratch;
use crate::bench::runner::contestant;
use crate::bench::server::{Product, Setup};

fn mixed() -> Results {
    results_of(peers::SUITE, &peers::blocks(), |_| [90_000.0, 6.0, 400.0])
}

/// A workspace whose two pages have the markers of the suites that the front page shows.
fn workspace(name: &str) -> Scratch {
    let scratch = Scratch::create(&std::env::temp_dir(), &format!("xtask-publish-{name}")).unwrap();
    std::fs::create_dir(scratch.path().join("benches")).unwrap();
    for page in [FRONT_PAGE, DETAILS_PAGE] {
        std::fs::write(scratch.path().join(page), FRONT_SUITES.map(markers).concat().concat()).unwrap();
    }
    scratch
}

#[test]
fn a_complete_run_is_written_to_both_pages_with_its_chart() {
    let workspace = workspace("write");
    let read = |name: &str| std::fs::read_to_string(workspace.path().join(name)).unwrap_or_default();
    let results = results_of(headline::SUITE, &headline::blocks(), |_| [90_000.0, 6.0, 400.0]);
    assert!(write(&Results { failure: Some("a server ended".into()), ..results.clone() }, workspace.path()).is_err());
    assert!(!read(FRONT_PAGE).contains("90,000") && read("benches/headline.svg").is_empty());

    write(&results, workspace.path()).unwrap();
    assert!(read(FRONT_PAGE).contains("90,000 (6.00 µs)") && read(DETAILS_PAGE).contains("90,000 / 100,000"));
    assert!(read("benches/headline.svg").starts_with("<svg"));
}

#[test]
fn the_front_page_needs_five_rounds_of_five_seconds_and_all_peers() {
    let workspace = workspace("check");
    let programs = Programs {
        annulus: "annulus".into(),
        load: "annulus-load".into(),
        redis: None,
        valkey: None,
        kvrocks: None,
        benchmark: None,
        first_port: 0,
        server_cpu: 0,
        second_cpu: 0,
        client_cpu: 0,
    };
    for suite in FRONT_SUITES {
        let refusal = |rounds, seconds| {
            check(suite, &Options { rounds, seconds, ..Options::default() }, &programs, workspace.path()).unwrap_err()
        };
        assert!(refusal(4, 60).contains("at least --rounds 5 --seconds 5"));
        assert!(refusal(60, 4).contains("at least --rounds 5 --seconds 5"));
        assert!(refusal(5, 5).contains("valkey-server"));
    }
}

#[test]
fn the_pages_have_their_markers() {
    for suite in FRONT_SUITES {
        assert_eq!(page_of(suite, &shell::root()).as_deref(), Some(DETAILS_PAGE));
        updated(&shell::root().join(FRONT_PAGE), suite, "").unwrap();
    }
    assert_eq!(page_of(peers::SUITE, &shell::root()).as_deref(), Some(DETAILS_PAGE));
    assert_eq!(page_of("no-such-suite", &shell::root()), None);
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
fn a_table_beside_one_peer_has_ratios_and_no_gap() {
    let mut results = mixed();
    results.tables[0].contestants =
        ["redis", NODE].map(|name| contestant(&Setup::new(name, Product::Redis, &[]))).into();
    assert_eq!(beside_first(&results), None);
    for run in &mut results.tables[0].runs {
        run.values.insert(P50Us, 100.0);
    }
    let text = beside_first(&results).unwrap();
    assert!(text.contains("\n| INCR, 16 pipelined | 4.00 | 6.00 (1.50) |\n"), "{text}");
}

#[test]
fn a_summary_has_ratios_or_else_absolute_figures() {
    let mut results = mixed();
    results.tables[0].contestants = vec![contestant(&Setup::new(NODE, Product::Redis, &[]))];
    results.tables[0].columns = vec![CpuUs];
    let row = |results: &Results| summary(results).lines().find(|line| line.starts_with("| INCR")).map(String::from);
    assert_eq!(row(&results).unwrap(), "| INCR, 16 pipelined | annulus | 6.00 (6.00–6.00) |");
    results.tables[0].pairs = vec![(NODE.into(), "redis".into())];
    assert_eq!(row(&results).unwrap(), "| INCR, 16 pipelined | annulus / redis | 1.50 (1.50–1.50) |");
}
