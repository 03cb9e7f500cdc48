//! Every deliberate bug is still caught by the seed that caught it once.

use super::known;
use crate::Options;
use annulus_cluster::base::mutation::Mutation;

#[test]
#[ignore = "slow"]
fn every_known_seed_still_catches_its_bug() {
    let replayed = Mutation::ALL.iter().map(|mutation| known::replay(*mutation, &Options::default()));
    let unknown: Vec<String> = replayed.filter_map(|replayed| Some(replayed.err()?.to_string())).collect();
    assert_eq!(unknown, [""; 0], "hunt again: cargo run --profile sim -p sim -- --hunt --remember --seeds 20000");
}
