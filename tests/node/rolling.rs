//! Rolling restart, upgrade and downgrade of three real nodes under a verifying load. The nodes restart unchanged, then
//! as the next release, which has one more protocol version and capability, and then one is rolled back. Clients notice
//! only that their connection ended.
//!
//! The cluster's secret is replaced the same way, and a node gets another number of cores.
//!
//! The next version is this one with a switch that only development builds have: `src/peers/offered.rs`.

use crate::relayed_cluster::{Cluster, write_secret};
use annulus_net::handshake::ENCRYPTS;
use std::collections::BTreeMap;
use support::figures::{fields, members_status, status};
use support::resp::Reply;
use support::wait_until;

const NODES: usize = 3;
/// Ended as soon as all is done; by itself it would take longer.
const LOAD: &str = "--seconds 240 --clients 9 --keys 4 --rate 600 --settle 60 --patience 20000";
/// Of so many acknowledged writes one may be in doubt: a busy machine takes a second over some.
const WRITES_PER_DOUBT: u64 = 100;
/// What makes a node the next version.
const NEXT: (&str, &str) = ("ANNULUS_NEXT_VERSION", "1");

/// As which version nodes run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    This,
    Next,
}

impl Version {
    /// What a node of it offers: its newest version of the protocol, and capabilities.
    fn offers(self) -> (i64, u64) {
        let this = i64::from(*annulus_net::handshake::VERSIONS.end());
        match self {
            Version::This => (this, ENCRYPTS),
            Version::Next => (this + 1, ENCRYPTS | 1 << 63),
        }
    }
}

/// A clean restart, and the node is there again for all others.
fn restart(cluster: &mut Cluster, number: usize, version: Version) {
    cluster.stop(number);
    cluster.restart_with(number, |options| match version {
        Version::This => options,
        Version::Next => options.environment(NEXT.0, NEXT.1),
    });
    cluster.wait_members(&[0, 1, 2], NODES, NODES);
}

/// What the two ends of a link have agreed on: as one of the nodes says, of one of its links.
#[derive(Debug, PartialEq, Eq)]
struct Agreed {
    of: usize,
    with: usize,
    version: i64,
    capabilities: u64,
}

/// Of all links of all nodes that stand between cores.
fn links(cluster: &Cluster) -> Vec<Agreed> {
    let mut clients: Vec<_> = (0..NODES).map(|number| cluster.client(number)).collect();
    let ids: Vec<Reply> = clients.iter_mut().map(|client| client.words("CLUSTER MYID")).collect();
    let mut all = Vec::new();
    for (of, client) in clients.iter_mut().enumerate() {
        for link in client.words("CLUSTER LINKS").items().iter().map(fields) {
            let capabilities = String::from_utf8_lossy(link["capabilities"].bytes()).into_owned();
            all.push(Agreed {
                of,
                with: ids.iter().position(|id| *id == link["node"]).expect("nodes have one core each"),
                version: link["protocol"].integer(),
                capabilities: u64::from_str_radix(&capabilities, 16).expect("hexadecimal digits"),
            });
        }
    }
    all
}

/// Waits until every pair of nodes has links, and all of them speak the lower version with what both ends can do; gives how many.
fn wait_agreed(cluster: &Cluster, versions: &[Version; NODES]) -> usize {
    let mut found = Vec::new();
    wait_until(&format!("links between {versions:?} to agree"), || {
        found = links(cluster);
        let is_agreed = |link: &Agreed| {
            let [(our_version, ours), (their_version, theirs)] =
                [link.of, link.with].map(|node| versions[node].offers());
            (link.version, link.capabilities) == (our_version.min(their_version), ours & theirs)
        };
        let pairs = (0..NODES).flat_map(|of| (0..NODES).map(move |with| (of, with))).filter(|(of, with)| of != with);
        pairs.into_iter().all(|pair| found.iter().any(|link| (link.of, link.with) == pair))
            && found.iter().all(is_agreed)
    });
    found.len()
}

/// Waits until every node's map says which version each member speaks.
fn wait_announced(cluster: &Cluster, versions: &[Version; NODES]) {
    let id = |number: usize| status(&mut cluster.client(number))["node_id"].clone();
    let expected: Vec<(Reply, i64)> = (0..NODES).map(|number| (id(number), versions[number].offers().0)).collect();
    let is_known = |members: &[BTreeMap<String, Reply>], (id, version): &(Reply, i64)| {
        members.iter().any(|member| member["node"] == *id && member["protocol"] == Reply::Integer(*version))
    };
    for number in 0..NODES {
        wait_until("the map to tell the versions", || {
            let members = members_status(&mut cluster.client(number));
            expected.iter().all(|one| is_known(&members, one))
        });
    }
}

/// A connection that ends, and what a client is told that comes while its node goes or is not back yet.
fn is_expected(kind: &str) -> bool {
    matches!(kind, "disconnected" | "TRYAGAIN" | "NOQUORUM" | "LOADING" | "INDOUBT")
}

/// As the manual has it (configuration, "Passwords and secrets"): the new one above the old one everywhere, then the new one
/// alone. Whoever has been restarted is heard by all others, and hears them.
#[test]
#[ignore = "slow"]
fn to_another_secret() {
    let mut cluster = Cluster::start("rolling-secret", NODES);
    let file = cluster.path().join("secret");
    let old = std::fs::read_to_string(&file).expect("the cluster has a secret");
    let new = "another secret that only these nodes know";
    for secrets in [format!("{new}\n{old}"), new.to_owned()] {
        write_secret(&file, &secrets);
        (0..NODES).for_each(|number| restart(&mut cluster, number, Version::This));
        println!("{} links", wait_agreed(&cluster, &[Version::This; NODES]));
    }
    (0..NODES).for_each(|number| cluster.node(number).expect_alive());
}

/// Until its peers have heard of the change, they send to the cores that had the partitions before.
#[test]
#[ignore = "slow"]
fn to_more_cores_and_back() {
    let mut cluster = Cluster::start("rolling-cores", NODES);
    let load = cluster.torture(LOAD);
    cluster.expect_load();
    for cores in [2.min(support::processors()), 1] {
        cluster.stop(1);
        cluster.restart_with(1, |options| options.without("--cores").cores(cores));
        cluster.wait_members(&[0, 1, 2], NODES, NODES);
        cluster.expect_load();
    }
    let outcome = load.end();
    assert!(outcome.acknowledged() > 0 && outcome.kinds().into_iter().all(is_expected), "{:?}", outcome.kinds());
    cluster.wait_converged();
    (0..NODES).for_each(|number| cluster.node(number).expect_alive());
}

#[test]
#[ignore = "slow"]
fn to_the_next_version_and_one_back() {
    use Version::{Next, This};
    let mut cluster = Cluster::start("rolling", NODES);
    let mut versions = [This; NODES];
    println!("{} links of {versions:?}", wait_agreed(&cluster, &versions));
    let load = cluster.torture(LOAD);
    cluster.expect_load();
    let steps = [(0, This), (1, This), (2, This), (0, Next), (1, Next), (2, Next), (1, This), (1, Next)];
    for (number, version) in steps {
        restart(&mut cluster, number, version);
        versions[number] = version;
        println!("{} links of {versions:?}", wait_agreed(&cluster, &versions));
        wait_announced(&cluster, &versions);
        cluster.expect_load();
    }
    assert_eq!(versions, [Next; NODES]);
    let outcome = load.end();
    let (acknowledged, failed, reconnects) = (outcome.acknowledged(), outcome.failed(), outcome.reconnects());
    println!("{} restarts: acknowledged {acknowledged}, survived {acknowledged}, lost 0", steps.len());
    println!("{failed} attempts failed, {reconnects} connections anew");
    assert!(acknowledged > 1_000, "{acknowledged} writes are too few to show anything");
    let doubts = outcome.errors("INDOUBT");
    assert!(failed <= 2 * reconnects + doubts, "{failed} attempts failed");
    let unexpected: Vec<&str> = outcome.kinds().into_iter().filter(|kind| !is_expected(kind)).collect();
    assert!(unexpected.is_empty(), "errors that no restart explains: {unexpected:?}");
    assert!(doubts <= acknowledged / WRITES_PER_DOUBT, "{doubts} writes in doubt");
    cluster.wait_converged();
    (0..NODES).for_each(|number| cluster.node(number).expect_alive());
}
