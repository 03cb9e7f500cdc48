//! A CONFIG SET with a parameter of the whole cluster. The control plane stores that first. Then every core runs the
//! command as usual, so a refusal changes no other parameter, and no core has the old value after the reply.

use annulus_engine::Disk;

use super::dispatch::{Dispatch, DispatchResult};
use super::gather;
use crate::commands::Args;
use crate::commands::table::{Gather as GatherKind, Row};
use crate::node::shared::admin_request::AdminRequest;
use crate::shard::execution::request::{Parked, ReplyTo, Request};
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::{ErrorReply, Io, Part};

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn configure_cluster(
        &mut self,
        row: &'static Row,
        args: Args<'_>,
        request: AdminRequest,
    ) -> DispatchResult {
        self.routing.check_operations()?;
        let command = Request::internal(row, args).park(ReplyTo::Nobody);
        let job = config_set(self.core.jobs.io(), command, request);
        // An EXEC holds its client already.
        if self.requester.alone.is_some() {
            self.spawn(row.name, job);
        } else {
            self.spawn_alone(row.name, job);
        }
        Ok(())
    }
}

async fn config_set(io: Io, command: Parked, request: AdminRequest) -> JobResult {
    ErrorReply::check(&io.operate(request).await)?;
    let parts = command.with(|request| Part::for_all_cores(&io.view(), request));
    Ok(gather::combine_reads(GatherKind::AllOk, io.send_all(parts).await))
}
