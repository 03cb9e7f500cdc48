//! The payload of FUNCTION DUMP: for each library an opcode and its source, as in a file, then the footer of DUMP.

use std::io::{self, Write};

use crate::format::{CRC, opcode};
use crate::input::Input;
use crate::payload::check_footer;
use crate::{PayloadError, Unsupported, encode};

/// The first version with functions.
const VERSION: u16 = 10;

pub(crate) fn write_library(out: &mut impl Write, source: &[u8]) -> io::Result<()> {
    out.write_all(&[opcode::FUNCTION])?;
    encode::string(out, source)
}

/// Encodes the reply to FUNCTION DUMP.
pub fn dump_libraries<'a>(sources: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for source in sources {
        write_library(&mut payload, source).expect("a Vec accepts every write");
    }
    payload.extend_from_slice(&VERSION.to_le_bytes());
    payload.extend_from_slice(&CRC.checksum(&payload).to_le_bytes());
    payload
}

/// Decodes the argument of FUNCTION RESTORE into sources that take at most `bytes_max` of memory together.
pub fn restore_libraries(payload: &[u8], bytes_max: usize) -> Result<Vec<Vec<u8>>, PayloadError> {
    const TOO_LARGE: PayloadError = PayloadError::Unsupported(Unsupported::TooLarge);
    let (body, _) = check_footer(payload).ok_or(PayloadError::VersionOrChecksum)?;
    let (mut input, mut sources, mut bytes_left) = (Input::new(body), Vec::new(), bytes_max);
    while input.offset() < body.len() as u64 {
        if input.byte() != Ok(opcode::FUNCTION) {
            return Err(PayloadError::BadData);
        }
        let source = input.string(bytes_left).map_err(|_| PayloadError::BadData)?.ok_or(TOO_LARGE)?;
        bytes_left = bytes_left.checked_sub(size_of_val(&source) + source.len()).ok_or(TOO_LARGE)?;
        sources.push(source);
    }
    Ok(sources)
}
