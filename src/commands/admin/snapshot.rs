//! DYN.ADMIN SNAPSHOT: checks who may take one where. `shard/execution/snapshot.rs` writes it, and with ALL
//! `shard/routing/snapshots.rs` leads the members.

use std::os::unix::ffi::OsStringExt;

use crate::commands::Args;
use crate::commands::acl::user::DEFAULT;
use crate::commands::call::SYNTAX_ERROR;
use crate::commands::client_state::ClientState;
use crate::commands::session::{Answer, SessionCommand};
use crate::commands::table::Gather;
use crate::config::Durability;
use crate::node::Node;
use crate::node::files::snapshot::{directory_of, parse_directory};

/// The error is the reply.
pub(super) fn run(context: &SessionCommand<'_>, args: Args<'_>) -> Result<Answer, &'static str> {
    let directory = parse_directory(args[2])?;
    let is_of_all = match &args[3..] {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"all") => true,
        _ => return Err(SYNTAX_ERROR),
    };
    let view = context.node.view.get();
    if is_of_all && !view.is_standalone() {
        return check(context.node, context.client.may_snapshot_anywhere()).map(|()| Answer::Survey);
    }
    begin(context.node, context.client.may_snapshot_anywhere())?;
    if is_of_all {
        // A standalone node's snapshot is always of one moment.
        let directory = directory_of(view.own, directory).into_os_string().into_vec();
        return Ok(Answer::EveryCoreWith(Gather::Positions, vec![args[0].to_vec(), args[1].to_vec(), directory]));
    }
    Ok(Answer::EveryCore(Gather::Positions))
}

impl ClientState {
    /// Whether it may take a snapshot on a node without the setting `snapshot-root`.
    pub(crate) fn may_snapshot_anywhere(&self) -> bool {
        self.user_name() == DEFAULT && self.restricted_user().is_none_or(|user| user.may_read(b"", false))
    }
}

fn check(node: &Node, may_be_anywhere: bool) -> Result<(), &'static str> {
    if !may_be_anywhere && node.config.security.snapshot_root.is_none() {
        return Err(
            "ERR only the user default may take a snapshot, and only with all keys, unless the node has the setting snapshot-root",
        );
    }
    if node.config.durability == Durability::Memory {
        return Err("ERR with memory durability nothing is on disk that could be kept");
    }
    Ok(())
}

/// Checks that a node's snapshot can start, and marks it as in progress. The error is the reply.
pub(crate) fn begin(node: &Node, may_be_anywhere: bool) -> Result<(), &'static str> {
    check(node, may_be_anywhere)?;
    if node.begin_snapshot() { Ok(()) } else { Err("BUSY a snapshot is in progress: one at a time") }
}
