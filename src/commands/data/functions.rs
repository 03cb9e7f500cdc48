//! The subcommands of FUNCTION. FCALL runs as EVALSHA does, in `scripts`.
//!
//! A library is no key. It is a register in the table of users, and so shares their replication, their file and its
//! place in snapshots:
//!
//! * The client's core runs a new library's body. Only then does `change` see it, outside the cores.
//! * A change reads a majority, and is stored on a majority before its reply. Anti-entropy brings it to the others.
//! * FCALL runs the code that its node has. A node that lacks the function reads a majority first
//!   (`shard/routing/functions.rs`).

pub(crate) mod change;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_net::resp::{Protocol, writer};
use annulus_object::Fullness;
use annulus_rdb::PayloadError;
use annulus_script::{FunctionLibrary, Host, Interpreter};

use super::elements::is;
use super::scripts::Scripts;
use super::scripts::host::thread_cpu_time;
use super::{DISK_FULL, OUT_OF_MEMORY};
use crate::commands::call::ReplyWriter;
use crate::commands::table::Command;
use crate::commands::{Args, glob, server};
use crate::limits;
use crate::node::shared::functions::{FunctionCatalog, LibraryAction, RestorePolicy};

/// The CPU time for the libraries of one command. It holds the core, whose links end after a second of silence.
const LOAD_TIME_MAX: Duration = Duration::from_millis(500);
/// The checks of the time limit in one library's body: about ten million instructions.
const LOAD_CHECKS_MAX: usize = 5000;
const ENGINE: &[u8] = b"LUA";

/// Answers a subcommand, or returns the change that it asks for. The error is the reply.
pub(crate) fn run(
    scripts: &mut Scripts,
    command: Command,
    args: Args<'_>,
    fullness: Option<Fullness>,
    reply: ReplyWriter<'_>,
) -> Result<Option<LibraryAction>, String> {
    match (command, &args[2..]) {
        (Command::FunctionLoad | Command::FunctionRestore, _) if let Some(fullness) = fullness => {
            return Err(if fullness == Fullness::Disk { DISK_FULL } else { OUT_OF_MEMORY }.into());
        }
        (Command::FunctionLoad, [options @ .., source]) => return load(scripts, options, source).map(Some),
        (Command::FunctionRestore, [payload]) => return restore(scripts, payload, b"APPEND").map(Some),
        (Command::FunctionRestore, [payload, policy]) => return restore(scripts, payload, policy).map(Some),
        (Command::FunctionDelete, [name]) => return Ok(Some(LibraryAction::Delete((*name).into()))),
        (Command::FunctionFlush, options) if server::may_flush_with(options) => {
            return Ok(Some(LibraryAction::Restore(Vec::new(), RestorePolicy::Flush)));
        }
        (Command::FunctionFlush, [_]) => return Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".into()),
        (Command::FunctionList, options) => list(scripts.functions(), options, reply)?,
        (Command::FunctionDump, _) => writer::bulk(reply.out, &scripts.functions().dump()),
        (Command::FunctionStats, _) => stats(scripts, reply),
        (Command::FunctionKill, _) => scripts.kill(command, reply.out),
        _ => {
            let name = args[1].escape_ascii();
            return Err(format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try FUNCTION HELP."
            ));
        }
    }
    Ok(None)
}

fn load(scripts: &mut Scripts, options: Args<'_>, source: &[u8]) -> Result<LibraryAction, String> {
    if let Some(unknown) = options.iter().find(|option| !is(option, "REPLACE")) {
        return Err(format!("ERR Unknown option given: {}", shown(unknown)));
    }
    let policy = if options.is_empty() { RestorePolicy::Append } else { RestorePolicy::Replace };
    Ok(LibraryAction::Load(LibraryLoader::begin().load(&mut scripts.interpreter, source)?, policy))
}

fn restore(scripts: &mut Scripts, payload: &[u8], policy: &[u8]) -> Result<LibraryAction, String> {
    let policy = match policy {
        _ if is(policy, "APPEND") => RestorePolicy::Append,
        _ if is(policy, "REPLACE") => RestorePolicy::Replace,
        _ if is(policy, "FLUSH") => RestorePolicy::Flush,
        _ => return Err("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.".into()),
    };
    let sources =
        annulus_rdb::restore_libraries(payload, 2 * limits::LIBRARIES_BYTES_MAX).map_err(|error| match error {
            PayloadError::VersionOrChecksum => format!("ERR {error}"),
            PayloadError::BadData => "ERR given type is not a function".to_owned(),
            PayloadError::Unsupported(_) => format!("ERR {}", change::TOO_LARGE),
        })?;
    let (mut loader, mut libraries) = (LibraryLoader::begin(), Vec::new());
    for source in sources {
        libraries.push(loader.load(&mut scripts.interpreter, &source)?);
        change::check_limits(libraries.iter()).map_err(|why| format!("ERR {why}"))?;
    }
    Ok(LibraryAction::Restore(libraries, policy))
}

fn shown(argument: &[u8]) -> impl std::fmt::Display {
    String::from_utf8_lossy(&argument[..argument.len().min(128)])
}

/// Runs the bodies of new libraries within one time limit.
pub(crate) struct LibraryLoader {
    deadline: Duration,
    checks: usize,
}

impl LibraryLoader {
    pub(crate) fn begin() -> Self {
        Self { deadline: thread_cpu_time() + LOAD_TIME_MAX, checks: 0 }
    }

    /// The error is the reply.
    pub(crate) fn load(
        &mut self,
        interpreter: &mut Interpreter,
        source: &[u8],
    ) -> Result<Arc<FunctionLibrary>, String> {
        self.checks = 0;
        if self.is_overdue() {
            return Err("ERR FUNCTION LOAD timeout: load the libraries one by one".into());
        }
        interpreter.load_library(source, self).map(Arc::new)
    }
}

impl Host for LibraryLoader {
    fn call(&mut self, _: &[&[u8]], _: Protocol, out: &mut Vec<u8>) {
        writer::error(out, "ERR commands can only be called inside a function");
    }

    fn is_overdue(&mut self) -> bool {
        self.checks += 1;
        self.checks > LOAD_CHECKS_MAX || thread_cpu_time() > self.deadline
    }
}

fn list(catalog: &FunctionCatalog, options: Args<'_>, reply: ReplyWriter<'_>) -> Result<(), String> {
    let (mut options, mut pattern, mut with_code) = (options.iter(), None, false);
    while let Some(option) = options.next() {
        if !with_code && is(option, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && is(option, "LIBRARYNAME") {
            pattern = Some(*options.next().ok_or("ERR library name argument was not given")?);
        } else {
            return Err(format!("ERR Unknown argument {}", shown(option)));
        }
    }
    let pattern = glob::simplified_ignoring_case(pattern.unwrap_or(b"*"));
    let matches = |name: &str| glob::matches_ignoring_case(&pattern, name.as_bytes());
    let libraries: Vec<_> = catalog.libraries.values().filter(|library| matches(library.name())).collect();
    writer::array_header(reply.out, libraries.len());
    for library in libraries {
        write_library(reply.out, reply.protocol, library, with_code);
    }
    Ok(())
}

fn write_strings(out: &mut Vec<u8>, strings: &[&[u8]]) {
    strings.iter().for_each(|string| writer::bulk(out, string));
}

fn write_library(out: &mut Vec<u8>, protocol: Protocol, library: &FunctionLibrary, with_code: bool) {
    writer::map_header(out, protocol, 3 + usize::from(with_code));
    write_strings(out, &[b"library_name", library.name().as_bytes(), b"engine", ENGINE, b"functions"]);
    writer::array_header(out, library.functions().len());
    for (function, _) in library.functions() {
        writer::map_header(out, protocol, 3);
        write_strings(out, &[b"name", function.name().as_bytes(), b"description"]);
        match function.description() {
            Some(description) => writer::bulk(out, description),
            None => writer::null(out, protocol),
        }
        writer::bulk(out, b"flags");
        writer::set_header(out, protocol, function.flags().count());
        function.flags().for_each(|flag| writer::simple(out, flag));
    }
    if with_code {
        write_strings(out, &[b"library_code", library.source()]);
    }
}

fn stats(scripts: &mut Scripts, ReplyWriter { out, protocol }: ReplyWriter<'_>) {
    writer::map_header(out, protocol, 2);
    writer::bulk(out, b"running_script");
    if let Some(running) = scripts.known.running.oldest(true) {
        writer::map_header(out, protocol, 3);
        write_strings(out, &[b"name", running.function.as_deref().unwrap_or_default().as_bytes(), b"command"]);
        writer::array_header(out, running.command.len());
        running.command.iter().for_each(|argument| writer::bulk(out, argument));
        writer::bulk(out, b"duration_ms");
        writer::integer(out, running.cpu_ms.load(Ordering::Relaxed).cast_signed());
    } else {
        writer::null(out, protocol);
    }
    let catalog = scripts.functions();
    writer::bulk(out, b"engines");
    writer::map_header(out, protocol, 1);
    writer::bulk(out, ENGINE);
    writer::map_header(out, protocol, 2);
    writer::bulk(out, b"libraries_count");
    writer::integer(out, catalog.libraries.len() as i64);
    writer::bulk(out, b"functions_count");
    writer::integer(out, catalog.function_count() as i64);
}
