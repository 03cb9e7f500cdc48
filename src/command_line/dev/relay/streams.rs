//! The TCP relay: each connection is paired with a new one to the node itself, and one thread per direction copies
//! bytes.
//!
//! Invariant: a thread ends when its stream or the relay does. If the link is cut, it sees the stream's end only after
//! the link is healed.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::delay::{DelayQueue, is_readable_within};
use super::{LOOK, Shared, spawn};

/// Maximum number of connections over all relays. Further ones are closed.
const STREAMS_MAX: usize = 512;
/// The size of the copy buffer.
const PART_BYTES: usize = 64 << 10;
/// The polling interval for new connections.
const ACCEPT_PAUSE: Duration = Duration::from_millis(2);

/// Accepts connections to one node's front address until the relay ends.
pub(super) fn accept(shared: &Arc<Shared>, listener: &TcpListener, to: usize) {
    while !shared.is_stopped() {
        let Ok((stream, source)) = listener.accept() else {
            std::thread::sleep(ACCEPT_PAUSE);
            continue;
        };
        if shared.streams.fetch_add(1, Ordering::AcqRel) >= STREAMS_MAX {
            shared.streams.fetch_sub(1, Ordering::AcqRel);
            continue;
        }
        let from = shared.node_of(source.ip());
        let carried = Arc::clone(shared);
        let begun = spawn("relay-stream".into(), move || {
            let _ = join(&carried, stream, from, to);
            carried.streams.fetch_sub(1, Ordering::AcqRel);
        });
        if begun.is_err() {
            shared.streams.fetch_sub(1, Ordering::AcqRel);
        }
    }
}

/// Dials the node and carries both directions; returns when both have ended.
fn join(shared: &Arc<Shared>, dialled: TcpStream, from: Option<usize>, to: usize) -> io::Result<()> {
    // A cut link would lose the SYN, so the node is not dialled until the link is healed.
    if !shared.wait_passage(from, Some(to)) || !shared.wait_passage(Some(to), from) {
        return Ok(());
    }
    let real = TcpStream::connect(shared.nodes[to].real)?;
    for stream in [&dialled, &real] {
        stream.set_nonblocking(false)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(LOOK))?;
        stream.set_write_timeout(Some(LOOK))?;
    }
    let (back_from, back_to) = (real.try_clone()?, dialled.try_clone()?);
    let carried = Arc::clone(shared);
    let back = std::thread::Builder::new()
        .name("relay-stream".into())
        .spawn(move || carry(&carried, back_from, back_to, Some(to), from))?;
    carry(shared, dialled, real, from, Some(to));
    back.join().expect("carrying does not panic");
    Ok(())
}

/// Carries one direction to its end.
fn carry(shared: &Shared, mut source: TcpStream, mut target: TcpStream, from: Option<usize>, to: Option<usize>) {
    let (mut part, mut queue) = (vec![0; PART_BYTES], DelayQueue::default());
    // The end of the stream waits in the queue as an empty packet.
    let (mut has_ended, mut is_broken) = (false, false);
    while shared.wait_passage(from, to) {
        let delay = shared.faults.delay(from, to);
        match &queue.pop_due(Instant::now(), delay) {
            Some(bytes) if bytes.is_empty() && is_broken => break,
            Some(bytes) if bytes.is_empty() => return drop(target.shutdown(Shutdown::Write)),
            Some(bytes) if write_all(shared, &mut target, bytes).is_err() => break,
            _ => {}
        }
        let wait = queue.wait(Instant::now(), delay);
        if has_ended || !queue.has_room() {
            std::thread::sleep(wait);
        } else if is_readable_within(&source, wait) {
            let read = source.read(&mut part);
            if !read.as_ref().is_err_and(may_go_on) {
                is_broken = read.is_err();
                let count = read.unwrap_or(0);
                has_ended = count == 0;
                queue.push(Instant::now(), &part[..count]);
            }
        }
    }
    let _ = source.shutdown(Shutdown::Both);
    let _ = target.shutdown(Shutdown::Both);
}

/// Writes everything, however long the other side does not read, unless the relay ends.
fn write_all(shared: &Shared, target: &mut TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match target.write(bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => bytes = &bytes[count..],
            Err(error) if may_go_on(&error) && !shared.is_stopped() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn may_go_on(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}
