//! Checks the licences of third-party crates.

use super::Finding;
use crate::shell;

/// Licences that may be linked into the product. A crate that offers a choice needs one of these among it.
const LICENCES: &[&str] = &[
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "MIT",
    "MIT-0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CC0-1.0",
    "ISC",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
    "0BSD",
];

/// Crates under another licence, each with why it is accepted.
const ACCEPTED: &[(&str, &str)] = &[
    // Copyleft of its own files only, which are used unchanged; glommio needs it.
    ("bitmaps", "MPL-2.0+"),
    // The same: the failure detector, used unchanged.
    ("foca", "MPL-2.0"),
    // A permissive licence for data: the root certificates of the S3 client, on platforms without their own.
    ("webpki-root-certs", "CDLA-Permissive-2.0"),
];

/// The licence of every crate in the tree, as cargo knows it.
pub(crate) fn check() -> Result<Vec<Finding>, String> {
    let arguments =
        ["tree", "--workspace", "--edges", "all", "--target", "all", "--prefix", "none", "--format", "{p}|{l}"];
    let tree = shell::output(&mut shell::cargo(&arguments))?;
    let mut lines: Vec<&str> =
        tree.lines().map(|line| line.trim_end_matches(" (*)")).filter(|line| line.contains('|')).collect();
    lines.sort_unstable();
    lines.dedup();
    if lines.len() < 10 {
        return Err(format!("cargo tree knows only {} crates", lines.len()));
    }
    let refused = lines
        .iter()
        .filter_map(|line| line.split_once('|'))
        .filter(|(name, licence)| !is_allowed(licence) && !is_accepted(name, licence));
    Ok(refused
        .map(|(name, licence)| Finding::new("Cargo.lock", 0, format!("{name} is licensed {licence:?}")))
        .collect())
}

fn is_accepted(name: &str, licence: &str) -> bool {
    ACCEPTED.iter().any(|(crate_name, accepted)| name.split(' ').next() == Some(crate_name) && licence == *accepted)
}

/// Whether an SPDX expression can be met with the list: one side of every `OR`, all of every `AND`.
pub(crate) fn is_allowed(expression: &str) -> bool {
    let expression = expression.replace('/', " OR ");
    let expression = expression.trim();
    if let Some(inner) = expression.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'))
        && !inner.contains(['(', ')'])
    {
        return is_allowed(inner);
    }
    // AND binds tighter than OR.
    if let Some((left, right)) = split_outside(expression, " OR ") {
        return is_allowed(left) || is_allowed(right);
    }
    if let Some((left, right)) = split_outside(expression, " AND ") {
        return is_allowed(left) && is_allowed(right);
    }
    LICENCES.contains(&expression)
}

/// Splits at the first `word` that stands in no brackets.
fn split_outside<'a>(expression: &'a str, word: &str) -> Option<(&'a str, &'a str)> {
    expression.match_indices(word).find_map(|(at, _)| {
        let before = &expression[..at];
        let open = before.matches('(').count() == before.matches(')').count();
        open.then(|| (before, &expression[at + word.len()..]))
    })
}
