//! Section 6.3: how many versions a read of a shopping cart returns, and how many updates fail.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::latency::PAPER_SUCCESS_PERCENT;
use super::numbers::grouped;
use super::page::{Comparison, Section, Verdict};
use super::plot::{self, BLUE, Chart, RED, Scale, Series};
use super::{Method, Panel, decode};

pub(super) const PANEL: Panel = Panel {
    name: "versions",
    source: "Section 6.3",
    title: "Divergent versions",
    method: Method::Simulated,
    run: |lab| lab.experiment("versions"),
    render,
};

/// The paper's requests that saw 1, 2, 3 and 4 versions.
const PAPER_PERCENT: [f64; 4] = [99.94, 0.00057, 0.00047, 0.00009];
/// Our target with `preset cart`: 99.999 % of the updates succeed.
const FAILED_ONE_IN: u64 = 100_000;

#[derive(Deserialize)]
struct CartRuns {
    nodes: u64,
    link_us: u64,
    policy: String,
    carts: u64,
    robot_carts: u64,
    people_per_second: u64,
    robot_per_second: u64,
    fault_percent: u64,
    cut_off: u64,
    cases: Vec<CartRun>,
}

#[derive(Deserialize)]
struct CartRun {
    robots: u64,
    has_faults: bool,
    has_preset: bool,
    /// An update is one SADD, and reads nothing.
    store_merges: bool,
    updates: u64,
    /// Reads that returned 1, 2, 3, 4, and more versions.
    reads: [f64; 5],
    failed: u64,
    errors: BTreeMap<String, u64>,
    lost: u64,
}

impl CartRun {
    fn percents(&self) -> [f64; 5] {
        self.reads.map(|reads| 100.0 * reads / self.reads.iter().sum::<f64>())
    }

    fn name(&self) -> String {
        let policy = if self.has_preset { "`preset cart`" } else { "default policy" };
        let command = if self.store_merges { " with SADD" } else { "" };
        let faults = if self.has_faults { "with faults" } else { "no faults" };
        format!("{policy}{command}, {} robots, {faults}", self.robots)
    }

    fn versions_row(&self) -> String {
        let percents = self.percents().map(|percent| if percent == 0.0 { "0".into() } else { format!("{percent:.4}") });
        format!("{} | {}", self.name(), percents.join(" | "))
    }

    fn updates_row(&self) -> String {
        let errors: Vec<String> =
            self.errors.iter().map(|(error, count)| format!("{} {error}", grouped(*count))).collect();
        let failed = if errors.is_empty() { "0".into() } else { errors.join(", ") };
        format!("{} | {} | {failed} | {}", self.name(), grouped(self.updates), self.lost)
    }

    fn compare_versions(&self) -> Comparison {
        Comparison {
            subject: format!("reads that see one version, {}", self.name()),
            paper: format!("{} %", PAPER_PERCENT[0]),
            ours: format!("{:.3} %", self.percents()[0]),
            verdict: Verdict::NotComparable,
        }
    }

    fn compare_success(&self) -> Comparison {
        let percent = |failed: u64, of: u64| 100.0 - 100.0 * failed as f64 / of as f64;
        let mut comparison = Comparison {
            subject: format!("successful updates, {}", self.name()),
            paper: format!("{PAPER_SUCCESS_PERCENT} % of requests in two years"),
            ours: format!("{:.4} %", percent(self.failed, self.updates)),
            verdict: Verdict::NotComparable,
        };
        if self.has_preset {
            comparison.ours += &format!(" (target {:.3})", percent(1, FAILED_ONE_IN));
            comparison.verdict = Verdict::met_if(self.failed * FAILED_ONE_IN <= self.updates);
        }
        comparison
    }
}

fn render(results: &Value) -> Result<Section, String> {
    let runs: CartRuns = decode(results)?;
    let CartRuns { nodes, link_us, policy, robot_carts, robot_per_second, fault_percent, cut_off, cases, .. } = &runs;
    let with_reads = || cases.iter().filter(|case| !case.store_merges);
    let mut section = Section::default();
    section.comparisons.extend(with_reads().map(CartRun::compare_versions));
    section.comparisons.extend(cases.iter().filter(|case| case.has_faults).map(CartRun::compare_success));
    section.paragraph(&format!(
        "In the paper, {} % of a day's requests for shopping carts saw one version. It blames the rest on concurrent \
         writers, usually robots, rather than on failures. It does not say how many of either there were, and its shares \
         do not add up to 100 %.",
        PAPER_PERCENT[0]
    ));
    section.plot("versions", "reads that see several versions", plot::draw(&[chart(cases)], 1)?);
    let paper = format!("paper | {} | –", PAPER_PERCENT.map(|percent| percent.to_string()).join(" | "));
    section.table(
        "% of reads | 1 version | 2 | 3 | 4 | more",
        std::iter::once(paper).chain(with_reads().map(CartRun::versions_row)),
    );
    section.table("updates | sent | failed | lost items", cases.iter().map(CartRun::updates_row));
    section.paragraph(&format!(
        "Each row runs {nodes} [whole nodes](../tests/README.md#whole-nodes) with the production failure detection and \
         timeouts, about {link_us} µs apart. The carts' keyspace has `{policy}`, except in the row for the default policy. \
         A load balancer sends each update to any running node, and no client retries."
    ));
    section.paragraph(&format!(
        "As in the paper, an update reads a cart, unites its versions, adds an item and writes with the context \
         (`DYN.PUT … REPEATABLE yes`). In one row it is a single SADD instead, and the store merges. Reads that find no \
         cart are not counted. People make {} updates a second on {} carts. Each robot makes {robot_per_second} a second, \
         and the robots share {robot_carts} carts. These assumed rates decide how often writers collide.",
        grouped(runs.people_per_second),
        grouped(runs.carts),
    ));
    section.paragraph(&format!(
        "With faults, one node is down for {fault_percent} % of the run. For another {fault_percent} %, a network \
         partition cuts off {cut_off} nodes while clients use both sides. At the end, every acknowledged item must be in \
         its cart. An update fails as *disconnected* if its own node is killed."
    ));
    let lost: u64 = cases.iter().map(|case| case.lost).sum();
    section.comparisons.push(Comparison {
        subject: "acknowledged items lost".into(),
        paper: "0".into(),
        ours: grouped(lost),
        verdict: Verdict::met_if(lost == 0),
    });
    section.violations.extend((lost > 0).then(|| format!("{lost} acknowledged items were lost")));
    Ok(section)
}

fn chart(cases: &[CartRun]) -> Chart {
    let plotted = || cases.iter().filter(|case| case.has_preset && !case.store_merges);
    let side = |has_faults: bool| plotted().filter(move |case| case.has_faults == has_faults);
    let bars = |name, colour, has_faults| {
        Series::bars(
            name,
            colour,
            |percent| format!("{percent:.3}"),
            side(has_faults).map(|case| 100.0 - case.percents()[0]),
        )
    };
    let paper = Series::level("paper", 100.0 - PAPER_PERCENT[0], -0.5..side(false).count() as f64 - 0.5);
    Chart {
        title: "Reads that see several versions, % (simulated)".into(),
        x_title: "",
        x: Scale::Categories(side(false).map(|case| format!("{} robots", case.robots)).collect()),
        y: Scale::Log,
        series: vec![paper, bars("no faults", BLUE, false), bars("with faults", RED, true)],
        height: 320,
    }
}
