//! Lets one job wait for several pieces of work at once.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// Futures that run beside each other. They make progress only while the job awaits [`Concurrent::next`], which polls
/// them all, so their number has to be small.
pub(in crate::shard) struct Concurrent<F>(Vec<Pin<Box<F>>>);

impl<F: Future> Concurrent<F> {
    pub(in crate::shard) fn new() -> Self {
        Self(Vec::new())
    }

    pub(in crate::shard) fn len(&self) -> usize {
        self.0.len()
    }

    pub(in crate::shard) fn push(&mut self, future: F) {
        self.0.push(Box::pin(future));
    }

    /// The result of a future that has ended; `None` if there is no future left.
    pub(in crate::shard) async fn next(&mut self) -> Option<F::Output> {
        poll_fn(|context| {
            for at in 0..self.0.len() {
                if let Poll::Ready(output) = self.0[at].as_mut().poll(context) {
                    self.0.remove(at);
                    return Poll::Ready(Some(output));
                }
            }
            if self.0.is_empty() { Poll::Ready(None) } else { Poll::Pending }
        })
        .await
    }
}
