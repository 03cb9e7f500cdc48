//! One event-loop iteration: feeds pending events to the control plane, and performs or buffers its effects.
//!
//! Invariant: an iteration takes a bounded amount of input; leftover input makes the next one start at once.

use std::io::ErrorKind;

use annulus_cluster::control_plane::control_message::{health_report, users_body};
use annulus_cluster::control_plane::failure_detector::Twin;
use annulus_cluster::control_plane::membership::Announced;
use annulus_cluster::control_plane::node::{ControlNode, NodeEffect, NodeEffects, NodeEvent};
use annulus_cluster::data_plane::event::Now;
use annulus_object::Actor;

use super::names::Wanted;
use super::operations::Asker;
use super::readiness::Readiness;
use super::{Control, Fatal, Host, ToControl};
use crate::node::shared::admin_request::Operation;
use crate::node::telemetry::metrics::Metric;
use crate::node_meta::{self, Loss};
use crate::peers::core_inbox::CoreEvent;

/// The maximum number of datagrams per iteration.
const DATAGRAMS_MAX: usize = 256;
/// The maximum number of events from the cores per iteration.
const TOLD_MAX: usize = 256;
/// The inbox is not read while this many replies to admin requests are outstanding.
const ANSWERS_MAX: usize = 1024;
/// The size of the receive buffer, larger than any valid datagram.
const DATAGRAM_BYTES_MAX: usize = 8 << 10;

/// An action deferred until all effects of an event are processed.
enum Next {
    Incarnation { above: u16 },
    Generation { above: u32 },
}

impl<H: Host> Control<H> {
    /// Runs one iteration: processes the pending input, persists the changes, and sends the output.
    pub fn turn(&mut self) {
        self.follow_secrets();
        self.take_datagrams();
        self.take_told();
        self.take_gathered();
        self.take_names();
        for peer in self.outgoing.take_unreachable() {
            self.event(NodeEvent::Unreachable { peer });
        }
        self.follow_drain();
        if !self.is_leaving && self.may_leave() {
            self.tell_who_is_needed();
            self.leave();
        }
        // Until the cores have counted their hints, assume that there are some.
        let keeps_hints = !self.node.have_cores_looked() || self.node.metrics.sum(Metric::HintsKept) > 0;
        self.event(NodeEvent::Hints(keeps_hints));
        self.event(NodeEvent::Tick);
        if !self.is_view_true() {
            self.outgoing.view_is_old();
        }
        self.go_on_operating();
        self.go_on_changing_copies();
        self.go_on_flushing();
        self.look_for_twin();
        let identity = self.control.detector().identity();
        if self.id_conflict.is_deaf(self.now().steady_us, (identity.generation(), identity.session())) {
            self.take_generation(identity.generation());
        }
        if !self.is_leaving && !self.is_shutting_down() {
            self.advance_join();
        }
        self.admit_newcomer();
        self.record_losses();
        self.go_on_reporting();
        self.go_on_with_users();
        self.deliver();
        self.end_wait_for_users();
        self.counts.node = self.control.counts();
        self.inbox.status().note(&self.counts);
    }

    /// Tells the members that this node shuts down.
    fn leave(&mut self) {
        self.is_leaving = true;
        self.node.drain.note_left();
        self.event(NodeEvent::Leave);
    }

    /// Signs and accepts datagrams under the secrets that were last reloaded.
    fn follow_secrets(&mut self) {
        let reloads = self.node.secrets.reloads();
        if std::mem::replace(&mut self.secret_reloads, reloads) != reloads {
            self.control.set_secrets(self.node.secrets.get().expect("they were reloaded").gossip());
        }
    }

    /// Logs a second process with this node's id, and ends this process if the members hear the other one.
    fn look_for_twin(&mut self) {
        match self.id_conflict.new_twin(self.control.detector().twin()) {
            Some(Twin::Duplicate(other)) => tracing::warn!(
                address = %other.address(),
                "another process runs on a copied data directory of this node; the members ignore it"
            ),
            Some(Twin::Original(other)) => {
                tracing::error!(address = %other.address(), "the members hear another process with this node id");
                self.fail(Fatal::Twice(self.own));
            }
            None => {}
        }
    }

    /// Whether the view is current in the fields that change without an effect. For example, a member that is already
    /// avoided causes no effect when it is declared dead.
    fn is_view_true(&self) -> bool {
        let view = self.node.view.get();
        view.held_back == self.control.held_back()
            && view.is_settling == self.control.is_settling(self.now().steady_us)
            && view.members.iter().all(|member| member.silent_since_ms.is_none() == self.control.is_heard(member.node))
    }

    /// Warns at shutdown if partitions have too few complete replicas without this node. No data is lost, but data that
    /// only this node has is unavailable until it returns.
    fn tell_who_is_needed(&self) {
        let view = self.node.view.get();
        if view.members.len() > 1 && view.safety.needed.contains(&self.own) {
            tracing::warn!(
                whole_copies = view.safety.fewest,
                "this node stops, and some partitions have too few complete replicas without it: start it again soon"
            );
        }
    }

    fn take_datagrams(&mut self) {
        let mut bytes = [0; DATAGRAM_BYTES_MAX];
        for _ in 0..DATAGRAMS_MAX {
            match self.host.receive_datagram(&mut bytes) {
                Ok(length) => {
                    self.counts.datagrams_in += 1;
                    self.event(NodeEvent::Datagram(&bytes[..length]));
                    self.check_signature(&bytes[..length]);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // An error caused by an earlier datagram, whose destination was not listening.
                Err(_) => {}
            }
        }
    }

    fn take_told(&mut self) {
        self.inbox.still();
        for _ in 0..TOLD_MAX {
            if self.outgoing.answers() + self.operations.waiting() + self.flushing.waiting() >= ANSWERS_MAX {
                return;
            }
            let Some(told) = self.inbox.next() else { return };
            if let Some(told) = self.gathering.keep(told) {
                self.on_told(told);
            }
        }
        // There may be more.
        self.node.control.as_ref().expect("it was there at the start").ring();
    }

    fn take_gathered(&mut self) {
        if self.is_shutting_down() {
            // This node may be the only one that knows of another node's handoff.
            self.gathering.hurry();
        }
        for news in self.gathering.take(self.now().steady_us) {
            self.on_told(news);
        }
    }

    fn on_told(&mut self, told: ToControl) {
        match told {
            ToControl::Message { from, bytes } => match (health_report(&bytes), users_body(&bytes)) {
                (Some(_), _) | (_, Some(_)) if self.control.is_of_other_founding(from) => {}
                (Some(report), _) => self.on_health_report(from, report),
                (_, Some(body)) => self.on_users_message(from, body),
                (None, None) => self.event(NodeEvent::Message { from, bytes: &bytes }),
            },
            ToControl::ChangeUsers { core, change } => self.users.request(core, change),
            ToControl::Unreachable { peer } => self.event(NodeEvent::Unreachable { peer }),
            ToControl::Observed { peer, outcome } => self.event(NodeEvent::Observed { peer, outcome }),
            ToControl::Operate { core, operation: Operation { token, wish: request } } => {
                self.operate(Asker { core, token }, request);
            }
            ToControl::Incarnation(incarnation) => {
                self.announce(|announced| announced.incarnation = incarnation.max(announced.incarnation));
            }
            ToControl::Report { core, number, partition, mark, finding } => {
                let incarnation = self.node.incarnation();
                self.event(NodeEvent::Report { core, number, incarnation, partition, mark, finding });
            }
            ToControl::Leave if self.is_leaving => {}
            ToControl::Leave => self.leave(),
        }
    }

    /// Changes this node's announcement.
    pub(super) fn announce(&mut self, change: impl FnOnce(&mut Announced)) {
        let mut announced = self.joiner.announced().clone();
        change(&mut announced);
        // Store it first: handling the event may change the announcement again.
        self.joiner.set_announced(announced.clone());
        self.event(NodeEvent::Announce(&announced));
    }

    /// Passes an event to the control plane and processes its effects.
    pub(super) fn event(&mut self, event: NodeEvent<'_>) {
        self.drive(|control, now, effects| control.on_event(now, event, effects));
    }

    /// Calls the control plane, unless it has ended, and processes its effects.
    pub(super) fn drive(&mut self, call: impl FnOnce(&mut ControlNode, Now, &mut NodeEffects)) {
        if self.is_over {
            return;
        }
        let (now, mut effects) = (self.now(), std::mem::take(&mut self.effects));
        call(&mut self.control, now, &mut effects);
        let mut next = Vec::new();
        for effect in effects.list() {
            match effect {
                NodeEffect::Datagram { to, bytes } => self.outgoing.datagram(*to, effects.bytes(bytes)),
                NodeEffect::Message { to, at, bytes } => {
                    self.outgoing.message(*to, *at, effects.bytes(bytes));
                }
                NodeEffect::NeedIncarnation { above } => next.push(Next::Incarnation { above: *above }),
                NodeEffect::NeedGeneration { above } => next.push(Next::Generation { above: *above }),
                other => self.carry_out(other),
            }
        }
        effects.clear();
        self.effects = effects;
        for next in next {
            match next {
                Next::Incarnation { above } => self.take_incarnation(above),
                Next::Generation { above } => self.take_generation(above),
            }
        }
    }

    fn carry_out(&mut self, effect: &NodeEffect) {
        match effect {
            NodeEffect::MapChanged => self.outgoing.map_changed(),
            NodeEffect::HoldingsChanged => {
                self.routing.note_holdings();
                self.outgoing.replica_states_changed();
            }
            // Founders become Active one by one, and no partition is assigned until all are: see `joiner`.
            NodeEffect::RingChanged if self.joiner.announced().founding > 0 => {}
            NodeEffect::Liveness { node, up } => {
                tracing::info!(%node, up, "a member has gone down or come up");
                self.on_liveness(*node, *up);
                self.users.replication.on_liveness(*node);
            }
            NodeEffect::RingChanged => {
                if let Some(news) = self.routing.on_effect(effect, self.control.map()) {
                    self.take_ring(false);
                    let (moves, copies, wanted) = (news.moves.len(), news.copies, news.wanted);
                    tracing::info!(moves, copies, wanted, "the ring has changed");
                }
                self.outgoing.view_is_old();
            }
            NodeEffect::Operated { node, result } => {
                if let Err(refusal) = result {
                    tracing::warn!(%node, %refusal, "the change was refused");
                } else if self.control.map().is_forgotten(*node) {
                    tracing::info!(%node, "forgotten: the node is no member any more");
                }
                self.operations.on_operated(*result);
            }
            NodeEffect::RemovalEnded { node, is_removed } => {
                if *is_removed {
                    tracing::info!(%node, "removed from the cluster");
                } else {
                    tracing::warn!(%node, "not removed: it is back, another removal was first, or its role has changed");
                }
            }
            NodeEffect::Resolve { node } => {
                let entry = self.control.map().get(*node);
                if let Some(announced) = entry.and_then(|entry| entry.announced()) {
                    self.host.resolve(Wanted::Node(*node), &announced.peers.host, announced.peers.port);
                }
            }
            NodeEffect::Forgotten => {
                let fatal = self.former.returns.take().unwrap_or(Fatal::Forgotten);
                self.fail(fatal);
            }
            NodeEffect::Left => self.is_over = true,
            NodeEffect::Datagram { .. }
            | NodeEffect::Message { .. }
            | NodeEffect::NeedIncarnation { .. }
            | NodeEffect::NeedGeneration { .. } => unreachable!("taken before"),
        }
    }

    /// Takes a new incarnation, because the cluster remembers a greater one of this node than the node does (rule S1).
    fn take_incarnation(&mut self, above: u16) {
        if self.id_conflict.is_announced_too_often(self.now().steady_us) {
            return self.fail(Fatal::Twice(self.own));
        }
        tracing::warn!(
            node = %self.own,
            above,
            "the cluster knows a newer announcement of this node: its disk was lost or rolled back, or another process has its id"
        );
        self.start_over(above);
    }

    /// Takes a greater incarnation and bootstraps, because this node may have lost data and forgotten which dots it
    /// assigned.
    pub(super) fn start_over(&mut self, above: u16) {
        let taken = {
            let mut guard = self.meta.lock().expect("a panic ends the process");
            let (file, meta) = &mut *guard;
            meta.note_loss(Loss::PutBack);
            let taken = meta.take_incarnation_above(above).and_then(|()| file.save(meta));
            taken.map(|()| Actor::new(meta.node_id, meta.incarnation))
        };
        let actor = match taken {
            Ok(actor) if actor.node() == self.own.raw() => actor,
            Ok(_) => return self.fail(Fatal::Incarnation("every one was used".to_owned())),
            Err(error) => return self.fail(Fatal::Incarnation(error.to_string())),
        };
        self.node.note_incarnation(actor);
        self.readiness = Readiness::default();
        self.event(NodeEvent::Lost);
        for core in 0..self.node.map.cores() {
            self.outgoing.tell(core, CoreEvent::Adopt(actor));
        }
        self.announce(|announced| announced.incarnation = actor.incarnation());
    }

    /// Takes a greater generation, because peers ignore the current one.
    fn take_generation(&mut self, above: u32) {
        let mut generation = 0;
        let saved = node_meta::save(&self.meta, |meta| {
            meta.cluster.generation = meta.cluster.generation.max(above);
            meta.take_generation();
            generation = meta.cluster.generation;
        });
        match saved {
            Ok(()) => {
                tracing::info!(generation, "this node takes a new generation number: other members ignore its old one");
                self.event(NodeEvent::Generation { generation });
            }
            Err(error) => {
                tracing::error!(%error, "a new generation number cannot be stored: other members ignore this node")
            }
        }
    }
}
