//! All that a job can do: read the view, send commands, ask the control plane, and wait with a deadline.
//!
//! Each method queues its [`Call`] at once, and returns a future for the result. So a job can send several requests
//! before it awaits the first.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use annulus_net::resp::writer;

use super::scheduler::{Receiver, Scheduler, Sender};
use crate::commands::survey::trace::Span;
use crate::commands::transaction::Finding;
use crate::node::Node;
use crate::node::core_map::CoreMap;
use crate::node::shared::admin_request::AdminRequest;
use crate::node::slot;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::part_reply::Expected;
use crate::shard::core::surroundings::Surroundings;
use crate::shard::execution::request::{Parked, ReplyBytes, ReplyTo, Request};

/// An error reply in RESP, with which a job ends early or a command is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::shard) struct ErrorReply(Vec<u8>);

impl ErrorReply {
    /// The text begins with the error's word, such as `NOQUORUM`.
    pub(in crate::shard) fn new(text: &str) -> Self {
        Self::written_by(|out| writer::error(out, text))
    }

    #[cold]
    pub(in crate::shard) fn written_by(write: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut reply = Vec::new();
        write(&mut reply);
        Self(reply)
    }

    /// Fails if a reply is an error.
    pub(in crate::shard) fn check(reply: &[u8]) -> Result<(), Self> {
        if reply.starts_with(b"-") { Err(Self(reply.to_vec())) } else { Ok(()) }
    }

    pub(in crate::shard) fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

impl From<&str> for ErrorReply {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

impl From<String> for ErrorReply {
    fn from(text: String) -> Self {
        Self::new(&text)
    }
}

/// A copy of the core's state, taken just before the ready jobs are polled.
pub(in crate::shard) struct CoreView {
    pub(in crate::shard) number: u16,
    pub(in crate::shard) node: Arc<Node>,
    pub(in crate::shard) map: CoreMap,
    pub(in crate::shard) cluster: Surroundings,
    /// The key of the hash that orders a partition's keys.
    pub(in crate::shard) hash_key: [u8; 16],
    pub(in crate::shard) unix_ms: u64,
    /// The steady clock when the iteration began.
    pub(in crate::shard) steady_ns: u64,
    pub(in crate::shard) round_trip_us: u64,
    /// Whether commands publish keyspace notifications.
    pub(in crate::shard) has_notifications: bool,
}

impl CoreView {
    /// The steady clock, in microseconds.
    pub(in crate::shard) fn now_us(&self) -> u64 {
        self.steady_ns / 1000
    }

    /// The partition of a key, as the client names it.
    pub(in crate::shard) fn partition_of(&self, key: &[u8]) -> u16 {
        slot::partition(slot::of_key(key), self.map.partitions())
    }
}

/// The core that runs a [`Part`].
pub(in crate::shard) enum Place {
    /// A core of this node.
    Local(u16),
    /// A core of another node. Without a deadline the command has its usual timeout.
    Remote { peer: PeerCore, expected: Expected, deadline_us: Option<u64> },
}

/// A command for one core.
pub(in crate::shard) struct Part {
    pub(in crate::shard) place: Place,
    pub(in crate::shard) command: Parked,
}

impl Part {
    /// A command for a core of this node.
    pub(in crate::shard) fn local(core: u16, request: &Request<'_>) -> Self {
        Self { place: Place::Local(core), command: request.park(ReplyTo::Nobody) }
    }

    /// The same command for each core of this node.
    pub(in crate::shard) fn for_all_cores(core: &CoreView, request: &Request<'_>) -> Vec<Self> {
        (0..core.map.cores()).map(|number| Self::local(number, request)).collect()
    }

    /// A command for a core of any node. Another node's reply becomes an error unless it is as expected.
    pub(in crate::shard) fn at(core: &CoreView, peer: PeerCore, request: &Request<'_>, expected: Expected) -> Self {
        if peer.node == core.cluster.view.own {
            return Self::local(peer.core, request);
        }
        Self { place: Place::Remote { peer, expected, deadline_us: None }, command: request.park(ReplyTo::Nobody) }
    }

    /// Replaces the timeout of a command for another node.
    pub(in crate::shard) fn with_deadline(mut self, at_us: u64) -> Self {
        if let Place::Remote { deadline_us, .. } = &mut self.place {
            *deadline_us = Some(at_us);
        }
        self
    }
}

/// The replies to some commands, in the order of the commands.
pub(in crate::shard) struct Gathered {
    pub(in crate::shard) replies: Vec<ReplyBytes>,
    /// When the last one came, on the steady clock. The job may run much later.
    pub(in crate::shard) ended_us: u64,
}

impl Gathered {
    /// The reply to a single command.
    pub(in crate::shard) fn into_only_reply(mut self) -> ReplyBytes {
        assert_eq!(self.replies.len(), 1, "one command was sent");
        self.replies.remove(0)
    }
}

/// A request of a job to its core. `Shard::run_jobs` carries it out.
pub(in crate::shard) enum Call {
    /// See [`Io::send_all`].
    Send { parts: Vec<Part>, reply_bytes_max: usize, replies: Sender<Gathered> },
    /// See [`Io::operate`].
    Operate { request: AdminRequest, replies: Sender<Gathered> },
    /// See [`Io::end_recording`].
    EndRecording { trace: u64, spans: Sender<Vec<Span>> },
    /// Answers the command that began the job.
    Reply { to: ReplyTo, reply: Vec<u8> },
    /// Gives the transaction with this token the answer to its script's lookup.
    Found { token: u64, finding: Result<Finding, ErrorReply> },
}

#[derive(Default)]
struct Mailbox {
    calls: RefCell<VecDeque<Call>>,
    /// It is present while jobs are polled.
    view: RefCell<Option<Rc<CoreView>>>,
}

/// A job's only access to its core.
#[derive(Clone, Default)]
pub(in crate::shard) struct Io {
    scheduler: Rc<Scheduler>,
    mailbox: Rc<Mailbox>,
}

impl Io {
    /// The core's state. It is outdated after the next `.await`.
    pub(in crate::shard) fn view(&self) -> Rc<CoreView> {
        self.mailbox.view.borrow().clone().expect("only a running job reads the view")
    }

    /// Sends commands, and returns their replies in the same order. If the core has no room for those that go to other
    /// nodes, it sends none, and every reply is `BUSY`.
    pub(in crate::shard) fn send_all(&self, parts: Vec<Part>) -> impl Future<Output = Vec<ReplyBytes>> + use<> {
        self.read_all(parts, usize::MAX)
    }

    /// The same for commands that only read. Once their replies exceed so many bytes, each further one becomes an error.
    pub(in crate::shard) fn read_all(
        &self,
        parts: Vec<Part>,
        reply_bytes_max: usize,
    ) -> impl Future<Output = Vec<ReplyBytes>> + use<> {
        let (replies, receiver) = self.channel();
        self.call(Call::Send { parts, reply_bytes_max, replies });
        async { receiver.await.replies }
    }

    /// Sends one command, and returns its reply.
    pub(in crate::shard) fn send(&self, part: Part) -> impl Future<Output = ReplyBytes> + use<> {
        let (replies, receiver) = self.channel();
        self.call(Call::Send { parts: vec![part], reply_bytes_max: usize::MAX, replies });
        async { receiver.await.into_only_reply() }
    }

    /// Sends an admin request to the control plane, and returns the reply that a client would get.
    pub(in crate::shard) fn operate(&self, request: AdminRequest) -> impl Future<Output = ReplyBytes> + use<> {
        let (replies, receiver) = self.channel();
        self.call(Call::Operate { request, replies });
        async { receiver.await.into_only_reply() }
    }

    /// Ends this core's recording of a trace, and returns its spans.
    pub(in crate::shard) fn end_recording(&self, trace: u64) -> Receiver<Vec<Span>> {
        let (spans, receiver) = self.channel();
        self.call(Call::EndRecording { trace, spans });
        receiver
    }

    /// Awaits some work until a time on the steady clock. After that it cancels the work, and returns `None`.
    pub(in crate::shard) async fn until<T>(&self, deadline_us: u64, work: impl Future<Output = T>) -> Option<T> {
        let _timer = self.scheduler.set_timer(deadline_us);
        let mut work = pin!(work);
        poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending if self.view().now_us() >= deadline_us => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    /// A channel through which the core gives a job one value.
    pub(in crate::shard) fn channel<T>(&self) -> (Sender<T>, Receiver<T>) {
        self.scheduler.channel()
    }

    pub(in crate::shard) fn call(&self, call: Call) {
        self.mailbox.calls.borrow_mut().push_back(call);
    }

    pub(super) fn next_call(&self) -> Option<Call> {
        self.mailbox.calls.borrow_mut().pop_front()
    }

    pub(super) fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    pub(super) fn set_view(&self, view: Option<CoreView>) {
        self.mailbox.view.replace(view.map(Rc::new));
    }
}
