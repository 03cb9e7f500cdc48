//! Figures 7 and 8: how evenly partitions are placed, and how little data moves. `cargo xtask placement` prints this panel.
//!
//! The paper's section 6.2 compares strategies by load-balancing efficiency (mean load over the load of the busiest
//! node) at S = 30 nodes and N = 3 replicas, against the size of the ring metadata on each node. Its three strategies
//! are computed beside ours from the same definitions; `strategies` says what is counted.
//!
//! Invariant: every placement guarantee is checked here, and the task fails if one does not hold. Only the times differ
//! between two runs.

mod changes;
mod ours;
mod rings;
mod strategies;

use std::ops::Range;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::numbers::{grouped, mean, min, short};
use super::page::{Comparison, Section, Verdict};
use super::plot::{self, AMBER, BLUE, Chart, GREEN, Mark, RED, Scale, Series};
use super::{Method, Panel, decode, encode};
use changes::Changes;
use strategies::{Layout, Point, Strategy};

pub(super) const PANEL: Panel = Panel {
    name: "placement",
    source: "Figures 7 and 8",
    title: "Placement",
    method: Method::Computed,
    run: |lab| {
        let clusters = if lab.is_quick { 2 } else { CLUSTERS };
        encode(&Placements::compute(u64::from(lab.seed - 1) * clusters..u64::from(lab.seed) * clusters))
    },
    render,
};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Draws the paper's Figure 8 into this file, as SVG
    #[arg(long, value_name = "FILE")]
    figure: Option<PathBuf>,
    /// Clusters, or draws of tokens, that each figure is the mean of
    #[arg(long, default_value_t = CLUSTERS, value_parser = clap::value_parser!(u64).range(1..=1000))]
    seeds: u64,
}

const CLUSTERS: u64 = 20;
/// Nodes and replicas in the paper's figure.
const NODES: u64 = 30;
const COPIES: u8 = 3;
/// The tokens of each node in Figure 7.
const RING_TOKENS: u64 = 4;
const GROWTH_PARTITIONS: u16 = 4096;
/// The guarantees.
const EFFICIENCY_MIN: f64 = 0.95;
const MOVES_MAX: f64 = 1.3;

/// The paper's strategies, then ours.
const NAMES: [(&str, &str); 4] = [
    ("Strategy 1", "random tokens, cut at tokens"),
    ("Strategy 2", "random tokens, equal partitions"),
    ("Strategy 3", "one token per equal partition"),
    ("Annulus", "rendezvous hashing, no tokens"),
];

#[derive(Serialize, Deserialize)]
struct Placements {
    clusters: u64,
    /// In the order of [`NAMES`], as are the curves.
    rings: [Layout; 4],
    curves: [Vec<Point>; 4],
    /// Ours, by the number of nodes.
    growth: Vec<(u64, Point)>,
    /// In the order of [`changes::CASES`].
    changes: Vec<Changes>,
}

/// Prints the panel's tables and the time to make a ring.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let placements = Placements::compute(0..arguments.seeds);
    let mut section = Section::default();
    placements.add_tables(&mut section);
    print!("{}", section.body);
    times();
    if let Some(path) = &arguments.figure {
        super::write(path, &placements.efficiency_plot()?)?;
    }
    if section.violations.is_empty() { Ok(()) } else { Err(section.violations.join("; ")) }
}

fn render(results: &Value) -> Result<Section, String> {
    let placements: Placements = decode(results)?;
    let mut section = Section::default();
    section.paragraph(&format!(
        "The paper compares three strategies by their efficiency: the mean load over the load of the busiest node. It \
         finds Strategy 3 best and Strategy 2 worst. Here they are computed from the paper's definitions, beside the \
         production ring. The rings show {} nodes, one colour each. Dots are tokens, and the bands are a partition's \
         replicas, the first outermost.",
        rings::COLOURS.len()
    ));
    section.plot("rings", "the rings of four placement strategies", rings::draw(&placements.rings, &NAMES)?);
    section.plot("placement", "efficiency against the size of the metadata", placements.efficiency_plot()?);
    placements.add_tables(&mut section);
    Ok(section)
}

impl Placements {
    fn compute(seeds: Range<u64>) -> Placements {
        let few = rings::COLOURS.len() as u64;
        let [first, second, third] = Strategy::ALL.map(|strategy| strategy.layout(few, RING_TOKENS, seeds.start));
        let rings = [first, second, third, ours::layout(few, (few * RING_TOKENS) as u16, seeds.start)];
        let curve = |strategy| {
            (0..=10).map(|power| strategies::efficiency(strategy, NODES, 1 << power, seeds.clone())).collect()
        };
        let grown = |nodes| (nodes, ours::efficiency(nodes, 3, GROWTH_PARTITIONS, COPIES, seeds.clone()));
        let changed = |(partitions, nodes, zones, weights, _)| {
            Changes::measure(partitions, nodes, zones, weights, COPIES, seeds.clone())
        };
        std::thread::scope(|scope| {
            let changes = scope.spawn(|| changes::CASES.map(changed).into());
            let [first, second, third] = Strategy::ALL.map(curve);
            let own = (8..=14).map(|power| ours::efficiency(NODES, 1, 1 << power, COPIES, seeds.clone())).collect();
            Placements {
                clusters: seeds.end - seeds.start,
                rings,
                curves: [first, second, third, own],
                growth: [3, 6, 12, 30, 60, 120, 300].map(grown).into(),
                changes: changes.join().expect("placement does not panic"),
            }
        })
    }

    fn efficiency_plot(&self) -> Result<String, String> {
        let curves = self.curves.iter().zip(NAMES).zip([RED, AMBER, GREEN, BLUE]);
        let series = curves.map(|((points, (name, _)), colour)| {
            Series::new(name, colour, Mark::Line, points.iter().map(|point| (point.units, point.mean)))
        });
        let chart = Chart {
            title: format!("Efficiency with {NODES} nodes and {COPIES} replicas (simulated)"),
            x_title: "metadata on each node, in units",
            x: Scale::Log,
            y: Scale::Linear,
            series: series.collect(),
            height: 420,
        };
        plot::draw(&[chart], 1)
    }

    fn add_tables(&self, section: &mut Section) {
        self.add_balance(section);
        self.add_growth(section);
        self.add_moves(section);
    }

    fn add_balance(&self, section: &mut Section) {
        section.paragraph(&format!(
            "Each figure is the mean or the worst of {} clusters. A unit of metadata is a token, the position of a \
             partition, or 8 bytes of our membership map. T is the number of tokens of a node, and Q the number of \
             partitions. Our map does not grow with Q, so our points stand above each other; the summary takes \
             the lowest. Strategy 3 is perfectly even with one partition a node, but \
             then no node can join.",
            self.clusters
        ));
        let rows = self.curves.iter().zip(NAMES).map(|(points, (name, _))| {
            match points.iter().rev().take_while(|point| point.mean >= EFFICIENCY_MIN).last() {
                Some(Point { parameter, units, mean, worst }) => {
                    format!("{name} | {parameter} | {} | {mean:.3} | {worst:.3}", short(*units))
                }
                None => format!("{name} | not reached | – | – | –"),
            }
        });
        section.table(&format!("efficiency of {EFFICIENCY_MIN}, {NODES} nodes | from | units | mean | worst"), rows);
        let [.., best, own] = &self.curves;
        for point in own.iter().filter(|point| point.worst < EFFICIENCY_MIN) {
            section.violations.push(format!("{}, {NODES} nodes: efficiency {:.3}", point.parameter, point.worst));
        }
        // Our lowest point, against the paper's first that has at least as much metadata, and against its last.
        let (units, ours) = (mean(own.iter().map(|point| point.units)), min(own.iter().map(|point| point.mean)));
        for (metadata, paper) in
            [("similar", best.iter().find(|point| point.units >= units)), ("the most", best.last())]
        {
            section.comparisons.extend(paper.map(|paper| Comparison {
                subject: format!("efficiency, beside Strategy 3 recomputed with {metadata} metadata"),
                paper: format!("{:.3} with {} units", paper.mean, short(paper.units)),
                ours: format!("{ours:.3} with {} units", short(units)),
                verdict: Verdict::no_worse_if(ours >= paper.mean),
            }));
        }
    }

    fn add_growth(&self, section: &mut Section) {
        section.paragraph(&format!("Our map grows with the nodes. With Q = {GROWTH_PARTITIONS} and three zones:"));
        let rows = self.growth.iter().map(|(nodes, Point { units, mean, worst, .. })| {
            format!("{nodes} | {} | {:.0} | {mean:.3} | {worst:.3}", short(units * 8.0), units * 8.0 / *nodes as f64)
        });
        section.table("nodes | bytes of the map | per node | mean efficiency | worst", rows);
        for (nodes, point) in self.growth.iter().filter(|(_, point)| point.worst < EFFICIENCY_MIN) {
            section.violations.push(format!("{}, {nodes} nodes: efficiency {:.3}", point.parameter, point.worst));
        }
    }

    fn add_moves(&self, section: &mut Section) {
        section.paragraph(
            "When a node joins or leaves, ideally just its fair share of the data moves. The table gives the data that \
             moves as a multiple of that share. The command fails if a multiple exceeds its bound, or if the replicas of \
             a partition span fewer zones than they could.",
        );
        let mut rows = Vec::new();
        for ((partitions, nodes, zones, weights, is_bounded), changes) in changes::CASES.iter().zip(&self.changes) {
            let Changes { join, leave, load, violations } = changes;
            let [joins, leaves] = [join, leave].map(|ratio| format!("{:.2} / {:.2}", ratio.mean, ratio.worst));
            let bound = if *is_bounded { MOVES_MAX.to_string() } else { "–".into() };
            let (partitions, weights) = (grouped((*partitions).into()), weights.name());
            rows.push(format!(
                "{nodes} | {partitions} | {zones} | {weights} | {joins} | {leaves} | {bound} | {load:.3}"
            ));
            let case = format!("{partitions} partitions, {nodes} nodes, {zones} zones");
            if *violations > 0 {
                section.violations.push(format!("{case}: {violations} partitions in too few zones"));
            }
            if *is_bounded && join.worst.max(leave.worst) > MOVES_MAX {
                section.violations.push(format!("{case}: {:.2} times the ideal moves", join.worst.max(leave.worst)));
            }
        }
        section
            .table("nodes | Q | zones | weights | join, mean / worst | leave | bound | highest load over fair", rows);
    }
}

fn times() {
    if cfg!(debug_assertions) {
        println!("\nHow long a ring takes is measured in a release build: cargo run --release -p xtask -- placement");
        return;
    }
    println!("\nTime to make a ring:\n\n| Q | S | zones | ms |\n|--:|--:|--:|--:|");
    for (partitions, nodes, zones) in [
        (1024, 3, 1),
        (1024, 30, 3),
        (4096, 100, 3),
        (4096, 1000, 1),
        (4096, 1000, 10),
        (4096, 1000, 1000),
        (16_384, 1000, 10),
    ] {
        let members = ours::members(1, nodes, zones, |_| 100);
        let started = std::time::Instant::now();
        let ring = ours::ring(&members, partitions, COPIES);
        let took = started.elapsed().as_secs_f64() * 1e3;
        assert_eq!(ring.copies(), usize::from(COPIES));
        println!("| {partitions} | {nodes} | {zones} | {took:.1} |");
    }
}
