//! Every message there and back, cut at every byte, with every byte changed, and noise.

use annulus_object::{Actor, Clock, Context, Object, ObjectView, Sibling, Version, Write};
use proptest::prelude::*;

use super::*;
use crate::data_plane::versions::encode_of_object;

const BYTES_MAX: usize = 1 << 16;

fn dot(clock: u64, actor: u64) -> Dot {
    Dot::new(Clock::from_raw(clock).unwrap(), Actor::from_raw(actor))
}

fn object() -> Vec<u8> {
    let sibling = |dot: Dot, value: Option<&[u8]>| Sibling {
        dot,
        expires_at_ms: 7,
        value: value.map(<[u8]>::to_vec),
        value_dot: None,
        ends_at_ms: 0,
    };
    let ending = Sibling { ends_at_ms: 9, ..sibling(dot(5, 9), Some(b"value")) };
    let mut object = Object::single(ending, Context::default());
    object.merge(Object::single(sibling(dot(6, 3), None), Context::default()));
    let mut bytes = Vec::new();
    object.encode(&mut bytes);
    bytes
}

fn versions() -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_of_object(ObjectView::check(&object()).unwrap(), &mut bytes);
    bytes
}

fn context() -> Vec<u8> {
    ObjectView::check(&object()).unwrap().context().bytes().to_vec()
}

/// Calls `visit` with one of every kind, with and without what is optional.
fn visit_all(visit: &mut dyn FnMut(Message<'_>)) {
    let (object, versions, context) = (object(), versions(), context());
    let (object, versions, context) = (&object[..], &versions[..], &context[..]);
    let quorum = Quorum { n: 3, r: 2, w: 1, pr: 4, pw: 5, dw: 6 };
    let (key, hash): (&[u8], u128) = (b"key", 1 << 100 | 77);
    for target in [None, Some(NodeId::new(3))] {
        visit(Message::Write {
            target,
            hash,
            remaining_us: 12,
            key,
            object,
            is_claimed: target.is_none(),
            is_early: target.is_some(),
        });
    }
    visit(Message::Repair { hash, key: b"", object });
    for is_durable in [false, true] {
        visit(Message::WriteReply(WriteOutcome::Stored { is_durable }));
        visit(Message::WriteReply(WriteOutcome::StoredBeside { is_durable, newest: dot(5, 2) }));
    }
    REFUSALS.into_iter().for_each(|refusal| visit(Message::WriteReply(WriteOutcome::Refused(refusal))));
    visit(Message::Claim { ballot: dot(7, 4), hash, key });
    visit(Message::Ahead { clock: Clock::from_unix_ms(1_800_000_000_000, 3) });
    visit(Message::Release { hash });
    visit(Message::RenewLease { hash, transfer_us: 0 });
    visit(Message::LeaseExtended { hash, transfer_us: 8_000_000 });
    for signal in super::LOCK_SIGNALS {
        visit(Message::Lock { hash, signal });
    }
    visit(Message::ClockRead);
    visit(Message::EvictionHorizons);
    visit(Message::ReadEnded);
    visit(Message::LowRead);
    visit(Message::LowReply { low: Clock::from_unix_ms(1_800_000_000_000, 3), keepers: 0x0123_4567_89ab_cdef });
    visit(Message::ClockReply { unix_ms: 1_800_000_000_000 });
    visit(Message::VersionRead { hash, key });
    visit(Message::ObjectRead { hash, key });
    let (mut digest_requests, mut digest_replies) = (Vec::new(), Vec::new());
    for (is_owner, dot) in [(false, None), (true, Some(dot(8, 8)))] {
        DigestRequest { partition: 3, hash, dot }.write(&mut digest_requests);
        let versions = crate::data_plane::versions::VersionsView::check(versions).unwrap();
        let told = DigestReply::Versions { is_owner, mark: Fingerprint(9), versions };
        [DigestReply::Same, DigestReply::Unknown, told]
            .iter()
            .for_each(|digest_reply| digest_reply.write(&mut digest_replies));
    }
    visit(Message::BundleRead(DigestRequests::written(&digest_requests)));
    visit(Message::BundleReply(DigestReplies::written(&digest_replies)));
    for is_owner in [false, true] {
        visit(Message::VersionReply { is_owner, versions });
        for object in [None, Some(&[][..]), Some(object)] {
            visit(Message::ObjectReply { is_owner, object });
        }
    }
    for (value, context) in
        [(None, None), (Some(&b"v"[..]), None), (None, Some(context)), (Some(&b""[..]), Some(context))]
    {
        for own_last in [None, Some(dot(8, 8))] {
            let put = ForwardPut {
                number: 9,
                hash,
                key,
                write: Write { value, expires_at_ms: 4, value_dot: value.and(own_last).map(|_| dot(2, 5)) },
                context,
                own_last,
                own_is_alone: own_last.is_some() && value.is_none(),
                quorum,
                deadline_ms: 5,
                is_claimed: context.is_some(),
            };
            visit(Message::ForwardPut(put));
            let claims = value.is_some();
            visit(Message::ForwardGet { hash, key, quorum, deadline_ms: 5, own_last, claims, is_last_resort: claims });
        }
    }
    visit(Message::ForwardReply(ForwardOutcome::Written { dot: dot(6, 3), is_alone: true, context }));
    visit(Message::ForwardReply(ForwardOutcome::Queued));
    visit(Message::Committed { hash: 7, ballot: dot(6, 3).clock });
    visit(Message::ForwardReply(ForwardOutcome::Object(object)));
    visit(Message::ForwardReply(ForwardOutcome::WrittenBeside { dot: dot(6, 3), context, newest: dot(5, 2) }));
    for object in [&[][..], object] {
        for reach in [Reach::Owners, Reach::Nodes, Reach::Fewer] {
            visit(Message::ForwardReply(ForwardOutcome::Found { reach, object }));
            visit(Message::ForwardReply(ForwardOutcome::Prepared { ballot: dot(6, 3), reach, object }));
        }
    }
    FAILURES.into_iter().for_each(|failure| visit(Message::ForwardReply(ForwardOutcome::Failed(failure))));
    for why in NOT_CARRIED_OUT {
        visit(Message::ForwardReply(ForwardOutcome::NotCarriedOut(why)));
    }
    for fullness in FULLNESSES {
        visit(Message::Fullness(fullness));
        visit(Message::WriteIfRoom { hash, key, object, is_accept: fullness.is_some(), is_early: fullness.is_none() });
        fullness.into_iter().for_each(|fullness| visit(Message::ForwardReply(ForwardOutcome::Full(fullness))));
    }
    visit_exchanges(visit);
}

fn visit_exchanges(visit: &mut dyn FnMut(Message<'_>)) {
    let mut visit = |message: ExchangeMessage<'_>| visit(Message::Exchange(message));
    for floor in [Clock::ZERO, Clock::from_unix_ms(1_800_000_000_000, 3)] {
        visit(ExchangeMessage::RootRead { cut: 5, root: 6 << 70 | 7, floor });
    }
    visit(ExchangeMessage::Equal);
    for is_level in [false, true] {
        visit(ExchangeMessage::Differs { leaf_bits: 16, is_level });
    }
    let others = [ExchangeRefusal::Leaves, ExchangeRefusal::Records, ExchangeRefusal::Floor];
    for why in [ExchangeRefusal::Ring, ExchangeRefusal::Behind].into_iter().chain(others) {
        visit(ExchangeMessage::Refused { why, epoch: 9 });
    }
    let (mut nodes, mut hashes, mut keys) = (Vec::new(), Vec::new(), Vec::new());
    write_nodes([3, 63].into_iter(), &mut nodes);
    let nodes = NodeList::written(&nodes);
    assert!(nodes.iter().eq([3, 63]));
    visit(ExchangeMessage::SumsRead { cut: 5, parent_bits: 6, bits: 12, nodes });
    visit(ExchangeMessage::SumsRead { cut: 5, parent_bits: 0, bits: 0, nodes: NodeList::written(&[0; 4]) });
    let sums = [1_u64.to_le_bytes(), u64::MAX.to_le_bytes()].concat();
    assert!(SumList::written(&sums).iter().eq([1, u64::MAX]));
    visit(ExchangeMessage::Sums(SumList::written(&sums)));
    visit(ExchangeMessage::KeysRead { from: 7, to: u64::MAX });
    let (first, second) = (1 << 64 | 3 << 56, 1 << 64 | 4 << 56);
    [first, second].into_iter().for_each(|hash| write_hash(hash, &mut hashes));
    assert!(HashList::written(&hashes).iter().eq([first, second]));
    visit(ExchangeMessage::Wanted(HashList::written(&hashes)));
    let mut known = crate::data_plane::versions::Versions::default();
    crate::data_plane::versions::VersionsView::check(&versions()).unwrap().copy_to(&mut known);
    [first, second].into_iter().for_each(|hash| write_key(hash, &known, &mut keys));
    let keys = KeyList::written(&keys);
    assert!(keys.iter().map(|(hash, _)| hash).eq([first, second]));
    for next in [None, Some(2)] {
        visit(ExchangeMessage::Keys { next, keys });
    }
    visit(ExchangeMessage::Gone { floor: Clock::from_unix_ms(1_800_000_000_000, 3), keys });
    let dot = known.siblings[0].dot;
    for deletes in [false, true] {
        let mut lone = crate::data_plane::versions::Versions::default();
        lone.siblings.push(Version::new(dot, deletes));
        lone.context.insert(dot);
        let mut keys = Vec::new();
        write_key(first, &lone, &mut keys);
        assert_eq!(keys.len(), 9 + 1 + 16, "the short form");
        assert!(KeyList::written(&keys).iter().eq([(first, ToldVersions::Lone(dot, deletes))]));
        visit(ExchangeMessage::Keys { next: None, keys: KeyList::written(&keys) });
    }
    visit(ExchangeMessage::Keys { next: None, keys: KeyList::written(&[]) });
    visit(ExchangeMessage::Offer { round: 4 });
    visit(ExchangeMessage::Promise { round: 4 });
    visit(ExchangeMessage::RecordsRead { from: 5, has: 6 });
    for (next, records) in [(None, &b""[..]), (Some(7), b"records")] {
        visit(ExchangeMessage::Records { next, records });
    }
}

const HEADER: Header = Header {
    partition: 1023,
    session: Session(0x1234_5678_9abc_def0),
    request: RequestId(42),
    fingerprint: Fingerprint(7),
    sent_ms: 1_800_000_000_000,
};

fn encoded(message: &Message<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.encode(&HEADER, &mut bytes);
    bytes
}

#[test]
fn every_message_comes_back_as_it_went_and_every_cut_is_an_error() {
    let mut count = 0;
    visit_all(&mut |message| {
        count += 1;
        let bytes = encoded(&message);
        assert_eq!(Unverified::new(&bytes).check(BYTES_MAX), Ok((HEADER, message)));
        for end in 0..bytes.len() {
            assert!(Unverified::new(&bytes[..end]).check(BYTES_MAX).is_err(), "{message:?} cut at {end}");
        }
        assert_eq!(Unverified::new(&bytes).check(bytes.len() - 1), Err(MessageError::Length));
        let mut longer = bytes.clone();
        longer.push(0);
        assert_eq!(Unverified::new(&longer).check(BYTES_MAX), Err(MessageError::Length));
    });
    assert!(count > 40);
}

#[test]
fn a_changed_byte_is_an_error_or_another_message() {
    visit_all(&mut |message| {
        let bytes = encoded(&message);
        for at in 0..bytes.len() {
            for flip in [1u8, 2, 0x10, 0x80, 0xff] {
                let mut changed = bytes.clone();
                changed[at] ^= flip;
                if let Ok((header, other)) = Unverified::new(&changed).check(BYTES_MAX) {
                    let mut again = Vec::new();
                    other.encode(&header, &mut again);
                    assert_eq!(again, changed, "{message:?} changed at {at}");
                }
            }
        }
    });
}

#[test]
fn what_is_wrong_is_named() {
    let bytes = encoded(&Message::WriteReply(WriteOutcome::Stored { is_durable: true }));
    let with = |at: usize, byte: u8| {
        let mut bytes = bytes.clone();
        bytes[at] = byte;
        Unverified::new(&bytes).check(BYTES_MAX).map(|_| ())
    };
    assert_eq!(with(0, 2), Err(MessageError::Version(2)));
    assert_eq!(with(1, 99), Err(MessageError::Kind(99)));
    assert_eq!(with(4, 0), Err(MessageError::Length));
    assert_eq!(with(43, 9), Err(MessageError::Field));
    assert_eq!(with(39, 0xff), Err(MessageError::Clock));
    let mut endless = encoded(&Message::Exchange(ExchangeMessage::Records { next: Some(1), records: b"" }));
    endless[HEADER_BYTES] = 0;
    assert_eq!(Unverified::new(&endless).check(BYTES_MAX), Err(MessageError::Field));
    let late = Sibling { dot: dot(Clock::MAX.raw(), 1), expires_at_ms: 0, value: None, value_dot: None, ends_at_ms: 0 };
    let mut object = Vec::new();
    Object::single(late, Context::default()).encode(&mut object);
    let bytes = encoded(&Message::Repair { hash: 1, key: b"k", object: &object });
    assert_eq!(Unverified::new(&bytes).check(BYTES_MAX), Err(MessageError::Clock));
}

proptest! {
    #[test]
    fn noise_is_refused_or_canonical(noise in prop::collection::vec(any::<u8>(), 0..200), kind in 0..25u8) {
        let mut noise = noise;
        let bytes = noise.len() as u32;
        if noise.len() >= HEADER_BYTES {
            noise[..2].copy_from_slice(&[VERSION, kind]);
            noise[4..8].copy_from_slice(&bytes.to_le_bytes());
            noise[38..44].fill(0);
        }
        if let Ok((header, message)) = Unverified::new(&noise).check(BYTES_MAX) {
            let mut again = Vec::new();
            message.encode(&header, &mut again);
            prop_assert_eq!(again, noise);
        }
    }
}

#[test]
fn older_members_get_objects_that_never_end() {
    let (sent, mut seen) = (object(), 0);
    assert!(ObjectView::check(&sent).unwrap().has_ends());
    visit_all(&mut |message| {
        let mut rest = Vec::new();
        let object = match message.without_ends(&mut rest) {
            Message::Write { object, .. }
            | Message::Repair { object, .. }
            | Message::ObjectReply { object: Some(object), .. }
            | Message::ForwardReply(ForwardOutcome::Found { object, .. } | ForwardOutcome::Prepared { object, .. }) => {
                object
            }
            other => {
                let refusal = |why| Message::WriteReply(WriteOutcome::Refused(why));
                let is_unknown = message == refusal(Refusal::Floor);
                return assert_eq!(other, if is_unknown { refusal(Refusal::Busy) } else { message });
            }
        };
        if object.is_empty() {
            return;
        }
        let view = ObjectView::check(object).unwrap();
        let before = ObjectView::check(&sent).unwrap();
        assert!(!view.has_ends() && view.context().bytes() == before.context().bytes());
        assert!(view.siblings().eq(before.siblings().map(|sibling| SiblingRef { ends_at_ms: 0, ..sibling })));
        seen += 1;
    });
    assert!(seen >= 4, "every message that carries an object: {seen}");
}

#[test]
fn only_repairs_and_commit_notices_without_a_request_may_wait() {
    visit_all(&mut |message| {
        for request in [0, 7] {
            let mut bytes = Vec::new();
            message.encode(&Header { request: RequestId(request), ..Header::default() }, &mut bytes);
            let is_unawaited = matches!(message, Message::Repair { .. } | Message::Committed { .. });
            assert_eq!(may_wait(&bytes), request == 0 && is_unawaited, "{message:?}");
        }
    });
}
