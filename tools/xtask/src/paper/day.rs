//! A compressed day of open-loop load on three server processes, for Figures 4 and 5.
//!
//! The rate follows a cosine in steps. Each step is a window, and one run of the load generator.

use std::f64::consts::TAU;

use serde::{Deserialize, Serialize};

use super::lab::Lab;
use super::numbers::{grouped, max, min, short};
use super::page::Section;
use super::plot::{Chart, GREY, Mark, Scale, Series};
use crate::bench::figures;
use crate::bench::load::{self, Latency, Length, Load, Paced, Report};
use crate::bench::server::{Product, Server, Setup};

const KEYS: u64 = 100_000;
const VALUE_BYTES: u64 = 100;
const CONNECTIONS: u32 = 50;
/// The load as a share of capacity. The paper's lowest load is also an eighth of its peak.
const TROUGH: f64 = 0.05;
const PEAK: f64 = 0.4;
/// The samples that a p99.9 needs.
const SAMPLES_MIN: u64 = 10_000;
/// A window grows by at most this much to get them, which bounds the time of a run.
const EXTRA_SECONDS_MAX: u32 = 5;
const QUICK_WINDOWS: u32 = 4;

/// The load of a day.
pub(super) struct DayPlan {
    pub(super) workload: &'static str,
    /// The share of the requests that are writes. Reads, if any, are at least as many.
    pub(super) write_share: f64,
    pub(super) windows: u32,
    pub(super) window_seconds: u32,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Window {
    /// The time since the first midnight, in days.
    pub(super) day: f64,
    pub(super) rate: f64,
    pub(super) seconds: u32,
    pub(super) read: Latency,
    pub(super) write: Latency,
    pub(super) errors: u64,
    pub(super) is_generator_limited: bool,
}

/// Starts three nodes, and stores every key.
pub(super) fn start(lab: &Lab, durability: &'static str) -> Result<Server, String> {
    let setup = Setup::new(durability, Product::Annulus, &["--durability", durability]).replicated();
    let mut server = Server::start(&lab.programs, &setup, &lab.scratch().join(durability))?;
    load::preload(&lab.programs, &mut server, KEYS, VALUE_BYTES, lab.scratch())?;
    figures::rest(&mut server)?;
    Ok(server)
}

impl DayPlan {
    /// The throughput of a closed loop.
    pub(super) fn capacity(&self, lab: &Lab, server: &mut Server) -> Result<f64, String> {
        let closed = Paced::Closed { connections: CONNECTIONS, pipeline: 1 };
        let capacity = self.load(lab, server, closed, if lab.is_quick { 1 } else { 4 }, 0)?.throughput;
        println!("  capacity: {capacity:.0} requests a second");
        figures::rest(server)?;
        Ok(capacity)
    }

    /// Runs day number `day`, counted from 0.
    pub(super) fn run(&self, lab: &Lab, server: &mut Server, capacity: f64, day: u32) -> Result<Vec<Window>, String> {
        let windows = if lab.is_quick { QUICK_WINDOWS } else { self.windows };
        let window = |number: u32| {
            let day = f64::from(number) / f64::from(windows);
            let rate = capacity * (TROUGH + (PEAK - TROUGH) * (1.0 - (TAU * day).cos()) / 2.0);
            let seconds = if lab.is_quick { 1 } else { self.seconds_at(rate) };
            let report = self.load(lab, server, Paced::Open { rate }, seconds, number + 1)?;
            let read = report.operations.get("read").cloned().unwrap_or_default();
            let write = report.operations.get("update").cloned().ok_or("no write was answered")?;
            println!("  day {day:.2}: {rate:.0} a second, p99.9 of writes {:.2} ms", write.p999 / 1e3);
            let (errors, is_generator_limited) = (report.error_count(), report.is_generator_limited());
            Ok(Window { day, rate, seconds, read, write, errors, is_generator_limited })
        };
        (day * windows..(day + 1) * windows).map(window).collect()
    }

    pub(super) fn seconds_at(&self, rate: f64) -> u32 {
        // Arrivals are random, so the count needs a margin.
        let needed = (1.04 * SAMPLES_MIN as f64 / (rate * self.write_share)).ceil() as u32;
        needed.clamp(self.window_seconds, self.window_seconds + EXTRA_SECONDS_MAX)
    }

    fn load(&self, lab: &Lab, server: &mut Server, paced: Paced, seconds: u32, number: u32) -> Result<Report, String> {
        let load = Load {
            workload: self.workload,
            distribution: "uniform",
            paced,
            keys: KEYS,
            value_bytes: VALUE_BYTES,
            length: Length::Seconds(seconds),
            seed: lab.first_load_seed() + number,
            warm_up_ms: load::WARM_UP_MS,
            extra: Vec::new(),
        };
        load.run(&lab.programs, server, lab.scratch())
    }
}

pub(super) fn rate_chart(windows: &[Window], x_title: &'static str) -> Chart {
    let series = vec![Series::new("", GREY, Mark::Line, windows.iter().map(|window| (window.day, window.rate)))];
    Chart { title: "Requests a second".into(), x_title, x: Scale::Linear, y: Scale::Linear, series, height: 180 }
}

/// Describes the load, and any reason to doubt the windows' figures.
pub(super) fn describe(section: &mut Section, capacity: f64, windows: &[&Window]) {
    let seconds = || windows.iter().map(|window| f64::from(window.seconds));
    let (shortest, longest) = (min(seconds()), max(seconds()));
    let length = if shortest < longest { format!("{shortest} to {longest}") } else { longest.to_string() };
    section.paragraph(&format!(
        "The nodes share one CPU and one disk, and hold {} keys of {VALUE_BYTES} bytes. The load is open-loop, goes to \
         one node, and swings between {:.0} and {:.0} % of the capacity with `sync` ({} requests a second over \
         {CONNECTIONS} connections). Each point is a window of {length} s.",
        grouped(KEYS),
        TROUGH * 100.0,
        PEAK * 100.0,
        short(capacity),
    ));
    let mut warn = |text: &str, applies: fn(&Window) -> bool| {
        let count = windows.iter().filter(|window| applies(window)).count();
        if count > 0 {
            section.paragraph(&format!("In {count} of {} windows, {text}.", windows.len()));
        }
    };
    warn(&format!("a p99.9 rests on fewer than {} samples", grouped(SAMPLES_MIN)), |window| {
        window.write.count < SAMPLES_MIN || (1..SAMPLES_MIN).contains(&window.read.count)
    });
    warn("the load generator was late or saturated, and its delay counts as latency", |window| {
        window.is_generator_limited
    });
    warn("requests failed", |window| window.errors > 0);
}
