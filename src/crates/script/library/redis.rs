//! The table `redis`, which Valkey names `server`: commands, replies and the log.

use crate::failure::error_reply;
use crate::native::{Library, Native};
use crate::raw::command;
use crate::reply::{self, tagged};
use crate::run::Request;
use crate::{Protocol, sha, sha_to_hex};
use annulus_net::resp::reader;
use mlua::{BorrowedBytes, Result, Value};

/// The version that the server names in INFO and HELLO.
const VERSION: &str = "7.4.0";
/// The first version of Valkey.
const VALKEY_VERSION: &str = "7.2.4";
const CONSTANTS: &[(&str, i64)] = &[
    ("REDIS_VERSION_NUM", 0x07_04_00),
    ("VALKEY_VERSION_NUM", 0x07_02_04),
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];
const LOG_BYTES_MAX: usize = 1024;
const WRONG_ARGUMENTS: &str = "ERR wrong number or type of arguments";

pub(crate) fn install(library: &Library<'_>) -> Result<()> {
    library.table.raw_set("REDIS_VERSION", VERSION)?;
    library.table.raw_set("VALKEY_VERSION", VALKEY_VERSION)?;
    library.table.raw_set("SERVER_NAME", "annulus")?;
    CONSTANTS.iter().try_for_each(|(name, value)| library.table.raw_set(*name, *value))?;
    define_command(library, "call", Request::Call, raise)?;
    define_command(library, "pcall", Request::Call, |native, text| tagged(native.lua, "err", native.string(text)?))?;
    library.define("error_reply", error_table)?;
    library.define("status_reply", status_table)?;
    library.define("sha1hex", sha1hex)?;
    library.define("log", log)?;
    library.define("setresp", set_protocol)?;
    library.define("set_repl", check_replication_flags)?;
    library.define("replicate_commands", |_| Ok(true))?;
    define_command(library, "acl_check_cmd", Request::CheckPermission, raise)?;
    library.define("breakpoint", |_| Ok(false))?;
    library.define("debug", |_| Ok(()))
}

/// Defines a function that sends its arguments to the host as a command.
fn define_command(
    library: &Library<'_>,
    name: &'static str,
    request: Request,
    on_error: fn(&Native<'_>, &[u8]) -> Result<Value>,
) -> Result<()> {
    let finish = move |native: &Native<'_>, reply: &[u8]| match reader::read_error(reply) {
        Some(text) => on_error(native, text),
        None => reply::read(native, reply),
    };
    library.table.raw_set(name, command::create(library.lua, library.run, name, request, finish)?)
}

fn raise(_: &Native<'_>, text: &[u8]) -> Result<Value> {
    Err(error_reply(text))
}

fn only_string(native: &Native<'_>) -> Option<BorrowedBytes> {
    native.value(1).as_string().filter(|_| native.arguments.len() == 1).map(|string| string.as_bytes())
}

fn error_table(native: &Native<'_>) -> Result<Value> {
    let Some(text) = only_string(native) else { return tagged(native.lua, "err", WRONG_ARGUMENTS) };
    let text = text.strip_prefix(b"-").unwrap_or(&text);
    // The first of several words is taken as the prefix.
    let mut whole = if text.contains(&b' ') { Vec::new() } else { b"ERR ".to_vec() };
    native.append(&mut whole, text.strip_suffix(b"\r\n").unwrap_or(text))?;
    tagged(native.lua, "err", native.string(whole)?)
}

fn status_table(native: &Native<'_>) -> Result<Value> {
    match only_string(native) {
        Some(_) => tagged(native.lua, "ok", native.value(1)),
        None => tagged(native.lua, "err", WRONG_ARGUMENTS),
    }
}

fn sha1hex(native: &Native<'_>) -> Result<Value> {
    if native.arguments.len() != 1 {
        return Err(error_reply("ERR wrong number of arguments"));
    }
    let bytes = native.bytes(1);
    let bytes = bytes.as_deref().unwrap_or_default();
    native.run.spend_bytes(bytes.len())?;
    native.string(sha_to_hex(&sha(bytes)))
}

fn log(native: &Native<'_>) -> Result<()> {
    if native.arguments.len() < 2 {
        return Err(error_reply("ERR redis.log() requires two arguments or more."));
    }
    let level = native.integer(1).map_err(|_| error_reply("ERR First argument must be a number (log level)."))?;
    let mut line = Vec::new();
    for word in (2..=native.arguments.len()).filter_map(|position| native.bytes(position).ok()) {
        line.extend(word.iter().chain(b" ").take(LOG_BYTES_MAX - line.len()));
    }
    let text = String::from_utf8_lossy(line.trim_ascii_end());
    match level {
        0 => tracing::trace!(?text, "a script logs"),
        1 => tracing::debug!(?text, "a script logs"),
        2 => tracing::info!(?text, "a script logs"),
        3 => tracing::warn!(?text, "a script logs"),
        _ => return Err(error_reply("ERR Invalid debug level.")),
    }
    Ok(())
}

fn set_protocol(native: &Native<'_>) -> Result<()> {
    if native.arguments.len() != 1 {
        return Err(error_reply("ERR redis.setresp() requires one argument."));
    }
    native.run.protocol.set(match native.integer(1) {
        Ok(2) => Protocol::Resp2,
        Ok(3) => Protocol::Resp3,
        _ => return Err(error_reply("ERR RESP version must be 2 or 3.")),
    });
    Ok(())
}

/// The flags have no effect: every write is stored and replicated.
fn check_replication_flags(native: &Native<'_>) -> Result<()> {
    match native.integer(1)? {
        0..=3 => Ok(()),
        _ => Err(error_reply("ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    }
}
