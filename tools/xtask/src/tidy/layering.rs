//! The server's layering: a layer uses only the layers below it in the first table of `src/README.md`.
//!
//! The check reads the `crate::` and `super::` paths of each source file. Tests and comments may name any layer, and a
//! layer may use the layer that contains it.

use super::{Finding, Source};

const README: &str = "src/README.md";
/// Modules at the crate's root that any layer may use. A layer re-exports its released paths from `compat`.
const UNLAYERED: &[&str] = &["bugs", "compat", "limits", "node_meta"];
/// The exception that the README states: a layer, and the modules above it that it may use.
const EXCEPTION: (&str, &[&str]) =
    ("shard/routing", &["shard/clients/pending_acks", "shard/clients/replies", "shard/clients/session"]);

/// Checks every source file that belongs to a layer.
pub(crate) fn check(sources: &[Source]) -> Vec<Finding> {
    let layers = sources.iter().find(|source| source.path == README).map(|readme| layers(&readme.text));
    let Some(layers) = layers.filter(|layers| !layers.is_empty()) else {
        return vec![Finding::new(README, 0, "there is no table of layers")];
    };
    sources.iter().flat_map(|source| check_file(source, &layers)).collect()
}

/// The directories in the table whose first column is `layer`, from top to bottom.
fn layers(readme: &str) -> Vec<&str> {
    let rows = readme.lines().skip_while(|line| !line.starts_with("| layer |"));
    let cells = rows.map_while(|line| line.split('|').nth(1));
    cells.filter_map(|cell| Some(cell.split('`').nth(1)?.trim_end_matches('/'))).collect()
}

fn check_file(source: &Source, layers: &[&str]) -> Vec<Finding> {
    let module = source.path.strip_prefix("src/").and_then(|path| path.strip_suffix(".rs")).unwrap_or_default();
    let is_test = module.split('/').any(|name| name == "tests");
    let Some(own) = layer_of(module, layers).filter(|_| !is_test) else { return Vec::new() };
    let mut findings = Vec::new();
    for (line, used) in used_paths(&source.text, module) {
        let is_among = |modules: &[&str]| modules.iter().any(|module| is_within(&used, module));
        if is_among(UNLAYERED) || (layers[own] == EXCEPTION.0 && is_among(EXCEPTION.1)) {
            continue;
        }
        let what = match layer_of(&used, layers) {
            Some(layer) if layer >= own || is_within(layers[own], layers[layer]) => continue,
            Some(layer) => format!("{} uses {}, which is above it in {README}", layers[own], layers[layer]),
            None => format!("crate::{} is in no layer of {README}", used.replace('/', "::")),
        };
        findings.push(Finding::new(&source.path, line, what));
    }
    findings.dedup();
    findings
}

/// The row of the innermost layer that contains a path.
fn layer_of(path: &str, layers: &[&str]) -> Option<usize> {
    (0..layers.len()).filter(|row| is_within(path, layers[*row])).max_by_key(|row| layers[*row].len())
}

fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The paths into its own crate that a module's code names, each with its line: from the crate's root, joined by `/`.
fn used_paths(text: &str, module: &str) -> Vec<(usize, String)> {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code = text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n");
    let module: Vec<&str> = module.split('/').collect();
    let mut found = Vec::new();
    for (start, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if !code[..start].ends_with(|letter| is_in_name(letter) || letter == ':') {
            let line = code[..start].matches('\n').count() + 1;
            read_tree(&code[start..], module.clone(), &mut |path| found.push((line, path)));
        }
    }
    found
}

/// Reads a path or a tree such as `a::{b, c::d}` relative to `path`, and visits each leaf. Returns the text behind it.
fn read_tree<'a>(mut text: &'a str, mut path: Vec<&'a str>, visit: &mut dyn FnMut(String)) -> &'a str {
    while !text.starts_with('{') {
        let (name, rest) = text.split_at(text.find(|letter| !is_in_name(letter)).unwrap_or(text.len()));
        match name {
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" | "" => {}
            _ => path.push(name),
        }
        let Some(rest) = rest.strip_prefix("::") else {
            visit(path.join("/"));
            return rest;
        };
        text = rest;
    }
    while let Some(item) = text.strip_prefix(['{', ',']) {
        text = item.trim_start();
        if !text.starts_with('}') {
            // Behind a leaf there may be `*` or `as name`.
            text = read_tree(text, path.clone(), visit).trim_start_matches(|letter| !matches!(letter, ',' | '}'));
        }
    }
    text.strip_prefix('}').unwrap_or(text)
}

fn is_in_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}
