//! Warns of a server that was built without optimisation, because its figures would say nothing about Annulus.

use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::endpoints::{ask, connect_within};

const REQUEST: &[u8] = b"*2\r\n$4\r\nINFO\r\n$7\r\nannulus\r\n";
const UNOPTIMISED: &str = "optimised_build:0";
/// The longest time for which the probes delay a run.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Probes the servers, and warns of the first one that is unoptimised.
pub(crate) fn warn_if_unoptimised(addresses: &[SocketAddr]) {
    if let Some(address) = find_unoptimised(addresses.to_vec()) {
        // Stderr may be closed.
        let _ = writeln!(
            std::io::stderr(),
            "annulus-load: warning: the server at {address} was built without optimisation, and is many times slower \
             than a release build; start it with `cargo run --release`"
        );
    }
}

/// The probes run on their own thread, so that one timeout covers connecting, TLS, AUTH and the reply.
fn find_unoptimised(addresses: Vec<SocketAddr>) -> Option<SocketAddr> {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut in_time = addresses.into_iter().take_while(|_| Instant::now() < deadline);
        // The run may have begun without this answer.
        let _ = sender.send(in_time.find(|&address| is_unoptimised(address)));
    });
    receiver.recv_timeout(PROBE_TIMEOUT).ok().flatten()
}

/// Redis, an older Annulus and a server that refuses INFO do not have the field. The run itself reports a silent server.
fn is_unoptimised(address: SocketAddr) -> bool {
    let info = connect_within(address, PROBE_TIMEOUT).and_then(|stream| ask(stream, REQUEST));
    info.is_ok_and(|info| String::from_utf8_lossy(&info).lines().any(|line| line == UNOPTIMISED))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    #[ignore = "needs the whole machine"]
    fn a_run_does_not_wait_for_the_reply_of_a_silent_server() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let started = Instant::now();
        assert_eq!(find_unoptimised(vec![silent.local_addr().unwrap()]), None);
        assert!(started.elapsed() < crate::endpoints::TIMEOUT);
    }
}
