//! Records that go from one node to another, or come from one.
//!
//! A record that came may be on the disk from the moment that it was given to the store. It is seen, and durable, when
//! the store's index has it; when its batch has ended the store has it, or something else of the key.

use annulus_engine::{ReadError, RecordRef, Records, Refusal, TakeError};

use super::*;

/// A batch on its way, and the objects of it that were not seen yet.
pub(super) struct Batch {
    token: u64,
    objects: Vec<(Vec<u8>, Object)>,
}

/// The records of a batch.
pub(crate) fn records_of(mut bytes: &[u8]) -> Vec<RecordRef<'_>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let record = RecordRef::check(bytes).expect("what was sent is whole");
        bytes = &bytes[record.total_bytes()..];
        records.push(record);
    }
    records
}

impl Objects {
    /// Reads records for another node; turns go by.
    pub(crate) fn read_records(&mut self, partition: u16, from: u64, bytes_max: usize) -> Result<Records, ReadError> {
        let core = (0..self.node.cores.len()).find(|core| self.node.cores[*core].partitions().contains(&partition));
        let token = self.node.next_token;
        self.node.next_token += 1;
        self.node.cores[core.unwrap()].read_records(token, partition, from, bytes_max);
        for step in 0..10_000 {
            self.turn(1);
            // The pace may hold it back until time has gone on.
            if step >= 200 && step % 8 == 0 {
                self.node.now_ms += 20;
                self.tick();
            }
            if let Some(at) = self.node.records.iter().position(|(ended, _)| *ended == token) {
                return self.node.records.swap_remove(at).1;
            }
        }
        panic!("records are never read");
    }

    /// Gives the node records of another one; the number of the batch.
    pub(crate) fn take_records(&mut self, partition: u16, bytes: &[u8]) -> Result<u64, Refusal> {
        let core = (0..self.node.cores.len()).find(|core| self.node.cores[*core].partitions().contains(&partition));
        let token = self.node.next_token;
        self.node.next_token += 1;
        let point = self.node.disk.recorded();
        self.node.cores[core.unwrap()].take_records(token, partition, bytes)?;
        let objects = records_of(bytes).into_iter().map(|record| (record.key().to_vec(), record.object().unwrap()));
        let batch = Batch { token, objects: objects.collect() };
        for (key, object) in &batch.objects {
            let object = merged(&self.visible(key), object);
            let step = Step { object, fate: Fate::Failed, from: point + 1, durable_at: None };
            self.model.entry(key.clone()).or_default().push(step);
        }
        self.taking.push(batch);
        self.note_taken();
        Ok(token)
    }

    /// As [`Objects::take_records`], until there is room; turns go by until the batch has ended.
    pub(crate) fn take_all(&mut self, partition: u16, bytes: &[u8]) -> Result<(), TakeError> {
        for _ in 0..10_000 {
            match self.take_records(partition, bytes) {
                Ok(token) => return self.taken(token),
                Err(Refusal::Stall) => self.turn(1),
                Err(refusal) => panic!("{refusal}"),
            }
        }
        panic!("there is never room");
    }

    /// Waits for the end of a batch.
    pub(crate) fn taken(&mut self, token: u64) -> Result<(), TakeError> {
        for step in 0..10_000 {
            if let Some(at) = self.node.taken.iter().position(|(ended, _)| *ended == token) {
                return self.node.taken.swap_remove(at).1;
            }
            self.turn(1);
            if step % 8 == 7 {
                self.node.now_ms += 20;
                self.tick();
            }
        }
        panic!("a batch never ends");
    }

    /// Looks which objects the index has, and that it lacks none of a batch that has ended.
    pub(super) fn note_taken(&mut self) {
        for mut batch in std::mem::take(&mut self.taking) {
            let ended =
                self.node.taken.iter().find(|(token, _)| *token == batch.token).map(|(_, result)| result.is_ok());
            batch.objects.retain(|(key, object)| {
                let core = self.core_of(key);
                let engine = &mut self.node.cores[core];
                let known = engine_key(engine, key);
                let (visible, before) = (engine.versions(&known), self.visible(key));
                let after = merged(&before, object);
                if visible == versions_of(&after) && after != before {
                    let (object, point) = (after, self.node.disk.recorded());
                    let step = Step { object, fate: Fate::Durable, from: point, durable_at: Some(point) };
                    self.model.get_mut(key).unwrap().push(step);
                    self.met.taken += 1;
                    return false;
                }
                let has_any = !self.with_waiting(key).is_empty();
                assert!(ended != Some(true) || has_any, "{} was not taken", key.escape_ascii());
                true
            });
            if ended.is_none() {
                self.taking.push(batch);
            }
        }
    }
}
