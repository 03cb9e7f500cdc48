//! Failure detector: SWIM (Das et al. 2002), implemented by the crate foca and driven without I/O.
//!
//! The inputs are datagram payloads, the time and method calls; payloads to send and notices are returned in an
//! [`Output`]. Unlike in SWIM, the detector does not decide membership: a node that is down stays a member, and only
//! the membership map defines the members.
//!
//! We add to foca:
//!
//! * the timers (`failure_detector/timers.rs`) and adaptive timeouts (`failure_detector/pace.rs`);
//! * handling of local stalls: timers are held back briefly, so that queued datagrams are read before any member is
//!   suspected, and suspects get twice the time to refute;
//! * rejoining: through seeds after isolation (`failure_detector/contacts.rs`), and under a new session after being
//!   declared dead, at most once a second, so that two nodes that disagree do not loop at network speed;
//! * fencing of a second process with a member's node id (`failure_detector/duplicate.rs`).
//!
//! Invariant: the caller delivers all received datagrams before it advances the time; the same calls and the same seed
//! give the same output.

mod codec;
mod contacts;
mod duplicate;
mod identity;
mod output;
mod pace;
mod round_trips;
mod surroundings;
#[cfg(test)]
mod tests;
mod timers;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use foca::{Foca, Identity as _, Member, NoCustomBroadcast, State, Timer};

use crate::base::limits::ControlLimits;
use crate::base::random::Random;
use codec::{Codec, Glance, Kind};
use contacts::Contacts;
pub use duplicate::Twin;
pub use identity::Identity;
pub use output::{Notice, Output, Sending};
use pace::Pace;
pub use surroundings::Counts;
use surroundings::Surroundings;

/// Why a datagram's payload was rejected. No state has changed, unless the variant notes otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The payload is invalid. The updates before the invalid bytes may have been applied.
    #[error("malformed")]
    Malformed,
    /// A seed's address is our own, or two processes have one node id.
    #[error("from a node with our own id")]
    OurOwn,
    /// This node was already declared dead a moment ago.
    #[error("told already")]
    Throttled,
    /// The member limit is reached.
    #[error("too many members")]
    Full,
    /// This node has left.
    #[error("left")]
    Left,
}

/// Evidence of whether other members reach this node at the address of its identity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Arrivals {
    /// When the last datagram sent to that address arrived.
    pub last_us: Option<u64>,
    /// Another address at which a join request (knock) has arrived since, and when the first one did.
    pub knock: Option<(SocketAddr, u64)>,
}

/// One node's SWIM failure detector.
pub struct FailureDetector {
    foca: Foca<Identity, Codec, Random, NoCustomBroadcast>,
    surroundings: Surroundings,
    limits: ControlLimits,
    contacts: Contacts,
    random: Random,
    has_left: bool,
    arrivals: Arrivals,
    twin: Option<Twin>,
    /// A reused buffer.
    due: Vec<Timer<Identity>>,
}

impl FailureDetector {
    /// Creates a detector that knows no members. Each node needs its own random seed, or nodes would act in lockstep.
    #[must_use]
    pub fn new(identity: Identity, limits: &ControlLimits, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let pace = Pace::new(limits.clone());
        let codec = Codec { own: identity.node() };
        Self {
            foca: Foca::new(identity, pace.config(), random.fork(), codec),
            surroundings: Surroundings::new(pace),
            limits: limits.clone(),
            contacts: Contacts::new(),
            random,
            has_left: false,
            arrivals: Arrivals::default(),
            twin: None,
            due: Vec::new(),
        }
    }

    /// This node's current identity.
    #[must_use]
    pub fn identity(&self) -> Identity {
        *self.foca.identity()
    }

    /// Whether others reach this node at its address.
    #[must_use]
    pub fn arrivals(&self) -> Arrivals {
        self.arrivals
    }

    /// The live members other than this node, in arbitrary order.
    pub fn members(&self) -> impl Iterator<Item = Identity> + '_ {
        self.foca.iter_members().map(|member| *member.id())
    }

    /// The number of live members other than this node.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.foca.num_members()
    }

    /// Whether at least one member is live and considers this node alive.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.surroundings.is_connected
    }

    /// Whether this node has left and not rejoined.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.has_left
    }

    /// Event counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.surroundings.counts
    }

    /// How many times an update is retransmitted in a cluster of this size.
    #[must_use]
    pub fn transmissions(&self) -> u8 {
        self.surroundings.pace.transmissions()
    }

    /// The number of liveness updates that [`FailureDetector::gossip`] would disseminate.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.foca.updates_backlog()
    }

    /// When [`FailureDetector::on_tick`] or [`FailureDetector::knock`] is next due.
    #[must_use]
    pub fn next_due_us(&self) -> Option<u64> {
        let timers = self.surroundings.timers.next_due_us();
        let contacts = self.contacts.next_due_us();
        timers.into_iter().chain(contacts).min()
    }

    /// Starts looking for the cluster at the next [`FailureDetector::knock`]. A node that had left rejoins.
    pub fn join(&mut self, now_us: u64, seeds: Vec<SocketAddr>, output: &mut Output) {
        if std::mem::take(&mut self.has_left) {
            self.renew(now_us, output);
        }
        self.contacts.start(seeds, now_us);
    }

    /// Announces this node's departure to some members, which gossip it on. Later input is rejected.
    pub fn leave(&mut self, now_us: u64, output: &mut Output) {
        if std::mem::replace(&mut self.has_left, true) {
            return;
        }
        self.contacts.stop();
        let result = self.foca.leave_cluster(self.surroundings.recorder(now_us, output));
        self.after(now_us, result, output);
        self.surroundings.is_connected = false;
    }

    /// Handles a datagram's payload and returns its sender.
    ///
    /// # Errors
    ///
    /// See [`Refused`]; the caller counts the datagram.
    pub fn on_datagram(&mut self, now_us: u64, bytes: &[u8], output: &mut Output) -> Result<Identity, Refused> {
        if self.has_left {
            return Err(Refused::Left);
        }
        if self.on_duplicate_notice(bytes, output) {
            return Err(Refused::OurOwn);
        }
        let glance = Glance::at(bytes).ok_or(Refused::Malformed)?;
        if self.fence(glance.sender, bytes, output) {
            return Err(Refused::OurOwn);
        }
        if glance.kind == Kind::TurnUndead && now_us < self.surroundings.renewed_until_us {
            return Err(Refused::Throttled);
        }
        if self.is_full() && !self.members().any(|member| member.node() == glance.sender.node()) {
            return Err(Refused::Full);
        }
        self.surroundings.pace.on_received(&glance, now_us);
        let mut recorder = self.surroundings.recorder(now_us, output);
        recorder.told_by = Some(glance.sender);
        let result = self.foca.handle_data(bytes, recorder);
        self.adapt(now_us, output);
        match result {
            Ok(()) => {
                self.note_arrival(now_us, codec::receiver(bytes, &glance));
                self.warn_suspect(glance.sender, output);
                Ok(glance.sender)
            }
            Err(foca::Error::DataFromOurselves) => Err(Refused::OurOwn),
            Err(_) => Err(Refused::Malformed),
        }
    }

    fn note_arrival(&mut self, now_us: u64, receiver: Option<Identity>) {
        let Some(receiver) = receiver else { return };
        if receiver.address() == self.identity().address() {
            self.arrivals = Arrivals { last_us: Some(now_us), knock: None };
        } else if receiver.is_anybody() {
            // Members on other machines cannot use a loopback address.
            self.arrivals
                .knock
                .take_if(|(first, _)| first.ip().is_loopback() && !receiver.address().ip().is_loopback());
            self.arrivals.knock.get_or_insert((receiver.address(), now_us));
        }
    }

    /// The sender of a payload.
    pub(crate) fn sender_of(bytes: &[u8]) -> Option<crate::base::ids::NodeId> {
        Glance::at(bytes).map(|glance| glance.sender.node())
    }

    /// Whether the sender of a payload announces its own shutdown.
    pub(crate) fn is_shutdown(&self, bytes: &[u8]) -> bool {
        codec::is_shutdown(bytes, self.identity().node())
    }

    /// Notifies a suspect that has just been heard of the suspicion. Only the suspect can refute it, and may have lost
    /// every datagram sent to it. The suspicion is retransmitted only a few times, perhaps all to other members.
    fn warn_suspect(&mut self, sender: Identity, output: &mut Output) {
        let known = self.foca.iter_membership_state().find(|member| *member.id() == sender);
        if let Some(suspect) = known.filter(|member| member.state() == State::Suspect) {
            output.send(sender.address(), &codec::gossip_about(self.identity(), suspect));
        }
    }

    /// Fires the timers that are due. The caller has delivered all received datagrams first.
    pub fn on_tick(&mut self, now_us: u64, output: &mut Output) {
        let Some(late_us) = self.surroundings.timers.next_due_us().and_then(|due_us| now_us.checked_sub(due_us)) else {
            return;
        };
        if late_us > self.limits.stall_us && self.surroundings.on_stall(now_us) {
            return;
        }
        self.surroundings.has_waited = false;
        let mut due = std::mem::take(&mut self.due);
        self.surroundings.timers.take_due(now_us, &mut due);
        let mut asked_others = false;
        for timer in due.drain(..) {
            if asked_others && matches!(timer, Timer::ProbeRandomMember(_)) {
                // The indirect probes were sent only now: give them their full timeout before suspecting the member.
                let due_us = now_us + self.surroundings.pace.indirect_wait_us();
                self.surroundings.timers.insert(due_us, timer);
                continue;
            }
            asked_others |= matches!(timer, Timer::SendIndirectProbe { .. });
            let mut recorder = self.surroundings.recorder(now_us, output);
            recorder.spares_unjudged = matches!(timer, Timer::ChangeSuspectToDown { .. });
            let result = self.foca.handle_timer(timer, recorder);
            self.after(now_us, result, output);
        }
        self.due = due;
    }

    /// Whether [`FailureDetector::knock`] is due.
    #[must_use]
    pub fn is_knock_due(&self, now_us: u64) -> bool {
        self.contacts.next_due_us().is_some_and(|due_us| due_us <= now_us)
    }

    /// Sends join requests, if due, to seeds and to `unheard`: the map's addresses of nodes that do not respond.
    pub fn knock(&mut self, now_us: u64, unheard: &[SocketAddr], output: &mut Output) {
        if !self.is_knock_due(now_us) {
            return;
        }
        let own = self.identity().address();
        let is_connected = self.is_connected();
        let foca = &self.foca;
        let is_heard = |address: SocketAddr| {
            address == own || (is_connected && foca.iter_members().any(|member| member.id().address() == address))
        };
        let limits = &self.limits;
        let random = &mut self.random;
        let chosen = self.contacts.choose(now_us, is_connected, unheard, is_heard, limits, random);
        for address in chosen {
            let result = self.foca.announce(Identity::anybody(address), self.surroundings.recorder(now_us, output));
            self.after(now_us, result, output);
        }
    }

    /// Sends the pending liveness updates to some members. Sends even if there are none, so that map updates can
    /// piggyback.
    pub fn gossip(&mut self, now_us: u64, output: &mut Output) {
        let result = self.foca.gossip(self.surroundings.recorder(now_us, output));
        self.after(now_us, result, output);
    }

    /// Encodes this node and all known member states for a node that has just joined: see
    /// [`FailureDetector::on_members`].
    pub fn write_members(&self, out: &mut Vec<u8>) {
        let own = Member::alive(self.identity());
        for member in std::iter::once(&own).chain(self.foca.iter_membership_state()) {
            codec::encode_member(member, &mut *out).expect("a vector has room");
        }
    }

    /// Merges another member's member list. The states are not gossiped on, because the other members have them
    /// already.
    ///
    /// # Errors
    ///
    /// [`Refused::Malformed`], [`Refused::Full`], [`Refused::Left`].
    pub fn on_members(&mut self, now_us: u64, bytes: &[u8], output: &mut Output) -> Result<(), Refused> {
        if self.has_left {
            return Err(Refused::Left);
        }
        let mut members: Vec<Member<Identity>> = Vec::new();
        let mut bytes = bytes;
        while !bytes.is_empty() {
            if members.len() == self.limits.members_max {
                return Err(Refused::Full);
            }
            members.push(codec::decode_member(&mut bytes).map_err(|_| Refused::Malformed)?);
        }
        let own = self.identity();
        let ours = |member: &Member<Identity>| member.id().node() == own.node();
        if let Some(later) = members.iter().filter(|member| ours(member)).map(Member::id).max()
            && *later > own
        {
            output.notify(Notice::Superseded { generation: later.generation() });
        }
        // Ignore the list's Down state for members that are live here: when a network partition heals, each side has
        // all of the other side marked as dead. Real failures arrive by gossip.
        let heard: BTreeSet<Identity> = self.members().collect();
        let is_hearsay = |member: &Member<Identity>| member.state() == State::Down && heard.contains(member.id());
        let others = members.into_iter().filter(|member| !ours(member) && !is_hearsay(member));
        let result = self.foca.apply_many(others, false, self.surroundings.recorder(now_us, output));
        self.after(now_us, result, output);
        Ok(())
    }

    /// Starts a new generation, which the caller has persisted. Ignores one that is not above the current generation.
    pub fn adopt_generation(&mut self, now_us: u64, generation: u32, output: &mut Output) {
        let own = self.identity();
        if generation > own.generation() {
            self.change_identity(now_us, own.with_generation(generation), output);
        }
    }

    /// Begins a new session at another address.
    pub(crate) fn adopt_address(&mut self, now_us: u64, address: SocketAddr, output: &mut Output) {
        let own = self.identity();
        let Some(renewed) = own.renew() else {
            return output.notify(Notice::Superseded { generation: own.generation() });
        };
        self.arrivals = Arrivals::default();
        self.change_identity(now_us, renewed.with_address(address), output);
    }

    /// Starts a new session, so that members that declared this node dead accept it again.
    fn renew(&mut self, now_us: u64, output: &mut Output) {
        let own = self.identity();
        match own.renew() {
            Some(renewed) => self.change_identity(now_us, renewed, output),
            None => output.notify(Notice::Superseded { generation: own.generation() }),
        }
    }

    fn change_identity(&mut self, now_us: u64, identity: Identity, output: &mut Output) {
        assert!(identity > self.identity(), "others hear this node again only under a later name");
        let result = self.foca.change_identity(identity, self.surroundings.recorder(now_us, output));
        self.after(now_us, result, output);
        self.surroundings.is_connected = false;
        self.surroundings.was_lonely = true;
        self.adapt(now_us, output);
    }

    fn is_full(&self) -> bool {
        self.foca.iter_membership_state().len() >= self.limits.members_max
    }

    fn after(&mut self, now_us: u64, result: Result<(), foca::Error>, output: &mut Output) {
        if result.is_err() {
            self.surroundings.counts.faults += 1;
        }
        self.adapt(now_us, output);
    }

    /// Reacts to isolation, to running out of sessions, and to a change of the cluster's size.
    fn adapt(&mut self, now_us: u64, output: &mut Output) {
        if std::mem::take(&mut self.surroundings.was_lonely) && !self.is_connected() {
            self.contacts.retry(now_us);
        }
        if std::mem::take(&mut self.surroundings.is_defunct) && !self.has_left {
            output.notify(Notice::Superseded { generation: self.identity().generation() });
        }
        if self.surroundings.pace.on_size(self.foca.num_members() + 1) {
            let result = self.foca.set_config(self.surroundings.pace.config());
            assert!(result.is_ok(), "only what may change does");
        }
    }
}
