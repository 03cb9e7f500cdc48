//! A script as a node stores it: the source, its SHA-1 and the flags of its `#!lua` line.

use crate::FunctionInfo;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// The SHA-1 of a source. Clients name scripts by it.
pub type Sha = [u8; 20];

/// The time limit cannot interrupt the compiler, so its input is limited.
pub(crate) const SOURCE_BYTES_MAX: usize = 128 << 10;

const NO_WRITES: &str = "no-writes";
/// The flags of scripts and functions. Stored libraries depend on their order.
pub(crate) const FLAGS: [&str; 5] = [NO_WRITES, "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The SHA-1 of `source`.
pub fn sha(source: &[u8]) -> Sha {
    sha1_smol::Sha1::from(source).digest().bytes()
}

/// Hexadecimal digits in lower case.
pub fn sha_to_hex(sha: &Sha) -> [u8; 40] {
    std::array::from_fn(|at| {
        let digit = if at % 2 == 0 { sha[at / 2] >> 4 } else { sha[at / 2] & 15 };
        b"0123456789abcdef"[usize::from(digit)]
    })
}

/// Reads exactly 40 hexadecimal digits in any case.
pub fn sha_from_hex(hex: &[u8]) -> Option<Sha> {
    let hex: &[u8; 40] = hex.try_into().ok()?;
    let mut sha = Sha::default();
    for (at, digit) in hex.iter().enumerate() {
        sha[at / 2] = sha[at / 2] << 4 | char::from(*digit).to_digit(16)? as u8;
    }
    Some(sha)
}

/// What the host has learnt from a script's runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Footprint {
    /// No run has shown it yet.
    Unknown,
    /// No run has needed more than its one declared key.
    OneKey,
    /// A run has needed more.
    SeveralKeys,
}

/// A script that all cores can share. Each core compiles the script for itself. A function is a script with the source
/// and the SHA-1 of its library.
#[derive(Debug)]
pub struct Script {
    sha: Sha,
    /// It ends with the source.
    text: Arc<[u8]>,
    /// The position of the `#!lua` line in it.
    shebang: Range<usize>,
    function: Option<FunctionInfo>,
    may_write: bool,
    footprint: AtomicU8,
}

impl Script {
    /// Checks the size and the `#!lua` line, but not the Lua code. The error is the text of an error reply.
    pub fn new(source: &[u8]) -> Result<Self, String> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(format!("ERR The script is longer than {SOURCE_BYTES_MAX} bytes"));
        }
        let (shebang_bytes, may_write) = if source.starts_with(b"#!") {
            let end = source.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid script shebang")?;
            (end, allows_writes(&String::from_utf8_lossy(&source[..end]))?)
        } else {
            (0, true)
        };
        Ok(Self {
            sha: sha(source),
            text: source.into(),
            shebang: 0..shebang_bytes,
            function: None,
            may_write,
            footprint: AtomicU8::default(),
        })
    }

    pub(crate) fn of_function(function: FunctionInfo, sha: Sha, text: Arc<[u8]>, shebang: Range<usize>) -> Self {
        let may_write = function.flags().all(|flag| flag != NO_WRITES);
        Self { sha, text, shebang, function: Some(function), may_write, footprint: AtomicU8::default() }
    }

    /// The function that it runs; `None` for a script of EVAL.
    #[inline]
    pub fn function(&self) -> Option<&FunctionInfo> {
        self.function.as_ref()
    }

    /// The SHA-1 of the whole source.
    pub fn sha(&self) -> &Sha {
        &self.sha
    }

    /// The source as the client sent it.
    pub fn source(&self) -> &[u8] {
        &self.text[self.shebang.start..]
    }

    /// `false` if the script has the flag `no-writes`. The host enforces the flag.
    pub fn may_write(&self) -> bool {
        self.may_write
    }

    /// The widest footprint that was recorded.
    #[inline]
    pub fn footprint(&self) -> Footprint {
        [Footprint::Unknown, Footprint::OneKey, Footprint::SeveralKeys]
            [usize::from(self.footprint.load(Ordering::Relaxed))]
    }

    /// Records the footprint of a run.
    #[inline]
    pub fn widen_footprint(&self, footprint: Footprint) {
        if self.footprint.load(Ordering::Relaxed) < footprint as u8 {
            self.footprint.fetch_max(footprint as u8, Ordering::Relaxed);
        }
    }

    /// The Lua code. The line feed of the `#!lua` line is kept, so that errors name the right line.
    pub(crate) fn code(&self) -> &[u8] {
        &self.text[self.shebang.end..]
    }
}

fn allows_writes(shebang: &str) -> Result<bool, String> {
    let mut words = shebang.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut may_write = true;
    for word in words {
        let flags = word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
        for flag in flags.split_terminator(',') {
            match flag {
                NO_WRITES => may_write = false,
                _ if FLAGS.contains(&flag) => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok(may_write)
}
