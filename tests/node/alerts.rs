//! The alert rules and the dashboard, in a real Prometheus that scrapes a node.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use annulus::node::telemetry::metrics::{self, NodeMetrics};
use serde_json::Value;
use support::directory::Directory;
use support::node::{Options, binary, free_ports};
use support::process::Process;
use support::{conda_program, wait_until};

fn printed(what: &str) -> String {
    let output = Command::new(binary()).args(["admin", what]).output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("it is text")
}

/// The dashboard's queries, as Grafana would send them.
fn queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&printed("dashboard")).expect("it is JSON");
    let targets = dashboard["panels"].as_array().into_iter().flatten().filter_map(|panel| panel["targets"].as_array());
    let queries = targets.flatten().filter_map(|target| target["expr"].as_str());
    queries
        .map(|query| query.replace("$job", ".*").replace("$instance", ".*").replace("$__rate_interval", "1m"))
        .collect()
}

#[test]
fn every_metric_of_the_rules_and_the_dashboard_exists() {
    let (exported, text) = (metrics::render(&NodeMetrics::new(1)), printed("alerts") + &queries().join(" "));
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names: BTreeSet<_> = words.filter(|word| word.starts_with("annulus_")).collect();
    for name in &names {
        let is_histogram = exported.contains(&format!("# TYPE {name} histogram"));
        assert!(is_histogram || exported.contains(&format!("\n{name}{{")), "there is no metric {name}");
    }
    assert!(names.len() > 50, "{names:?}");
}

struct Prometheus {
    _process: Process,
    port: u16,
}

impl Prometheus {
    /// The `data` of a reply of its API; null if the request fails.
    fn get(&self, path: &str) -> Value {
        let exchange = || {
            let (mut stream, mut reply) = (TcpStream::connect(("127.0.0.1", self.port)).ok()?, String::new());
            write!(stream, "GET /api/v1/{path} HTTP/1.0\r\n\r\n")
                .and_then(|()| stream.read_to_string(&mut reply))
                .ok()?;
            serde_json::from_str::<Value>(reply.split_once("\r\n\r\n")?.1).ok()
        };
        exchange().filter(|reply| reply["status"] == "success").unwrap_or_default()["data"].clone()
    }

    fn query(&self, query: &str) -> Option<Vec<Value>> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        self.get(&format!("query?query={encoded}"))["result"].as_array().cloned()
    }

    /// The alerts whose condition holds.
    fn active(&self) -> BTreeSet<String> {
        let alerts = self.get("alerts")["alerts"].as_array().cloned().unwrap_or_default();
        alerts.iter().filter_map(|alert| alert["labels"]["alertname"].as_str().map(str::to_owned)).collect()
    }
}

#[test]
#[ignore = "needs Prometheus: `cargo xtask ci --full` runs it"]
fn prometheus_runs_every_query_and_alerts_for_faults() {
    let Some(program) = conda_program("prometheus", "prometheus") else { return };
    let (directory, port) = (Directory::new("alerts"), free_ports());
    let (path, http) = (directory.path(), format!("127.0.0.1:{}", port + 1));
    let flags = format!("--http {http} --backup-to {}/unmounted --backup-every 1s --backup-keep 1d", path.display());
    let mut node = flags.split(' ').fold(Options::new(&path.join("data")), Options::argument).start();
    let configuration = format!(
        "global: {{scrape_interval: 250ms, evaluation_interval: 250ms}}\nrule_files: [rules.yml]\n\
         scrape_configs: [{{job_name: annulus, static_configs: [{{targets: ['{http}']}}]}}]"
    );
    std::fs::write(path.join("prometheus.yml"), configuration).unwrap();
    std::fs::write(path.join("rules.yml"), printed("alerts")).unwrap();
    let mut command = Command::new(program);
    command.arg(format!("--web.listen-address=127.0.0.1:{port}")).arg("--storage.tsdb.path=samples").current_dir(path);
    let prometheus =
        Prometheus { _process: Process::spawn_logged(command, "Prometheus", &path.join("log")).unwrap(), port };

    let of_backups = ["AnnulusBackupFails", "AnnulusBackupOld"];
    wait_until("the alerts for the backups", || of_backups.iter().all(|name| prometheus.active().contains(*name)));
    let rules = prometheus.get("rules")["groups"][0]["rules"].as_array().unwrap().clone();
    assert!(rules.len() > 40 && rules.iter().all(|rule| rule["health"] != "err"), "{rules:?}");
    // Without TLS, the panel of the certificate is empty.
    let has_series = |query: &&String| !prometheus.query(query).unwrap_or_else(|| panic!("{query} fails")).is_empty();
    wait_until("a series for each panel", || {
        queries().iter().all(|query| query.contains("tls_cert") || has_series(&query))
    });
    // The machine's disk and CPUs are not the test's to choose.
    let of_machine = ["AnnulusDiskNearlyFull", "AnnulusStalls", "AnnulusCoreBusy"];
    assert_eq!(
        Vec::from_iter(prometheus.active().iter().filter(|name| !of_machine.contains(&name.as_str()))),
        of_backups
    );

    let mut clients = [node.client(), node.client()];
    clients[0].words("CONFIG SET maxclients 2").expect_ok();
    wait_until("an alert for the connections", || prometheus.active().contains("AnnulusConnectionsNearlyFull"));
    node.kill();
    wait_until("an alert for the dead node", || prometheus.active().contains("AnnulusNodeUnreachable"));
}

#[test]
fn rules_that_cannot_be_written_are_a_failure() {
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = Command::new(binary()).args(["admin", "alerts"]).stdout(full).output().unwrap();
    assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains("standard output"));
}
