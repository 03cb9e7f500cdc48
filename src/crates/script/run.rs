//! The connection from a running script to its host, and the time limit.
//!
//! Lua code is counted by a hook. Functions in Rust count their own work with [`Run::spend`]. Where steps are slow, the
//! watchdog's tick comes before the count. One instruction, or one function of Lua's C library, cannot be interrupted;
//! its work is bounded by the memory limit. Nor can the compiler, whose input is limited.
//!
//! Invariant: after a stop the host is not used again, and every function that catches errors raises the stop again.

use crate::library::JsonSettings;
use crate::raw::HostSlot;
use crate::raw::command::Unanswered;
use crate::{Host, Protocol, watchdog};
use annulus_net::resp::writer;
use mlua::{Error, HookTriggers, Lua, Result, Thread, VmState};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Instructions, or steps of a similar cost, between two checks of the time limit.
const STEPS_PER_CHECK: usize = 2000;
const STEPS_PER_HOOK: u8 = 100;
const BYTES_PER_STEP: usize = 32;
const STEPS_PER_COMMAND: usize = 100;
/// An element of a reply counts as so many steps.
pub(crate) const STEPS_PER_ELEMENT: usize = 10;

const ENDED: &str = "the script was ended";

/// A script's request to its host.
#[derive(Clone, Copy)]
pub(crate) enum Request {
    /// `redis.call` or `redis.pcall`.
    Call,
    /// `redis.acl_check_cmd`. The reply is a boolean or an error.
    CheckPermission,
}

/// The state of the current run. [`Run::with_host`] resets it.
#[derive(Default)]
pub(crate) struct Run {
    /// The protocol that the script chose with `redis.setresp`.
    pub protocol: Cell<Protocol>,
    /// The state of `math.random`, once the script has used it.
    pub random: Cell<Option<u64>>,
    /// The settings of `cjson`.
    pub json: Cell<JsonSettings>,
    /// The line of the error that the script did not catch.
    pub failed_line: Cell<Option<(&'static str, usize)>>,
    /// The longest reply, command or string that Rust builds for a script. Lua does not count such buffers.
    pub buffer_bytes_max: usize,
    /// The reply to the last command, or else why it has none.
    pub reply: RefCell<Vec<u8>>,
    pub unanswered: Cell<Option<Unanswered>>,
    /// The script must end, whatever errors it catches.
    is_overdue: Cell<bool>,
    /// A panic of the host, which waits until the script has ended.
    panic: Cell<Option<Box<dyn Any + Send>>>,
    steps_per_hook: Cell<u8>,
    steps: Cell<usize>,
    host: HostSlot,
}

impl Run {
    pub(crate) fn new(buffer_bytes_max: usize) -> Self {
        Self { buffer_bytes_max, ..Self::default() }
    }

    /// Lets Lua count its instructions. Coroutines inherit only a global hook.
    pub(crate) fn install_hook(self: &Rc<Self>, lua: &Lua) -> Result<()> {
        let run = Rc::clone(self);
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(STEPS_PER_HOOK.into()), move |_, _| {
            let steps = run.steps_per_hook.get();
            watchdog::set_hook_period(steps);
            run.spend(steps.into()).map(|()| VmState::Continue)
        })
    }

    /// Begins a run on the main `thread` of `lua`, and lends it `host` until `body` returns.
    pub(crate) fn with_host<T>(
        &self,
        lua: &Lua,
        thread: &Thread,
        host: &mut dyn Host,
        body: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        self.protocol.set(Protocol::Resp2);
        self.random.set(host.random_seed());
        self.json.take();
        self.failed_line.set(None);
        self.is_overdue.set(false);
        self.steps.set(0);
        self.steps_per_hook.set(STEPS_PER_HOOK);
        let result = self.host.lend(host, || watchdog::watch(lua, thread, STEPS_PER_HOOK, body));
        // A script that was stopped has not taken its last reply, which may be large.
        if self.is_overdue.get() {
            self.reply.take();
        }
        if let Some(panic) = self.panic.take() {
            std::panic::resume_unwind(panic);
        }
        result
    }

    /// Stops the script, and returns the error to raise. The panic goes on from [`Run::with_host`], where no script catches it.
    #[cold]
    pub(crate) fn end_with_panic(&self, panic: Box<dyn Any + Send>) -> Error {
        self.panic.set(Some(panic));
        self.is_overdue.set(true);
        Error::runtime(ENDED)
    }

    /// Lets the hook run at every instruction for the rest of this run. New coroutines inherit that, and need it: each
    /// has a count of its own, which the watchdog does not reach.
    pub(crate) fn hook_every_instruction(&self) {
        self.steps_per_hook.set(1);
        watchdog::set_hook_period(1);
    }

    pub(crate) fn use_host<T>(&self, ask: impl FnOnce(&mut dyn Host) -> T) -> Result<T> {
        self.raise_stop()?;
        self.host.with(ask).ok_or_else(|| Error::runtime("no script is running"))
    }

    /// Lets the host serve a request about a command, whose arguments have so many bytes.
    pub(crate) fn call(&self, request: Request, args: &[&[u8]], bytes: usize, reply: &mut Vec<u8>) -> Result<()> {
        self.spend(STEPS_PER_COMMAND + args.len() + bytes / BYTES_PER_STEP)?;
        self.use_host(|host| match request {
            Request::Call => host.call(args, self.protocol.get(), reply),
            Request::CheckPermission => match host.may_call(args) {
                Ok(is_allowed) => writer::boolean(reply, Protocol::Resp3, is_allowed),
                Err(text) => writer::error(reply, text),
            },
        })
    }

    /// Counts an element of a reply towards the next check of the time limit.
    #[inline]
    pub(crate) fn count_element(&self) {
        self.steps.set(self.steps.get() + STEPS_PER_ELEMENT);
    }

    /// Counts work that Lua's hook does not see. Fails if the script is overdue.
    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if watchdog::take_tick() || self.steps.get() >= STEPS_PER_CHECK { self.check_time() } else { Ok(()) }
    }

    /// Counts one step that copies or reads `bytes`.
    pub(crate) fn spend_bytes(&self, bytes: usize) -> Result<()> {
        self.spend(1 + bytes / BYTES_PER_STEP)
    }

    /// Asks the host now. Fails if the script is overdue.
    #[cold]
    fn check_time(&self) -> Result<()> {
        self.steps.set(0);
        self.is_overdue.set(self.use_host(|host| host.is_overdue())?);
        self.raise_stop()
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue.get()
    }

    pub(crate) fn raise_stop(&self) -> Result<()> {
        if self.is_overdue() { Err(Error::runtime(ENDED)) } else { Ok(()) }
    }
}
