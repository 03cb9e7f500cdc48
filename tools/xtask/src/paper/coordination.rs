//! Table 2: latency with server-driven and with client-driven coordination.

use serde::Deserialize;
use serde_json::Value;

use super::lab::TimingModel;
use super::numbers::{grouped, short};
use super::page::{Comparison, Section, Verdict};
use super::plot::{self, BLUE, Chart, GREY, Scale, Series};
use super::{Method, Panel, decode};

pub(super) const PANEL: Panel = Panel {
    name: "coordination",
    source: "Table 2",
    title: "Client-driven coordination",
    method: Method::Simulated,
    run: |lab| lab.experiment("coordination"),
    render,
};

const COLUMNS: [&str; 4] = ["read p99.9", "write p99.9", "read mean", "write mean"];
const PAPER_SERVER_MS: [f64; 4] = [68.9, 68.5, 3.9, 4.02];
const PAPER_CLIENT_MS: [f64; 4] = [30.4, 30.4, 1.55, 1.9];

#[derive(Deserialize)]
struct Routes {
    model: TimingModel,
    requests: u64,
    per_second: f64,
    balancer: RouteLatency,
    cluster_client: RouteLatency,
}

#[derive(Deserialize)]
struct RouteLatency {
    read: LatencySummary,
    write: LatencySummary,
}

#[derive(Deserialize)]
struct LatencySummary {
    mean_ms: f64,
    p999_ms: f64,
}

impl RouteLatency {
    fn columns(&self) -> [f64; 4] {
        [self.read.p999_ms, self.write.p999_ms, self.read.mean_ms, self.write.mean_ms]
    }
}

fn render(results: &Value) -> Result<Section, String> {
    let Routes { model, requests, per_second, balancer, cluster_client } = decode(results)?;
    let factors = |server: [f64; 4], client: [f64; 4]| [0, 1, 2, 3].map(|column| server[column] / client[column]);
    let paper = factors(PAPER_SERVER_MS, PAPER_CLIENT_MS);
    let ours = factors(balancer.columns(), cluster_client.columns());
    let compare = |statistic: &str, read: usize, write: usize| Comparison {
        subject: format!("factor by which the client's routing lowers the {statistic}, reads / writes"),
        paper: format!("{:.2} / {:.2}", paper[read], paper[write]),
        ours: format!("{:.2} / {:.2}", ours[read], ours[write]),
        verdict: Verdict::NotComparable,
    };
    let mut section =
        Section { comparisons: vec![compare("p99.9", 0, 1), compare("mean", 2, 3)], ..Section::default() };
    section.paragraph(
        "A client that knows the ring saves the load balancer, and the hop from an arbitrary node to a replica. Dynamo's \
         client library can also coordinate the request itself. A Redis Cluster client cannot, so here a replica still \
         coordinates, which takes one more round trip.",
    );
    let chart = Chart {
        title: "Factor by which a client that knows the ring lowers latency".into(),
        x_title: "",
        x: Scale::Categories(COLUMNS.map(String::from).into()),
        y: Scale::Linear,
        series: vec![Series::bars("paper", GREY, short, paper), Series::bars("Annulus (simulated)", BLUE, short, ours)],
        height: 300,
    };
    section.plot("coordination", "the gain of client-driven coordination", plot::draw(&[chart], 1)?);
    let rows = [
        ("paper, server-driven", PAPER_SERVER_MS),
        ("paper, client-driven", PAPER_CLIENT_MS),
        ("Annulus, load balancer", balancer.columns()),
        ("Annulus, cluster client", cluster_client.columns()),
    ];
    let rows = rows.map(|(name, values)| format!("{name} | {}", values.map(short).join(" | ")));
    section.table(&format!("ms | {}", COLUMNS.join(" | ")), rows);
    let TimingModel { nodes, link_us, link_sigma, commit_us, commit_sigma, iteration_us, event_us } = model;
    section.paragraph(&format!(
        "Each route sends {} requests to {nodes} nodes, {} a second, half of them writes. Our milliseconds follow from \
         assumed delays, so only the factors are listed. A link takes a median of {link_us} µs each way and a group \
         commit {commit_us} µs, both log-normal (σ = {link_sigma} and {commit_sigma}). A core takes {iteration_us} µs for \
         an event-loop iteration and {event_us} µs for each event in it. The load balancer adds a link, but no delay of \
         its own.",
        grouped(requests),
        short(per_second),
    ));
    Ok(section)
}
