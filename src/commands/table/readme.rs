//! The table of commands as the manual prints it.

use super::{Group, Promise, Refusal, Row, Service, Terms, all, served};

/// All commands in one text: the served ones, then the refused ones by reason.
pub fn markdown() -> String {
    format!("{}\n{}", plain(served_rows()), refused())
}

/// The tables by name. A page has one between `<!-- NAME:begin -->` and `<!-- NAME:end -->`.
pub fn manual_tables() -> Vec<(&'static str, String)> {
    let rows = |name: &'static str| served_rows().filter(move |row| table_of(row) == name);
    let mut tables = vec![("commands", markdown()), ("refused-commands", refused()), ("promises", promises())];
    tables.extend(["server-commands", "admin-commands"].map(|name| (name, plain(rows(name)))));
    let with_promises =
        ["data-commands", "collection-commands", "stream-commands", "message-commands", "transaction-commands"];
    tables.extend(with_promises.map(|name| (name, promising(rows(name)))));
    tables
}

/// Whether a page has one or more of the [`manual_tables`], and all are current. The error says what differs, and holds
/// the block as it should be.
pub fn check_readme(readme: &str) -> Result<(), String> {
    let mut verdict =
        Err(String::from("the page has no block between <!-- commands:begin --> and <!-- commands:end -->"));
    for (name, expected) in manual_tables() {
        let (begin, end) = (format!("<!-- {name}:begin -->"), format!("<!-- {name}:end -->"));
        let Some((block, _)) = readme.split_once(&begin).and_then(|(_, rest)| rest.split_once(&end)) else {
            continue;
        };
        if block.trim() != expected.trim() {
            let mut pairs = block.trim().lines().zip(expected.trim().lines());
            let difference = match pairs.find(|(found, expected)| found != expected) {
                Some((found, expected)) => format!("found\n{found}\nexpected\n{expected}"),
                None => String::from("one of them ends early"),
            };
            return Err(format!(
                "the page's commands differ: {difference}\nThe whole block:\n{begin}\n{expected}{end}"
            ));
        }
        verdict = Ok(());
    }
    verdict
}

/// Served rows, with subcommands in place of their container.
fn served_rows() -> impl Iterator<Item = &'static Row> {
    served().flat_map(|row| row.subcommands.is_empty().then_some(row).into_iter().chain(row.served_subcommands()))
}

fn table_of(row: &Row) -> &'static str {
    match row.group {
        Group::Stream => "stream-commands",
        Group::Pubsub => "message-commands",
        Group::Transactions | Group::Scripting => "transaction-commands",
        Group::Hash | Group::List | Group::Set | Group::SortedSet | Group::Geo => "collection-commands",
        _ if row.name.starts_with("dyn.admin|") => "admin-commands",
        _ if row.promise.is_some() => "data-commands",
        _ => "server-commands",
    }
}

fn plain(rows: impl Iterator<Item = &'static Row>) -> String {
    rows.fold(String::from("| Command | Arguments | |\n|---|---|---|\n"), |text, row| text + &line(row) + "\n")
}

fn promising(rows: impl Iterator<Item = &'static Row>) -> String {
    let mut text = String::from("| Command | Arguments | | Guarantee |\n|---|---|---|---|\n");
    for row in rows {
        let mut names: Vec<String> = row.promise.iter().map(|promise| promise.terms().name.to_owned()).collect();
        names.extend(
            row.promises_by_option().map(|(option, promise)| format!("with {option}: {}", promise.terms().name)),
        );
        text.push_str(&format!("{} {} |\n", line(row), names.join("; ")));
    }
    text
}

fn promises() -> String {
    let mut kinds: Vec<(Promise, Vec<String>)> = Vec::new();
    for row in served_rows() {
        let options =
            row.promises_by_option().map(|(option, promise)| (promise, format!("{} (with {option})", row.title())));
        for (promise, title) in row.promise.map(|promise| (promise, row.title())).into_iter().chain(options) {
            match kinds.iter_mut().find(|(known, _)| *known == promise) {
                Some((_, titles)) => titles.push(title),
                None => kinds.push((promise, vec![title])),
            }
        }
    }
    let mut text =
        String::from("| Commands | Guarantee | Concurrent writes | Split | Retry |\n|---|---|---|---|---|\n");
    for (promise, titles) in kinds {
        let Terms { name, concurrent, split, retry } = promise.terms();
        text.push_str(&format!("| {} | {name} | {concurrent} | {split} | {retry} |\n", titles.join(", ")));
    }
    text
}

fn refused() -> String {
    let mut text = String::from("| Not served | Why | Instead |\n|---|---|---|\n");
    for (Refusal { why, instead }, titles) in refused_by_reason() {
        text.push_str(&format!("| {} | {why} | {instead} |\n", titles.join(", ")));
    }
    text
}

fn line(row: &Row) -> String {
    let arguments = match row.syntax {
        "" => String::new(),
        // A bar ends a table's cell even inside code.
        syntax => format!("`{}`", syntax.replace('|', "\\|")),
    };
    format!("| {} | {arguments} | {} |", row.title(), row.summary)
}

/// Refused commands, and refused subcommands of served containers, in the order of the table.
fn refused_by_reason() -> Vec<(Refusal, Vec<String>)> {
    let mut reasons: Vec<(Refusal, Vec<String>)> = Vec::new();
    let subcommands = |row: &'static Row| row.command().map_or(&[][..], |_| row.subcommands);
    for row in all().flat_map(|row| std::iter::once(row).chain(subcommands(row))) {
        let Service::Refused(refusal) = row.service else {
            continue;
        };
        match reasons.iter_mut().find(|(known, _)| *known == refusal) {
            Some((_, titles)) => titles.push(row.title()),
            None => reasons.push((refusal, vec![row.title()])),
        }
    }
    reasons
}
