//! `redis.call` and its relatives as C functions. They read their arguments from Lua's stack, and push the usual replies.
//! A function in Rust, the *finisher*, converts all other replies and raises all errors.

use std::ffi::c_int;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use annulus_net::resp::writer;
use mlua::{Error, Function, Lua, Result, ffi};
use smallvec::SmallVec;

use crate::native::Native;
use crate::number::argument_text;
use crate::run::{Request, Run};

/// A longer reply goes to the finisher, which checks the time limit between its elements.
const PUSHED_BYTES_MAX: usize = 64 << 10;
/// So does a reply whose arrays are nested deeper.
const PUSHED_DEPTH_MAX: usize = 8;

const FINISHER: c_int = ffi::lua_upvalueindex(1);
const RUN: c_int = ffi::lua_upvalueindex(2);

/// Why a command has no reply.
pub(crate) enum Unanswered {
    TooLarge,
    Stopped(Error),
}

/// Makes a function that sends its arguments to the host. `finish` gets the replies that it does not push itself.
pub(crate) fn create<R: mlua::IntoLuaMulti>(
    lua: &Lua,
    run: &Rc<Run>,
    name: &'static str,
    request: Request,
    finish: impl Fn(&Native<'_>, &[u8]) -> Result<R> + 'static,
) -> Result<Function> {
    let finisher = Native::function(lua, run, name, move |native| match native.run.unanswered.take() {
        // A large reply does not stay in the run.
        None => finish(native, &native.run.reply.take()),
        Some(Unanswered::TooLarge) => Err(native.too_large()),
        Some(Unanswered::Stopped(error)) => Err(error),
    })?;
    let function = match request {
        Request::Call => call,
        Request::CheckPermission => check_permission,
    };
    let run = Rc::as_ptr(run).cast_mut().cast();
    // SAFETY: `exec_raw` runs the closure as a protected C function, with the finisher on its stack. That and the pointer
    // become the upvalues that `serve` needs.
    unsafe {
        lua.exec_raw(finisher, |state| {
            ffi::lua_pushlightuserdata(state, run);
            ffi::lua_pushcclosure(state, function, 2);
        })
    }
}

unsafe extern "C-unwind" fn call(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: only `create` gives this function to Lua.
    unsafe { serve(state, Request::Call) }
}

unsafe extern "C-unwind" fn check_permission(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: as in `call`.
    unsafe { serve(state, Request::CheckPermission) }
}

/// # Safety
/// `state` runs a C function with the upvalues `FINISHER` and `RUN`.
unsafe fn serve(state: *mut ffi::lua_State, request: Request) -> c_int {
    // SAFETY: the finisher owns an `Rc` of the run, and lives as long as this function. Only `send` borrows the reply mutably,
    // and Lua runs no script during `push`, because scripts cannot make finalizers. No value with a destructor is alive from
    // then on. A C function has 20 free stack slots.
    unsafe {
        let run = &*ffi::lua_touserdata(state, RUN).cast::<Run>();
        if try_send(state, run, request) {
            let mut reply: &[u8] = &*run.reply.as_ptr();
            if reply.len() <= PUSHED_BYTES_MAX && push(state, run, &mut reply, 0).is_some() {
                return 1;
            }
        }
        ffi::lua_settop(state, 0);
        ffi::lua_pushvalue(state, FINISHER);
        ffi::lua_call(state, 0, 1);
    }
    1
}

/// Returns whether the command has a reply. Otherwise it leaves the reason to the finisher.
///
/// # Safety
/// `state` runs a C function.
unsafe fn try_send(state: *mut ffi::lua_State, run: &Run, request: Request) -> bool {
    // SAFETY: the caller's promise.
    let sent = catch_unwind(AssertUnwindSafe(|| unsafe { send(state, run, request) }));
    let Err(why) = sent.unwrap_or_else(|panic| Err(Unanswered::Stopped(run.end_with_panic(panic)))) else {
        return true;
    };
    run.unanswered.set(Some(why));
    false
}

/// Sends the arguments on the stack as a command, and leaves its reply in the run.
///
/// # Safety
/// `state` runs a C function.
unsafe fn send(state: *mut ffi::lua_State, run: &Run, request: Request) -> std::result::Result<(), Unanswered> {
    let mut reply = run.reply.borrow_mut();
    reply.clear();
    run.unanswered.take();
    let mut numbers = Vec::new();
    let mut args = SmallVec::<[&[u8]; 8]>::new();
    let mut bytes = 0;
    // SAFETY: the indexes are those of the arguments. None of these calls allocates or raises an error, because `lua_tolstring`
    // gets only strings. A string stays in place while it is on the stack.
    unsafe {
        for index in 1..=ffi::lua_gettop(state) {
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let mut length = 0;
                    let start = ffi::lua_tolstring(state, index, &raw mut length);
                    args.push(std::slice::from_raw_parts(start.cast(), length));
                    bytes += length;
                }
                ffi::LUA_TNUMBER => {
                    numbers.push((args.len(), argument_text(ffi::lua_tonumber(state, index))));
                    args.push(&[]);
                }
                _ => {
                    writer::error(&mut reply, "ERR Lua redis lib command arguments must be strings or integers");
                    return Ok(());
                }
            }
        }
    }
    if args.is_empty() {
        writer::error(&mut reply, "ERR Please specify at least one argument for this redis lib call");
        return Ok(());
    }
    if bytes > run.buffer_bytes_max {
        return Err(Unanswered::TooLarge);
    }
    for (position, text) in &numbers {
        args[*position] = text.as_bytes();
    }
    run.call(request, &args, bytes, &mut reply).map_err(Unanswered::Stopped)
}

/// Pushes the first reply in `rest`, if it has only the types of RESP2 and no error. Otherwise it may leave parts of it.
///
/// # Safety
/// `state` runs a C function that has three free stack slots, and no value with a destructor.
unsafe fn push(state: *mut ffi::lua_State, run: &Run, rest: &mut &[u8], depth: usize) -> Option<()> {
    let (kind, after_kind) = rest.split_first()?;
    let (line, after_line) = after_kind.split_at(after_kind.iter().position(|byte| *byte == b'\r')?);
    *rest = after_line.get(2..)?;
    let number = || str::from_utf8(line).ok()?.parse::<i64>().ok();
    // SAFETY: the caller's promise. An array makes room for its elements, and Lua copies each string.
    unsafe {
        match kind {
            b'$' | b'*' if line == b"-1" => ffi::lua_pushboolean(state, 0),
            b':' => ffi::lua_pushnumber(state, number()? as f64),
            b'$' => {
                let (string, after_string) = rest.split_at_checked(usize::try_from(number()?).ok()?)?;
                *rest = after_string.get(2..)?;
                ffi::lua_pushlstring(state, string.as_ptr().cast(), string.len());
            }
            b'+' => {
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_pushlstring(state, line.as_ptr().cast(), line.len());
                ffi::lua_setfield(state, -2, c"ok".as_ptr());
            }
            b'*' if depth < PUSHED_DEPTH_MAX && ffi::lua_checkstack(state, 4) != 0 => {
                let length = c_int::try_from(number()?.min(rest.len() as i64)).ok()?;
                ffi::lua_createtable(state, length, 0);
                for index in 1..=length {
                    push(state, run, rest, depth + 1)?;
                    ffi::lua_rawseti(state, -2, index.into());
                }
            }
            _ => return None,
        }
    }
    run.count_element();
    Some(())
}
