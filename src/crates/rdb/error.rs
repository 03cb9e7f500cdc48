//! The errors of files and of payloads.

use crate::Unsupported;

/// The reason why a file cannot be read. `Display` names the byte offset, the fault, and the remedy if one is known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("at byte {offset}: {fault}")]
pub struct ReadError {
    pub(crate) offset: u64,
    pub(crate) fault: Fault,
}

/// The reason why a DUMP payload gives no value. The first two display Redis' texts, without `ERR`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    /// The footer is missing, names an unknown version, or has a wrong checksum.
    #[error("DUMP payload version or checksum are wrong")]
    VersionOrChecksum,
    /// The footer is right, but the bytes before it are not exactly one valid value.
    #[error("Bad data format")]
    BadData,
    /// The payload holds a value that the decoder reads past.
    #[error("{0} are not supported")]
    Unsupported(Unsupported),
}

/// A [`ReadError`] without its offset.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("the input cannot be read: {0}")]
    Io(Box<str>),
    #[error("the input is empty; check the path, and that the snapshot has been saved")]
    Empty,
    #[error("the input is compressed with gzip; decompress it first")]
    Gzip,
    #[error("the input is an AOF or other commands in RESP, not an RDB file; load it into a server and run SAVE")]
    Resp,
    #[error("the input is not an RDB file: it begins neither with REDIS nor with VALKEY and a version")]
    NotRdb,
    #[error("unknown RDB version {0}; this program reads REDIS0001 to REDIS0014 and VALKEY080")]
    UnknownVersion(Box<str>),
    #[error("unknown type or opcode {0}; the file is damaged, or comes from a server with a format of its own")]
    UnknownType(u8),
    #[error("{0} in the format of a release candidate cannot be read past; save the file with a released server")]
    PreRelease(Unsupported),
    #[error("the file is cut short before its end marker and checksum; copy or save it again")]
    Cut,
    #[error("wrong checksum {stored:016x}, the contents give {computed:016x}; copy or save the file again")]
    Checksum { stored: u64, computed: u64 },
    #[error(
        "bytes follow the end of the RDB data; if this is an AOF with an RDB preamble, load it into a server and run \
         SAVE"
    )]
    TrailingBytes { read: u64 },
    #[error("the file is damaged: {0}; copy or save it again")]
    Damaged(&'static str),
}

impl From<std::io::Error> for Fault {
    #[cold]
    fn from(error: std::io::Error) -> Self {
        Self::Io(error.to_string().into())
    }
}
