//! How far the cores of this node have come with the FLUSHALLs of their cluster, for its control plane.
//!
//! Invariant: a core says only what its store has done.

use std::sync::Mutex;

use annulus_cluster::control_plane::membership::Stamp;
use annulus_object::Clock;

/// One core, or all of them together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CoreFlush {
    /// The newest question that it has heard: it stamps above it.
    pub heard: Option<Stamp>,
    /// Its newest stamp before that.
    pub stamped: Clock,
    /// It may have had keys of other databases than 0 then.
    pub has_databases: bool,
    /// What is dead up to here has gone.
    pub gone: Clock,
}

/// See the module.
#[derive(Debug)]
pub struct Flushes(Mutex<Box<[CoreFlush]>>);

impl Flushes {
    /// Of so many cores, which have heard nothing.
    pub fn new(cores: u16) -> Self {
        Self(Mutex::new(vec![CoreFlush::default(); usize::from(cores)].into()))
    }

    /// A core has gone on.
    pub fn note(&self, core: u16, flush: CoreFlush) {
        self.0.lock().expect("a panic ends the process")[usize::from(core)] = flush;
    }

    /// What all cores have heard, and let go of.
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
