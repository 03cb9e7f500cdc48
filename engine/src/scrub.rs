//! Background scrub: periodically verifies all of a core's data on disk, to find bit rot before a client reads it.
//!
//! ```text
//! cycle: a partition, the next, …, the log → its files → Walk → BadRange → Assessment (which keys?) → DamagedPlace
//! ```
//!
//! One background read is in flight at a time, and the event loop checks its result. The first slot of a cycle is
//! derived from the start time, so that a node that restarts often does not always read the same part.
//!
//! The scrub lists damaged records for repair and has damaged files replaced (`scrub::repair`). Its state is not
//! persisted. It skips a file that is being compacted, because the compaction checks every record itself.
//!
//! Invariant: data that was replaced or overwritten during the read is never reported as damaged.

mod assessment;
pub(crate) mod repair;
mod throttle;
mod walk;

use std::collections::VecDeque;

use self::assessment::{Assessment, Findings};
use self::throttle::ScrubThrottle;
use self::walk::{ScrubTarget, Walk};
use crate::admission::Task;
use crate::disk::Disk;
use crate::disk::buffer::AlignedBuffer;
use crate::engine::Engine;
use crate::work::WorkKind;
use crate::{Counts, Limits};

pub use self::assessment::DamagedPlace;
pub(crate) use self::walk::{Fetch, Fetched};

/// A read that fails entirely is tried this many times before its bytes count as lost, and indefinitely while reads of
/// another file fail too.
const TRIES: u32 = 3;
/// Partitions without files that may be skipped in one event-loop iteration.
const SLOTS_PER_ITERATION: usize = 256;

/// The scrub of a core.
pub(crate) struct Scrub<F> {
    /// Chooses where cycles begin.
    seed: u64,
    /// The number of slots (the partitions and the log) that this cycle has reached.
    slots: usize,
    queue: VecDeque<ScrubTarget>,
    walk: Option<Walk<F>>,
    assessment: Option<Assessment>,
    busy: bool,
    pace: ScrubThrottle,
    /// A cycle without the rate limit is requested; and is running.
    is_wanted: bool,
    is_hurried: bool,
    tries: u32,
    not_before_us: u64,
    now_unix_ms: u64,
    began_unix_ms: Option<u64>,
    cycle_bytes: u64,
    last_cycle_bytes: u64,
    findings: Findings,
}

/// The status of a core's scrub.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    /// Bytes checked since the store opened.
    pub bytes: u64,
    /// Cycles completed since the store opened.
    pub cycles: u64,
    /// When the current cycle began, in Unix milliseconds; 0 while there is nothing to read.
    pub cycle_began_unix_ms: u64,
    /// Bytes checked in the current cycle.
    pub cycle_bytes: u64,
    /// Bytes checked in the previous cycle.
    pub last_cycle_bytes: u64,
    /// Total bytes to check: partition files and sealed log segments.
    pub bytes_there: u64,
    /// A cycle without the rate limit is requested or running.
    pub is_hurried: bool,
    /// Damaged places found since the store opened.
    pub damage: u64,
    /// The most recently found damaged places.
    pub places: Vec<DamagedPlace>,
}

impl<F: Clone> Scrub<F> {
    /// A scrub that has not begun a cycle.
    pub(crate) fn new(now_unix_ms: u64) -> Self {
        Self {
            // Multiplicative hashing, so that close start times give distant positions.
            seed: now_unix_ms.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32,
            slots: 0,
            queue: VecDeque::new(),
            walk: None,
            assessment: None,
            busy: false,
            pace: ScrubThrottle::default(),
            is_wanted: false,
            is_hurried: false,
            tries: 0,
            not_before_us: 0,
            now_unix_ms,
            began_unix_ms: None,
            cycle_bytes: 0,
            last_cycle_bytes: 0,
            findings: Findings::default(),
        }
    }

    /// Memory in use.
    pub(crate) fn memory_bytes(&self) -> usize {
        let assessment = self.assessment.as_ref().map_or(0, Assessment::memory_bytes);
        assessment + self.walk.as_ref().map_or(0, Walk::memory_bytes)
    }

    fn begin_cycle(&mut self) {
        (self.slots, self.walk, self.assessment) = (0, None, None);
        self.queue.clear();
        (self.began_unix_ms, self.cycle_bytes) = (Some(self.now_unix_ms), 0);
        self.is_hurried = std::mem::take(&mut self.is_wanted);
    }

    fn end_cycle(&mut self, core: u16, counts: &mut Counts) {
        tracing::debug!(core, bytes = self.cycle_bytes, "the scrub has read all files");
        // A cycle that skipped every file, because all were being compacted, is not counted.
        counts.scrub_cycles += u64::from(self.cycle_bytes > 0 || self.is_hurried);
        self.last_cycle_bytes = self.cycle_bytes;
        (self.is_hurried, self.began_unix_ms) = (false, None);
    }

    /// Hands the bytes of a read to the assessment or walk that asked for them.
    fn check(&mut self, bytes: &AlignedBuffer, limits: &Limits, counts: &mut Counts) {
        if let Some(assessment) = &mut self.assessment {
            return assessment.assess(bytes.as_slice());
        }
        if let Some(walk) = &mut self.walk {
            let new = walk.push(bytes);
            self.cycle_bytes += new;
            counts.scrub_bytes += new;
            if !self.is_hurried {
                self.pace.spend(new, limits);
            }
        }
    }
}

impl<D: Disk> Engine<D> {
    /// Abandons the current cycle and begins a new one, as fast as the admission controller allows.
    pub fn scrub_now(&mut self) {
        self.scrub.is_wanted = true;
    }

    /// The scrub's progress and findings.
    pub fn scrub_status(&self) -> ScrubStatus {
        let scrub = &self.scrub;
        ScrubStatus {
            bytes: self.counts.scrub_bytes,
            cycles: self.counts.scrub_cycles,
            cycle_began_unix_ms: scrub.began_unix_ms.unwrap_or(0),
            cycle_bytes: scrub.cycle_bytes,
            last_cycle_bytes: scrub.last_cycle_bytes,
            bytes_there: self.scrub_bytes_there(),
            is_hurried: scrub.is_hurried || scrub.is_wanted,
            damage: self.counts.scrub_damage,
            places: scrub.findings.newest().cloned().collect(),
        }
    }

    fn scrub_bytes_there(&self) -> u64 {
        let sealed = self.wal.instances.iter().flat_map(|log| &log.sealed);
        self.partition_files.bytes() + sealed.map(|file| self.wal.segments.get(*file).written).sum::<u64>()
    }

    /// Refills the read budget and continues the scrub.
    pub(crate) fn pace_scrub(&mut self, now_unix_ms: u64) {
        self.scrub.now_unix_ms = now_unix_ms;
        let there = self.scrub_bytes_there();
        self.scrub.pace.refill(self.now_us, there, &self.config.limits);
        if self.scrub.is_wanted && !self.scrub.busy {
            self.scrub.begin_cycle();
        }
        if self.scrub.began_unix_ms.is_none() && there > 0 {
            self.scrub.begin_cycle();
        }
        self.continue_scrub();
    }

    /// Takes the next step if allowed: scans the index for keys that damage affects, or begins a read.
    pub(crate) fn continue_scrub(&mut self) {
        if self.scrub.busy || self.scrub.began_unix_ms.is_none() || !self.may_scrub() {
            return;
        }
        if self.scrub.assessment.is_some() {
            return self.continue_assessment();
        }
        for _ in 0..SLOTS_PER_ITERATION {
            if self.scrub.walk.as_ref().is_some_and(|walk| !self.is_scrubbed(&walk.target)) {
                self.scrub.walk = None;
            }
            match &mut self.scrub.walk {
                Some(walk) => {
                    if let Some(bad) = walk.bad.pop_front() {
                        let partition = walk.target.partition;
                        let all = || self.partitions.all().collect();
                        let of = if walk.target.is_log() { all() } else { VecDeque::from([partition]) };
                        self.scrub.assessment = Some(Assessment::new(bad, of));
                        return self.continue_assessment();
                    }
                    if let Some(fetch) = walk.wanted(self.config.limits.compaction_read_bytes) {
                        return self.fetch(fetch);
                    }
                    self.scrub.walk = None;
                }
                None => {
                    if !self.next_target() {
                        return;
                    }
                }
            }
        }
    }

    /// Whether a read may begin. A damage assessment waits only for a compaction step.
    fn may_scrub(&mut self) -> bool {
        let compacts = self.compaction.as_ref().is_some_and(|job| job.is_busy());
        if self.closing || compacts || self.now_us < self.scrub.not_before_us {
            return false;
        }
        let is_short = self.disk_state.is_space_short();
        let is_assessing =
            self.scrub.assessment.is_some() || self.scrub.walk.as_ref().is_some_and(|walk| !walk.bad.is_empty());
        let is_due = self.scrub.is_hurried || (self.scrub.pace.allows() && !is_short && !self.pacing.paused);
        is_assessing || (is_due && self.admission.admits(Task::Scrub, 0, self.now_us))
    }

    /// Whether a file still has the same contents and is not being compacted.
    fn is_scrubbed(&self, target: &ScrubTarget) -> bool {
        let is_compacted = self.compaction.as_ref().is_some_and(|job| job.reads(target.partition, target.file));
        !is_compacted && self.file_use(target.partition, target.file) == Some(target.file_use)
    }

    /// Advances to the next file or partition. Returns false at the end of a cycle.
    fn next_target(&mut self) -> bool {
        if let Some(target) = self.scrub.queue.pop_front() {
            if !self.is_scrubbed(&target) {
                return true;
            }
            self.scrub.walk = Some(if target.is_log() {
                Walk::of_segment(target, self.wal.segments.get(target.file))
            } else {
                let set = self.partition_files.set(target.partition);
                Walk::of_file(target, set, set.file(target.file), self.config.cluster_id)
            });
            return true;
        }
        let partitions = self.partitions.len();
        if self.scrub.slots > partitions {
            self.scrub.end_cycle(self.config.core, &mut self.counts);
            return false;
        }
        let first = usize::try_from(self.scrub.seed).unwrap_or(0) % (partitions + 1);
        let slot = (first + self.scrub.slots) % (partitions + 1);
        self.scrub.slots += 1;
        self.scrub.queue = match self.partitions.all().nth(slot) {
            Some(partition) => {
                let files = self.partition_files.set(partition).files();
                files.map(|(file, of)| ScrubTarget { partition, file, file_use: of.id }).collect()
            }
            None => {
                let partition = self.config.partitions.start;
                let sealed = self.wal.instances.iter().flat_map(|log| &log.sealed).copied();
                sealed
                    .map(|file| ScrubTarget { partition, file, file_use: self.wal.segments.get(file).sequence })
                    .collect()
            }
        };
        true
    }

    fn fetch(&mut self, fetch: Fetch<D::File>) {
        self.scrub.busy = true;
        let tries = self.scrub.tries;
        let last_try = self.scrub.walk.as_ref().filter(|_| tries >= TRIES - 1);
        let probe = last_try.and_then(|walk| self.wal.probe_file(walk.target.file, tries.into()));
        self.queue_work(WorkKind::Scrub { fetch, probe });
    }

    /// Handles the completion of a read.
    pub(crate) fn on_scrubbed(&mut self, fetched: Fetched) {
        let Fetched { bytes, error, probe_failed } = fetched;
        let scrub = &mut self.scrub;
        scrub.busy = false;
        scrub.tries = if error.is_some() { scrub.tries.saturating_add(1) } else { 0 };
        if let Some(error) = error.filter(|_| scrub.tries < TRIES || probe_failed) {
            if scrub.tries.is_power_of_two() {
                tracing::warn!(core = self.config.core, %error, "the scrub cannot read; it tries again");
            }
            scrub.not_before_us = self.now_us + self.config.limits.compaction_retry_us;
            return;
        }
        scrub.tries = 0;
        let Some(target) = scrub.walk.as_ref().map(|walk| walk.target) else { return };
        if !self.is_scrubbed(&target) {
            (self.scrub.walk, self.scrub.assessment) = (None, None);
            return;
        }
        self.scrub.check(&bytes, &self.config.limits, &mut self.counts);
    }

    fn continue_assessment(&mut self) {
        let (Some(mut assessment), Some(walk)) = (self.scrub.assessment.take(), &self.scrub.walk) else { return };
        if !self.is_scrubbed(&walk.target) {
            // The damaged file was replaced or is being compacted.
            self.scrub.walk = None;
            return;
        }
        if !assessment.search(&self.keydir.index, &walk.target, self.config.limits.scrub_judge_entries) {
            self.scrub.assessment = Some(assessment);
            return;
        }
        if let Some((offset, bytes)) = assessment.wanted(walk.end) {
            let fetch = Fetch { file: walk.file.clone(), offset, bytes };
            self.scrub.assessment = Some(assessment);
            return self.fetch(fetch);
        }
        self.report(assessment);
    }

    /// Reports damage, once per place, and schedules its repair.
    fn report(&mut self, assessment: Assessment) {
        let Some(walk) = &self.scrub.walk else { return };
        let (target, bad) = (walk.target, assessment.bad);
        let lost = assessment.lost(&self.keydir.index);
        let partitions = lost.iter().map(|suspect| suspect.partition);
        let hashes = lost.iter().map(|suspect| suspect.hash.high);
        let place = DamagedPlace {
            path: walk.path.clone(),
            offset: bad.from,
            bytes: bad.to - bad.from,
            what: bad.what,
            keys: lost.len() as u64,
            partitions: match target.is_log() {
                true => partitions.clone().min().zip(partitions.max()),
                false => Some((target.partition, target.partition)),
            },
            hashes: hashes.clone().min().zip(hashes.max()),
            found_unix_ms: self.scrub.now_unix_ms,
        };
        for suspect in lost {
            self.list_damaged(suspect.partition, suspect.hash, suspect.place);
            self.mark_file_damaged(suspect.partition, suspect.place);
        }
        self.schedule_rewrite(target.partition, target.file);
        if self.scrub.findings.note(target, &place) {
            self.counts.scrub_damage += 1;
            tell(self.config.core, &place);
        }
    }
}

fn tell(core: u16, place: &DamagedPlace) {
    let DamagedPlace { path, offset, bytes, what, keys, .. } = place;
    let (first_partition, last_partition) = place.partitions.unzip();
    let Some((first, last)) = place.hashes else {
        tracing::error!(core, file = %path, offset, bytes, what, first_partition, last_partition,
            "damage on the disk: no current record is affected, and the node replaces the file");
        return;
    };
    let (first_hash, last_hash) = (format!("{first:016x}"), format!("{last:016x}"));
    tracing::error!(core, file = %path, offset, bytes, what, keys, first_partition, last_partition, first_hash, last_hash,
        "damage on the disk: these keys cannot be read here until another replica repairs them or they are written again");
}
