//! The connections of a script. Commands are separated by `;`. A reply has spaces for its line ends: `*2 $1 v :7`.

use std::net::SocketAddr;

use annulus_history::Request;
use annulus_net::resp::reader;

use crate::clock::{Instant, MILLISECOND};
use crate::nodes::World;
use crate::nodes::machine::client_address;
use crate::nodes::network::{Owner, Segment, SocketId};

/// Within this time a healthy cluster has a write on all replicas, and each core has published its metrics.
const SETTLE: Instant = 45 * MILLISECOND;

/// A script's end of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Client(SocketId);

pub(super) fn bulk(text: &str) -> String {
    format!("${} {text}", text.len())
}

pub(super) fn array<T: AsRef<str>>(elements: &[T]) -> String {
    elements.iter().fold(format!("*{}", elements.len()), |head, element| format!("{head} {}", bulk(element.as_ref())))
}

pub(super) fn integer(reply: &str) -> usize {
    reply.strip_prefix(':').and_then(|digits| digits.parse().ok()).expect(reply)
}

/// The context in a reply to DYN.GET or DYN.PUT.
pub(super) fn context_in(reply: &str) -> String {
    assert!(!reply.starts_with('-'), "{reply}");
    reply.split(' ').find(|part| !part.starts_with(['*', '$'])).expect(reply).to_owned()
}

impl World {
    /// A client of a node's base port, which this core serves.
    pub(super) fn client(&mut self, node: usize, core: u16) -> Client {
        self.client_at(node, core, client_address(node).port())
    }

    /// A client of a core's own port.
    pub(super) fn core_client(&mut self, node: usize, core: u16) -> Client {
        self.client_at(node, core, self.node(node).core_port(core))
    }

    fn client_at(&mut self, node: usize, core: u16, port: u16) -> Client {
        let socket = self.network.connect(Owner::Script, Owner::Core(self.machines[node].core_id(core)));
        self.transmit(socket.other_end(), Segment::ClientOpened(SocketAddr::new(client_address(node).ip(), port)), 0);
        Client(socket)
    }

    /// Closes a connection. The node still receives what was sent.
    pub(super) fn close_client(&mut self, client: Client) {
        self.close(client.0);
    }

    /// Sends a pipeline, and does not wait.
    pub(super) fn say(&mut self, client: Client, commands: &str) {
        self.send(client.0, &Request::parse(commands).encode());
    }

    /// The same for one command with any bytes in its arguments.
    pub(super) fn say_bytes(&mut self, client: Client, command: &[&[u8]]) {
        let commands = vec![command.iter().map(|argument| argument.to_vec()).collect()];
        self.send(client.0, &Request { commands }.encode());
    }

    /// Takes the replies that have arrived.
    pub(super) fn replies(&mut self, client: Client) -> Vec<String> {
        let backlog = self.network.socket(client.0).backlog.get_or_insert_default();
        let mut received = Vec::new();
        for segment in backlog.drain(..) {
            let Segment::Bytes(bytes) = segment else { panic!("the connection ends: {segment:?}") };
            received.extend(bytes);
        }
        let (mut rest, mut replies) = (&received[..], Vec::new());
        while let Some(end) = reader::reply_end(rest, usize::MAX).expect("a node sends valid RESP") {
            replies.push(String::from_utf8_lossy(&rest[..end - 2]).replace("\r\n", " "));
            rest = &rest[end..];
        }
        backlog.push(Segment::Bytes(rest.to_vec()));
        replies
    }

    /// Waits for at least `count` replies.
    #[track_caller]
    pub(super) fn receive(&mut self, client: Client, count: usize) -> Vec<String> {
        let mut replies = Vec::new();
        let outcome = self.run_to("a reply", |world| {
            replies.extend(world.replies(client));
            replies.len() >= count
        });
        assert_eq!(outcome, Ok(()), "after {replies:?}");
        replies
    }

    /// Sends a pipeline, waits for a reply to each command, and lets the cluster settle.
    #[track_caller]
    pub(super) fn ask(&mut self, client: Client, commands: &str) -> Vec<String> {
        self.say(client, commands);
        let mut replies = self.receive(client, commands.split(';').count());
        self.run_for(SETTLE);
        replies.extend(self.replies(client));
        replies
    }

    /// The same, and returns the last reply.
    #[track_caller]
    pub(super) fn ask_last(&mut self, client: Client, commands: &str) -> String {
        self.ask(client, commands).pop().expect("a command has a reply")
    }

    /// Sends a pipeline from each client at once, and returns the last reply of each.
    pub(super) fn race(&mut self, clients: &[Client], commands: impl Fn(usize) -> String) -> Vec<String> {
        for (number, client) in clients.iter().enumerate() {
            self.say(*client, &commands(number));
        }
        let last_reply = |number: usize| self.receive(clients[number], commands(number).split(';').count()).pop();
        (0..clients.len()).flat_map(last_reply).collect()
    }
}
