//! The server's layering: a layer uses only the layers below it in the first table of `src/README.md`.
//!
//! The check reads the `crate::` and `super::` paths of each source file. Tests and comments may name any layer. A
//! row of the table may list several modules, and a module belongs to the row that names it most exactly.

use super::{Finding, Source};

const README: &str = "src/README.md";
/// Modules at the crate's root that any layer may use. A layer re-exports its released paths from `compat`.
const UNLAYERED: &[&str] = &["bugs", "compat", "limits", "node_meta"];

/// Checks every source file that belongs to a layer.
pub(crate) fn check(sources: &[Source]) -> Vec<Finding> {
    let layers = sources.iter().find(|source| source.path == README).map(|readme| layers(&readme.text));
    let Some(layers) = layers.filter(|layers| !layers.is_empty()) else {
        return vec![Finding::new(README, 0, "there is no table of layers")];
    };
    sources.iter().flat_map(|source| check_file(source, &layers)).collect()
}

/// A module that the table names, and its row. Row 0 is the top layer.
#[derive(Clone, Copy)]
struct Layer<'a> {
    module: &'a str,
    row: usize,
}

/// The modules in the table whose first column is `layer`.
fn layers(readme: &str) -> Vec<Layer<'_>> {
    let rows = readme.lines().skip_while(|line| !line.starts_with("| layer |"));
    let cells = rows.map_while(|line| line.split('|').nth(1));
    let mut layers = Vec::new();
    for (row, cell) in cells.enumerate() {
        let modules = cell.split('`').skip(1).step_by(2);
        layers.extend(modules.map(|module| Layer { module: module.trim_end_matches('/'), row }));
    }
    layers
}

fn check_file(source: &Source, layers: &[Layer<'_>]) -> Vec<Finding> {
    let module = source.path.strip_prefix("src/").and_then(|path| path.strip_suffix(".rs")).unwrap_or_default();
    if module.split('/').any(|name| name == "tests") {
        return Vec::new();
    }
    let Some(own) = layer_of(module, layers) else { return Vec::new() };
    let mut findings = Vec::new();
    for (line, used) in used_paths(&source.text, module) {
        if UNLAYERED.iter().any(|module| is_within(&used, module)) {
            continue;
        }
        let what = match layer_of(&used, layers) {
            Some(layer) if layer.row >= own.row => continue,
            Some(layer) => format!("{} uses {}, which is above it in {README}", own.module, layer.module),
            None => format!("crate::{} is in no layer of {README}", used.replace('/', "::")),
        };
        findings.push(Finding::new(&source.path, line, what));
    }
    findings.dedup();
    findings
}

/// The innermost module of the table that contains a path.
fn layer_of<'a>(path: &str, layers: &[Layer<'a>]) -> Option<Layer<'a>> {
    layers.iter().copied().filter(|layer| is_within(path, layer.module)).max_by_key(|layer| layer.module.len())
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
        let is_visibility = code[..start].ends_with("pub(in ");
        if !is_visibility && !code[..start].ends_with(|letter| is_in_name(letter) || letter == ':') {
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
