//! Memory-mapped files: the tool's only unsafe code.
//!
//! Invariant: mappings are read-only, and cover only bytes that the node never truncates.

use std::fs::File;
use std::io;
use std::ops::Deref;

use memmap2::{Mmap, MmapOptions};

/// The first bytes of a file.
#[derive(Debug)]
pub(crate) struct Map(Option<Mmap>);

impl Map {
    /// Maps the first `length` bytes, which must exist.
    #[allow(unsafe_code, reason = "mapping a file is unsafe, since others may change it; see below why they do not")]
    pub(crate) fn new(file: &File, length: u64) -> io::Result<Map> {
        if length == 0 {
            // `mmap` rejects a length of zero.
            return Ok(Map(None));
        }
        let length = usize::try_from(length).map_err(io::Error::other)?;
        // SAFETY: the mapping is read-only. Only partition files are mapped, up to the end of their last trailer: a
        // node appends and truncates only beyond that point, and a removed file stays intact while it is mapped. Every
        // bit pattern is a valid byte. If another program modifies or truncates a copy meanwhile, the tool reports
        // damage or dies of a bus error; nothing is written on the strength of what it reads.
        let map = unsafe { MmapOptions::new().len(length).map(file)? };
        Ok(Map(Some(map)))
    }
}

impl Deref for Map {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}
