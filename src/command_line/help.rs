//! `annulus help TOPIC`: finds a page of the manual, and shows it through a pager on a terminal.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;

use clap::CommandFactory;

use super::{Cli, EXIT_CODES, EXIT_USAGE, Invocation, Refusal};
use crate::manual;

/// The text of `annulus --help` below the commands.
pub(super) fn overview() -> String {
    format!(
        "Manual: annulus help TOPIC\n{}\
         A question works too, or a term, or the name of a Redis command, setting, metric or error.\n\n{EXIT_CODES}",
        manual::topics()
    )
}

/// The answer to `annulus help TOPIC`. `None` for all other arguments: clap answers `help` and `help serve`.
pub(super) fn of_topic(arguments: &[OsString]) -> Option<Result<Invocation, Refusal>> {
    let [_, command, first, ..] = arguments else { return None };
    // `help version` and `help dev cut` name commands, but `help version vector` names a topic.
    let is_meant = |subcommand: &clap::Command| arguments.len() == 3 || subcommand.has_subcommands();
    if command != "help" || first == "help" || Cli::command().find_subcommand(first).is_some_and(is_meant) {
        return None;
    }
    if first == "--help" || first == "-h" {
        return Some(Err(Refusal { text: overview(), code: 0 }));
    }
    let query = arguments[2..].iter().map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    Some(manual::answer(&query).map(Invocation::Help).ok_or_else(|| unknown(&query)))
}

fn unknown(query: &str) -> Refusal {
    let mut text = format!("error: the manual has no topic {query:?}. The nearest are:\n");
    for (topic, page) in manual::nearest(query) {
        text += &format!("  annulus help {topic:<16} {}\n", page.question);
    }
    Refusal { text: text + "`annulus help index` lists all pages.", code: EXIT_USAGE }
}

/// Shows a page: on a terminal through `$PAGER` or `less`, and otherwise on standard output.
pub fn show(text: &str) {
    if !(io::stdout().is_terminal() && page(text).unwrap_or(false)) {
        // A closed pipe is the reader's choice.
        let _ = io::stdout().lock().write_all(text.as_bytes());
    }
}

/// Whether a pager has run.
fn page(text: &str) -> io::Result<bool> {
    let pager = std::env::var_os("PAGER").unwrap_or_else(|| "less -FX".into());
    if pager.is_empty() {
        return Ok(false);
    }
    // Ctrl-C is for the pager. If this process ended first, the shell and the pager would both read the terminal.
    signal_hook::flag::register(signal_hook::consts::SIGINT, Arc::default())?;
    let mut child = Command::new("sh").arg("-c").arg(pager).stdin(Stdio::piped()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // The reader may quit before the end.
        let _ = input.write_all(text.as_bytes());
    }
    // With these codes the shell reports that it could not start the program.
    Ok(!matches!(child.wait()?.code(), Some(126 | 127)))
}
