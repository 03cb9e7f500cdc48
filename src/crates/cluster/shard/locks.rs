//! The calls with which a client keeps and validates a prepared CASPaxos round, such as a transaction's lock.

use super::{Parts, Shard, origin};
use crate::base::ids::{ClientToken, NodeId};
use crate::data_plane::effect::Effects;
use crate::data_plane::event::Now;
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{Header, LockSignal};
use crate::data_plane::store::Store;
use crate::paxos::Contention;
use crate::placement::route::Routes;

impl Shard {
    /// Renews the lease of the CASPaxos round that the client `claim` has prepared, and extends the deadlines of the
    /// rounds that wait for its key. Call it about every 100 ms. It does nothing for a round that has ended: that
    /// round's write fails with `NotCoordinating`. The effects are only messages.
    pub fn renew_lease(
        &mut self,
        now: Now,
        claim: ClientToken,
        hash: u128,
        store: &mut dyn Store,
        routes: &dyn Routes,
        effects: &mut Effects,
    ) {
        let context = &mut EventContext { now, store, routes, effects, common: &mut self.common };
        self.parts.requests.renew_lease(context, Origin::Client(claim), hash, 0);
    }

    /// Ends the round of the client `prepare`, and checks that its promises still hold. The effects are those of any
    /// event. `token` is answered within two leases, perhaps at once:
    ///
    /// | answer | meaning |
    /// |---|---|
    /// | `Found`, empty, `Reach::Owners` | the key is as the round has read it |
    /// | `Found`, empty, `Reach::Nodes` | the promises hold, but an acceptor has a plain version that was not read |
    /// | `Failed` | the round is lost, or too few acceptors reply |
    #[allow(clippy::too_many_arguments, reason = "those of `renew_lease`, and the answer's token")]
    pub fn validate_round(
        &mut self,
        now: Now,
        prepare: ClientToken,
        token: ClientToken,
        hash: u128,
        store: &mut dyn Store,
        routes: &dyn Routes,
        effects: &mut Effects,
    ) {
        let context = &mut EventContext { now, store, routes, effects, common: &mut self.common };
        let requests = &mut self.parts.requests;
        // Only an answer to another node needs the partition.
        requests.on_validate(context, Origin::Client(prepare), Origin::Client(token), 0, hash);
        requests.move_up(context, requests.lines());
    }

    /// Takes the oldest contention notice, with its key's hash. Any event may add some. A lock's
    /// [`Contention::Awaited`] may come with the event that answers its prepare, so the effects go first.
    #[inline]
    pub fn next_contention(&mut self) -> Option<(u128, Contention)> {
        self.common.contentions.pop_front()
    }
}

impl Parts {
    pub(super) fn on_lock_signal(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        header: &Header,
        hash: u128,
        signal: LockSignal,
    ) {
        let sender = origin(from, header);
        match signal {
            LockSignal::Validate => self.requests.on_validate(context, sender, sender, header.partition, hash),
            LockSignal::Contended(contention) => self.requests.on_contention(context, from, hash, contention),
        }
    }
}
