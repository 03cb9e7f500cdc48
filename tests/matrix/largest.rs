//! Every command gets its largest legal arguments, alone and in a deep pipeline. It may take no memory that the node has not
//! accounted for, and may not keep its core for long. See `README.md`.

mod bounds;
mod case;
mod encoder;
mod form;
mod nodes;
mod request;
mod scale;
mod stored;
mod syntax;
mod vocabulary;

use annulus::commands::table::Row;
use support::resp::Client;
use support::retries::Retries;

use crate::cases::served_rows;
use crate::cell::Topology;
use bounds::{Bound, Outcome};
use case::Case;
use form::Form;
use nodes::Nodes;
use request::Request;
use scale::Scale;

/// Three nodes take four times as long as one, so by default they run one case in so many.
const CLUSTER_SAMPLE: u64 = 4;
/// How often cases may run again on new nodes, in one test.
const RETRIES_MAX: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Passed,
    /// It has exceeded a bound from which it is not excused.
    Exceeded,
    /// It has got an error that proves nothing.
    Malformed,
}

/// The forms of all commands that the test sends.
fn forms(client: &mut Client) -> Vec<Form> {
    let syntaxes = syntax::of_all_commands(client);
    // A container runs alone only if its arity allows it, as that of COMMAND does.
    let is_sent = |row: &&Row| (row.subcommands.is_empty() || row.check_arity(1)) && !vocabulary::is_spared(row);
    served_rows().filter(is_sent).flat_map(|row| Form::all_of(row, &syntaxes[row.name])).collect()
}

/// Sends the largest request of a case. While a limit refuses it, one of half the size follows.
fn run(nodes: &mut Nodes, case: Case<'_>, scale: Scale) -> Outcome {
    let row = case.form.row;
    let mut outcome = Outcome::default();
    for share in (0..=scale.arguments.ilog2()).map(|halvings| 1 << halvings) {
        if let Some(error) = nodes.store(case.stored(scale, share)).pop_first() {
            outcome.failure = Some(format!("while the keys were stored: {error}"));
            return outcome;
        }
        nodes.prepare_for(row);
        let request = Request::new(case, scale, share, &mut nodes.clients[0]).encode();
        let (errors, peaks) = nodes.measure(&request);
        outcome.share = share;
        outcome.add_peaks(&peaks);
        let is_refused = outcome.add_errors(case, errors);
        // A command that is refused changes nothing, but others of its pipeline may have run.
        if case.form.may_change_keys() && (!is_refused || case.shape.is_pipeline()) {
            nodes.forget_keys();
        }
        if !is_refused || outcome.failure.is_some() {
            return outcome;
        }
    }
    outcome.mistakes.insert(format!("no size is served: {}", outcome.refusal.take().unwrap_or_default()));
    outcome
}

/// Runs a case. Returns its line of the table, and its verdict.
fn check(nodes: &mut Nodes, case: Case<'_>, topology: Topology, scale: Scale) -> (String, Verdict) {
    let outcome = run(nodes, case, scale);
    let exceeded = outcome.exceeded_bounds(case, topology, scale);
    let names: Vec<String> = exceeded.iter().map(|bound| bound.name()).collect();
    let line = format!("{case:<36} {:<20} {}", names.join(","), outcome.figures());
    // What is left of this case must not count against the next one. DYN.RANGE leaves an ordered index.
    if outcome.failure.is_some() || exceeded.contains(&Bound::Resident) || case.form.row.name == "dyn.range" {
        nodes.replace();
    }
    let verdict = if !outcome.mistakes.is_empty() {
        Verdict::Malformed
    } else if exceeded.iter().all(|bound| bounds::is_excused(*bound, case, topology)) {
        Verdict::Passed
    } else {
        Verdict::Exceeded
    };
    (line, verdict)
}

fn check_all(topology: Topology) {
    let scale = if crate::is_full_run() { Scale::FULL } else { Scale::REDUCED };
    let selection = std::env::var("ANNULUS_CASE").ok();
    let mut nodes = Nodes::start(topology, scale);
    let forms = forms(&mut nodes.clients[0]);
    let mut cases: Vec<Case<'_>> = forms.iter().flat_map(Case::all_of).collect();
    let heading = format!("{:<36} {:<20} {}", format!("{topology:?}"), "exceeds", Outcome::HEADING);
    if let Some(patterns) = &selection {
        cases.retain(|case| patterns.split(' ').any(|pattern| case.matches(pattern)));
        assert!(!cases.is_empty(), "no case matches {patterns}");
        println!("{heading}");
    } else if topology == Topology::ThreeNodes && !scale.is_full {
        cases.retain(|case| case.is_sampled(CLUSTER_SAMPLE, crate::seed()));
    }
    // Commands that only read share their keys.
    cases.sort_by_key(|case| (case.stored(scale, 1), case.form.may_change_keys()));
    let mut retries = Retries::at_most(RETRIES_MAX);
    let mut retries_left = if selection.is_some() { 0 } else { RETRIES_MAX };
    let mut failures = Vec::new();
    for case in cases {
        let (mut line, mut verdict) = check(&mut nodes, case, topology, scale);
        // Background work for earlier cases, such as a compaction, counts against the case that it happens to meet.
        for _ in 0..crate::RETRIES {
            if verdict == Verdict::Exceeded && retries_left > 0 {
                retries_left -= 1;
                retries.again(&line);
                nodes.replace();
                (line, verdict) = check(&mut nodes, case, topology, scale);
            }
        }
        if selection.is_some() {
            println!("{line}");
        }
        if verdict != Verdict::Passed {
            failures.push(line);
        }
    }
    // The failures below need neither the logs nor the files of the nodes.
    drop(nodes);
    assert!(
        failures.is_empty(),
        "these cases exceed a bound, or get an error that proves nothing:\n{heading}\n{}",
        failures.join("\n")
    );
}

#[test]
fn each_placeholder_has_a_value_and_no_data_command_is_spared() {
    let mut nodes = Nodes::start(Topology::OneCore, Scale::REDUCED);
    let forms = forms(&mut nodes.clients[0]);
    for row in served_rows().filter(|row| crate::cases::is_data_command(row) && row.subcommands.is_empty()) {
        assert!(forms.iter().any(|form| form.row.name == row.name), "the data command {} is spared", row.title());
    }
}

#[test]
#[ignore = "slow"]
fn largest_requests_on_one_core() {
    check_all(Topology::OneCore);
}

#[test]
#[ignore = "slow"]
fn largest_requests_on_three_nodes() {
    check_all(Topology::ThreeNodes);
}
