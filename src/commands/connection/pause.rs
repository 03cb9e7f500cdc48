//! CLIENT PAUSE: which commands a core holds back, and until when.

use crate::commands::Args;
use crate::commands::call::SYNTAX_ERROR;
use crate::commands::data::parse_integer;
use crate::commands::elements::is;
use crate::commands::session::{Answer, SessionCommand};
use crate::commands::table::Gather;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PauseMode {
    Write,
    All,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Pause {
    pub(crate) mode: PauseMode,
    /// On the steady clock.
    pub(crate) until_us: u64,
}

impl Pause {
    /// The error is the reply.
    pub(crate) fn parse(args: Args<'_>, now_us: u64) -> Result<Self, &'static str> {
        let mode = match args[3..] {
            [] => PauseMode::All,
            [mode] if is(mode, "ALL") => PauseMode::All,
            [mode] if is(mode, "WRITE") => PauseMode::Write,
            [_] => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL"),
            _ => return Err(SYNTAX_ERROR),
        };
        let timeout_ms = parse_integer(args[2]).ok_or("ERR timeout is not an integer or out of range")?;
        let timeout_ms = u64::try_from(timeout_ms).map_err(|_| "ERR timeout is negative")?;
        let timeout_us = timeout_ms.checked_mul(1000).ok_or("ERR timeout is out of range")?;
        Ok(Self { mode, until_us: now_us.saturating_add(timeout_us) })
    }

    /// Of two pauses, the stricter mode and the later end hold.
    pub(crate) fn with(self, other: Self) -> Self {
        Self { mode: self.mode.max(other.mode), until_us: self.until_us.max(other.until_us) }
    }
}

/// CLIENT PAUSE: checked here, then begun on every core.
pub(in crate::commands) fn pause(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    match Pause::parse(args, 0) {
        Ok(Pause { mode, until_us }) => {
            tracing::info!(peer = %context.client.peer, ?mode, ms = until_us / 1000, "clients are paused");
            Answer::EveryCore(Gather::AllOk)
        }
        Err(text) => context.refuse(text),
    }
}
