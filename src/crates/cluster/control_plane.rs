//! The control plane, one for each node: membership, gossip and failure detection (Dynamo, section 4.8).

pub mod control_message;
pub mod datagram;
pub mod failure_detector;
pub mod flushall;
pub mod gossip;
pub mod membership;
pub mod node;
pub mod reachability;
pub mod route_table;
pub mod users;
