//! DYN.ADMIN RESOURCES: each node's memory, disk, certificate and backup fault, and the databases that have keys.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Report, Survey, printable};
use crate::commands::fields::Fields;
use crate::config::Durability;
use crate::node::Node;
use crate::node::telemetry::metrics::Metric;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Resources {
    memory_bytes: u64,
    memory_limit_bytes: u64,
    /// Each core has its own share of the limit, so the fullest one refuses writes first.
    fullest_core_percent: Option<u64>,
    disk_free_bytes: Option<u64>,
    disk_size_bytes: Option<u64>,
    /// Negative once the certificate has expired.
    certificate_seconds_left: Option<i64>,
    backup_error: Option<String>,
    databases: Vec<u64>,
}

pub(crate) fn report(node: &Node, now_ms: u64) -> Report {
    let cores = node.metrics.cores();
    let has_files = node.config.durability != Durability::Memory;
    // All cores share one file system.
    let disk = cores.iter().find(|core| has_files && core.get(Metric::DiskSizeBytes) > 0);
    let percents =
        cores.iter().map(|core| (100 * core.get(Metric::MemoryBytes)).checked_div(core.get(Metric::MemoryLimitBytes)));
    let databases = (0..).zip(node.databases.of_node()).filter(|(_, database)| database.keys > 0);
    Report::Resources(Resources {
        memory_bytes: node.metrics.sum(Metric::MemoryBytes),
        memory_limit_bytes: node.config.memory_limit_bytes,
        fullest_core_percent: percents.max().flatten(),
        disk_free_bytes: disk.map(|core| core.get(Metric::DiskFreeBytes)),
        disk_size_bytes: disk.map(|core| core.get(Metric::DiskSizeBytes)),
        certificate_seconds_left: node.tls.as_ref().map(|tls| tls.seconds_left((now_ms / 1000).cast_signed())),
        backup_error: node.backups.error(),
        databases: databases.map(|(number, _)| number).collect(),
    })
}

pub(super) fn merge(survey: &Survey) -> Fields {
    let reports = survey.all_reports().filter_map(|(node, report)| match report {
        Report::Resources(resources) => Some((node, resources)),
        _ => None,
    });
    let databases: BTreeSet<_> = reports.clone().flat_map(|(_, resources)| &resources.databases).collect();
    let nodes = reports.map(|(node, resources)| {
        survey
            .fields()
            .text("node", node)
            .number("memory_bytes", resources.memory_bytes)
            .number("memory_limit_bytes", resources.memory_limit_bytes)
            .count("fullest_core_percent", resources.fullest_core_percent)
            .count("disk_free_bytes", resources.disk_free_bytes)
            .count("disk_size_bytes", resources.disk_size_bytes)
            .signed("certificate_seconds_left", resources.certificate_seconds_left)
            .optional("backup_error", resources.backup_error.as_ref().map(|text| printable(text.as_bytes())))
    });
    let databases = databases.into_iter().map(|number| survey.fields().number("database", *number));
    survey.fields().rows("nodes", nodes).rows("databases_with_keys", databases)
}
