//! Routes a command to one replica of a partition, which its arguments name.

use annulus_engine::Disk;

use super::dispatch::{Dispatch, request_head};
use crate::commands::Args;
use crate::commands::backup::Replica;
use crate::commands::table::Row;
use crate::node::view::coverage;

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn route_to_replica(&mut self, row: &'static Row, args: Args<'_>) {
        let Replica { node, partition } = match Replica::parse(args, self.core.map.partitions()) {
            Ok(replica) => replica,
            Err(text) => return self.refuse(text),
        };
        let view = &self.core.cluster.view;
        let peer = coverage::core_at(view, &self.core.map, node, partition);
        if node == view.own {
            let to = self.requester.reserve();
            self.give(peer.core, row, partition, args, to);
        } else if view.member(node).is_none() {
            self.refuse(&format!("NOQUORUM node {node} is no member"));
        } else if let Some(command) = self.may_ask(row, 1, args) {
            let to = self.requester.reserve();
            let (flags, _) = request_head(&self.requester.client, partition);
            self.routing.parts.ask(self.core, self.links, peer, (command, flags), args, to);
        }
    }
}
