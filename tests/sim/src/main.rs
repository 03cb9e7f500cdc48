//! `sim`: runs seeds of the simulated cluster and reports the results.
//!
//! `--seed S` runs one seed and prints its trace hash; `--seeds N` runs that many, starting at S; `--story` prints the
//! readable trace. A failed seed's story covers the key of the violation. `--set` runs the set test. `--hunt` enables
//! deliberate bugs one at a time and reports which seed caught each (with the feature `mutations`); `--hunt --known`
//! runs only the seeds that caught them before. `--nodes` runs whole nodes instead of the protocol alone. `--scale`
//! measures the control plane. `--experiment` runs an experiment of the Dynamo paper.

#![allow(clippy::print_stdout, reason = "a program that tells")]

use std::process::ExitCode;

use clap::{Arg, ArgAction, CommandFactory, FromArgMatches, Parser};
use sim::campaign::campaign_with;
use sim::faults::Kinds;
use sim::nodes::{WORKLOADS, Workload};
use sim::shape::Work;
use sim::{Options, Report, StoreKind, VersionChoice, scale};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates clusters under seeded faults.
#[derive(Debug, Parser)]
#[command(name = "sim")]
struct Arguments {
    /// The seed, or the first of several
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many seeds
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Tells what happened, as a conversation
    #[arg(long)]
    story: bool,
    /// Only these faults: the numbers of their kinds, with commas
    #[arg(long, value_delimiter = ',')]
    faults: Vec<u32>,
    /// Runs whole nodes, spoken to in RESP, and checks their clients' history; members join and leave, too
    #[arg(long, conflicts_with_all = ["moving", "expiring", "claiming", "set", "store", "scale"])]
    nodes: bool,
    /// Members join, leave, die and get other weights, too
    #[arg(long)]
    moving: bool,
    /// Values expire, and all that has ended leaves
    #[arg(long)]
    expiring: bool,
    /// All writes claim their keys, as those of locks and counters do.
    #[arg(long)]
    claiming: bool,
    /// In every run, nodes start on released protocol versions and are upgraded one by one; otherwise in some runs
    #[arg(long, conflicts_with_all = ["newest_version", "set", "scale", "experiment"])]
    mixed_versions: bool,
    /// In every run, all nodes speak the newest protocol version
    #[arg(long)]
    newest_version: bool,
    /// The set test: clients add so many elements to one set while the network splits, siblings taken together and dropped
    #[arg(long, num_args = 0..=1, default_missing_value = "2000")]
    set: Option<u32>,
    /// What nodes keep their objects in: plain (maps), engine, or both: as the seed says
    #[arg(long, default_value = "both", value_parser = ["plain", "engine", "both"])]
    store: String,
    /// Measures how the control plane grows with the cluster
    #[arg(long)]
    scale: bool,
    #[command(flatten)]
    scaled: ScaleArguments,
    /// Runs an experiment of the Dynamo paper, and prints JSON
    #[arg(long, conflicts_with_all = ["seeds", "faults", "nodes", "moving", "expiring", "claiming", "set", "store", "scale"])]
    experiment: Option<sim::timing::Experiment>,
    /// With --experiment: the number of requests, in per cent of a full run
    #[arg(long, requires = "experiment", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1000))]
    percent: u64,
    /// Prints every failed seed at once; with --hunt, each violation
    #[arg(long)]
    verbose: bool,
    /// A deliberate bug to switch on
    #[cfg(feature = "mutations")]
    #[arg(long)]
    mutation: Option<String>,
    /// Switches every deliberate bug on, one at a time (or the one of `--mutation`, or those of `--nodes`), until a seed catches it
    #[cfg(feature = "mutations")]
    #[arg(long, conflicts_with = "mixed_versions")]
    hunt: bool,
    /// With --hunt: each bug with the seed that caught it once, and no other
    #[cfg(feature = "mutations")]
    #[arg(long, requires = "hunt")]
    known: bool,
    /// With --hunt: replaces the known seeds that no longer catch their bugs
    #[cfg(feature = "mutations")]
    #[arg(long, requires = "hunt", conflicts_with_all = ["known", "mutation", "nodes"])]
    remember: bool,
}

/// What `--scale` measures.
#[derive(Debug, clap::Args)]
struct ScaleArguments {
    /// With --scale: sizes of clusters, with commas
    #[arg(long, value_delimiter = ',', requires = "scale", default_values_t = scale::Options::default().sizes)]
    sizes: Vec<usize>,
    /// With --scale: datagrams lost of a million
    #[arg(long, requires = "scale", default_value_t = scale::Options::default().loss_per_million)]
    loss: u64,
    /// With --scale: paces as for a cluster of so many members, however many there are
    #[arg(long, requires = "scale")]
    paced_for: Option<usize>,
    /// With --scale: one node in a hundred stalls for this many seconds all the time
    #[arg(long, requires = "scale", default_value_t = 0)]
    stalls: u64,
    /// With --scale: the crashes, joins and changes that each figure is the mean of
    #[arg(long, requires = "scale", default_value_t = scale::Options::default().rounds)]
    rounds: usize,
    /// With --scale: prints JSON instead of text
    #[arg(long, requires = "scale")]
    json: bool,
}

impl ScaleArguments {
    fn run(self, seed: u64) -> ExitCode {
        let options = scale::Options {
            seed,
            sizes: self.sizes,
            loss_per_million: self.loss,
            paced_for: self.paced_for,
            stall_s: self.stalls,
            rounds: self.rounds,
            ..scale::Options::default()
        };
        let report = scale::run(&options);
        if self.json {
            println!("{}", report.json());
            return ExitCode::SUCCESS;
        }
        println!("{report}");
        if report.is_stable() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

impl Arguments {
    /// Parses the command line with a further flag for each workload, which moves the seed into its range.
    fn parse_with_workloads() -> Self {
        let flags = WORKLOADS.iter().map(|workload| {
            let flag = Arg::new(workload.flag()).long(workload.flag()).help(workload.help());
            flag.action(ArgAction::SetTrue).requires("nodes").group("workload")
        });
        let matches = Self::command().args(flags).get_matches();
        let mut arguments = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        if let Some(workload) = WORKLOADS.iter().find(|workload| matches.get_flag(workload.flag())) {
            arguments.seed = workload.own_seed(arguments.seed);
        }
        arguments
    }

    /// The flag that switches the same deliberate bug on again, with a blank in front of it.
    fn mutation_flag(&self) -> String {
        #[cfg(feature = "mutations")]
        if let Some(name) = &self.mutation {
            return format!(" --mutation {name}");
        }
        String::new()
    }

    /// The bug that `--mutation` names, unless it is a variant of `Mutation`, which [`Options`] carries.
    #[cfg(feature = "mutations")]
    fn declared_bug(&self) -> Result<Option<annulus_object::mutation::Bug>, String> {
        let Some(name) = self.mutation.as_deref() else { return Ok(None) };
        if sim::hunt::by_name(name).is_some() {
            return Ok(None);
        }
        match annulus::deliberate_bug(name) {
            None => Err(format!("there is no deliberate bug {name:?}: see src/bugs.rs and src/crates/object/mutation")),
            found if !self.hunt => Ok(found),
            // The search switches it on for each seed.
            Some(_) if sim::hunt::declared::AIMED.iter().any(|(bug, _)| *bug == name) => Ok(None),
            Some(_) => Err(format!("no workload aims at {name}: a scripted test catches it")),
        }
    }

    fn versions(&self) -> VersionChoice {
        match (self.mixed_versions, self.newest_version) {
            (true, _) => VersionChoice::Mixed,
            (_, true) => VersionChoice::Newest,
            _ => VersionChoice::BySeed,
        }
    }

    fn options(&self) -> Options {
        let kinds = self.faults.iter().fold(0, |kinds, kind| kinds | 1 << kind);
        let (usual, possible) =
            if self.nodes { (sim::nodes::KINDS, sim::nodes::KINDS) } else { (Kinds::STILL, Kinds::ALL) };
        let kinds = if kinds == 0 { usual } else { Kinds(kinds & possible.0) };
        Options {
            kinds: if self.moving { kinds.with_moves() } else { kinds },
            whole_nodes: self.nodes,
            keeps_defaults: false,
            work: Work::Mixed,
            expires: self.expiring,
            claims: self.claiming,
            keeps_story: self.story,
            store: [StoreKind::Plain, StoreKind::Engine].into_iter().find(|kind| kind.name() == self.store),
            #[cfg(feature = "mutations")]
            mutation: self.mutation.as_deref().and_then(sim::hunt::by_name),
            #[cfg(not(feature = "mutations"))]
            mutation: None,
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse_with_workloads();
    #[cfg(feature = "mutations")]
    if (arguments.hunt || arguments.mutation.is_some()) && !annulus_cluster::base::mutation::COMPILED_IN {
        eprintln!("this build has no deliberate bugs: --hunt and --mutation need --profile sim instead of --release");
        return ExitCode::FAILURE;
    }
    #[cfg(feature = "mutations")]
    let _on = match arguments.declared_bug() {
        Ok(bug) => bug.map(annulus_object::mutation::Bug::switch_on),
        Err(why) => {
            eprintln!("{why}");
            return ExitCode::FAILURE;
        }
    };
    if arguments.scale {
        return arguments.scaled.run(arguments.seed);
    }
    if let Some(experiment) = arguments.experiment {
        println!("{}", experiment.run(arguments.seed, arguments.percent));
        return ExitCode::SUCCESS;
    }
    let options = arguments.options();
    #[cfg(feature = "mutations")]
    if arguments.hunt {
        return hunt(&arguments, &options);
    }
    if let Some(adds) = arguments.set {
        return set(&arguments, adds);
    }
    if arguments.seeds == 1 { one(&arguments, &options) } else { many(&arguments, &options) }
}

fn set(arguments: &Arguments, adds: u32) -> ExitCode {
    let kinds = if arguments.faults.is_empty() { sim::set::SPLITS } else { arguments.options().kinds };
    let rows = sim::set::compare(arguments.seed, arguments.seeds, adds, kinds);
    print!("{}", sim::set::table(&rows));
    let broken = rows.iter().flat_map(|row| &row.reports).find_map(|report| Some((report.seed, report.verdict()?)));
    let is_complete = rows.iter().flat_map(|row| &row.reports).all(|report| report.tally.set_added == u64::from(adds));
    if let Some((seed, why)) = &broken {
        println!("seed {seed}: {why}");
    } else if !is_complete {
        println!("not all could be added in time");
    }
    if broken.is_none() && is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn one(arguments: &Arguments, options: &Options) -> ExitCode {
    let report = sim::run_with(arguments.seed, options, arguments.versions());
    print!("{}", report.story);
    let mut summary = sim::Summary::default();
    summary.add(&report);
    print!("{}", summary.text());
    println!("trace hash: {:016x}", report.hash);
    conclude(&report, arguments)
}

fn conclude(report: &Report, arguments: &Arguments) -> ExitCode {
    match report.verdict() {
        None => ExitCode::SUCCESS,
        Some(why) => {
            println!("seed {} {why}\nrepeat: {}{}", report.seed, report.repeat(), arguments.mutation_flag());
            ExitCode::FAILURE
        }
    }
}

fn many(arguments: &Arguments, options: &Options) -> ExitCode {
    if cfg!(panic = "abort") {
        println!("in this build a panic ends everything; with --profile sim it is a finding with a seed");
    }
    let begun = std::time::Instant::now();
    let summary = campaign_with(arguments.seed, arguments.seeds, options, arguments.versions(), |report| {
        if let (true, Some(why)) = (arguments.verbose, report.verdict()) {
            println!("seed {}: {why}", report.seed);
        }
    });
    print!("{}", summary.text());
    println!("{} seeds in {:.1} s, hash of all: {:016x}", summary.runs, begun.elapsed().as_secs_f64(), summary.hash);
    if let Some((seed, _)) = summary.failures.first() {
        println!("{} of {} seeds failed; the first again, with its story:", summary.failures.len(), summary.runs);
        let report = sim::run_with(*seed, &Options { keeps_story: true, ..options.clone() }, arguments.versions());
        print!("{}", report.story);
        return conclude(&report, arguments);
    }
    let gates = match (summary.nodes, Workload::of(arguments.seed)) {
        (Some(nodes), Some(workload)) => workload.gates(&nodes),
        _ => summary.gates_with(options, arguments.versions()),
    };
    match gates {
        Ok(()) => ExitCode::SUCCESS,
        Err(gate) => {
            println!("the campaign proves nothing: {gate}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(feature = "mutations")]
fn hunt(arguments: &Arguments, options: &Options) -> ExitCode {
    use annulus_cluster::base::mutation::Mutation;
    use sim::hunt::known;
    // Silence panics: assertions that a bug trips are expected here.
    std::panic::set_hook(Box::new(|_| {}));
    let begun = std::time::Instant::now();
    let seeds = if arguments.seeds == 1 { sim::hunt::SEEDS } else { arguments.seeds };
    let all = Mutation::ALL.iter().copied().chain(options.mutation.filter(|named| Mutation::NARROW.contains(named)));
    let is_wanted = |mutation: &Mutation| match options.mutation {
        Some(only) => only == *mutation,
        None if arguments.mutation.is_some() => false,
        None => !arguments.nodes || Mutation::OF_NODES.contains(mutation),
    };
    let wanted: Vec<Mutation> = all.filter(is_wanted).collect();
    println!("| bug | what is wrong then | seed | broken |\n|---|---|---|---|");
    let mut caught = Vec::new();
    for mutation in &wanted {
        let hunted = if arguments.known {
            known::replay(*mutation, options).map_err(|unknown| println!("{unknown}"))
        } else {
            let kept = arguments.remember.then(|| known::replay(*mutation, options).ok()).flatten();
            Ok(kept.unwrap_or_else(|| sim::hunt::hunt(*mutation, arguments.seed, seeds, options)))
        };
        let Ok(hunted) = hunted else { continue };
        println!("{}", hunted.row());
        if let Some((_, violation)) = hunted.caught.as_ref().filter(|_| arguments.verbose) {
            println!("{}", violation.text);
        }
        caught.extend(hunted.caught.is_some().then_some(hunted));
    }
    let within = if arguments.known { "by their known seeds".to_owned() } else { format!("within {seeds} seeds") };
    let spent = begun.elapsed().as_secs_f64();
    println!("{} of {} bugs were caught {within}, in {spent:.1} s", caught.len(), wanted.len());
    let is_complete = caught.len() == wanted.len();
    if arguments.remember && is_complete && options.mutation.is_none() {
        match known::remember(&caught) {
            Ok(path) => println!("remembered in {}", path.display()),
            Err(error) => println!("not remembered: {error}"),
        }
    }
    let has_caught_declared = hunt_declared(arguments);
    if is_complete && has_caught_declared { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Searches for the bugs that are no variants of `Mutation`. Returns whether seeds have caught all of them.
#[cfg(feature = "mutations")]
fn hunt_declared(arguments: &Arguments) -> bool {
    use sim::hunt::declared;
    let seeds = if arguments.seeds == 1 { declared::SEEDS } else { arguments.seeds };
    let mut is_complete = true;
    for (bug, flag) in declared::AIMED {
        if arguments.mutation.as_deref().is_some_and(|only| only != *bug) {
            continue;
        }
        if let Some((seed, violation)) = declared::hunt(bug, flag, seeds) {
            println!("seed {seed} of --{flag} catches {bug}: {}", violation.promise.text());
            if arguments.verbose {
                println!("{}", violation.text);
            }
        } else {
            println!("none of {seeds} seeds of --{flag} catches {bug}");
            is_complete = false;
        }
    }
    is_complete
}
