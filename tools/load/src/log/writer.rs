//! Writes an interval log, a second at a time.
//!
//! Invariant: a failure to write does not end a measurement. The first one stops the log, and [`Writer::finish`]
//! returns it.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer, V2DeflateSerializer};

use super::{HICCUP_TAG, LEGEND};
use crate::clock::unix_time;
use crate::interval::Interval;
use crate::report::text::printable;

/// A log that could not be written.
#[derive(Debug, thiserror::Error)]
#[error("{} cannot be written: {error}", path.display())]
pub(crate) struct Unwritable {
    path: PathBuf,
    error: io::Error,
}

/// An open log.
pub(crate) struct Writer {
    path: PathBuf,
    file: File,
    serializer: V2DeflateSerializer,
    histograms: u64,
    failure: Option<io::Error>,
}

/// Makes the name by which a merge recognises a run, in whichever file it is.
pub(crate) fn new_run_id() -> String {
    format!("{:016x}", RandomState::new().hash_one((unix_time(), std::process::id())))
}

impl Writer {
    /// Creates the log of these runs.
    pub(crate) fn create(path: &Path, run_ids: &[String]) -> Result<Self, Unwritable> {
        let unwritable = |error| Unwritable { path: path.into(), error };
        let mut file = File::create(path).map_err(unwritable)?;
        let runs: String = run_ids.iter().map(|id| format!("#[Run: {id}]\n")).collect();
        let header = format!(
            "#[Histogram log format version 1.3]\n\
             #[Logged with annulus-load. Values are in nanoseconds, and Interval_Max is in milliseconds.]\n{runs}"
        );
        file.write_all(header.as_bytes()).map_err(unwritable)?;
        Ok(Self { path: path.into(), file, serializer: V2DeflateSerializer::new(), histograms: 0, failure: None })
    }

    /// Ends the header with the Unix time of the first second.
    pub(crate) fn begin(&mut self, unix_s: u64) {
        let time = format!("{unix_s}.000 (seconds since epoch)");
        self.write(&format!("#[StartTime: {time}]\n#[BaseTime: {time}]\n{LEGEND}\n"));
    }

    /// Appends the second with index `at`.
    pub(crate) fn append(&mut self, at: u64, interval: &Interval) {
        let length_ms = interval.length_ns / 1_000_000;
        let times = format!("{at}.000,{}.{:03}", length_ms / 1000, length_ms % 1000);
        let mut lines = self.line(&times, &interval.all);
        for (name, latencies) in &interval.operations {
            lines += &self.line(&format!("Tag={},{times}", tag(name)), latencies);
        }
        if !interval.hiccups.is_empty() {
            lines += &self.line(&format!("Tag={HICCUP_TAG},{times}"), &interval.hiccups);
        }
        if interval.errors > 0 {
            lines += &format!("#[Errors: {}]\n", interval.errors);
        }
        self.write(&lines);
    }

    /// Appends the warnings, and marks the log as complete.
    pub(crate) fn finish(mut self, warnings: &[String]) -> Result<(), Unwritable> {
        for warning in warnings {
            self.write(&format!("#[Warning: {}]\n", printable(warning)));
        }
        self.write(&format!("#[End: {} histograms]\n", self.histograms));
        self.failure.map_or(Ok(()), |error| Err(Unwritable { path: self.path, error }))
    }

    fn line(&mut self, head: &str, histogram: &Histogram<u64>) -> String {
        // A worker may share this CPU, and should not wait for the compression of a whole second's histograms.
        std::thread::yield_now();
        let mut bytes = Vec::new();
        self.serializer.serialize(histogram, &mut bytes).expect("the counts fit, and memory takes every byte");
        self.histograms += 1;
        format!("{head},{:.3},{}\n", histogram.max() as f64 / 1e6, STANDARD.encode(bytes))
    }

    fn write(&mut self, text: &str) {
        if self.failure.is_none() {
            self.failure = self.file.write_all(text.as_bytes()).err();
        }
    }
}

/// Replaces the characters of an operation's name that would end a tag.
fn tag(name: &str) -> String {
    name.replace(|letter: char| letter == ',' || letter.is_whitespace() || letter.is_control(), "_")
}
