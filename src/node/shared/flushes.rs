//! The cores' progress in cluster-wide FLUSHALLs, for the control plane.
//!
//! Invariant: a core reports only work that its store has completed.

use std::sync::Mutex;

use annulus_cluster::control_plane::membership::Stamp;
use annulus_object::Clock;

/// The FLUSHALL progress of one core, or of all cores together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CoreFlush {
    /// The newest FLUSHALL request that the core has seen. It assigns only later dots from then on.
    pub heard: Option<Stamp>,
    /// The clock of its newest dot before that request.
    pub stamped: Clock,
    /// Whether a database other than 0 may have had keys at that time.
    pub has_databases: bool,
    /// The core has removed all flushed data up to this clock.
    pub gone: Clock,
}

/// The FLUSHALL progress of each core.
#[derive(Debug)]
pub struct Flushes(Mutex<Box<[CoreFlush]>>);

impl Flushes {
    /// The initial state of `cores` cores.
    pub fn new(cores: u16) -> Self {
        Self(Mutex::new(vec![CoreFlush::default(); usize::from(cores)].into()))
    }

    /// Records a core's progress.
    pub fn note(&self, core: u16, flush: CoreFlush) {
        self.0.lock().expect("a panic ends the process")[usize::from(core)] = flush;
    }

    /// The progress that all cores have reached.
    pub fn of_node(&self) -> CoreFlush {
        let cores = self.0.lock().expect("a panic ends the process");
        CoreFlush {
            heard: cores.iter().map(|core| core.heard).min().flatten(),
            stamped: cores.iter().map(|core| core.stamped).max().unwrap_or(Clock::ZERO),
            has_databases: cores.iter().any(|core| core.has_databases),
            gone: cores.iter().map(|core| core.gone).min().unwrap_or(Clock::ZERO),
        }
    }
}

#[cfg(test)]
mod tests {
    use annulus_cluster::base::ids::NodeId;

    use super::*;

    #[test]
    fn a_node_has_heard_what_all_its_cores_have() {
        let flushes = Flushes::new(2);
        let clock = |ms| Clock::from_unix_ms(ms, 0);
        let heard = Some(Stamp { clock: clock(5), author: NodeId::new(1) });
        flushes.note(1, CoreFlush { heard, stamped: clock(4), has_databases: true, gone: clock(3) });
        assert_eq!((flushes.of_node().heard, flushes.of_node().gone), (None, Clock::ZERO));
        flushes.note(0, CoreFlush { heard, stamped: clock(6), has_databases: false, gone: clock(2) });
        let expected = CoreFlush { heard, stamped: clock(6), has_databases: true, gone: clock(2) };
        assert_eq!(flushes.of_node(), expected);
    }
}
