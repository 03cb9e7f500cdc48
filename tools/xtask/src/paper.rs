//! `cargo xtask paper`: reruns the experiments in section 6 of the Dynamo paper (DeCandia et al. 2007), and writes
//! `benches/paper.md` with its plots.
//!
//! A panel runs its experiment and stores the raw results in the target directory. The page is rendered from the stored
//! results, so panels can run separately. A panel without stored results keeps its part of the published page.
//!
//! Invariant: every figure and verdict of ours on the page is computed from stored results. Only full runs change
//! the published page, unless `--out` asks for it.

mod admission;
mod buffering;
mod coordination;
mod day;
mod imbalance;
mod lab;
mod latency;
mod numbers;
mod page;
pub(crate) mod placement;
pub(crate) mod plot;
mod scale;
#[cfg(test)]
mod tests;
mod versions;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::shell;
use lab::Lab;
use page::Section;

/// In the order of the page.
const PANELS: [Panel; 8] = [
    latency::PANEL,
    buffering::PANEL,
    imbalance::PANEL,
    placement::PANEL,
    versions::PANEL,
    coordination::PANEL,
    admission::PANEL,
    scale::PANEL,
];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Which panels to run; all when none is named. The others keep their stored or published results
    #[arg(value_name = "PANEL", value_parser = PANELS.map(|panel| panel.name))]
    panels: Vec<String>,
    /// Short runs: for trying out, not for figures. Their results are stored apart
    #[arg(long)]
    quick: bool,
    /// Run nothing, and write the page from the stored results
    #[arg(long, conflicts_with = "panels")]
    render: bool,
    /// The seed of the loads and the simulations
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    seed: u32,
    /// Where the page goes [default: benches, or after a quick or failed run beside the stored results]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Data of the servers goes below this directory [default: the target directory]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Measure this `annulus` program instead of building one
    #[arg(long, value_name = "FILE", requires = "load_generator")]
    server: Option<PathBuf>,
    /// The `annulus-load` program to use with --server
    #[arg(long, value_name = "FILE", requires = "server")]
    load_generator: Option<PathBuf>,
    /// Use this `sim` program instead of building one
    #[arg(long, value_name = "FILE")]
    simulator: Option<PathBuf>,
}

/// The source of a panel's results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Method {
    /// Server processes under the load generator.
    Measured,
    /// The `sim` program.
    Simulated,
    /// The placement function on made-up clusters, in this process.
    Computed,
}

/// One experiment, and its section of the page.
struct Panel {
    name: &'static str,
    /// Its place in the paper, and its subject.
    source: &'static str,
    title: &'static str,
    method: Method,
    run: fn(&Lab) -> Result<Value, String>,
    render: fn(&Value) -> Result<Section, String>,
}

/// The stored run of a panel.
#[derive(Serialize, Deserialize)]
struct Record {
    /// Commit, machine, date and seed.
    origin: String,
    is_quick: bool,
    seconds: u64,
    results: Value,
}

/// Runs the wanted panels and writes the page. A panel that fails does not stop the others.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let store = shell::target().join(if arguments.quick { "paper-quick" } else { "paper" });
    let is_named =
        |panel: &&Panel| arguments.panels.is_empty() || arguments.panels.iter().any(|name| name == panel.name);
    let wanted: Vec<&Panel> = PANELS.iter().filter(is_named).collect();
    let mut failures = if arguments.render { Vec::new() } else { run_panels(arguments, &wanted, &store)? };
    let benches = shell::root().join("benches");
    let may_publish = failures.is_empty() && !arguments.quick && arguments.out.is_none();
    // Without a published page, the new one is complete only if every panel has results.
    let published = may_publish.then(|| std::fs::read_to_string(benches.join(page::FILE)).ok()).flatten();
    let page = page::render(&PANELS, &published.unwrap_or_default(), |panel| load(&record_path(&store, panel)))?;
    let out = arguments.out.clone().unwrap_or(if may_publish && page.is_complete { benches } else { store });
    page.files.iter().try_for_each(|(name, text)| write(&out.join(name), text))?;
    println!("\n{}\nthe page is {}", page.summary, out.join(page::FILE).display());
    failures.extend(page.violations);
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}

/// Stores each panel's results. Returns the failures.
fn run_panels(arguments: &Arguments, panels: &[&Panel], store: &Path) -> Result<Vec<String>, String> {
    let lab = Lab::prepare(arguments, panels)?;
    let (began, mut failures) = (Instant::now(), Vec::new());
    let attempt = |panel: &Panel| {
        let error = run_panel(&lab, panel, store).err()?;
        println!("FAILED {}: {error}", panel.name);
        Some(format!("{} has no new results", panel.name))
    };
    let (measured, simulated): (Vec<&Panel>, _) = panels.iter().partition(|panel| panel.method == Method::Measured);
    for panel in measured {
        failures.extend(attempt(panel));
        lab.clean()?;
    }
    // Simulated results do not depend on the machine's load, so two panels run at a time. The last takes longest.
    let taken = AtomicUsize::new(0);
    let next = || simulated.iter().nth_back(taken.fetch_add(1, Ordering::Relaxed)).copied();
    let work = || Vec::from_iter(std::iter::from_fn(next).filter_map(attempt));
    std::thread::scope(|scope| {
        let other = scope.spawn(work);
        failures.extend(work());
        failures.extend(other.join().expect("a panel does not panic"));
    });
    println!("\n{:.1} minutes", began.elapsed().as_secs_f64() / 60.0);
    Ok(failures)
}

fn run_panel(lab: &Lab, panel: &Panel, store: &Path) -> Result<(), String> {
    println!("\n=== {}: {} ===", panel.name, panel.source);
    let (started, origin) = (Instant::now(), lab.origin(panel.method));
    let results = (panel.run)(lab)?;
    let record = Record { origin, is_quick: lab.is_quick, seconds: started.elapsed().as_secs(), results };
    println!("{} took {} s", panel.name, record.seconds);
    write(&record_path(store, panel), &encode(&record)?.to_string())
}

fn record_path(store: &Path, panel: &Panel) -> PathBuf {
    store.join(format!("{}.json", panel.name))
}

fn load(path: &Path) -> Result<Option<Record>, String> {
    let record = match std::fs::read_to_string(path) {
        Ok(text) => serde_json::from_str(&text).map(Some).map_err(|error| error.to_string()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.to_string()),
    };
    record.map_err(|error| format!("{}: {error}", path.display()))
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    created.and_then(|()| std::fs::write(path, text)).map_err(|error| format!("{}: {error}", path.display()))
}

fn encode(results: &impl Serialize) -> Result<Value, String> {
    serde_json::to_value(results).map_err(|error| format!("the results cannot be stored: {error}"))
}

fn decode<T: DeserializeOwned>(results: &Value) -> Result<T, String> {
    T::deserialize(results).map_err(|error| format!("the stored results are not understood; run it again: {error}"))
}
