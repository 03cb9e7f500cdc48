//! An eventfd that wakes a ring from a thread without its own ring.
//!
//! Invariant: while a ring has a bell, exactly one poll of its eventfd is in flight.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use io_uring::{opcode, types};
use rustix::event::{EventfdFlags, eventfd};

use super::{KIND_BELL, Ring, StableBytes, user_data};

/// Wakes a ring from any thread. Wake-ups may be coalesced, but the ring sees at least one.
#[derive(Debug, Clone)]
pub struct Bell(Arc<OwnedFd>);

impl Bell {
    /// Wakes the ring, now or as soon as it sleeps.
    pub fn ring(&self) {
        // This fails only if the counter overflows after 2^64 unread wake-ups, which means that the ring is gone.
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }

    /// Resets the eventfd's counter.
    fn still(&self) {
        let _ = rustix::io::read(&self.0, &mut [0; 8]);
    }
}

impl<B: StableBytes> Ring<B> {
    /// A bell that wakes this ring; the same one every time.
    ///
    /// Errors: the process has no descriptor left.
    pub fn bell(&mut self) -> io::Result<Bell> {
        if let Some(bell) = &self.bell {
            return Ok(bell.clone());
        }
        let bell = Bell(Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?));
        self.arm_bell(&bell);
        self.bell = Some(bell.clone());
        Ok(bell)
    }

    /// Resets and re-arms the eventfd after a wake-up.
    pub(super) fn on_bell(&mut self) {
        let bell = self.bell.clone().expect("only a bell that is there is rung");
        bell.still();
        self.arm_bell(&bell);
    }

    fn arm_bell(&mut self, bell: &Bell) {
        let entry = opcode::PollAdd::new(types::Fd(bell.0.as_raw_fd()), libc::POLLIN as u32).build();
        self.push(entry, user_data(KIND_BELL, 0));
    }
}
