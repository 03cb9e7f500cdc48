//! Membership changes: JOIN, LEAVE, REMOVE, FORGET and WEIGHT, and batches of them with PLAN and APPLY.
//!
//! The control plane decides whether a change is allowed. This module parses the arguments, and refuses a LEAVE that
//! takes the cluster below its replication factor unless it has FORCE. It also refuses a JOIN that could not finish.
//!
//! Invariant: an invalid argument is named in the error, and nothing is changed.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Announced, Endpoint, Role, WEIGHT_MAX, Weight};
use annulus_cluster::control_plane::node::MapChange;
use annulus_net::resp::{Protocol, writer};

use super::Fields;
use super::cluster::host_and_port;
use crate::commands::Args;
use crate::commands::data::parse_integer;
use crate::commands::session::{Answer, SessionCommand};
use crate::commands::table::Command;
use crate::node::shared::admin_request::{AdminMode, AdminRequest, Plan};
use crate::node::view::cluster_view::{ClusterView, MemberView, SharedView};
use crate::node::view::health::Fault;

/// Maximum changes in one command: more than the number of members.
const CHANGES_MAX: usize = 2048;

/// Parses the admin request and passes it to the control plane.
pub(super) fn run(command: Command, context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let view = context.node.view.get();
    // A node that left cleanly is forgotten automatically, but scripts may still send this command.
    if command == Command::DynAdminForget && is_forgotten(&context.node.view, args[2]) {
        writer::simple(context.out, "OK");
        return Answer::Done;
    }
    match parse_request(&view, command, &args[2..]) {
        Ok(request) => Answer::Operate(request),
        Err(text) => context.refuse(&text),
    }
}

fn parse_request(view: &ClusterView, command: Command, words: &[&[u8]]) -> Result<AdminRequest, String> {
    let one = |words: &[&[u8]], change, mode| match words {
        [] => Ok(AdminRequest { changes: vec![(view.own, change)], manner: mode }),
        [name] => Ok(AdminRequest { changes: vec![(find(view, name)?, change)], manner: mode }),
        _ => Err("ERR name one node, by its id or its address".to_owned()),
    };
    // These commands have no default node: an irreversible change must name its target.
    let other = |words: &[&[u8]], change, mode| match words {
        [] => Err("ERR name a node, by its id or its address".to_owned()),
        words => one(words, change, mode),
    };
    let (mut words, mut options) = (words, Vec::new());
    while let Some((last, rest)) = words.split_last()
        && let Some(option) = options_of(command).iter().find(|option| last.eq_ignore_ascii_case(option.as_bytes()))
    {
        options.push(*option);
        words = rest;
    }
    let has = |option: &str| options.contains(&option);
    let request = match command {
        Command::DynAdminJoin => one(words, MapChange::Join, AdminMode::Plain),
        Command::DynAdminLeave => {
            one(words, MapChange::Leave, if has("wait") { AdminMode::Waits } else { AdminMode::Plain })
        }
        Command::DynAdminRemove => other(words, MapChange::Remove, AdminMode::Waits),
        Command::DynAdminForget => {
            other(words, MapChange::Forget, if has("give-up-data") { AdminMode::GivesUp } else { AdminMode::Plain })
        }
        Command::DynAdminWeight => match words {
            [name, weight] => other(&[name], MapChange::Weight(parse_weight(weight)?), AdminMode::Plain),
            _ => Err("ERR name a node, and then its weight: 100 is the usual one".to_owned()),
        },
        Command::DynAdminPlan => Ok(AdminRequest { changes: several(view, words)?, manner: AdminMode::Plan }),
        Command::DynAdminApply => {
            let (mark, words) = words.split_first().ok_or("ERR give the number of a plan, and its changes")?;
            let number = std::str::from_utf8(mark).ok().and_then(|mark| u64::from_str_radix(mark, 16).ok());
            let mark = number.ok_or_else(|| {
                let given = String::from_utf8_lossy(mark);
                format!("ERR {given} is no plan's number: `annulus admin plan` prints the whole command")
            })?;
            Ok(AdminRequest { changes: several(view, words)?, manner: AdminMode::AsPlanned(mark) })
        }
        other => unreachable!("{other:?} changes no member"),
    }?;
    if request.manner != AdminMode::Plan {
        check_joins(view, &request.changes)?;
    }
    match too_few_remain(view, &request.changes) {
        Some(remain) if request.manner != AdminMode::Plan && !has("force") => Err(format!(
            "ERR fewer members would remain ({remain}) than the replication factor ({}): let another node join first, or accept \
             fewer replicas with --force (FORCE at the end of the command)",
            view.wanted.max(view.target_copies())
        )),
        _ => Ok(request),
    }
}

/// Refuses a new member while another holds partitions back. Their new replicas would stay partial, and so their writes would
/// find no quorum (rule TX13).
fn check_joins(view: &ClusterView, changes: &[(NodeId, MapChange)]) -> Result<(), String> {
    let is_new = |node| view.member(node).is_some_and(|member| member.role == Role::Joining);
    let adds_member = changes.iter().any(|(node, change)| *change == MapChange::Join && is_new(*node));
    match view.health.faults.iter().find(|(_, fault)| **fault == Fault::HoldsBack) {
        Some((node, fault)) if adds_member => {
            Err(format!("ERR no node can join now, because {} {}", name_of(view, *node), fault.predicate()))
        }
        _ => Ok(()),
    }
}

/// The options that may end a command, in any order.
fn options_of(command: Command) -> &'static [&'static str] {
    match command {
        Command::DynAdminLeave => &["wait", "force"],
        Command::DynAdminApply => &["force"],
        Command::DynAdminForget => &["give-up-data"],
        _ => &[],
    }
}

/// The number of active members after these changes, if a LEAVE lowers it below the replication factor. The control
/// plane refuses to let the last one leave, with or without FORCE.
fn too_few_remain(view: &ClusterView, changes: &[(NodeId, MapChange)]) -> Option<usize> {
    let change_of =
        |member: &MemberView| changes.iter().find(|(node, _)| *node == member.node).map(|(_, change)| *change);
    let is_active_then = |member: &&MemberView| match change_of(member) {
        Some(MapChange::Join) => true,
        Some(MapChange::Leave | MapChange::Remove) => false,
        _ => member.role == Role::Active,
    };
    let remain = view.members.iter().filter(is_active_then).count();
    let is_any_leaving = view.active().any(|member| change_of(member) == Some(MapChange::Leave));
    let needed = view.wanted.max(view.target_copies());
    (is_any_leaving && remain > 0 && remain < needed.min(view.active().count())).then_some(remain)
}

/// Parses `JOIN a b LEAVE c WEIGHT d 200`. A verb applies to all nodes up to the next verb.
fn several(view: &ClusterView, words: &[&[u8]]) -> Result<Vec<(NodeId, MapChange)>, String> {
    const VERBS: &str =
        "ERR begin with JOIN, LEAVE, REMOVE or WEIGHT, and then name nodes: JOIN 10.0.0.4:7379 LEAVE 10.0.0.1:7379";
    let is_verb =
        |word: &&[u8]| ["join", "leave", "remove", "weight"].iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    if words.split(is_verb).skip(1).any(<[_]>::is_empty) {
        return Err(VERBS.to_owned());
    }
    let (mut changes, mut verb, mut words) = (Vec::new(), None, words.iter());
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"join" => verb = Some(Some(MapChange::Join)),
            b"leave" => verb = Some(Some(MapChange::Leave)),
            b"remove" => verb = Some(Some(MapChange::Remove)),
            b"weight" => verb = Some(None),
            _ => {
                let node = find(view, word)?;
                let change = match verb.ok_or(VERBS)? {
                    Some(change) => change,
                    None => {
                        let weight =
                            words.next().ok_or_else(|| format!("ERR give the weight of {node} behind its name"))?;
                        MapChange::Weight(parse_weight(weight)?)
                    }
                };
                if let Some((_, before)) = changes.iter().find(|(other, _)| *other == node) {
                    return Err(format!("ERR node {node} is named twice, for {before:?} and {change:?}: name it once"));
                }
                changes.push((node, change));
            }
        }
        if changes.len() > CHANGES_MAX {
            return Err(format!("ERR these are more than {CHANGES_MAX} changes: make them one part after the other"));
        }
    }
    if changes.is_empty() { Err(VERBS.to_owned()) } else { Ok(changes) }
}

fn parse_weight(text: &[u8]) -> Result<Weight, String> {
    let weight = parse_integer(text).and_then(|weight| u16::try_from(weight).ok()).and_then(Weight::new);
    weight.ok_or_else(|| {
        let given = String::from_utf8_lossy(text);
        format!("ERR {given} is no weight: 1 to {WEIGHT_MAX}, where 100 is the usual one; a node that shall own nothing leaves")
    })
}

/// Finds a member by its hexadecimal id, or by its client or peer address.
pub(crate) fn find(view: &ClusterView, name: &[u8]) -> Result<NodeId, String> {
    let name = &*String::from_utf8_lossy(name);
    if let Some(id) = parse_id(name)
        && view.member(id).is_some()
    {
        return Ok(id);
    }
    let mut found = view.members.iter().filter(|member| is_at(member, name));
    match (found.next(), found.next()) {
        (Some(member), None) => Ok(member.node),
        (Some(one), Some(other)) => {
            Err(format!("ERR {name} is the address of {} and of {}: give the id", one.node, other.node))
        }
        (None, _) => Err(format!("ERR no node {name} is known here: DYN.ADMIN MEMBERS lists ids and addresses")),
    }
}

fn parse_id(name: &str) -> Option<NodeId> {
    let id = Some(name).filter(|name| name.len() <= 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit()));
    id.and_then(|id| u64::from_str_radix(id, 16).ok()).and_then(NodeId::checked)
}

/// Whether a name means no member, but a node that was forgotten while this process ran.
fn is_forgotten(views: &SharedView, name: &[u8]) -> bool {
    let name = &*String::from_utf8_lossy(name);
    let is_named = |member: &MemberView| parse_id(name) == Some(member.node) || is_at(member, name);
    !views.get().members.iter().any(is_named) && views.forgotten().iter().any(is_named)
}

fn is_at(member: &MemberView, name: &str) -> bool {
    let is_resolved = member.address.is_some_and(|address| address.to_string() == name);
    let is_announced = member.announced.as_ref().is_some_and(|announced| {
        host_and_port(&announced.peers) == name || host_and_port(&clients_of(announced)) == name
    });
    is_resolved || is_announced
}

/// A node's client address. The peer host is used if it announces no client host.
fn clients_of(Announced { peers, clients, .. }: &Announced) -> Endpoint {
    let host = if clients.host.is_empty() { &peers.host } else { &clients.host };
    Endpoint { host: host.clone(), port: clients.port }
}

/// A member's name for operators: its client address.
pub(crate) fn name_of(view: &ClusterView, node: NodeId) -> String {
    let announced = view.member(node).and_then(|member| member.announced.as_ref());
    announced.map_or_else(|| node.to_string(), |announced| host_and_port(&clients_of(announced)))
}

/// The reply to PLAN. Sizes are estimated from this node's data.
pub fn write_plan(view: &ClusterView, protocol: Protocol, plan: &Plan, out: &mut Vec<u8>) {
    writer::map_header(out, protocol, 2);
    writer::bulk(out, b"plan");
    Fields::new(protocol)
        .number("copies_to_move", plan.moves)
        .number("bytes_to_move", plan.moves * plan.partition_bytes)
        .number("copies", plan.copies.0 as u64)
        .number("copies_then", plan.copies.1 as u64)
        .number("copies_wanted", plan.wanted as u64)
        .text("to_apply", to_apply(view, plan))
        .write(out);
    writer::bulk(out, b"nodes");
    writer::array_header(out, plan.nodes.len());
    for (node, before, after) in &plan.nodes {
        Fields::new(protocol)
            .text("node", node)
            .text("address", name_of(view, *node))
            .number("partitions", *before)
            .number("partitions_then", *after)
            .number("bytes_then", after * plan.partition_bytes)
            .write(out);
    }
}

/// The command that applies a plan. It is valid until the membership changes.
fn to_apply(view: &ClusterView, plan: &Plan) -> String {
    let words = plan.changes.iter().map(|(node, change)| {
        let name = name_of(view, *node);
        match change {
            MapChange::Join => format!("join {name}"),
            MapChange::Weight(weight) => format!("weight {name} {}", weight.get()),
            MapChange::Remove => format!("remove {name}"),
            _ => format!("leave {name}"),
        }
    });
    let force = if too_few_remain(view, &plan.changes).is_some() { " --force" } else { "" };
    format!("annulus admin apply {:016x} {}{force}", plan.mark, words.collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::view::cluster_view::example;

    #[test]
    fn nodes_are_found_by_id_and_by_every_address() {
        let mut members: Vec<MemberView> =
            [1, 2, 0xab].into_iter().map(|number| example::member(number, 1, Role::Active, true)).collect();
        members[1].announced.as_mut().unwrap().clients.host = "db2.example".into();
        let view = example::view(1, 1, 8, 3, &members);
        let id = |number| Ok(NodeId::new(number));
        for (name, expected) in [
            ("1", id(1)),
            ("0000000000ab", id(0xab)),
            ("AB", id(0xab)),
            ("10.0.0.2:17379", id(2)),
            ("db2.example:7379", id(2)),
            ("10.0.0.171:7379", id(0xab)),
        ] {
            assert_eq!(find(&view, name.as_bytes()), expected, "{name}");
        }
        for name in ["", "3", "10.0.0.2", "10.0.0.2:7379", "db2.example", "0", "1000000000000"] {
            let text = find(&view, name.as_bytes()).unwrap_err();
            assert_eq!(text, format!("ERR no node {name} is known here: DYN.ADMIN MEMBERS lists ids and addresses"));
        }
        members[1].announced = members[0].announced.clone();
        members[1].address = None;
        let twice = find(&example::view(1, 1, 8, 3, &members), b"10.0.0.1:7379").unwrap_err();
        assert_eq!(twice, "ERR 10.0.0.1:7379 is the address of 000000000001 and of 000000000002: give the id");
    }

    #[test]
    fn a_forgotten_node_is_recognised_until_another_has_its_address() {
        let mut members: Vec<MemberView> =
            (1..=4).map(|number| example::member(number, 1, Role::Active, true)).collect();
        let views = SharedView::new(example::view(1, 1, 8, 3, &members));
        let forgotten = || ["4", "10.0.0.4:7379", "3", "9"].map(|name| is_forgotten(&views, name.as_bytes()));
        assert_eq!(forgotten(), [false; 4]);
        views.publish(ClusterView { number: 1000, ..example::view(1, 1, 8, 3, &members[..3]) });
        assert_eq!(forgotten(), [true, true, false, false]);
        members[3].node = NodeId::new(5);
        views.publish(ClusterView { number: 1001, ..example::view(1, 1, 8, 3, &members) });
        assert_eq!(forgotten(), [true, false, false, false]);
    }

    fn parsed(command: Command, words: &str) -> Result<AdminRequest, String> {
        let members: Vec<MemberView> = (1..=3).map(|number| example::member(number, 1, Role::Active, true)).collect();
        parse_request(
            &example::view(1, 1, 8, 3, &members),
            command,
            &words.split_whitespace().map(str::as_bytes).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn words_become_changes() {
        let node = NodeId::new;
        let weight = MapChange::Weight(Weight::new(200).unwrap());
        for (command, words, changes, mode) in [
            (Command::DynAdminJoin, "", vec![(node(1), MapChange::Join)], AdminMode::Plain),
            (Command::DynAdminLeave, "2 WAIT FORCE", vec![(node(2), MapChange::Leave)], AdminMode::Waits),
            (Command::DynAdminLeave, "force wait", vec![(node(1), MapChange::Leave)], AdminMode::Waits),
            (Command::DynAdminRemove, "10.0.0.3:7379", vec![(node(3), MapChange::Remove)], AdminMode::Waits),
            (Command::DynAdminForget, "3 give-up-data", vec![(node(3), MapChange::Forget)], AdminMode::GivesUp),
            (Command::DynAdminWeight, "3 200", vec![(node(3), weight)], AdminMode::Plain),
            (
                Command::DynAdminPlan,
                "JOIN 1 leave 2 weight 3 200",
                vec![(node(1), MapChange::Join), (node(2), MapChange::Leave), (node(3), weight)],
                AdminMode::Plan,
            ),
            (
                Command::DynAdminApply,
                "00000000000000ff leave 2 3 force",
                vec![(node(2), MapChange::Leave), (node(3), MapChange::Leave)],
                AdminMode::AsPlanned(255),
            ),
        ] {
            assert_eq!(parsed(command, words), Ok(AdminRequest { changes, manner: mode }), "{words}");
        }
    }

    #[test]
    fn a_leave_below_the_replication_factor_needs_force() {
        let roles = [Role::Active, Role::Active, Role::Active, Role::Joining, Role::Leaving];
        let members: Vec<MemberView> =
            (1..).zip(roles).map(|(number, role)| example::member(number, 1, role, true)).collect();
        let view = example::view(1, 1, 8, 3, &members);
        for (command, words, is_refused) in [
            (Command::DynAdminLeave, "", true),
            (Command::DynAdminLeave, "2 WAIT", true),
            (Command::DynAdminLeave, "2 FORCE", false),
            (Command::DynAdminLeave, "4", false),
            (Command::DynAdminLeave, "5 WAIT", false),
            (Command::DynAdminRemove, "2", false),
            (Command::DynAdminPlan, "leave 2", false),
            (Command::DynAdminApply, "ff leave 2", true),
            (Command::DynAdminApply, "ff leave 2 join 4", false),
            (Command::DynAdminApply, "ff leave 2 3 join 4", true),
        ] {
            let refusal =
                parse_request(&view, command, &words.split_whitespace().map(str::as_bytes).collect::<Vec<_>>()).err();
            assert_eq!(refusal.is_some(), is_refused, "{words}: {refusal:?}");
            assert!(
                refusal.is_none_or(|text| text.contains("would remain (2) than the replication factor (3)")),
                "{words}"
            );
        }
    }

    #[test]
    fn what_is_not_understood_is_named() {
        for (command, words, what) in [
            (Command::DynAdminRemove, "", "name a node"),
            (Command::DynAdminLeave, "1 2", "name one node"),
            (Command::DynAdminForget, "9 GIVE-UP-DATA", "no node 9 is known"),
            (Command::DynAdminWeight, "3 0", "0 is no weight"),
            (Command::DynAdminWeight, "3", "and then its weight"),
            (Command::DynAdminPlan, "", "begin with JOIN"),
            (Command::DynAdminPlan, "1 join 2", "begin with JOIN"),
            (Command::DynAdminPlan, "join 1 leave 1", "named twice"),
            (Command::DynAdminPlan, "weight 3", "give the weight"),
            (Command::DynAdminApply, "leave 3", "leave is no plan's number"),
        ] {
            let text = parsed(command, words).unwrap_err();
            assert!(text.starts_with("ERR ") && text.contains(what), "{words}: {text}");
        }
    }
}
