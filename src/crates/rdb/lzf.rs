//! Decompression of LZF (Marc Lehmann's liblzf): runs of literal bytes, and references to earlier output.

use crate::error::Fault;
use crate::input::reserve_within;

const INVALID: Fault = Fault::Damaged("an LZF-compressed string is invalid");

/// The longest reference takes 3 bytes and gives 264.
const EXPANSION_MAX: u64 = 88;

/// Refuses lengths that no LZF data can have. The shortest run takes 2 bytes and gives 1, so a bound on `length` also
/// bounds the stored bytes.
pub(crate) fn check_lengths(stored: u64, length: u64) -> Result<(), Fault> {
    if length > stored.saturating_mul(EXPANSION_MAX) || stored > length.saturating_mul(2) {
        return Err(INVALID);
    }
    Ok(())
}

/// Fails unless `compressed` gives exactly `length` bytes.
pub(crate) fn decompress(compressed: &[u8], length: usize) -> Result<Vec<u8>, Fault> {
    expand(compressed, length).filter(|output| output.len() == length).ok_or(INVALID)
}

fn expand(mut rest: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(rest.len().min(length));
    while let Some(&control) = rest.split_off_first() {
        let (high, low) = (usize::from(control >> 5), usize::from(control & 0x1F));
        let mut count = match high {
            0 => low + 1,
            7 => high + 2 + usize::from(*rest.split_off_first()?),
            _ => high + 2,
        };
        if count > length - output.len() {
            return None;
        }
        reserve_within(&mut output, count, length);
        if high == 0 {
            output.extend_from_slice(rest.split_off(..count)?);
            continue;
        }
        let distance = (low << 8) + usize::from(*rest.split_off_first()?) + 1;
        let start = output.len().checked_sub(distance)?;
        // A reference may overlap its own output, which repeats the last `distance` bytes.
        while count > 0 {
            let copied = count.min(output.len() - start);
            output.extend_from_within(start..start + copied);
            count -= copied;
        }
    }
    Some(output)
}
