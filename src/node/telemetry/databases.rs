//! How many keys each database has on this node, as its cores last said: for INFO.

use std::sync::Mutex;

use annulus_engine::DatabaseKeys;
use annulus_object::Database;

/// Keys by the number of their database.
pub type ByDatabase = [DatabaseKeys; Database::COUNT];

/// What each core said.
#[derive(Debug)]
pub struct Databases(Mutex<Box<[ByDatabase]>>);

impl Databases {
    /// Of so many cores, which have said nothing.
    pub fn new(cores: u16) -> Self {
        Self(Mutex::new(vec![ByDatabase::default(); usize::from(cores)].into()))
    }

    /// A core says what it has.
    pub fn note(&self, core: u16, keys: ByDatabase) {
        self.0.lock().expect("a panic ends the process")[usize::from(core)] = keys;
    }

    /// What all cores have.
    pub fn of_node(&self) -> ByDatabase {
        let mut sums = ByDatabase::default();
        for core in self.0.lock().expect("a panic ends the process").iter() {
            sums.iter_mut().zip(core).for_each(|(sum, keys)| *sum += *keys);
        }
        sums
    }
}
