//! Rings with `ring-cores`: the cores of a node are equal, the zone rule holds, and a join moves little.

use annulus_object::core_among;

use super::*;

/// For each member, the replicas on each of its cores.
fn replicas_by_core(placement: &Placement, cores: u16) -> Vec<Vec<u32>> {
    let mut counts = vec![vec![0; usize::from(cores)]; placement.members().len()];
    for partition in 0..placement.partitions() {
        let core = core_among(partition, placement.partitions().into(), cores);
        for owner in placement.owners(partition) {
            counts[usize::from(*owner)][usize::from(core)] += 1;
        }
    }
    counts
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    #[ignore = "slow"]
    fn cores_are_equal_and_zones_are_kept(
        members in any_members(),
        bits in 4..9u32,
        copies in 1..6u8,
        cores in 2..=16u16,
    ) {
        let placement = place_for_cores(&members, 1 << bits, copies, cores);
        let turns = fair_turns(&members, placement.copies());
        for partition in 0..1 << bits {
            let row = placement.owners(partition);
            prop_assert_eq!(row.iter().collect::<BTreeSet<_>>().len(), usize::from(copies).min(members.len()));
            for (zone, (least, most)) in &turns {
                let has = row.iter().filter(|place| placement.members()[usize::from(**place)].zone == *zone).count();
                prop_assert!((*least..=*most).contains(&has), "{has} in {zone:?} of {turns:?}");
            }
        }
        let widest_gap = if cores.is_power_of_two() { 1 } else { 2 };
        for (counts, load) in replicas_by_core(&placement, cores).iter().zip(placement.loads()) {
            let fair = load.share_per_mille as f64 / 1000.0 / f64::from(cores);
            prop_assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= widest_gap, "{counts:?}");
            prop_assert!(counts.iter().all(|count| (f64::from(*count) - fair).abs() < f64::from(widest_gap) + 0.001));
        }
        let reversed: Vec<Member> = members.iter().rev().copied().collect();
        prop_assert_eq!(place_for_cores(&reversed, 1 << bits, copies, cores), placement);
    }
}

#[test]
#[ignore = "slow"]
fn a_join_at_30_members_moves_under_three_times_the_minimum() {
    for (seed, zones) in [(1, 1), (2, 3), (3, 5)] {
        let members = equal_members(seed, 30, zones);
        let [before, after] = [29, 30].map(|count| place_for_cores(&members[..count], 8192, 3, 64));
        let ratio = moves(&before, &after) as f64 / share(&after, members[29].node);
        println!("{zones} zones: a join moves {ratio:.2} times the minimum");
        assert!(ratio < 3.0, "{ratio} with {zones} zones");
    }
}

#[test]
#[ignore = "slow"]
fn the_roundings_of_short_ranges_do_not_add_up() {
    for (nodes, zones, cores) in [(30, 1, 64), (100, 3, 64), (300, 1, 8)] {
        let placement = place_for_cores(&equal_members(1, nodes, zones), 1024, 3, cores);
        for load in placement.loads() {
            let fair = load.share_per_mille as f64 / 1000.0;
            assert!((f64::from(load.copies) - fair).abs() <= (0.05 * fair).max(1.5), "{load:?} of {nodes}");
        }
    }
}

/// 8,192 partitions are the default for 64 cores. The ranges of all cores are alike, so two of them stand for all.
#[test]
#[ignore = "slow"]
fn no_core_of_3_to_100_members_has_over_a_quarter_more_than_the_mean() {
    for nodes in 3..=100 {
        let placement = place_for_cores(&equal_members(nodes, nodes, 1), 2 * 128, 3, 2);
        let fullest = replicas_by_core(&placement, 2).into_iter().flatten().max().unwrap();
        assert!(4 * u64::from(fullest) * nodes <= 5 * 128 * 3, "{fullest} with {nodes} members");
    }
}
