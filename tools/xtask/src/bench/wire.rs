//! Sends one command over its own connection, for status queries. It is not a load client.
//!
//! Invariant: every read and write has a deadline; an error reply is an error.

use std::time::Duration;
use support::resp::{Client, Reply};

/// The end of the error for a null reply.
pub(crate) const NO_VALUE: &str = "there is no value";

/// Sends a command and returns the reply's text: a simple or bulk string, a number, or an array's items, one per line.
/// A null item is an empty line.
pub(crate) fn ask(port: u16, words: &[&str], deadline: Duration) -> Result<String, String> {
    let what = || words.first().copied().unwrap_or_default();
    exchange(port, words, deadline).map_err(|error| format!("{} on port {port}: {error}", what()))
}

fn exchange(port: u16, words: &[&str], deadline: Duration) -> Result<String, String> {
    let mut client = Client::try_connect(port).map_err(|error| error.to_string())?;
    client.set_timeout(deadline);
    let arguments: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    let reply = client.try_command(&arguments).map_err(|error| error.to_string())?;
    if reply.is_null() { Err(NO_VALUE.into()) } else { text(reply) }
}

/// The text of a reply, as [`ask`] describes it.
pub(super) fn text(reply: Reply) -> Result<String, String> {
    match reply {
        Reply::Simple(text) => Ok(text),
        Reply::Integer(number) => Ok(number.to_string()),
        Reply::NullBulk => Ok(String::new()),
        Reply::Bulk(bytes) => String::from_utf8(bytes).map_err(|_| "the value is no text".into()),
        Reply::Aggregate(_, items) => Ok(items.into_iter().map(text).collect::<Result<Vec<_>, _>>()?.join("\n")),
        other => Err(other.to_string()),
    }
}

/// A field of INFO.
pub(crate) fn field(info: &str, name: &str) -> Option<u64> {
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(':')?.trim().parse().ok();
    info.lines().find_map(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_text_or_errors() {
        let items = vec![Reply::Bulk(b"a".into()), Reply::NullBulk, Reply::Aggregate(b'*', vec![Reply::Integer(0)])];
        assert_eq!(text(Reply::Aggregate(b'*', items)), Ok("a\n\n0".into()));
        assert_eq!(text(Reply::Error("LOADING wait".into())), Err("-LOADING wait".into()));
    }

    #[test]
    fn fields_of_info_are_found_by_their_whole_name() {
        let info = "# Stats\r\ntotal_commands:7\r\ntotal_commands_processed:42\r\n";
        assert_eq!(field(info, "total_commands_processed"), Some(42));
        assert_eq!(field(info, "processed"), None);
    }
}
