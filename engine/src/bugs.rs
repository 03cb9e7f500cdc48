//! The deliberate bugs in this crate's code. A test switches one on to show that it would notice the mistake.

use annulus_object::mutation::Bug;

/// A write does not save its key's state for a cut, so the reader gets the later one.
pub(crate) const VIEW_SAVES_NOTHING: Bug = Bug::new("view-saves-nothing");

/// A log segment is reused although the view of a cut has records in it.
pub(crate) const KEPT_SEGMENT_REUSED: Bug = Bug::new("kept-segment-reused");

/// The view of a cut outlasts a FLUSHALL, so it lacks the keys that it had not saved.
pub(crate) const VIEW_OUTLASTS_FLUSH: Bug = Bug::new("view-outlasts-flush");

/// Tombstone GC does not wait for the view of a cut, so a stale replica's view brings a deleted value back.
pub(crate) const GC_PASSES_VIEW: Bug = Bug::new("gc-passes-view");

/// A list of changed keys is read although it was lost, so a delta lacks keys.
pub(crate) const LOST_CHANGES_COUNT: Bug = Bug::new("lost-changes-count");

/// The log frames after a cut are written before a snapshot of that cut has fixed its contents.
pub(crate) const SNAPSHOT_PASSES_CUT: Bug = Bug::new("snapshot-passes-cut");

/// Other nodes copy a partition although the next recovery may add the writes of a commit in doubt to it.
pub(crate) const DOUBTFUL_COMMIT_COPIED: Bug = Bug::new("doubtful-commit-copied");

/// A partition is handed off with the chunks of a redo record that another core still needs.
pub(crate) const REDO_CHUNKS_HANDED_OFF: Bug = Bug::new("redo-chunks-handed-off");

/// A name from the beginning of a long record is not compared with its hash, so a listing returns a damaged one.
pub(crate) const NAME_UNCHECKED: Bug = Bug::new("name-unchecked");

/// The deliberate bugs of this crate that are no variants of `Mutation`.
pub const DELIBERATE_BUGS: &[Bug] = &[
    VIEW_SAVES_NOTHING,
    KEPT_SEGMENT_REUSED,
    VIEW_OUTLASTS_FLUSH,
    GC_PASSES_VIEW,
    LOST_CHANGES_COUNT,
    SNAPSHOT_PASSES_CUT,
    DOUBTFUL_COMMIT_COPIED,
    REDO_CHUNKS_HANDED_OFF,
    NAME_UNCHECKED,
];
