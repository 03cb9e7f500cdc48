//! The wire format of batched digest reads: many requests in one message, and their replies in another. Since
//! version 6.
//!
//! ```text
//! request   partition u16 │ hash u128 │ dot 16, zeros for none
//! reply     0: same │ 1: unknown │ 2, or 3 from a complete replica: fingerprint u64 │ length u32 │ versions
//! ```
//!
//! Invariant: a list that was checked has between one and [`QUESTIONS_MAX`] entries, and all of them decode.

use annulus_base::bytes::Reader;
use annulus_object::Dot;

use super::MessageError;
use super::decode::{check_clock, read_dot};
use super::encode::put_dot;
use crate::base::ids::{Fingerprint, PartitionId};
use crate::data_plane::versions::VersionsView;

/// The most requests in a batch. More would save little, and make either core's event-loop iteration too long.
pub const QUESTIONS_MAX: usize = 64;
const DIGEST_REQUEST_BYTES: usize = 2 + 16 + 16;

mod tag {
    pub(super) const SAME: u8 = 0;
    pub(super) const UNKNOWN: u8 = 1;
    pub(super) const OF_OTHER: u8 = 2;
    pub(super) const OF_OWNER: u8 = 3;
}

/// Asks whether the receiver has exactly this version of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestRequest {
    /// The key's partition.
    pub partition: PartitionId,
    /// Its keyed hash.
    pub hash: u128,
    /// The requester's only sibling; `None` if the key is unknown there.
    pub dot: Option<Dot>,
}

/// The reply to a [`DigestRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DigestReply<'a> {
    /// The sender is a complete replica, and has exactly that version.
    Same,
    /// The core asked does not have the partition: the requester has a stale core count for its node.
    Unknown,
    /// The content of a [`super::Message::VersionReply`].
    Versions {
        /// Whether the sender is a complete serving replica.
        is_owner: bool,
        /// The fingerprint of the sender's routes for the partition.
        mark: Fingerprint,
        /// The sender's versions.
        versions: VersionsView<'a>,
    },
}

/// Encoded [`DigestRequest`]s.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestRequests<'a>(pub(super) &'a [u8]);

/// Encoded [`DigestReply`]s, in the order of the requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestReplies<'a>(pub(super) &'a [u8]);

impl DigestRequest {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.partition.to_le_bytes());
        out.extend_from_slice(&self.hash.to_le_bytes());
        put_dot(self.dot, out);
    }
}

impl Item<'_> for DigestRequest {
    #[inline(always)]
    fn read(reader: &mut Reader<'_>) -> Result<Self, MessageError> {
        Ok(Self { partition: reader.u16()?, hash: reader.u128()?, dot: read_dot(reader)? })
    }
}

impl DigestReply<'_> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Same => out.push(tag::SAME),
            Self::Unknown => out.push(tag::UNKNOWN),
            Self::Versions { is_owner, mark, versions } => {
                let bytes = u32::try_from(versions.bytes().len()).expect("versions are small");
                out.push(if is_owner { tag::OF_OWNER } else { tag::OF_OTHER });
                out.extend_from_slice(&mark.0.to_le_bytes());
                out.extend_from_slice(&bytes.to_le_bytes());
                out.extend_from_slice(versions.bytes());
            }
        }
    }
}

impl<'a> Item<'a> for DigestReply<'a> {
    #[inline(always)]
    fn read(reader: &mut Reader<'a>) -> Result<Self, MessageError> {
        match reader.u8()? {
            tag::SAME => Ok(Self::Same),
            tag::UNKNOWN => Ok(Self::Unknown),
            tag @ (tag::OF_OTHER | tag::OF_OWNER) => {
                let mark = Fingerprint(reader.u64()?);
                let bytes = reader.u32()?;
                let versions = VersionsView::check(reader.take(bytes as usize)?)?;
                check_clock(versions.context().highest())?;
                Ok(Self::Versions { is_owner: tag == tag::OF_OWNER, mark, versions })
            }
            _ => Err(MessageError::Field),
        }
    }
}

impl<'a> DigestRequests<'a> {
    /// Wraps the output of [`DigestRequest::write`].
    pub(crate) fn written(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn check(bytes: &'a [u8]) -> Result<Self, MessageError> {
        check_all::<DigestRequest>(bytes).map(|()| Self(bytes))
    }

    /// Iterates over the requests.
    pub fn iter(self) -> impl Iterator<Item = DigestRequest> + 'a {
        read_all(self.0)
    }
}

impl<'a> DigestReplies<'a> {
    /// Wraps the output of [`DigestReply::write`].
    pub(crate) fn written(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn check(bytes: &'a [u8]) -> Result<Self, MessageError> {
        check_all::<DigestReply<'a>>(bytes).map(|()| Self(bytes))
    }

    /// Iterates over the replies.
    pub fn iter(self) -> impl Iterator<Item = DigestReply<'a>> {
        read_all(self.0)
    }
}

/// The partitions and hashes in bytes that seem to be digest requests. Nothing is checked.
pub(super) fn likely_keys(bytes: &[u8]) -> impl Iterator<Item = (PartitionId, u128)> + Clone {
    bytes.as_chunks::<DIGEST_REQUEST_BYTES>().0.iter().take(QUESTIONS_MAX).filter_map(|request| {
        let (partition, rest) = request.split_first_chunk()?;
        Some((PartitionId::from_le_bytes(*partition), u128::from_le_bytes(*rest.first_chunk()?)))
    })
}

/// An element of a list of digest requests or replies.
trait Item<'a>: Sized {
    fn read(reader: &mut Reader<'a>) -> Result<Self, MessageError>;
}

fn check_all<'a, T: Item<'a>>(bytes: &'a [u8]) -> Result<(), MessageError> {
    let mut reader = Reader::new(bytes);
    for _ in 0..QUESTIONS_MAX {
        T::read(&mut reader)?;
        if reader.rest().is_empty() {
            return Ok(());
        }
    }
    Err(MessageError::Length)
}

fn read_all<'a, T: Item<'a>>(bytes: &'a [u8]) -> impl Iterator<Item = T> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(move || (!reader.rest().is_empty()).then(|| T::read(&mut reader).expect("the list was checked")))
}
