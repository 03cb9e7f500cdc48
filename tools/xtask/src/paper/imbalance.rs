//! Figure 6: the share of nodes whose load is far from the mean, over a day.

use serde::Deserialize;
use serde_json::Value;

use super::lab::TimingModel;
use super::numbers::{grouped, max, mean, short};
use super::page::{Comparison, Section, Verdict};
use super::plot::{self, BLUE, Chart, GREY, Mark, RED, Scale, Series};
use super::{Method, Panel, decode};

pub(super) const PANEL: Panel = Panel {
    name: "imbalance",
    source: "Figure 6",
    title: "Load imbalance",
    method: Method::Simulated,
    run: |lab| lab.experiment("imbalance"),
    render,
};

/// A node is out of balance from this deviation on.
const THRESHOLD_PERCENT: f64 = 15.0;
/// The paper's nodes out of balance, at low and at high load.
const PAPER_PERCENT: [f64; 2] = [20.0, 10.0];
/// The bounds of low and of high load, as shares of the peak.
const LOW_LOAD: f64 = 0.25;
const HIGH_LOAD: f64 = 0.85;

#[derive(Deserialize)]
struct Day {
    model: TimingModel,
    requests: u64,
    peak_keys: f64,
    zipf_exponent: f64,
    windows: Vec<NodeLoads>,
}

/// The requests that each node received in one window, by the clients' route.
#[derive(Deserialize)]
struct NodeLoads {
    load: f64,
    balancer: Vec<f64>,
    cluster_client: Vec<f64>,
}

pub(super) fn percent_out_of_balance(loads: &[f64]) -> f64 {
    let average = mean(loads.iter().copied());
    let is_out = |load: &&f64| (**load - average).abs() * 100.0 >= THRESHOLD_PERCENT * average;
    100.0 * loads.iter().filter(is_out).count() as f64 / loads.len() as f64
}

fn render(results: &Value) -> Result<Section, String> {
    let Day { model, requests, peak_keys, zipf_exponent, windows } = decode(results)?;
    let [paper_low, paper_high] = PAPER_PERCENT;
    let mut section = Section::default();
    section.paragraph(&format!(
        "A node is out of balance if the number of requests that it receives is {THRESHOLD_PERCENT} % or more from the \
         mean. The paper finds up to {paper_low} % of the nodes out of balance at low load, and close to {paper_high} % at \
         high load, when more keys are popular."
    ));
    let hours = || (0..windows.len()).map(|window| 24.0 * window as f64 / windows.len() as f64);
    let mut route = |name: &str, colour, of: fn(&NodeLoads) -> &[f64]| {
        let percent = |window| percent_out_of_balance(of(window));
        let low = mean(windows.iter().filter(|window| window.load <= LOW_LOAD).map(percent));
        let high = mean(windows.iter().filter(|window| window.load >= HIGH_LOAD).map(percent));
        section.comparisons.push(Comparison {
            subject: format!("nodes out of balance at low / high load, {name}"),
            paper: format!("{paper_low} / {paper_high} %"),
            ours: format!("{low:.1} / {high:.1} %"),
            verdict: Verdict::NotComparable,
        });
        Series::new(name, colour, Mark::Line, hours().zip(windows.iter().map(percent)))
    };
    let series = vec![
        Series::level("the paper at low and at high load", paper_low, 0.0..max(hours())),
        Series::level("", paper_high, 0.0..max(hours())),
        route("load balancer", BLUE, |window| &window.balancer),
        route("cluster client", RED, |window| &window.cluster_client),
    ];
    let load = Series::new("", GREY, Mark::Line, hours().zip(windows.iter().map(|window| window.load * 100.0)));
    let chart = |title: &str, x_title, series, height| Chart {
        title: title.into(),
        x_title,
        x: Scale::Linear,
        y: Scale::Linear,
        series,
        height,
    };
    let charts = [
        chart("Nodes out of balance, % (simulated)", "", series, 320),
        chart("Load, % of the peak", "hours", vec![load], 180),
    ];
    section.plot("imbalance", "nodes out of balance and load over a day", plot::draw(&charts, 1)?);
    section.paragraph(&format!(
        "Each of the {} windows sends {} requests to {} nodes, half of them writes. A node's load is the requests from \
         clients and from other nodes. Low load is the mean of the windows up to {:.0} % of the peak, and high load of \
         those from {:.0} %.",
        windows.len(),
        grouped(requests),
        model.nodes,
        LOW_LOAD * 100.0,
        HIGH_LOAD * 100.0,
    ));
    section.paragraph(&format!(
        "The result depends on the popularity of keys, which the paper does not give. Here it follows Zipf's law with \
         exponent {zipf_exponent}, over a number of keys that grows with the load to {}. A load balancer adds the same \
         forwarding work to every node, which evens the counts.",
        short(peak_keys),
    ));
    Ok(section)
}
