//! Which run a restore takes: the meaning of `--at`, and the refusal to guess after a FLUSHALL.

use std::time::SystemTime;

use super::TransferError;
use crate::backup::BackupError;
use crate::backup::catalog::Catalog;
use crate::backup::manifest::{Manifest, RunId};

/// The value of `--at`.
#[derive(Debug, Clone, Copy)]
pub(super) enum RunChoice {
    Named(RunId),
    /// A time with a fraction of a second, in Unix milliseconds.
    Moment(u64),
    /// A time in Unix seconds, as `backup list` shows it. It includes a run that began in that second.
    Second(u64),
}

impl RunChoice {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if let Some(run) = RunId::parse(text) {
            return Ok(Self::Named(run));
        }
        let time =
            humantime::parse_rfc3339(text).ok().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        let time =
            time.ok_or("write a time in UTC as 2027-01-31T02:00:00Z, or a run from `annulus admin backup list`")?;
        if text.contains('.') {
            Ok(Self::Moment(time.as_secs() * 1000 + u64::from(time.subsec_millis())))
        } else {
            Ok(Self::Second(time.as_secs()))
        }
    }

    /// Whether a run is the named one, or began early enough.
    pub(super) fn admits(self, run: RunId) -> bool {
        match self {
            Self::Named(named) => run == named,
            Self::Moment(unix_ms) => run.began_ms <= unix_ms,
            Self::Second(unix_s) => run.began_ms / 1000 <= unix_s,
        }
    }

    /// Whether a run may have writes from after the time, because it began in the same second.
    pub(super) fn is_imprecise_for(self, run: RunId) -> bool {
        matches!(self, Self::Second(unix_s) if run.began_ms / 1000 == unix_s)
    }

    fn admits_cut(self, run: RunId, cut_ms: u64) -> bool {
        match self {
            Self::Named(_) => true,
            Self::Moment(unix_ms) => cut_ms <= unix_ms,
            Self::Second(_) if self.is_imprecise_for(run) => cut_ms <= run.began_ms + 1000,
            Self::Second(unix_s) => cut_ms / 1000 <= unix_s,
        }
    }

    /// Leaves out the newest runs that began early enough, but whose keys are of a later moment. A wrong FLUSHALL during a
    /// run makes such a one.
    pub(super) fn drop_runs_with_later_cuts(
        self,
        catalog: &Catalog<'_>,
        runs: &mut Vec<RunId>,
    ) -> Result<(), TransferError> {
        while let Some(at) = runs.iter().rposition(|run| self.admits(*run)) {
            let run = runs[at];
            let cut_ms = match catalog.summary(run) {
                // The caller reports it.
                Err(BackupError::Damaged(..)) => None,
                summary => summary?.cut_ms,
            };
            if cut_ms.is_none_or(|cut_ms| self.admits_cut(run, cut_ms)) {
                break;
            }
            if at == 0 {
                let text =
                    format!("the oldest run {run} has the keys of a later moment: name it with --at to restore it");
                return Err(TransferError::Failed(text));
            }
            eprintln!("annulus: the run {run} is passed over, because it has the keys of a later moment");
            runs.remove(at);
        }
        Ok(())
    }
}

/// Checks a run that was not chosen precisely. It refuses an empty one if an older one has keys, as after a FLUSHALL or the
/// loss of a cache, and warns if an older one has ten times as many.
pub(super) fn require_unambiguous(
    catalog: &Catalog<'_>,
    runs: &[RunId],
    newest: &Manifest,
) -> Result<(), TransferError> {
    const RUNS_MAX: usize = 200;
    // Of each chain of deltas, only the last one is checked.
    let is_inside_chain = |pair: &&[RunId]| pair.iter().all(|run| catalog.is_delta(*run));
    let checked = runs.windows(2).rev().filter(|pair| !is_inside_chain(pair)).map(|pair| &pair[0]);
    for run in checked.filter(|run| **run < newest.run).take(RUNS_MAX) {
        let keys = match catalog.summary(*run) {
            Err(BackupError::Damaged(..)) if newest.keys() > 0 => continue,
            Err(error @ BackupError::Damaged(..)) => {
                return Err(TransferError::Failed(format!(
                    "the newest run is empty, and {error}: choose one with --at"
                )));
            }
            older => older?.keys,
        };
        if keys > 10 * newest.keys() {
            let text = format!(
                "the newest run has {}, but the run {run} has {keys} keys: choose one with --at and its name",
                newest.keys()
            );
            if newest.keys() == 0 {
                return Err(TransferError::Failed(text));
            }
            eprintln!("annulus: {text}");
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_without_a_fraction_includes_the_rest_of_its_second() {
        let run = RunId { began_ms: 60_200, random: 0 };
        let chooses = |time: &str, cut_ms| {
            let choice = RunChoice::parse(&format!("1970-01-01T00:{time}Z")).unwrap();
            choice.admits(run) && choice.admits_cut(run, cut_ms)
        };
        assert!(chooses("01:00", 60_230) && chooses("01:00", 61_100) && chooses("01:00.230", 60_230));
        assert!(!chooses("01:00.0", 60_230) && !chooses("01:00.229", 60_230) && !chooses("00:59", 60_230));
        assert!(!chooses("01:00", 61_300) && chooses("01:01", 61_300) && !chooses("01:01", 62_000));
    }
}
