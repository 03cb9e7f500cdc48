//! The project's own chores, run as `cargo xtask NAME`: ci, tidy, soak, fuzz, clients, console, bench, instructions,
//! paper, placement, pgo, site, package, semver, advisories, kernel.
//!
//! Not part of the product. A chore prints what it does and ends with a status other than 0 when anything failed.

#![allow(clippy::print_stdout, reason = "a command-line tool speaks on stdout")]

mod advisories;
mod bench;
mod ci;
mod clients;
mod console;
mod fuzz;
mod kernel;
mod package;
mod paper;
mod pgo;
mod semver;
mod shell;
mod site;
mod soak;
mod tidy;

use clap::{Parser, Subcommand};
use std::process::ExitCode;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "The project's own chores")]
struct Arguments {
    #[command(subcommand)]
    chore: Chore,
}

#[derive(Subcommand)]
enum Chore {
    /// The checks of every change: format, lints, tidy, tests, kill rounds and simulator seeds
    Ci(ci::Arguments),
    /// Whether every library keeps the public Rust items of a release
    Semver(semver::Arguments),
    /// Whether a dependency has a known vulnerability
    Advisories(advisories::Arguments),
    /// What rustc and clippy do not check: layout, places of unsafe code, links, licences
    Tidy,
    /// Five nodes with all features in use, through an upgrade, faults and changes of members, for a long time
    Soak(soak::Arguments),
    /// The parsers under libFuzzer
    Fuzz(fuzz::Arguments),
    /// Unmodified clients of other languages against a node with two cores, and against three of which one dies
    Clients(clients::Arguments),
    /// The web console: types, lints and format of its JavaScript, then its views and the demo in headless Chromium
    Console(console::Arguments),
    /// Annulus beside Redis and Valkey: throughput, CPU time per request, latencies, as ratios
    Bench(bench::Arguments),
    /// The instructions of a request under Callgrind, beside their stored values
    Instructions(bench::instructions::Arguments),
    /// The experiments of the Dynamo paper, as the page benches/paper.md
    Paper(paper::Arguments),
    /// The tables of `paper placement`, printed, and the time to make a ring
    Placement(paper::placement::Arguments),
    /// The server, optimised by a profile of its own work
    Pgo,
    /// The manual as a site with a search
    Site,
    /// The Debian package, and its trial on a clean root file system
    Package(package::Arguments),
    /// Durable nodes on Linux 6.1 under QEMU: starts, and a kill of the guest under load
    Kernel(kernel::Arguments),
    #[command(subcommand, hide = true)]
    KernelGuest(kernel::guest::Step),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.chore {
        Chore::Ci(arguments) => ci::run(&arguments),
        Chore::Semver(arguments) => semver::run(&arguments.commit),
        Chore::Advisories(arguments) => advisories::run(&arguments),
        Chore::Tidy => tidy::run(),
        Chore::Soak(arguments) => soak::run(&arguments),
        Chore::Fuzz(arguments) => fuzz::run(&arguments),
        Chore::Clients(arguments) => clients::run(&arguments),
        Chore::Console(arguments) => console::run(&arguments),
        Chore::Bench(arguments) => bench::run(&arguments),
        Chore::Instructions(arguments) => bench::instructions::run(&arguments),
        Chore::Paper(arguments) => paper::run(&arguments),
        Chore::Placement(arguments) => paper::placement::run(&arguments),
        Chore::Pgo => pgo::run(),
        Chore::Site => site::build().map(|site| println!("Open {}", site.join("index.html").display())),
        Chore::Package(arguments) => package::run(&arguments),
        Chore::Kernel(arguments) => kernel::run(&arguments),
        Chore::KernelGuest(step) => kernel::guest::run(&step),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("FAILED: {error}");
            ExitCode::FAILURE
        }
    }
}
