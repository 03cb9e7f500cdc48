//! The address that a node gossips as its own, where `announce-host` or `peer-announce` is a name.
//!
//! Other members send datagrams to that address and dial it. The node's own lookup of its name is only a first guess:
//! the name may not exist yet, be stale, have several addresses, or lead to loopback on this machine alone. Datagrams
//! that arrive are the proof.
//!
//! 1. An address at which datagrams arrive is kept.
//! 2. While none arrive, the name is resolved repeatedly, and the node follows it.
//! 3. If that address has never worked, or not for a long time, the node takes the one at which another member's join
//!    request has reached it. A newcomer, which no member probes, alternates with its local address.
//!
//! Invariant: the address is never a wildcard.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use annulus_cluster::control_plane::failure_detector::Arrivals;
use annulus_cluster::control_plane::membership::Endpoint;
use annulus_cluster::control_plane::node::NodeEvent;

use super::names::{self, LOOKUP_EVERY_US, Lookup, Wanted};
use super::{Control, Host};
use crate::config::Config;
use crate::node::view::announced::announced;

/// A member receives about two datagrams a second. After this long without one, its address is in doubt.
const SILENCE_US: u64 = 3_000_000;
/// An address that has worked is given up when members have reached the node only at another one for this long.
const DEAD_US: u64 = 30_000_000;
/// A newcomer that no member has reached tries each address for this long.
const TRIAL_US: u64 = 10_000_000;

/// Chooses this node's address.
#[derive(Debug)]
pub(crate) struct OwnAddress {
    name: Endpoint,
    listen: SocketAddr,
    /// The name is that of `peer-announce`: it leads to a proxy or a NAT, which may be on loopback.
    is_translated: bool,
    lookup: Lookup,
    /// The name has resolved for the first time. Its addresses replace the startup guess even if that works.
    is_first_answer: bool,
    next_lookup_us: u64,
    /// A peer on another machine, and this machine's address on the route to it.
    route: Option<(SocketAddr, Option<IpAddr>)>,
    /// The last address at which a datagram has arrived.
    proven: Option<SocketAddr>,
    /// Used instead of the name's addresses, until those change.
    fallback: Option<SocketAddr>,
    next_trial_us: u64,
}

impl OwnAddress {
    /// Returns `None` if the node announces an IP address rather than a name.
    pub(crate) fn new(config: &Config, now_us: u64) -> Option<Self> {
        let (cluster, name) = (config.cluster.as_ref()?, announced(config, 1, 1).peers);
        name.literal().is_none().then(|| Self {
            name,
            listen: cluster.peer_listen,
            is_translated: cluster.peer_announce.is_some(),
            lookup: Lookup::new(now_us),
            is_first_answer: false,
            next_lookup_us: now_us,
            route: None,
            proven: None,
            fallback: None,
            next_trial_us: now_us + TRIAL_US,
        })
    }

    /// The address to begin with. Blocks for one lookup.
    pub(crate) fn at_start(mut self) -> SocketAddr {
        self.on_answer(0, names::resolve_all(&self.name.host, self.name.port, self.listen.is_ipv4()));
        self.best_of_name(self.local())
    }

    pub(super) fn on_answer(&mut self, now_us: u64, answer: Result<Vec<SocketAddr>, String>) {
        let is_first = self.lookup.addresses().is_empty();
        if self.lookup.on_answer(now_us, &self.name.host, answer) {
            self.is_first_answer |= is_first;
            self.fallback = None;
        }
    }

    /// The address of the peers' socket, as far as this machine knows it.
    fn local(&self) -> SocketAddr {
        let loopback = if self.listen.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        let bound = Some(self.listen.ip()).filter(|ip| !ip.is_unspecified());
        SocketAddr::new(bound.or(self.route.and_then(|(_, source)| source)).unwrap_or(loopback), self.listen.port())
    }

    /// False for a loopback address that does not lead to the socket, or not from the machines of the peers.
    fn is_usable(&self, address: SocketAddr) -> bool {
        !address.ip().is_unspecified()
            && (!address.ip().is_loopback()
                || address == self.listen
                || (self.listen.ip().is_unspecified() && self.local().ip().is_loopback())
                || (self.is_translated && self.lookup.addresses().contains(&address)))
    }

    /// The likeliest address of the name, or the local one if it has none that is usable.
    fn best_of_name(&self, current: SocketAddr) -> SocketAddr {
        let usable = self.lookup.addresses().iter().copied().filter(|address| self.is_usable(*address));
        let rank = |address: &SocketAddr| (*address != self.local(), *address != current, address.ip().is_loopback());
        usable.min_by_key(rank).unwrap_or_else(|| self.local())
    }

    /// Whether the name is to be looked up now.
    fn take_lookup(&mut self, now_us: u64, arrivals: Arrivals) -> bool {
        let is_due = now_us >= self.next_lookup_us && (self.lookup.addresses().is_empty() || !works(now_us, arrivals));
        if is_due {
            self.next_lookup_us = now_us + LOOKUP_EVERY_US;
        }
        is_due
    }

    /// The address to gossip from now on, by the rules of the module.
    fn choose(&mut self, now_us: u64, current: SocketAddr, arrivals: Arrivals, is_newcomer: bool) -> SocketAddr {
        if arrivals.last_us.is_some() {
            self.proven = Some(current);
        }
        let addresses = self.lookup.addresses();
        let is_dead = arrivals.knock.is_some_and(|(_, at_us)| now_us >= at_us + DEAD_US);
        let is_proven = self.proven == Some(current) && addresses.contains(&current) && !is_dead;
        let is_good = works(now_us, arrivals) || is_proven;
        // The startup lookup stays in force until a later lookup succeeds.
        let is_unjudged =
            addresses.is_empty() && (self.is_translated && self.lookup.is_pending() || self.is_usable(current));
        if std::mem::take(&mut self.is_first_answer) {
            return self.best_of_name(current);
        }
        if is_good && self.is_usable(current) {
            return current;
        }
        if let Some((address, _)) = arrivals.knock.filter(|(_, at_us)| now_us >= at_us + SILENCE_US) {
            self.fallback = Some(address);
        } else if is_newcomer && self.proven.is_none() && now_us >= self.next_trial_us {
            self.next_trial_us = now_us + TRIAL_US;
            self.fallback = self.fallback.xor(Some(self.local()));
        }
        let fallback = self.fallback.filter(|address| self.is_usable(*address));
        fallback.unwrap_or_else(|| if is_unjudged { current } else { self.best_of_name(current) })
    }
}

fn works(now_us: u64, arrivals: Arrivals) -> bool {
    arrivals.last_us.is_some_and(|at_us| now_us < at_us + SILENCE_US)
}

impl<H: Host> Control<H> {
    /// Gossips another address as this node's own, if the current one does not work.
    pub(super) fn follow_own_name(&mut self, now_us: u64) {
        let detector = self.control.detector();
        if self.joiner.own_address.is_none() {
            return;
        }
        let mut peers = self.joiner.seed_addresses().chain(detector.members().map(|member| member.address()));
        let remote = peers.find(|peer| !peer.ip().is_loopback());
        drop(peers);
        let Some(own) = &mut self.joiner.own_address else { return };
        let (current, arrivals) = (detector.identity().address(), detector.arrivals());
        let is_lookup_due = own.take_lookup(now_us, arrivals);
        if is_lookup_due {
            self.host.resolve(Wanted::Own, &own.name.host, own.name.port);
        }
        if let Some(remote) = remote.filter(|remote| is_lookup_due || own.route.is_none_or(|(peer, _)| peer != *remote))
        {
            own.route = Some((remote, self.host.source_address(remote)));
        }
        let address = own.choose(now_us, current, arrivals, self.is_newcomer);
        if address != current {
            let (name, resolved) = (&*own.name.host, own.lookup.addresses());
            tracing::info!(name, ?resolved, before = %current, %address, "this node gossips a new address");
            self.event(NodeEvent::Address(address));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Environment, Raw, Sources};

    const SECOND: u64 = 1_000_000;
    const SILENT: Arrivals = Arrivals { last_us: None, knock: None };

    fn at(ip: &str) -> SocketAddr {
        SocketAddr::new(ip.parse().unwrap(), 17_379)
    }

    /// A node on the machine 10.0.0.3 with peers on other machines.
    fn node(listen: &str, announce: (&'static str, &str)) -> OwnAddress {
        let (mut sources, listen) = (Sources::none(), format!("{listen}:7379"));
        for (key, value) in
            [("cluster", "c"), ("secret-file", "/s"), ("requirepass", "p"), ("listen", &listen), announce]
        {
            sources.flag(key, Raw::Text(value.to_owned()));
        }
        let machine = Environment { affinity: vec![0], cpu_quota: None, memory_bytes: 1 << 30 };
        let own = OwnAddress::new(&Config::build(&sources, &machine).unwrap(), 0).unwrap();
        OwnAddress { route: Some((at("10.0.0.1"), Some(at("10.0.0.3").ip()))), ..own }
    }

    fn named(listen: &str, addresses: &[&str]) -> OwnAddress {
        let mut own = node(listen, ("announce-host", "db3"));
        own.on_answer(0, Ok(addresses.iter().copied().map(at).collect()));
        own
    }

    #[test]
    fn the_name_gives_an_address_that_others_can_reach() {
        for (listen, addresses, expected) in [
            ("10.0.0.3", &["127.0.1.1"][..], "10.0.0.3"),
            ("0.0.0.0", &["127.0.1.1"], "10.0.0.3"),
            ("0.0.0.0", &["0.0.0.0"], "10.0.0.3"),
            ("127.0.0.13", &["127.0.0.99"], "127.0.0.13"),
            ("10.0.0.3", &["10.0.0.2", "10.0.0.3"], "10.0.0.3"),
            ("0.0.0.0", &["10.0.0.2", "10.0.0.3", "127.0.1.1"], "10.0.0.3"),
            ("10.0.0.3", &["127.0.1.1", "192.0.2.7"], "192.0.2.7"),
        ] {
            let chosen = named(listen, addresses).choose(0, at("127.0.0.1"), SILENT, false);
            assert_eq!(chosen, at(expected), "{listen} {addresses:?}");
        }
        let mut tunnel = node("10.0.0.3", ("peer-announce", "tunnel:17379"));
        assert_eq!(tunnel.choose(0, at("127.0.0.5"), SILENT, false), at("127.0.0.5"));
        tunnel.on_answer(0, Ok(vec![at("127.0.0.5")]));
        assert_eq!(tunnel.choose(0, at("127.0.0.5"), SILENT, false), at("127.0.0.5"));
    }

    #[test]
    fn the_local_address_stands_in_until_the_name_exists() {
        let mut own = node("0.0.0.0", ("announce-host", "db3"));
        own.on_answer(0, Err("no such name".to_owned()));
        assert_eq!(own.choose(0, at("127.0.0.1"), SILENT, false), at("10.0.0.3"));
        let reached = Arrivals { last_us: Some(9 * SECOND), knock: None };
        assert!(own.take_lookup(9 * SECOND, reached));
        own.on_answer(9 * SECOND, Ok(vec![at("192.0.2.7")]));
        assert_eq!(own.choose(9 * SECOND, at("10.0.0.3"), reached, false), at("192.0.2.7"));
    }

    #[test]
    fn a_name_that_changes_is_followed_once_the_old_address_is_silent() {
        let (mut own, old) = (named("10.0.0.3", &["192.0.2.7"]), at("192.0.2.7"));
        let reached = Arrivals { last_us: Some(SECOND), knock: None };
        assert_eq!(own.choose(SECOND, old, reached, false), old);
        assert!(!own.take_lookup(2 * SECOND, reached) && own.take_lookup(5 * SECOND, reached));
        own.on_answer(2 * SECOND, Ok(vec![at("192.0.2.8")]));
        assert_eq!(own.choose(2 * SECOND, old, reached, false), old);
        assert_eq!(own.choose(5 * SECOND, old, reached, false), at("192.0.2.8"));
    }

    #[test]
    fn the_address_of_a_join_probe_replaces_one_that_has_worked_only_after_a_long_time() {
        let (wrong, right) = (at("10.0.0.99"), at("192.0.2.7"));
        let probed = Arrivals { last_us: None, knock: Some((right, SECOND)) };
        let mut own = named("10.0.0.3", &["10.0.0.99"]);
        assert_eq!([2, 5].map(|second| own.choose(second * SECOND, wrong, probed, false)), [wrong, right]);
        assert_eq!(own.choose(60 * SECOND, right, SILENT, false), right);
        let (mut own, probed) = (named("10.0.0.3", &["10.0.0.99"]), Arrivals { last_us: Some(0), ..probed });
        assert_eq!([2, 30, 31].map(|second| own.choose(second * SECOND, wrong, probed, false)), [wrong, wrong, right]);
    }

    #[test]
    fn a_newcomer_that_nobody_reaches_tries_its_local_address_in_turns() {
        let (mut own, mut current) = (named("10.0.0.3", &["10.0.0.99"]), at("10.0.0.99"));
        for (second, expected) in [(0, "10.0.0.99"), (10, "10.0.0.3"), (15, "10.0.0.3"), (20, "10.0.0.99")] {
            current = own.choose(second * SECOND, current, SILENT, true);
            assert_eq!(current, at(expected), "{second}");
        }
    }
}
