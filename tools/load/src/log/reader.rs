//! Reads an interval log of this program, a second at a time.
//!
//! Invariant: a log that is damaged or incomplete is an error that names the file and the line. Memory does not depend
//! on the length of the log.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::read::ZlibDecoder;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogHistogram, IntervalLogIterator, LogEntry};

use super::{HICCUP_TAG, LEGEND};
use crate::clock::nanos;
use crate::interval::{Interval, add};
use crate::tally::has_our_bounds;

/// Limit on a line, and on its histogram once that is inflated. The fullest histogram takes less than a third of it.
const BYTES_MAX: u64 = 1 << 20;
/// The last second of the year 9999.
const UNIX_S_MAX: u64 = 253_402_300_799;
/// No second has more samples or errors. The limit keeps sums from overflowing.
const COUNT_MAX: u64 = 1 << 40;
/// The bytes before the zlib stream of a compressed histogram, and before the counts of an inflated one.
const OUTER_HEADER_BYTES: usize = 8;
const INNER_HEADER_BYTES: usize = 40;

/// Why a log was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The file is missing or unreadable.
    #[error("{} cannot be read: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    /// A line is wrong or missing.
    #[error("{}:{line}: {why}", path.display())]
    Bad { path: PathBuf, line: u64, why: String },
}

/// An open log.
pub(crate) struct Reader {
    /// The file as the user named it.
    pub path: PathBuf,
    /// The runs that it holds, each with the number of its line.
    pub runs: Vec<(String, u64)>,
    /// Its warnings. They are complete once the last second has been taken.
    pub warnings: Vec<String>,
    input: BufReader<File>,
    line: u64,
    base_s: u64,
    histograms: u64,
    /// The Unix time of the next second, and its first line.
    next: Option<(u64, Interval)>,
}

impl Reader {
    /// Opens a log, and reads it up to the beginning of its first second.
    pub(crate) fn open(path: &Path) -> Result<Self, ReadError> {
        let file = File::open(path).map_err(|error| ReadError::Unreadable { path: path.into(), error })?;
        let mut reader = Self {
            path: path.into(),
            runs: Vec::new(),
            warnings: Vec::new(),
            input: BufReader::new(file),
            line: 0,
            base_s: 0,
            histograms: 0,
            next: None,
        };
        reader.read_header()?;
        reader.read_rest_of_second(None)?;
        Ok(reader)
    }

    /// The Unix time of the next second, unless the log has ended.
    pub(crate) fn next_unix_s(&self) -> Option<u64> {
        self.next.as_ref().map(|(unix_s, _)| *unix_s)
    }

    /// Takes the next second, if it is the one at this time.
    pub(crate) fn take(&mut self, unix_s: u64) -> Result<Option<Interval>, ReadError> {
        let Some(mut second) = self.next.take_if(|(next_s, _)| *next_s == unix_s) else { return Ok(None) };
        self.read_rest_of_second(Some(&mut second))?;
        Ok(Some(second.1))
    }

    fn read_header(&mut self) -> Result<(), ReadError> {
        const FOREIGN: &str = "this is no log of `annulus-load run --hdr-log`";
        let mut base = None;
        loop {
            let Some(line) = self.read_line()? else {
                return Err(self.bad("the file ends before its header is complete"));
            };
            if line == LEGEND {
                break;
            } else if !line.starts_with('#') {
                return Err(self.bad(format!("{FOREIGN}, as its header has a line that is no comment")));
            } else if let Some(id) = note(&line, "Run") {
                self.runs.push((id.to_owned(), self.line));
            } else if let Some(Ok(LogEntry::BaseTime(time))) =
                IntervalLogIterator::new(format!("{line}\n").as_bytes()).next()
            {
                base = Some(self.whole_seconds(time)?);
            }
        }
        if self.runs.is_empty() {
            return Err(self.bad(format!("{FOREIGN}, as its header names no run; other tools log in other units")));
        }
        self.base_s = base.ok_or_else(|| self.bad("the header has no BaseTime"))?;
        Ok(())
    }

    /// Adds lines to `second`, until the next second begins or the log ends.
    fn read_rest_of_second(&mut self, mut second: Option<&mut (u64, Interval)>) -> Result<(), ReadError> {
        const STRAY: &str = "this line belongs to no second, as the untagged line before it is missing";
        loop {
            let Some(line) = self.read_line()? else {
                return Err(self.bad(format!(
                    "the log is truncated after this line, or its run has not ended; to merge it anyway, append the \
                     line `#[End: {} histograms]`",
                    self.histograms
                )));
            };
            if let Some(count) = note(&line, "End") {
                return self.read_end(count);
            } else if let Some(warning) = note(&line, "Warning") {
                self.warnings.push(warning.to_owned());
            } else if let Some(count) = note(&line, "Errors") {
                let Some((_, interval)) = &mut second else { return Err(self.bad(STRAY)) };
                let count = count.parse::<u64>().ok().filter(|count| *count <= COUNT_MAX);
                interval.errors += count.ok_or_else(|| self.bad("the number of errors is damaged"))?;
            } else if line.starts_with("#[") {
                return Err(self.bad("this line is damaged, or the header of another log"));
            } else if !line.starts_with('#') {
                let line = line + "\n";
                let Some(Ok(LogEntry::Interval(entry))) = IntervalLogIterator::new(line.as_bytes()).next() else {
                    return Err(self.bad("this line is neither an interval nor a comment"));
                };
                let (unix_s, histogram) = self.decode_entry(&entry)?;
                let Some(tag) = entry.tag() else {
                    if second.is_some_and(|(current_s, _)| *current_s >= unix_s) {
                        return Err(self.bad("this second is repeated or out of order"));
                    }
                    self.next = Some((
                        unix_s,
                        Interval { length_ns: nanos(entry.duration()), all: histogram, ..Interval::new() },
                    ));
                    return Ok(());
                };
                match &mut second {
                    Some((current_s, interval)) if *current_s == unix_s && tag.as_str() == HICCUP_TAG => {
                        add(&mut interval.hiccups, &histogram)
                    }
                    Some((current_s, interval)) if *current_s == unix_s => interval.add_operation(&tag, histogram),
                    _ => return Err(self.bad(STRAY)),
                }
            }
        }
    }

    /// Checks an interval's line, and returns its Unix time and its histogram.
    fn decode_entry(&mut self, entry: &IntervalLogHistogram<'_>) -> Result<(u64, Histogram<u64>), ReadError> {
        let unix_s = self.base_s + self.whole_seconds(entry.start_timestamp())?;
        if entry.duration() > Duration::from_secs(1) {
            return Err(self.bad("this interval is longer than a second"));
        }
        let histogram =
            decode(entry.encoded_histogram()).ok_or_else(|| self.bad("the histogram is damaged or truncated"))?;
        if !has_our_bounds(&histogram) {
            return Err(self.bad("the histogram has another range or precision than those of annulus-load"));
        }
        self.histograms += 1;
        Ok((unix_s, histogram))
    }

    fn read_end(&mut self, count: &str) -> Result<(), ReadError> {
        if count != format!("{} histograms", self.histograms) {
            return Err(
                self.bad(format!("the log has {} histograms, but this line gives another number", self.histograms))
            );
        }
        if self.histograms == 0 {
            return Err(self.bad("the log has no intervals"));
        }
        match self.read_line()? {
            Some(_) => Err(self.bad("this line follows the end of the log; give each log as a file of its own")),
            None => Ok(()),
        }
    }

    /// The next line that is not blank, without its line end or a byte-order mark.
    fn read_line(&mut self) -> Result<Option<String>, ReadError> {
        loop {
            let mut bytes = Vec::new();
            let read = self.input.by_ref().take(BYTES_MAX).read_until(b'\n', &mut bytes);
            if read.map_err(|error| ReadError::Unreadable { path: self.path.clone(), error })? == 0 {
                return Ok(None);
            }
            self.line += 1;
            if bytes.len() as u64 == BYTES_MAX {
                return Err(self.bad("this line is too long for an interval log"));
            }
            let text = str::from_utf8(&bytes).map_err(|_| self.bad("this line is not UTF-8 text"))?;
            let text = text.trim_start_matches('\u{feff}').trim();
            if !text.is_empty() {
                return Ok(Some(text.to_owned()));
            }
        }
    }

    fn whole_seconds(&self, time: Duration) -> Result<u64, ReadError> {
        if time.subsec_nanos() != 0 || time.as_secs() > UNIX_S_MAX {
            return Err(self.bad("this time is no whole second of the wall clock, as those of annulus-load are"));
        }
        Ok(time.as_secs())
    }

    fn bad(&self, why: impl Into<String>) -> ReadError {
        ReadError::Bad { path: self.path.clone(), line: self.line.max(1), why: why.into() }
    }
}

/// The text of a comment `#[name: text]`.
fn note<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.strip_prefix("#[")?.strip_prefix(name)?.strip_prefix(": ")?.strip_suffix(']')
}

/// Decodes a histogram. The library could inflate it too, but it stops before the checksum and trusts the length.
fn decode(encoded: &str) -> Option<Histogram<u64>> {
    let compressed = STANDARD.decode(encoded).ok()?;
    let mut bytes = Vec::new();
    ZlibDecoder::new(compressed.get(OUTER_HEADER_BYTES..)?).take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let counts_bytes = u32::from_be_bytes(*bytes.get(4..)?.first_chunk()?);
    if bytes.len() != INNER_HEADER_BYTES + counts_bytes as usize {
        return None;
    }
    let histogram: Histogram<u64> = Deserializer::new().deserialize(&mut bytes.as_slice()).ok()?;
    (histogram.len() <= COUNT_MAX).then_some(histogram)
}
