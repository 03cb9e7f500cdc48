//! LATENCY HISTOGRAM and INFO's command statistics, from the counters in [`crate::node::telemetry::latency`].

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::LazyLock;

use annulus_net::resp::{Protocol, writer};

use crate::commands::Args;
use crate::commands::session::SessionCommand;
use crate::commands::table::{self, Command, Row};
use crate::node::telemetry::latency::{Latency, Total, errors};

/// Names of the served commands by number; the HELPs share one, and so do the newer subcommands of DYN.ADMIN.
static NAMES: LazyLock<BTreeMap<usize, &str>> = LazyLock::new(|| {
    let rows = table::served().flat_map(|row| std::iter::once(row).chain(row.served_subcommands()));
    let name = |row: &Row| match row.command() {
        Some(Command::Help) => "help",
        Some(Command::DynAdmin) => "dyn.admin",
        _ => row.name,
    };
    rows.map(|row| (row.number(), name(row))).collect()
});

/// Commands that ran, by number.
fn ran(cores: &[Latency]) -> impl Iterator<Item = (usize, &'static str, Total)> {
    let totals = NAMES.iter().map(|(number, name)| (*number, *name, Total::of(cores, *number)));
    totals.filter(|(.., total)| total.calls + total.rejected > 0)
}

/// LATENCY HISTOGRAM.
pub fn histogram(context: &mut SessionCommand<'_>, args: Args<'_>) {
    let wanted: Vec<usize> = args[2..].iter().flat_map(|name| commands_named(name)).collect();
    let all = args.len() == 2;
    let chosen: Vec<(&str, Total)> = ran(&context.node.latency)
        .filter(|(command, _, total)| total.calls > 0 && (all || wanted.contains(command)))
        .map(|(_, name, total)| (name, total))
        .collect();
    write_histograms(context.out, context.client.protocol, &chosen);
}

/// The number of the named command, and those of its subcommands.
fn commands_named(name: &[u8]) -> Vec<usize> {
    let Some(row) = table::resolve_full_name(name) else {
        return Vec::new();
    };
    std::iter::once(row).chain(row.subcommands).filter(|row| row.command().is_some()).map(Row::number).collect()
}

fn write_histograms(out: &mut Vec<u8>, protocol: Protocol, totals: &[(&str, Total)]) {
    writer::map_header(out, protocol, totals.len());
    for (name, total) in totals {
        writer::bulk(out, name.as_bytes());
        writer::map_header(out, protocol, 2);
        writer::bulk(out, b"calls");
        writer::integer(out, i64::try_from(total.calls).unwrap_or(i64::MAX));
        writer::bulk(out, b"histogram_usec");
        let pairs = total.cumulative();
        writer::map_header(out, protocol, pairs.len());
        for (micros, calls) in pairs {
            writer::integer(out, micros);
            writer::integer(out, calls);
        }
    }
}

/// Lines of INFO commandstats.
pub fn write_command_statistics(text: &mut String, cores: &[Latency]) {
    for (_, name, total) in ran(cores) {
        let micros = total.nanos / 1000;
        let each = if total.calls == 0 { 0.0 } else { total.nanos as f64 / 1000.0 / total.calls as f64 };
        let Total { calls, failed, rejected, .. } = total;
        write!(
            text,
            "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={each:.2},rejected_calls={rejected},\
             failed_calls={failed}\r\n"
        )
        .expect("writing to a string");
    }
}

/// Lines of INFO latencystats.
pub fn write_percentiles(text: &mut String, cores: &[Latency]) {
    for (_, name, total) in ran(cores).filter(|(.., total)| total.calls > 0) {
        let [middle, high, highest] = [500, 990, 999].map(|per_mille| total.percentile_us(per_mille));
        write!(text, "latency_percentiles_usec_{name}:p50={middle:.3},p99={high:.3},p99.9={highest:.3}\r\n")
            .expect("writing to a string");
    }
}

/// Lines of INFO errorstats.
pub fn write_error_statistics(text: &mut String, cores: &[Latency]) {
    let mut custom = BTreeMap::new();
    for (prefix, count) in cores.iter().flat_map(|core| core.custom_errors().clone()) {
        *custom.entry(prefix).or_default() += count;
    }
    let known = errors(cores).filter(|(_, count)| *count > 0).map(|(prefix, count)| (prefix.to_owned(), count));
    for (prefix, count) in known.chain(custom) {
        write!(text, "errorstat_{prefix}:count={count}\r\n").expect("writing to a string");
    }
}

#[cfg(test)]
mod tests;
