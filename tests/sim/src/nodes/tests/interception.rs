//! Holds back chosen messages between nodes, which a script then delivers or loses. Pings pass, so no node is suspected.

use annulus::peers::Channel;
use annulus_cluster::data_plane::message::{Header, LockSignal, Message, Unverified};
use annulus_net::peer_frame::{self, Frame, FrameDecoder};
use annulus_object::value::is_intent;
use annulus_object::value::transaction::Intent;

use crate::nodes::World;
use crate::nodes::network::SocketId;

/// A forwarded request has the kind of the messages that it causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageKind {
    Prepare,
    Validate,
    /// A request for versions without a ballot.
    Check,
    AcceptIntent,
    Accept,
    /// A plain write, a hint, a repair or anti-entropy.
    Replicate,
    /// Such as an inquiry about a batch, or its answer.
    Signal,
    Other,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Envelope {
    pub from: usize,
    pub to: usize,
    /// `None` for a signal.
    pub partition: Option<u16>,
    pub kind: MessageKind,
}

#[derive(Default)]
pub(in crate::nodes) struct Interceptor {
    filter: Option<Box<dyn Fn(Envelope) -> bool>>,
    /// Frames, each with its sender's socket.
    held: Vec<(SocketId, Vec<u8>)>,
}

/// The messages in a frame: several for a batch, and none for a frame that always passes.
fn envelopes(from: usize, to: usize, frame: &Frame<'_>) -> Vec<Envelope> {
    let mut all = Vec::new();
    match Channel::from_number(frame.label.channel) {
        Some(Channel::Data) => {
            let visit = |header: Header, message| {
                all.extend(kind_of(message).map(|kind| Envelope { from, to, partition: Some(header.partition), kind }));
            };
            Unverified::with_horizons(frame.payload).0.check_each(usize::MAX, visit).unwrap();
        }
        Some(Channel::Signal) => all.push(Envelope { from, to, partition: None, kind: MessageKind::Signal }),
        _ => {}
    }
    all
}

fn kind_of(message: Message<'_>) -> Option<MessageKind> {
    let accept = |has_intent| if has_intent { MessageKind::AcceptIntent } else { MessageKind::Accept };
    let kind = match message {
        Message::ClockRead | Message::ClockReply { .. } => return None,
        Message::Claim { .. } | Message::ForwardGet { claims: true, .. } => MessageKind::Prepare,
        Message::Lock { signal: LockSignal::Validate, .. } => MessageKind::Validate,
        Message::BundleRead(_) | Message::VersionRead { .. } => MessageKind::Check,
        Message::Write { is_claimed: true, object, .. } => accept(Intent::is_in(object)),
        Message::ForwardPut(put) if put.is_claimed => accept(put.write.value.is_some_and(is_intent)),
        Message::Write { .. } | Message::Repair { .. } | Message::Exchange(_) => MessageKind::Replicate,
        _ => MessageKind::Other,
    };
    Some(kind)
}

impl World {
    /// Takes the frames to hold out of a buffer that a core sends.
    pub(in crate::nodes) fn intercept(&mut self, socket: SocketId, mut bytes: &[u8]) -> Option<Vec<u8>> {
        let filter = self.wiretap.interceptor.filter.as_ref()?;
        let (from, to) = self.network.cores_towards(socket.other_end())?;
        let (mut decoder, mut passed, mut held) = (FrameDecoder::new(), Vec::new(), Vec::new());
        while let Some(frame) = decoder.next(&mut bytes).unwrap() {
            let is_held = envelopes(from.node, to.node, &frame).into_iter().any(filter);
            peer_frame::write(frame.label, [frame.payload, &[]], if is_held { &mut held } else { &mut passed });
        }
        if !held.is_empty() {
            self.wiretap.interceptor.held.push((socket, held));
        }
        Some(passed)
    }

    /// Holds these messages from now on, and no further ones of an earlier filter.
    pub(super) fn hold(&mut self, filter: impl Fn(Envelope) -> bool + 'static) {
        self.wiretap.interceptor.filter = Some(Box::new(filter));
    }

    /// Runs until one more message is held.
    #[track_caller]
    pub(super) fn run_to_held(&mut self) {
        let before = self.wiretap.interceptor.held.len();
        self.run_to("a message to hold", |world| world.wiretap.interceptor.held.len() > before).unwrap();
    }

    /// Sends the held messages on, and holds no more.
    pub(super) fn deliver_held(&mut self) {
        for (socket, frames) in std::mem::take(&mut self.wiretap.interceptor).held {
            self.send(socket, &frames);
        }
    }

    /// Drops the held messages, and holds no more.
    pub(super) fn lose_held(&mut self) {
        self.wiretap.interceptor = Interceptor::default();
    }
}
