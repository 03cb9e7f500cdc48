//! A CONFIG SET with a parameter of the whole cluster. The control plane stores that first. Then every core runs the
//! command as usual, so a refusal changes no other parameter, and no core has the old value after the reply.

use annulus_engine::Disk;
use annulus_net::resp::Protocol;

use super::Routing;
use super::dispatch::Dispatch;
use super::gather::Gather;
use crate::commands::Args;
use crate::commands::table::{Gather as GatherKind, Row};
use crate::node::shared::admin_request::{AdminRequest, NotDone, Operation};
use crate::shard::core::{Core, Lone};
use crate::shard::execution::request::{Parked, ReplyTo, Request};

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn configure_cluster(&mut self, row: &'static Row, args: Args<'_>, request: AdminRequest) {
        if !self.routing.may_operate() {
            return self.refuse(&NotDone::Busy.to_string());
        }
        let to = self.requester.reserve();
        let token = self.routing.begin_operation(to, self.requester.client.protocol);
        self.routing.config_sets.insert(token, Request::internal(row, args).park(to));
        let operation = Operation { token, wish: request };
        // An EXEC holds its client already.
        if self.requester.alone.is_some() {
            return self.core.outbox.operations.push(operation);
        }
        self.requester.run_alone(Lone::Operation(operation));
        self.core.begin(self.requester.begin_alone());
    }
}

impl Routing {
    pub(in crate::shard) fn configure_cores(&mut self, core: &mut Core, command: &Parked) {
        let cores = core.map.cores();
        let gather = Gather::new(GatherKind::AllOk, (command.to, Protocol::Resp2), (cores.into(), false), 0);
        let gather = self.gathers.insert(gather);
        for target in 0..cores {
            command.with(|request| self.run_on(core, target, request, ReplyTo::Gather { gather, part: target.into() }));
        }
    }
}
