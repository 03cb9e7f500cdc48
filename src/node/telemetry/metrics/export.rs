//! Exports the published metrics as OpenMetrics text for Prometheus. Each metric appears once per core, with the label
//! `core`. Summing is left to the query.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::histogram::bucket_upper_us;
use super::table::Row;
use super::{ADDED_METRICS, Family, Kind, METRICS, MetricIndex, NodeMetrics};
use crate::node::telemetry::keyspaces::KEYSPACE_METRICS;

/// Content type of [`render`]'s text.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Debug)]
struct Exporter {
    metrics: Arc<NodeMetrics>,
}

/// All metrics as text.
pub fn render(metrics: &Arc<NodeMetrics>) -> String {
    let mut registry = Registry::with_prefix("annulus");
    registry.register_collector(Box::new(Exporter { metrics: Arc::clone(metrics) }));
    let mut out = String::with_capacity(16 * 1024);
    text::encode(&mut out, &registry).expect("writing to a string does not fail");
    out
}

impl Collector for Exporter {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        self.encode_rows(&mut encoder, METRICS)?;
        self.encode_rows(&mut encoder, ADDED_METRICS)?;
        let silence: Vec<u64> = self.metrics.silence_ms().collect();
        let help = "Milliseconds since the core's loop last turned";
        encode_cores(&mut encoder, "last_turn_ms", help, Kind::Gauge, &silence)?;
        self.encode_busy(&mut encoder)?;
        self.encode_requests(&mut encoder)?;
        self.encode_commands(&mut encoder)?;
        self.encode_keyspaces(&mut encoder)
    }
}

impl Exporter {
    fn encode_rows<M: Copy + Into<MetricIndex>>(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        rows: &[Row<M>],
    ) -> Result<(), fmt::Error> {
        for row in rows {
            let values: Vec<u64> = self.metrics.cores().iter().map(|core| core.get(row.metric)).collect();
            encode_cores(encoder, row.name, row.help, row.kind, &values)?;
        }
        Ok(())
    }

    fn encode_keyspaces(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let totals = self.metrics.keyspaces.read();
        for row in &KEYSPACE_METRICS {
            let mut metric = encoder.encode_descriptor(row.name, row.help, None, MetricType::Counter)?;
            for (name, usage) in &totals {
                let prefix = name.prefix().escape_ascii().to_string();
                let labels = [("keyspace", prefix), ("db", name.database().number().to_string())];
                ConstCounter::new((row.value)(usage)).encode(metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    fn encode_busy(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "CPU time of the core's thread, background work included; its rate is the core's utilisation";
        let mut metric = encoder.encode_descriptor("core_busy_seconds", help, None, MetricType::Counter)?;
        for (number, core) in self.metrics.cores().iter().enumerate() {
            let busy = ConstCounter::new(seconds(core.busy_us.load(Ordering::Relaxed)));
            busy.encode(metric.encode_family(&[("core", number.to_string())])?)?;
        }
        Ok(())
    }

    fn encode_requests(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Time from a request's arrival to its ready reply, with all waits, by the client's core";
        let mut metric = encoder.encode_descriptor("request_duration_seconds", help, None, MetricType::Histogram)?;
        for (number, core) in self.metrics.cores().iter().enumerate() {
            let durations = core.requests.read();
            metric.encode_family(&[("core", number.to_string())])?.encode_histogram::<[(&str, &str); 1]>(
                seconds(durations.sum_us),
                durations.count(),
                &buckets(durations.buckets()),
                None,
            )?;
        }
        Ok(())
    }

    fn encode_commands(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let name = "command_duration_seconds";
        let help = "Time for which a command ran on its core, without waits for the disk or other nodes, by family";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for family in Family::ALL {
            let latency = self.metrics.latency(family);
            let labels = [("family", family.name())];
            let counts = latency.counts.iter().enumerate().map(|(bucket, count)| (bucket_upper_us(bucket), *count));
            metric.encode_family(&labels)?.encode_histogram::<[(&str, &str); 1]>(
                seconds(latency.sum_us),
                latency.count(),
                &buckets(counts),
                None,
            )?;
        }
        Ok(())
    }
}

fn encode_cores(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    kind: Kind,
    values: &[u64],
) -> Result<(), fmt::Error> {
    let metric_type = match kind {
        Kind::Counter => MetricType::Counter,
        Kind::Gauge => MetricType::Gauge,
    };
    let mut metric = encoder.encode_descriptor(name, help, None, metric_type)?;
    for (core, value) in values.iter().enumerate() {
        let labels = [("core", core.to_string())];
        let family = metric.encode_family(&labels)?;
        match kind {
            Kind::Counter => ConstCounter::new(*value).encode(family)?,
            Kind::Gauge => ConstGauge::new(i64::try_from(*value).unwrap_or(i64::MAX)).encode(family)?,
        }
    }
    Ok(())
}

/// Buckets as (upper bound in seconds, observations in it); the encoder accumulates.
fn buckets(by_upper_us: impl Iterator<Item = (Option<u64>, u64)>) -> Vec<(f64, u64)> {
    by_upper_us.map(|(upper_us, count)| (upper_us.map_or(f64::INFINITY, seconds), count)).collect()
}

fn seconds(microseconds: u64) -> f64 {
    microseconds as f64 / 1e6
}
