//! DYN.ADMIN COPIES: showing the replication factor, and setting its target. `control::copies` takes the steps.
//!
//! Invariant: the reply to a change names the guarantees that it weakens.

use annulus_cluster::base::limits::COPIES_MAX;
use annulus_cluster::control_plane::membership::SettingChange;
use annulus_cluster::data_plane::event::Quorum;
use annulus_cluster::placement::route::Routes;
use annulus_net::resp::{Protocol, writer};
use annulus_object::keyspace::Policy;

use super::Fields;
use super::changes::name_of;
use crate::commands::Args;
use crate::commands::consistency::Consistency;
use crate::commands::data::parse_integer;
use crate::commands::session::{Answer, SessionCommand};
use crate::config::Config;
use crate::node::Node;
use crate::node::shared::admin_request::{AdminMode, AdminRequest, Configured, NotDone};
use crate::node::view::cluster_view::{ClusterView, CopiesChange, CopiesWait};

/// Runs the command. [`write_changed`] writes the reply to a change.
pub(super) fn run(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let (number, waits) = match &args[2..] {
        [] => {
            fields(context.node, &context.node.view.get(), context.client.protocol).write(context.out);
            return Answer::Done;
        }
        [number] => (number, false),
        [number, option] if option.eq_ignore_ascii_case(b"wait") => (number, true),
        _ => return context.refuse("ERR give one number, the new replication factor, and WAIT to wait for the change"),
    };
    let copies = parse_integer(number).and_then(|copies| u8::try_from(copies).ok());
    let Some(copies) = copies.filter(|copies| (1..=COPIES_MAX).contains(&usize::from(*copies))) else {
        let given = number.escape_ascii();
        return context.refuse(&format!("ERR the replication factor cannot be '{given}': choose 1 to {COPIES_MAX}"));
    };
    if context.node.config.cluster.is_none() {
        return context.refuse(&NotDone::NoCluster.to_string());
    }
    let change = SettingChange::Copies(copies);
    let manner = if waits { AdminMode::ConfigureAndWait(change) } else { AdminMode::Configure(change) };
    Answer::Operate(AdminRequest { changes: Vec::new(), manner })
}

fn fields(node: &Node, view: &ClusterView, protocol: Protocol) -> Fields {
    let in_force = node.quorums(view).in_force(view);
    Fields::new(protocol)
        .number("copies", in_force.copies.into())
        .number("copies_wanted", view.wanted as u64)
        .number("copies_target", view.target_copies() as u64)
        .number("copies_at_founding", node.config.quorums.copies.into())
        .number("read_quorum", in_force.read.into())
        .number("write_quorum", in_force.write.into())
        .number("durable_quorum", in_force.durable.into())
        .optional("waits_for", view.copies_change.map(|change| awaited(view, change.waits_for)))
}

/// The reply to a change.
pub(crate) fn write_changed(node: &Node, protocol: Protocol, configured: &Configured, out: &mut Vec<u8>) {
    let (view, founding) = (node.view.get(), node.config.quorums.copies);
    let from = configured.before.copies().unwrap_or(founding);
    let warnings = warnings(&node.config, &view, from, configured.after.target_copies().unwrap_or(from));
    let list = |out: &mut Vec<u8>| {
        writer::array_header(out, warnings.len());
        warnings.iter().for_each(|text| writer::bulk(out, text.as_bytes()));
    };
    fields(node, &view, protocol).field("warnings", list).write(out);
}

/// The guarantees that a change weakens, by this node's settings and the keyspaces.
fn warnings(config: &Config, view: &ClusterView, from: u8, to: u8) -> Vec<String> {
    let mut warnings = Vec::new();
    if to < from {
        let spare = (to - 1) / 2;
        warnings.push(format!(
            "the replication factor falls from {from} to {to}, which weakens durability and availability: fewer disks hold \
             each key, and {spare} of its replicas may be down without the loss of its majority"
        ));
    }
    let keyspaces = view.routes.keyspaces().list().iter();
    let keyspaces = keyspaces.map(|keyspace| (format!("keyspace {}", keyspace.name), keyspace.policy));
    for (name, policy) in [("this node's settings".to_owned(), Policy::DEFAULT)].into_iter().chain(keyspaces) {
        let [before, Quorum { r, w, pr, pw, .. }] = [from, to].map(|copies| {
            Consistency::default().quorum_under(&policy, &config.quorums_at(copies.into()), copies.into(), None)
        });
        if from == to || before.r + before.w <= from {
            continue;
        }
        if r + w <= to {
            warnings
                .push(format!("{name}: R + W is not above N ({r} + {w}, {to}): a read can miss an acknowledged write"));
        } else if before.pr + before.pw > from && pr + pw <= to {
            warnings.push(format!("{name}: PR + PW is not above N ({pr} + {pw}, {to}): reads are no longer strict"));
        } else if before.r.min(before.w) <= from / 2 || r.min(w) <= to / 2 {
            warnings.push(format!(
                "{name}: R or W is below a majority: a read can miss an acknowledged write until the change has ended and \
                 anti-entropy has run"
            ));
        }
    }
    warnings
}

/// The status line's sentence about a change in progress.
pub(super) fn progress(view: &ClusterView) -> Option<String> {
    let CopiesChange { target, waits_for } = view.copies_change?;
    let (copies, awaited) = (view.wanted, awaited(view, waits_for));
    Some(match copies == usize::from(target) {
        true => format!("The replication factor is {copies}: the change ends after {awaited}."),
        false => {
            format!("The replication factor is {copies}, on its way to {target}: the next step waits for {awaited}.")
        }
    })
}

fn awaited(view: &ClusterView, wait: CopiesWait) -> String {
    match wait {
        CopiesWait::Answer(node) => format!("the return or removal of {}", name_of(view, node)),
        CopiesWait::Rebalance => "the rebalance".to_owned(),
        CopiesWait::Leave(node) => format!("the leave and shutdown of {}", name_of(view, node)),
        CopiesWait::Confirmation(node) => format!("a confirmation by {}", name_of(view, node)),
        CopiesWait::Join => "the join of another node".to_owned(),
        CopiesWait::Space(node) => format!("free space on {}, which refuses writes", name_of(view, node)),
    }
}
