//! Measures how long clients wait for an event-loop iteration. The engine's admission controller paces background work by that.

/// Tells the iterations that served clients from those that did only background work.
#[derive(Debug, Default)]
pub(super) struct Iterations {
    /// A number that grows whenever the core serves a client: its own, another core's or another node's.
    served: u64,
    /// The duration of the last iteration, if it served no client.
    background_us: u64,
}

impl Iterations {
    /// The wait of this iteration's requests; `None` if there were none. They may have arrived at the start of a
    /// background iteration before it.
    pub(super) fn client_wait_us(&mut self, served: u64, took_us: u64) -> Option<u64> {
        if std::mem::replace(&mut self.served, served) == served {
            self.background_us = took_us;
            return None;
        }
        Some(std::mem::take(&mut self.background_us) + took_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_also_wait_for_the_background_iteration_before_them() {
        let mut iterations = Iterations::default();
        let waits = [(0, 900), (0, 700), (5, 40), (6, 50)].map(|(served, us)| iterations.client_wait_us(served, us));
        assert_eq!(waits, [None, None, Some(740), Some(50)]);
    }
}
