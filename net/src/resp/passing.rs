//! Skipping of a command that exceeds the limits. The error is replied at once, and the command's bytes are discarded
//! as they arrive, so that the client can finish writing, read the error and continue. Most clients write before they
//! read, so they would never see the error if the connection were closed.
//!
//! Invariant: skipping ends exactly where the parser would have found the command's end.

use super::error::ProtocolError;
use super::number::{Line, number_line};

/// Maximum bytes skipped for one command; a client that announces more is disconnected.
const BYTES_MAX: usize = 1 << 30;
/// Maximum length of a header line: a type byte and a number.
const LINE_BYTES_MAX: usize = 32;

/// Progress of skipping a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Passed {
    /// This many bytes were skipped, and more will follow.
    Part(usize),
    /// This many bytes were skipped, which ends the command.
    Whole(usize),
}

/// The state of skipping one rejected command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Passing {
    /// Arguments whose length was not read yet; `None` before the first line.
    arguments: Option<usize>,
    /// Remaining bytes of the current argument, including its CR LF.
    rest: usize,
    /// Bytes announced so far.
    bytes: usize,
}

impl Passing {
    /// Starts at the first byte of a command that the parser has rejected, and also returns the error reply. `None` if
    /// the connection cannot continue after this error.
    pub fn begin(why: &ProtocolError) -> Option<(Self, String)> {
        let text = match why {
            ProtocolError::BulkTooBig { bytes, maximum }
                if usize::try_from(*bytes).is_ok_and(|bytes| bytes <= BYTES_MAX) =>
            {
                format!(
                    "ERR string exceeds maximum allowed size (proto-max-bulk-len): it has {bytes} bytes, {maximum} are allowed; nothing was done"
                )
            }
            ProtocolError::CommandTooBig { maximum, .. } => format!(
                "ERR the arguments exceed the maximum allowed size (client-query-buffer-limit): {maximum} bytes together; nothing was done"
            ),
            _ => return None,
        };
        Some((Self::of_no_room(), text))
    }

    /// Starts at the first byte of a command that there is no room to buffer.
    pub fn of_no_room() -> Self {
        Self { arguments: None, rest: 0, bytes: 0 }
    }

    /// Discards the part of the command that is at the start of `input`. Errors: the command is malformed, or too large
    /// to skip.
    pub fn pass(&mut self, input: &[u8]) -> Result<Passed, ProtocolError> {
        let mut at = 0;
        loop {
            let dropped = self.rest.min(input.len() - at);
            (self.rest, at) = (self.rest - dropped, at + dropped);
            match self.arguments {
                _ if self.rest > 0 => return Ok(Passed::Part(at)),
                Some(0) => return Ok(Passed::Whole(at)),
                _ => {}
            }
            let expected = if self.arguments.is_none() { b'*' } else { b'$' };
            match input.get(at) {
                Some(found) if *found == expected => {}
                Some(&found) => return Err(ProtocolError::ExpectedBulk { found }),
                None => return Ok(Passed::Part(at)),
            }
            let (number, next) = match number_line(input, at, 0, LINE_BYTES_MAX) {
                Line::Number { value, next } => (usize::try_from(value).map_err(|_| ProtocolError::InvalidBulk)?, next),
                Line::Incomplete { .. } => return Ok(Passed::Part(at)),
                Line::TooLong => return Err(ProtocolError::BulkLineTooBig),
                Line::Malformed => return Err(ProtocolError::InvalidBulk),
            };
            at = next;
            match &mut self.arguments {
                arguments @ None => *arguments = Some(number),
                Some(arguments) => {
                    self.bytes = self.bytes.saturating_add(number);
                    if self.bytes > BYTES_MAX {
                        return Err(ProtocolError::InvalidBulk);
                    }
                    (*arguments, self.rest) = (*arguments - 1, number + 2);
                }
            }
        }
    }
}
