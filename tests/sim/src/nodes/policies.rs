//! Keyspaces whose policies an operator changes, at any node, while clients work and faults strike.
//!
//! The clients' history is checked at the strongest level that all policies of the run guarantee. After that the
//! members must have equal keyspaces, and `policy_checks` tests the weaker policy by itself.

use annulus_cluster::placement::route::Routes;
use annulus_history::{Level, Request};

use super::clients::Purpose;
use super::shape::{Scenario, Shape};
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::faults::Kind;
use crate::seeds::{Consumer, Random};

/// Nested prefixes of the workload's keys.
const PREFIXES: [&str; 4] = ["~", "~k", "~k0", "~k1"];
/// The workload uses so many databases.
const DATABASES: u64 = 2;

/// Fields that keep every guarantee. A policy has at most one of each row.
const NEUTRAL: [&[&str]; 5] = [
    &["pr 1", "pr 2", "pr majority"],
    &["pw 1", "pw 2", "pw majority"],
    // No value expires by it during a run.
    &["ttl 2d"],
    &["index ordered", "index hash", "index auto"],
    &["db 1"],
];

/// Faults that destroy a copy of an acknowledged write.
const DISK_LOSSES: [Kind; 6] =
    [Kind::Wipe, Kind::Rollback, Kind::Restore, Kind::Rot, Kind::ZoneLoss, Kind::ClusterRestore];
/// Faults that also destroy a write that is not committed yet.
const COMMIT_LOSSES: [Kind; 4] = [Kind::Crash, Kind::Recore, Kind::FailedAppend, Kind::FullDisk];

/// The kind of policies that a run has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    /// R and W are at least a majority.
    Majorities,
    /// W is N from the start, and R is anything.
    WriteAll,
    /// Majorities, and last-writer-wins comes and goes.
    Lww,
    /// Majorities, and `durability interval` comes and goes.
    Interval,
    /// Any policy, with R + W not above N or `when-cut-off serve`.
    Any,
}

impl Family {
    /// A policy's fields beside the neutral ones. It has one of each row.
    fn fields(self) -> &'static [&'static [&'static str]] {
        const R: &[&str] = &["", "", "r 2", "r majority", "r all"];
        const W: &[&str] = &["", "", "w 2", "w majority", "w all"];
        match self {
            Self::Majorities => &[R, W, &["", "dw 0", "dw 2"], &["", "when-cut-off refuse"]],
            Self::WriteAll => &[&["preset read-mostly", "r 1 w 3", "r 2 w all"]],
            Self::Lww => &[&["preset timestamp", "conflicts lww", "conflicts lww", "conflicts siblings"]],
            Self::Interval => &[&["durability interval", "durability interval", "durability sync"]],
            Self::Any => &[
                &["preset cart", "preset cache", "preset read-mostly", "preset write-mostly", "r 1 w 1", "r 1 w 2"],
                &["", "conflicts lww"],
                &["", "when-cut-off serve cut-off-after 125ms"],
                &["", "", "durability interval"],
            ],
        }
    }
}

pub(super) struct Policies {
    pub random: Random,
    /// `None` in a run without keyspaces.
    pub family: Option<Family>,
    /// The nodes that a scripted network partition cuts off from the others.
    pub isolated: Vec<usize>,
    /// The replies to the latest scripted commands.
    pub replies: Vec<String>,
}

impl Policies {
    pub(crate) fn new(seed: u64, shape: &Shape) -> Self {
        let mut random = Random::new(seed, Consumer::Policies, 0);
        // The other runs expect service without one node, which a quorum of N does not give.
        let is_possible = matches!(shape.scenario, Scenario::Local | Scenario::Stretched)
            && !shape.is_standalone()
            && !shape.keeps_defaults
            && !shape.is_cache
            && !shape.has_collections
            && shape.transactions.is_none()
            && !shape.changes_copies
            && !shape.checks_status;
        let families = [Family::Majorities, Family::WriteAll, Family::Lww, Family::Interval, Family::Any];
        let family = families.get(random.weighted(&[6, 2, 6, 3, 2, 17])).copied().filter(|_| is_possible);
        Self { random, family, isolated: Vec::new(), replies: Vec::new() }
    }

    fn draw_fields(&mut self, family: Family) -> String {
        let mut fields: Vec<&str> = family.fields().iter().map(|row| *self.random.pick(row)).collect();
        for row in NEUTRAL {
            fields.extend(self.random.one_in(3).then(|| *self.random.pick(row)));
        }
        fields.retain(|field| !field.is_empty());
        fields.join(" ")
    }

    /// The checker's model has no default time to live, which the reply of PERSIST would show.
    pub(crate) fn adapt(&self, requests: &mut [Request]) {
        let commands = requests.iter_mut().flat_map(|request| &mut request.commands);
        for command in commands.filter(|command| self.family.is_some() && command[0] == b"PERSIST") {
            *command = vec![b"GETEX".to_vec(), command[1].clone(), b"PERSIST".to_vec()];
        }
    }
}

impl World {
    /// Gives the workload's keys their first policy, and schedules the changes.
    pub(super) fn start_policies(&mut self) -> Result<(), Violation> {
        let Some(family) = self.policies.family else { return Ok(()) };
        self.tally.policy_runs += 1;
        self.tell(|| format!("the policies are {family:?}"));
        if family == Family::WriteAll || self.policies.random.one_in(2) {
            for database in 0..DATABASES {
                let fields = family.fields()[0][0];
                self.script(0, &format!("DYN.ADMIN KEYSPACE SET ~ db {database} {fields}"))?;
            }
            self.wait_for_equal_keyspaces()?;
        }
        for _ in 0..self.policies.random.between(2, 8) {
            let at = self.now + self.policies.random.below(self.shape.duration);
            self.agenda.add(at, Event::Burst);
            self.agenda.add(at, Event::PolicyChange);
        }
        Ok(())
    }

    /// An operator sets or drops a keyspace.
    pub(super) fn change_policy(&mut self) {
        let (serving, family) = (self.serving_nodes(), self.policies.family.expect("the run has keyspaces"));
        if serving.is_empty() {
            return;
        }
        let random = &mut self.policies.random;
        let (node, prefix) = (*random.pick(&serving), *random.pick(&PREFIXES));
        let may_drop = family != Family::WriteAll || prefix != PREFIXES[0];
        let change = match may_drop && random.one_in(5) {
            true => format!("DROP {prefix} db {}", random.below(DATABASES)),
            false => format!("SET {prefix} {}", self.policies.draw_fields(family)),
        };
        let (client, _) = self.add_visitor(node);
        self.send_command(client, format!("DYN.ADMIN KEYSPACE {}", change.trim_end()).as_str(), Purpose::PolicyChange);
    }

    /// The strongest contract that the run's policies keep under the faults that it had.
    pub(super) fn level_of_policies(&self) -> Level {
        let had = |kinds: &[Kind]| kinds.iter().any(|kind| self.injected.of(*kind) > 0);
        match self.policies.family {
            Some(Family::Interval | Family::Any) if had(&DISK_LOSSES) || had(&COMMIT_LOSSES) => Level::Lossy,
            Some(Family::Any) => Level::Sloppy,
            // A node that has lost its map writes with the default W until it hears of the keyspace again.
            Some(Family::WriteAll) if had(&DISK_LOSSES) => Level::Sloppy,
            Some(Family::Lww) => Level::LastWriterWins,
            _ => Level::Strict,
        }
    }

    /// Runs on a healthy cluster, after the history was checked.
    pub(super) fn check_policies(&mut self) -> Result<(), Violation> {
        let Some(family) = self.policies.family else { return Ok(()) };
        self.wait_for_equal_keyspaces()?;
        match family {
            // With a wrong clock the later write need not win.
            Family::Lww if self.faults.clock_errors_ms == (0, 0) && self.policies.random.one_in(2) => self.check_lww(),
            Family::Interval => self.check_power_loss(),
            _ => Ok(()),
        }
    }

    pub(super) fn wait_for_equal_keyspaces(&mut self) -> Result<(), Violation> {
        self.wait(Promise::Keyspaces, |world| {
            let mut views = world.machines.iter().filter_map(|machine| Some(machine.serving()?.view.get()));
            let first = views.next()?;
            let other = views.find(|view| view.routes.keyspaces() != first.routes.keyspaces())?;
            Some(format!("one member has {:?}, another {:?}", first.routes.keyspaces(), other.routes.keyspaces()))
        })
    }
}
