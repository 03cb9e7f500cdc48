//! The handshake commands of client libraries, answered during loading as they are afterwards. Some libraries treat a
//! refused HELLO as fatal, and fail all queued commands.
//!
//! Invariant: nothing here reads or writes keys, or changes the node.

use std::net::SocketAddr;

use annulus_net::resp::writer;

use crate::commands::client_state::{Buffers, ClientState};
use crate::commands::session::{self, SessionCommand};
use crate::commands::table::{self, Command, flag};
use crate::config::Config;
use crate::node::Node;
use crate::node::core_map::CoreMap;
use crate::node::telemetry::metrics::NodeMetrics;

/// Answers handshake commands while the node loads.
pub(in crate::boot) struct Greeter {
    /// A placeholder for the command handlers, in which only the configuration is real. The node's identity may not be
    /// known yet.
    node: Node,
    clients: u64,
}

impl Greeter {
    /// Creates the greeter of a node with this configuration.
    pub fn new(config: &Config) -> Self {
        let (map, listen) = (CoreMap::new(config.partitions, 1), config.listen);
        let node = Node::new(config.clone(), ([0; 16], 1, 1), "0".repeat(40), map, listen, 0, NodeMetrics::new(1));
        Self { node, clients: 0 }
    }

    /// Creates the state of a new client.
    pub fn welcome(&mut self, peer: SocketAddr, local: SocketAddr) -> ClientState {
        self.clients += 1;
        let is_open = self.node.config.runtime.requirepass.is_none();
        ClientState::new(self.clients, (peer, local), is_open, 0)
    }

    /// Answers a handshake command. Returns false for any other command.
    pub fn answer(&self, client: &mut ClientState, args: &[&[u8]], out: &mut Vec<u8>) -> bool {
        let Ok(row) = table::resolve(args[0], args.get(1).copied()) else { return false };
        let Some(command) = row.command().filter(|command| is_greeting(*command)) else { return false };
        if !row.check_arity(args.len()) {
            table::wrong_arity(out, row);
        } else if !client.authenticated && !row.has(flag::NO_AUTH) {
            writer::error(out, "NOAUTH Authentication required.");
        } else {
            let runtime = &self.node.config.runtime;
            let buffers = Buffers::default();
            let mut context = SessionCommand { node: &self.node, core: 0, runtime, client, buffers, now_ms: 0, out };
            let answer = session::run(command, &mut context, args);
            assert_eq!(answer, session::Answer::Done, "a greeting is answered at once");
        }
        true
    }
}

fn is_greeting(command: Command) -> bool {
    use Command::{
        Auth, ClientGetName, ClientId, ClientInfo, ClientNoEvict, ClientNoTouch, ClientSetInfo, ClientSetName,
        CommandCount, CommandDocs, CommandGetKeys, CommandGetKeysAndFlags, CommandInfo, CommandList, ConfigGet, Echo,
        Hello, Help, Reset, Select,
    };
    matches!(
        command,
        Auth | Echo
            | Hello
            | Reset
            | Select
            | ConfigGet
            | Help
            | ClientGetName
            | ClientId
            | ClientInfo
            | ClientNoEvict
            | ClientNoTouch
            | ClientSetInfo
            | ClientSetName
            | Command::Command
            | CommandCount
            | CommandDocs
            | CommandGetKeys
            | CommandGetKeysAndFlags
            | CommandInfo
            | CommandList
    )
}
