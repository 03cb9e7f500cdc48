//! `annulus import --follow`: keeps the target equal to a source that is in use, until the cut-over.
//!
//! Rounds of changed keys alternate with the rounds of a pass over all keys. The first pass loads them. A pass that
//! compares and repairs follows every gap in the feeds: their start, a lost link, a new primary, a full queue. So does
//! a fault of the target.
//!
//! Invariant: once a comparison has ended that began with all feeds attached and after the last gap, every key that
//! differs is in a queue, or its change is on its way through a feed.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::changes::{KeyQueue, SharedChanges};
use super::copier::{COPIERS, Finding, Task};
use super::cut_over::{self, FinishListener, FinishRequest};
use super::feed::{Feed, Method};
use super::state::{self, Phase, State};
use super::target_health::TargetHealth;
use super::walk::{Scope, Walk};
use super::{Key, RunningServer, notifications, replication};
use crate::command_line::transfer::import::{Origin, require_empty, require_supported, skipped_lines};
use crate::command_line::transfer::libraries::Libraries;
use crate::command_line::transfer::progress::{Progress, StatusLine};
use crate::command_line::transfer::summary::{Summary, Tally};
use crate::command_line::transfer::{TransferError, fingerprint, shown};

const IDLE_PAUSE: Duration = Duration::from_millis(10);
const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(1);
/// The cut-over needs a source to which no client has written for so long.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The feeds get so long to reach the source's position, before the follower does its other work again.
const CATCH_UP_TIME: Duration = Duration::from_millis(500);
/// Changed values above this size are copied for a tenth of the time at most, because DUMP holds up the source.
const LARGE_VALUE_BYTES: usize = 1 << 20;
const LARGE_VALUE_REST_FACTOR: u32 = 9;
/// A source with fewer than half of the target's keys was probably flushed, unless so few are missing.
const MISSING_KEYS_TOLERATED: u64 = 100;
/// So many skipped keys are remembered, to count each once.
const SKIPPED_KEYS_MAX: usize = 4 << 20;

#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("stateful").args(["follow", "finish"]))]
pub(in super::super) struct FollowFlags {
    /// Keep copying the keys that change at the source, until --finish; run it again to continue after a failure
    #[arg(long, requires = "state")]
    follow: bool,
    /// The directory by which --follow continues, and --finish finds it
    #[arg(long, value_name = "DIR", requires = "stateful")]
    state: Option<PathBuf>,
    /// Follow by keyspace notifications, for a source that refuses PSYNC
    #[arg(long, requires = "state")]
    scan: bool,
    /// Follow even a source that was flushed, and delete its lost keys from the target
    #[arg(long, requires = "state")]
    allow_flush: bool,
    /// Cut over, once the source's writers are stopped: copy the rest, and end the import that follows it
    #[arg(long, requires = "state", conflicts_with_all = [
        "sources", "replace", "skip_unsupported", "dry_run", "verify_only", "scan", "allow_flush", "SourceFlags",
        "endpoint", "password_file", "Credentials", "pattern", "database", "rate",
    ])]
    finish: bool,
}

impl FollowFlags {
    pub(in super::super) fn directory_to_follow(&self) -> Option<&Path> {
        self.state.as_deref().filter(|_| self.follow)
    }

    pub(in super::super) fn directory_to_finish(&self) -> Option<&Path> {
        self.state.as_deref().filter(|_| self.finish)
    }
}

/// A pass over all keys.
struct Pass {
    task: Task,
    walk: Walk,
    progress: Progress,
}

struct Follower<'a> {
    server: RunningServer<'a>,
    state: State,
    method: Method,
    allows_flush: bool,
    skips_unsupported: bool,
    changes: SharedChanges,
    /// The feed of each primary.
    feeds: BTreeMap<String, Feed>,
    topology_read: Instant,
    pass: Option<Pass>,
    /// Changed keys with large values, and the time from which they may be copied.
    large: KeyQueue,
    large_due: Instant,
    /// An unacknowledged write of these keys may outlive a later DEL, so the cut-over copies them again.
    in_doubt: KeyQueue,
    target: TargetHealth,
    skipped: Tally,
    skipped_keys: HashSet<[u8; 16]>,
    status: StatusLine,
    /// The user was told that the cut-over may begin.
    is_announced: bool,
}

/// Follows the source, and returns the report of the cut-over.
pub(in super::super) fn follow(
    server: RunningServer<'_>,
    flags: &FollowFlags,
    directory: &Path,
    skips_unsupported: bool,
) -> Result<String, TransferError> {
    let state = State::lock(directory, &server.source.address.endpoint, server.filter.flags)?;
    let is_new = match state.phase()? {
        Some(Phase::Finished(_)) => {
            return Err(state::failed(
                directory,
                "this import is finished, and would undo what clients have written since",
            ));
        }
        Some(Phase::Flushed(command)) if !flags.allow_flush => return Err(flushed(&format!("has run {command}"))),
        phase => phase.is_none(),
    };
    let requests = FinishListener::bind(directory)?;
    let mut follower = Follower {
        server,
        state,
        method: if flags.scan { Method::Notifications } else { Method::Replication },
        allows_flush: flags.allow_flush,
        skips_unsupported,
        changes: SharedChanges::default(),
        feeds: BTreeMap::new(),
        topology_read: Instant::now(),
        pass: None,
        large: KeyQueue::default(),
        large_due: Instant::now(),
        in_doubt: KeyQueue::default(),
        target: TargetHealth::default(),
        skipped: Tally::default(),
        skipped_keys: HashSet::new(),
        status: StatusLine::new(),
        is_announced: false,
    };
    if is_new {
        follower.prepare().map_err(|error| error.followed_by("Nothing was written."))?;
    }
    follower.state.save(&Phase::Following)?;
    let report = follower
        .run(&requests)
        .map_err(|error| error.followed_by("Once the cause is removed, the same command continues the import."))?;
    Ok(cut_over::render(&report, follower.server.filter.flags.json))
}

fn flushed(sign: &str) -> TransferError {
    TransferError::Failed(format!(
        "the source {sign}. The target keeps its keys, which `annulus export` can save. With --allow-flush, the import \
         makes the target equal to the source again"
    ))
}

impl Follower<'_> {
    /// Checks both sides before the first write.
    fn prepare(&mut self) -> Result<(), TransferError> {
        let databases = self.server.filter.flags.database_pairs().into_iter().map(|pair| pair.to);
        require_empty(&mut self.server.target, databases, "--follow deletes the keys that the source does not have")?;
        self.follow_topology()?;
        while !self.is_attached() {
            self.watch_source()?;
            std::thread::sleep(IDLE_PAUSE);
        }
        let summary = self.server.check()?;
        require_supported(&summary.unsupported, self.skips_unsupported)?;
        summary.require_new_libraries(&mut self.server.target, &Libraries::new(), "delete it")?;
        // The first pass reads these keys anyway.
        self.changes.lock().queue = KeyQueue::default();
        self.begin_pass("writing", Task::Load, Scope::Source)
    }

    fn run(&mut self, requests: &FinishListener) -> Result<Value, TransferError> {
        loop {
            self.step()?;
            let Some(mut request) = requests.accept() else { continue };
            match self.cut_over(&mut request) {
                Ok(Ok(report)) => return Ok(report),
                Ok(Err(why)) => request.refuse(&why),
                Err(error) => {
                    request.refuse(&format!("the import has stopped: {error}"));
                    return Err(error);
                }
            }
        }
    }

    /// Copies one round of changed keys, and then continues the pass for as long, so that neither starves.
    fn step(&mut self) -> Result<(), TransferError> {
        self.watch_source()?;
        let began = Instant::now();
        let changed = self.changes.lock().queue.take(self.server.copiers.round_keys());
        let is_behind = changed.len() == self.server.copiers.round_keys();
        self.run_round(Task::Copy, changed, LARGE_VALUE_BYTES)?;
        if self.large.len() > 0 && Instant::now() >= self.large_due {
            let began = Instant::now();
            let keys = self.large.take(COPIERS);
            self.run_round(Task::Copy, keys, usize::MAX)?;
            self.large_due = Instant::now() + began.elapsed() * LARGE_VALUE_REST_FACTOR;
        }
        let pass_until = Instant::now() + began.elapsed();
        if self.pass.is_none() && self.is_attached() && std::mem::take(&mut self.changes.lock().has_gap) {
            self.begin_pass("comparing", Task::Repair, Scope::Both)?;
        }
        while self.continue_pass()? && Instant::now() < pass_until {}
        if self.pass.is_none() && !is_behind {
            std::thread::sleep(IDLE_PAUSE);
        }
        if self.is_announced != self.is_verified() {
            self.is_announced = !self.is_announced;
            self.status.announce(match self.is_announced {
                true => "all keys are copied and compared. To cut over, stop the writers and run --finish",
                false => "changes may have been missed, so all keys are compared again",
            });
        }
        if self.status.is_due() {
            self.status.show(&self.describe());
        }
        Ok(())
    }

    /// Fails if a feed has seen a flush, or has given up.
    fn check_feeds(&mut self) -> Result<(), TransferError> {
        let (flush, failure) = {
            let mut changes = self.changes.lock();
            (changes.flush.take(), changes.failure.take())
        };
        if let Some(command) = flush.filter(|_| !self.allows_flush) {
            if self.state.phase()?.is_some() {
                self.state.save(&Phase::Flushed(command.clone()))?;
            }
            return Err(flushed(&format!("has run {command}")));
        }
        failure.map_or(Ok(()), Err)
    }

    /// Reacts to the feeds, and to a change of the primaries.
    fn watch_source(&mut self) -> Result<(), TransferError> {
        self.check_feeds()?;
        let has_changed = !self.has_feed_of_each_primary();
        if has_changed || self.topology_read.elapsed() >= TOPOLOGY_INTERVAL { self.follow_topology() } else { Ok(()) }
    }

    /// Gives each primary a feed.
    fn follow_topology(&mut self) -> Result<(), TransferError> {
        self.server.source.refresh_topology()?;
        self.watch_target()?;
        self.topology_read = Instant::now();
        let (source, flags) = (&self.server.source, self.server.filter.flags);
        if source.topology.is_replica {
            let text = "the source is a replica, which may lack the last writes at the cut-over: follow its primary";
            return Err(TransferError::Failed(text.to_owned()));
        }
        if !self.feeds.keys().eq(&source.topology.primaries) {
            self.changes.lock().has_gap = true;
            self.feeds.retain(|endpoint, _| source.topology.primaries.contains(endpoint));
            for endpoint in &source.topology.primaries {
                if !self.feeds.contains_key(endpoint) {
                    self.feeds
                        .insert(endpoint.clone(), Feed::start(source, endpoint, self.method, flags, &self.changes)?);
                }
            }
        }
        Ok(())
    }

    fn watch_target(&mut self) -> Result<(), TransferError> {
        let is_comparing = self.pass.as_ref().is_some_and(|pass| pass.task == Task::Repair);
        let needs_comparison = self.target.look(&mut self.server.target, is_comparing)?;
        self.changes.lock().has_gap |= needs_comparison;
        Ok(())
    }

    fn has_feed_of_each_primary(&self) -> bool {
        self.feeds.keys().eq(&self.server.source.topology.primaries)
    }

    fn is_attached(&self) -> bool {
        self.has_feed_of_each_primary() && self.feeds.values().all(Feed::is_attached)
    }

    /// Whether the module's invariant holds. A feed notes its gap before it is attached, so the gap is read last.
    fn is_verified(&self) -> bool {
        self.pass.is_none() && !self.target.is_awaited() && self.is_attached() && !self.changes.lock().has_gap
    }

    fn run_round(&mut self, task: Task, keys: Vec<Key>, value_bytes_max: usize) -> Result<(), TransferError> {
        self.check_feeds()?;
        for (key, finding) in self.server.copiers.run(task, keys, value_bytes_max)? {
            match finding {
                Finding::Postponed => self.large.push(key, Instant::now()),
                Finding::InDoubt if self.in_doubt.is_full() => {}
                Finding::InDoubt => self.in_doubt.push(key, Instant::now()),
                Finding::Unsupported(kind) if self.skipped_keys.len() < SKIPPED_KEYS_MAX => {
                    if self.skipped_keys.insert(fingerprint(key.database, &key.name)) {
                        self.skipped.add(&kind, &key.name);
                    }
                }
                Finding::Unsupported(_) | Finding::Stored(_) | Finding::Expired | Finding::Different(_) => {}
            }
        }
        require_supported(&self.skipped, self.skips_unsupported)
    }

    fn begin_pass(&mut self, label: &'static str, task: Task, scope: Scope) -> Result<(), TransferError> {
        if task == Task::Repair {
            self.require_unflushed()?;
        }
        let walk = Walk::begin(&mut self.server, scope)?;
        self.changes.lock().has_gap |= !self.has_feed_of_each_primary();
        self.pass = Some(Pass { task, progress: Progress::new(label, walk.total), walk });
        self.watch_target()
    }

    /// Runs one round of the pass. Returns whether there was one.
    fn continue_pass(&mut self) -> Result<bool, TransferError> {
        let Some(pass) = &mut self.pass else { return Ok(false) };
        let (task, deletes) = (pass.task, pass.walk.is_in_target());
        let Some(keys) = pass.walk.next_keys(&mut self.server)? else {
            self.pass = None;
            return Ok(false);
        };
        // The walk has passed over a primary that is gone, even if it is back at the next step.
        self.changes.lock().has_gap |= !self.has_feed_of_each_primary();
        if deletes && !keys.is_empty() {
            self.require_unflushed()?;
        }
        self.run_round(task, keys, usize::MAX).map(|()| true)
    }

    /// Notices a flush that no feed has reported, and a restart of a source without persistence.
    fn require_unflushed(&mut self) -> Result<(), TransferError> {
        if self.allows_flush {
            return Ok(());
        }
        let keyspaces = self.server.source.keyspaces(self.server.filter.flags)?;
        self.check_feeds()?;
        for pair in self.server.filter.flags.database_pairs() {
            let source: u64 = keyspaces.iter().filter(|one| one.database == pair.from).map(|one| one.keys).sum();
            let target = self.server.target.count_keys(pair.to)?;
            if target > 2 * source + MISSING_KEYS_TOLERATED + self.backlog().0 as u64 {
                let from = pair.from;
                return Err(flushed(&format!("has only {source} keys in database {from}, and the target {target}")));
            }
        }
        Ok(())
    }

    /// The number of changed keys that are still to be copied, and the age of the oldest.
    fn backlog(&self) -> (usize, Duration) {
        let changes = self.changes.lock();
        (changes.queue.len() + self.large.len(), changes.queue.age().max(self.large.age()))
    }

    fn describe(&self) -> String {
        let activity = match &self.pass {
            Some(Pass { walk, progress, .. }) => progress.text(walk.done, walk.keys),
            None if self.target.is_awaited() => "waiting for `annulus admin status --check` to succeed".to_owned(),
            None if self.is_attached() => "following".to_owned(),
            None => "waiting for the source".to_owned(),
        };
        let (keys, age) = self.backlog();
        format!("{activity}; {keys} changed keys to copy, the oldest for {:.1} s", age.as_secs_f64())
    }

    /// Whether the feeds have queued every change that the source had made when this call began.
    fn catch_up(&mut self) -> Result<bool, TransferError> {
        self.follow_topology()?;
        let began = Instant::now();
        for (endpoint, info) in self.server.source.info_of_primaries("replication")? {
            let position = match self.method {
                Method::Replication => replication::position_of(&info),
                Method::Notifications => Some(notifications::position_now()),
            };
            let Some((feed, position)) = self.feeds.get(&endpoint).zip(position) else { return Ok(false) };
            while !feed.has_reached(&position) {
                if began.elapsed() > CATCH_UP_TIME {
                    return Ok(false);
                }
                std::thread::sleep(IDLE_PAUSE);
            }
        }
        Ok(self.is_attached())
    }

    /// Returns the report, or the reason why the import goes on following.
    fn cut_over(&mut self, request: &mut FinishRequest) -> Result<Result<Value, String>, TransferError> {
        let (began, mut quiet_since) = (Instant::now(), None::<Instant>);
        loop {
            if !request.show(&self.describe()) {
                return Ok(Err("--finish has ended".to_owned()));
            }
            if quiet_since.is_none() && self.catch_up()? {
                let mut changes = self.changes.lock();
                changes.has_gap |= self.method == Method::Notifications || self.in_doubt.is_full();
                (changes.written, quiet_since) = (None, Some(Instant::now()));
            }
            // Keys that have changed since then are removals, which never end at a source whose keys expire.
            let is_copied = |quiet: Duration| quiet >= QUIET_TIME && self.backlog().1 < quiet;
            let is_done = quiet_since.is_some_and(|since| is_copied(since.elapsed()))
                && self.is_verified()
                && self.catch_up()?
                && self.is_verified();
            if let Some(key) = self.changes.lock().written.take().filter(|_| quiet_since.is_some()) {
                return Ok(Err(format!(
                    "a client still writes to the source, such as the key {}. Stop all writers, and run --finish again: \
                     the import goes on following",
                    shown(&key)
                )));
            }
            if is_done {
                self.copy_backlog()?;
                return self.conclude(began).map(Ok);
            }
            // A feed that is not attached does not see the writers.
            quiet_since = quiet_since.filter(|_| self.is_attached());
            self.large_due = Instant::now();
            self.step()?;
        }
    }

    /// Copies the keys that are queued now, and those in doubt.
    fn copy_backlog(&mut self) -> Result<(), TransferError> {
        let mut keys = self.changes.lock().queue.take(usize::MAX);
        keys.extend(self.large.take(usize::MAX).into_iter().chain(self.in_doubt.take(usize::MAX)));
        self.check_feeds()?;
        keys.chunks(self.server.copiers.round_keys())
            .try_for_each(|keys| self.run_round(Task::Copy, keys.to_vec(), usize::MAX))
    }

    /// Libraries are copied only at the cut-over, so their changes need no feed.
    fn copy_libraries(&mut self) -> Result<(), TransferError> {
        let unsupported = std::mem::take(&mut self.skipped);
        let mut summary = self.server.with_functions(Summary { unsupported, ..Summary::default() })?;
        require_supported(&summary.unsupported, self.skips_unsupported)?;
        summary.write_libraries(&mut self.server.target, self.skips_unsupported)?;
        self.skipped = summary.unsupported;
        Ok(())
    }

    fn conclude(&mut self, began: Instant) -> Result<Value, TransferError> {
        self.copy_libraries()?;
        let pairs = self.server.filter.flags.database_pairs();
        let keys = pairs.iter().map(|pair| self.server.target.count_keys(pair.to)).sum::<Result<u64, _>>()?;
        let (seconds, skipped) = (began.elapsed().as_secs_f64(), skipped_lines(&self.skipped));
        let report = json!({
            "json": { "keys": keys, "skipped": self.skipped.counts(), "seconds": seconds },
            "text": format!("finished in {seconds:.1} s: the target has the source's {keys} keys, and is ready for clients{skipped}"),
        });
        self.state.save(&Phase::Finished(report.clone()))?;
        Ok(report)
    }
}
