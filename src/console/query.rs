//! The body of `/api/command`, the commands that it may name, and its reply.

use serde::Deserialize;
use serde_json::json;

use super::response::HttpError;
use super::routes::ApiCall;
use super::value::Value;
use crate::commands::table::{self, flag};

/// The subcommands of DYN.ADMIN behind the views. They only read, whatever their arguments.
const VIEWS: [&str; 12] = [
    "EVENTS",
    "HINTS",
    "HOTKEYS",
    "KEY",
    "KEYSPACES",
    "MEMBERS",
    "MOVES",
    "RESOURCES",
    "RING",
    "SLOW",
    "STATUS",
    "TOP",
];
/// The commands with which the page counts and browses keys.
const READS: [&str; 16] = [
    "DBSIZE", "GETRANGE", "HLEN", "HSCAN", "LLEN", "LRANGE", "PTTL", "SCAN", "SCARD", "SSCAN", "STRLEN", "TYPE",
    "XLEN", "XRANGE", "ZCARD", "ZRANGE",
];

/// A node's reply, or the text of its error reply.
pub(crate) type CommandReply = Result<Value, String>;

/// A command that the console may run.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Query {
    command: Vec<Argument>,
    #[serde(default)]
    pub(crate) database: u32,
    /// The node of `annulus dev` that runs it.
    pub(crate) node: Option<usize>,
}

#[derive(Deserialize)]
#[serde(try_from = "serde_json::Value")]
struct Argument(Vec<u8>);

impl TryFrom<serde_json::Value> for Argument {
    type Error = &'static str;

    fn try_from(json: serde_json::Value) -> Result<Self, Self::Error> {
        let bytes = json.as_str().map(Vec::from).or_else(|| from_hex(json["hex"].as_str()?));
        bytes.map(Self).ok_or("an argument is a string, or an object whose `hex` has pairs of hexadecimal digits")
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    text.as_bytes().chunks(2).map(|pair| u8::try_from(digit(&pair[0])? * 16 + digit(pair.get(1)?)?).ok()).collect()
}

impl Query {
    pub(crate) fn of(call: &ApiCall<'_>) -> Result<Self, HttpError> {
        let query: Self = call.parse()?;
        if !is_allowed(&query.arguments()) {
            return Err(HttpError::forbidden(format!(
                "the console only reads: it runs {}, DYN.TRACE of a read-only command that cannot block, \
                 and DYN.ADMIN BACKUP LIST, {}",
                READS.join(", "),
                VIEWS.join(", ")
            )));
        }
        Ok(query)
    }

    pub(crate) fn arguments(&self) -> Vec<&[u8]> {
        self.command.iter().map(|argument| &argument.0[..]).collect()
    }

    /// The parser for its reply. DYN.ADMIN escapes keys and values itself.
    pub(crate) fn parser(&self) -> fn(&[u8]) -> Value {
        if self.command.first().is_some_and(|name| is_among(&name.0, &READS)) { Value::read_data } else { Value::read }
    }
}

fn is_among(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

fn is_allowed(arguments: &[&[u8]]) -> bool {
    match arguments {
        [name, view, rest @ ..] if name.eq_ignore_ascii_case(b"DYN.ADMIN") => {
            let lists = matches!(rest, [action] if action.eq_ignore_ascii_case(b"LIST"));
            is_among(view, &VIEWS) || (view.eq_ignore_ascii_case(b"BACKUP") && lists)
        }
        [name, traced, rest @ ..] if name.eq_ignore_ascii_case(b"DYN.TRACE") => {
            // NOSCRIPT marks scripts, which can publish or hold a core, and the internal commands of backups.
            let decisive = flag::READONLY | flag::WRITE | flag::BLOCKING | flag::NOSCRIPT;
            table::resolve(traced, rest.first().copied()).is_ok_and(|row| row.flags & decisive == flag::READONLY)
        }
        [name, ..] => is_among(name, &READS),
        [] => false,
    }
}

/// The response's body.
pub(crate) fn reply_json(reply: CommandReply) -> String {
    match reply {
        Ok(value) => format!("{{\"reply\":{}}}", value.to_json()),
        Err(text) => json!({ "error": text }).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_views_and_traces_of_reads_are_allowed() {
        let allows = |line: &str| is_allowed(&line.split_whitespace().map(str::as_bytes).collect::<Vec<_>>());
        for line in ["dyn.admin status", "DYN.ADMIN RING OWNERS", "DYN.TRACE get k", "dyn.trace DYN.GET k"] {
            assert!(allows(line), "{line}");
        }
        for line in ["", "GET k", "DYN.ADMIN", "DYN.ADMIN LEAVE", "DYN.ADMIN KEYSPACE SET a"] {
            assert!(!allows(line), "{line}");
        }
        assert!(allows("scan 0") && allows("DYN.ADMIN backup list"));
        for action in ["", "NOW", "VERIFY", "NOW LIST", "LIST NOW"] {
            assert!(!allows(&format!("DYN.ADMIN BACKUP {action}")), "{action}");
        }
        for traced in ["", "SET k v", "GETEX k", "BLPOP k 0", "EVAL_RO s 1 k", "DYN.TRACE DEL k", "AUTH x", "NONE k"] {
            assert!(!allows(&format!("DYN.TRACE {traced}")), "{traced}");
        }
    }

    #[test]
    fn arguments_are_text_or_hexadecimal() {
        let bytes = |json| Argument::try_from(json).ok().map(|argument| argument.0);
        assert_eq!(bytes(json!("é")), Some("é".into()));
        assert_eq!(bytes(json!({ "hex": "00fF" })), Some(vec![0, 255]));
        for bad in [json!(1), json!({}), json!({ "hex": "0" }), json!({ "hex": "+1" }), json!({ "hex": "é" })] {
            assert_eq!(bytes(bad), None);
        }
    }
}
