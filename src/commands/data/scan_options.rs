//! Parsing of SCAN's arguments.

use annulus_object::value::CollectionType;

use crate::commands::Args;

/// SCAN's cursor and options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanOptions<'a> {
    /// Where the scan continues; 0 starts a new one.
    pub cursor: u64,
    /// Only keys that match; `None` for any.
    pub pattern: Option<&'a [u8]>,
    /// Keys to look at, at least one.
    pub count: usize,
    /// False when a TYPE was asked for that no key has.
    pub any_type: bool,
}

/// Parses SCAN's arguments, which begin with its name and the cursor. The error is the reply.
pub fn parse<'a>(args: Args<'a>) -> Result<ScanOptions<'a>, &'static str> {
    let number = |bytes: &[u8]| std::str::from_utf8(bytes).ok()?.parse::<u64>().ok();
    let cursor = number(args[1]).ok_or("ERR invalid cursor")?;
    let mut options = ScanOptions { cursor, pattern: None, count: 10, any_type: true };
    let mut rest = &args[2..];
    while let [name, value, others @ ..] = rest {
        rest = others;
        if name.eq_ignore_ascii_case(b"match") {
            options.pattern = (*value != b"*").then_some(*value);
        } else if name.eq_ignore_ascii_case(b"count") {
            let count = number(value).ok_or("ERR value is not an integer or out of range")?;
            options.count = usize::try_from(count).ok().filter(|count| *count > 0).ok_or("ERR syntax error")?;
        } else if name.eq_ignore_ascii_case(b"type") {
            options.any_type = type_name(value).is_some();
        } else {
            return Err("ERR syntax error");
        }
    }
    if rest.is_empty() { Ok(options) } else { Err("ERR syntax error") }
}

fn type_name(argument: &[u8]) -> Option<&'static str> {
    let mut names = CollectionType::ALL.map(CollectionType::name).into_iter().chain(["string", "stream"]);
    names.find(|name| argument.eq_ignore_ascii_case(name.as_bytes()))
}

/// The type that valid arguments ask for: the name of a stored one, or `none`.
pub(crate) fn wanted_type(args: Args<'_>) -> Option<&'static str> {
    let option = args[2..].chunks(2).rfind(|option| option[0].eq_ignore_ascii_case(b"type"))?;
    Some(type_name(option[1]).unwrap_or("none"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &'static str) -> Result<ScanOptions<'static>, &'static str> {
        let args: Vec<&[u8]> = text.split_ascii_whitespace().map(str::as_bytes).collect();
        parse(args.leak())
    }

    #[test]
    fn options_in_any_order_and_what_is_none() {
        let all = ScanOptions { cursor: 7, pattern: Some(b"a*"), count: 3, any_type: false };
        assert_eq!(parsed("SCAN 7 count 3 MATCH a* type vectorset"), Ok(all));
        let none = ScanOptions { cursor: 0, pattern: None, count: 10, any_type: true };
        assert_eq!(parsed("SCAN 0 MATCH * TYPE STRING"), Ok(none));
        for (text, error) in [
            ("SCAN x", "ERR invalid cursor"),
            ("SCAN -1", "ERR invalid cursor"),
            ("SCAN 0 COUNT", "ERR syntax error"),
            ("SCAN 0 COUNT 0", "ERR syntax error"),
            ("SCAN 0 COUNT x", "ERR value is not an integer or out of range"),
            ("SCAN 0 LIMIT 1", "ERR syntax error"),
        ] {
            assert_eq!(parsed(text), Err(error), "{text}");
        }
    }
}
