//! `cargo xtask fuzz`: runs the targets of `tests/fuzz` under libFuzzer, one on each CPU at a time.
//!
//! It builds them with the stable compiler and without a sanitizer. Each target keeps its corpus between runs.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use crate::shell::{self, at};

pub(crate) const MANIFEST: &str = "tests/fuzz/Cargo.toml";
/// Named, so that cargo does not instrument build scripts.
const TRIPLE: &str = "host-tuple";
const COVERAGE: [&str; 4] = ["level=4", "inline-8bit-counters", "pc-table", "trace-compares"];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Which targets; all when none is named
    #[arg(value_name = "TARGET")]
    targets: Vec<String>,
    /// How long each target runs
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let all = all_targets()?;
    if let Some(unknown) = arguments.targets.iter().find(|name| !all.contains(name)) {
        return Err(format!("there is no target {unknown}, only {}", all.join(", ")));
    }
    let directory = shell::root().join(shell::target()).join("fuzz");
    let programs = build(&directory)?;
    let due = Mutex::new(if arguments.targets.is_empty() { &all } else { &arguments.targets }.iter());
    let next = || due.lock().expect("no holder panics").next();
    let work = || -> Vec<String> {
        let results = std::iter::from_fn(next).map(|name| fuzz(&programs, &directory, name, arguments.seconds));
        results.filter_map(Result::err).collect()
    };
    let failures: Vec<String> = std::thread::scope(|scope| {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..cpus).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("it does not panic")).collect()
    });
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

fn all_targets() -> Result<Vec<String>, String> {
    let directory = shell::root().join("tests/fuzz/fuzz_targets");
    let files = std::fs::read_dir(&directory).map_err(at(&directory))?.flatten();
    let mut names: Vec<String> = files.filter_map(|file| Some(file.path().file_stem()?.to_str()?.to_owned())).collect();
    names.sort();
    Ok(names)
}

/// Gives the targets' workspace the versions that the product is built with.
pub(crate) fn copy_lock_file() -> Result<(), String> {
    let lock = shell::root().join("tests/fuzz/Cargo.lock");
    std::fs::copy(shell::root().join("Cargo.lock"), &lock).map(drop).map_err(at(&lock))
}

/// Returns the directory of the programs.
fn build(directory: &Path) -> Result<PathBuf, String> {
    copy_lock_file()?;
    let coverage = COVERAGE.map(|option| format!(" -Cllvm-args=-sanitizer-coverage-{option}")).concat();
    let mut cargo = shell::cargo(&["build", "--release", "--manifest-path", MANIFEST, "--target", TRIPLE]);
    shell::run(cargo.arg("--target-dir").arg(directory).env("RUSTFLAGS", format!("-Cpasses=sancov-module{coverage}")))?;
    Ok(directory.join(shell::output(Command::new("rustc").args(["--print", TRIPLE]))?.trim()).join("release"))
}

fn fuzz(programs: &Path, directory: &Path, name: &str, seconds: u32) -> Result<(), String> {
    let (corpus, log) = (directory.join("corpus").join(name), directory.join(format!("{name}.log")));
    std::fs::create_dir_all(&corpus).map_err(at(&corpus))?;
    let program = programs.join(name);
    let mut fuzzer = Command::new(&program);
    fuzzer.arg(&corpus).args([format!("-max_total_time={seconds}"), "-timeout=20".into()]);
    fuzzer.arg(format!("-artifact_prefix={}/{name}-", directory.display()));
    let status = fuzzer.stderr(File::create(&log).map_err(at(&log))?).status().map_err(at(&program))?;
    if !status.success() {
        return Err(format!("{name} has found a fault: see {}", log.display()));
    }
    let text = std::fs::read(&log).map_err(at(&log))?;
    println!("{name}: {}", String::from_utf8_lossy(&text).lines().last().unwrap_or_default());
    Ok(())
}
