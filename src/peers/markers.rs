//! The markers of a backup's cut, as in the snapshot algorithm of Chandy and Lamport (rule BK2). A marker is the cut's id,
//! as eight little-endian bytes.
//!
//! Invariant: a node takes a cut before it handles anything that another node has sent after taking that cut.

use std::sync::Arc;

use annulus_cluster::base::feature::Feature;
use annulus_engine::{CutId, Cuts};
use annulus_net::link::SendError;

use super::{Peers, Slot};
use crate::bugs;

/// The channel number of a marker. [`super::Channel`] has none for it, because no marker leaves this layer.
pub(super) const CHANNEL: u8 = 8;

impl Peers {
    /// Makes the links carry this node's cuts, and take those of other nodes.
    pub(crate) fn follow_cuts(&mut self, cuts: Arc<Cuts>) {
        self.cuts = Some(cuts);
    }
}

/// Takes the cut of a marker. Returns false if the marker is malformed.
pub(super) fn receive(cuts: Option<&Cuts>, marker: &[u8]) -> bool {
    let cut = marker.try_into().ok().map(u64::from_le_bytes).and_then(CutId::new);
    if let (Some(cuts), Some(cut)) = (cuts, cut) {
        cuts.take(cut);
    }
    cut.is_some()
}

impl Slot {
    /// Puts the marker of the node's latest cut ahead of the link's output, unless this connection has carried it. It may
    /// overtake messages from before the cut. Those then count as lost in the power failure that a cut stands for.
    #[inline]
    pub(super) fn mark(&mut self, latest: Option<CutId>) -> Result<(), SendError> {
        if let (Some(cut), Some(link)) = (latest, &mut self.link)
            && self.marked != latest
            && link.has_output()
            && u32::from(self.facts.version) >= Feature::Cuts.since_version()
            && !bugs::LINKS_CARRY_NO_MARKERS.is_on()
        {
            link.send_urgent(CHANNEL, &cut.number().to_le_bytes())?;
            self.marked = latest;
        }
        Ok(())
    }
}
