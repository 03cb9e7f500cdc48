//! Decodes the data-plane messages between nodes: to notice a fallback that stands in for a replica, to aim faults, to follow probe
//! writes, and for the story.

use std::collections::{BTreeMap, BTreeSet};

use annulus::peers::Channel;
use annulus_cluster::data_plane::message::{DigestReply, ForwardOutcome, ForwardPut, Header, Message, Unverified};
use annulus_cluster::data_plane::store::{Versions, VersionsView};
use annulus_cluster::placement::route::Routes;
use annulus_net::peer_frame::FrameDecoder;
use annulus_object::value::is_intent;
use annulus_object::value::transaction::{CommitRecord, Image, Intent};
use annulus_object::value::tree::{InternalName, TreeId};
use annulus_object::{Clock, Database, Dot, ObjectView};

use super::World;
use super::cores::CoreId;
use super::machine::node_id;
use super::network::SocketId;
use super::shape::Scenario;
use crate::clock::START_UNIX_MS;
use crate::model::KeyIndex;

type VersionsByKey = BTreeMap<(u16, Vec<u8>), BTreeSet<Dot>>;

#[derive(Default)]
pub(super) struct Wiretap {
    /// A coordinator has asked a node that was no replica, or was none itself.
    pub has_seen_fallback: bool,
    /// The trees whose anchor a node has written since a test began to look.
    pub anchored: Option<BTreeSet<TreeId>>,
    /// The versions sent so far that are intents or have commit entries, by partition and key, in a run that follows them.
    pub provisional: Option<VersionsByKey>,
    /// The other versions of such a run. A conditional accept that all have refused leaves its dot to another proposer, so a dot
    /// can be in both tables.
    pub ordinary: VersionsByKey,
    #[cfg(test)]
    pub interceptor: super::tests::interception::Interceptor,
    /// The rest is for the story only.
    decoders: BTreeMap<SocketId, FrameDecoder>,
    names: Vec<Vec<u8>>,
    keys_by_hash: BTreeMap<u128, KeyIndex>,
    /// By the session and the request of the message that a reply answers.
    keys_by_request: BTreeMap<(u64, u64), Option<KeyIndex>>,
}

impl Wiretap {
    /// The number under which the story files the lines about a key. Keys of one name in different databases share it.
    pub(crate) fn key_index(&mut self, name: &[u8]) -> KeyIndex {
        let index = self.names.iter().position(|known| known == name).unwrap_or_else(|| {
            self.names.push(name.to_vec());
            self.names.len() - 1
        });
        KeyIndex::try_from(index).expect("keys are few")
    }

    /// The key with the longest name that occurs in `text`.
    pub(crate) fn key_named_in(&self, text: &str) -> Option<KeyIndex> {
        let named = (0..).zip(&self.names).filter(|(_, name)| text.contains(&*String::from_utf8_lossy(name)));
        named.max_by_key(|(_, name)| name.len()).map(|(index, _)| index)
    }

    /// The key that a message is about. `None` where it is about several keys, or an unknown one.
    fn key_of(&mut self, header: &Header, message: &Message<'_>, bytes: &[u8]) -> Option<KeyIndex> {
        let request = (header.session.0, header.request.0);
        let key = match *message {
            Message::Write { hash, key, .. }
            | Message::WriteIfRoom { hash, key, .. }
            | Message::Repair { hash, key, .. }
            | Message::VersionRead { hash, key }
            | Message::ObjectRead { hash, key }
            | Message::ForwardPut(ForwardPut { hash, key, .. })
            | Message::ForwardGet { hash, key, .. }
            | Message::Claim { hash, key, .. } => {
                let index = self.key_index(Database::split(key).1);
                self.keys_by_hash.insert(hash, index);
                Some(index)
            }
            Message::Release { hash }
            | Message::Lock { hash, .. }
            | Message::RenewLease { hash, .. }
            | Message::LeaseExtended { hash, .. } => self.keys_by_hash.get(&hash).copied(),
            Message::BundleRead(_) => {
                let mut keys =
                    Unverified::with_horizons(bytes).0.likely_bundle()?.map(|(_, hash)| self.keys_by_hash.get(&hash));
                let first = keys.next()?;
                first.copied().filter(|_| keys.all(|other| other == first))
            }
            _ => return *self.keys_by_request.get(&request)?,
        };
        self.keys_by_request.insert(request, key);
        key
    }
}

/// Calls `visit` with each data-plane message in a stream's next bytes, and with each entry of a batch.
fn visit_messages(decoder: &mut FrameDecoder, mut bytes: &[u8], mut visit: impl FnMut(&Header, &Message<'_>, &[u8])) {
    while let Some(frame) = decoder.next(&mut bytes).expect("a link sends valid frames") {
        if frame.label.channel == Channel::Data.number() {
            let visit = |header, message| visit(&header, &message, frame.payload);
            Unverified::with_horizons(frame.payload)
                .0
                .check_each(usize::MAX, visit)
                .expect("a node sends valid messages");
        }
    }
}

impl World {
    /// Looks at the bytes that a core is about to send. A link's buffer holds whole frames.
    pub(super) fn tap_sent(&mut self, from: CoreId, socket: SocketId, bytes: &[u8]) {
        let Some((_, to)) = self.network.cores_towards(socket.other_end()) else { return };
        self.check_version(from.node, to.node, bytes);
        if self.shape.may_use_fallbacks() && !self.wiretap.has_seen_fallback {
            self.look_for_fallback(from, to, bytes);
        }
        if matches!(self.shape.scenario, Scenario::Healthy | Scenario::FailingZone(_)) {
            visit_messages(&mut FrameDecoder::new(), bytes, |header, message, _| {
                self.probes.on_sent(from.node, header, message);
            });
        }
        if let Some(anchored) = &mut self.wiretap.anchored {
            visit_messages(&mut FrameDecoder::new(), bytes, |_, message, _| {
                if let Message::Write { key, is_claimed: true, .. } = message
                    && let Some(InternalName::Anchor(tree)) = InternalName::parse(key)
                {
                    anchored.insert(tree);
                }
            });
        }
        if let Some(provisional) = &mut self.wiretap.provisional {
            visit_messages(&mut FrameDecoder::new(), bytes, |header, message, _| {
                let (Message::Write { key, object, .. } | Message::Repair { key, object, .. }) = message else {
                    return;
                };
                for sibling in ObjectView::checked_before(object).siblings() {
                    let is_ordinary = !sibling.value.is_some_and(is_provisional);
                    let versions = if is_ordinary { &mut self.wiretap.ordinary } else { &mut *provisional };
                    versions.entry((header.partition, key.to_vec())).or_default().insert(sibling.dot);
                }
            });
        }
        if self.faults.aimed_cuts_until > self.now {
            let mut has_accept = false;
            visit_messages(&mut FrameDecoder::new(), bytes, |_, message, _| {
                has_accept |= matches!(message, Message::Write { is_claimed: true, .. });
            });
            if has_accept {
                self.on_accept_sent(from.node);
            }
        }
    }

    fn look_for_fallback(&mut self, from: CoreId, to: CoreId, bytes: &[u8]) {
        let view = self.machines[from.node].process.as_ref().expect("the core runs").node.view.get();
        let mut is_fallback = false;
        visit_messages(&mut FrameDecoder::new(), bytes, |header, message, _| {
            let is_replica = |core: CoreId| view.routes.owners(header.partition).contains(&node_id(core.node));
            is_fallback |= match message {
                Message::Write { target: Some(_), .. } => true,
                Message::Write { .. } | Message::WriteIfRoom { .. } | Message::VersionRead { .. } => {
                    !is_replica(from) || !is_replica(to)
                }
                _ => false,
            };
        });
        if is_fallback {
            self.wiretap.has_seen_fallback = true;
            self.tell(|| {
                format!("n{} → n{}: a fallback stands in, so the run is checked as sloppy", from.node, to.node)
            });
        }
    }

    /// Tells the story of the messages that a core receives.
    pub(super) fn tap_received(&mut self, to: CoreId, socket: SocketId, bytes: &[u8]) {
        let Some((from, _)) = self.network.cores_towards(socket).filter(|_| self.trace.tells()) else { return };
        let mut decoder = self.wiretap.decoders.remove(&socket).unwrap_or_default();
        visit_messages(&mut decoder, bytes, |header, message, bytes| {
            let Some(text) = describe(message) else { return };
            let key = self.wiretap.key_of(header, message, bytes);
            let text = shorten(&text);
            let (partition, request) = (header.partition, header.request.0);
            self.trace.tell(self.now, key, || {
                format!("    n{}.{} → n{}.{}  p{partition} #{request:x} {text}", from.node, from.core, to.node, to.core)
            });
        });
        self.wiretap.decoders.insert(socket, decoder);
    }
}

fn is_provisional(value: &[u8]) -> bool {
    is_intent(value) || CommitRecord::decode(value).is_some_and(|record| !record.entries.is_empty())
}

/// Rewrites clocks and Unix times as the run's milliseconds.
pub(super) fn shorten(text: &str) -> String {
    let start = format!("{:?}", Clock::from_unix_ms(START_UNIX_MS, 0));
    let clock_start_ms =
        start.split('+').next().and_then(|ms| ms.parse().ok()).expect("a clock is shown as ms+counter");
    let rewrite = |word: &str| {
        let number: u64 = word.parse().ok().filter(|_| word.len() >= 12)?;
        let start = [START_UNIX_MS, clock_start_ms].into_iter().find(|start| start.abs_diff(number) < 1 << 30)?;
        Some(format!("{}ms", i128::from(number) - i128::from(start)))
    };
    let words = text.as_bytes().chunk_by(|one, other| one.is_ascii_digit() == other.is_ascii_digit());
    words.map(String::from_utf8_lossy).map(|word| rewrite(&word).unwrap_or_else(|| word.into_owned())).collect()
}

/// A message in words. `None` for background traffic.
fn describe(message: &Message<'_>) -> Option<String> {
    let name = |key: &[u8]| key.escape_ascii().to_string();
    let owner = |is_owner: bool| if is_owner { "" } else { " (no complete replica)" };
    Some(match *message {
        Message::Write { target, key, object, is_claimed, .. } => {
            let hint = target.map_or(String::new(), |target| format!(" as hint for n{}", target.raw() - 1));
            format!("{} {}{hint} {}", if is_claimed { "Accept" } else { "Write" }, name(key), describe_object(object))
        }
        Message::WriteIfRoom { key, object, is_accept, .. } => {
            format!("{} if room {} {}", if is_accept { "Accept" } else { "Write" }, name(key), describe_object(object))
        }
        Message::Repair { key, object, .. } => format!("Repair {} {}", name(key), describe_object(object)),
        Message::VersionRead { key, .. } => format!("VersionRead {}", name(key)),
        Message::ObjectRead { key, .. } => format!("ObjectRead {}", name(key)),
        Message::VersionReply { is_owner, versions, .. } => {
            format!("VersionReply{} {}", owner(is_owner), describe_versions(VersionsView::check(versions).ok()?))
        }
        Message::ObjectReply { is_owner, object, .. } => {
            format!("ObjectReply{} {}", owner(is_owner), object.map_or("unreadable".to_owned(), describe_object))
        }
        Message::BundleRead(digest_requests) => {
            format!("DigestRead {:?}", digest_requests.iter().map(|request| request.dot).collect::<Vec<_>>())
        }
        Message::BundleReply(digest_replies) => {
            let describe = |digest_reply| match digest_reply {
                DigestReply::Versions { is_owner, versions, .. } => describe_versions(versions) + owner(is_owner),
                other => format!("{other:?}"),
            };
            format!("DigestReply {}", digest_replies.iter().map(describe).collect::<Vec<_>>().join("; "))
        }
        Message::ForwardPut(ForwardPut { key, write, own_last, is_claimed, .. }) => {
            let value = describe_value(write.value);
            format!("ForwardPut {} {value} own_last={own_last:?} is_accept={is_claimed}", name(key))
        }
        Message::ForwardGet { key, own_last, claims, .. } => {
            format!("ForwardGet {} own_last={own_last:?} is_prepare={claims}", name(key))
        }
        Message::ForwardReply(ForwardOutcome::Found { reach, object, .. }) => {
            format!("ForwardReply Found {reach:?} {}", describe_object(object))
        }
        Message::ForwardReply(ForwardOutcome::Prepared { ballot, reach, object }) => {
            format!("ForwardReply Prepared {ballot:?} {reach:?} {}", describe_object(object))
        }
        Message::ForwardReply(ForwardOutcome::Written { dot, is_alone, .. }) => {
            format!("ForwardReply Written {dot:?} is_alone={is_alone}")
        }
        Message::ForwardReply(ForwardOutcome::Object(object)) => {
            format!("ForwardReply Object {}", describe_object(object))
        }
        Message::Claim { ballot, key, .. } => format!("Prepare {} {ballot:?}", name(key)),
        Message::Release { .. } => "Release".to_owned(),
        Message::Exchange(_)
        | Message::LowRead
        | Message::LowReply { .. }
        | Message::EvictionHorizons
        | Message::ReadEnded
        | Message::ClockRead
        | Message::ClockReply { .. } => return None,
        ref other => format!("{other:?}"),
    })
}

fn describe_value(value: Option<&[u8]>) -> String {
    let Some(value) = value else { return "tombstone".to_owned() };
    if let Some(intent) = Intent::decode(value) {
        let [before, after] = [Image::Before, Image::After].map(|image| describe_value(intent.image(image).value));
        format!("intent of {:?} in p{}: {before} → {after}", intent.batch().clock(), intent.batch().partition())
    } else if let Some(CommitRecord { closed, forgotten, entries, .. }) = CommitRecord::decode(value) {
        let batches: Vec<Clock> = entries.keys().map(|batch| batch.clock()).collect();
        format!("commits {batches:?} closed {closed:?} forgotten {forgotten:?}")
    } else {
        format!("\"{}\"", value.escape_ascii())
    }
}

fn describe_object(bytes: &[u8]) -> String {
    let Ok(object) = ObjectView::check(bytes) else { return "nothing".to_owned() };
    let siblings = object.siblings().map(|sibling| {
        let value = describe_value(sibling.value);
        let made_by = sibling.value_dot.map_or(String::new(), |dot| format!(" made by {dot:?}"));
        let expiry =
            if sibling.expires_at_ms > 0 { format!(" expires {}", sibling.expires_at_ms) } else { String::new() };
        format!("{:?} {value}{made_by}{expiry}", sibling.dot)
    });
    let context: Vec<String> =
        object.context().entries().map(|(actor, clock)| format!("{clock:?}@{actor:?}")).collect();
    format!("[{}] seen {{{}}}", siblings.collect::<Vec<_>>().join(", "), context.join(", "))
}

fn describe_versions(versions: VersionsView<'_>) -> String {
    let mut decoded = Versions::default();
    versions.copy_to(&mut decoded);
    format!("{:?}", decoded.siblings.iter().map(|version| version.dot).collect::<Vec<_>>())
}
