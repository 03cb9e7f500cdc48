//! Tells the secrets of a secret file from its comments.
//!
//! Releases up to 0.2.0 took every line for a secret, so a running cluster's secret may begin with `#`. Such a line
//! stays the secret if the file has no other candidate.
//!
//! Invariant: beside a secret, a comment is never a second one.

use super::SECRET_BYTES_MIN;

const COMMENT_MARKERS: [&str; 3] = ["#", "; ", "// "];

/// A line that is not blank.
#[derive(Clone, Copy)]
pub(super) struct Line<'a> {
    /// From 1.
    pub(super) number: usize,
    pub(super) text: &'a str,
}

impl<'a> Line<'a> {
    /// The text without the backslash that escapes a comment marker.
    pub(super) fn secret(&self) -> &'a str {
        self.text.strip_prefix('\\').filter(|rest| is_comment(rest)).unwrap_or(self.text)
    }

    /// Whether a password generator could have written the line.
    fn looks_generated(&self) -> bool {
        self.text.len() >= SECRET_BYTES_MIN
            && !self.text.contains(char::is_whitespace)
            && self.text.contains(char::is_alphanumeric)
    }
}

/// A line, by its number, that the operator may have meant otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ambiguity {
    /// The line counts as the secret, but begins like a comment.
    TakenAsSecret(usize),
    /// The line counts as a comment, but looks like a secret.
    TakenAsComment(usize),
}

fn is_comment(text: &str) -> bool {
    COMMENT_MARKERS.iter().any(|marker| text.starts_with(marker))
}

/// The lines that hold secrets.
pub(super) fn secret_lines(text: &str) -> (Vec<Line<'_>>, Option<Ambiguity>) {
    let lines = (1..).zip(text.lines()).map(|(number, text)| Line { number, text: text.trim() });
    let (comments, secrets): (Vec<Line>, Vec<Line>) =
        lines.filter(|line| !line.text.is_empty()).partition(|line| is_comment(line.text));
    let generated: Vec<Line> = comments.iter().copied().filter(Line::looks_generated).collect();
    match (&secrets[..], &comments[..], &generated[..]) {
        ([], [only], _) | ([], _, [only]) => (vec![*only], Some(Ambiguity::TakenAsSecret(only.number))),
        _ => (secrets, generated.first().map(|line| Ambiguity::TakenAsComment(line.number))),
    }
}
