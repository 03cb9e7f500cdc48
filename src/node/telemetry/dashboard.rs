//! A Grafana dashboard: an overview of load and size, and a panel for each alert.

use serde_json::{Value, json};

use super::alerts::{ALERTS, Alert};

/// Grafana's grid has 24 columns.
const PANELS_IN_ROW: usize = 3;
const WIDTH: usize = 8;
const HEIGHT: usize = 7;

const NODES: &str = r#"{job=~"$job", instance=~"$instance"}"#;

/// The title, Grafana's name of the unit, and the query.
const OVERVIEW: [(&str, &str, &str); 12] = [
    ("Requests", "reqps", "sum by (instance) (rate(annulus_request_duration_seconds_count$node[$__rate_interval]))"),
    ("Latency, p50", "s", "histogram_quantile(0.5, $durations)"),
    ("Latency, p99.9", "s", "histogram_quantile(0.999, $durations)"),
    ("Busy share of each core", "percentunit", "rate(annulus_core_busy_seconds_total$node[$__rate_interval])"),
    ("Error replies", "reqps", "sum by (instance) (rate(annulus_command_errors_total$node[$__rate_interval]))"),
    ("Client connections", "short", "sum by (instance) (annulus_connections_open$node)"),
    ("Keys, of all replicas", "short", "sum by (instance) (annulus_keys$node)"),
    ("Memory", "bytes", "sum by (instance) (annulus_memory_bytes$node)"),
    ("Data on disk", "bytes", "sum by (instance) (annulus_partition_file_bytes$node + annulus_log_file_bytes$node)"),
    (
        "Partitions that move",
        "short",
        "sum by (instance) (annulus_partitions_filling$node + annulus_partitions_draining$node)",
    ),
    ("Sent to other nodes", "Bps", "sum by (instance) (rate(annulus_link_sent_bytes_total$node[$__rate_interval]))"),
    ("Age of the newest backup", "s", "max by (instance) (annulus_backup_age_seconds$node > 0)"),
];
/// Histograms are added up, because percentiles cannot be.
const DURATIONS: &str = "sum by (instance, le) (rate(annulus_request_duration_seconds_bucket$node[$__rate_interval]))";

fn data_source() -> Value {
    json!({ "type": "prometheus", "uid": "${datasource}" })
}

/// A panel with a series for each query and node. A query comes with the end of its legend.
fn panel(title: &str, description: &str, unit: &str, queries: &[(String, String)]) -> Value {
    let target = |((query, legend), name): (&(String, String), char)| {
        let query = query.replace("$durations", DURATIONS).replace("$node", NODES);
        json!({ "refId": name, "expr": query, "legendFormat": format!("{{{{instance}}}} {legend}"), "datasource": data_source() })
    };
    json!({
        "type": "timeseries", "title": title, "description": description, "datasource": data_source(),
        "fieldConfig": { "defaults": { "unit": unit }, "overrides": [] },
        "targets": queries.iter().zip('A'..).map(target).collect::<Vec<_>>(),
    })
}

fn panel_of(alert: &Alert) -> Value {
    let queries: Vec<_> =
        alert.metrics().map(|metric| (alert.value(&metric), metric.replace("annulus_", ""))).collect();
    let metrics = alert.metrics().collect::<Vec<_>>().join(" or ");
    panel(alert.name, &format!("Act when {metrics} {}: {}.", alert.when(), alert.plain_action()), "short", &queries)
}

fn variable(name: &str, series: &str) -> Value {
    json!({
        "type": "query", "name": name, "datasource": data_source(), "query": format!("label_values({series}, {name})"),
        "refresh": 2, "multi": true, "includeAll": true, "current": { "text": "All", "value": "$__all" },
    })
}

/// The dashboard as JSON.
pub(crate) fn grafana_json() -> String {
    let overview =
        OVERVIEW.map(|(title, unit, query)| panel(title, "", unit, &[(query.to_owned(), "{{core}}".to_owned())]));
    let (mut panels, mut top) = (Vec::new(), 0);
    for (title, section) in [("Load and size", overview.to_vec()), ("Alerts", ALERTS.iter().map(panel_of).collect())] {
        panels.push(json!({ "type": "row", "title": title, "gridPos": { "x": 0, "y": top, "w": 24, "h": 1 } }));
        let height = section.len().div_ceil(PANELS_IN_ROW) * HEIGHT;
        for (at, mut panel) in section.into_iter().enumerate() {
            let (x, y) = (at % PANELS_IN_ROW * WIDTH, top + 1 + at / PANELS_IN_ROW * HEIGHT);
            panel["gridPos"] = json!({ "x": x, "y": y, "w": WIDTH, "h": HEIGHT });
            panels.push(panel);
        }
        top += 1 + height;
    }
    panels.iter_mut().zip(1..).for_each(|(panel, id)| panel["id"] = id.into());
    let variables = [
        json!({ "type": "datasource", "name": "datasource", "query": "prometheus" }),
        variable("job", "annulus_keys"),
        variable("instance", r#"annulus_keys{job=~"$job"}"#),
    ];
    let dashboard = json!({
        "uid": "annulus", "title": "Annulus", "schemaVersion": 36, "graphTooltip": 1, "refresh": "30s",
        "time": { "from": "now-1h", "to": "now" }, "templating": { "list": variables }, "panels": panels,
    });
    format!("{dashboard:#}")
}
