//! Writes of one key that follow each other closely, on a healthy cluster.

use super::wrong_answer;
use crate::checkers::Violation;
use crate::clock::MILLISECOND;
use crate::nodes::World;
use crate::seeds::Random;

const RACES: usize = 24;

/// Commands that create the key `$k`. Beside `SET $k 100`, either order leaves a value that begins with 10.
pub(super) const CREATIONS: [&str; 5] = [
    "SETNX $k 1",
    "INCR $k",
    "WATCH $k; MULTI; SETNX $k 1; EXEC",
    "EVAL redis.call('append',KEYS[1],'x') 1 $k",
    "MULTI; SETNX $k 1; INCR {$k}other; EXEC",
];

impl World {
    /// An exact command that finds a key absent must not hide a concurrent SET (rule S25).
    pub(super) fn create_beside_sets(&mut self, random: &mut Random) -> Result<(), Violation> {
        let delay_max = 20 * MILLISECOND;
        for number in 0..RACES {
            let key = format!("key{number}");
            for link in self.network.links.iter_mut().flatten() {
                link.slow_until = self.now + 10 * delay_max;
                link.slow_delay = *random.pick(&[0, delay_max / 4, delay_max]);
            }
            let creation = random.pick(&CREATIONS).replace("$k", &key);
            let setter = self.send_alone(random.index(3), &format!("SET {key} 100"));
            self.run_until(self.now + random.waiting(delay_max / 8))?;
            self.send_alone(random.index(3), &creation);
            self.wait_for_replies()?;
            let value = self.value_everywhere(&key)?;
            if self.clients.failures(setter) > 0 || !value.contains(" 10") {
                return Err(wrong_answer(format!("beside {creation}, SET {key} 100 fails or leaves {value}")));
            }
        }
        Ok(())
    }

    /// A context covers its value, however often that was written again without a change (rule S22).
    pub(super) fn delete_with_context(&mut self, random: &mut Random) -> Result<(), Violation> {
        let writes = ["SET $k 1", "DYN.PUT $k 1", "SETNX $k 1", "SET $k 1 EX 100; INCR $k", "SET $k 1; EXPIRE $k 100"];
        let rewrites = ["EXPIRE $k 500", "GETEX $k EX 500; PERSIST $k", "MULTI; EXPIRE $k 500; INCR other; EXEC"];
        let nodes = self.shape.machines;
        for (number, write) in writes.into_iter().enumerate() {
            let key = format!("key{number}");
            let write = write.replace("$k", &key);
            let rewrite = random.pick(&rewrites).replace("$k", &key);
            self.script(random.index(nodes), &write)?;
            let read = self.script(random.index(nodes), &format!("DYN.GET {key}"))?;
            let context = read.split(' ').nth(2).expect("the reply begins with the context");
            self.script(random.index(nodes), &rewrite)?;
            self.run_until(self.now + random.waiting(20 * MILLISECOND))?;
            self.script(random.index(nodes), &format!("DYN.DEL {key} CONTEXT {context}"))?;
            if self.value_everywhere(&key)? != "$-1" {
                return Err(wrong_answer(format!("after {write} and {rewrite}, a DYN.DEL leaves the value")));
            }
        }
        Ok(())
    }
}
