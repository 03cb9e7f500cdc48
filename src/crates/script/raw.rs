//! The steps of every run that bypass `mlua`'s safe interface, which allocates closures and handles for each.
//!
//! Lua raises errors with `longjmp`, so no value with a destructor is alive during a call of its C interface.

#![allow(unsafe_code)] // SAFETY: proofs at each block.

pub(crate) mod command;

use crate::{Call, Host};
use mlua::{Function, LightUserData, Lua, RegistryKey, Result, Value, ffi};
use std::cell::Cell;
use std::ffi::c_int;
use std::ptr::NonNull;

/// Lends a run's host to Lua functions, which outlive the run.
#[derive(Default)]
pub(crate) struct HostSlot(Cell<Option<NonNull<dyn Host>>>);

impl HostSlot {
    /// Lends `host` until `body` returns or unwinds.
    pub(crate) fn lend<T>(&self, host: &mut dyn Host, body: impl FnOnce() -> T) -> T {
        struct Reclaim<'a>(&'a HostSlot);
        impl Drop for Reclaim<'_> {
            fn drop(&mut self) {
                self.0.0.set(None);
            }
        }
        // SAFETY: only the lifetime changes, and `Reclaim` removes the pointer before the borrow ends.
        let host = unsafe { std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host>>(host.into()) };
        let _reclaim = Reclaim(self);
        self.0.set(Some(host));
        body()
    }

    /// Calls `ask` with the host; `None` if none is lent, or it is in use.
    pub(crate) fn with<T>(&self, ask: impl FnOnce(&mut dyn Host) -> T) -> Option<T> {
        let mut host = self.0.take()?;
        // SAFETY: the pointer is in the slot only within `lend`, which holds the exclusive borrow, and this call ends
        // before that one. The slot is empty meanwhile, so there is no second reference.
        let result = ask(unsafe { host.as_mut() });
        self.0.set(Some(host));
        Some(result)
    }
}

/// A C function that makes the tables KEYS and ARGV, and begins a run.
pub(crate) struct Starter(Function);

impl Starter {
    pub(crate) fn new(lua: &Lua) -> Result<Self> {
        // SAFETY: no script can reach the function, so only `enter` calls it.
        unsafe { lua.create_c_function(start) }.map(Self)
    }

    /// Calls `enter(script, KEYS, ARGV)`, and returns its two results.
    pub(crate) fn enter(&self, enter: &RegistryKey, script: &RegistryKey, call: Call<'_>) -> Result<(bool, Value)> {
        self.0.call((enter, script, LightUserData((&raw const call).cast_mut().cast())))
    }
}

unsafe extern "C-unwind" fn start(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the arguments are two functions and a pointer to a `Call`, which outlives this protected call. A C function has
    // 20 free stack slots. This one uses three, and holds only slices and numbers.
    unsafe {
        let call = *ffi::lua_touserdata(state, 3).cast::<Call<'_>>();
        ffi::lua_settop(state, 2);
        push_strings(state, call.keys);
        push_strings(state, call.arguments);
        ffi::lua_call(state, 3, 2);
    }
    2
}

/// # Safety
/// `state` runs a protected call, and has two free stack slots.
unsafe fn push_strings(state: *mut ffi::lua_State, strings: &[&[u8]]) {
    // SAFETY: the caller's promise. Lua copies each string, and the loop holds only slices and numbers.
    unsafe {
        ffi::lua_createtable(state, c_int::try_from(strings.len()).unwrap_or(0), 0);
        for (index, string) in (1..).zip(strings) {
            ffi::lua_pushlstring(state, string.as_ptr().cast(), string.len());
            ffi::lua_rawseti(state, -2, index);
        }
    }
}
