//! The file of `annulus admin configure`: lines `keyspace PREFIX FIELDS` and `user NAME RULES`, and comments.
//!
//! This module only splits it. The node judges the fields and rules, as it does those of a command.

use annulus_net::resp::split_words;

use crate::config::text_file;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Definitions {
    /// The number of each keyspace's line, and its words after `keyspace`.
    pub(super) keyspaces: Vec<(usize, Vec<Vec<u8>>)>,
    /// The number of each user's line, and that line.
    pub(super) users: Vec<(usize, String)>,
}

impl Definitions {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut definitions = Self::default();
        for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
            definitions.add(number, line.trim_ascii()).map_err(|why| format!("line {number}: {why}"))?;
        }
        if definitions == Self::default() {
            return Err("it has no line `keyspace PREFIX FIELDS` or `user NAME RULES`".to_owned());
        }
        Ok(definitions)
    }

    fn add(&mut self, number: usize, line: &str) -> Result<(), String> {
        if line.trim_start().is_empty() || line.trim_start().starts_with('#') {
            return Ok(());
        }
        if let Some(hint) = text_file::typography(line) {
            return Err(hint);
        }
        let (kind, rest) = line.split_once([' ', '\t']).unwrap_or((line, ""));
        if kind.eq_ignore_ascii_case("user") {
            // The node would take the quotes for a part of the password, or quote a detached password in its error.
            if rest
                .split_ascii_whitespace()
                .any(|rule| rule == ">" || rule.starts_with(">\"") || rule.starts_with(">'"))
            {
                return Err("write a password right after `>`, without quotes or spaces, or give `#` and its SHA-256"
                    .to_owned());
            }
            self.users.push((number, format!("user {rest}")));
            return Ok(());
        }
        if !kind.eq_ignore_ascii_case("keyspace") {
            return Err("it begins with neither `keyspace` nor `user`, and is no comment".to_owned());
        }
        let words = split_words(rest.as_bytes()).ok_or("a quote is not closed, or no space follows it")?;
        match words.as_slice() {
            [] => return Err("`keyspace` needs a prefix".to_owned()),
            [_, fields @ ..] if fields.iter().any(|word| word.starts_with(b"#")) => {
                return Err("a comment needs a line of its own".to_owned());
            }
            _ => self.keyspaces.push((number, words)),
        }
        Ok(())
    }
}

/// An ACL file with these users. Each keeps the number of its line, so that the node's errors name the right one.
pub(super) fn acl_file<'a>(users: impl IntoIterator<Item = &'a (usize, String)>) -> String {
    let mut text = String::new();
    let mut last = 1;
    for (number, line) in users {
        text.extend(std::iter::repeat_n('\n', number - last));
        text.push_str(line);
        last = *number;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_keep_their_numbers_under_every_line_ending() {
        for ending in ["\n", "\r\n", "\r"] {
            let text = ["# the shop’s", "Keyspace \"a b\"\tttl 1h ", "", "  USER shop on", "user b"].join(ending);
            let parsed = Definitions::parse(&text).unwrap();
            assert_eq!(parsed.keyspaces, [(2, vec![b"a b".to_vec(), b"ttl".to_vec(), b"1h".to_vec()])]);
            assert_eq!(acl_file(&parsed.users), "\n\n\nuser shop on\nuser b");
        }
    }

    #[test]
    fn what_could_be_misread_is_refused_by_name() {
        for (line, why) in [
            ("keyspace cart:\u{a0}preset\u{a0}cart", "no-break space (U+00A0)"),
            ("user shop on >secret\u{202f}~*", "no-break space (U+202F)"),
            ("keyspace cart:\u{200b} preset cart", "invisible character (U+200B)"),
            ("keyspace “cart:” preset cart", "typographic quote"),
            ("keyspace \"cart: preset cart", "not closed"),
            ("keyspace cart: preset cart # carts", "line of its own"),
            ("user shop on >\"secret\"", "without quotes"),
            ("user shop on > secret", "without quotes"),
            ("keyspace", "needs a prefix"),
            ("keyspaces cart:", "neither"),
        ] {
            let error = Definitions::parse(&format!("\n{line}")).unwrap_err();
            assert!(error.starts_with("line 2: ") && error.contains(why), "{error}");
        }
        assert!(Definitions::parse("# nothing\n").unwrap_err().contains("no line"));
    }
}
