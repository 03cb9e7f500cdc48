//! Checks a client's commands against its user, and passes changes of users on.

use annulus_engine::Disk;

use super::dispatch::{Dispatch, DispatchResult};
use crate::commands::acl::user::Denial;
use crate::commands::table::{Command, Row};
use crate::commands::{Args, client, transactions};
use crate::node::shared::users::{DenialReason, Denied, UserAction, UserChange};
use crate::shard::core::Lone;
use crate::shard::jobs::io::ErrorReply;

impl<D: Disk> Dispatch<'_, D> {
    /// Why the client may not run a command whose arity is right.
    #[inline]
    pub(super) fn denial(&self, row: &Row, args: Args<'_>) -> Option<Denial> {
        self.requester.client.restricted_user()?.check(row, args).err()
    }

    /// Adds a denial to ACL LOG, and returns its error reply.
    #[cold]
    pub(super) fn log_denial(&self, denial: Denial, context: &'static str, row: &Row, args: Args<'_>) -> String {
        let client = &self.requester.client;
        let now_ms = self.core.now.unix_ms;
        let denied = Denied::new(denial.reason, context, denial.object(row, args), client.user_name());
        self.core.node.users.log().add(denied, client::line(client, now_ms), now_ms);
        format!("NOPERM {}", denial.text(client.user_name(), row))
    }

    /// The refusal of a command that the client has just sent.
    #[cold]
    pub(super) fn deny(&mut self, denial: Denial, row: &Row, args: Args<'_>) -> ErrorReply {
        let is_queued = transactions::open(&mut self.requester.client).is_some();
        let text = self.log_denial(denial, if is_queued { "multi" } else { "toplevel" }, row, args);
        match row.command() {
            Some(Command::Exec) => format!("EXECABORT Transaction discarded because of: {text}").into(),
            _ => text.into(),
        }
    }

    /// The reply to a queued command that the user has lost the right to since.
    pub(super) fn denial_at_exec(&self, row: &Row, args: Args<'_>) -> Option<Vec<u8>> {
        let denial = self.denial(row, args)?;
        self.log_denial(denial, "multi", row, args);
        let reason = match denial.reason {
            DenialReason::Key => "touch the specified keys",
            DenialReason::Channel => "access one of the channels used as arguments",
            DenialReason::Command | DenialReason::Auth => "execute the command or subcommand",
        };
        let text = format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is \
             no longer allowed for the following reason: no permission to {reason}"
        );
        Some(ErrorReply::from(text).into_bytes())
    }

    pub(super) fn change_users(&mut self, change: UserChange) -> DispatchResult {
        let shown = |name: &[u8]| name[..name.len().min(256)].escape_ascii().to_string();
        let (what, users): (_, Vec<_>) = match &change.action {
            UserAction::Set { name, .. } => ("set", vec![shown(name)]),
            UserAction::Delete(names) => ("delete", names.iter().take(16).map(|name| shown(name)).collect()),
            UserAction::Import(_) => ("import", Vec::new()),
            UserAction::CheckImport(..) => return self.submit_change(change),
            UserAction::Libraries(_) | UserAction::ReadLibraries => unreachable!("ACL changes no library"),
        };
        let client = &self.requester.client;
        tracing::info!(peer = %client.peer, by = shown(client.user_name()), what, users = users.join(" "), "a change of users was requested");
        self.submit_change(change)
    }

    /// Sends a change off when the client's earlier commands have ended. Its later ones wait for the result.
    pub(super) fn submit_change(&mut self, change: UserChange) -> DispatchResult {
        self.routing.check_operations()?;
        let to = self.requester.reserve();
        let protocol = self.requester.client.protocol;
        let token = self.routing.begin_operation(to, protocol);
        self.run_alone(Lone::ChangeUsers(Box::new(UserChange { token, ..change })));
        Ok(())
    }
}
