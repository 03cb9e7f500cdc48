//! Conversion of errors for the script and for the client.
//!
//! Redis raises two kinds: messages, which are strings, and error replies, which are tables with a field `err`.
//! `mlua` raises a Rust error as a userdata, so [`caught`] converts the error before a script sees it.

use crate::sandbox::{LIBRARY_NAME, OWN_NAME, SCRIPT_NAME};
use mlua::{Error, IntoLua, Lua, Result, Value};

/// The text of a raised error is cut after this many bytes.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// How far up the stack the script's own code is looked for.
const FRAMES_MAX: usize = 8;
/// What Lua itself raises at its memory limit.
const OUT_OF_MEMORY: &str = "not enough memory";

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ErrorReply(String);

/// An error whose text begins with its own prefix, such as `ERR` or `WRONGTYPE`.
pub(crate) fn error_reply(text: impl AsRef<[u8]>) -> Error {
    Error::external(ErrorReply(shortened(text.as_ref())))
}

/// The name and the line of the script that runs now.
pub(crate) fn current_line(lua: &Lua) -> Option<(&'static str, usize)> {
    let line_at = |level| {
        lua.inspect_stack(level, |frame| {
            let source = frame.source().source;
            [SCRIPT_NAME, LIBRARY_NAME]
                .into_iter()
                .find(|name| source.as_deref() == Some(*name))
                .zip(frame.current_line())
        })
    };
    (0..FRAMES_MAX).map_while(line_at).flatten().next()
}

/// A message that begins with the current line of the script, as the messages of Lua's own functions do.
pub(crate) fn located(lua: &Lua, message: impl std::fmt::Display) -> Error {
    match current_line(lua) {
        Some((name, line)) => Error::runtime(format!("{}:{line}: {message}", &name[1..])),
        None => Error::runtime(message),
    }
}

/// Rewrites a message that cites a line of this crate's Lua code to cite the script's current line.
pub(crate) fn relocated(lua: &Lua, raised: &Value) -> Value {
    let moved = raised.as_string().and_then(|text| {
        let text = shortened(&text.as_bytes());
        let (_line, message) = text.strip_prefix(&OWN_NAME[1..])?.strip_prefix(':')?.split_once(": ")?;
        Some(Value::Error(Box::new(located(lua, message))))
    });
    moved.unwrap_or_else(|| raised.clone())
}

/// The value that a script sees when it catches `raised`.
pub(crate) fn caught(lua: &Lua, raised: Value) -> Result<Value> {
    match relocated(lua, &raised) {
        Value::Error(error) if is_reply(&error) => lua.create_table_from([("err", message(&error))]).map(Value::Table),
        Value::Error(error) => message(&error).into_lua(lua),
        other => Ok(other),
    }
}

/// The error for a value that a script has raised and not caught.
pub(crate) fn uncaught(lua: &Lua, raised: Value) -> Error {
    match raised {
        Value::Error(error) => *error,
        Value::Table(table) => match table.raw_get("err") {
            Ok(Value::String(text)) if !text.as_bytes().is_empty() => error_reply(text.as_bytes()),
            _ => Error::runtime("unknown error"),
        },
        // `coroutine.wrap` puts a position in front.
        Value::String(text) if text.as_bytes().ends_with(OUT_OF_MEMORY.as_bytes()) => {
            Error::MemoryError(OUT_OF_MEMORY.into())
        }
        Value::Boolean(truth) => Error::runtime(truth),
        other => match lua.coerce_string(other.clone()) {
            Ok(Some(text)) => Error::runtime(shortened(&text.as_bytes())),
            _ => Error::runtime(other.type_name()),
        },
    }
}

/// The text for the client, with a prefix.
pub(crate) fn reply_text(error: &Error) -> String {
    match cause(error) {
        Error::MemoryError(_) => format!("ERR {}: a script's share of memory-limit is used up", message(error)),
        _ if is_reply(error) => message(error),
        _ => format!("ERR {}", message(error)),
    }
}

/// The error's message, without `mlua`'s additions.
pub(crate) fn message(error: &Error) -> String {
    match cause(error) {
        Error::RuntimeError(message) | Error::MemoryError(message) | Error::SyntaxError { message, .. } => {
            shortened(message.split("\nstack traceback:").next().unwrap_or_default().as_bytes())
        }
        other => other.to_string(),
    }
}

fn is_reply(error: &Error) -> bool {
    cause(error).downcast_ref::<ErrorReply>().is_some()
}

fn cause(mut error: &Error) -> &Error {
    while let Error::CallbackError { cause, .. } = error {
        error = cause;
    }
    error
}

fn shortened(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(TEXT_BYTES_MAX)]).into_owned()
}
