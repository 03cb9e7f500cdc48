//! `cargo xtask clients`: unmodified clients of other languages against real nodes: first a standalone node,
//! then a cluster of three, one of which is killed and restarted, then a cluster with TLS and users. On request
//! `frameworks` runs web frameworks, and `exact` tests counters and locks on five nodes that are killed at random.
//! `queues` runs job queues while the nodes without clients are killed in turn. `suites` runs the libraries' own tests.
//!
//! [`install`] installs a client, [`server`] runs the nodes, and the scripts of `tools/clients` run and count the
//! checks. A client that cannot be installed is a failure if it was asked for, or in an automatic run (`ANNULUS_CI`).
//! Otherwise it is skipped with a message.
//!
//! Invariant: a script, or a whole run, that made no check fails.

pub(crate) mod install;
pub(crate) mod server;

use crate::shell;
use Servers::{Cluster, Standalone, TlsCluster};
use install::Interpreter;
use server::Setup;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::process::Process;

#[derive(clap::Args, Default)]
pub(crate) struct Arguments {
    /// Groups (libraries, queues, frameworks, exact, suites) or single checks, such as redis-py or locks; the first two unless told
    names: Vec<String>,
    /// Against the server that `cargo test-all` has built, instead of a release build
    #[arg(long)]
    of_tests: bool,
    /// Against this binary; nothing is built
    #[arg(long, conflicts_with = "of_tests")]
    binary: Option<PathBuf>,
    /// The number of jobs that each queue runs; 400 unless told
    #[arg(long)]
    jobs: Option<NonZeroU32>,
    /// The cores of the nodes in turn, as in 16,8,3; 2 unless told
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..=90))]
    cores: Vec<u16>,
}

impl Arguments {
    /// The default groups with ten times the usual number of jobs, against the server that CI tests.
    pub(crate) fn of_full_ci() -> Self {
        Self { of_tests: true, jobs: NonZeroU32::new(4_000), ..Self::default() }
    }

    /// The libraries' own test suites, against the server that CI tests.
    pub(crate) fn of_suites() -> Self {
        Self { of_tests: true, names: vec!["suites".into()], ..Self::default() }
    }

    fn wanted(&self) -> Result<Vec<&'static Client>, String> {
        let default = [GROUPS[0].0, GROUPS[1].0].map(str::to_owned);
        let mut wanted = Vec::new();
        for name in if self.names.is_empty() { &default[..] } else { &self.names } {
            let before = wanted.len();
            for (group, clients) in GROUPS {
                wanted.extend(clients.iter().filter(|client| group == name || client.name == name));
            }
            if wanted.len() == before {
                let known = GROUPS.map(|(group, clients)| {
                    format!("{group}: {}", clients.iter().map(|client| client.name).collect::<Vec<_>>().join(", "))
                });
                return Err(format!("there is no client {name}; there are {}", known.join("; ")));
            }
        }
        Ok(wanted)
    }

    fn built_binary(&self) -> Result<PathBuf, String> {
        let binary = match &self.binary {
            Some(binary) => binary.clone(),
            None if self.of_tests => shell::ci_programs().join("annulus"),
            None => {
                shell::run(&mut shell::cargo(&["build", "--release", "--locked"]))?;
                shell::target().join("release/annulus")
            }
        };
        binary.canonicalize().map_err(|error| format!("{}: {error}", binary.display()))
    }
}

struct Client {
    name: &'static str,
    install: fn(&Path) -> Result<Interpreter, String>,
    /// For each run: the servers, and a script of `tools/clients` with its arguments.
    runs: &'static [(Servers, &'static str)],
}

#[derive(Clone, Copy)]
enum Servers {
    Standalone,
    Cluster(u16),
    TlsCluster,
}

/// The first two groups are the default. The others take minutes, and run on request.
const GROUPS: [(&str, &[Client]); 5] =
    [("libraries", LIBRARIES), ("queues", QUEUES), ("frameworks", FRAMEWORKS), ("exact", EXACT), ("suites", SUITES)];

const LIBRARIES: &[Client] = &[
    Client {
        name: "redis-py",
        install: install::python,
        runs: &[(Standalone, "redis_py.py"), (Cluster(3), "redis_py_cluster.py"), (TlsCluster, "redis_py_tls.py")],
    },
    Client {
        name: "ioredis",
        install: install::node,
        runs: &[(Standalone, "ioredis.mjs"), (Cluster(3), "ioredis_cluster.mjs"), (TlsCluster, "ioredis_tls.mjs")],
    },
    Client {
        name: "redis-cli",
        install: install::cli,
        runs: &[(Standalone, "redis_cli.sh"), (Cluster(3), "redis_cli_cluster.sh"), (TlsCluster, "redis_cli_tls.sh")],
    },
    Client { name: "socket.io", install: install::node, runs: &one_and_three("socket_io.mjs") },
];

const QUEUES: &[Client] = &[
    Client { name: "bull", install: install::queues, runs: &[(Cluster(3), "queues.py bull")] },
    Client { name: "dramatiq", install: install::queues, runs: &[(Cluster(3), "queues.py dramatiq")] },
    Client { name: "celery", install: install::queues, runs: &[(Cluster(3), "queues.py celery")] },
    Client { name: "bullmq", install: install::queues, runs: &[(Cluster(3), "queues.py bullmq")] },
    Client { name: "rq", install: install::queues, runs: &[(Cluster(3), "queues.py rq")] },
    Client { name: "consumer-group", install: install::queues, runs: &[(Cluster(3), "queues.py consumer-group")] },
];

const FRAMEWORKS: &[Client] = &[
    Client { name: "django", install: install::python_web, runs: &one_and_three("django_site.py django") },
    Client { name: "django-redis", install: install::python_web, runs: &one_and_three("django_site.py django-redis") },
    Client { name: "flask-limiter", install: install::python_web, runs: &one_and_three("flask_site.py") },
    Client { name: "laravel", install: install::php, runs: &one_and_three("laravel.php phpredis") },
    Client { name: "laravel-predis", install: install::php, runs: &one_and_three("laravel.php predis") },
    Client { name: "rails", install: install::ruby, runs: &one_and_three("rails.rb") },
    Client { name: "rate-limiter-flexible", install: install::node, runs: &one_and_three("rate_limiter.mjs") },
];

const EXACT: &[Client] = &[
    Client { name: "counters", install: install::python_for_campaign, runs: &[(Cluster(5), "exact.py counters")] },
    Client { name: "locks", install: install::python_for_campaign, runs: &[(Cluster(5), "exact.py locks")] },
];

const SUITES: &[Client] = &[
    Client { name: "redis-py-suite", install: install::suites, runs: &one_and_three("suites.py redis-py") },
    Client { name: "rq-suite", install: install::suites, runs: &one_and_three("suites.py rq") },
    Client { name: "kombu-suite", install: install::suites, runs: &one_and_three("suites.py kombu") },
];

const fn one_and_three(script: &str) -> [(Servers, &str); 2] {
    [(Standalone, script), (Cluster(3), script)]
}

/// Builds, installs, runs.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    run_for_results(arguments).map(|results| println!("{}", results.join("\n")))
}

/// The same, with the scripts' result lines. A script that fails does not stop the others.
pub(crate) fn run_for_results(arguments: &Arguments) -> Result<Vec<String>, String> {
    let wanted = arguments.wanted()?;
    let cores = if arguments.cores.is_empty() { vec![2] } else { arguments.cores.clone() };
    let setup = Setup { binary: arguments.built_binary()?, cores };
    // The scripts run in other directories, and the path of the target directory may be relative.
    let place = shell::root().join(shell::target()).join("clients");
    std::fs::create_dir_all(&place).map_err(|error| format!("{}: {error}", place.display()))?;
    let (mut results, mut failures) = (Vec::new(), Vec::new());
    for Client { name, install, runs } in wanted {
        match install(&place) {
            Ok(interpreter) => {
                for (run, &(servers, script)) in runs.iter().enumerate() {
                    let (data, mut script) = (place.join(format!("data-{name}-{run}")), interpreter.command(script));
                    script.envs(arguments.jobs.map(|jobs| ("ANNULUS_JOBS", jobs.to_string())));
                    let (against, result) = match servers {
                        Standalone => ("one node".into(), with_node(&setup, &data, script)),
                        Cluster(nodes) => (format!("{nodes} nodes"), with_cluster(&setup, &data, nodes, script)),
                        TlsCluster => ("3 nodes with TLS".into(), with_tls_cluster(&setup, &data, script)),
                    };
                    match result {
                        Ok(line) => results.push(format!("{name}, {against}: {line}")),
                        Err(why) => failures.push(format!("{name}, {against}: {why}")),
                    }
                }
            }
            Err(why) if support::is_ci() || !arguments.names.is_empty() => {
                failures.push(format!("{name} could not be installed: {why}"));
            }
            Err(why) => println!("SKIPPED {name}: {why}"),
        }
    }
    if !failures.is_empty() {
        println!("{}", results.join("\n"));
        return Err(failures.join("\n"));
    }
    if results.is_empty() { Err("no client could be run".into()) } else { Ok(results) }
}

/// Runs a script against a fresh node.
fn with_node(setup: &Setup, data: &Path, mut script: Command) -> Result<String, String> {
    let port = server::free_ports_of_cluster(1)?[0];
    script.env("ANNULUS_PORT", port.to_string()).env_remove("ANNULUS_PORTS");
    checked(data, |_| server::node(setup, data, port), script)
}

/// Runs a script against a fresh cluster, in which the script may inject faults.
fn with_cluster(setup: &Setup, data: &Path, nodes: u16, mut script: Command) -> Result<String, String> {
    let ports = server::free_ports_of_cluster(nodes)?;
    script.env("ANNULUS_PORTS", ports.iter().map(u16::to_string).collect::<Vec<_>>().join(","));
    script.env("ANNULUS_CORES", setup.cores_of(ports.len()));
    script.env("ANNULUS_BINARY", &setup.binary).env("ANNULUS_DIR", data);
    let start = |script: &mut Command| {
        let server = server::cluster(setup, data, &ports, &[])?;
        script.env("ANNULUS_MASTER", server::sentinel_master(&ports)?.to_string());
        Ok(server)
    };
    checked(data, start, script)
}

/// Runs a script against a fresh cluster that requires TLS.
fn with_tls_cluster(setup: &Setup, data: &Path, mut script: Command) -> Result<String, String> {
    let ports = server::free_ports_of_cluster(3)?;
    script.env("ANNULUS_PORT", ports[0].to_string()).env("ANNULUS_CACERT", data.join("ca.crt"));
    checked(data, |_| server::cluster(setup, data, &ports, &["--tls"]), script)
}

/// Starts a server on an empty directory, runs a script and stops the server; returns the script's line of counts.
fn checked(
    data: &Path,
    start: impl FnOnce(&mut Command) -> Result<Process, String>,
    mut script: Command,
) -> Result<String, String> {
    let _ = std::fs::remove_dir_all(data);
    let mut server = start(&mut script)?;
    let result = shell::run(&mut script);
    let stopped = server.stop(support::TIMEOUT);
    let lines = result?;
    stopped?;
    let _ = std::fs::remove_dir_all(data);
    match lines.as_slice() {
        [line] if line.ends_with(" passed, 0 failed") && !line.starts_with("0 ") => Ok(line.clone()),
        _ => Err(format!("the script did not say how many checks passed: {lines:?}")),
    }
}
