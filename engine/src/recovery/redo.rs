//! Reads the redo records that were not deleted before the store stopped (rule TX13).

use annulus_object::value::redo::RedoChunk;

use super::Corruption;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::record::{RecordError, RecordRef};
use crate::index::class_bytes;
use crate::write::redo::Slot;
use crate::{Error, WriteBatch};

/// The records of a redo record, whose chunks were joined.
pub fn redo_records(mut bytes: &[u8]) -> Result<Vec<RecordRef<'_>>, RecordError> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let record = RecordRef::check(bytes)?;
        bytes = &bytes[record.total_bytes()..];
        records.push(record);
    }
    Ok(records)
}

impl<D: Disk> Engine<D> {
    pub(super) async fn recover_redo(&mut self) -> Result<(), Error> {
        let stored = self.read_chunks().await?;
        let (mut slots, mut chunks, mut records) = (Vec::new(), Vec::new(), WriteBatch::default());
        for record in stored.iter().map(|bytes| RecordRef::checked_before(bytes)) {
            // A node that has joined others before its cleanup may have replicated a chunk.
            let is_own = self.config.is_alone || record.dot().actor.node() == self.config.actor.node();
            if let Some(number) = RedoChunk::slot_of(record.key()).filter(|_| is_own) {
                slots.push(Slot { partition: record.partition(), number });
                chunks.extend(RedoChunk::decode(record.body()).map(|chunk| (record.partition(), chunk)));
            }
        }
        for redo in RedoChunk::join(chunks.into_iter()) {
            match redo_records(&redo) {
                Ok(_) => records.0.extend(redo),
                Err(_) => self.report_lost_redo(self.config.directory(), 0),
            }
        }
        self.redo.recover(slots, records);
        Ok(())
    }

    async fn read_chunks(&mut self) -> Result<Vec<Vec<u8>>, Error> {
        let (mut chunks, mut last) = (Vec::new(), None);
        while let Some(key) = self.next_pinned(last) {
            last = Some(key);
            let entry = self.keydir.index.get(key.partition, key.hash).expect("a pinned key is indexed");
            if self.keydir.expires_at(key.partition, &entry) != Some(RedoChunk::EXPIRES_AT_MS) {
                continue;
            }
            match self.read_record((key.partition, key.hash), (entry.place, class_bytes(entry.size_class))).await? {
                Some(bytes) => chunks.push(bytes),
                None => self.report_lost_redo(self.file_of(key.partition, entry.place).1, entry.place.offset()),
            }
        }
        Ok(chunks)
    }

    fn report_lost_redo(&mut self, path: String, offset: u64) {
        let what = "the redo record of a transaction cannot be read";
        self.recovery.report.corruption.push(Corruption { path, offset, what });
    }
}
