//! DYN.ADMIN RING-CORES: showing how evenly each node's partitions are spread over its cores, and setting the number of
//! cores for which the ring is balanced. `control::settings` makes the change.
//!
//! Invariant: unequal cores are no fault, so they change neither the state nor the health in the status.

use std::collections::BTreeMap;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Setting;
use annulus_cluster::placement::route::Routes;
use annulus_net::resp::writer;
use annulus_object::core_among;

use super::Fields;
use super::changes::name_of;
use crate::commands::Args;
use crate::commands::data::parse_integer;
use crate::commands::session::{Answer, SessionCommand};
use crate::config::ConfigLimits;
use crate::node::shared::admin_request::{AdminRequest, NotDone};
use crate::node::view::cluster_view::ClusterView;

/// The status warns of a core that has more than this share of its node's mean.
const FULLEST_PERCENT_MAX: u64 = 130;
/// It also warns of a core with fewer partitions than these, because one more or less then matters too much.
const PARTITIONS_MIN: u64 = 3;

/// The partitions of each core of one node.
struct CoreShares(Vec<u64>);

impl CoreShares {
    fn cores(&self) -> u64 {
        self.0.len() as u64
    }

    fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    fn fewest(&self) -> u64 {
        self.0.iter().copied().min().unwrap_or(0)
    }

    fn most(&self) -> u64 {
        self.0.iter().copied().max().unwrap_or(0)
    }

    /// The fullest core in per cent of the mean.
    fn fullest_percent(&self) -> u64 {
        100 * self.most() * self.cores() / self.total().max(1)
    }

    fn is_uneven(&self) -> bool {
        self.cores() > 1 && (self.fullest_percent() > FULLEST_PERCENT_MAX || self.fewest() < PARTITIONS_MIN)
    }
}

/// The shares of the cores of every Active member.
fn shares(view: &ClusterView, partitions: u32) -> BTreeMap<NodeId, CoreShares> {
    let cores = view.active().filter_map(|member| Some((member.node, member.announced.as_ref()?.cores)));
    let mut shares: BTreeMap<_, _> = cores.map(|(node, cores)| (node, CoreShares(vec![0; cores.into()]))).collect();
    for partition in 0..u16::try_from(partitions).expect("at most 16384 partitions") {
        for owner in view.routes.owners(partition) {
            if let Some(CoreShares(counts)) = shares.get_mut(owner) {
                let cores = u16::try_from(counts.len()).expect("it was announced in 16 bits");
                counts[usize::from(core_among(partition, partitions, cores))] += 1;
            }
        }
    }
    shares
}

pub(super) fn run(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let most = context.node.map.partitions().min(ConfigLimits::CORES_MAX as u32);
    match &args[2..] {
        [] => {
            write_shares(context);
            Answer::Done
        }
        [_] if context.node.config.cluster.is_none() => context.refuse(&NotDone::NoCluster.to_string()),
        [text] => match parse_integer(text).filter(|cores| (1..=i64::from(most)).contains(cores)) {
            Some(cores) => Answer::Operate(AdminRequest::raising(Setting::RingCores, cores.unsigned_abs())),
            None => context.refuse(&format!("ERR ring-cores is a number from 1 to {most}")),
        },
        _ => context.refuse("ERR RING-CORES takes no argument, or a number of cores"),
    }
}

fn write_shares(context: &mut SessionCommand<'_>) {
    let view = context.node.view.get();
    let partitions = context.node.map.partitions();
    let protocol = context.client.protocol;
    writer::map_header(context.out, protocol, 2);
    writer::bulk(context.out, b"ring");
    Fields::new(protocol)
        .number("ring_cores", view.ring_cores.into())
        .number("partitions", partitions.into())
        .write(context.out);
    writer::bulk(context.out, b"nodes");
    let nodes = shares(&view, partitions);
    writer::array_header(context.out, nodes.len());
    for (node, shares) in nodes {
        Fields::new(protocol)
            .text("node", node)
            .text("address", name_of(&view, node))
            .number("cores", shares.cores())
            .number("fewest_partitions", shares.fewest())
            .number("most_partitions", shares.most())
            .number("fullest_percent_of_mean", shares.fullest_percent())
            .write(context.out);
    }
}

/// The status line's sentence about the node whose cores are least equal, and the remedy.
pub(super) fn warning(view: &ClusterView, partitions: u32) -> Option<String> {
    let has_everything = view.active().count() <= view.copies;
    if has_everything || view.safety.moving > 0 || view.is_settling || view.is_ring_stale {
        return None;
    }
    let uneven = shares(view, partitions).into_iter().filter(|(_, shares)| shares.is_uneven());
    let (node, shares) = uneven.max_by_key(|(_, shares)| shares.fullest_percent())?;
    let cores = shares.cores();
    let name = name_of(view, node);
    let finding = format!("The cores of {name} have {} to {} partitions", shares.fewest(), shares.most());
    let has_enough = shares.total() >= PARTITIONS_MIN * cores;
    Some(if has_enough && u64::from(view.ring_cores) != cores {
        format!("{finding}: to balance nodes of {cores} cores, run annulus admin ring-cores {cores}.")
    } else {
        format!("{finding}: only a new cluster with more partitions than {partitions} would load them evenly.")
    })
}

#[cfg(test)]
mod tests {
    use annulus_cluster::control_plane::membership::Role;

    use super::*;
    use crate::node::view::cluster_view::example;

    fn warning_of(members: u8, cores: u16, partitions: u16) -> Option<String> {
        let members: Vec<_> = (1..=members).map(|number| example::member(number, cores, Role::Active, true)).collect();
        warning(&example::view(1, 1, partitions, 3, &members), partitions.into())
    }

    #[test]
    fn the_status_names_the_remedy_that_helps() {
        assert!(warning_of(12, 32, 1024).unwrap().ends_with("run annulus admin ring-cores 32."));
        assert!(warning_of(30, 64, 1024).unwrap().contains("more partitions than 1024"));
    }

    #[test]
    fn equal_cores_get_no_warning() {
        assert_eq!(warning_of(5, 2, 1024), None);
        assert_eq!(warning_of(3, 64, 64), None, "every member has every partition");
        assert_eq!(warning_of(30, 1, 8), None);
    }
}
