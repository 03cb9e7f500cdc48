//! Section 6.3: how many versions a read of a shopping cart returns.

use serde::Deserialize;
use serde_json::Value;

use super::lab::TimingModel;
use super::latency::PAPER_SUCCESS_PERCENT;
use super::numbers::{grouped, max};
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

#[derive(Deserialize)]
struct CartRuns {
    model: TimingModel,
    updates: u64,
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
    /// Reads that returned 1, 2, 3, 4, and more versions.
    reads: [f64; 5],
    failed: u64,
    lost: u64,
}

impl CartRun {
    fn percents(&self) -> [f64; 5] {
        self.reads.map(|reads| 100.0 * reads / self.reads.iter().sum::<f64>())
    }

    fn name(&self) -> String {
        format!("{} robots, {}", self.robots, if self.has_faults { "with faults" } else { "no faults" })
    }

    fn row(&self) -> String {
        let percents = self.percents().map(|percent| if percent == 0.0 { "0".into() } else { format!("{percent:.4}") });
        format!("{} | {} | {} | {}", self.name(), percents.join(" | "), grouped(self.failed), self.lost)
    }

    fn compare(&self) -> Comparison {
        Comparison {
            subject: format!("reads that see one version, {}", self.name()),
            paper: format!("{} %", PAPER_PERCENT[0]),
            ours: format!("{:.3} %", self.percents()[0]),
            verdict: Verdict::no_worse_if(self.percents()[0] >= PAPER_PERCENT[0]),
        }
    }
}

fn render(results: &Value) -> Result<Section, String> {
    let runs: CartRuns = decode(results)?;
    let CartRuns { robot_carts, robot_per_second, fault_percent, cut_off, cases, .. } = &runs;
    let mut section = Section { comparisons: cases.iter().map(CartRun::compare).collect(), ..Section::default() };
    section.paragraph(&format!(
        "In the paper, {} % of a day's requests for shopping carts saw one version. It blames the rest on concurrent \
         writers, usually robots, rather than on failures. It does not say how many of either there were, and its shares \
         do not add up to 100 %.",
        PAPER_PERCENT[0]
    ));
    section.plot("versions", "reads that see several versions", plot::draw(&[chart(cases)], 1)?);
    let paper = format!("paper | {} | – | – | –", PAPER_PERCENT.map(|percent| percent.to_string()).join(" | "));
    section.table(
        "% of reads | 1 version | 2 | 3 | 4 | more | failed updates | lost items",
        std::iter::once(paper).chain(cases.iter().map(CartRun::row)),
    );
    section.paragraph(&format!(
        "Each row is {} updates on {} nodes behind a load balancer. An update reads a cart, unites its versions, adds an \
         item and writes with the context; it is not retried. Reads that find no cart are not counted. People make {} \
         updates a second on {} carts. Each robot makes {robot_per_second} a second, and the robots share {robot_carts} \
         carts. These assumed rates decide how often writers collide.",
        grouped(runs.updates),
        runs.model.nodes,
        grouped(runs.people_per_second),
        grouped(runs.carts),
    ));
    section.paragraph(&format!(
        "With faults, one node is down for {fault_percent} % of the run. For another {fault_percent} %, a network \
         partition cuts off {cut_off} nodes while clients use both sides. At the end, every acknowledged item must be in \
         its cart."
    ));
    let success = 100.0 - 100.0 * max(cases.iter().map(|case| case.failed as f64)) / runs.updates as f64;
    section.comparisons.push(Comparison {
        subject: "successful updates in the worst case".into(),
        paper: format!("{PAPER_SUCCESS_PERCENT} % of requests in two years"),
        ours: format!("{success:.3} %"),
        verdict: Verdict::no_worse_if(success >= PAPER_SUCCESS_PERCENT),
    });
    let lost: u64 = cases.iter().map(|case| case.lost).sum();
    section.comparisons.push(Comparison {
        subject: "acknowledged items lost".into(),
        paper: "0".into(),
        ours: grouped(lost),
        verdict: Verdict::no_worse_if(lost == 0),
    });
    section.violations.extend((lost > 0).then(|| format!("{lost} acknowledged items were lost")));
    Ok(section)
}

fn chart(cases: &[CartRun]) -> Chart {
    let side = |has_faults: bool| cases.iter().filter(move |case| case.has_faults == has_faults);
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
