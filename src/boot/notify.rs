//! Reports the node's state to systemd, by the datagram protocol of `sd_notify(3)`.
//!
//! * `STATUS=` follows the node's health, with the progress of loading.
//! * `READY=1` is sent once: when the node accepts clients, or when it has waited some seconds for other nodes. Those
//!   may be started only after this `systemctl start` has returned, and the machine's boot must not wait for them.
//! * `STOPPING=1` is never sent. A node that shuts down may re-execute itself (`anew`), and systemd would then kill it
//!   at the stop timeout. The new image inherits the pid and the variable, and reports from the beginning.
//!
//! Invariant: a missing or slow service manager neither stops nor delays the node.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use super::health::Health;
use crate::console::health::Status as _;
use crate::node::Phase;

/// Names the service manager's socket: a path, or `@` and an abstract name.
pub(crate) const VARIABLE: &str = "NOTIFY_SOCKET";

/// How often the health is read before and after `READY=1`.
const STARTING_POLL: Duration = Duration::from_millis(50);
const RUNNING_POLL: Duration = Duration::from_secs(1);
/// After waiting this long for other nodes, the service counts as started.
const PEER_WAIT_MAX: Duration = Duration::from_secs(5);

/// Reports continue until this is dropped.
pub(super) struct Reporting {
    _stop: Sender<()>,
}

/// Starts to report on a separate thread, if a service manager has asked for it.
pub(super) fn start(health: &Arc<Health>) -> Option<Reporting> {
    let name = std::env::var_os(VARIABLE).filter(|name| !name.is_empty())?;
    spawn(&name, Arc::clone(health)).inspect_err(warn).ok()
}

fn spawn(name: &OsStr, health: Arc<Health>) -> io::Result<Reporting> {
    let mut notifier = Notifier::new(name)?;
    notifier.report(&health);
    let (stop, stopped) = channel();
    std::thread::Builder::new().name("notify".into()).spawn(move || {
        while stopped.recv_timeout(notifier.interval()) == Err(RecvTimeoutError::Timeout) {
            notifier.report(&health);
        }
    })?;
    Ok(Reporting { _stop: stop })
}

fn warn(error: &io::Error) {
    tracing::warn!(%error, "the service manager cannot be notified through {VARIABLE}");
}

struct Notifier {
    /// Not connected, because systemd may bind its socket again.
    socket: UnixDatagram,
    address: SocketAddr,
    sent_status: String,
    has_sent_ready: bool,
    has_warned: bool,
    waiting_since: Option<Instant>,
}

impl Notifier {
    fn new(name: &OsStr) -> io::Result<Self> {
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket,
            address,
            sent_status: String::new(),
            has_sent_ready: false,
            has_warned: false,
            waiting_since: None,
        })
    }

    fn interval(&self) -> Duration {
        if self.has_sent_ready || self.has_warned { RUNNING_POLL } else { STARTING_POLL }
    }

    /// Sends what has changed. The next call repeats a failed send.
    fn report(&mut self, health: &Health) {
        let (status, is_started) = match health.phase() {
            Phase::Loading => (health.loading(), self.has_waited_long(health)),
            Phase::Ready => match (health.cannot_serve(), health.catching_up()) {
                (Some(why), _) => (format!("waiting: {why}"), true),
                (None, Some(why)) => (format!("catching up: {why}"), true),
                (None, None) => ("serving".to_owned(), true),
            },
            Phase::Draining => ("stopping".to_owned(), false),
        };
        let ready = if is_started && !self.has_sent_ready { "READY=1\n" } else { "" };
        if ready.is_empty() && status == self.sent_status {
            return;
        }
        let message = format!("{ready}STATUS={}", status.replace('\n', " "));
        match self.socket.send_to_addr(message.as_bytes(), &self.address) {
            Ok(_) => {
                self.sent_status = status;
                self.has_sent_ready |= is_started;
            }
            Err(error) if self.has_warned || error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => {
                warn(&error);
                self.has_warned = true;
            }
        }
    }

    fn has_waited_long(&mut self, health: &Health) -> bool {
        if health.startup.awaited().is_none() {
            self.waiting_since = None;
            return false;
        }
        self.waiting_since.get_or_insert_with(Instant::now).elapsed() >= PEER_WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_reported_and_a_long_wait_for_peers_counts_as_started() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let health = Health::new(1);
        let mut notifier = Notifier::new(path.as_os_str()).unwrap();
        notifier.report(&health);
        let manager = UnixDatagram::bind(&path).unwrap();
        manager.set_nonblocking(true).unwrap();
        let next = |notifier: &mut Notifier| {
            notifier.report(&health);
            let mut bytes = [0; 256];
            let length = manager.recv(&mut bytes).unwrap_or(0);
            String::from_utf8_lossy(&bytes[..length]).into_owned()
        };
        assert_eq!(next(&mut notifier), "STATUS=loading: 0 % done", "the failed send is repeated");
        health.startup.progress.expect(4);
        health.startup.progress.advance(1);
        assert_eq!(next(&mut notifier), "STATUS=loading: 25 % done");
        health.startup.set_awaited(Some("no seed".to_owned()));
        assert_eq!(next(&mut notifier), "STATUS=waiting: no seed");
        notifier.waiting_since = Instant::now().checked_sub(PEER_WAIT_MAX);
        assert_eq!(next(&mut notifier), "READY=1\nSTATUS=waiting: no seed");
        assert_eq!(next(&mut notifier), "");
    }
}
