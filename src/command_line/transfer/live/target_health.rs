//! Decides when a fault of the target calls for another comparison.
//!
//! A node that has restarted may have lost acknowledged writes, unless its durability is `sync`. And a comparison
//! can overlook a key that only a missing replica has, although the source has deleted it.

use crate::client::Reply;
use crate::command_line::transfer::TransferError;
use crate::command_line::transfer::connection::Connection;

#[derive(Default)]
pub(super) struct TargetHealth {
    reconnects: u64,
    /// A comparison ran while the target was not healthy, and is repeated once it is.
    is_awaited: bool,
}

impl TargetHealth {
    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Asks the target, and returns whether a comparison is due. For a user who may not ask, it counts as healthy.
    pub(super) fn look(&mut self, target: &mut Connection, is_comparing: bool) -> Result<bool, TransferError> {
        let question: &[&[u8]] = if is_comparing || self.is_awaited { &[b"DYN.ADMIN", b"STATUS"] } else { &[b"PING"] };
        let status = target.ask(0, question)?;
        let is_faulty = status.field("safety").and_then(|safety| safety.field("healthy")) == Some(&Reply::Integer(0));
        let has_recovered = std::mem::replace(&mut self.is_awaited, is_faulty) && !is_faulty;
        Ok(std::mem::replace(&mut self.reconnects, target.reconnects) != target.reconnects || has_recovered)
    }
}
