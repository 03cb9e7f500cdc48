//! Replies to clients while the node loads.
//!
//! The handshake commands of client libraries run as usual: some libraries treat a refused HELLO as fatal, and fail all
//! queued commands.
//!
//! Invariant: no command that runs while the node loads reads or writes keys, or changes the node.

use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::dispatch::Dispatch;
use crate::commands::table::{Command, Row};

impl<D: Disk> Dispatch<'_, D> {
    /// Replies to a command if the node loads and the command is not part of a handshake. Returns whether it did.
    #[inline(always)]
    pub(super) fn answers_as_loading(&mut self, row: &Row) -> bool {
        self.core.node.loading.is_some() && self.answers_before_ready(row)
    }

    #[cold]
    fn answers_before_ready(&mut self, row: &Row) -> bool {
        let startup = self.core.node.loading.as_ref().expect("the node loads");
        match row.command() {
            // INFO needs no password here: `/health/ready` reports the same.
            Some(Command::Info) => {
                let info = startup.info(self.core.now.steady_ns as f64 / 1e9);
                let protocol = self.requester.client.protocol;
                self.reply(|out| writer::verbatim(out, protocol, "txt", info.as_bytes()));
            }
            Some(command) if is_handshake(command) => return false,
            _ => self.refuse(&startup.refusal()),
        }
        true
    }
}

fn is_handshake(command: Command) -> bool {
    use Command as C;
    matches!(command, C::Auth | C::Echo | C::Hello | C::Quit | C::Reset | C::Select | C::ConfigGet | C::Help)
        || matches!(command, C::ClientGetName | C::ClientId | C::ClientInfo | C::ClientSetInfo | C::ClientSetName)
        || matches!(command, C::ClientNoEvict | C::ClientNoTouch | C::Command | C::CommandCount | C::CommandDocs)
        || matches!(command, C::CommandGetKeys | C::CommandGetKeysAndFlags | C::CommandInfo | C::CommandList)
}
