//! Any bytes as the index and the data of a backup's layer, with right checksums: never a panic. The first byte is the length
//! of the index.
#![no_main]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use annulus_backup_format::layer::Layer;
use annulus_backup_format::manifest::{Manifest, PartitionBackup, RunId};
use annulus_backup_format::salvage::Salvage;
use annulus_backup_format::store::{Fault, FaultKind, Objects, Store};
use annulus_backup_format::{BackupError, contents};
use libfuzzer_sys::fuzz_target;

#[derive(Default)]
struct Memory(Mutex<BTreeMap<String, Vec<u8>>>);

impl Objects for Memory {
    fn put(&self, name: &str, content: &[u8]) -> Result<(), Fault> {
        self.0.lock().expect("no holder panics").insert(name.into(), content.into());
        Ok(())
    }

    fn get(&self, name: &str) -> Result<Vec<u8>, Fault> {
        let found = self.0.lock().expect("no holder panics").get(name).cloned();
        found.ok_or_else(|| Fault { kind: FaultKind::Missing, text: name.into() })
    }

    fn list(&self, _: &str) -> Result<Vec<(String, u64)>, Fault> {
        Ok(Vec::new())
    }

    fn delete(&self, _: &str) -> Result<(), Fault> {
        unreachable!("a reader deletes nothing")
    }

    fn wait(&self, _: Duration) -> Duration {
        Duration::ZERO
    }
}

fuzz_target!(|data: &[u8]| {
    let _ = str::from_utf8(data).map(Layer::of_object);
    let Some((index, objects)) = data.split_first().and_then(|(length, rest)| rest.split_at_checked((*length).into()))
    else {
        return;
    };
    let run = RunId::parse("20270102T112815.850Z-ca1d9747").expect("it is a name");
    let (layer, store) =
        (Layer { partition: 0, run }, Store::new(Arc::new(Memory::default()), "fuzz".into(), Duration::ZERO));
    for (name, content) in [(layer.name("index"), index), (layer.name(0), objects)] {
        store.put(&name, content.into()).expect("memory takes it");
    }
    let partitions = vec![PartitionBackup { keys: 1, layers: vec![(run, 0)], ..PartitionBackup::default() }];
    let manifest = Manifest { format: 1, run, ended_ms: 0, cluster: Default::default(), partitions, scrub_next: 0 };
    let _ = contents::read_partition::<BackupError>(&store, &manifest, 0, |_| Ok(()));
    let _ = Salvage::new(&store, &manifest).read_partition::<BackupError>(0, |_, _| Ok(()));
});
