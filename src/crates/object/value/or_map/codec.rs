//! The parts that the encodings of a merging collection share.

use annulus_base::bytes::Reader;

use crate::{Actor, DecodeError, Dot, read_clock};

fn count_bytes(count: usize) -> [u8; 4] {
    u32::try_from(count).expect("a value is below 4 GiB").to_le_bytes()
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend(count_bytes(bytes.len()));
    out.extend_from_slice(bytes);
}

pub(super) fn read_bytes<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    let bytes = reader.u32()?;
    Ok(reader.take(bytes as usize)?)
}

pub(super) fn put_dot(out: &mut Vec<u8>, dot: Dot) {
    out.extend(dot.clock.raw().to_le_bytes());
    out.extend(dot.actor.raw().to_le_bytes());
}

pub(super) fn read_dot(reader: &mut Reader<'_>) -> Result<Dot, DecodeError> {
    Ok(Dot::new(read_clock(reader)?, Actor::from_raw(reader.u64()?)))
}

/// Appends a count and the items.
pub(super) fn put_list<T>(out: &mut Vec<u8>, items: impl IntoIterator<Item = T>, put: impl Fn(&mut Vec<u8>, T)) {
    let (start, mut count) = (out.len(), 0);
    out.extend([0; 4]);
    for item in items {
        put(out, item);
        count += 1;
    }
    out[start..start + 4].copy_from_slice(&count_bytes(count));
}

pub(super) fn read_list<'a, T>(
    reader: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..reader.u32()?).map(|_| read(reader)).collect()
}
