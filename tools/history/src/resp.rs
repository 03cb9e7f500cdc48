//! Requests and replies in RESP2.

use std::fmt;

macro_rules! run_calls {
    () => {
        "local replies = {} for i, call in ipairs(ARGV) do local words = {} \
         for word in string.gmatch(call, '[^,]+') do words[#words + 1] = word end \
         replies[i] = redis.call(unpack(words)) end"
    };
}

/// Arrays nest at most this deep in a reply.
const DEPTH_MAX: usize = 8;
/// Sets the key to `ARGV[2]` if its value is `ARGV[1]`.
pub(crate) const COMPARE_AND_SET: &str =
    "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end redis.call('set', KEYS[1], ARGV[2]) return 1";
/// Deletes the key if its value is `ARGV[1]`.
pub(crate) const COMPARE_AND_DELETE: &str =
    "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('del', KEYS[1])";
/// Runs each argument as a command with commas for spaces, and returns the replies.
pub(crate) const CALLS: &str = concat!(run_calls!(), " return replies");
/// The same for one key. It is another script, because a node remembers which scripts touch further keys.
pub(crate) const CALL: &str = concat!(run_calls!(), " return {replies[1]}");
/// Sets its key and runs the commands, unless the key exists.
pub(crate) const ONCE: &str = concat!("if redis.call('setnx', KEYS[1], 1) == 0 then return end ", run_calls!());
/// Moves `ARGV[1]` from the first account to the second, if the first has as much.
const TRANSFER: &str = "if tonumber(redis.call('get', KEYS[1]) or 0) < tonumber(ARGV[1]) then return 0 end \
    redis.call('decrby', KEYS[1], ARGV[1]) redis.call('incrby', KEYS[2], ARGV[1]) return 1";
/// The words that stand for the scripts in a request's text.
const SCRIPTS: [(&str, &str); 6] = [
    ("<compare-and-set>", COMPARE_AND_SET),
    ("<compare-and-delete>", COMPARE_AND_DELETE),
    ("<calls>", CALLS),
    ("<call>", CALL),
    ("<once>", ONCE),
    ("<transfer>", TRANSFER),
];

/// A command's name and arguments.
pub type Command = Vec<Vec<u8>>;

/// One command, or the commands from MULTI to EXEC. The server sends one reply for each command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The commands in send order.
    pub commands: Vec<Command>,
}

impl Request {
    /// Splits `text` into commands at semicolons, and each command into arguments at spaces. Words such as
    /// `<compare-and-set>` stand for the Lua scripts that the checkers know. `EVAL <calls> 0 GET,a INCR,b` runs any commands.
    pub fn parse(text: &str) -> Self {
        let argument = |word: &str| {
            SCRIPTS.iter().find(|(name, _)| *name == word).map_or(word, |(_, script)| script).as_bytes().to_vec()
        };
        let command = |text: &str| text.split_whitespace().map(argument).collect();
        Self { commands: text.split(';').map(command).collect() }
    }

    /// The bytes that a client sends.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for command in &self.commands {
            bytes.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
            for argument in command {
                bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
                bytes.extend_from_slice(argument);
                bytes.extend_from_slice(b"\r\n");
            }
        }
        bytes
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |bytes: &Vec<u8>| match SCRIPTS.iter().find(|(_, script)| script.as_bytes() == bytes) {
            Some((name, _)) => (*name).to_owned(),
            None => String::from_utf8_lossy(bytes).into_owned(),
        };
        let command = |command: &Command| command.iter().map(word).collect::<Vec<_>>().join(" ");
        f.write_str(&self.commands.iter().map(command).collect::<Vec<_>>().join("; "))
    }
}

/// A parsed reply. The null array and the null string are both `Null`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Status(String),
    Error(String),
    Integer(i64),
    Bulk(String),
    Null,
    Array(Vec<Reply>),
}

/// Why bytes do not begin with a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParseError {
    Incomplete,
    Malformed,
}

impl Reply {
    /// The first reply in `bytes`, and the bytes after it.
    pub(crate) fn parse(bytes: &[u8]) -> Result<(Self, &[u8]), ParseError> {
        Self::parse_nested(bytes, 0)
    }

    fn parse_nested(bytes: &[u8], depth: usize) -> Result<(Self, &[u8]), ParseError> {
        let end = bytes.windows(2).position(|pair| pair == b"\r\n").ok_or(ParseError::Incomplete)?;
        let (kind, line) = bytes[..end].split_first().ok_or(ParseError::Malformed)?;
        let (line, mut rest) = (String::from_utf8_lossy(line), &bytes[end + 2..]);
        let number = || line.parse::<i64>().map_err(|_| ParseError::Malformed);
        let length = || usize::try_from(number()?).map_err(|_| ParseError::Malformed);
        let reply = match kind {
            b'+' => Self::Status(line.into_owned()),
            b'-' => Self::Error(line.into_owned()),
            b':' => Self::Integer(number()?),
            b'$' | b'*' if line == "-1" => Self::Null,
            b'$' => {
                let (value, after) = rest.split_at_checked(length()?).ok_or(ParseError::Incomplete)?;
                let (terminator, after) = after.split_at_checked(2).ok_or(ParseError::Incomplete)?;
                if terminator != b"\r\n" {
                    return Err(ParseError::Malformed);
                }
                rest = after;
                Self::Bulk(String::from_utf8_lossy(value).into_owned())
            }
            b'*' if depth < DEPTH_MAX => {
                let mut elements = Vec::new();
                for _ in 0..length()? {
                    let (element, after) = Self::parse_nested(rest, depth + 1)?;
                    elements.push(element);
                    rest = after;
                }
                Self::Array(elements)
            }
            _ => return Err(ParseError::Malformed),
        };
        Ok((reply, rest))
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(text) => f.write_str(text),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Bulk(text) => write!(f, "\"{text}\""),
            Self::Null => f.write_str("nil"),
            Self::Array(elements) => {
                write!(f, "[{}]", elements.iter().map(Self::to_string).collect::<Vec<_>>().join(", "))
            }
        }
    }
}
