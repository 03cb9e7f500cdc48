//! The cost of encryption: TLS for clients beside plain connections, and encrypted links beside plain ones.
//!
//! Invariant: every server with TLS also accepts plain connections, over which the runner reads its counters.

use super::results::Metric::{ClientShare, CpuUs, P999Us, Throughput};
use super::results::Results;
use super::server::{Product, Setup};
use super::suite::{Block, CONNECTIONS, KEYS, Options, Part, VALUE_BYTES, closed, in_memory};
use super::table::ratio;
use super::verdict::{at_least, at_most};

const CERTIFICATE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/tls/rsa.crt");
const KEY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/tls/rsa.pkcs8");
const AUTHORITY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/tls/intermediate.crt");

const CLIENTS: (&str, &str) = ("TLS", "plain");
const LINKS: (&str, &str) = ("encrypted links", "plain links");

/// The targets, as ratios to the same load without encryption.
const CLIENT_THROUGHPUT_MIN: f64 = 0.8;
const LINK_CPU_MAX: f64 = 1.1;

/// The same server with TLS, under a load that uses it.
pub(crate) fn with_tls(mut setup: Setup) -> Setup {
    let mode = if setup.product == Product::Annulus { ["--tls", "allowed"] } else { ["--tls-auth-clients", "no"] };
    setup
        .flags
        .extend(mode.into_iter().chain(["--tls-cert-file", CERTIFICATE, "--tls-key-file", KEY]).map(String::from));
    setup.under(&["--cacert", AUTHORITY])
}

/// The parts of the suite.
pub(crate) fn parts(_: &Options) -> Vec<Part> {
    let node = |name, flags: &[_]| Setup::new(name, Product::Annulus, &[&["--durability", "memory"], flags].concat());
    let tls = with_tls(node(CLIENTS.0, &[]));
    let cluster = |name, mode| node(name, &["--peer-encryption", mode]).replicated().under(&["--cluster"]);
    let loads = [("SET P1", "set", 1), ("SET P16", "set", 16), ("GET P1", "get", 1), ("GET P16", "get", 16)];
    let part = |title, contestants, pair, loads: &[(&str, &'static str, u32)]| {
        let cases = loads.iter().map(|&(name, workload, pipeline)| closed(name, workload, CONNECTIONS, pipeline));
        Part::Loads(Block {
            contestants,
            pairs: vec![pair],
            columns: vec![Throughput, CpuUs, P999Us, ClientShare],
            ..in_memory(title, VALUE_BYTES, KEYS, cases.collect())
        })
    };
    vec![
        part("One node", vec![tls, node(CLIENTS.1, &[])], CLIENTS, &loads),
        part("Three nodes", vec![cluster(LINKS.0, "required"), cluster(LINKS.1, "off")], LINKS, &loads[..2]),
    ]
}

/// Judges the results against the targets.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let mut lines = Vec::new();
    for table in &results.tables {
        for case in table.cases() {
            let median = |pair, metric| ratio(table, case, pair, metric).map(|spread| spread.median);
            lines.push(if table.pairs.iter().any(|(name, _)| name == CLIENTS.0) {
                let what = format!("{case}: throughput with TLS over that without");
                at_least(&what, median(CLIENTS, Throughput), CLIENT_THROUGHPUT_MIN)
            } else {
                let what = format!("{case}: CPU with encrypted links over that with plain ones");
                at_most(&what, median(LINKS, CpuUs), LINK_CPU_MAX)
            });
        }
    }
    lines
}
