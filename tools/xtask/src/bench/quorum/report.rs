//! The results of the suite `quorum` for readers: the full table, and the chart and sentences of the front page.
//!
//! Invariant: wherever the figures stand, so does every reason to doubt them.

use super::connection::{KEYS_PER_CLIENT, VALUE_BYTES};
use super::load::CPU_SHARE_MAX;
use super::store::Store;
use super::{CLIENTS, FIXED_RATE, FIXED_RATE_LENGTHS, FULL_LOAD, NODE_DIES, POOLED, RATE, pause};
use crate::bench::chart::{Bar, Chart, OURS, PEER, PEER_DOING_LESS, Panel};
use crate::bench::publish::{self, FrontPage};
use crate::bench::results::{Metric, Results};
use crate::bench::table::{absolute, grouped};
use crate::bench::verdict::median;

pub(super) const CLUSTER_DOES_LESS: &str =
    "Valkey Cluster does less than the others: it replies before a disk or a replica has the write.";

/// The newest series of releases that we know of. A version below it is old for good, even when this list is not kept
/// up to date.
const NEWEST_KNOWN: [(&str, (u32, u32)); 3] = [("etcd", (3, 6)), ("MongoDB", (8, 3)), ("Valkey", (9, 1))];
/// A store has fallen behind if it reaches less than this share of the fixed rate.
const RATE_SHARE_MIN: f64 = 0.95;
/// A store that keeps up with the fixed rate is still saturated if its nodes need more than this share of their CPU.
const SERVER_SHARE_MAX: f64 = 0.9;

const NO_FAILOVER: &str = "no failover";
const TOO_FEW_SAMPLES: &str = "too few samples";

/// The figures of one store.
struct Row {
    store: Store,
    /// These four are medians of the rounds.
    full_rate: f64,
    full_cpu_us: f64,
    fixed_rate: f64,
    fixed_cpu_us: f64,
    /// These are p50, p99 and p99.9 of all rounds together.
    latencies_ms: [Option<f64>; 3],
    /// The shortest and the longest pause of the rounds.
    pause_s: Option<(f64, f64)>,
    errors: f64,
    highest_client_share: f64,
}

impl Row {
    /// Returns `None` if the store was not measured.
    fn of(results: &Results, store: Store) -> Option<Row> {
        let table = results.tables.first()?;
        let values = |case, metric| table.values(case, store.name(), metric).into_iter().map(|(_, value)| value);
        let of_both_loads = |metric| values(FULL_LOAD, metric).chain(values(FIXED_RATE, metric));
        let median = |case, metric| median(&results.tables, case, store.name(), metric);
        let pauses_s = || values(NODE_DIES, Metric::GapMs).map(|ms| ms / 1000.0);
        let pause_s = if store.fails_over() {
            Some((pauses_s().min_by(f64::total_cmp)?, pauses_s().max_by(f64::total_cmp)?))
        } else {
            None
        };
        Some(Row {
            store,
            full_rate: median(FULL_LOAD, Metric::Throughput)?,
            full_cpu_us: median(FULL_LOAD, Metric::CpuUs)?,
            fixed_rate: median(FIXED_RATE, Metric::Throughput)?,
            fixed_cpu_us: median(FIXED_RATE, Metric::CpuUs)?,
            latencies_ms: [Metric::P50Us, Metric::P99Us, Metric::P999Us]
                .map(|metric| median(POOLED, metric).map(|us| us / 1000.0)),
            pause_s,
            errors: of_both_loads(Metric::Errors).sum(),
            highest_client_share: of_both_loads(Metric::ClientShare).max_by(f64::total_cmp)?,
        })
    }

    fn longest_pause_s(&self) -> Option<f64> {
        self.pause_s.map(|(_, longest)| longest)
    }

    fn caveats(&self) -> Vec<String> {
        let name = self.store.name();
        let server_share = self.fixed_cpu_us * f64::from(RATE) / 1e6;
        let mut caveats = Vec::new();
        if self.fixed_rate < RATE_SHARE_MIN * f64::from(RATE) {
            caveats.push(format!(
                "{name} was saturated: it took only {:.0} of the {RATE} writes a second, so its latency is mostly \
                 time in a queue.",
                self.fixed_rate
            ));
        } else if server_share > SERVER_SHARE_MAX {
            caveats.push(format!(
                "{name} was close to saturation: {RATE} writes a second took {:.0} % of its CPU, which raises its \
                 latency.",
                server_share * 100.0
            ));
        }
        if self.highest_client_share > CPU_SHARE_MAX {
            caveats
                .push(format!("{name} saturated the load generator, so it could take more writes than were measured."));
        }
        if self.errors > 0.0 {
            caveats.push(format!("{name} failed {} of its writes while all nodes were up.", grouped(self.errors)));
        }
        caveats
    }
}

fn all_rows(results: &Results) -> Result<Vec<Row>, String> {
    let row = |store: Store| Row::of(results, store).ok_or_else(|| format!("{} was not measured", store.name()));
    Store::ALL.into_iter().map(row).collect()
}

/// One sentence for each old version, saturated store, saturated load generator and store with errors.
pub(crate) fn caveats(results: &Results) -> Vec<String> {
    let mut caveats = Vec::new();
    for (product, (major, minor)) in NEWEST_KNOWN {
        if let Some(version) = results.machine.version_of(product)
            && series(version).is_some_and(|series| series < (major, minor))
        {
            caveats.push(format!("{product} {version} is an old version: {major}.{minor} had already been released."));
        }
    }
    for row in Store::ALL.into_iter().filter_map(|store| Row::of(results, store)) {
        caveats.extend(row.caveats());
    }
    caveats
}

/// The first two numbers of a version.
fn series(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// The conditions, the loads, both tables and the caveats.
pub(crate) fn details(results: &Results) -> Result<String, String> {
    let rows = all_rows(results)?;
    let mut lines = publish::conditions(results);
    lines.push(String::new());
    lines.push(format!(
        "The load has {CLIENTS} connections, each with one write in flight and {} keys of its own, and values of \
         {VALUE_BYTES} bytes. Each round has {} s at full load, and {:.1} s at a fixed rate of {RATE} writes a second.",
        grouped(KEYS_PER_CLIENT as f64),
        results.seconds,
        f64::from(results.seconds) * FIXED_RATE_LENGTHS,
    ));
    lines.push(String::new());
    lines.push(
        "| store | full load: writes/s | CPU µs | fixed rate: CPU µs | p50 ms | p99 ms | p99.9 ms | errors |".into(),
    );
    lines.push("|---|--:|--:|--:|--:|--:|--:|--:|".into());
    for row in &rows {
        let mut cells = vec![grouped(row.full_rate), absolute(row.full_cpu_us), absolute(row.fixed_cpu_us)];
        cells.extend(row.latencies_ms.map(|latency| latency.map_or(TOO_FEW_SAMPLES.into(), absolute)));
        cells.push(grouped(row.errors));
        lines.push(publish::table_row(row.store.name(), cells));
    }
    lines.push(String::new());
    lines.push(format!(
        "While a node is killed, {} clients write every {} ms. Each tries the next node after an error, or after {} ms \
         without a reply.",
        pause::WRITERS,
        pause::INTERVAL.as_millis(),
        pause::TIMEOUT.as_millis(),
    ));
    lines.push(String::new());
    lines.push("| store | pause in the best round, s | pause in the worst round, s |".into());
    lines.push("|---|--:|--:|".into());
    for row in &rows {
        let cells = match row.pause_s {
            Some((shortest, longest)) => [seconds(shortest), seconds(longest)],
            None => [NO_FAILOVER.into(), NO_FAILOVER.into()],
        };
        lines.push(publish::table_row(row.store.name(), cells));
    }
    lines.push(String::new());
    lines.push(format!("* {CLUSTER_DOES_LESS}"));
    lines.extend(caveats(results).iter().map(|caveat| format!("* {caveat}")));
    Ok(lines.join("\n") + "\n\n")
}

/// The chart, the pauses in a sentence, and the caveats.
pub(crate) fn front_page(results: &Results) -> Result<FrontPage, String> {
    let rows = all_rows(results)?;
    let pause = |store: Store| {
        let pause = rows.iter().find(|row| row.store == store).and_then(Row::longest_pause_s);
        seconds(pause.expect("all stores were measured, and this one fails over"))
    };
    let mut lines = vec![
        format!(
            "![The pause, CPU time and latency of Annulus, etcd, MongoDB and Valkey]({})",
            publish::chart_path(results)
        ),
        String::new(),
        format!(
            "When one of three Annulus nodes was killed, writes paused for at most {} s. Writes on which the replicas \
             first vote (*Paxos*, as for INCR and locks) paused for {} s. When its leader was killed, etcd paused for \
             up to {} s, and MongoDB for {} s. In Valkey Cluster, the keys of a killed primary took no writes for {} s.",
            pause(Store::Annulus),
            pause(Store::AnnulusPaxos),
            pause(Store::Etcd),
            pause(Store::MongoDb),
            pause(Store::ValkeyCluster),
        ),
        String::new(),
        format!(
            "* All stores had their default timeouts. Clients tried another node after an error, or after {} ms without \
             a reply. A machine that loses its power closes no connection, so its clients first wait for their own timeout.",
            pause::TIMEOUT.as_millis()
        ),
        "* etcd, MongoDB and Valkey put concurrent writes to a key in one order, which a plain SET in Annulus does not. \
         The chart's \"Annulus with Paxos\" does: it is SET with the option GET."
            .into(),
    ];
    let caveats = caveats(results);
    if !caveats.is_empty() {
        lines.push(format!("* {}", caveats.join(" ")));
    }
    Ok(FrontPage { text: lines.join("\n") + "\n", chart: chart(results, &rows) })
}

fn chart(results: &Results, rows: &[Row]) -> Chart {
    let panel = |title: &str, subtitle: &str, bar: fn(&Row) -> Bar| Panel {
        title: title.into(),
        subtitle: subtitle.into(),
        bars: rows.iter().map(bar).collect(),
    };
    let pause = |row: &Row| match row.longest_pause_s() {
        Some(pause) => Bar::new(pause, format!("{} s", seconds(pause))),
        None => Bar::absent(NO_FAILOVER),
    };
    let cpu = |row: &Row| Bar::new(row.full_cpu_us, format!("{} µs", absolute(row.full_cpu_us)));
    let tail = |row: &Row| match row.latencies_ms {
        [_, _, Some(p999)] => Bar::new(p999, format!("{} ms", absolute(p999))),
        [_, _, None] => Bar::absent(TOO_FEW_SAMPLES),
    };
    let colour = |store| match store {
        Store::Annulus | Store::AnnulusPaxos => OURS,
        Store::Etcd | Store::MongoDb | Store::ValkeyWait => PEER,
        Store::ValkeyCluster => PEER_DOING_LESS,
    };
    let peers = NEWEST_KNOWN.map(|(product, _)| results.machine.named_version(product));
    Chart {
        title: "Stores that reply when two of three disks have the write".into(),
        rows: rows.iter().map(|row| (row.store.name().into(), colour(row.store))).collect(),
        panels: vec![
            panel("Pause when a node dies", &format!("the longest of {} rounds", results.rounds), pause),
            panel("CPU time per write", "of all nodes, at full load", cpu),
            panel("p99.9 latency", &format!("at {RATE} writes a second"), tail),
        ],
        notes: vec![
            format!("Shorter is better. {CLUSTER_DOES_LESS}"),
            format!("{}. All nodes of a store share one CPU and one disk.", peers.join(", ")),
            "CPU time leaves out the kernel's own threads, which complete the disk writes.".into(),
        ],
    }
}

/// A pause, in no more digits than its measurement deserves.
fn seconds(pause: f64) -> String {
    if pause < 1.0 { format!("{pause:.2}") } else { format!("{pause:.1}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::quorum::SUITE;
    use crate::bench::results::{Run, example};

    /// Two rounds of made-up figures without a reason for doubt. The second round's pause is twice the first's.
    fn results() -> Results {
        let mut runs = Vec::new();
        for (store, pause_ms) in Store::ALL.into_iter().zip([20.0, 30.0, 700.0, 5_000.0, 0.0, 10_000.0]) {
            let mut add = |case: &str, round, values: &[(Metric, f64)]| {
                let values = values.iter().copied().collect();
                runs.push(Run { case: case.into(), contestant: store.name().into(), round, values, remarks: vec![] });
            };
            let load = |rate, cpu| {
                [(Metric::Throughput, rate), (Metric::CpuUs, cpu), (Metric::Errors, 0.0), (Metric::ClientShare, 0.5)]
            };
            for round in [1, 2] {
                add(FULL_LOAD, round, &load(9_000.0, 100.0));
                add(FIXED_RATE, round, &load(200.0, 500.0));
                if store.fails_over() {
                    add(NODE_DIES, round, &[(Metric::GapMs, pause_ms * f64::from(round))]);
                }
            }
            add(POOLED, 1, &[(Metric::P50Us, 1_000.0), (Metric::P99Us, 25_000.0)]);
        }
        example(SUITE, &["annulus 0.3.0", "etcd 3.10.0", "MongoDB 8.3.7", "Valkey 9.1.0"], runs)
    }

    fn set(results: &mut Results, case: &str, store: Store, metric: Metric, value: f64) {
        let is_wanted = |run: &&mut Run| run.case == case && run.contestant == store.name();
        results.tables[0].runs.iter_mut().find(is_wanted).unwrap().values.insert(metric, value);
    }

    #[test]
    fn the_tables_have_every_store_and_say_what_is_missing() {
        let text = details(&results()).unwrap();
        for line in [
            "| etcd | 9,000 | 100 | 500 | 1.00 | 25.0 | too few samples | 0 |",
            "| Annulus | 0.02 | 0.04 |",
            "| Valkey with WAIT | no failover | no failover |",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn the_front_page_gives_the_worst_round_and_the_figures_on_the_bars() {
        let FrontPage { text, chart } = front_page(&results()).unwrap();
        assert!(text.contains("(benches/quorum.svg)"), "{text}");
        assert!(text.contains("at most 0.04 s") && text.contains("1.4 s, and MongoDB for 10.0 s."), "{text}");
        let svg = chart.svg().unwrap();
        for label in ["0.04 s", "20.0 s", "100 µs", NO_FAILOVER, TOO_FEW_SAMPLES, "MongoDB 8.3.7", CLUSTER_DOES_LESS] {
            assert!(svg.contains(label), "{label}");
        }
    }

    #[test]
    fn old_versions_saturation_and_errors_are_named_on_both_pages() {
        let mut results = results();
        assert!(caveats(&results).is_empty());
        results.machine.versions[2] = "MongoDB 6.0.16".into();
        set(&mut results, FULL_LOAD, Store::Annulus, Metric::Errors, 3.0);
        set(&mut results, FIXED_RATE, Store::Etcd, Metric::CpuUs, 9_100.0);
        set(&mut results, FIXED_RATE, Store::MongoDb, Metric::Throughput, 100.0);
        set(&mut results, FULL_LOAD, Store::ValkeyCluster, Metric::ClientShare, 0.99);
        let wanted = [
            "MongoDB 6.0.16 is an old version: 8.3 had",
            "Annulus failed 3 of its writes",
            "etcd was close to saturation: 200 writes a second took 96 %",
            "MongoDB was saturated: it took only 150 of",
            "Valkey Cluster saturated the load generator",
        ];
        assert_eq!(caveats(&results).len(), wanted.len());
        for page in [details(&results).unwrap(), front_page(&results).unwrap().text] {
            assert!(wanted.iter().all(|caveat| page.contains(caveat)), "{page}");
        }
    }

    #[test]
    fn nothing_is_published_without_a_store_or_its_pause() {
        let mut without_etcd = results();
        without_etcd.tables[0].runs.retain(|run| run.contestant != "etcd");
        assert_eq!(details(&without_etcd), Err("etcd was not measured".into()));
        let mut without_pauses = results();
        without_pauses.tables[0].runs.retain(|run| run.case != NODE_DIES);
        assert!(front_page(&without_pauses).is_err());
    }
}
