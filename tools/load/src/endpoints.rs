//! Routes requests: to one address, or by hash slot to the nodes of a cluster.
//!
//! Invariant: every slot has an endpoint, and an endpoint keeps its number when the slot map is read again.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use crc::{CRC_16_XMODEM, Crc, Table};

use annulus_net::tls::Stream;

use crate::reply::{self, Reply};

const SLOTS: usize = 16_384;
/// Timeout for connecting, and for replies before a run.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a CLUSTER SLOTS reply.
const REPLY_BYTES_MAX: usize = 16 << 20;

static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// A failure to reach the server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EndpointError {
    /// The name does not resolve.
    #[error("{endpoint:?} is no HOST:PORT that can be resolved: {error}")]
    Unresolved {
        /// As given.
        endpoint: String,
        /// The resolver's error.
        error: io::Error,
    },
    /// No server replies at the address.
    #[error("no server answers at {address}: {error}")]
    Absent {
        /// The address.
        address: SocketAddr,
        /// The I/O error.
        error: io::Error,
    },
    /// The server's reply is not a slot map.
    #[error(
        "{address} is no cluster: CLUSTER SLOTS answered {answer:?}; leave --cluster away, or ask a node of a cluster"
    )]
    NoCluster {
        /// The address.
        address: SocketAddr,
        /// The reply, truncated.
        answer: String,
    },
}

/// The addresses, and which slot belongs to which.
#[derive(Debug, Clone)]
pub(crate) struct Endpoints {
    addresses: Vec<SocketAddr>,
    /// Empty unless keys are routed by slot.
    of_slot: Vec<u16>,
    /// By endpoint: whether it has a slot.
    is_primary: Vec<bool>,
}

impl Endpoints {
    /// Addresses, separated by commas, each of which takes any request.
    pub(crate) fn listed(endpoints: &str) -> Result<Self, EndpointError> {
        let addresses = endpoints.split(',').map(resolve).collect::<Result<Vec<_>, _>>()?;
        addresses.iter().try_for_each(|address| connect(*address).map(drop))?;
        Ok(Self { is_primary: vec![true; addresses.len()], addresses, of_slot: Vec::new() })
    }

    /// Asks the first of these nodes that answers for all others.
    pub(crate) fn cluster(endpoints: &str) -> Result<Self, EndpointError> {
        let ask = |endpoint| Self::query(resolve(endpoint)?, Vec::new());
        let mut seeds = endpoints.split(',');
        let first = ask(seeds.next().unwrap_or_default());
        seeds.fold(first, |found, seed| found.or_else(|_| ask(seed)))
    }

    /// Asks an endpoint for the current slot map.
    pub(crate) fn refreshed(self, asked: usize) -> Result<Self, EndpointError> {
        Self::query(self.addresses[asked], self.addresses)
    }

    fn query(address: SocketAddr, known: Vec<SocketAddr>) -> Result<Self, EndpointError> {
        let stream = connect(address)?;
        let answer = ask(stream, b"*2\r\n$7\r\nCLUSTER\r\n$5\r\nSLOTS\r\n")
            .map_err(|error| EndpointError::Absent { address, error })?;
        Self::from_slots(&answer, address, known).ok_or_else(|| EndpointError::NoCluster {
            address,
            answer: String::from_utf8_lossy(&answer[..answer.len().min(120)]).into_owned(),
        })
    }

    fn from_slots(answer: &[u8], asked: SocketAddr, mut addresses: Vec<SocketAddr>) -> Option<Self> {
        let mut of_slot = vec![u16::MAX; SLOTS];
        // An empty host means the one that was asked. Each name is resolved once.
        let mut hosts = HashMap::from([(&b""[..], Some(asked.ip()))]);
        let (Reply::Array(count, bytes), _) = reply::parse(answer).ok()?? else { return None };
        for range in reply::elements(count, bytes) {
            let Reply::Array(count, bytes) = range else { return None };
            let fields = reply::elements(count, bytes);
            let [Reply::Integer(first), Reply::Integer(last), Reply::Array(count, bytes), ..] = fields[..] else {
                return None;
            };
            let node = reply::elements(count, bytes);
            let [Reply::Bulk(host), Reply::Integer(port), ..] = node[..] else { return None };
            let ip = (*hosts.entry(host).or_insert_with(|| resolve_host(host, asked)))?;
            let address = SocketAddr::new(ip, u16::try_from(port).ok()?);
            let index = addresses.iter().position(|other| *other == address).unwrap_or_else(|| {
                addresses.push(address);
                addresses.len() - 1
            });
            let slots = usize::try_from(first).ok()?..=usize::try_from(last).ok()?;
            of_slot.get_mut(slots)?.fill(u16::try_from(index).ok()?);
        }
        let mut is_primary = vec![false; addresses.len()];
        for index in &of_slot {
            // This fails for a slot without an endpoint.
            *is_primary.get_mut(usize::from(*index))? = true;
        }
        Some(Self { addresses, of_slot, is_primary })
    }

    /// Whether requests are routed to this endpoint.
    pub(crate) fn is_primary(&self, endpoint: usize) -> bool {
        self.is_primary[endpoint]
    }

    /// By endpoint: whether `newer` gives one of its slots to another.
    pub(crate) fn losing_slots(&self, newer: &Self) -> Vec<bool> {
        let mut loses = vec![false; self.addresses.len()];
        for (old, new) in self.of_slot.iter().zip(&newer.of_slot) {
            loses[usize::from(*old)] |= old != new;
        }
        loses
    }

    /// Every address.
    pub(crate) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// True if keys are routed by slot.
    pub(crate) fn is_cluster(&self) -> bool {
        !self.of_slot.is_empty()
    }

    /// The number of the endpoint of a hash tag, or of a key without one.
    pub(crate) fn of_key(&self, key: &[u8]) -> usize {
        if self.of_slot.is_empty() {
            return 0;
        }
        usize::from(self.of_slot[usize::from(CRC16.checksum(key)) % SLOTS])
    }
}

/// An address of an announced host, if possible of the family in which a node has answered.
fn resolve_host(host: &[u8], asked: SocketAddr) -> Option<IpAddr> {
    let addresses = (str::from_utf8(host).ok()?, 0).to_socket_addrs().ok()?;
    addresses.map(|address| address.ip()).min_by_key(|ip| ip.is_ipv4() != asked.is_ipv4())
}

/// The text between the first `{` and the next `}`, unless it is empty.
pub(crate) fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    let length = rest.iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| &rest[..length])
}

/// The first address of a name.
pub(crate) fn resolve(endpoint: &str) -> Result<SocketAddr, EndpointError> {
    let unresolved = |error| EndpointError::Unresolved { endpoint: endpoint.to_owned(), error };
    let mut addresses = endpoint.to_socket_addrs().map_err(unresolved)?;
    addresses.next().ok_or_else(|| unresolved(io::Error::other("the name has no address")))
}

/// Connects with `TCP_NODELAY` and the default timeout.
pub(crate) fn connect(address: SocketAddr) -> Result<Stream, EndpointError> {
    connect_within(address, TIMEOUT).map_err(|error| EndpointError::Absent { address, error })
}

/// Like [`connect`], with the given timeout.
pub(crate) fn connect_within(address: SocketAddr, timeout: Duration) -> io::Result<Stream> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    crate::credentials::open(stream)
}

/// Sends one request, and returns its whole reply.
pub(crate) fn ask(mut stream: Stream, request: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(request)?;
    let deadline = Instant::now() + TIMEOUT;
    let mut answer = Vec::new();
    let mut part = [0; 4096];
    loop {
        if let Some((_, length)) = reply::parse(&answer).map_err(io::Error::other)? {
            answer.truncate(length);
            return Ok(answer);
        }
        let bytes = stream.read(&mut part)?;
        if bytes == 0 || answer.len() > REPLY_BYTES_MAX || Instant::now() > deadline {
            return Err(io::Error::other("the answer did not come whole"));
        }
        answer.extend_from_slice(&part[..bytes]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASKED: &str = "127.0.0.1:7000";

    fn parsed(answer: &str) -> Option<Endpoints> {
        Endpoints::from_slots(answer.replace(' ', "\r\n").as_bytes(), ASKED.parse().unwrap(), Vec::new())
    }

    #[test]
    fn slots_are_spread_over_the_nodes_that_own_them() {
        let node = |host: &str, port: u16| format!("*2 ${} {host} :{port} ", host.len());
        let first = format!("*3 :0 :8191 {}", node("127.0.0.1", 7001));
        let second = format!("*3 :8192 :16383 {}", node("", 7002));
        let endpoints = parsed(&format!("*2 {first}{second}")).unwrap();
        assert_eq!(endpoints.addresses(), ["127.0.0.1:7001".parse().unwrap(), "127.0.0.1:7002".parse().unwrap()]);
        let named = parsed(&format!("*1 *3 :0 :16383 {}", node("localhost", 7001))).unwrap();
        assert_eq!(named.addresses(), &endpoints.addresses()[..1]);
        // Slots 12739 and 5061.
        assert_eq!((endpoints.of_key(b"123456789"), endpoints.of_key(b"bar")), (1, 0));
        assert_eq!([&b"a{b}{c}"[..], b"{}{b}", b"{b"].map(hash_tag), [Some(&b"b"[..]), None, None]);
        assert!(parsed(&format!("*1 {first}")).is_none(), "some slots belong to nobody");
        assert!(parsed("-ERR\u{a0}no ").is_none());
    }

    #[test]
    fn who_is_not_there_is_named() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let error = Endpoints::listed(&free.to_string()).unwrap_err().to_string();
        assert!(error.contains("no server answers") && error.contains(&free.to_string()), "{error}");
        assert!(Endpoints::listed("nonsense").unwrap_err().to_string().contains("HOST:PORT"));
    }
}
