//! A node's statistics and status: INFO fields, and the Merkle roots of its partitions.
//!
//! Invariant: a missing field is a failure, never zero.

use super::resp::{Client, Reply};
use std::collections::BTreeMap;

/// A snapshot of one INFO section.
#[derive(Clone, Debug)]
pub struct Figures(String);

impl Figures {
    /// Fetches the section `annulus`.
    pub fn of(client: &mut Client) -> Self {
        Self::of_section(client, "annulus")
    }

    /// Fetches the given section.
    pub fn of_section(client: &mut Client, section: &str) -> Self {
        let reply = client.words(&format!("INFO {section}"));
        Figures(String::from_utf8_lossy(reply.bytes()).into_owned())
    }

    /// A field that is a number.
    pub fn get(&self, name: &str) -> u64 {
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(':')?.trim().parse().ok();
        self.0.lines().find_map(value).unwrap_or_else(|| panic!("INFO has no number {name}:\n{}", self.0))
    }

    /// The counters of log flushes and compactions.
    pub fn background(&self) -> [u64; 7] {
        let names =
            ["drains", "compactions", "compactions_failed", "compaction_read_bytes", "compaction_written_bytes"];
        let [drains, compactions, failed, read, written] = names.map(|name| self.get(name));
        [drains, compactions, failed, read, written, self.get("tombstones_reaped"), self.get("segments_recycled")]
    }
}

/// Parses a map in its RESP2 form.
pub fn fields(reply: &Reply) -> BTreeMap<String, Reply> {
    let pairs = reply.items().chunks(2);
    pairs.map(|pair| (String::from_utf8_lossy(pair[0].bytes()).into_owned(), pair[1].clone())).collect()
}

/// The node's own status fields.
pub fn status(client: &mut Client) -> BTreeMap<String, Reply> {
    let reply = client.words("DYN.ADMIN STATUS");
    fields(fields(&reply).get("node").unwrap_or_else(|| panic!("no node in {reply}")))
}

/// The status fields of each member, as this node reports them.
pub fn members_status(client: &mut Client) -> Vec<BTreeMap<String, Reply>> {
    let reply = client.words("DYN.ADMIN STATUS");
    let members = fields(&reply).remove("members").unwrap_or_else(|| panic!("no members in {reply}"));
    members.items().iter().map(fields).collect()
}

/// The root of every partition that has one, as hexadecimal digits.
pub type Roots = BTreeMap<u16, String>;

/// Whether it is the root of an empty tree.
pub fn is_empty_root(root: &str) -> bool {
    root.bytes().all(|digit| digit == b'0')
}

/// The Merkle roots in a node's memory.
pub fn roots(client: &mut Client) -> Roots {
    let reply = client.words("DYN.ADMIN MERKLE");
    let root = |fields: &Reply| {
        let field = |name: &[u8]| {
            let pair = fields.items().chunks(2).find(|pair| pair[0].bytes() == name);
            pair.unwrap_or_else(|| panic!("no {} in {fields}", name.escape_ascii()))[1].clone()
        };
        let partition = u16::try_from(field(b"partition").integer()).expect("a partition's number");
        (partition, String::from_utf8_lossy(field(b"root").bytes()).into_owned())
    };
    reply.items().iter().map(root).filter(|(_, root)| !is_empty_root(root)).collect()
}
