//! Finds the options that were given, but change nothing in a run.
//!
//! A run of templates refuses them. A mix of GET and SET only warns, because released command lines keep working.

use super::{BadOption, RunArguments};
use crate::settings::Settings;
use crate::template::{KeyPattern, Part, Request};
use crate::workload::{Named, Operation, Write};

/// The placeholders that depend on the choice of a request's first key.
const FIRST_KEY: &[Part] = &[Part::FirstKey, Part::Number];

impl RunArguments {
    /// The options without an effect on these settings' run.
    pub(crate) fn unused(&self, settings: &Settings) -> Vec<BadOption> {
        let is_mixed = self.workload == Named::Mixed && self.command.is_empty();
        let sets = sends_set(settings);
        let has_keys = settings.requests.is_empty() || sets || sends(settings, Part::FirstKey);
        let has_prefix = has_keys || sends(settings, Part::Prefix);
        let has_numbers = has_keys || sends(settings, Part::Number);
        let draws = match settings.requests.as_slice() {
            [] => self.workload != Named::Insert,
            _ => sent_requests(settings).any(draws_keys),
        };
        let follows_pattern = self.command.iter().any(|template| template.has_any(FIRST_KEY));
        BadOption::without_effect(&[
            ("arrivals", self.arrivals.is_some() && self.closed, "the loop is closed"),
            ("gets", self.gets.is_some() && !is_mixed, "the workload is not `mixed`"),
            // INCR also chooses the keys that are read.
            ("write", self.write.is_some_and(|write| write != Write::Incr) && !sets, "nothing is written"),
            ("wait", self.wait > 0 && !sets, "nothing is written"),
            ("value-bytes", self.value_bytes.is_some() && !sends_values(settings), "no such value is written"),
            ("distribution", self.distribution.is_some() && !draws, "no key is drawn at random"),
            ("keys", self.keys.is_some() && !has_numbers && !settings.preload, "no template has __key__"),
            ("key-bytes", self.key_bytes.is_some() && !has_keys, "no template has __key__"),
            ("key-prefix", self.key_prefix.is_some() && !has_prefix, "no template has __key__ or __prefix__"),
            (
                "command-key-pattern",
                !self.command_key_pattern.is_empty() && !follows_pattern,
                "no --command has __key__",
            ),
        ])
    }
}

/// Whether the run or its preload sends values of `--value-bytes`.
pub(crate) fn sends_values(settings: &Settings) -> bool {
    (sends_set(settings) && settings.write != Write::Incr) || sends(settings, Part::Data)
}

/// Whether the run or its preload sends the command of `--write`.
fn sends_set(settings: &Settings) -> bool {
    (settings.requests.is_empty() && settings.workload.writes())
        || (settings.preload && settings.preload_operation() == Operation::Update)
}

fn sends(settings: &Settings, placeholder: Part) -> bool {
    let wanted = [placeholder];
    sent_requests(settings).any(|request| request.template.has_any(&wanted))
}

fn sent_requests(settings: &Settings) -> impl Iterator<Item = &Request> {
    settings.requests.iter().filter(|request| request.ratio > 0 || settings.preload)
}

fn draws_keys(Request { pattern, template, .. }: &Request) -> bool {
    (*pattern == KeyPattern::Random && template.has_any(FIRST_KEY)) || template.has_any(&[Part::FurtherKey])
}
