//! The rule for MULTI under `auto`: it is atomic and isolated while its keys have their majorities. Without them it is
//! refused whole, unless it only reads or sets keys (rule TX17).

use super::wrong_answer;
use crate::checkers::Violation;
use crate::nodes::World;
use crate::seeds::Random;

const RACES: usize = 12;

impl World {
    pub(super) fn race_multis(&mut self, random: &mut Random) -> Result<(), Violation> {
        let nodes = self.shape.machines;
        for number in 0..RACES {
            let keys = [format!("a{number}"), format!("b{number}")];
            for (value, [first, second]) in [(1, [&keys[0], &keys[1]]), (2, [&keys[1], &keys[0]])] {
                let multi = format!("MULTI; SET {first} {value}; SET {second} {value}; EXEC");
                self.send_alone(random.index(nodes), &multi);
            }
            self.run_until(self.now + random.waiting(4 * self.shape.latency))?;
            let read = format!("MULTI; GET {}; GET {}; EXEC", keys[0], keys[1]);
            let meanwhile = self.script(random.index(nodes), &read)?;
            self.wait_for_replies()?;
            let afterwards = format!("*2 {} {}", self.value_everywhere(&keys[0])?, self.value_everywhere(&keys[1])?);
            let whole = ["*2 $1 1 $1 1", "*2 $1 2 $1 2", "*2 $-1 $-1"];
            if !whole.contains(&meanwhile.as_str()) || !whole[..2].contains(&afterwards.as_str()) {
                return Err(wrong_answer(format!(
                    "beside two MULTIs, {keys:?} are {meanwhile}, and then {afterwards}"
                )));
            }
        }
        Ok(())
    }

    pub(super) fn transfer_without_majority(&mut self, random: &mut Random) -> Result<(), Violation> {
        let with_majority = |world: &Self, away: &[usize], key: &str| {
            world.replicas_of(key).iter().filter(|replica| !away.contains(replica)).count() >= 2
        };
        let away = self.replicas_of("stranded")[..2].to_vec();
        let mut keys = (0..1000).map(|number| format!("account{number}"));
        let Some(served) = keys.find(|key| with_majority(self, &away, key)) else { return Ok(()) };
        let node = *random.pick(&Vec::from_iter((0..5).filter(|node| !away.contains(node))));
        self.script(node, &format!("DYN.CONSISTENCY W 3; MSET {served} 100 stranded 100"))?;
        self.split_off(&away)?;
        for extra in ["PUBLISH paid 10", "PING", "SET note 1", "GET note"] {
            let transfer = format!("MULTI; DECRBY {served} 10; INCRBY stranded 10; {extra}; EXEC");
            let reply = self.try_script(node, &transfer)?;
            if !reply.starts_with("-NOQUORUM") {
                return Err(wrong_answer(format!("without a majority, {transfer} gets {reply}")));
            }
        }
        let reply = self.script(node, "MULTI; SET stranded 7; SET note 7; PUBLISH set 7; EXEC")?;
        if reply != "*3 +OK +OK :0" {
            return Err(wrong_answer(format!("without a majority, a MULTI of SETs gets {reply}")));
        }
        self.end_doubt()?;
        let values = [self.value_everywhere(&served)?, self.value_everywhere("stranded")?];
        if values != ["$3 100", "$1 7"] {
            return Err(wrong_answer(format!("refused transfers have left {values:?}")));
        }
        Ok(())
    }
}
