//! Runs `redis-benchmark` once, and reads its CSV report.
//!
//! The tool takes a number of requests and no duration. So a short warm-up finds the server's rate, and the measured
//! run gets as many requests as that rate serves in the wanted time.
//!
//! Invariant: an error reply, which ends the tool with status 1, or an unreadable report is an error.

use super::process::pinned;
use super::results::{Metric, Values};
use super::runner::{self, Context};
use super::server::Server;
use std::time::{Duration, Instant};
use support::process::Process;

pub(crate) const PROGRAM: &str = "redis-benchmark";
const CONNECTIONS: u64 = 50;
/// Pipelines that each connection sends in the warm-up.
const WARM_UP_PIPELINES: u64 = 100;
/// Allowed beyond the time that a run should take.
const GRACE: Duration = Duration::from_secs(60);

/// One load.
pub(crate) struct Benchmark<'a> {
    /// A built-in test (`-t get`), or a command with its arguments.
    pub command: &'a [&'static str],
    pub pipeline: u32,
    pub keys: u64,
    pub value_bytes: u64,
}

impl Benchmark<'_> {
    /// Warms the server up and measures it. Returns the values, and remarks that make them doubtful.
    pub(crate) fn measure(&self, context: &Context, server: &mut Server) -> Result<(Values, Vec<String>), String> {
        let in_flight = CONNECTIONS * u64::from(self.pipeline);
        let rate = self.run(context, server, in_flight * WARM_UP_PIPELINES)?[&Metric::Throughput];
        let requests = ((rate * f64::from(context.options.seconds)) as u64).max(1).next_multiple_of(in_flight);
        let (before, started) = (server.cpu()?, Instant::now());
        let mut values = self.run(context, server, requests)?;
        let after = server.cpu()?;
        // Not the server's own count of commands, which includes the calls of a script.
        values.insert(Metric::CpuUs, runner::spent(&before, &after) as f64 / 1000.0 / requests as f64);
        let remark = runner::disturbance(&before, &after, started.elapsed().as_secs_f64());
        Ok((values, remark.into_iter().collect()))
    }

    fn run(&self, context: &Context, server: &mut Server, requests: u64) -> Result<Values, String> {
        let Context { programs, options, scratch } = *context;
        let program = programs.benchmark.as_deref().ok_or_else(|| format!("{PROGRAM} is not on the path"))?;
        let log = scratch.join(format!("{PROGRAM}-{}.log", server.port()));
        let _ = std::fs::remove_file(&log);
        let Benchmark { pipeline, keys, value_bytes, .. } = self;
        let target = format!("-h 127.0.0.1 -p {} --csv", server.port());
        let load = format!("-c {CONNECTIONS} -P {pipeline} -n {requests} -r {keys} -d {value_bytes}");
        let mut command = pinned(&[programs.client_cpu], program);
        command.args(target.split(' ')).args(load.split(' ')).args(self.command);
        let mut process = Process::spawn_logged(command, PROGRAM, &log)?;
        let deadline = Duration::from_secs(options.seconds.into()) + GRACE;
        let status = process.wait_beside(deadline, |_| server.check_alive())?;
        if !status.success() {
            return Err(process.failure(&format!("ended with {status}")));
        }
        let report = std::fs::read_to_string(&log).map_err(|error| format!("{}: {error}", log.display()))?;
        parse(&report).ok_or_else(|| process.failure("left no readable report"))
    }
}

/// The last line has the test's name, which may contain commas, the rate, and six latencies in milliseconds.
fn parse(report: &str) -> Option<Values> {
    let fields = report.lines().last()?.rsplit(',').take(7);
    let numbers: Vec<f64> = fields.map(|field| field.trim_matches('"').parse().ok()).collect::<Option<_>>()?;
    let [_max, p99, _p95, p50, _min, mean, rate] = numbers[..] else { return None };
    let latencies = [(Metric::MeanUs, mean), (Metric::P50Us, p50), (Metric::P99Us, p99)];
    let latencies = latencies.map(|(metric, ms)| (metric, ms * 1000.0));
    rate.is_normal().then(|| latencies.into_iter().chain([(Metric::Throughput, rate)]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = r#""test","rps","avg_latency_ms","min_latency_ms","p50_latency_ms","p95_latency_ms","p99_latency_ms","max_latency_ms""#;
    const ROW: &str = r#""EVAL f(a, b) 1 k","2500.50","0.300","0.100","0.250","0.400","0.500","9.000""#;

    #[test]
    fn a_report_becomes_values() {
        let values = parse(&format!("WARNING: a warning\n{HEAD}\n{ROW}\n")).unwrap();
        let found = [Metric::Throughput, Metric::P50Us, Metric::P99Us].map(|metric| values[&metric]);
        assert_eq!(found, [2500.5, 250.0, 500.0]);
    }

    #[test]
    fn a_report_without_a_rate_is_refused() {
        for report in ["", HEAD, "Error from server: ERR", r#""SET","2500.50""#, &ROW.replace("2500.50", "inf")] {
            assert_eq!(parse(report), None, "{report}");
        }
    }
}
