//! The percentiles that reports show, and how many samples each needs.
//!
//! Invariant: a percentile is shown only if at least one sample ranks above it. With fewer samples it would be the
//! maximum under another name.

use serde::{Deserialize, Serialize};

/// A percentile. It is stored under the name of its field in a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Percentile {
    P50,
    P90,
    P99,
    P999,
    P9999,
}

impl Percentile {
    /// Those of a whole run.
    pub(crate) const OF_RUN: [Self; 5] = [Self::P50, Self::P90, Self::P99, Self::P999, Self::P9999];
    /// Those of one second, or of one step of a search.
    pub(crate) const OF_PART: [Self; 3] = [Self::P50, Self::P99, Self::P999];

    /// The least number of samples that it needs.
    pub(crate) fn samples_min(self) -> u64 {
        match self {
            Self::P50 => 2,
            Self::P90 => 10,
            Self::P99 => 100,
            Self::P999 => 1_000,
            Self::P9999 => 10_000,
        }
    }

    /// Returns its value `us`, unless there were too few samples.
    pub(crate) fn shown(self, us: f64, samples: u64) -> Option<f64> {
        (samples >= self.samples_min()).then_some(us)
    }

    /// The percentiles among these that need more samples.
    pub(crate) fn lacking(among: &[Self], samples: u64) -> Vec<Self> {
        among.iter().copied().filter(|percentile| samples < percentile.samples_min()).collect()
    }
}
