//! Test helpers: RESP encoding, keys and randomness.
//!
//! Invariant: everything is a function of its arguments.

use crate::node::core_map::CoreMap;
use crate::node::slot;

/// Commands separated by `;`, their arguments by blanks.
pub(super) fn encode(commands: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands.split(';').map(str::trim).filter(|command| !command.is_empty()) {
        // Unlike `split_whitespace`, these scan a large value fast in an unoptimised build.
        let args: Vec<&str> =
            command.lines().flat_map(|line| line.split(' ')).filter(|word| !word.is_empty()).collect();
        encode_command(&mut bytes, &args);
    }
    bytes
}

pub(super) fn encode_command(bytes: &mut Vec<u8>, args: &[&str]) {
    bytes.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
    }
}

/// The n-th key that a core of two owns.
pub(super) fn key_of(core: u16, number: usize) -> String {
    let map = CoreMap::new(1024, 2);
    let keys = (0..).map(|at| format!("key:{at}"));
    let mut own = keys.filter(|key| map.core_of(slot::partition(slot::of_key(key.as_bytes()), 1024)) == core);
    own.nth(number).unwrap()
}

pub(super) fn bulk(text: &str) -> String {
    format!("${}|{text}|", text.len())
}

/// A random stream (SplitMix64).
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, end: usize) -> usize {
        usize::try_from(annulus_base::random::next(&mut self.0) % end as u64).unwrap()
    }

    pub(super) fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }
}
