//! Warns of a server that was built without optimisation, because its figures would say nothing about Annulus.

use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

use crate::endpoints::{ask, connect_within};

const REQUEST: &[u8] = b"*2\r\n$4\r\nINFO\r\n$7\r\nannulus\r\n";
const UNOPTIMISED: &str = "optimised_build:0";
/// The longest time for which the probes delay a run.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A cluster has an address for each core, so only the first addresses are probed.
const PROBES_MAX: usize = 64;

/// Probes the servers, and warns if one of them is unoptimised.
pub(crate) fn warn_if_unoptimised(addresses: &[SocketAddr]) {
    if let Some(address) = find_unoptimised(addresses) {
        // Stderr may be closed.
        let _ = writeln!(
            std::io::stderr(),
            "annulus-load: warning: the server at {address} was built without optimisation, and is many times slower \
             than a release build; start it with `cargo run --release`"
        );
    }
}

/// Each probe has its own thread, so that a silent server hides no other, and one timeout covers connecting, TLS, AUTH
/// and the reply.
fn find_unoptimised(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    let (sender, receiver) = mpsc::channel();
    for &address in addresses.iter().take(PROBES_MAX) {
        let sender = sender.clone();
        std::thread::spawn(move || {
            if is_unoptimised(address) {
                // The run may have begun without this answer.
                let _ = sender.send(address);
            }
        });
    }
    // The wait ends early when all probes have ended.
    drop(sender);
    receiver.recv_timeout(PROBE_TIMEOUT).ok()
}

/// Redis, an older Annulus and a server that refuses INFO do not have the field. The run itself reports a silent server.
fn is_unoptimised(address: SocketAddr) -> bool {
    let info = connect_within(address, PROBE_TIMEOUT).and_then(|stream| ask(stream, REQUEST));
    info.is_ok_and(|info| String::from_utf8_lossy(&info).lines().any(|line| line == UNOPTIMISED))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;
    use std::time::Instant;

    use super::*;

    #[test]
    #[ignore = "needs the whole machine"]
    fn a_run_does_not_wait_for_the_reply_of_a_silent_server() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let started = Instant::now();
        assert_eq!(find_unoptimised(&[silent.local_addr().unwrap()]), None);
        assert!(started.elapsed() < crate::endpoints::TIMEOUT);
    }

    #[test]
    #[ignore = "needs the whole machine"]
    fn a_silent_server_does_not_hide_an_unoptimised_one() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let unoptimised = TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = [silent.local_addr().unwrap(), unoptimised.local_addr().unwrap()];
        std::thread::spawn(move || {
            let (mut stream, _) = unoptimised.accept().unwrap();
            stream.read_exact(&mut [0; REQUEST.len()]).unwrap();
            write!(stream, "${}\r\n{UNOPTIMISED}\r\n", UNOPTIMISED.len()).unwrap();
        });
        assert_eq!(find_unoptimised(&addresses), Some(addresses[1]));
    }
}
