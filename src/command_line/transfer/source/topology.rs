//! The primaries of a source, and the slots of each. A single server is a cluster of one.

use annulus_node_meta::slot::{self, SLOTS};

use super::{Source, source_error, wait_after};
use crate::client::{Pipeline, Reply};
use crate::command_line::admin::AdminError;
use crate::command_line::transfer::TransferError;
use crate::command_line::transfer::connection::Backoff;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in super::super) struct Topology {
    /// Their endpoints in ascending order; never empty. A primary without slots has the keys of one that it imports.
    pub(in super::super) primaries: Vec<String>,
    /// For each slot a position in `primaries`.
    owners: Vec<usize>,
    /// The server that was asked is importing or migrating a slot.
    pub(in super::super) is_resharding: bool,
    /// The source is a single server, which replicates another.
    pub(in super::super) is_replica: bool,
}

impl Topology {
    pub(super) fn single(endpoint: &str) -> Self {
        Self {
            primaries: vec![endpoint.to_owned()],
            owners: vec![0; SLOTS.into()],
            is_resharding: false,
            is_replica: false,
        }
    }

    /// Reads the reply to CLUSTER NODES, whose lines are `id address flags primary ping pong epoch link slots…`.
    fn of_cluster(nodes: &str, asked: &str, has_tls: bool) -> Option<Self> {
        let mut primaries = Vec::new();
        for line in nodes.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let (flags, slots) = (words.get(2)?, words.get(8..)?);
            let has = |wanted: &str| flags.split(',').any(|flag| flag == wanted);
            if has("master") && !(slots.is_empty() && (has("fail") || has("noaddr") || has("handshake"))) {
                primaries.push((endpoint_of(words[1], asked, has_tls)?, slots.to_vec()));
            }
        }
        // A node that was removed from its cluster knows only itself.
        if primaries.iter().all(|(_, slots)| slots.is_empty()) {
            return None;
        }
        primaries.sort();
        let mut topology = Self { primaries: Vec::new(), ..Self::single(asked) };
        for (position, (endpoint, slots)) in primaries.into_iter().enumerate() {
            topology.primaries.push(endpoint);
            for range in slots {
                if range.starts_with('[') {
                    topology.is_resharding = true;
                } else {
                    let (first, last) = range.split_once('-').unwrap_or((range, range));
                    topology.owners.get_mut(first.parse().ok()?..=last.parse().ok()?)?.fill(position);
                }
            }
        }
        Some(topology)
    }

    pub(super) fn primary_of(&self, key: &[u8]) -> &str {
        &self.primaries[self.owners[usize::from(slot::of_key(key))]]
    }

    /// The endpoint that MOVED or ASK names, and whether it is ASK. MOVED also corrects the slot's owner.
    pub(super) fn redirection(&mut self, reply: &Reply, asked: &str) -> Option<(String, bool)> {
        let Reply::Error(text) = reply else { return None };
        let [kind @ ("MOVED" | "ASK"), slot, address] = text.split(' ').collect::<Vec<_>>()[..] else { return None };
        let (host, port) = address.rsplit_once(':')?;
        let endpoint = join(host, port, asked);
        if let ("MOVED", Ok(position)) = (kind, self.primaries.binary_search(&endpoint)) {
            *self.owners.get_mut(slot.parse::<usize>().ok()?)? = position;
        }
        Some((endpoint, kind == "ASK"))
    }
}

/// Reads `ip:port@bus[,hostname[,…]]`. A certificate usually names the host, not its IP address.
fn endpoint_of(address: &str, asked: &str, has_tls: bool) -> Option<String> {
    let (ip, port) = address.split(['@', ',']).next()?.rsplit_once(':')?;
    let name = address.split(',').nth(1).filter(|name| has_tls && !name.is_empty());
    Some(join(name.unwrap_or(ip), port, asked))
}

fn without_link(endpoint: &str) -> AdminError {
    let advice = "name its primary, or promote it with REPLICAOF NO ONE";
    AdminError::Refused(format!("ERR {endpoint} is a replica without its link: {advice}"))
}

/// An empty host stands for that of the server that was asked.
fn join(host: &str, port: &str, asked: &str) -> String {
    let asked_host = asked.rsplit_once(':').map_or(asked, |(host, _)| host);
    format!("{}:{port}", if host.is_empty() { asked_host } else { host })
}

impl Source {
    /// Notes whether the named server is a replica. One that has lost its primary may have the last copy of the keys, so it
    /// is read if it serves them.
    pub(super) fn check_replica(&mut self) -> Result<(), TransferError> {
        let endpoint = self.address.endpoint.clone();
        let info = self.info_once(&endpoint, "default").map_err(source_error)?;
        if info.field("cluster_enabled") == Some("1") {
            return Ok(());
        }
        self.topology.is_replica = info.field("role") == Some("slave");
        if info.field("master_link_status") != Some("down") {
            return Ok(());
        }
        let replies = self.connection(&endpoint).send_once(0, &Pipeline::of(&[b"DBSIZE"])).map_err(source_error)?;
        if replies[0].describe().starts_with("MASTERDOWN") {
            return Err(source_error(without_link(&endpoint)));
        }
        eprintln!(
            "annulus: {endpoint} is a replica without its link, so it may lack some or all of its primary's writes"
        );
        Ok(())
    }

    /// Asks the server that the user has named, or else any primary.
    pub(in super::super) fn refresh_topology(&mut self) -> Result<(), TransferError> {
        let mut backoff = Backoff::new();
        loop {
            let mut found = self.topology_at(&self.address.endpoint.clone());
            for endpoint in self.topology.primaries.clone() {
                found = found.or_else(|error| self.topology_at(&endpoint).or(Err(error)));
            }
            match found {
                Ok(topology) => {
                    self.topology = topology;
                    return Ok(());
                }
                Err(error) => wait_after(error, &mut backoff)?,
            }
        }
    }

    fn topology_at(&mut self, endpoint: &str) -> Result<Topology, AdminError> {
        let info = self.info_once(endpoint, "default")?;
        // INFO lists only the databases that are loaded so far.
        if info.field("loading") == Some("1") {
            return Err(AdminError::Refused(format!("LOADING {endpoint} still loads its data")));
        }
        if info.field("cluster_enabled") != Some("1") {
            // A primary that has become a replica is about to replace its keys.
            if info.field("master_link_status") == Some("down") && !self.topology.is_replica {
                return Err(without_link(endpoint));
            }
            return Ok(Topology { is_replica: info.field("role") == Some("slave"), ..Topology::single(endpoint) });
        }
        let nodes = self.text_once(endpoint, &[b"CLUSTER", b"NODES"])?;
        let topology = Topology::of_cluster(&nodes, endpoint, self.address.login.connector.is_some());
        topology
            .ok_or_else(|| AdminError::Refused(format!("ERR CLUSTER NODES of {endpoint} names no primary with slots")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_primaries_are_those_that_may_have_keys() {
        let nodes = "a :1@10001 myself,master - 0 0 1 connected 0-12181 [5->-c]\n\
                     b 10.0.0.2:2@10002,two,shard-id=x master,fail - 0 0 2 disconnected 12182 12183-16383\n\
                     c 10.0.0.3:3@10003, master - 0 0 3 connected\n\
                     d 10.0.0.4:4@10004 master,fail - 0 0 4 disconnected\n\
                     e 10.0.0.5:5@10005 slave a 0 0 1 connected\n";
        let mut topology = Topology::of_cluster(nodes, "seed:1", true).unwrap();
        assert_eq!(topology.primaries, ["10.0.0.3:3", "seed:1", "two:2"]);
        assert!(topology.is_resharding && topology.primary_of(b"foo") == "two:2");
        let moved = Reply::Error("MOVED 12182 :1".to_owned());
        assert_eq!(topology.redirection(&moved, "seed:2"), Some(("seed:1".to_owned(), false)));
        assert_eq!(topology.primary_of(b"foo"), "seed:1");
        assert!(Topology::of_cluster("a :1@2 myself,master - 0 0 1 connected", "seed:1", false).is_none());
        assert!(Topology::of_cluster("a :1@2 master - 0 0 1 connected 0-16384", "seed:1", false).is_none());
    }
}
