//! DYN.ADMIN UPGRADE: showing how far an upgrade has come, and finalizing it. `control::settings` checks the members.
//!
//! Invariant: an upgrade that is not finalized is no fault, so it changes neither the state nor the health in the status.

use annulus_cluster::base::feature::LAST_UNGATED_VERSION;
use annulus_cluster::control_plane::membership::Setting;

use super::Fields;
use super::changes::name_of;
use crate::commands::Args;
use crate::commands::session::{Answer, SessionCommand};
use crate::node::shared::admin_request::AdminRequest;
use crate::node::view::cluster_view::ClusterView;
use crate::peers::Offered;

pub(super) fn run(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let version = Offered::newest_version();
    match &args[2..] {
        [] => {
            let view = context.node.view.get();
            Fields::new(context.client.protocol)
                .number("protocol", version.into())
                .number("finalized_protocol", view.finalized_version.into())
                .flag("finalized", view.finalized_version >= version)
                .optional("waits_for", view.older_than(version).map(|node| name_of(&view, node)))
                .write(context.out);
            Answer::Done
        }
        [word] if word.eq_ignore_ascii_case(b"finalize") => {
            Answer::Operate(AdminRequest::raising(Setting::FinalizedVersion, version.into()))
        }
        _ => context.refuse("ERR UPGRADE takes no argument, or FINALIZE"),
    }
}

/// The status line's sentence about an upgrade that has not ended.
pub(super) fn reminder(view: &ClusterView) -> Option<String> {
    if view.finalized_version > LAST_UNGATED_VERSION
        && let Some(node) = view.older_than(view.finalized_version)
    {
        return Some(format!("{} runs a version from before the finalized upgrade: upgrade it.", name_of(view, node)));
    }
    let version = Offered::newest_version();
    if view.finalized_version >= version || !view.has_owners() {
        return None;
    }
    Some(match view.older_than(version) {
        Some(node) => format!("The upgrade is not finalized: {} runs an older version.", name_of(view, node)),
        None => "The upgrade can still be taken back: to end it, run annulus admin upgrade finalize.".to_owned(),
    })
}
