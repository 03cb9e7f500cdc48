//! WATCH, and reads of watched keys. Their one round records the versions of the keys, which EXEC compares.

use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::units::{Source, Units, failure_of};
use super::{Kind, Next, Step};
use crate::commands::client_state::ClientState;
use crate::commands::table::{Route, Row, flag};
use crate::commands::unit::Ran;
use crate::commands::{Args, transactions};
use crate::shard::execution::request::ReplyBytes;
use crate::shard::routing::dispatch::{Dispatch, DispatchResult, check_keys};
use crate::shard::routing::signal::{Signal, SignalKind};

/// Such a command in flight.
pub(super) struct Watch {
    /// The units of the watched keys, each with its key's stored name.
    watched: Vec<(usize, Vec<u8>)>,
    /// The reply of a read; `None` for WATCH itself.
    read: Option<Source>,
}

impl<D: Disk> Dispatch<'_, D> {
    /// WATCH.
    pub(super) fn watch(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let client = &mut self.requester.client;
        if transactions::open(client).is_some() {
            self.reply(|out| writer::error(out, "ERR WATCH inside MULTI is not allowed"));
            return Ok(());
        }
        let database = client.database;
        let transaction = client.transaction.get_or_insert_default();
        check_keys(database, row, args)?;
        let mut units = Units::default();
        for key in &args[1..] {
            let name = database.name(key);
            if !transaction.watched.contains_key(&name) {
                transaction.share.retain(&self.core.transactions, &name, !self.core.cluster.is_standalone())?;
                self.routing.signal(self.core, &Signal::about(SignalKind::Retain, &name));
                units.of(name);
            }
        }
        let (watch, first) = Watch::begin(units, None, |_| true);
        self.begin((Kind::Watch(watch), first), true);
        Ok(())
    }

    /// Runs a read of watched keys so that their versions are compared. In a cluster two reads may reach different
    /// replicas: without this, WATCH and EXEC could both see a write that the GET between them has missed. Returns false
    /// for any other command.
    pub(super) fn reads_watched(&mut self, row: &'static Row, args: Args<'_>) -> bool {
        let ClientState { database, transaction: Some(transaction), .. } = &self.requester.client else { return false };
        let is_read = row.has(flag::READONLY) && matches!(row.route, Route::OneKey | Route::Gather(_));
        if self.core.cluster.is_standalone() || !is_read || check_keys(*database, row, args).is_err() {
            return false;
        }
        let mut units = Units::default();
        let read = units.add(*database, row, args);
        let (watch, first) = Watch::begin(units, Some(read), |name| transaction.watched.contains_key(name));
        if watch.watched.is_empty() {
            return false;
        }
        self.begin((Kind::Watch(watch), first), true);
        true
    }
}

impl Watch {
    fn begin(units: Units, read: Option<Source>, is_watched: impl Fn(&[u8]) -> bool) -> (Self, Step) {
        let mut units = units.into_vec();
        let mut watched = Vec::new();
        for (index, unit) in units.iter_mut().enumerate() {
            if is_watched(&unit.name) {
                unit.tell_version();
                watched.push((index, unit.name.clone()));
            }
        }
        (Self { watched, read }, Step::Round(units))
    }

    /// Records the versions in the client's transaction. If one is unknown, that transaction's EXEC will reply null.
    pub(super) fn end(self, replies: &[ReplyBytes], client: &mut ClientState) -> Next {
        if let Some(failure) = replies.iter().find_map(|reply| failure_of(reply, client.protocol)) {
            client.transaction.get_or_insert_default().is_outdated = true;
            return Next::reply(failure);
        }
        let ran: Vec<Ran<'_>> = replies.iter().map(|reply| Ran::of(reply)).collect();
        for (unit, name) in self.watched {
            let Ran::Done { version, .. } = ran[unit] else { unreachable!("no unit has failed") };
            client.transaction.get_or_insert_default().note_version(name, version);
        }
        let mut reply = Vec::new();
        match self.read {
            Some(read) => read.write(&ran, client.protocol, &mut reply),
            None => reply.extend_from_slice(writer::OK),
        }
        Next::reply(reply)
    }
}
