//! Redis' string encoding of a HyperLogLog sketch.
//!
//! ```text
//! header  "HYLL", the encoding, 3 unused bytes, the cached cardinality (8 bytes little-endian; top bit: stale)
//! dense   6 bits per register, lowest bit first
//! sparse  run-length encoding:  00llllll           l + 1 registers are 0
//!                               01llllll llllllll  the same for long runs
//!                               1rrrrrll           l + 1 registers have rank r + 1
//! ```
//!
//! Redis edits a sparse sketch in place. This module encodes it anew, so runs may be split differently.

use super::estimate::{REGISTERS, Register};
use crate::commands::call::Stop;
use crate::commands::draft::Computed;

const NOT_A_SKETCH: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: &str = "INVALIDOBJ Corrupted HLL object detected";

const HEADER_BYTES: usize = 16;
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The flag in the header's last byte that invalidates the cached cardinality.
const STALE: u8 = 0x80;
const DENSE_BODY_BYTES: usize = REGISTERS * 6 / 8;
/// Redis' default for `hll-sparse-max-bytes`, which includes the header.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_RANK_MAX: u8 = 32;

/// A sketch with a valid header. A dense body has the right length; a sparse body is checked when it is read.
#[derive(Clone, Copy)]
pub(super) struct Sketch<'a> {
    header: &'a [u8; HEADER_BYTES],
    body: &'a [u8],
}

impl<'a> Sketch<'a> {
    pub(super) const EMPTY: Self = Self { header: b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0", body: &[0x7F, 0xFF] };

    pub(super) fn parse(string: &'a [u8]) -> Result<Self, Stop> {
        let (header, body) = string.split_first_chunk::<HEADER_BYTES>().ok_or(NOT_A_SKETCH)?;
        match header {
            [b'H', b'Y', b'L', b'L', SPARSE, ..] => Ok(Self { header, body }),
            [b'H', b'Y', b'L', b'L', DENSE, ..] if body.len() == DENSE_BODY_BYTES => Ok(Self { header, body }),
            _ => Err(NOT_A_SKETCH.into()),
        }
    }

    pub(super) fn is_dense(self) -> bool {
        self.header[ENCODING_AT] == DENSE
    }

    pub(super) fn cached_cardinality(self) -> Option<u64> {
        let cache = self.header.last_chunk::<8>().filter(|cache| cache[7] & STALE == 0)?;
        Some(u64::from_le_bytes(*cache))
    }

    /// Visits at least the registers that are not 0, in the order of their indexes.
    pub(super) fn for_each_register(self, mut visit: impl FnMut(Register)) -> Result<(), Stop> {
        if self.is_dense() {
            (0..REGISTERS).for_each(|index| visit(Register { index, rank: dense_rank(self.body, index) }));
            return Ok(());
        }
        let (mut bytes, mut start) = (self.body.iter().map(|byte| usize::from(*byte)), 0);
        while let Some(opcode) = bytes.next() {
            let (rank, length) = match opcode >> 6 {
                0 => (0, opcode + 1),
                1 => (0, ((opcode & 0x3F) << 8 | bytes.next().ok_or(CORRUPT)?) + 1),
                _ => ((opcode >> 2 & 0x1F) as u8 + 1, (opcode & 3) + 1),
            };
            if start + length > REGISTERS {
                return Err(CORRUPT.into());
            }
            if rank > 0 {
                (start..start + length).for_each(|index| visit(Register { index, rank }));
            }
            start += length;
        }
        if start == REGISTERS { Ok(()) } else { Err(CORRUPT.into()) }
    }

    /// The sketch with its registers raised to at least these ranks; `None` if no register changes.
    pub(super) fn raised(self, additions: impl Iterator<Item = Register>) -> Result<Option<Computed>, Stop> {
        if self.is_dense() {
            let mut higher = additions.filter(|new| new.rank > dense_rank(self.body, new.index)).peekable();
            return Ok(higher.peek().is_some().then(|| {
                let mut sketch = self.stale_header(DENSE, DENSE_BODY_BYTES);
                sketch.extend_from_slice(self.body);
                higher.for_each(|register| raise_dense(&mut sketch[HEADER_BYTES..], register));
                sketch
            }));
        }
        let (mut registers, mut has_changed) = (Vec::with_capacity(self.body.len().min(REGISTERS)), false);
        self.for_each_register(|register| registers.push(register))?;
        for new in additions {
            match registers.binary_search_by_key(&new.index, |register| register.index) {
                Ok(at) if registers[at].rank >= new.rank => continue,
                Ok(at) => registers[at] = new,
                Err(at) => registers.insert(at, new),
            }
            has_changed = true;
        }
        Ok(has_changed.then(|| self.with_sparse(&registers)))
    }

    /// A sketch with this header and these registers, which are sorted and not 0. It is dense if they do not fit.
    pub(super) fn with_sparse(self, registers: &[Register]) -> Computed {
        let (mut sketch, mut end) = (self.stale_header(SPARSE, self.body.len()), 0);
        let runs = registers.chunk_by(|left, right| left.index + 1 == right.index && left.rank == right.rank);
        for run in runs.flat_map(|run| run.chunks(4)) {
            let Register { index, rank } = run[0];
            if rank > SPARSE_RANK_MAX {
                return self.with_dense(registers);
            }
            push_zeros(&mut sketch, index - end);
            sketch.push(0x80 | (rank - 1) << 2 | (run.len() - 1) as u8);
            end = index + run.len();
        }
        push_zeros(&mut sketch, REGISTERS - end);
        if sketch.len() > SPARSE_BYTES_MAX { self.with_dense(registers) } else { sketch }
    }

    /// A dense sketch with this header and these registers.
    pub(super) fn with_dense(self, registers: &[Register]) -> Computed {
        let mut sketch = self.stale_header(DENSE, DENSE_BODY_BYTES);
        sketch.resize(HEADER_BYTES + DENSE_BODY_BYTES, 0);
        registers.iter().for_each(|register| raise_dense(&mut sketch[HEADER_BYTES..], *register));
        sketch
    }

    fn stale_header(self, encoding: u8, body_capacity: usize) -> Computed {
        let mut sketch = Computed::with_capacity(HEADER_BYTES + body_capacity);
        sketch.extend_from_slice(self.header);
        sketch[ENCODING_AT] = encoding;
        sketch[HEADER_BYTES - 1] |= STALE;
        sketch
    }
}

fn push_zeros(sketch: &mut Computed, count: usize) {
    match count {
        0 => {}
        1..=64 => sketch.push((count - 1) as u8),
        _ => sketch.extend_from_slice(&(0x4000 | (count - 1) as u16).to_be_bytes()),
    }
}

/// Three bytes hold four registers.
fn dense_rank(body: &[u8], index: usize) -> u8 {
    let group = &body[index / 4 * 3..][..3];
    (u32::from_le_bytes([group[0], group[1], group[2], 0]) >> (index % 4 * 6)) as u8 & 0x3F
}

fn raise_dense(body: &mut [u8], Register { index, rank }: Register) {
    let old = dense_rank(body, index);
    let flipped = (u32::from(old ^ old.max(rank)) << (index % 4 * 6)).to_le_bytes();
    body[index / 4 * 3..][..3].iter_mut().zip(flipped).for_each(|(byte, flipped)| *byte ^= flipped);
}
