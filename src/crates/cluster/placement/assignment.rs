//! Decides which nodes may take a replica of the current partition, so that caps and zone rules stay satisfiable for
//! all later ones.
//!
//! Partitions are assigned greedily in order, each to the best-scoring nodes with spare capacity. Without lookahead,
//! light zones would fill up early, and the last partitions would find capacity in too few zones. So a node is skipped
//! if choosing it makes the rest infeasible. The test is exact and cheap, because the R remaining partitions are alike.
//! With
//!
//! ```text
//! usable(z) = Σ min(spare capacity of the node, R)  over the nodes of zone z
//! ```
//!
//! they can be assigned if and only if `usable(z) >= R · least(z)` for every zone and `Σ min(usable(z), R · most(z)) >=
//! R · copies`. Call a node *critical* if it has capacity for all R. Assigning one partition lowers usable(z) by one
//! for each critical node, chosen or not, and for each other node that is chosen. So choosing a critical node costs the
//! second sum nothing. Choosing another node costs nothing while its zone has surplus capacity, and one otherwise.
//! [`Demand`] computes that cost for the best completion.
//!
//! Invariant: the remaining partitions are always feasible, so every partition gets all its replicas.

use super::share::Spread;

/// A loss above any real one, which stands for infeasibility.
const IMPOSSIBLE: i64 = 1 << 40;

/// The nodes' spare capacity, and the state of the current partition.
#[derive(Debug)]
pub(crate) struct Assignment {
    copies: i64,
    /// The zone index of each node.
    zone_of: Vec<u16>,
    /// How many more replicas each node may take.
    free_slots: Vec<i64>,
    zones: Vec<Zone>,
    /// The remaining partitions, including the current one.
    to_go: i64,
    /// The unassigned replicas of the current partition.
    missing: i64,
    /// How much the second sum may still lose.
    slack: i64,
    /// The total over all zones.
    demand: Demand,
}

/// A zone's capacity, and the current partition's replicas in it.
#[derive(Debug, Clone, Copy, Default)]
struct Zone {
    least: i64,
    most: i64,
    /// How far usable(z) may fall before it is below `least`, and `most`, replicas per remaining partition. Negative if
    /// it already is.
    above_least: i64,
    above_most: i64,
    /// Nodes not yet chosen for the partition that have capacity for all remaining partitions.
    critical: i64,
    /// The other nodes not yet chosen that have spare capacity.
    others: i64,
    /// The partition's replicas in this zone, and those of them on non-critical nodes.
    taken: i64,
    taken_of_others: i64,
}

/// The replicas that the current partition still needs, and their minimum cost.
#[derive(Debug, Clone, Copy, Default)]
struct Demand {
    /// The replicas that zones need to reach their minimum.
    lacking: i64,
    /// The second sum's loss from the replicas already assigned and those lacking.
    loss: i64,
    /// The zones that can take one replica above their minimum, and those in which that costs nothing.
    extra: i64,
    extra_free: i64,
}

impl Zone {
    fn demand(&self) -> Demand {
        let possible = self.others.min(self.above_least - self.taken_of_others);
        if possible < 0 {
            return Demand { loss: IMPOSSIBLE, ..Demand::default() };
        }
        let any = self.critical + possible;
        let free = self.critical + possible.min((self.above_most - self.taken_of_others).max(0));
        let lacking = (self.least - self.taken).max(0);
        let loss = (self.taken_of_others - self.above_most).max(0) + (lacking - free).max(0);
        let has_extra = self.most > self.taken.max(self.least) && any > lacking;
        Demand {
            lacking,
            loss: if any < lacking { IMPOSSIBLE } else { loss },
            extra: i64::from(has_extra),
            extra_free: i64::from(has_extra && free > lacking),
        }
    }
}

impl Demand {
    fn plus(self, other: Self) -> Self {
        Self {
            lacking: self.lacking + other.lacking,
            loss: self.loss + other.loss,
            extra: self.extra + other.extra,
            extra_free: self.extra_free + other.extra_free,
        }
    }

    fn minus(self, other: Self) -> Self {
        Self {
            lacking: self.lacking - other.lacking,
            loss: self.loss - other.loss,
            extra: self.extra - other.extra,
            extra_free: self.extra_free - other.extra_free,
        }
    }

    fn can_be_met(&self, missing: i64, slack: i64) -> bool {
        let extra = missing - self.lacking;
        extra >= 0 && extra <= self.extra && self.loss + (extra - self.extra_free).max(0) <= slack
    }
}

impl Assignment {
    /// An empty assignment. `zone_of` and `caps` are indexed by node, `spreads` by zone.
    pub(crate) fn new(zone_of: Vec<u16>, spreads: &[Spread], caps: &[u32], copies: u32) -> Self {
        let zone =
            |spread: &Spread| Zone { least: i64::from(spread.least), most: i64::from(spread.most), ..Zone::default() };
        Self {
            copies: i64::from(copies),
            zone_of,
            free_slots: caps.iter().map(|cap| i64::from(*cap)).collect(),
            zones: spreads.iter().map(zone).collect(),
            to_go: 0,
            missing: 0,
            slack: 0,
            demand: Demand::default(),
        }
    }

    /// Starts the next partition; `to_go` counts it and those after it.
    pub(crate) fn begin(&mut self, to_go: u32) {
        assert_eq!(self.missing, 0, "the previous partition is fully placed");
        self.to_go = i64::from(to_go);
        self.missing = self.copies;
        for zone in &mut self.zones {
            let after = self.to_go - 1;
            *zone = Zone {
                above_least: -zone.least * after,
                above_most: -zone.most * after,
                critical: 0,
                others: 0,
                taken: 0,
                taken_of_others: 0,
                ..*zone
            };
        }
        for (free_slots, zone) in self.free_slots.iter().zip(&self.zone_of) {
            let zone = &mut self.zones[usize::from(*zone)];
            let is_critical = *free_slots >= self.to_go;
            let usable = (*free_slots).min(self.to_go) - i64::from(is_critical);
            zone.above_least += usable;
            zone.above_most += usable;
            zone.critical += i64::from(is_critical);
            zone.others += i64::from(*free_slots > 0 && !is_critical);
        }
        let most: i64 = self.zones.iter().map(|zone| zone.most).sum();
        self.slack = (most - self.copies) * (self.to_go - 1);
        self.demand = self.zones.iter().map(Zone::demand).fold(Demand::default(), Demand::plus);
        assert!(self.demand.can_be_met(self.missing, self.slack), "shares fit zones, and caps are above shares");
    }

    /// Assigns a replica to `node`, which has none of this partition, if it has capacity and the rest stays feasible.
    pub(crate) fn take(&mut self, node: u16) -> bool {
        let free_slots = self.free_slots[usize::from(node)];
        let number = usize::from(self.zone_of[usize::from(node)]);
        let before = self.zones[number];
        let mut after = self.zones[number];
        if free_slots == 0 || before.taken == before.most {
            return false;
        }
        if free_slots >= self.to_go {
            after.critical -= 1;
        } else {
            after.others -= 1;
            after.taken_of_others += 1;
        }
        after.taken += 1;
        let demand = self.demand.minus(before.demand()).plus(after.demand());
        let may = demand.can_be_met(self.missing - 1, self.slack);
        if may {
            assert!(self.missing > 0, "a partition has no more copies than it should");
            self.missing -= 1;
            self.demand = demand;
            self.zones[number] = after;
            self.free_slots[usize::from(node)] -= 1;
        }
        may
    }
}
