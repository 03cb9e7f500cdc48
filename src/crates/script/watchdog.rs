//! Makes a running script check its time limit after every few milliseconds of CPU time.
//!
//! Lua's hook counts instructions, but one instruction may compare or copy megabytes. So a timer on the thread's CPU
//! clock sends a signal, and the handler moves the hook to the next instruction, as `lua.c` does for Ctrl-C. The first
//! tick outside a script stops the timer, and the next script starts it: most scripts make no system call.
//!
//! Invariant: the handler touches a Lua state only while [`watch`] borrows that state on the same thread.

#![allow(unsafe_code)] // SAFETY: proofs at each block.

use mlua::{Lua, Thread, ffi};
use std::io;
use std::ptr::null_mut;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicPtr};
use std::sync::{Mutex, PoisonError};

/// CPU time between two ticks. The kernel rounds it up to its own tick.
const TICK_NS: libc::c_long = 4_000_000;
const SIGNAL: libc::c_int = libc::SIGVTALRM;

/// The state that a thread shares with its signal handler.
struct Shared {
    /// The main Lua thread of the running script, or null.
    state: AtomicPtr<ffi::lua_State>,
    /// Valid while `has_timer`. Null is a valid timer.
    timer: AtomicPtr<libc::c_void>,
    has_timer: AtomicBool,
    is_armed: AtomicBool,
    has_ticked: AtomicBool,
}

thread_local! {
    /// A constant without a destructor, so that a signal handler may use it.
    static SHARED: Shared = const {
        Shared {
            state: AtomicPtr::new(null_mut()),
            timer: AtomicPtr::new(null_mut()),
            has_timer: AtomicBool::new(false),
            is_armed: AtomicBool::new(false),
            has_ticked: AtomicBool::new(false),
        }
    };
}

/// Watches the scripts of the thread that started it, until it is dropped. A thread has at most one.
pub struct Watchdog(libc::timer_t);

impl Watchdog {
    /// Fails if the system refuses the signal handler or the timer.
    pub fn start() -> io::Result<Self> {
        assert!(!SHARED.with(|shared| shared.has_timer.load(SeqCst)), "a thread has one watchdog");
        install_handler()?;
        let mut timer = null_mut();
        // SAFETY: all zeros are a valid `sigevent`, and both pointers are valid during the call.
        let result = unsafe {
            let mut event: libc::sigevent = std::mem::zeroed();
            event.sigev_notify = libc::SIGEV_THREAD_ID;
            event.sigev_signo = SIGNAL;
            event.sigev_notify_thread_id = libc::gettid();
            libc::timer_create(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut event, &raw mut timer)
        };
        if result != 0 {
            return Err(io::Error::last_os_error());
        }
        SHARED.with(|shared| {
            shared.timer.store(timer, SeqCst);
            shared.has_timer.store(true, SeqCst);
        });
        Ok(Self(timer))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        SHARED.with(|shared| {
            shared.set_armed(false);
            shared.has_timer.store(false, SeqCst);
        });
        // SAFETY: `start` made the timer on this thread, and nothing uses it without `has_timer`.
        unsafe { libc::timer_delete(self.0) };
    }
}

fn install_handler() -> io::Result<()> {
    static IS_INSTALLED: Mutex<bool> = Mutex::new(false);
    let mut is_installed = IS_INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
    if !*is_installed {
        // SAFETY: `tick` uses only atomics, `timer_settime` and Lua's hook functions, which are async-signal-safe.
        unsafe { signal_hook::low_level::register(SIGNAL, || SHARED.with(Shared::tick)) }?;
        *is_installed = true;
    }
    Ok(())
}

impl Shared {
    fn tick(&self) {
        if self.state.load(SeqCst).is_null() {
            return self.set_armed(false);
        }
        self.has_ticked.store(true, SeqCst);
        self.set_hook_period(1);
    }

    fn set_armed(&self, is_armed: bool) {
        if self.has_timer.load(SeqCst) && self.is_armed.swap(is_armed, SeqCst) != is_armed {
            let period = libc::timespec { tv_sec: 0, tv_nsec: if is_armed { TICK_NS } else { 0 } };
            let setting = libc::itimerspec { it_interval: period, it_value: period };
            // SAFETY: the timer exists while `has_timer`, and `setting` is valid during the call.
            unsafe { libc::timer_settime(self.timer.load(SeqCst), 0, &raw const setting, null_mut()) };
        }
    }

    fn set_hook_period(&self, instructions: libc::c_int) {
        let state = self.state.load(SeqCst);
        // SAFETY: a state that is not null is alive and belongs to this thread (the invariant). These functions only
        // read and write its hook fields, and Lua allows that at any instruction.
        unsafe {
            if !state.is_null() && ffi::lua_gethookcount(state) != instructions {
                ffi::lua_sethook(state, ffi::lua_gethook(state), ffi::LUA_MASKCOUNT, instructions);
            }
        }
    }
}

/// Runs `body` under the watchdog of this thread, if it has one. `thread` is the main thread of `_lua`, whose borrow
/// keeps it alive. Its count hook must be set, and starts anew with a period of `instructions`.
pub(crate) fn watch<T>(_lua: &Lua, thread: &Thread, instructions: u8, body: impl FnOnce() -> T) -> T {
    struct Unwatch;
    impl Drop for Unwatch {
        fn drop(&mut self) {
            SHARED.with(|shared| shared.state.store(null_mut(), SeqCst));
        }
    }
    // SAFETY: as in `set_hook_period`.
    unsafe {
        ffi::lua_sethook(thread.state(), ffi::lua_gethook(thread.state()), ffi::LUA_MASKCOUNT, instructions.into())
    };
    take_tick();
    let _unwatch = Unwatch;
    SHARED.with(|shared| {
        shared.state.store(thread.state(), SeqCst);
        if !shared.is_armed.load(SeqCst) {
            shared.set_armed(true);
        }
    });
    body()
}

/// Sets the number of instructions between two calls of the running script's hook. A tick sets it to 1.
pub(crate) fn set_hook_period(instructions: u8) {
    SHARED.with(|shared| shared.set_hook_period(instructions.into()));
}

/// Whether the timer has ticked since the last call.
#[inline]
pub(crate) fn take_tick() -> bool {
    SHARED.with(|shared| shared.has_ticked.load(SeqCst) && shared.has_ticked.swap(false, SeqCst))
}
