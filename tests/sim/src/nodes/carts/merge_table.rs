//! The manual's table of concurrent writes, scripted on the two sides of a network partition.

use crate::checkers::Violation;
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::collections::{broken, numbers};

/// So many carts are written while two nodes are cut off.
const SPLIT_CARTS: usize = 8;
/// The time to live in [`EXPIRING`]. Both sides notice the network partition and write before it has passed.
const SHORT_EXPIRY: Instant = 8 * SECOND;
/// After this time the replicas would have dropped an expired string.
const PURGE_DELAY: Instant = 12 * SECOND;

/// Commands on one key, for which `$k` stands.
#[derive(Debug)]
pub(in crate::nodes) struct Row {
    before: &'static str,
    /// The second side writes after the first.
    sides: [&'static str; 2],
    /// The second side writes only after [`SHORT_EXPIRY`] and [`PURGE_DELAY`].
    is_late: bool,
    read: &'static str,
    /// The words of the reply if the first side is the minority, and if the second is. `-` is a null.
    results: [&'static str; 2],
}

const fn row(before: &'static str, sides: [&'static str; 2], read: &'static str, result: &'static str) -> Row {
    Row { before, sides, is_late: false, read, results: [result; 2] }
}

const SET: &str = "SADD $k a b";
const MEMBERS: &str = "SMISMEMBER $k a b c d";
const HASH: &str = "HSET $k a 1 b 1; HINCRBY $k a 2";
const FIELDS: &str = "HMGET $k a b c";
const TIMED: &str = "HSET $k a 1; EXPIREAT $k 4000005000";
const EXPIRY: &str = "EXPIRETIME $k";

/// The rows that hold whatever the clocks say.
pub(in crate::nodes) const CAUSAL: &[Row] = &[
    row(SET, ["SADD $k c; SREM $k a", "SADD $k d; SREM $k b"], MEMBERS, "0 0 1 1"),
    row(SET, ["SREM $k a b", "SADD $k a"], MEMBERS, "1 0 0 0"),
    row(SET, ["DEL $k", "SADD $k c"], MEMBERS, "0 0 1 0"),
    row(SET, ["SADD $k a", "DEL $k"], MEMBERS, "1 0 0 0"),
    row(SET, ["SADD $k c; SREM $k c", "SADD $k c"], MEMBERS, "1 1 1 0"),
    row(HASH, ["HSET $k a 10", "HDEL $k a b"], FIELDS, "10 - -"),
    row(HASH, ["HINCRBY $k a 10", "HINCRBY $k a 100"], FIELDS, "113 1 -"),
    row(HASH, ["HINCRBY $k a 10", "HSET $k a 100"], FIELDS, "110 1 -"),
    row(HASH, ["HDEL $k a", "HINCRBY $k a 10"], FIELDS, "10 1 -"),
    row(HASH, ["HINCRBY $k a 10", "DEL $k"], FIELDS, "10 - -"),
    row(HASH, ["SET $k text", "HSET $k c 1"], "GET $k", "text"),
    row(HASH, ["HSET $k c 1", "SET $k text; DEL $k"], "HGET $k c", "1"),
    Row { results: ["set", "hash"], ..row("EXISTS $k", ["HSET $k a 1", "SADD $k a"], "TYPE $k", "") },
    row(TIMED, ["EXPIREAT $k 4000001000", "EXPIREAT $k 4000002000"], EXPIRY, "4000001000"),
    row(TIMED, ["EXPIREAT $k 4000001000", "EXPIREAT $k 4000009000"], EXPIRY, "4000001000"),
    row(TIMED, ["EXPIREAT $k 4000009000", "EXPIREAT $k 4000008000"], EXPIRY, "4000009000"),
    row(TIMED, ["PERSIST $k", "HSET $k b 1"], EXPIRY, "-1"),
];

/// The rows that need true clocks.
pub(in crate::nodes) const BY_CLOCK: &[Row] = &[row(HASH, ["HSET $k a 20", "HSET $k a 10"], FIELDS, "10 1 -")];

const EXPIRES: &str = "HSET $k a 1; EXPIRE $k 8";
const HAS_LATER_EXPIRY: &str = "EVAL return(redis.call([[TTL]],KEYS[1])>3585) 1 $k";

/// The rows that need a long network partition, and true clocks.
pub(in crate::nodes) const EXPIRING: &[Row] = &[
    row(EXPIRES, ["HSET $k b 1", "EXPIRE $k 3600"], FIELDS, "1 1 -"),
    row(EXPIRES, ["HINCRBY $k a 2", "PERSIST $k"], FIELDS, "3 - -"),
    row(EXPIRES, ["HSET $k b 1; HDEL $k a", "EXPIRE $k 3600"], FIELDS, "- 1 -"),
    row(EXPIRES, ["HSET $k b 1", "HSET $k c 1"], FIELDS, "- - -"),
    Row { is_late: true, ..row(EXPIRES, ["HSET $k b 1", "HSET $k c 1"], FIELDS, "- - 1") },
    Row { is_late: true, ..row(HASH, ["EXPIRE $k 1", "HSET $k c 1"], FIELDS, "- - 1") },
    Row { is_late: true, ..row(HASH, ["EXPIRE $k 3600", "EXPIRE $k 3600"], HAS_LATER_EXPIRY, "1") },
];

/// The texts and numbers of a reply.
fn words(reply: &str) -> String {
    let reply = reply.replace("$-1", "-");
    let words = reply.split(' ').filter(|word| !word.starts_with(['*', '$']));
    words.map(|word| word.trim_start_matches([':', '+'])).collect::<Vec<_>>().join(" ")
}

impl World {
    /// Cuts a replica off, and runs each row with the given side as that minority. Both sides also pop from one list.
    pub(in crate::nodes) fn check_merge_table(&mut self, cases: &[(&Row, usize)]) -> Result<(), Violation> {
        let on_key = |commands: &str, index: usize| commands.replace("$k", &format!("cart:{{t}}{index}"));
        let replicas = self.replicas_of("cart:{t}");
        let (minority, majority) = (replicas[0], replicas[1]);
        self.script(minority, "DYN.CONSISTENCY W 3; RPUSH cart:{t}list 1")?;
        for (index, (row, _)) in cases.iter().enumerate() {
            for command in on_key(row.before, index).split("; ") {
                self.script(majority, &format!("DYN.CONSISTENCY W 3; {command}"))?;
            }
        }
        let purged_at = self.now + SHORT_EXPIRY + PURGE_DELAY;
        self.split_off(&[minority])?;
        for (side, is_late) in [(0, false), (1, false), (1, true)] {
            if is_late && cases.iter().any(|(row, _)| row.is_late) {
                self.run_until(purged_at.max(self.now))?;
            }
            let due = cases.iter().enumerate().filter(|(_, (row, _))| side == 0 || row.is_late == is_late);
            for (index, (row, minority_side)) in due {
                for command in on_key(row.sides[side], index).split("; ") {
                    self.script(if side == *minority_side { minority } else { majority }, command)?;
                }
            }
            self.run_until(self.now + 2 * MILLISECOND)?;
        }
        let pops = [self.try_script(minority, "LPOP cart:{t}list")?, self.script(majority, "LPOP cart:{t}list")?];
        if pops.iter().all(|reply| numbers(reply) == [1]) {
            return broken("both sides of a network partition popped the same element".to_owned());
        }
        self.policies.isolated.clear();
        self.heal()?;
        self.eventually(|world| {
            for (index, (row, minority_side)) in cases.iter().enumerate() {
                let read = on_key(row.read, index);
                let found = words(&world.script(minority, &format!("DYN.CONSISTENCY R 3; {read}"))?);
                if found != row.results[*minority_side] {
                    return broken(format!(
                        "{read} finds {found} with side {minority_side} as the minority of {row:?}"
                    ));
                }
            }
            Ok(())
        })
    }

    /// Two nodes are cut off. Each side writes every cart, also those of which it has one replica or none.
    pub(super) fn check_carts_on_fallbacks(&mut self) -> Result<(), Violation> {
        let nodes = self.serving_nodes();
        let keys = || (0..SPLIT_CARTS).map(|index| format!("cart:{index}"));
        for key in keys() {
            self.script(nodes[0], &format!("SADD {key} 9"))?;
        }
        self.split_off(&nodes[..2])?;
        for key in keys() {
            for (place, node) in nodes.iter().enumerate().take(4) {
                let members =
                    numbers(&self.script(*node, &format!("SADD {key} {place} 8; SREM {key} 8; SMEMBERS {key}"))?);
                if !members.contains(&place) {
                    return broken(format!("n{node} has added {place} to {key}, and reads {members:?}"));
                }
            }
        }
        self.policies.isolated.clear();
        self.heal()?;
        self.eventually(|world| {
            for key in keys() {
                let mut members = numbers(&world.script(nodes[0], &format!("SMEMBERS {key}"))?);
                members.sort_unstable();
                if members != [0, 1, 2, 3, 9] {
                    return broken(format!("after additions on both sides {key} has {members:?}"));
                }
            }
            Ok(())
        })
    }
}
