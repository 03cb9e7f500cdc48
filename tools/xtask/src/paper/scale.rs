//! Section 6.6: the cost of full membership as the cluster grows, from `sim --scale`.

use serde::Deserialize;
use serde_json::Value;

use super::lab::Lab;
use super::numbers::{grouped, short};
use super::page::{Comparison, Section, Verdict};
use super::plot::{self, BLUE, Chart, GREEN, RED, Scale, Series};
use super::{Method, Panel, decode};

pub(super) const PANEL: Panel =
    Panel { name: "scale", source: "Section 6.6", title: "Scale", method: Method::Simulated, run, render };

#[derive(Deserialize)]
struct ScaleReport {
    loss_per_million: f64,
    sizes: Vec<u64>,
    is_stable: bool,
    charts: Vec<Quantity>,
}

#[derive(Deserialize)]
struct Quantity {
    title: String,
    curves: Vec<Curve>,
}

#[derive(Deserialize)]
struct Curve {
    name: String,
    points: Vec<(f64, f64)>,
}

impl Quantity {
    fn chart(&self, sizes: &[String]) -> Chart {
        let bars = |(curve, colour): (&Curve, _)| {
            Series::bars(&curve.name, colour, short, curve.points.iter().map(|point| point.1))
        };
        let series = self.curves.iter().zip([BLUE, RED, GREEN]).map(bars).collect();
        Chart {
            title: self.title.clone(),
            x_title: "",
            x: Scale::Categories(sizes.into()),
            y: Scale::Linear,
            series,
            height: 240,
        }
    }

    fn row(&self, sizes: usize) -> String {
        let cell = |of: &dyn Fn(&Curve) -> String| Vec::from_iter(self.curves.iter().map(of)).join(" / ");
        let values =
            (0..sizes).map(|size| cell(&|curve| curve.points.get(size).map_or("–".into(), |point| short(point.1))));
        format!("{}: {} | {}", self.title, cell(&|curve| curve.name.clone()), Vec::from_iter(values).join(" | "))
    }
}

fn run(lab: &Lab) -> Result<Value, String> {
    // The paper's size and one round, because the simulation's time grows with the square of the size.
    let sizes = if lab.is_quick { "10,30,100" } else { "10,50,200" };
    lab.simulate(&["--scale", "--json", "--rounds", "1", "--sizes", sizes])
}

fn render(results: &Value) -> Result<Section, String> {
    let ScaleReport { loss_per_million, sizes, is_stable, charts } = decode(results)?;
    let sizes: Vec<String> = sizes.iter().map(|size| format!("{} nodes", grouped(*size))).collect();
    let mut section = Section::default();
    section.paragraph(&format!(
        "The paper says that gossiping the full routing table works well for a couple of hundred nodes, and gives no \
         measurement. Here the production failure detector and gossip run without data, and {} % of the datagrams are \
         lost. Their timing [grows with the logarithm](../src/crates/cluster/README.md#liveness-at-scale) of the \
         cluster size. Membership counts as stable if it always converges and no reachable node is declared dead.",
        loss_per_million / 1e4
    ));
    let svg = plot::draw(&Vec::from_iter(charts.iter().map(|quantity| quantity.chart(&sizes))), 2)?;
    section.plot("scale", "the control plane as the cluster grows", svg);
    section.table(&format!("one run | {}", sizes.join(" | ")), charts.iter().map(|quantity| quantity.row(sizes.len())));
    section.comparisons.push(Comparison {
        subject: format!("membership with up to {}", sizes.last().ok_or("no size was simulated")?),
        paper: "no figure".into(),
        ours: if is_stable { "stable" } else { "unstable" }.into(),
        verdict: Verdict::met_if(is_stable),
    });
    section.violations.extend((!is_stable).then(|| "membership is unstable; see `sim --scale`".into()));
    Ok(section)
}
