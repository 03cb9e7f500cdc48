//! Listening sockets, and the options of the sockets accepted from them.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// Length of the accept queue; the kernel caps it at `somaxconn`.
const BACKLOG: i32 = 4096;
/// Linux refuses a longer time before or between keep-alive probes (`MAX_TCP_KEEPIDLE`).
const KEEPALIVE_MAX: Duration = Duration::from_secs(32_767);

/// Binds and listens. Errors: the kernel's; the caller adds the address.
pub fn bind(address: SocketAddr) -> io::Result<OwnedFd> {
    let listener = TcpListener::bind(address)?;
    // The standard library listens with a backlog of 128; listening again only changes it.
    rustix::net::listen(&listener, BACKLOG)?;
    Ok(listener.into())
}

/// Sets `TCP_NODELAY`, and keep-alive probes to detect a vanished peer (`None` = no probes). The keep-alive time is
/// clamped to the range that the kernel accepts.
pub fn configure(socket: impl AsFd, keepalive: Option<Duration>) -> io::Result<()> {
    use rustix::net::sockopt;
    sockopt::set_tcp_nodelay(&socket, true)?;
    if let Some(idle) = keepalive.map(|idle| idle.clamp(Duration::from_secs(1), KEEPALIVE_MAX)) {
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, idle)?;
        sockopt::set_tcp_keepintvl(&socket, (idle / 3).max(Duration::from_secs(1)))?;
        sockopt::set_tcp_keepcnt(&socket, 3)?;
    }
    Ok(())
}

/// The peer's and our own address of a connected socket.
pub fn addresses(socket: impl AsFd) -> io::Result<(SocketAddr, SocketAddr)> {
    let peer = rustix::net::getpeername(&socket)?.ok_or_else(|| io::Error::other("the socket has no peer"))?;
    let own = rustix::net::getsockname(&socket)?;
    let convert = |address: rustix::net::SocketAddrAny| {
        SocketAddr::try_from(address).map_err(|_| io::Error::other("not an internet address"))
    };
    Ok((convert(peer)?, convert(own)?))
}
