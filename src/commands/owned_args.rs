//! Owned arguments, for commands that outlive their input buffer.

use smallvec::SmallVec;

use super::Args;

/// Arguments in one buffer.
#[derive(Debug, Clone, Default)]
pub struct OwnedArgs {
    bytes: Vec<u8>,
    ends: SmallVec<[usize; 4]>,
}

impl OwnedArgs {
    /// Copies the arguments.
    #[inline(always)]
    pub fn of(args: Args<'_>) -> Self {
        let mut bytes = Vec::with_capacity(args.iter().map(|argument| argument.len()).sum());
        let mut ends = SmallVec::with_capacity(args.len());
        for argument in args {
            bytes.extend_from_slice(argument);
            ends.push(bytes.len());
        }
        Self { bytes, ends }
    }

    /// Adds arguments at the end.
    pub fn extend(&mut self, args: Args<'_>) {
        self.bytes.reserve(args.iter().map(|argument| argument.len()).sum());
        self.ends.reserve(args.len());
        for argument in args {
            self.bytes.extend_from_slice(argument);
            self.ends.push(self.bytes.len());
        }
    }

    /// The number of arguments.
    pub(crate) fn count(&self) -> usize {
        self.ends.len()
    }

    /// Bytes of all arguments.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> &[u8] {
        &self.bytes[index.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[index]]
    }

    /// The arguments.
    #[inline]
    pub fn arguments(&self) -> SmallVec<[&[u8]; 4]> {
        let mut arguments = SmallVec::with_capacity(self.ends.len());
        let mut start = 0;
        for &end in &self.ends {
            arguments.push(&self.bytes[start..end]);
            start = end;
        }
        arguments
    }
}
