//! Runs the Lua scripts of Redis clients in a sandbox. The crate knows no command and no clock: a [`Host`] has both.
//!
//! * `script`: a source, its SHA-1 and its flags.
//! * `functions`: the libraries of FUNCTION LOAD.
//! * `interpreter`: the Lua state of one core, its compiled functions, and one run from start to reply.
//! * `sandbox`: the globals that a script sees.
//! * `run`: the connection from a running script to its host, and the time limit.
//! * `watchdog`: a CPU timer that makes a script with slow instructions check its time limit.
//! * `raw`: the steps of a run that use Lua's C interface.
//! * `number`: numbers as text.
//! * `reply`: RESP replies to Lua values and back.
//! * `failure`: conversion of errors for the script and for the client.
//! * `native`: shared support for Lua functions that are written in Rust.
//! * `library`: those functions.

mod failure;
mod functions;
mod interpreter;
mod library;
mod native;
mod number;
mod raw;
mod reply;
mod run;
mod sandbox;
mod script;
#[cfg(test)]
mod tests;
mod watchdog;

pub use annulus_net::resp::Protocol;
pub use functions::{FunctionInfo, FunctionLibrary};
pub use interpreter::Interpreter;
pub use script::{Footprint, Script, Sha, sha, sha_from_hex, sha_to_hex};
pub use watchdog::Watchdog;

/// The stack that a thread needs for the deepest recursion of a script. Only the part in use takes memory.
pub const STACK_BYTES: usize = 16 << 20;

/// The server, as a running script sees it.
pub trait Host {
    /// Runs a command for `redis.call` or `redis.pcall`; `args` is never empty. Appends exactly one RESP reply to
    /// `out`.
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>);

    /// Decides `redis.acl_check_cmd`: whether the script's user may run a command. The error is raised in the script.
    fn may_call(&mut self, _args: &[&[u8]]) -> Result<bool, &'static str> {
        Ok(true)
    }

    /// Called every few thousand instructions, and at each tick of a [`Watchdog`]. `true` aborts the script.
    fn is_overdue(&mut self) -> bool;

    /// The first state of `math.random`, for a run that may be repeated. Without one each run has other numbers.
    fn random_seed(&self) -> Option<u64> {
        None
    }

    /// The CPU time since any fixed moment, for `os.clock`.
    fn cpu_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
}

/// The client's input to one run of a script.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// The script's `KEYS`.
    pub keys: &'a [&'a [u8]],
    /// The script's `ARGV`.
    pub arguments: &'a [&'a [u8]],
    /// The protocol of the reply to the client.
    pub protocol: Protocol,
}

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The script returned a value, which may be an error table.
    Returned,
    /// The script did not compile, raised an error, or exceeded a limit of memory or of the reply.
    Failed,
    /// [`Host::is_overdue`] ended the script.
    Overdue,
}
