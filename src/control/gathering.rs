//! Batches updates of replica states: the cores' reports, and the states that other nodes send.
//!
//! During a rebalance, hundreds arrive each second, and each iteration that processes one costs an fsync and a new view
//! for every core. Nothing else is delayed: not probes, admin requests, or requests for this node's states.
//!
//! Invariant: the updates are bounded in number, keep their order, and wait no longer than [`GATHER_US`].

use annulus_cluster::control_plane::control_message::likely_tells_holdings;

use super::ToControl;

/// The interval between batches. Requests still go to a node for about twice this long after it has handed off a
/// partition.
const GATHER_US: u64 = 250_000;
/// A batch of this size is processed at once.
const NEWS_MAX: usize = 1024;
/// A longer message holds a node's full states, which is rare. It is not batched.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// The pending batch.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    news: Vec<ToControl>,
    /// The earliest time of the next batch.
    from_us: u64,
}

impl Gathering {
    /// Queues an update of replica states, and returns any other event.
    pub(super) fn keep(&mut self, told: ToControl) -> Option<ToControl> {
        let is_news = match &told {
            ToControl::Report { .. } => true,
            ToControl::Message { bytes, .. } => bytes.len() <= MESSAGE_BYTES_MAX && likely_tells_holdings(bytes),
            _ => false,
        };
        if !is_news {
            return Some(told);
        }
        self.news.push(told);
        None
    }

    /// When the pending batch is due.
    pub(super) fn due_us(&self) -> Option<u64> {
        let is_full = self.news.len() >= NEWS_MAX;
        (!self.news.is_empty()).then_some(if is_full { 0 } else { self.from_us })
    }

    /// Takes the batch if it is due. The first update after an idle period is due at once.
    pub(super) fn take(&mut self, now_us: u64) -> Vec<ToControl> {
        if self.due_us().is_none_or(|due_us| now_us < due_us) {
            return Vec::new();
        }
        self.from_us = now_us + GATHER_US;
        std::mem::take(&mut self.news)
    }

    /// Makes the pending batch due now.
    pub(super) fn hurry(&mut self) {
        self.from_us = 0;
    }
}

#[cfg(test)]
mod tests {
    use annulus_cluster::base::ids::NodeId;
    use annulus_cluster::control_plane::control_message::{write_ask_holdings, write_holdings};
    use annulus_object::Clock;

    use super::*;

    fn message(write: impl FnOnce(&mut Vec<u8>)) -> ToControl {
        let mut bytes = Vec::new();
        write(&mut bytes);
        ToControl::Message { from: NodeId::new(1), bytes }
    }

    fn news() -> ToControl {
        message(|out| write_holdings(out, b"said"))
    }

    #[test]
    fn news_wait_for_each_other_and_nothing_else_does() {
        let mut gathering = Gathering::default();
        assert!(gathering.keep(news()).is_none());
        assert_eq!(gathering.take(7).len(), 1, "the first do not wait");
        assert!(gathering.keep(news()).is_none() && gathering.keep(news()).is_none());
        let request = message(|out| write_ask_holdings(out, NodeId::new(1), (Clock::ZERO, Clock::ZERO)));
        assert!(gathering.keep(request).is_some() && gathering.keep(ToControl::Leave).is_some());
        assert_eq!((gathering.take(6 + GATHER_US).len(), gathering.due_us()), (0, Some(7 + GATHER_US)));
        assert_eq!((gathering.take(7 + GATHER_US).len(), gathering.due_us()), (2, None));
    }

    #[test]
    fn many_news_do_not_wait() {
        let mut gathering = Gathering { from_us: u64::MAX, ..Gathering::default() };
        assert!((0..NEWS_MAX).all(|_| gathering.take(1).is_empty() && gathering.keep(news()).is_none()));
        assert_eq!(gathering.take(1).len(), NEWS_MAX);
    }
}
