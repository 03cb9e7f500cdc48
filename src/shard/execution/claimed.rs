//! Commands that claim their key in a cluster (`commands::claims`).
//!
//! ```text
//! hold the key ─▶ claim ─▶ run ─▶ write ─▶ answer, let the key go
//!                   ▲──────────────┘ somebody else has written, and nothing was sent
//! ```
//!
//! The key's other commands wait on this core meanwhile. Those that wait when the claim is granted run with it, on one draft, and share its
//! write. So a counter that many clients use pays for one claim and one write at a time.
//!
//! Invariant: the key is held from the first claim to the answer, so no command of this core overtakes one that runs again.

use annulus_cluster::effect::{Failure, Reach};
use annulus_cluster::event::Event;
use annulus_cluster::ids::ClientToken;
use annulus_cluster::promises::are_enough;
use annulus_cluster::route::Routes;
use annulus_engine::Disk;
use annulus_object::{Dot, ObjectView};

use super::replicated::{Known, Stage, deadline_us, fail, quorum};
use super::request::{Parked, Reply, ReplyBytes, ReplyTo, Request};
use super::{Answers, Execution};
use crate::commands::claims::{may_share, needs_claim};
use crate::commands::data::{Data, Draft, Keys, ReplicatedKeys};
use crate::commands::table::{Command, Route};
use crate::commands::{self, dynamo};
use crate::limits;
use crate::node::logging::panics;
use crate::shard::core::Core;

/// So often a command claims its key at most.
const TRIES_MAX: u8 = 64;
/// How long one try lasts while too few guards answer. Between two tries a claim makes way for plain commands.
const HOPELESS_TRY_US: u64 = 20_000;

/// A command that claims its key.
pub(super) struct Claiming {
    command: Parked,
    /// Its reply, once it has run.
    reply: ReplyBytes,
    /// Commands that have run behind it, with their replies.
    sharing: Vec<(Parked, ReplyBytes)>,
    tries: u8,
    /// It has told the version of its key, which its own write replaces only to confirm it.
    tells_old_version: bool,
    /// Until when it claims again.
    deadline_us: u64,
}

/// Whether as many guards of a command's key answer as a claim needs.
pub(super) fn can_claim(core: &Core, request: &Request<'_>) -> bool {
    let view = &core.cluster.view;
    view.routes.knows_claims() && are_enough(&*view.routes, view.own, request.partition, quorum(core, request.asker).n)
}

/// Whether a command is refused if it cannot claim its key.
pub(super) fn must_claim(core: &Core, request: &Request<'_>) -> bool {
    needs_claim(request.command(), request.args) && (!core.runtime.relaxed_commands || can_claim(core, request))
}

/// Whether a command can run on a draft with others.
fn can_share(request: &Request<'_>) -> bool {
    request.row.route != Route::Protocol && !request.carries_context() && may_share(request.command(), request.args)
}

/// Runs a command that has its key's value; gives back the keys, and the reply.
fn run<'v, K: Keys<'v>>(core: &mut Core, request: &Request<'v>, keys: K, out: &mut Vec<u8>) -> (K, ReplyBytes) {
    panics::enter_command(request.row.name);
    out.clear();
    let mut data = core.data(keys, request.protocol, out);
    commands::run(request.command(), &mut data, request.the_key(), request.args);
    let Data { keys, .. } = data;
    assert!(!out.is_empty(), "a command that has its key's value is answered");
    core.note_failure(request.command(), out);
    core.time_command(request.command(), request.args);
    (keys, ReplyBytes::from_slice(out))
}

impl<D: Disk> Execution<D> {
    /// Holds a command's key, and claims it.
    pub(super) fn claim(&mut self, core: &Core, request: &Request<'_>, to: ReplyTo) -> Reply {
        let (hash, command, deadline_us) = (request.the_key().hash, request.park(to), deadline_us(core, 0));
        self.busy_keys.hold(hash);
        // A plain write may go through another owner than the claim, which could then overtake it.
        if self.replicated.hold_for_plain_writes(hash) {
            self.busy_keys.wait(hash, command);
            return Reply::Later;
        }
        let (reply, sharing) = (ReplyBytes::new(), Vec::new());
        let claiming = Claiming { command, reply, sharing, tries: 1, tells_old_version: false, deadline_us };
        self.ask_owners(core, request, Stage::Claiming(Box::new(claiming)), to)
    }

    /// The key is claimed, and this is its object.
    pub(super) fn on_claimed(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        (claim, mut claiming): (ClientToken, Box<Claiming>),
        (object, reach): (&[u8], Reach),
    ) {
        core.start_timing();
        let args = claiming.command.arguments();
        let request = Request::of(&claiming.command, &args);
        let (key, mut out) = (request.the_key(), Vec::new());
        let mut keys = ReplicatedKeys::new(Some(object), true, true);
        if self.busy_keys.first_waiting(key.hash).is_some() && can_share(&request) {
            let mut data = core.data(keys, request.protocol, &mut out);
            let mut draft = Draft::read(&mut data, key).expect("the object is here");
            keys = data.keys;
            claiming.reply = run(core, &request, &mut draft, &mut out).1;
            claiming.sharing = self.run_waiting(core, (&request, object), &mut draft);
            let mut data = core.data(keys, request.protocol, &mut out);
            draft.write(&mut data, key, 0);
            keys = data.keys;
        } else {
            (keys, claiming.reply) = run(core, &request, keys, &mut out);
        }
        let only_reads = keys.intended().is_none();
        if reach != Reach::Owners {
            keys.confirm(core.now.unix_ms);
        }
        claiming.tells_old_version =
            only_reads && request.command() == Command::Exec && commands::unit::tells_version(request.args);
        let (to, known) = (claiming.command.to, Known { object: Some(object), ..Known::default() });
        let written = match keys.intended() {
            // The stage needs the command, which the write still borrows: it is filled in below.
            Some(intended) => {
                Some(self.write_to_owners(core, &request, (intended, known, Some(claim)), (to, Stage::Writing)))
            }
            None => {
                self.tell(core, Event::Release { claim, hash: key.hash });
                None
            }
        };
        drop(keys);
        drop(args);
        match written {
            Some(write) => self.replicated.set_stage(write, Stage::ClaimedWrite(claiming)),
            None => self.end_claim(core, answers, &claiming),
        }
    }

    /// Runs the commands that wait for a claimed key on its draft, as many as can share the claim of `first`.
    fn run_waiting(
        &mut self,
        core: &mut Core,
        (first, object): (&Request<'_>, &[u8]),
        draft: &mut Draft,
    ) -> Vec<(Parked, ReplyBytes)> {
        let (hash, began_ns) = (first.the_key().hash, core.stopwatch_ns());
        let has_seen = |dot: Dot| !object.is_empty() && ObjectView::checked_before(object).context().covers(dot);
        let (mut ran, mut out) = (Vec::new(), Vec::new());
        while ran.len() < limits::SHARED_CLAIM_COMMANDS_MAX
            && u128::from(core.stopwatch_ns().saturating_sub(began_ns)) < limits::SHARED_CLAIM_RUNS.as_nanos()
            && let Some(parked) = self.busy_keys.first_waiting(hash)
        {
            let args = parked.arguments();
            let request = Request::of(parked, &args);
            // The claim has looked for the last write of the first command's client only.
            let sees_own = self.own_last(core, request.asker.client, hash).is_none_or(|(dot, _)| has_seen(dot));
            if !can_share(&request) || request.asker.consistency != first.asker.consistency || !sees_own {
                break;
            }
            let reply = run(core, &request, &mut *draft, &mut out).1;
            drop(args);
            ran.push((self.busy_keys.waiting(hash).pop_front().expect("it has waited"), reply));
        }
        ran
    }

    /// Most guards have the write.
    pub(super) fn on_claimed_written(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut claiming: Box<Claiming>,
        (written, expires_at_ms): ((Dot, bool, &[u8]), u64),
    ) {
        if claiming.tells_old_version && claiming.may_try_again(core) {
            return self.claim_again(core, claiming);
        }
        let hash = claiming.hash();
        for (parked, _) in &claiming.sharing {
            self.replicated.own_writes.insert(parked.asker.client, hash, (written.0, written.1), expires_at_ms);
        }
        if claiming.command.asker.consistency.attributes && claiming.command.with(|request| request.carries_context()) {
            let mut attribute = Vec::new();
            dynamo::write_written_attribute(&mut attribute, written, hash);
            claiming.reply.insert_from_slice(0, &attribute);
        }
        self.end_claim(core, answers, &claiming);
    }

    fn claim_again(&mut self, core: &Core, mut claiming: Box<Claiming>) {
        assert!(claiming.sharing.is_empty(), "commands that have run behind it wait again");
        claiming.tries += 1;
        let copy = claiming.command.clone();
        let _ = copy.with(|request| self.ask_owners(core, request, Stage::Claiming(claiming), copy.to));
    }

    fn end_claim(&mut self, core: &mut Core, answers: &mut impl Answers, claiming: &Claiming) {
        core.start_timing();
        self.with_released(core, answers, Some(claiming.hash()), |_, core, answers| {
            answers.reply(core, claiming.command.to, &claiming.reply);
            claiming.sharing.iter().for_each(|(parked, reply)| answers.reply(core, parked.to, reply));
        });
    }

    /// The claim, or its write, has failed.
    pub(super) fn on_claim_failed(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut claiming: Box<Claiming>,
        failure: Failure,
    ) {
        let hash = claiming.hash();
        for (parked, _) in claiming.sharing.drain(..).rev() {
            match failure {
                Failure::InDoubt if parked.row.writes() => fail(core, answers, failure, parked.to),
                Failure::InDoubt => fail(core, answers, Failure::ReadTimeout, parked.to),
                _ => self.busy_keys.waiting(hash).push_front(parked),
            }
        }
        let may_pass = matches!(failure, Failure::NotCoordinating | Failure::NoReplicas | Failure::Busy);
        let is_plain = |parked: &Parked| !parked.with(|request| must_claim(core, request));
        let is_in_the_way = !claiming.command.with(|request| can_claim(core, request))
            && (is_plain(&claiming.command) || self.busy_keys.waiting(hash).iter().any(is_plain));
        if may_pass && !is_in_the_way && claiming.may_try_again(core) {
            return self.claim_again(core, claiming);
        }
        if failure == Failure::NoReplicas {
            // Each would wait for the same guards until its own deadline, and keep plain commands of the key waiting.
            self.busy_keys.waiting(hash).retain(|parked| {
                let is_refused = parked.asker.consistency == claiming.command.asker.consistency
                    && parked.with(|request| must_claim(core, request));
                if is_refused {
                    fail(core, answers, failure, parked.to);
                }
                !is_refused
            });
        }
        let goes_on = may_pass && !claiming.command.with(|request| must_claim(core, request));
        let known = if goes_on { Ok(Known { object: None, is_unclaimed: true }) } else { Err(failure) };
        self.go_on(core, answers, &claiming.command, (Some(hash), known));
    }
}

impl Claiming {
    /// When the try ends that begins now.
    pub(super) fn deadline_of_try_us(&self, core: &Core, request: &Request<'_>) -> u64 {
        if can_claim(core, request) { self.deadline_us } else { self.deadline_us.min(core.now_us() + HOPELESS_TRY_US) }
    }

    fn may_try_again(&self, core: &Core) -> bool {
        self.tries < TRIES_MAX && core.now_us() < self.deadline_us
    }

    fn hash(&self) -> u128 {
        self.command.key_hash().expect("a command that claims has a key")
    }
}
