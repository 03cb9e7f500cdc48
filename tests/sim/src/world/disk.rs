//! Delivers a core's disk completions at their scheduled times, in order of completion.
//!
//! Invariant: a single loop delivers a core's completions. One completion may cause others at once; these wait in the
//! store's queue for the same loop, so the stack depth does not grow with the queue.

use annulus_cluster::data_plane::event::Event;

use super::cores::Place;
use super::{Happening, World};
use crate::checkers::Violation;
use crate::faults::Moment;
use crate::node::{CoreStore, Disk, Done, Protocol};
use crate::watched::Watched;

impl<D: Disk, P: Protocol<Watched<D::Core>>> World<D, P> {
    pub(super) fn on_disk(&mut self, node: usize, core: usize, life: u32) -> Result<(), Violation> {
        if !self.machines[node].is_up_as(life) {
            return Ok(());
        }
        let (instant, now) = (self.now, self.machines[node].clock.read(self.now));
        let driven = &mut self.machines[node].cores[core];
        driven.disk_due = None;
        driven.store.inner.advance(instant, now);
        self.finish_disk((node, core), life)
    }

    /// Delivers the store's completions to the core, unless that loop is already running.
    pub(super) fn finish_disk(&mut self, place: Place, life: u32) -> Result<(), Violation> {
        let (node, core) = place;
        if !self.machines[node].is_up_as(life) || self.machines[node].cores[core].is_finishing {
            return Ok(());
        }
        self.machines[node].cores[core].is_finishing = true;
        while self.machines[node].is_up_as(life) {
            let Some(done) = self.machines[node].cores[core].store.inner.next_done() else {
                self.machines[node].cores[core].is_finishing = false;
                self.schedule_disk(place, life);
                break;
            };
            self.finish(place, life, done)?;
        }
        Ok(())
    }

    fn finish(&mut self, place: Place, life: u32, done: Done) -> Result<(), Violation> {
        let (node, core) = place;
        match done {
            Done::Stored { token, result } => {
                let driven = &mut self.machines[node].cores[core];
                let stored = driven.stores.remove(&token).expect("a write that was asked for");
                if result.is_ok() {
                    self.checkers.on_durable(node, stored.home, stored.key, &stored.writes);
                }
                self.trace.note(5, token.0 << 1 | u64::from(result.is_ok()));
                if let Err(failure) = result {
                    self.tell(Some(stored.key), || format!("n{node}: a store fails: {failure:?}"));
                }
                self.drive(place, Event::Stored { token: stored.token, result }, stored.cause)?;
                self.at_moment(node, life, Moment::Appended);
            }
            Done::Loaded { token, home, key, hash, object } => {
                let loads = &mut self.machines[node].cores[core].loads;
                let (token, cause) = loads.remove(&token).expect("a read that was asked for");
                let event = Event::Loaded { token, home, key: &key, hash, object: object.as_deref() };
                self.drive(place, event, cause)?;
            }
            Done::RecordsRead { token, records, next } => {
                self.drive(place, Event::RecordsRead { token, records: records.as_deref(), next }, None)?;
            }
            Done::RecordsTaken { token, is_taken } => {
                self.note_found(node);
                self.tell(None, || format!("n{node} has a batch of records on its disk, all of it: {is_taken}"));
                self.drive(place, Event::RecordsTaken { token, is_taken }, None)?;
            }
            Done::ClockKept => self.drive(place, Event::ClockKept, None)?,
            Done::NeedIncarnation => self.want_incarnation(node),
            Done::ReadOnly => self.start_again(node),
        }
        Ok(())
    }

    pub(super) fn schedule_disk(&mut self, (node, core): Place, life: u32) {
        if !self.machines[node].is_up_as(life) {
            return;
        }
        let driven = &mut self.machines[node].cores[core];
        let Some(due) = driven.store.inner.next_due() else { return };
        if driven.disk_due.is_none_or(|earlier| due < earlier) {
            driven.disk_due = Some(due);
            self.agenda.add(due.max(self.now), Happening::Disk { node, core, life });
        }
    }
}

#[cfg(test)]
mod tests {
    use annulus_cluster::base::ids::{Home, StoreToken};
    use annulus_cluster::data_plane::event::Key;

    use super::*;
    use crate::Options;
    use crate::engine_store::EngineDisk;
    use crate::production::Production;

    #[test]
    fn a_long_queue_of_completions_needs_no_deep_stack() {
        let mut world: World<EngineDisk, Production> = World::new(1, &Options::default());
        let machine = &mut world.machines[0];
        let (now, life) = (machine.clock.read(0), machine.life);
        let core = &mut machine.cores[0];
        // A read of an absent key completes at once.
        let key = Key { bytes: b"absent", partition: 0, hash: 1 };
        for _ in 0..20_000 {
            let token = core.name();
            core.loads.insert(token, (StoreToken(0), None));
            core.store.inner.start_load(token, Home::Owned(0), &key, now);
        }
        assert_eq!(world.finish_disk((0, 0), life), Ok(()));
        assert!(world.machines[0].cores[0].loads.is_empty());
    }
}
