//! When an operator should act. One table gives the manual's rows, the Prometheus rules and the dashboard's panels, so they
//! cannot drift apart.
//!
//! A query yields one series for each node, with the labels `job` and `instance`. `$node` stands for its label matchers.

mod table;

use std::fmt::Write;

pub(super) use table::ALERTS;

/// It holds two samples at Prometheus' default scrape interval.
const WINDOW: &str = "2m";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Severity {
    /// Data or availability is at risk now.
    Page,
    Warning,
}

#[derive(Debug, Clone, Copy)]
enum Condition {
    /// A gauge of some core is above this value.
    Above(u64),
    /// A counter has risen within [`WINDOW`].
    Grows,
    /// A value of the metric `$metric` is compared. The words say the same for the manual.
    Query { value: &'static str, comparison: &'static str, words: &'static str },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Alert {
    /// Without the prefix `Annulus`.
    pub(super) name: &'static str,
    severity: Severity,
    /// Their names without `annulus_`, between blanks. Each has a rule of its own.
    metrics: &'static str,
    condition: Condition,
    /// How long the condition must hold.
    minutes: u32,
    /// In Markdown.
    action: &'static str,
}

fn fill(template: &str, metric: &str) -> String {
    template.replace("$metric", metric).replace("$window", WINDOW)
}

impl Alert {
    pub(super) fn metrics(&self) -> impl Iterator<Item = String> {
        self.metrics.split(' ').map(|name| format!("annulus_{name}"))
    }

    /// The query for the value that is compared.
    pub(super) fn value(&self, metric: &str) -> String {
        let template = match self.condition {
            Condition::Above(_) => "max by (job, instance) ($metric$node)",
            Condition::Grows => "sum by (job, instance) (increase($metric$node[$window]))",
            Condition::Query { value, .. } => value,
        };
        fill(template, metric)
    }

    fn expression(&self, metric: &str) -> String {
        let comparison = match self.condition {
            Condition::Above(limit) => format!("> {limit}"),
            Condition::Grows => "> 0".to_owned(),
            Condition::Query { comparison, .. } => fill(comparison, metric),
        };
        format!("{} {comparison}", self.value(metric)).replace("$node", "")
    }

    /// The condition in words, in Markdown.
    pub(super) fn when(&self) -> String {
        let condition = match self.condition {
            Condition::Above(limit) => format!("is above {limit}"),
            Condition::Grows => "grows".to_owned(),
            Condition::Query { words, .. } => words.to_owned(),
        };
        if self.minutes == 0 { condition } else { format!("{condition} for {} min", self.minutes) }
    }

    /// The action as plain text, with a command in the place of each link to the manual.
    pub(super) fn plain_action(&self) -> String {
        let (mut text, mut rest) = (String::new(), self.action);
        while let Some((before, link)) = rest.split_once('[') {
            let (words, target) = link.split_once("](").expect("the table has brackets only in links");
            let (page, after) = target.split_once(".md").expect("a link leads to a page");
            write!(text, "{before}{words} (`annulus help {page}`)").expect("writing to a string");
            rest = after.split_once(')').expect("a link ends").1;
        }
        text + rest
    }
}

/// A rule file for Prometheus. A JSON string is also a YAML string.
pub(crate) fn prometheus_rules() -> String {
    let quoted = |text: String| serde_json::Value::from(text).to_string();
    let mut lines = vec!["groups:\n  - name: annulus\n    rules:".to_owned()];
    for (alert, metric) in ALERTS.iter().flat_map(|alert| alert.metrics().map(move |metric| (alert, metric))) {
        let severity = if alert.severity == Severity::Page { "critical" } else { "warning" };
        let summary = format!("{{{{ $labels.instance }}}}: {metric} {}", alert.when());
        lines.extend([
            format!("      - alert: Annulus{}", alert.name),
            format!("        expr: {}", quoted(alert.expression(&metric))),
            format!("        for: {}m", alert.minutes),
            format!("        labels: {{severity: {severity}, metric: {metric}}}"),
            format!("        annotations:\n          summary: {}", quoted(summary)),
            format!("          description: {}", quoted(alert.plain_action())),
        ]);
    }
    lines.join("\n")
}

/// The manual's table.
pub fn manual_table() -> String {
    let row = |alert: &Alert| {
        let metrics = alert.metrics().map(|metric| format!("`{metric}`")).collect::<Vec<_>>().join(" ");
        let name = if alert.severity == Severity::Page { format!("**{}**", alert.name) } else { alert.name.to_owned() };
        format!("| {name} | {metrics} | {} | {} |\n", alert.when(), alert.action)
    };
    ALERTS
        .iter()
        .map(row)
        .fold("| alert | metric | act when it | do |\n|---|---|---|---|\n".to_owned(), |table, row| table + &row)
}
