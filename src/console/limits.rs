//! The limits of the HTTP port. `manual/console.md` lists them.

use std::time::Duration;

/// Connections served at once; a further one displaces the one that has been idle longest.
pub const CONNECTIONS_MAX: usize = 256;
/// API calls in progress. The other connections can be displaced, so a health check always gets in.
pub(super) const CALLS_MAX: usize = CONNECTIONS_MAX / 2;
/// The time that a client may take for each of its TLS handshake, a request's head, and its body.
pub const EXCHANGE_MAX: Duration = Duration::from_secs(2);
/// The time that a client may take to read a response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const HEAD_BYTES_MAX: usize = 8 << 10;
pub(super) const BODY_BYTES_MAX: usize = 256 << 10;
/// The time for which the console waits for a core's reply.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const REPLY_BYTES_MAX: usize = 8 << 20;
/// Valid tokens; a further login ends the one that has been unused longest.
pub(super) const LOGINS_MAX: usize = 1024;
pub(super) const LOGIN_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// The longest user name or password.
pub(super) const CREDENTIAL_BYTES_MAX: usize = 4 << 10;
