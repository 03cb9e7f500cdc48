//! The resident memory and the disk space of each node over time, measured from outside.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::cluster::{Cluster, NODES};
use crate::paper::plot::{self, AMBER, BLUE, Chart, GREEN, GREY, Mark, RED, Scale, Series};

const INTERVAL: Duration = Duration::from_secs(5);
const MIB: f64 = (1 << 20) as f64;
/// A shorter steady state cannot show a level: caches still fill, and compaction has hardly begun.
pub(super) const STEADY_MIN: Duration = Duration::from_secs(8 * 60);
/// From the first to the second half of the steady state, a node's median may grow by this factor and by so many MiB.
const GROWTH_FACTOR_MAX: f64 = 1.1;
const GROWTH_MIB_MAX: f64 = 16.0;

/// One quantity in MiB, for each node. A node has no value while it is down.
struct Quantity {
    name: &'static str,
    nodes: [Vec<(Instant, f64)>; NODES],
}

pub(super) struct Usage {
    began: Instant,
    quantities: [Quantity; 2],
}

pub(super) struct Sampler {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Usage>,
}

impl Sampler {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let (stop, stopped) = mpsc::channel();
        let (state, data) = (cluster.directory.join("dev.json"), [0, 1, 2, 3, 4].map(|node| cluster.data(node)));
        let thread = std::thread::spawn(move || {
            let began = Instant::now();
            let [mut memory, mut disk] =
                ["resident memory", "disk"].map(|name| Quantity { name, nodes: Default::default() });
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                for (node, data) in data.iter().enumerate() {
                    let Some(bytes) = resident_bytes(&state, node) else { continue };
                    memory.nodes[node].push((Instant::now(), bytes as f64 / MIB));
                    disk.nodes[node].push((Instant::now(), allocated_bytes(data) as f64 / MIB));
                }
            }
            Usage { began, quantities: [memory, disk] }
        });
        Self { stop, thread }
    }

    pub(super) fn stop(self) -> Usage {
        drop(self.stop);
        self.thread.join().expect("sampling does not panic")
    }
}

/// `state` is the file in which `annulus dev` names its processes.
fn resident_bytes(state: &Path, node: usize) -> Option<u64> {
    let state: Value = serde_json::from_slice(&std::fs::read(state).ok()?).ok()?;
    let status = std::fs::read_to_string(format!("/proc/{}/status", state["nodes"][node]["process"]["id"].as_u64()?));
    let kib: u64 = status.ok()?.split_once("VmRSS:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}

/// A file that the node removes meanwhile counts as empty.
fn allocated_bytes(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocated_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(bytes).sum()
}

/// The medians of the first and the second half of a time span; `None` if it is too short to judge.
fn halves(samples: &[(Instant, f64)], (from, to): (Instant, Instant)) -> Option<[f64; 2]> {
    let median = |from: Instant, to: Instant| {
        let mut values: Vec<f64> = samples.iter().filter(|(at, _)| (from..to).contains(at)).map(|it| it.1).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    };
    let middle = from + (to - from) / 2;
    (to - from >= STEADY_MIN).then_some([median(from, middle)?, median(middle, to)?])
}

impl Usage {
    pub(super) fn table(&self, steady: Option<(Instant, Instant)>) -> String {
        let mut text = format!("{:<26}{:>9}  the two halves of the steady state\n", "MiB", "peak");
        for Quantity { name, nodes } in &self.quantities {
            for (node, samples) in nodes.iter().enumerate() {
                let peak = samples.iter().map(|sample| sample.1).fold(0.0, f64::max);
                let halves = steady.and_then(|steady| halves(samples, steady));
                let halves = halves.map_or("not judged".into(), |[first, second]| format!("{first:.0}, {second:.0}"));
                text += &format!("{:<26}{peak:>9.0}  {halves}\n", format!("{name} of node {node}"));
            }
        }
        text
    }

    /// Fails if a node's memory or disk still grows in the steady state, or was not measured for long enough.
    pub(super) fn check(&self, steady: Option<(Instant, Instant)>) -> Result<(), String> {
        let Some(steady) = steady else { return Ok(()) };
        for Quantity { name, nodes } in &self.quantities {
            for (node, samples) in nodes.iter().enumerate() {
                let [first, second] =
                    halves(samples, steady).ok_or(format!("the {name} of node {node} has too few samples"))?;
                if second > first * GROWTH_FACTOR_MAX + GROWTH_MIB_MAX {
                    return Err(format!("the {name} of node {node} grows from {first:.0} to {second:.0} MiB"));
                }
            }
        }
        Ok(())
    }

    pub(super) fn plot(&self) -> Result<String, String> {
        let chart = |quantity: &Quantity| {
            let lines = quantity.nodes.iter().zip([BLUE, RED, GREEN, AMBER, GREY]).enumerate();
            let series = lines.map(|(node, (samples, colour))| {
                let points = samples.iter().map(|(at, mib)| ((*at - self.began).as_secs_f64() / 60.0, *mib));
                Series::new(&format!("node {node}"), colour, Mark::Curve, points)
            });
            let title = format!("{}, MiB", quantity.name);
            Chart {
                title,
                x_title: "minutes",
                x: Scale::Linear,
                y: Scale::Linear,
                series: series.collect(),
                height: 340,
            }
        };
        plot::draw(&self.quantities.each_ref().map(chart), 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(minutes: u32, mib_at: impl Fn(u32) -> u32) -> Result<(), String> {
        let began = Instant::now();
        let at = |minute: u32| began + minute * Duration::from_secs(60);
        let samples: Vec<_> = (0..minutes).map(|minute| (at(minute), f64::from(mib_at(minute)))).collect();
        let quantity = |name| Quantity { name, nodes: std::array::from_fn(|_| samples.clone()) };
        Usage { began, quantities: ["memory", "disk"].map(quantity) }.check(Some((began, at(minutes))))
    }

    #[test]
    fn a_leak_fails_and_a_sawtooth_does_not() {
        assert_eq!(check(12, |minute| 200 + 10 * minute), Err("the memory of node 0 grows from 230 to 290 MiB".into()));
        assert_eq!(check(12, |minute| 200 + 50 * (minute % 3)), Ok(()));
        assert_eq!(check(7, |_| 200), Err("the memory of node 0 has too few samples".into()));
    }
}
