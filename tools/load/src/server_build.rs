//! Warns of a server that was built without optimisation, because its figures would say nothing about Annulus.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::endpoints::{ask, connect_within};

const REQUEST: &[u8] = b"*2\r\n$4\r\nINFO\r\n$7\r\nannulus\r\n";
const UNOPTIMISED: &str = "optimised_build:0";
/// No further server is asked after this time, so that silent members of a cluster do not delay the run for long.
const PATIENCE: Duration = Duration::from_secs(1);

/// Asks the servers, and warns of the first one that is unoptimised.
pub(crate) fn warn_if_unoptimised(addresses: &[SocketAddr]) {
    let started = Instant::now();
    let mut asked = addresses.iter().take_while(|_| started.elapsed() < PATIENCE);
    if let Some(address) = asked.find(|address| is_unoptimised(**address)) {
        // Stderr may be closed.
        let _ = writeln!(
            std::io::stderr(),
            "annulus-load: warning: the server at {address} was built without optimisation, and is many times slower \
             than a release build; start it with `cargo run --release`"
        );
    }
}

/// Redis, an older Annulus and a server that refuses INFO do not have the field. The run itself reports a silent server.
fn is_unoptimised(address: SocketAddr) -> bool {
    let info = connect_within(address, PATIENCE).and_then(|stream| ask(stream, REQUEST));
    info.is_ok_and(|info| String::from_utf8_lossy(&info).lines().any(|line| line == UNOPTIMISED))
}
