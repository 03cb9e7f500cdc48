//! Names a client's request for the list of slow requests. Of its arguments, only the first key is kept.

use annulus_engine::Disk;

use super::dispatch::Dispatch;
use crate::commands::table::{Route, Row, flag};
use crate::commands::{Args, scripts};
use crate::node::telemetry::slow_requests::RequestLabel;

impl<D: Disk> Dispatch<'_, D> {
    /// Labels the request whose reply has just been deferred.
    #[inline]
    pub(super) fn label_deferred(&mut self, row: &'static Row, args: Args<'_>) {
        match self.label(row, args) {
            Some(label) => self.requester.replies.label_last(label),
            None => self.requester.replies.exempt_last_from_timing(),
        }
    }

    /// Lists a slow request that was answered at once.
    #[cold]
    pub(super) fn note_slow(&mut self, row: &'static Row, args: Args<'_>, duration_ns: u64) {
        if let Some(label) = self.label(row, args)
            && self.requester.client.authenticated
        {
            self.core.note_slow(label, self.requester.client.peer, duration_ns);
        }
    }

    /// An operator's command has no label: it may wait for a whole rebalance.
    #[inline]
    fn label(&self, row: &'static Row, args: Args<'_>) -> Option<RequestLabel> {
        if row.has(flag::ADMIN) || !row.check_arity(args.len()) {
            return None;
        }
        let key = match row.route {
            Route::Script => scripts::declared_keys(args).ok().and_then(|keys| keys.first().copied()),
            _ => row.key_argument_in(args).and_then(|at| args.get(at).copied()),
        };
        Some(RequestLabel::new(&row.name, self.requester.client.database, key))
    }
}
