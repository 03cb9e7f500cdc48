//! Warns of a server that was built without optimisation, because its figures would say nothing about Annulus.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::endpoints::{ask, connect_within};

const REQUEST: &[u8] = b"*2\r\n$4\r\nINFO\r\n$7\r\nannulus\r\n";
const UNOPTIMISED: &str = "optimised_build:0";
/// The timeout of a connection attempt, and the time after which no further server is probed. A server that accepts the
/// connection and stays silent adds the usual timeout of a reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Probes the servers, and warns of the first one that is unoptimised.
pub(crate) fn warn_if_unoptimised(addresses: &[SocketAddr]) {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    for &address in addresses {
        if is_unoptimised(address) {
            // Stderr may be closed.
            let _ = writeln!(
                std::io::stderr(),
                "annulus-load: warning: the server at {address} was built without optimisation, and is many times \
                 slower than a release build; start it with `cargo run --release`"
            );
            return;
        }
        if Instant::now() >= deadline {
            return;
        }
    }
}

/// Redis, an older Annulus and a server that refuses INFO do not have the field. The run itself reports a silent server.
fn is_unoptimised(address: SocketAddr) -> bool {
    let info = connect_within(address, PROBE_TIMEOUT).and_then(|stream| ask(stream, REQUEST));
    info.is_ok_and(|info| String::from_utf8_lossy(&info).lines().any(|line| line == UNOPTIMISED))
}
