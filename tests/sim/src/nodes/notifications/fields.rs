//! Hash fields that expire. A write sets new fields, and at most one later command changes their expiry.
//!
//! * A read shows every acknowledged field until its expiry, less the clock skew.
//! * It shows none that was refused, or whose expiry has passed by more than [`LATE_MS`] and the skew.
//! * HLEN agrees with HGETALL.

use std::collections::BTreeSet;

use super::{Operation, Sender};
use crate::clock::{Instant, MILLISECOND, START_UNIX_MS};
use crate::nodes::World;
use crate::seeds::Random;

/// The second has only short expiries, so it often ends with its last field.
pub(super) const HASHES: [&str; 2] = ["lasting", "brief"];
const TTL_MS_MAX: [u64; 2] = [1500, 200];
/// A node's time may be this far behind that of the majority.
const LATE_MS: u64 = 500;
const NEVER: u64 = u64::MAX;

#[derive(Clone, Copy)]
struct Expiry {
    operation: usize,
    unix_ms: u64,
}

/// The fields of one write.
struct Group {
    hash: usize,
    names: Vec<String>,
    first: Expiry,
    changed: Option<Expiry>,
}

#[derive(Default)]
pub(super) struct Fields {
    groups: Vec<Group>,
    /// The hash and the operation.
    reads: Vec<(usize, usize)>,
}

fn unix_ms_at(instant: Instant) -> u64 {
    START_UNIX_MS + instant / MILLISECOND
}

impl Group {
    /// The earliest and the latest expiry that a read may find.
    fn expiries(&self, log: &[Operation], read: &Operation) -> (u64, u64) {
        let old_ms = self.first.unix_ms;
        let Some(Expiry { operation, unix_ms: new_ms }) = self.changed else { return (old_ms, old_ms) };
        let change = &log[operation];
        if !change.may_affect(read) || change.reply.contains(":-2") {
            (old_ms, old_ms)
        } else if change.precedes(read) {
            (new_ms, new_ms)
        } else {
            (old_ms.min(new_ms), old_ms.max(new_ms))
        }
    }
}

impl Fields {
    pub(super) fn send(&mut self, sender: &mut Sender<'_>, random: &mut Random) {
        let (hash, number) = (random.index(HASHES.len()), self.groups.len());
        let (key, unix_ms) = (HASHES[hash], unix_ms_at(sender.world.now) + random.below(TTL_MS_MAX[hash]));
        let changeable = self.groups.iter_mut().rfind(|group| {
            let write = &sender.world.operations[group.first.operation];
            group.hash == hash && group.changed.is_none() && write.is_acknowledged()
        });
        match (random.below(5), changeable) {
            (0, Some(group)) => {
                let (command, unix_ms) = match random.below(4) {
                    0 if hash == 0 => (format!("HPERSIST {key}"), NEVER),
                    // An expiry in the past deletes.
                    1 => (format!("HPEXPIREAT {key} 1"), 1),
                    _ => (format!("HPEXPIREAT {key} {unix_ms}"), unix_ms),
                };
                let command = format!("{command} FIELDS {} {}", group.names.len(), group.names.join(" "));
                group.changed = Some(Expiry { operation: sender.send(&command), unix_ms });
            }
            (0..3, _) => {
                let names: Vec<_> = (0..random.between(1, 5)).map(|at| format!("f{number}.{at}")).collect();
                let command = format!("HSETEX {key} PXAT {unix_ms} FIELDS {} {} v", names.len(), names.join(" v "));
                let first = Expiry { operation: sender.send(&command), unix_ms };
                self.groups.push(Group { hash, names, first, changed: None });
            }
            _ => self.read(sender, hash),
        }
    }

    fn read(&mut self, sender: &mut Sender<'_>, hash: usize) {
        let key = HASHES[hash];
        self.reads.push((hash, sender.send(&format!("MULTI; HLEN {key}; HGETALL {key}; EXEC"))));
    }

    pub(super) fn read_all(&mut self, sender: &mut Sender<'_>) {
        (0..HASHES.len()).for_each(|hash| self.read(sender, hash));
    }

    /// Returns the number of times that a read had to show the fields of a write.
    pub(super) fn check(&self, world: &World) -> Result<u64, String> {
        let (least_ms, most_ms) = world.faults.clock_errors_ms;
        // Clocks are rounded to milliseconds.
        let skew_ms = most_ms.abs_diff(least_ms) + 1;
        let (log, mut count) = (&world.operations, 0);
        let reads = self.reads.iter().map(|(hash, operation)| (*hash, &log[*operation]));
        for (hash, read) in reads.filter(|(_, read)| read.is_acknowledged()) {
            let mut shown: BTreeSet<_> = read.reply.split(' ').filter(|word| word.starts_with('f')).collect();
            if !read.reply.starts_with(&format!("*2 :{} *{}", shown.len(), 2 * shown.len())) {
                return Err(format!("HLEN disagrees with HGETALL in {read:?}"));
            }
            for group in self.groups.iter().filter(|group| group.hash == hash) {
                let (write, (earliest_ms, latest_ms)) = (&log[group.first.operation], group.expiries(log, read));
                let must_show = write.precedes(read) && unix_ms_at(read.ended) + skew_ms < earliest_ms;
                let may_show = write.may_affect(read) && unix_ms_at(read.sent) - skew_ms - LATE_MS < latest_ms;
                let found = group.names.iter().filter(|name| shown.remove(name.as_str())).count();
                if (must_show && found < group.names.len()) || (!may_show && found > 0) {
                    let change = group.changed.map(|change| &log[change.operation]);
                    return Err(format!("{found} fields of {write:?}, changed by {change:?}, are in {read:?}"));
                }
                count += u64::from(must_show);
            }
            if !shown.is_empty() {
                return Err(format!("{} shows {shown:?}, which no client has written", read.text));
            }
        }
        Ok(count)
    }
}
