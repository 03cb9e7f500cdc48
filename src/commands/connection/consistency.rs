//! Tunable quorums: R and W as in Dynamo (section 4.5), and PR, PW and DW as in Riak. A command's options override the
//! connection's settings, which override the key's policy, which overrides the node's configuration.
//!
//! Invariant: an effective quorum never exceeds the ring's number of replicas, and R and W are never 0.

use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::event::Quorum;
use annulus_object::keyspace::{Policy, Replicas};

use crate::commands::connection::tracking::TrackingTag;
use crate::commands::data::parse_integer;
use crate::config::{Config, Durability, QuorumConfig};
use crate::node::shared::users::UserId;
use crate::node::view::cluster_view::ClusterView;

/// Marks a count as unset. Real counts are at most [`annulus_cluster::base::limits::COPIES_MAX`].
const UNSAID: u8 = u8::MAX;

/// A quorum parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Count {
    /// R: nodes that must answer a read.
    R,
    /// W: nodes that must acknowledge a write.
    W,
    /// PR: how many of the R must be replicas rather than fallback nodes.
    Pr,
    /// PW: how many of the W must be replicas rather than fallback nodes.
    Pw,
    /// DW: how many of the W must have the write on stable storage.
    Dw,
}

impl Count {
    /// All parameters, indexed by their discriminant.
    pub const ALL: [Self; 5] = [Self::R, Self::W, Self::Pr, Self::Pw, Self::Dw];

    /// Looks a parameter up by name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|count| count.name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// As clients write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::R => "R",
            Self::W => "W",
            Self::Pr => "PR",
            Self::Pw => "PW",
            Self::Dw => "DW",
        }
    }

    /// The minimum value.
    pub fn least(self) -> u8 {
        match self {
            Self::R | Self::W => 1,
            Self::Pr | Self::Pw | Self::Dw => 0,
        }
    }
}

/// Limits on the quorums that a client may request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The replication factor.
    pub copies: u8,
    /// Nothing is ever on stable storage.
    pub is_memory: bool,
}

impl Bounds {
    /// The bounds from a node's configuration.
    pub fn of(config: &Config) -> Self {
        Self { copies: config.quorums.copies, is_memory: config.durability == Durability::Memory }
    }

    /// The bounds at a view's replication factor.
    pub(crate) fn at(config: &Config, view: &ClusterView) -> Self {
        Self { copies: u8::try_from(view.wanted).expect("few copies"), ..Self::of(config) }
    }

    /// Parses and validates a count. The error is the reply.
    pub fn read(self, count: Count, text: &[u8]) -> Result<u8, String> {
        let (name, least, most) = (count.name(), count.least(), self.copies);
        let nodes = parse_integer(text).and_then(|nodes| u8::try_from(nodes).ok());
        match nodes.filter(|nodes| (least..=most).contains(nodes)) {
            Some(1..) if count == Count::Dw && self.is_memory => {
                Err("ERR DW must be 0: with memory durability nothing is ever on stable storage".to_owned())
            }
            Some(nodes) => Ok(nodes),
            None => {
                let copies = if most == 1 { "1 copy".to_owned() } else { format!("{most} copies") };
                Err(format!("ERR {name} must be an integer from {least} to {most}: a key has {copies}"))
            }
        }
    }
}

/// The weakest W and DW that were recorded for a connection's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promised {
    w: u8,
    dw: u8,
    /// A write was acknowledged before its commit.
    pub(crate) has_early_write: bool,
}

impl Default for Promised {
    fn default() -> Self {
        Self { w: UNSAID, dw: UNSAID, has_early_write: false }
    }
}

impl Promised {
    /// Records a write that had, or may have had, only this guarantee.
    pub fn lower(&mut self, w: u8, dw: u8) {
        (self.w, self.dw) = self.at_most(w, dw);
    }

    /// Records the W and DW among a command's own options. Other options are ignored.
    pub fn lower_by_options(&mut self, options: &[&[u8]]) {
        for [name, value] in options.as_chunks::<2>().0 {
            let nodes = parse_integer(value).and_then(|nodes| u8::try_from(nodes).ok());
            match (Count::named(name), nodes) {
                // DW follows W unless it is given.
                (Some(Count::W), Some(nodes)) => self.lower(nodes, nodes),
                (Some(Count::Dw), Some(nodes)) => self.lower(UNSAID, nodes),
                _ => {}
            }
        }
    }

    /// The minimum of the recorded guarantee and the given quorums.
    pub fn at_most(self, w: u8, dw: u8) -> (u8, u8) {
        (self.w.min(w), self.dw.min(dw))
    }
}

/// The quorum overrides of a connection or a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Consistency {
    counts: [u8; 5],
    /// Replies to GET and SET carry the key's context as an attribute.
    pub attributes: bool,
}

impl Default for Consistency {
    fn default() -> Self {
        Self { counts: [UNSAID; 5], attributes: false }
    }
}

impl Consistency {
    /// Bytes of [`Consistency::to_bytes`].
    pub const BYTES: usize = 6;

    /// Overrides one count.
    pub fn set(&mut self, count: Count, nodes: u8) {
        assert!((count.least()..UNSAID).contains(&nodes), "counts are checked where they are read");
        self.counts[count as usize] = nodes;
    }

    pub(crate) fn said(self, count: Count) -> Option<u8> {
        Some(self.counts[count as usize]).filter(|nodes| *nodes != UNSAID)
    }

    /// The counts that may shrink in flight: those that the client has not set. DW follows a client's W.
    pub(crate) fn shrinkable(self) -> RequestOptions {
        let [r, w, dw] = [Count::R, Count::W, Count::Dw].map(|count| self.said(count).is_none());
        RequestOptions::default()
            .with_if(RequestOptions::SHRINKS_R, r)
            .with_if(RequestOptions::SHRINKS_W, w)
            .with_if(RequestOptions::SHRINKS_DW, w && dw)
    }

    /// The effective quorum for this configuration, in a ring with `copies` replicas per key.
    #[inline]
    pub fn quorum(self, config: &QuorumConfig, copies: usize) -> Quorum {
        let copies = u8::try_from(copies).unwrap_or(UNSAID).clamp(1, config.copies);
        if self.counts != [UNSAID; 5] {
            return self.overridden_quorum(config, copies);
        }
        let [r, w, dw] = [config.read, config.write, config.durable].map(|count| count.min(copies));
        Quorum { n: copies, r, w, pr: 0, pw: 0, dw }
    }

    fn overridden_quorum(self, config: &QuorumConfig, copies: u8) -> Quorum {
        let capped = |count: Count, configured: u8| self.said(count).unwrap_or(configured).min(copies);
        // If the configuration has DW equal to W, DW follows an overridden W. Otherwise W only caps it.
        let durable = match self.said(Count::W) {
            Some(w) if config.durable == config.write => w,
            Some(w) => config.durable.min(w),
            None => config.durable,
        };
        Quorum {
            n: copies,
            r: capped(Count::R, config.read),
            w: capped(Count::W, config.write),
            pr: capped(Count::Pr, 0),
            pw: capped(Count::Pw, 0),
            dw: capped(Count::Dw, durable),
        }
    }

    /// Like [`Consistency::quorum`], for a key with a policy. With `reachable`, the R, W and DW that the client has not
    /// set shrink to so many nodes.
    pub(crate) fn quorum_under(
        mut self,
        policy: &Policy,
        config: &QuorumConfig,
        copies: usize,
        reachable: Option<usize>,
    ) -> Quorum {
        let mut defaults = config.capped(copies.max(1));
        let of = |replicas: Option<Replicas>| replicas.map(|replicas| replicas.of(config.capped(copies.max(1)).copies));
        defaults.read = of(policy.r).unwrap_or(defaults.read);
        defaults.write = of(policy.w).unwrap_or(defaults.write);
        defaults.durable = match of(policy.dw) {
            _ if policy.acks_early => 0,
            Some(dw) => dw,
            None if config.durable == config.write => defaults.write,
            None => defaults.durable.min(defaults.write),
        };
        for (count, replicas) in [(Count::Pr, policy.pr), (Count::Pw, policy.pw)] {
            self.counts[count as usize] = self.said(count).or(of(replicas)).unwrap_or(UNSAID);
        }
        self.quorum(&reachable.map_or(defaults, |reachable| defaults.among(reachable)), copies)
    }

    /// Whether a write under this policy is acknowledged before its commit.
    #[inline]
    pub(crate) fn acks_early(self, policy: &Policy) -> bool {
        policy.acks_early && self.said(Count::Dw).is_none_or(|dw| dw == 0)
    }

    /// Encodes it for a message between the cores of a node.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let [r, w, pr, pw, dw] = self.counts;
        [r, w, pr, pw, dw, u8::from(self.attributes)]
    }

    /// The inverse of [`Consistency::to_bytes`].
    pub fn from_bytes([r, w, pr, pw, dw, attributes]: [u8; Self::BYTES]) -> Self {
        Self { counts: [r, w, pr, pw, dw], attributes: attributes != 0 }
    }
}

/// The client of a command, as far as the key's core needs to know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientOptions {
    /// The client: unique in the node's lifetime.
    pub client: u64,
    /// The client's consistency settings.
    pub consistency: Consistency,
    /// The user whose rules a script's calls must obey.
    pub(crate) user: UserId,
    pub(crate) tracking: TrackingTag,
}

/// The released name of [`ClientOptions`].
#[doc(hidden)]
pub use ClientOptions as Asker;

impl ClientOptions {
    /// The node itself, in a request that no client has sent.
    pub(crate) fn internal() -> Self {
        Self { client: 0, consistency: Consistency::default(), user: UserId::UNRESTRICTED, tracking: TrackingTag(0) }
    }

    /// Bytes of [`ClientOptions::to_bytes`].
    pub const BYTES: usize = 16 + Consistency::BYTES;

    /// Encodes it for a message between the cores of a node, without its tracking tag.
    #[inline]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.client.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.user.0.to_le_bytes());
        bytes[16..].copy_from_slice(&self.consistency.to_bytes());
        bytes
    }

    /// The inverse of [`ClientOptions::to_bytes`].
    #[inline]
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Self {
        let (client, rest) = bytes.split_first_chunk().expect("it begins with the client");
        let (user, consistency) = rest.split_first_chunk().expect("the user follows");
        let consistency = consistency.try_into().expect("the rest is what it has said");
        Self {
            client: u64::from_le_bytes(*client),
            consistency: Consistency::from_bytes(consistency),
            user: UserId(u64::from_le_bytes(*user)),
            tracking: TrackingTag(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const THREE: QuorumConfig =
        QuorumConfig { copies: 3, read: 2, write: 2, durable: 2, deadline: Duration::from_secs(1) };

    fn said(counts: &[(Count, u8)]) -> Consistency {
        let mut consistency = Consistency::default();
        counts.iter().for_each(|(count, nodes)| consistency.set(*count, *nodes));
        consistency
    }

    fn quorum(counts: [u8; 6]) -> Quorum {
        let [n, r, w, pr, pw, dw] = counts;
        Quorum { n, r, w, pr, pw, dw }
    }

    #[test]
    fn what_is_said_goes_before_what_is_configured_and_members_bound_both() {
        type Case<'a> = (&'a [(Count, u8)], usize, [u8; 6]);
        let cases: [Case<'_>; 8] = [
            (&[], 3, [3, 2, 2, 0, 0, 2]),
            (&[], 2, [2, 2, 2, 0, 0, 2]),
            (&[], 1, [1, 1, 1, 0, 0, 1]),
            (&[], 0, [1, 1, 1, 0, 0, 1]),
            (&[(Count::R, 1), (Count::Pr, 1)], 3, [3, 1, 2, 1, 0, 2]),
            (&[(Count::W, 3)], 3, [3, 2, 3, 0, 0, 3]),
            (&[(Count::W, 3), (Count::Dw, 0), (Count::Pw, 2)], 2, [2, 2, 2, 0, 2, 0]),
            (&[(Count::W, 1)], 3, [3, 2, 1, 0, 0, 1]),
        ];
        for (counts, copies, expected) in cases {
            assert_eq!(said(counts).quorum(&THREE, copies), quorum(expected), "{counts:?} with {copies}");
        }
    }

    #[test]
    fn a_w_of_its_own_takes_the_durability_along_that_is_configured() {
        let memory = QuorumConfig { durable: 0, ..THREE };
        assert_eq!(said(&[(Count::W, 3)]).quorum(&memory, 3).dw, 0);
        let one = QuorumConfig { durable: 1, ..THREE };
        assert_eq!(said(&[(Count::W, 3)]).quorum(&one, 3).dw, 1);
        let all = QuorumConfig { durable: 3, ..THREE };
        assert_eq!(said(&[(Count::W, 1)]).quorum(&all, 3).dw, 1);
        assert_eq!(said(&[]).quorum(&all, 3).dw, 3);
    }

    #[test]
    fn counts_are_read_within_bounds() {
        let bounds = Bounds { copies: 3, is_memory: false };
        assert_eq!((bounds.read(Count::R, b"3"), bounds.read(Count::Dw, b"0")), (Ok(3), Ok(0)));
        let wrong = Err("ERR W must be an integer from 1 to 3: a key has 3 copies".to_owned());
        for text in ["0", "4", "-1", "259", "", "two"] {
            assert_eq!(bounds.read(Count::W, text.as_bytes()), wrong, "{text}");
        }
        let memory = Bounds { copies: 1, is_memory: true };
        assert_eq!(memory.read(Count::Dw, b"0"), Ok(0));
        let never = "ERR DW must be 0: with memory durability nothing is ever on stable storage";
        assert_eq!(memory.read(Count::Dw, b"1"), Err(never.to_owned()));
        assert!(memory.read(Count::R, b"2").unwrap_err().ends_with("a key has 1 copy"));
        for count in Count::ALL {
            assert_eq!(Count::named(count.name().to_lowercase().as_bytes()), Some(count));
            assert_eq!(Count::ALL[count as usize], count);
        }
        assert_eq!(Count::named(b"n"), None);
    }

    #[test]
    fn a_promise_is_never_more_than_any_write_was_given() {
        let mut promised = Promised::default();
        assert_eq!(promised.at_most(2, 2), (2, 2));
        promised.lower_by_options(&[b"CONTEXT", b"", b"dw", b"1", b"W"]);
        assert_eq!(promised.at_most(3, 3), (3, 1));
        promised.lower_by_options(&[b"W", b"2", b"DW", b"2"]);
        assert_eq!(promised.at_most(3, 3), (2, 1));
        promised.lower(1, 0);
        assert_eq!(promised.at_most(3, 3), (1, 0));
    }

    #[test]
    fn it_travels_in_few_bytes() {
        let mut consistency = said(&[(Count::R, 1), (Count::Dw, 0)]);
        consistency.attributes = true;
        for consistency in [consistency, Consistency::default()] {
            let asker = ClientOptions { client: 1 << 40, consistency, user: UserId(7), tracking: TrackingTag(0) };
            assert_eq!(ClientOptions::from_bytes(&asker.to_bytes()), asker);
        }
    }
}
