//! Referrals: a node tells a Sentinel client's master of the client's host. The master sees only a plain connection,
//! and must know whose connections to close when it is cut off.
//!
//! A referral is not acknowledged. Client libraries ask again for each new connection, which repeats it.

use annulus_cluster::control_plane::control_message::write_referral;
use annulus_cluster::rebalance::replica_states::HEALTH_SINCE_VERSION;
use annulus_engine::Disk;

use super::dispatch::Dispatch;
use crate::commands::sentinel;
use crate::limits;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;

impl<D: Disk> Dispatch<'_, D> {
    /// Records that the client has asked for its master, on this node and on that one.
    pub(super) fn refer_sentinel_client(&mut self) {
        let core = &*self.core;
        let client = &mut self.requester.client;
        let view = &core.cluster.view;
        let host = client.peer.ip();
        let now_ms = core.now.unix_ms;
        let Some(master) = sentinel::master(view, core.runtime.sentinel_master, host) else { return };
        let is_recent = |(node, at_ms)| node == master.node && now_ms.abs_diff(at_ms) < limits::REFERRAL_EVERY_MS;
        if client.last_referral.is_some_and(is_recent) {
            return;
        }
        client.last_referral = Some((master.node, now_ms));
        core.node.health.note_sentinel_client(host);
        let understands = master.announced.as_ref().is_some_and(|announced| announced.version >= HEALTH_SINCE_VERSION);
        if master.node != view.own && understands {
            let mut message = Vec::new();
            write_referral(&mut message, host);
            self.links.send(core, PeerCore { node: master.node, core: 0 }, master.address, Channel::Control, &message);
        }
    }
}
