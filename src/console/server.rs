//! The HTTP/1.1 server: a bounded accept loop in front of hyper. A connection's first byte tells TLS from plain text.
//!
//! Invariant: at most [`CONNECTIONS_MAX`] connections are open, and a new one is never refused.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures_lite::FutureExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::{self, LocalSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::limits::{CALLS_MAX, CONNECTIONS_MAX, EXCHANGE_MAX, HEAD_BYTES_MAX, RESPONSE_TIMEOUT};
use super::response::{HttpError, Response};

/// The first byte of a TLS connection.
const HANDSHAKE_RECORD: u8 = 22;
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub(crate) type Request = hyper::Request<hyper::body::Incoming>;

/// The content behind a port.
pub(crate) trait Site: Send + 'static {
    /// The state that the site keeps between the requests of one connection.
    type Session: 'static;

    /// The certificate in force; `None` if the port speaks no TLS.
    fn tls(&self) -> Option<TlsAcceptor> {
        None
    }

    async fn answer(&self, request: Request, connection: &HttpConnection<Self::Session>) -> Response;
}

/// One client's connection.
pub(crate) struct HttpConnection<T> {
    pub(super) peer: SocketAddr,
    pub(super) local: SocketAddr,
    pub(super) is_encrypted: Cell<bool>,
    pub(crate) session: Cell<Option<T>>,
    /// `None` during an API call.
    idle_since: Cell<Option<Instant>>,
    calls: Rc<Semaphore>,
}

impl<T> HttpConnection<T> {
    /// Runs an API call, during which no new connection displaces this one.
    pub(super) async fn run(&self, call: impl Future<Output = Result<String, HttpError>>) -> Result<String, HttpError> {
        let _permit = self.calls.try_acquire().map_err(|_| HttpError::unavailable("too many requests in flight"))?;
        self.idle_since.set(None);
        let result = call.await;
        self.mark_idle();
        result
    }

    fn mark_idle(&self) {
        self.idle_since.set(Some(Instant::now()));
    }

    /// Ends when the client has stopped reading, for which hyper has no timeout.
    async fn stalled(&self) {
        let idle = || self.idle_since.get().map_or(Duration::ZERO, |since| since.elapsed());
        while let Some(left) = RESPONSE_TIMEOUT.checked_sub(idle()) {
            sleep(left).await;
        }
    }
}

/// The running thread. Dropping it stops it, too.
#[derive(Debug)]
pub struct HttpServer {
    address: SocketAddr,
    stop: Arc<Notify>,
    thread: Option<JoinHandle<()>>,
}

impl HttpServer {
    /// Binds and starts the thread. An error names the address and the system's reason.
    pub(crate) fn serve(address: SocketAddr, site: impl Site) -> io::Result<Self> {
        Self::spawn(address, site).map_err(|error| io::Error::new(error.kind(), format!("HTTP on {address}: {error}")))
    }

    pub(super) fn spawn(address: SocketAddr, site: impl Site) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _context = runtime.enter();
            TcpListener::from_std(listener)?
        };
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        let thread = std::thread::Builder::new().name("annulus-http".to_owned()).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                let calls = Rc::new(Semaphore::new(CALLS_MAX));
                stopped.notified().or(accept(listener, Rc::new(site), &calls)).await;
                let _ = timeout(EXCHANGE_MAX, calls.acquire_many(CALLS_MAX as u32)).await;
            });
            runtime.shutdown_background();
        })?;
        Ok(Self { address, stop, thread: Some(thread) })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops listening, and waits for requests in flight, at most 2 s.
    pub fn stop(self) {}
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.stop.notify_one();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the HTTP thread panicked");
        }
    }
}

struct OpenConnection<T> {
    state: Rc<HttpConnection<T>>,
    task: task::JoinHandle<()>,
}

async fn accept<S: Site>(listener: TcpListener, site: Rc<S>, calls: &Rc<Semaphore>) {
    let mut open: Vec<OpenConnection<S::Session>> = Vec::new();
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("HTTP cannot accept: {error}");
                // Out of descriptors, most likely: the connection is still there, so do not spin.
                sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let Ok(local) = stream.local_addr() else { continue };
        open.retain(|connection| !connection.task.is_finished());
        if open.len() >= CONNECTIONS_MAX {
            let idle = open.iter().enumerate().filter_map(|(at, it)| Some((it.state.idle_since.get()?, at)));
            let (_, longest) = idle.min().expect("there are fewer calls than connections");
            open.swap_remove(longest).task.abort();
        }
        let state = Rc::new(HttpConnection {
            peer,
            local,
            is_encrypted: Cell::new(false),
            session: Cell::new(None),
            idle_since: Cell::new(Some(Instant::now())),
            calls: Rc::clone(calls),
        });
        let task = task::spawn_local(attend(stream, Rc::clone(&site), Rc::clone(&state)));
        open.push(OpenConnection { state, task });
        // A burst of connections must not displace one whose request has yet to be read.
        task::yield_now().await;
    }
}

async fn attend<S: Site>(mut stream: TcpStream, site: Rc<S>, connection: Rc<HttpConnection<S::Session>>) {
    let served = async {
        if let Err(error) = negotiate(&mut stream, &*site, &connection).await {
            tracing::debug!(peer = %connection.peer, %error, "an HTTP connection has failed");
        }
    };
    served.or(connection.stalled()).await;
    connection.session.take();
    connection.mark_idle();
    // A lingering close: unread input would cause a reset, and the client might lose the response.
    let _ = stream.shutdown().await;
    let _ = timeout(EXCHANGE_MAX, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
}

async fn negotiate<S: Site>(
    stream: &mut TcpStream,
    site: &S,
    connection: &HttpConnection<S::Session>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    if let Some(tls) = site.tls() {
        let mut first = [0];
        timeout(EXCHANGE_MAX, stream.peek(&mut first)).await??;
        if first == [HANDSHAKE_RECORD] {
            let mut stream = timeout(EXCHANGE_MAX, tls.accept(stream)).await??;
            connection.is_encrypted.set(true);
            return exchange(&mut stream, site, connection).await;
        }
    }
    exchange(stream, site, connection).await
}

/// A plain or encrypted stream. As a trait object, it spares a second copy of hyper's code.
trait ByteStream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> ByteStream for T {}

async fn exchange<S: Site>(
    stream: &mut dyn ByteStream,
    site: &S,
    connection: &HttpConnection<S::Session>,
) -> io::Result<()> {
    let service = service_fn(|request| async move {
        connection.mark_idle();
        Ok::<_, Infallible>(site.answer(request, connection).await)
    });
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(EXCHANGE_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        // For probes such as `printf … | nc | grep`.
        .half_close(true)
        .title_case_headers(true)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service)
        .await
        .map_err(io::Error::other)
}
