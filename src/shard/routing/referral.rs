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
    /// Records that the client has asked for the master of a name, or of all names: on this node, and on those masters.
    pub(super) fn refer_sentinel_client(&mut self, name: Option<&[u8]>) {
        let core = &*self.core;
        let client = &mut self.requester.client;
        let view = &core.cluster.view;
        let host = client.peer.ip();
        let now_ms = core.now.unix_ms;
        let name = name.map(String::from_utf8_lossy);
        let names = name.as_deref().map_or_else(|| sentinel::names(&core.node), |name| vec![name]);
        let master_of = |name| sentinel::master_named(view, core.runtime.sentinel_master, name, host);
        let mut masters: Vec<_> = names.into_iter().filter_map(master_of).collect();
        masters.dedup_by_key(|master| master.node);
        let Some(first) = masters.first() else { return };
        let is_recent = |(node, at_ms)| node == first.node && now_ms.abs_diff(at_ms) < limits::REFERRAL_EVERY_MS;
        if client.last_referral.is_some_and(is_recent) {
            return;
        }
        client.last_referral = Some((first.node, now_ms));
        core.node.health.note_sentinel_client(host);
        let mut message = Vec::new();
        write_referral(&mut message, host);
        for master in masters.into_iter().filter(|master| master.node != view.own) {
            if master.announced.as_ref().is_some_and(|announced| announced.version >= HEALTH_SINCE_VERSION) {
                let peer = PeerCore { node: master.node, core: 0 };
                self.links.send(core, peer, master.address, Channel::Control, &message);
            }
        }
    }
}
