//! The first line of STATUS: whether the data is safe now, how long it takes until it is, and which nodes must stay up.
//!
//! Invariant: no safety check refuses an action that the line allows, because both use [`Safety`].

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Announced, Role};
use annulus_cluster::rebalance::safety::Safety;

use super::Fields;
use super::changes::name_of;
use crate::commands::session::SessionCommand;
use crate::node::telemetry::metrics::Metric;
use crate::node::view::cluster_view::{ClusterView, MemberView};
use crate::node::view::health::{Fault, OTHER_SECRET, TreeHealth};

/// Maximum nodes named in one sentence.
const NAMES_MAX: usize = 4;

/// Average size of a tombstone: 24 bytes in the index, and a record.
const DELETED_KEY_BYTES: u64 = 125;

/// The line, and the figures behind it.
pub(super) fn fields(context: &SessionCommand<'_>) -> Fields {
    let view = context.node.view.get();
    let Safety { partitions, copies, fewest, unreachable, thin, moving, .. } = view.safety;
    let deleted = context.node.metrics.sum(Metric::Tombstones);
    let told = tell(&view, (context.now_ms, deleted), context.node.config.cluster.is_some());
    // A standalone node has no control plane that would put its condition into the view.
    let condition = context.node.health.condition();
    let own = (condition.trees, view.own);
    let own_faults = [
        (condition.disk_hangs, Fault::DiskHangs),
        (condition.is_damaged, Fault::Damaged),
        (condition.refuses_writes, Fault::RefusesWrites),
    ];
    let own_fault = own_faults.into_iter().find(|(applies, _)| *applies).map(|(_, fault)| fault);
    let own_fault = own_fault.filter(|_| context.node.config.cluster.is_none());
    let (trees, reporter) = view.health.trees.map_or(own, |worst| worst.max(own));
    let mut told =
        told.with_trees(trees, &name_of(&view, reporter)).with_restore(&view).with_loss(&view, context.now_ms);
    if let Some(fault) = own_fault {
        told = Told { state: "NOT SAFE", text: format!("This node {}. {}", fault.predicate(), told.text) };
    }
    if let Some(other) = &view.other_founding {
        told = Told { state: "NOT SAFE", text: format!("{} {}", other.describe(context.now_ms), told.text) };
    }
    if context.node.backups.error().is_some() {
        told.text += " Backups fail: see backup_error in the status.";
    }
    if let Some(warning) = super::ring_cores::warning(&view, context.node.map.partitions()) {
        told.text = format!("{} {warning}", told.text);
    }
    if let Some(reminder) = super::upgrade::reminder(&view) {
        told.text = format!("{} {reminder}", told.text);
    }
    let held_back_by = view.members_blocking_gc().first().map(|member| name_of(&view, member.node));
    let seconds_left = view.seconds_left(context.now_ms);
    Fields::new(context.client.protocol)
        .text("state", told.state)
        .text("text", format_args!("{}. {}", told.state, told.text))
        .number("partitions", partitions as u64)
        .number("whole_copies_wanted", copies as u64)
        .number("whole_copies_least", fewest as u64)
        .number("partitions_without_whole_copy", unreachable as u64)
        .number("partitions_with_too_few", thin as u64)
        .number("partitions_moving", moving as u64)
        .signed("seconds_left", seconds_left.and_then(|seconds| i64::try_from(seconds).ok()))
        .number("deleted_keys_remembered", deleted)
        .text("forgetting_waits_for", held_back_by.as_deref().unwrap_or("-"))
        .flag(
            "healthy",
            is_healthy(&view) && own_fault.is_none() && trees == TreeHealth::Whole && !view.may_lack_writes(),
        )
}

/// Whether every key has all of its replicas in working order, and no member is in doubt.
fn is_healthy(view: &ClusterView) -> bool {
    let safety = &view.safety;
    if view.other_founding.is_some() {
        return false;
    }
    let has_all = safety.is_safe() && safety.fewest >= safety.copies && view.members_down() == 0;
    has_all && view.health.faults.is_empty() && !view.health.is_outdated && doubt(view).is_none()
}

/// Why no node may be taken down although the replicas that count would allow it.
fn doubt(view: &ClusterView) -> Option<String> {
    if let Some(name) = view.doubted_member().map(|node| name_of(view, node)) {
        return Some(format!("{name} has just failed to answer: take no node down, and ask again in some seconds."));
    }
    let (from, to) = view.health.broken_link?;
    Some(format!("{} does not reach {}: take no node down.", name_of(view, from), name_of(view, to)))
}

/// The whole line if one broken link explains all faults. Each node sees other symptoms of it, but all give this line.
fn only_broken_link(view: &ClusterView) -> Option<String> {
    let [one, other] = view.health.link_ends[..] else { return None };
    let is_symptom = |(node, fault): (&NodeId, &Fault)| {
        [one, other].contains(node) && matches!(fault, Fault::Unresponsive | Fault::Behind)
    };
    let partitions = u16::try_from(view.safety.partitions).expect("at most 16384 partitions");
    let is_whole = || {
        let safety = Safety::of_routes(&*view.routes, partitions, |_| true);
        safety.fewest >= view.wanted && safety.moving == 0
    };
    let is_only = view.members_down() == 0 && view.health.faults.iter().all(is_symptom) && is_whole();
    is_only.then(|| {
        let [one, other] = [one, other].map(|node| name_of(view, node));
        format!("{one} does not reach {other}: take no node down. The other members reach both: repair that link.")
    })
}

/// The status line: a state and its explanation.
#[derive(Debug, PartialEq, Eq)]
struct Told {
    state: &'static str,
    text: String,
}

impl Told {
    /// Adds that the snapshots from which the cluster was restored do not fit together.
    fn with_restore(self, view: &ClusterView) -> Self {
        if !view.restore_spans_rebalance {
            return self;
        }
        let report = "Partitions moved between the snapshots of this restore, or they are of different cuts, so writes \
                      may be missing: restore other snapshots or a backup, or go on with annulus admin forget restore \
                      GIVE-UP-DATA.";
        Self { state: "NOT SAFE", text: format!("{report} {}", self.text) }
    }

    /// Adds a loss that no operator has accepted. The replicas are complete again afterwards, so only this tells of it.
    fn with_loss(self, view: &ClusterView, now_ms: u64) -> Self {
        let Some(loss) = view.unaccepted_loss else { return self };
        let age = duration(now_ms.saturating_sub(loss.unix_ms()) / 1000);
        let text = format!(
            "Acknowledged writes may be lost: {age} ago, too many replicas of some partitions had lost their data at one time. \
             Restore a backup if you need these writes, and go on with annulus admin forget loss GIVE-UP-DATA. {}",
            self.text
        );
        Self { state: "NOT SAFE", text }
    }

    /// Adds a node's report on its large collections. Complete replicas may all lack the same page.
    fn with_trees(self, trees: TreeHealth, node: &str) -> Self {
        let (state, report) = match trees {
            TreeHealth::Whole => return self,
            TreeHealth::Unverified => {
                let state = if self.state == "SAFE" { "WAITING" } else { self.state };
                (state, format!("{node} verifies its large collections after its bootstrap."))
            }
            TreeHealth::Torn => (
                "NOT SAFE",
                format!(
                    "A large collection has lost pages, and the log of {node} names it: annulus admin salvage KEY."
                ),
            ),
        };
        Self { state, text: format!("{report} {}", self.text) }
    }
}

/// Composes the status line. `deleted` is this node's number of tombstones.
fn tell(view: &ClusterView, (now_ms, deleted): (u64, u64), is_cluster: bool) -> Told {
    let safety = &view.safety;
    let Safety { partitions, copies, fewest, unreachable, thin, moving, .. } = *safety;
    if partitions == 0 {
        return Told { state: "WAITING", text: "No node owns partitions yet.".to_owned() };
    }
    if !is_cluster {
        return Told { state: "SAFE", text: "Every key is on this node alone: keep backups.".to_owned() };
    }
    if view.health.is_outdated {
        let text = "This node cannot store the membership map, so the others count it as down and its status is \
                    outdated: check its disk, and ask another node.";
        return Told { state: if safety.is_safe() { "WAITING" } else { "NOT SAFE" }, text: text.to_owned() };
    }
    if let Some(text) = only_broken_link(view) {
        return Told { state: "WAITING", text };
    }
    let complete = |count: usize| format!("{count} complete {}", if count == 1 { "replica" } else { "replicas" });
    let mut lines = vec![match (unreachable, thin) {
        (0, 0) if fewest >= copies => format!("Every key has {}.", complete(fewest)),
        (0, 0) => format!("Every key has at least {}.", complete(fewest)),
        (0, _) => {
            format!(
                "{thin} of {partitions} partitions have only {} that answers, and {copies} are wanted.",
                complete(fewest)
            )
        }
        _ => format!("{unreachable} of {partitions} partitions have no complete replica that answers."),
    }];
    let keepers: Vec<NodeId> =
        view.members.iter().filter(|member| member.still_hands_over()).map(|member| member.node).collect();
    let missed: Vec<&MemberView> = view.members.iter().filter(|member| is_missed(member)).collect();
    let stuck = keepers.first().filter(|_| !missed.is_empty() && moving == 0);
    let state = match thin {
        1.. => "NOT SAFE",
        _ if stuck.is_some() => "WAITING",
        _ if moving > 0 || view.is_settling || !keepers.is_empty() || view.is_changing_copies() => "SAFE, MOVING",
        _ => "SAFE",
    };
    let faults = view.health.faults.iter().take(NAMES_MAX);
    lines.extend(faults.map(|(node, fault)| format!("{} {}.", name_of(view, *node), fault.predicate())));
    let strangers = view.health.with_other_secret.iter().take(NAMES_MAX);
    lines.extend(strangers.map(|node| format!("{} {OTHER_SECRET}.", name_of(view, *node))));
    let slow =
        view.active().filter(|member| member.is_up && view.health.demoted.contains(&member.node)).take(NAMES_MAX);
    lines.extend(slow.map(|member| format!("{} is slow: requests avoid it.", name_of(view, member.node))));
    lines.extend(not_restored(view));
    if thin > 0 {
        lines.extend(what_helps(view));
    } else if let Some(leaver) = stuck {
        lines.push(format!(
            "{} cannot hand off its partitions: {}.",
            name_of(view, *leaver),
            away(view, missed[0], now_ms)
        ));
        lines.push(what_lets_go_on(view, (*leaver, missed[0].node)));
    } else {
        lines.extend(
            missed
                .iter()
                .filter(|member| !awaits_restore(member))
                .take(NAMES_MAX)
                .map(|member| format!("{}.", away(view, member, now_ms))),
        );
    }
    if moving > 0 {
        let left = view.seconds_left(now_ms).map(|seconds| format!(", done in about {}", duration(seconds)));
        lines.push(format!("{moving} of {partitions} partitions are moving{}.", left.unwrap_or_default()));
    } else if view.is_settling {
        lines.push("Membership or liveness has just changed: any rebalance shows in a few seconds.".to_owned());
    }
    lines.extend(super::copies::progress(view));
    if !keepers.is_empty() {
        lines.push(format!(
            "Do not erase the disk of {}: other nodes still copy data from it.",
            names(view, keepers.into_iter(), "or")
        ));
    }
    lines.extend(what_is_remembered(view, (now_ms, deleted)));
    if let Some((node, brake)) = view.held_back {
        lines.push(format!("{} is not replaced by itself yet: {brake}.", name_of(view, node)));
    }
    if copies < view.wanted {
        let more = view.wanted - copies;
        lines.push(format!(
            "{} replicas are wanted: add {more} {}.",
            view.wanted,
            if more == 1 { "node" } else { "nodes" }
        ));
    }
    if let Some(doubt) = doubt(view) {
        lines.push(doubt);
    } else if view.members.iter().all(|member| view.allows_stopping(member.node)) {
        lines.push("You may take down any one node.".to_owned());
    } else if view.members.len() > 1 && !safety.needed.is_empty() {
        lines.push(format!("Do not take down {} now.", names(view, safety.needed.iter().copied(), "or")));
    }
    Told { state, text: lines.join(" ") }
}

fn awaits_restore(member: &MemberView) -> bool {
    member.announced.as_ref().is_some_and(Announced::awaits_restore)
}

fn how_to_bring_back(member: &MemberView) -> &'static str {
    if awaits_restore(member) { "restore it" } else { "start it" }
}

/// Reports the members of a restored cluster whose snapshots are neither restored nor given up.
fn not_restored(view: &ClusterView) -> Option<String> {
    let missing: Vec<NodeId> =
        view.members.iter().filter(|member| awaits_restore(member)).map(|member| member.node).collect();
    let first = missing.first()?;
    Some(format!(
        "The snapshots of {} are not restored yet, and no tombstone is collected until they are. To give one up: annulus admin \
         remove {first}, then annulus admin forget {first} GIVE-UP-DATA.",
        names(view, missing.iter().copied(), "and")
    ))
}

fn is_missed(member: &MemberView) -> bool {
    member.role == Role::Active && member.silent_since_ms.is_some()
}

fn away(view: &ClusterView, member: &MemberView, now_ms: u64) -> String {
    let since_ms = member.silent_since_ms.unwrap_or(now_ms);
    format!("{} has not answered for {}", name_of(view, member.node), duration(now_ms.saturating_sub(since_ms) / 1000))
}

fn what_is_remembered(view: &ClusterView, (now_ms, deleted): (u64, u64)) -> Option<String> {
    let missed = view.members_blocking_gc();
    let first = missed.first().filter(|_| deleted > 0)?;
    let megabytes = (deleted * DELETED_KEY_BYTES).div_ceil(1_000_000);
    let (name, bring_back) = (name_of(view, first.node), how_to_bring_back(first));
    let way_out = match first.role {
        Role::Removed => format!("{bring_back}, or: annulus admin forget {name}"),
        Role::Leaving => format!("{bring_back}, or once it shows as removed: annulus admin forget {name}"),
        _ => bring_back.to_owned(),
    };
    Some(format!(
        "{deleted} deleted keys (about {megabytes} MB on this node) are remembered because {}: {way_out}.",
        away(view, first, now_ms)
    ))
}

/// Advice for when some partitions have too few reachable complete replicas.
fn what_helps(view: &ClusterView) -> Option<String> {
    if view.safety.missed.is_empty() {
        return Some(what_completes(view));
    }
    // Other sentences name the members that have a fault or await their restore.
    let is_stopped = |node: &NodeId| {
        !view.health.faults.contains_key(node)
            && !view.health.with_other_secret.contains(node)
            && !view.member(*node).is_some_and(awaits_restore)
    };
    let stopped: Vec<NodeId> = view.safety.missed.iter().copied().filter(is_stopped).collect();
    (!stopped.is_empty()).then(|| format!("Start {}.", names(view, stopped.into_iter(), "or")))
}

/// Advice for when some partitions have too few complete replicas, reachable or not.
fn what_completes(view: &ClusterView) -> String {
    // A replica is complete only after it has caught up with every node that may have data that the others lack.
    let is_gone = |member: &&MemberView| member.role == Role::Removed && member.silent_since_ms.is_some();
    if let Some(member) = view.members.iter().find(is_gone) {
        let (gone, bring_back) = (name_of(view, member.node), how_to_bring_back(member));
        return format!(
            "{gone} was removed and may hold data that other nodes lack: {bring_back}, or give that up: annulus admin forget {gone}."
        );
    }
    let wait = "The reachable replicas are catching up with each other: wait.";
    match view.members.iter().find(|member| is_missed(member)) {
        Some(member) => {
            let (away, bring_back) = (name_of(view, member.node), how_to_bring_back(member));
            format!("{wait} The remaining partitions wait for {away}: {bring_back}, or: annulus admin remove {away}.")
        }
        None => wait.to_owned(),
    }
}

/// Advice for when a leaving node's handoff waits for an unreachable replica.
fn what_lets_go_on(view: &ClusterView, (leaver, gone): (NodeId, NodeId)) -> String {
    let answering = view.active().filter(|member| member.silent_since_ms.is_none()).count();
    let (leaver, gone) = (name_of(view, leaver), name_of(view, gone));
    if answering >= view.wanted {
        format!("Start it, or: annulus admin remove {gone}.")
    } else {
        format!("Start it, or keep the other: annulus admin join --node {leaver}.")
    }
}

fn names(view: &ClusterView, nodes: impl ExactSizeIterator<Item = NodeId>, last: &str) -> String {
    let count = nodes.len();
    let mut names: Vec<String> = nodes.take(NAMES_MAX).map(|node| name_of(view, node)).collect();
    if count > NAMES_MAX {
        names.push(format!("{} others", count - NAMES_MAX));
    }
    match names.split_last() {
        Some((only, [])) => only.clone(),
        Some((end, others)) => format!("{} {last} {end}", others.join(", ")),
        None => String::new(),
    }
}

fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use annulus_cluster::control_plane::node::Brake;

    use super::*;
    use crate::node::view::cluster_view::{CopiesChange, CopiesWait, Progress, example};

    fn view(nodes: u8, down: &[u8]) -> ClusterView {
        let member = |number| example::member(number, 1, Role::Active, !down.contains(&number));
        let members: Vec<MemberView> = (1..=nodes).map(member).collect();
        example::view(1, 1, 64, 3, &members)
    }

    fn line(view: &ClusterView) -> String {
        let told = tell(view, (1_000_000, 0), true);
        format!("{}. {}", told.state, told.text)
    }

    #[test]
    fn a_replica_with_a_fault_does_not_count_and_is_named() {
        let (mut view, node) = (view(3, &[]), NodeId::new);
        assert!(is_healthy(&view));
        view.health.broken_link = Some((node(2), node(3)));
        assert!(line(&view).ends_with("10.0.0.2:7379 does not reach 10.0.0.3:7379: take no node down."));
        assert!(!is_healthy(&view) && !view.allows_stopping(node(1)));
        view.health.broken_link = None;
        for (faulty, fault, state) in [(3, Fault::RefusesWrites, "SAFE."), (2, Fault::Behind, "NOT SAFE.")] {
            view.health.faults.insert(node(faulty), fault);
            view.safety = Safety::of_routes(&*view.routes, 64, |node| !view.health.faults.contains_key(&node));
            let line = line(&view);
            assert!(line.starts_with(state) && line.contains(&format!("10.0.0.{faulty}:7379 {}.", fault.predicate())));
            assert!(
                line.contains("Do not take down 10.0.0.1:7379") && !line.contains("Start") && !is_healthy(&view),
                "{line}"
            );
        }
    }

    #[test]
    fn an_outdated_view_allows_nothing() {
        let mut view = view(3, &[]);
        view.health.is_outdated = true;
        assert!(line(&view).starts_with("WAITING. This node cannot store") && !line(&view).contains("take down"));
        assert!(!is_healthy(&view) && !view.allows_stopping(NodeId::new(2)));
    }

    #[test]
    fn a_change_of_the_replication_factor_is_a_rebalance() {
        let copies_change = Some(CopiesChange { target: 5, waits_for: CopiesWait::Join });
        assert_eq!(
            line(&ClusterView { copies_change, ..view(3, &[]) }),
            "SAFE, MOVING. Every key has 3 complete replicas. The replication factor is 3, on its way to 5: the next step \
             waits for the join of another node. You may take down any one node."
        );
    }

    #[test]
    fn no_node_may_go_while_one_may_have_just_died() {
        let mut view = view(3, &[]);
        view.members[1].is_up = false;
        let name = name_of(&view, view.members[1].node);
        let advice = "has just failed to answer: take no node down, and ask again in some seconds.";
        assert_eq!(line(&view), format!("SAFE. Every key has 3 complete replicas. {name} {advice}"));
        view.members[1].role = Role::Leaving;
        for (draining, is_doubted) in [(1, true), (0, false)] {
            let announced = view.members[1].announced.as_mut().unwrap();
            announced.holdings =
                annulus_cluster::control_plane::membership::ReplicaSummary { draining, ..Default::default() };
            assert_eq!(view.doubted_member().is_some(), is_doubted);
        }
    }

    #[test]
    fn three_nodes_as_they_go_down() {
        assert_eq!(line(&view(3, &[])), "SAFE. Every key has 3 complete replicas. You may take down any one node.");
        let mut one_down = view(3, &[3]);
        one_down.members[2].silent_since_ms = Some(1_000_000 - 12 * 60_000);
        assert_eq!(
            line(&one_down),
            "SAFE. Every key has at least 2 complete replicas. 10.0.0.3:7379 has not answered for 12 min. \
             Do not take down 10.0.0.1:7379 or 10.0.0.2:7379 now."
        );
        assert_eq!(
            line(&view(3, &[2, 3])),
            "NOT SAFE. 64 of 64 partitions have only 1 complete replica that answers, and 3 are wanted. \
             Start 10.0.0.2:7379 or 10.0.0.3:7379. Do not take down 10.0.0.1:7379 now."
        );
    }

    #[test]
    fn too_few_members_and_nobody_at_all() {
        assert_eq!(line(&view(1, &[])), "SAFE. Every key has 1 complete replica. 3 replicas are wanted: add 2 nodes.");
        assert_eq!(line(&example::view(1, 1, 64, 3, &[])), "WAITING. No node owns partitions yet.");
        let alone = tell(&view(1, &[]), (0, 0), false);
        assert_eq!(alone.text, "Every key is on this node alone: keep backups.");
    }

    #[test]
    fn what_is_deleted_and_whom_it_waits_for() {
        let mut view = view(4, &[3, 4]);
        (view.members[2].silent_since_ms, view.members[3].silent_since_ms) = (Some(900_000), Some(1_000_000 - 720_000));
        let line = |view: &ClusterView| tell(view, (1_000_000, 50_000), true).text;
        let expected = "50000 deleted keys (about 7 MB on this node) are remembered because 10.0.0.4:7379 has not answered for 12 min: \
                        start it.";
        assert!(line(&view).contains(expected), "{}", line(&view));
        let mut restored = view.clone();
        restored.members[3].announced = view.members[3].announced.as_ref().map(Announced::awaiting_restore);
        assert!(line(&restored).contains("has not answered for 12 min: restore it."), "{}", line(&restored));
        view.members[3].role = Role::Removed;
        assert!(line(&view).contains("start it, or: annulus admin forget 10.0.0.4:7379."), "{}", line(&view));
        let left = example::view(1, 1, 64, 3, &view.members);
        assert!(line(&left).contains("because 10.0.0.3:7379 "), "who left with nothing is not waited for");
        (view.members[2].silent_since_ms, view.members[3].silent_since_ms) = (None, None);
        assert!(!line(&view).contains("remembered"));
    }

    #[test]
    fn what_moves_says_how_long() {
        let mut view = view(4, &[]);
        view.safety.moving = 16;
        view.progress = Some(Progress { since_ms: 1_000_000 - 30_000, most: 64 });
        assert_eq!(
            line(&view),
            "SAFE, MOVING. Every key has 3 complete replicas. 16 of 64 partitions are moving, done in about 10 s. \
             You may take down any one node."
        );
    }

    #[test]
    fn who_cannot_leave_and_who_is_not_replaced() {
        let mut view = view(5, &[5]);
        view.members[0].role = Role::Leaving;
        view.members[0].announced.as_mut().unwrap().holdings.draining = 7;
        (view.safety.moving, view.held_back) = (0, Some((NodeId::new(5), Brake::ChangeUnderWay)));
        let expected = "WAITING. Every key has at least 2 complete replicas. 10.0.0.1:7379 cannot hand off its partitions: 10.0.0.5:7379 has \
                        not answered for 0 s. Start it, or: annulus admin remove 10.0.0.5:7379. Do not erase the disk of \
                        10.0.0.1:7379: other nodes still copy data from it. 10.0.0.5:7379 is not replaced by itself yet: another \
                        membership change is in progress. Do not take down ";
        assert!(line(&view).starts_with(expected), "{}", line(&view));
        view.wanted = 4;
        assert!(line(&view).contains("Start it, or keep the other: annulus admin join --node 10.0.0.1:7379."));
    }

    #[test]
    fn nothing_is_plainly_safe_while_a_disk_must_not_be_erased() {
        let mut view = view(4, &[]);
        view.is_settling = true;
        assert!(
            line(&view).starts_with("SAFE, MOVING. ")
                && line(&view).contains("Membership or liveness has just changed")
        );
        (view.is_settling, view.members[3].role) = (false, Role::Removed);
        view.members[3].announced.as_mut().unwrap().holdings.active = 7;
        assert!(
            line(&view).starts_with("SAFE, MOVING. ") && line(&view).contains("Do not erase the disk of 10.0.0.4:7379")
        );
    }

    #[test]
    fn who_was_removed_and_may_have_the_rest_is_named() {
        let mut view = view(4, &[4]);
        view.members[3].role = Role::Removed;
        (view.safety.thin, view.safety.fewest) = (9, 1);
        view.safety.missed.clear();
        assert!(
            line(&view).contains(
                "10.0.0.4:7379 was removed and may hold data that other nodes lack: start it, or give that up"
            )
        );
        view.members[3].role = Role::Active;
        assert!(line(&view).contains("wait for 10.0.0.4:7379: start it, or: annulus admin remove 10.0.0.4:7379."));
    }
}
