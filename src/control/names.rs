//! Name resolution on a thread of its own, because a lookup may block indefinitely.
//!
//! Invariant: the queue of requests is bounded; a request that does not fit is dropped, and the caller retries it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use annulus_cluster::base::ids::NodeId;

use crate::node::shared::control_inbox::ControlSender;

/// The maximum number of queued requests.
const ASKED_MAX: usize = 64;
/// The maximum number of addresses used of one name.
const ADDRESSES_MAX: usize = 32;
/// The interval between lookups of a name that the node is waiting for.
pub(super) const LOOKUP_EVERY_US: u64 = 2_000_000;
/// Names of machines that start together appear within this time, which is as long as a resolver may cache their
/// absence.
const APPEARS_WITHIN_US: u64 = 60_000_000;

/// The purpose of a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// A member's address.
    Node(NodeId),
    /// The address of the seed at this index in the configuration.
    Seed(usize),
    /// This node's address.
    Own,
}

/// A lookup request.
#[derive(Debug)]
struct Query {
    wanted: Wanted,
    host: String,
    port: u16,
}

/// The result of a lookup: at least one address, or an error message.
pub type Answer = (Wanted, Result<Vec<SocketAddr>, String>);

/// The addresses of a name that is resolved repeatedly. A failed lookup keeps the previous ones.
#[derive(Debug)]
pub(super) struct Lookup {
    /// Ascending.
    addresses: Vec<SocketAddr>,
    is_pending: bool,
    /// A failure after this time is logged as a warning; `None` once it was logged.
    warn_from_us: Option<u64>,
}

impl Lookup {
    pub(super) fn new(now_us: u64) -> Self {
        Self { addresses: Vec::new(), is_pending: true, warn_from_us: Some(now_us + APPEARS_WITHIN_US) }
    }

    pub(super) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Whether no lookup has ended yet.
    pub(super) fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Records the result of a lookup. Returns true if the addresses have changed.
    pub(super) fn on_answer(&mut self, now_us: u64, name: &str, answer: Result<Vec<SocketAddr>, String>) -> bool {
        let is_first = std::mem::take(&mut self.is_pending);
        match answer {
            Ok(mut addresses) => {
                addresses.sort_unstable();
                self.warn_from_us = Some(now_us + APPEARS_WITHIN_US);
                std::mem::replace(&mut self.addresses, addresses) != self.addresses
            }
            Err(why) => {
                if self.warn_from_us.take_if(|from_us| now_us >= *from_us).is_some() {
                    tracing::warn!(name, why, "a name does not resolve: check seeds, announce-host and peer-announce");
                } else if is_first {
                    tracing::info!(name, why, "a name does not resolve yet");
                }
                false
            }
        }
    }
}

/// The resolver thread. It ends when this is dropped and the last request is answered.
#[derive(Debug)]
pub(super) struct Names {
    asks: SyncSender<Query>,
    answers: Receiver<Answer>,
    /// The lookups in flight, so that a name whose lookups time out cannot fill the queue.
    pending: Vec<Wanted>,
}

impl Names {
    /// Starts the thread, which wakes `control` after every result. Only addresses of the socket's family are returned.
    pub(super) fn start(control: ControlSender, is_ipv4: bool) -> io::Result<Self> {
        let (asks, queries) = sync_channel::<Query>(ASKED_MAX);
        let (answer, answers) = sync_channel(ASKED_MAX);
        std::thread::Builder::new().name("names".to_owned()).spawn(move || {
            for Query { wanted, host, port } in queries {
                if answer.send((wanted, resolve_all(&host, port, is_ipv4))).is_err() {
                    return;
                }
                control.ring();
            }
        })?;
        Ok(Self { asks, answers, pending: Vec::new() })
    }

    /// Queues a lookup, unless the same one is in flight or the queue is full.
    pub(super) fn ask(&mut self, wanted: Wanted, host: &str, port: u16) {
        if !self.pending.contains(&wanted) && self.asks.try_send(Query { wanted, host: host.to_owned(), port }).is_ok()
        {
            self.pending.push(wanted);
        }
    }

    /// The next result.
    pub(super) fn next(&mut self) -> Option<Answer> {
        self.answers.try_recv().ok().inspect(|(answered, _)| self.pending.retain(|wanted| wanted != answered))
    }
}

/// The first address of a name in the requested family, or an error message if there is none. Blocks.
pub fn resolve(host: &str, port: u16, is_ipv4: bool) -> Result<SocketAddr, String> {
    resolve_all(host, port, is_ipv4).map(|addresses| addresses[0])
}

/// The addresses of a name in the requested family, in the resolver's order, or an error message if there is none.
/// Blocks.
pub(crate) fn resolve_all(host: &str, port: u16, is_ipv4: bool) -> Result<Vec<SocketAddr>, String> {
    let addresses = (host, port).to_socket_addrs().map_err(|error| format!("{host}: {error}"))?;
    let addresses: Vec<_> = addresses.filter(|address| address.is_ipv4() == is_ipv4).take(ADDRESSES_MAX).collect();
    let family = if is_ipv4 { "IPv4" } else { "IPv6" };
    if addresses.is_empty() { Err(format!("{host} has no {family} address")) } else { Ok(addresses) }
}

/// This machine's address on the route to another one, if there is a route. Nothing is sent.
pub(crate) fn source_address(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).and_then(|()| socket.local_addr()).ok().map(|local| local.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_resolved_in_the_wanted_family() {
        assert_eq!(resolve("127.0.0.1", 7, true), Ok("127.0.0.1:7".parse().unwrap()));
        assert_eq!(resolve("127.0.0.1", 7, false), Err("127.0.0.1 has no IPv6 address".to_owned()));
        let (sender, inbox) = crate::node::shared::control_inbox::channel().unwrap();
        let mut names = Names::start(sender, true).unwrap();
        (0..2 * ASKED_MAX).for_each(|_| names.ask(Wanted::Seed(3), "localhost", 9));
        assert_eq!(names.pending, [Wanted::Seed(3)]);
        let mut polled = [rustix::event::PollFd::from_borrowed_fd(inbox.bell(), rustix::event::PollFlags::IN)];
        rustix::event::poll(&mut polled, None).unwrap();
        assert_eq!(names.next(), Some((Wanted::Seed(3), Ok(vec!["127.0.0.1:9".parse().unwrap()]))));
        assert!(names.pending.is_empty());
    }

    #[test]
    fn neither_another_order_nor_a_failure_changes_the_addresses() {
        let [one, two]: [SocketAddr; 2] = ["127.0.0.1:9", "127.0.0.2:9"].map(|text| text.parse().unwrap());
        let mut lookup = Lookup::new(0);
        let answers = [Err(String::new()), Ok(vec![one, two]), Ok(vec![two, one]), Err(String::new()), Ok(vec![two])];
        assert_eq!(answers.map(|answer| lookup.on_answer(0, "db", answer)), [false, true, false, false, true]);
    }
}
