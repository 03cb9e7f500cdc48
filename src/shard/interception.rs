//! The work of MONITOR and CLIENT PAUSE in each event-loop iteration. Their state is in `core/interception.rs`.

use annulus_engine::Disk;

use super::{Shard, figures};

impl<D: Disk> Shard<D> {
    /// Feeds the monitors, and ends a pause. It runs before replies are sent.
    #[cold]
    pub(super) fn step_interception(&mut self) {
        let Self { core, clients, execution, links, .. } = self;
        for (index, number) in core.interception.traced.clone() {
            let requester = &clients.session(index).requester;
            if requester.client.commands >= number && requester.replies.outstanding() == 0 {
                core.end_script_trace(index, &requester.client);
            }
        }
        if !core.interception.monitors.is_empty() {
            let queue = core.node.monitors.take(core.number);
            clients.feed_monitors(core, &queue);
        }
        core.interception.pause = core.interception.pause.filter(|pause| pause.until_us > core.now_us());
        if core.interception.pause.is_none() {
            clients.release_paused();
            core.interception.is_active = core.node.monitors.is_active() || !core.interception.traced.is_empty();
        }
        if clients.count_paused(core) {
            figures::publish(core, execution, links);
        }
    }
}
