//! Key counts per database for INFO, as the cores last reported them.

use std::sync::Mutex;

use annulus_engine::DatabaseKeys;
use annulus_object::Database;

/// Keys by the number of their database.
pub type ByDatabase = [DatabaseKeys; Database::COUNT];

/// The last report of each core.
#[derive(Debug)]
pub struct Databases(Mutex<Box<[ByDatabase]>>);

impl Databases {
    /// Zero counts for `cores` cores.
    pub fn new(cores: u16) -> Self {
        Self(Mutex::new(vec![ByDatabase::default(); usize::from(cores)].into()))
    }

    /// Records a core's key counts.
    pub fn note(&self, core: u16, keys: ByDatabase) {
        self.0.lock().expect("a panic ends the process")[usize::from(core)] = keys;
    }

    /// The sums over all cores.
    pub fn of_node(&self) -> ByDatabase {
        let mut sums = ByDatabase::default();
        for core in self.0.lock().expect("a panic ends the process").iter() {
            sums.iter_mut().zip(core).for_each(|(sum, keys)| *sum += *keys);
        }
        sums
    }
}
