//! The control plane's datagram: a failure detector (SWIM) message with piggybacked membership updates ("news").
//!
//! ```text
//!  0   1  format: 1
//!  1   1  pieces of news
//!  2   2  bytes of the failure detector's part
//!  4   1  further tags: 0 or 1
//!  5   3  zero
//!  8   8  SipHash-2-4 of everything but the tags under the cluster's secret
//! 16   8  digest of the sender's map
//! 24   8  the tag under another secret, if there is one
//!         the failure detector's part
//!         each piece of news: node (6), version (8), digest (8) of its entry
//! ```
//!
//! A node with two secrets signs with both, so that nodes with the first, the second or both accept the datagram. All
//! three kinds of node exist during a secret rotation.
//!
//! Integers are little-endian. The tag (a MAC) rejects other clusters' datagrams and corrupt ones. It gives no
//! confidentiality and no replay protection: a replay has the same effect as a delayed datagram.
//!
//! Invariant: a datagram with a wrong tag is not parsed; the lengths of the parts add up to the datagram's length.

use std::hash::Hasher as _;

use bytemuck::{Pod, Zeroable};
use siphasher::sip::SipHasher24;
use smallvec::SmallVec;

use crate::base::checked_bytes::{CheckedBytes, write_node};
use crate::base::ids::NodeId;
use crate::control_plane::membership::{EntryStamp, MapDigest};

const FORMAT: u8 = 1;
/// Size of the fixed header.
pub const HEADER_BYTES: usize = size_of::<Header>();
/// Size of one encoded `News`.
pub const NEWS_BYTES: usize = 6 + 8 + 8;
const TAG: std::ops::Range<usize> = 8..16;
const MORE_TAG: std::ops::Range<usize> = HEADER_BYTES..HEADER_BYTES + 8;

/// The header in wire format.
#[derive(Debug, Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Header {
    format: u8,
    news: u8,
    detector_bytes: [u8; 2],
    more_tags: u8,
    zero: [u8; 3],
    tag: [u8; 8],
    digest: [u8; 8],
}

/// A notice that the sender has a certain version of a map entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct News {
    /// The node that the entry describes.
    pub node: NodeId,
    /// The entry's version and digest.
    pub stamp: EntryStamp,
}

impl News {
    pub(crate) fn read(bytes: &mut CheckedBytes<'_>) -> Option<Self> {
        let node = bytes.node()?;
        Some(Self { node, stamp: EntryStamp { version: bytes.u64()?, digest: bytes.u64()? } })
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        write_node(self.node, out);
        out.extend_from_slice(&self.stamp.version.to_le_bytes());
        out.extend_from_slice(&self.stamp.digest.to_le_bytes());
    }
}

/// Why a datagram is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadDatagram {
    /// Too short for its header.
    #[error("cut")]
    Cut,
    /// The tag is wrong: the datagram is corrupt, forged, or from another cluster.
    #[error("not of this cluster, or damaged")]
    Foreign,
    /// This build does not know the format.
    #[error("unknown format {0}")]
    Format(u8),
    /// The parts do not match the lengths, or are invalid.
    #[error("malformed")]
    Malformed,
}

/// The cluster's shared secret, or two during a rotation. Datagrams are signed with each, and either is accepted.
#[derive(Clone)]
pub struct Secrets(SmallVec<[[u8; 16]; 2]>);

impl std::fmt::Debug for Secrets {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} secrets", self.0.len())
    }
}

impl Secrets {
    /// Panics unless there are one or two secrets.
    #[must_use]
    pub fn new(secrets: &[[u8; 16]]) -> Self {
        assert!((1..=2).contains(&secrets.len()), "a cluster has a secret, or two while one is replaced");
        Self(SmallVec::from_slice(secrets))
    }
}

/// An authenticated datagram.
#[derive(Debug, Clone, Copy)]
pub struct Datagram<'a> {
    /// The digest of the sender's map.
    pub digest: MapDigest,
    /// The failure detector's payload, not yet validated.
    pub detector: &'a [u8],
    news: &'a [u8],
}

impl<'a> Datagram<'a> {
    /// Checks tag and lengths.
    ///
    /// # Errors
    ///
    /// See [`BadDatagram`]; the caller drops and counts the datagram.
    pub fn open(bytes: &'a [u8], secrets: &Secrets) -> Result<Self, BadDatagram> {
        let (head, rest) = bytes.split_at_checked(HEADER_BYTES).ok_or(BadDatagram::Cut)?;
        let header: Header = bytemuck::pod_read_unaligned(head);
        if header.format != FORMAT {
            return Err(BadDatagram::Format(header.format));
        }
        let more_bytes = usize::from(header.more_tags.min(1)) * TAG.len();
        let (more, parts) = rest.split_at_checked(more_bytes).ok_or(BadDatagram::Cut)?;
        let is_signed = |secret| {
            let right = tag(secret, head, parts);
            right == header.tag || right[..] == *more
        };
        if !secrets.0.iter().any(is_signed) {
            return Err(BadDatagram::Foreign);
        }
        let detector_bytes = usize::from(u16::from_le_bytes(header.detector_bytes));
        let (detector, news) = parts.split_at_checked(detector_bytes).ok_or(BadDatagram::Malformed)?;
        if news.len() != usize::from(header.news) * NEWS_BYTES || header.more_tags > 1 || header.zero != [0; 3] {
            return Err(BadDatagram::Malformed);
        }
        let datagram = Self { digest: MapDigest(u64::from_le_bytes(header.digest)), detector, news };
        // Validate all news before the caller acts on any of it.
        let is_whole = datagram.news().count() == usize::from(header.news);
        if is_whole { Ok(datagram) } else { Err(BadDatagram::Malformed) }
    }

    /// The piggybacked membership updates.
    pub fn news(&self) -> impl Iterator<Item = News> + use<'a> {
        let mut bytes = CheckedBytes::new(self.news);
        std::iter::from_fn(move || News::read(&mut bytes))
    }
}

/// Appends a datagram: the failure detector's payload, then as much news from `next_news` as fits in `most` bytes.
pub fn write(
    detector: &[u8],
    digest: MapDigest,
    most: usize,
    secrets: &Secrets,
    mut next_news: impl FnMut() -> Option<News>,
    out: &mut Vec<u8>,
) {
    let start = out.len();
    let detector_bytes = u16::try_from(detector.len()).expect("limits: a part's length has two bytes").to_le_bytes();
    let digest = digest.0.to_le_bytes();
    let more_tags = u8::from(secrets.0.len() > 1);
    let mut header = Header { format: FORMAT, news: 0, detector_bytes, more_tags, zero: [0; 3], tag: [0; 8], digest };
    out.extend_from_slice(bytemuck::bytes_of(&header));
    out.resize(out.len() + usize::from(more_tags) * TAG.len(), 0);
    let parts = out.len() - start;
    out.extend_from_slice(detector);
    while header.news < u8::MAX && out.len() - start + NEWS_BYTES <= most {
        let Some(news) = next_news() else { break };
        news.write(out);
        header.news += 1;
    }
    let datagram = &mut out[start..];
    datagram[..HEADER_BYTES].copy_from_slice(bytemuck::bytes_of(&header));
    for (secret, place) in secrets.0.iter().zip([TAG, MORE_TAG]) {
        let tag = tag(secret, &datagram[..HEADER_BYTES], &datagram[parts..]);
        datagram[place].copy_from_slice(&tag);
    }
    debug_assert!(Datagram::open(datagram, secrets).is_ok(), "members take what a member sends");
}

/// The MAC of everything but the tags.
fn tag(secret: &[u8; 16], head: &[u8], parts: &[u8]) -> [u8; 8] {
    let mut hasher = SipHasher24::new_with_key(secret);
    hasher.write(&head[..TAG.start]);
    hasher.write(&head[TAG.end..]);
    hasher.write(parts);
    hasher.finish().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::{BadDatagram, Datagram, HEADER_BYTES, MORE_TAG, NEWS_BYTES, News, Secrets, TAG, write};
    use crate::base::ids::NodeId;
    use crate::control_plane::membership::{EntryStamp, MapDigest};

    fn news(number: u64) -> News {
        News { node: NodeId::new(number), stamp: EntryStamp { version: number * 10, digest: !number } }
    }

    fn datagram(most: usize, pieces: u64) -> Vec<u8> {
        let mut pieces = (1..=pieces).map(news);
        let mut out = Vec::new();
        write(b"detector", MapDigest(77), most, &Secrets::new(&[[1; 16]]), || pieces.next(), &mut out);
        out
    }

    #[test]
    fn what_is_written_is_read() {
        let bytes = datagram(1400, 3);
        assert_eq!(bytes.len(), HEADER_BYTES + 8 + 3 * NEWS_BYTES);
        // The sender's secret is the receiver's older one.
        let open = Datagram::open(&bytes, &Secrets::new(&[[2; 16], [1; 16]])).unwrap();
        assert_eq!((open.digest, open.detector), (MapDigest(77), &b"detector"[..]));
        assert_eq!(open.news().collect::<Vec<_>>(), [news(1), news(2), news(3)]);
    }

    #[test]
    fn while_a_secret_is_replaced_all_hear_all() {
        let (old, new) = ([1; 16], [2; 16]);
        let file = |secrets: &[[u8; 16]]| Secrets::new(secrets);
        let stages = [file(&[old]), file(&[new, old]), file(&[new])];
        for (sender, receiver) in [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2), (2, 1), (2, 2)] {
            let mut bytes = Vec::new();
            let mut pieces = (1..=9).map(news);
            write(b"detector", MapDigest(77), 100, &stages[sender], || pieces.next(), &mut bytes);
            assert!(bytes.len() <= 100);
            let open = Datagram::open(&bytes, &stages[receiver]).unwrap();
            assert_eq!((open.digest, open.detector), (MapDigest(77), &b"detector"[..]), "{sender} {receiver}");
            assert!(open.news().count() >= 2);
        }
    }

    #[test]
    fn news_takes_no_more_than_the_room() {
        let bytes = datagram(HEADER_BYTES + 8 + 2 * NEWS_BYTES + 1, 9);
        let open = Datagram::open(&bytes, &Secrets::new(&[[1; 16]])).unwrap();
        assert_eq!(open.news().count(), 2);
        assert_eq!(Datagram::open(&datagram(9000, 300), &Secrets::new(&[[1; 16]])).unwrap().news().count(), 255);
    }

    #[test]
    fn no_flipped_bit_and_no_cut_passes() {
        let secrets = Secrets::new(&[[1; 16]]);
        let bytes = datagram(1400, 2);
        let mut signed_twice = Vec::new();
        write(b"detector", MapDigest(7), 99, &Secrets::new(&[[1; 16], [2; 16]]), || None, &mut signed_twice);
        for bit in
            (0..signed_twice.len() * 8).filter(|bit| !(TAG.contains(&(bit / 8)) || MORE_TAG.contains(&(bit / 8))))
        {
            signed_twice[bit / 8] ^= 1 << (bit % 8);
            assert!(Datagram::open(&signed_twice, &secrets).is_err(), "bit {bit}");
            signed_twice[bit / 8] ^= 1 << (bit % 8);
        }
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Datagram::open(&flipped, &secrets).is_err(), "bit {bit}");
        }
        for end in 0..bytes.len() {
            assert!(Datagram::open(&bytes[..end], &secrets).is_err());
        }
        assert_eq!(Datagram::open(&bytes, &Secrets::new(&[[3; 16]])).unwrap_err(), BadDatagram::Foreign);
        assert_eq!(Datagram::open(&[9; 40], &secrets).unwrap_err(), BadDatagram::Format(9));
    }
}
