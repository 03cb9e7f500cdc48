//! The eviction horizons that follow a message between the nodes of a cache: see `gc::eviction`. Since version 7.
//!
//! ```text
//! message, as long as its header says │ partition u16, horizon u64 │ partition u16, horizon u64 │ …
//! ```

use annulus_object::Clock;

use super::Unverified;
use crate::base::ids::PartitionId;
use crate::base::limits::CLOCK_LAST;

const ENTRY_BYTES: usize = 10;

/// Appends a partition's horizon to a message.
pub(crate) fn write_horizon(partition: PartitionId, horizon: Clock, out: &mut Vec<u8>) {
    out.extend_from_slice(&partition.to_le_bytes());
    out.extend_from_slice(&horizon.raw().to_le_bytes());
}

fn read_horizon(&[low, high, clock @ ..]: &[u8; ENTRY_BYTES]) -> Option<(PartitionId, Clock)> {
    let horizon = Clock::from_raw(u64::from_le_bytes(clock)).filter(|horizon| *horizon <= CLOCK_LAST)?;
    Some((PartitionId::from_le_bytes([low, high]), horizon))
}

/// The length of a message without its horizons; `None` where it is too short for one.
#[inline]
pub(crate) fn declared_bytes(message: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(*message.get(4..)?.first_chunk()?))
}

impl<'a> Unverified<'a> {
    /// Separates a message from its horizons. Invalid horizons stay with the message, and make it fail its check.
    #[inline]
    pub fn with_horizons(bytes: &'a [u8]) -> (Self, impl Iterator<Item = (PartitionId, Clock)> + 'a) {
        let parts = declared_bytes(bytes).and_then(|length| bytes.split_at_checked(length as usize));
        let are_valid = |horizons: &[u8]| {
            let (entries, rest) = horizons.as_chunks();
            rest.is_empty() && entries.iter().all(|entry| read_horizon(entry).is_some())
        };
        let (message, horizons) = parts.filter(|(_, horizons)| are_valid(horizons)).unwrap_or((bytes, &[]));
        (Self::new(message), horizons.as_chunks().0.iter().filter_map(read_horizon))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_plane::message::{Header, Message};

    #[test]
    fn horizons_follow_a_message_and_bad_ones_spoil_it() {
        let read = |bytes: &[u8]| {
            let (message, horizons) = Unverified::with_horizons(bytes);
            message.check(usize::MAX).ok().map(|_| horizons.collect::<Vec<_>>())
        };
        let (mut bytes, horizons) = (Vec::new(), [(7, Clock::ZERO.next()), (1023, CLOCK_LAST)]);
        Message::EvictionHorizons.encode(&Header::default(), &mut bytes);
        assert_eq!(read(&bytes), Some(Vec::new()));
        horizons.into_iter().for_each(|(partition, horizon)| write_horizon(partition, horizon, &mut bytes));
        assert_eq!(read(&bytes), Some(horizons.to_vec()));
        assert_eq!(read(&bytes[..bytes.len() - 1]), None);
        write_horizon(8, CLOCK_LAST.next(), &mut bytes);
        assert_eq!(read(&bytes), None, "no dot could be assigned above it");
    }
}
