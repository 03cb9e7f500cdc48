//! The connection from a running script to its host, and the time limit.
//!
//! Lua code is counted by a hook. Functions in Rust count their own work with [`Run::spend`]. Where steps are slow, the
//! watchdog's tick comes before the count. One instruction, or one function of Lua's C library, cannot be interrupted;
//! its work is bounded by the memory limit. Nor can the compiler, whose input is limited.
//!
//! Invariant: after a stop the host is not used again, and every function that catches errors raises the stop again.

use crate::{Host, Protocol, watchdog};
use annulus_net::resp::writer;
use mlua::{BorrowedBytes, Error, Function, HookTriggers, Lua, Result, VmState};
use smallvec::SmallVec;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Instructions, or steps of a similar cost, between two checks of the time limit.
const STEPS_PER_CHECK: usize = 2000;
const STEPS_PER_HOOK: u8 = 100;
const BYTES_PER_STEP: usize = 32;
const STEPS_PER_COMMAND: usize = 100;
const KEPT_REPLY_BYTES_MAX: usize = 16 << 10;

/// The name and the arguments of a command.
pub type Command = SmallVec<[BorrowedBytes; 6]>;

/// A script's request to its host.
pub enum Request {
    /// `redis.call` or `redis.pcall`.
    Call(Command),
    /// `redis.acl_check_cmd`. The reply is 1, 0 or an error.
    CheckPermission(Command),
}

/// Why a script must end, whatever errors it catches.
#[derive(Clone, Copy)]
pub enum Stop {
    Overdue,
    /// The script has left too little memory or stack to ask the host.
    Exhausted,
}

/// The state of the current run. [`Run::with_host`] resets it.
#[derive(Default)]
pub struct Run {
    /// The protocol that the script chose with `redis.setresp`.
    pub protocol: Cell<Protocol>,
    /// The state of `math.random`, once the script has used it.
    pub random: Cell<Option<u64>>,
    /// The line of the error that the script did not catch.
    pub failed_line: Cell<Option<usize>>,
    /// The longest reply, command or string that Rust builds for a script. Lua does not count such buffers.
    pub buffer_bytes_max: usize,
    stop: Cell<Option<Stop>>,
    steps_per_hook: Cell<u8>,
    steps: Cell<usize>,
    /// A scoped function, because that is the safe way to lend the host to functions that outlive the run.
    /// The function serves `request` if there is one, and else tells whether the script is overdue.
    host: RefCell<Option<Function>>,
    request: Cell<Option<Request>>,
    reply: RefCell<Vec<u8>>,
}

impl Run {
    pub fn new(buffer_bytes_max: usize) -> Self {
        Self { buffer_bytes_max, ..Self::default() }
    }

    /// Begins a run, and lends it `host` until `body` returns.
    pub fn with_host(self: &Rc<Self>, lua: &Lua, host: &mut dyn Host, body: impl FnOnce() -> Result<()>) -> Result<()> {
        self.protocol.set(Protocol::Resp2);
        self.random.set(None);
        self.failed_line.set(None);
        self.stop.set(None);
        self.steps.set(0);
        self.steps_per_hook.set(STEPS_PER_HOOK);
        // Setting the hook restarts Lua's count. Coroutines inherit only a global hook.
        let run = Rc::clone(self);
        let triggers = HookTriggers::new().every_nth_instruction(STEPS_PER_HOOK.into());
        lua.set_global_hook(triggers, move |_, _| {
            let steps = run.steps_per_hook.get();
            watchdog::set_hook_period(steps);
            run.spend(steps.into()).map(|()| VmState::Continue)
        })?;
        lua.scope(|scope| {
            self.host.replace(Some(scope.create_function_mut(|_, ()| Ok(self.serve(host)))?));
            let result = watchdog::watch(lua, body);
            self.host.take();
            result
        })
    }

    /// Lets the hook run at every instruction for the rest of this run. New coroutines inherit that, and need it: each
    /// has a count of its own, which the watchdog does not reach.
    pub fn hook_every_instruction(&self) {
        self.steps_per_hook.set(1);
        watchdog::set_hook_period(1);
    }

    fn serve(&self, host: &mut dyn Host) -> bool {
        let Some(request) = self.request.take() else { return host.is_overdue() };
        let (Request::Call(command) | Request::CheckPermission(command)) = &request;
        let args: SmallVec<[&[u8]; 8]> = command.iter().map(|argument| &**argument).collect();
        let reply = &mut self.reply.borrow_mut();
        match request {
            Request::Call(_) => host.call(&args, self.protocol.get(), reply),
            Request::CheckPermission(_) => match host.may_call(&args) {
                Ok(is_allowed) => writer::integer(reply, is_allowed.into()),
                Err(text) => writer::error(reply, text),
            },
        }
        false
    }

    fn use_host(&self, request: Option<Request>) -> Result<()> {
        self.raise_stop()?;
        self.request.set(request);
        self.stop.set(match self.host.borrow().as_ref().map(|host| host.call(())) {
            Some(Ok(false)) => None,
            Some(Ok(true)) => Some(Stop::Overdue),
            Some(Err(_)) | None => Some(Stop::Exhausted),
        });
        self.raise_stop()
    }

    /// Lets the host serve a request, and gives the reply to `read`.
    pub fn call<T>(&self, request: Request, read: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
        self.spend(STEPS_PER_COMMAND)?;
        let served = self.use_host(Some(request));
        let mut reply = self.reply.take();
        let value = served.and_then(|()| read(&reply));
        if reply.capacity() <= KEPT_REPLY_BYTES_MAX {
            reply.clear();
            self.reply.replace(reply);
        }
        value
    }

    /// Counts work that Lua's hook does not see. Fails if the script is overdue.
    #[inline]
    pub fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if watchdog::take_tick() || self.steps.get() >= STEPS_PER_CHECK { self.check_time() } else { Ok(()) }
    }

    /// Counts one step that copies or reads `bytes`.
    pub fn spend_bytes(&self, bytes: usize) -> Result<()> {
        self.spend(1 + bytes / BYTES_PER_STEP)
    }

    /// Asks the host now. Fails if the script is overdue.
    fn check_time(&self) -> Result<()> {
        self.steps.set(0);
        self.use_host(None)
    }

    pub fn stop(&self) -> Option<Stop> {
        self.stop.get()
    }

    pub fn raise_stop(&self) -> Result<()> {
        self.stop().map_or(Ok(()), |_| Err(Error::runtime("the script was ended")))
    }
}
