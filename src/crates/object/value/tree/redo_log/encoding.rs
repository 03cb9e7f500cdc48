//! The section of a root that holds its redo log. Every version with pages reads a short log, so a root has that form
//! whenever it can.
//!
//! ```text
//! short log   (page number │ count │ (version │ change)…)…
//! long log    bounds │ number of the next segment │ count │ runs │ held… │ commits of the tail
//! bounds      the lowest number of all segments │ of those that are not retired │ of the sealed ones      0 if there is none
//! run         first number │ count                  all segments, the retired ones too
//! held        bytes │ commits                       each segment from the first sealed one on; a stored one has the byte 0
//! segment     a page of height 255, whose version is that of its last commit, with commits in the place of a node
//! ```
//!
//! Numbers are LEB128. `patch` has commits and changes.

use annulus_base::bytes::{Reader, put_bytes, put_varint};

use super::{BLOCK, RedoLog, Segment};
use crate::DecodeError;
use crate::value::Section;
use crate::value::tree::patch::{Change, Commit, CommitWriter, Patch};
use crate::value::tree::root::{put_version, read_version};
use crate::value::tree::{FIRST_PAGE, PageId};

/// Stands for the commits of a stored segment. No commit is so short.
const STORED: &[u8] = &[0];

/// The lowest numbers of all segments, of those that are not retired, and of the sealed ones. Checkpoints raise them
/// without a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::value::tree) struct LogBounds([u64; 3]);

impl LogBounds {
    const NONE: u64 = u64::MAX;

    /// Those of a root's sections.
    pub(in crate::value::tree) fn of_sections(sections: &[u8]) -> Result<Self, DecodeError> {
        Section::LongRedoLog.find_in(sections).map_or(Ok(Self([Self::NONE; 3])), |mut section| Self::read(&mut section))
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let bounds = [reader.varint::<u64>()?, reader.varint::<u64>()?, reader.varint::<u64>()?];
        Ok(Self(bounds.map(|bound| if bound == 0 { Self::NONE } else { bound })))
    }

    /// Whether it knows of every checkpoint that the other one does.
    pub(in crate::value::tree) fn includes(self, other: Self) -> bool {
        self.0.into_iter().zip(other.0).all(|(own, other)| own >= other)
    }
}

impl RedoLog {
    pub(in crate::value::tree) fn bounds(&self) -> LogBounds {
        let first = self.segments.front().map(|first| first.number);
        let bounds = [self.retired.front().copied().or(first), first, self.sealed().last().map(|(number, _)| number)];
        LogBounds(bounds.map(|bound| bound.unwrap_or(LogBounds::NONE)))
    }

    /// Appends its section to a root.
    pub(in crate::value::tree) fn encode(&self, root: &mut Vec<u8>) {
        match self.is_long() {
            true => Section::LongRedoLog.append(root, |out| self.encode_long(out)),
            false => Section::RedoLog.append(root, |out| self.encode_short(out)),
        }
    }

    /// Finds the log among a root's sections.
    pub(in crate::value::tree) fn decode(sections: &[u8], next_page: u64) -> Result<Self, DecodeError> {
        match (Section::RedoLog.find_in(sections), Section::LongRedoLog.find_in(sections)) {
            (Some(mut short), None) => Self::decode_short(&mut short),
            (None, Some(mut long)) => Self::decode_long(&mut long, next_page),
            (None, None) => Err(DecodeError::Truncated),
            (Some(_), Some(_)) => Err(DecodeError::Field),
        }
    }

    fn encode_short(&self, out: &mut Vec<u8>) {
        let mut patches: Vec<_> = self.patches().collect();
        patches.sort_by_key(|patch| patch.id.number);
        for page in patches.chunk_by(|one, next| one.id.number == next.id.number) {
            // A freed page needs no earlier patch.
            let page = &page[page.iter().position(|patch| patch.change == Change::Freed).unwrap_or(0)..];
            put_varint(out, page[0].id.number);
            put_varint(out, page.len() as u64);
            for patch in page {
                put_version(out, patch.id.version);
                patch.write_change(out);
            }
        }
    }

    fn decode_short(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut log = Self { tail: Vec::with_capacity(2 * reader.rest().len()), ..Self::default() };
        let mut patches = Vec::new();
        while !reader.rest().is_empty() {
            let number = Some(reader.varint::<u64>()?).filter(|it| *it >= FIRST_PAGE).ok_or(DecodeError::Field)?;
            for _ in 0..reader.varint::<u64>()? {
                let version = read_version(reader)?;
                patches.push(Patch::read_change(reader, PageId { number, version })?);
            }
        }
        patches.sort_by_key(|patch| patch.id.version);
        for commit in patches.chunk_by(|one, next| one.id.version == next.id.version) {
            let mut writer = CommitWriter::new(&mut log.tail, &mut log.tail_root_bytes, commit[0].id.version);
            commit.iter().for_each(|patch| writer.copy(patch));
        }
        Ok(log)
    }

    fn encode_long(&self, out: &mut Vec<u8>) {
        for bound in self.bounds().0 {
            put_varint(out, if bound == LogBounds::NONE { 0 } else { bound });
        }
        put_varint(out, self.next_number);
        let numbers: Vec<_> = self.retired().chain(self.segments.iter().map(|segment| segment.number)).collect();
        let runs = || numbers.chunk_by(|one, next| one + 1 == *next && !next.is_multiple_of(BLOCK));
        put_varint(out, runs().count() as u64);
        for run in runs() {
            put_varint(out, run[0]);
            put_varint(out, run.len() as u64);
        }
        for position in self.first_sealed()..self.segments.len() {
            put_bytes(out, if self.segments[position].is_sealed { self.chunk(position) } else { STORED });
        }
        out.extend_from_slice(&self.tail);
    }

    fn decode_long(reader: &mut Reader<'_>, next_page: u64) -> Result<Self, DecodeError> {
        let bounds @ LogBounds([_, retired_below, stored_below]) = LogBounds::read(reader)?;
        let mut log = Self { next_number: reader.varint::<u64>()?, ..Self::default() };
        let mut end = FIRST_PAGE;
        for _ in 0..reader.varint::<u64>()? {
            let (first, count) = (reader.varint::<u64>()?, reader.varint::<u64>()?);
            if !(end..next_page).contains(&first) || count > BLOCK.min(next_page - first) {
                return Err(DecodeError::Field);
            }
            end = first + count;
            log.retired.extend(first..end.min(retired_below));
            log.segments.extend((first.max(retired_below)..end).map(|number| Segment {
                number,
                commits: None,
                is_sealed: false,
            }));
        }
        log.unloaded = log.segments.len();
        for position in log.segments.partition_point(|segment| segment.number < stored_below)..log.segments.len() {
            let commits = reader.bytes()?;
            if commits.is_empty() {
                return Err(DecodeError::Field);
            }
            if commits != STORED {
                log.load(position, commits)?;
                log.segments[position].is_sealed = true;
                log.sealed_bytes += commits.len();
            }
        }
        log.tail_root_bytes = Commit::check_all(reader.rest())?;
        log.tail = reader.take_rest().to_vec();
        let has_next = log.next_number == 0 || (end..next_page).contains(&log.next_number);
        if has_next && log.bounds() == bounds { Ok(log) } else { Err(DecodeError::Field) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are stored data, and must keep their meaning.
    #[test]
    fn a_stored_segment_may_follow_a_sealed_one() {
        let commit_that_frees_page_9 = |count: u8| [count, 7, 0, 0, 0, 3, 0, 0, 0, 9, 0, 0];
        let (bounds_and_runs, stored) = ([10, 10, 11, 14, 1, 10, 4], [1, 0]);
        let [first, third] = [1, 3].map(|count| [&[12][..], &commit_that_frees_page_9(count)].concat());
        let section = [&bounds_and_runs[..], &first, &stored, &third].concat();
        let log = RedoLog::decode_long(&mut Reader::new(&section), 64).unwrap();
        assert!(log.sealed().map(|(number, _)| number).eq([13, 11]));
        assert_eq!(log.missing(), [10, 12].map(PageId::of_segment));
        let mut encoded = Vec::new();
        log.encode_long(&mut encoded);
        assert_eq!(encoded, section);
    }
}
