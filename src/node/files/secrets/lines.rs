//! Tells the secrets of a secret file from its comments.
//!
//! Releases up to 0.2.0 took every line for a secret, so a running cluster's secret may begin with `#`. Such a line
//! stays the secret if the file has no other candidate.
//!
//! Invariant: beside a secret, a comment is never a second one.

use super::SECRET_BYTES_MIN;
use crate::config::text_file::MARK;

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
        self.text.len() >= SECRET_BYTES_MIN && is_word(self.text)
    }
}

/// A line, by its number, that the operator may have meant otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ambiguity {
    /// The file's only line counts as the secret. It begins like a comment, but looks generated.
    TakenAsSecret(usize),
    /// The line counts as the secret, but may well be a comment: it is prose, or one of several that begin so.
    GuessedSecret(usize),
    /// The line counts as one of two secrets, but may be a comment without a marker.
    ProseBesideSecret(usize),
    /// The line counts as a comment, but looks like a secret.
    TakenAsComment(usize),
}

fn is_word(text: &str) -> bool {
    !text.contains(char::is_whitespace) && text.contains(char::is_alphanumeric)
}

/// Any punctuation but a backslash begins a comment. A single word needs `#`, because generated secrets begin with the
/// other characters too.
fn is_comment(text: &str) -> bool {
    // Concatenated files have a byte-order mark on a later line.
    let text = text.trim_start_matches(MARK).trim_start();
    let has_marker = text.starts_with(|first: char| first.is_ascii_punctuation() && first != '\\');
    text.starts_with('#') || has_marker && !is_word(text)
}

/// The lines that hold secrets.
pub(super) fn secret_lines(text: &str) -> (Vec<Line<'_>>, Option<Ambiguity>) {
    let lines = (1..).zip(text.lines()).map(|(number, text)| Line { number, text: text.trim() });
    let (comments, secrets): (Vec<Line>, Vec<Line>) =
        lines.filter(|line| !line.text.is_empty()).partition(|line| is_comment(line.text));
    let generated: Vec<Line> = comments.iter().copied().filter(Line::looks_generated).collect();
    match (&secrets[..], &comments[..], &generated[..]) {
        ([], [only], [_]) => (vec![*only], Some(Ambiguity::TakenAsSecret(only.number))),
        ([], [only], _) | ([], _, [only]) => (vec![*only], Some(Ambiguity::GuessedSecret(only.number))),
        ([prose, _] | [_, prose], ..) if !is_word(prose.text) => {
            let ambiguity = Ambiguity::ProseBesideSecret(prose.number);
            (secrets, Some(ambiguity))
        }
        _ => (secrets, generated.first().map(|line| Ambiguity::TakenAsComment(line.number))),
    }
}
