//! The protocol's size limits, rates and timeouts.
//!
//! Invariant: [`Limits::assert_valid`] holds for those in use; tests pass smaller ones.

use annulus_object::Clock;

/// The most nodes in the membership map, including removed ones until they are forgotten. It bounds a map to 3 MiB in
/// memory and in a message.
pub const MEMBERS_MAX: usize = 4_096;
/// Tombstones of forgotten nodes in the map.
pub const FORGOTTEN_MAX: usize = 1_024;
/// The hard limit on a core's in-flight requests of one kind.
pub(crate) const SLOTS_MAX: usize = 1 << 20;
/// A generous bound on a message's bytes besides the value or siblings: key, context and header.
const OBJECT_OVERHEAD_MAX: usize = 256 << 10;
/// The largest replication factor.
pub const COPIES_MAX: usize = 16;
/// The latest valid clock of a dot: 2150-01-01. External input with a later one is refused, so that the dots assigned
/// above it never overflow the clock.
pub const CLOCK_LAST: Clock = Clock::from_unix_ms(5_680_281_600_000, 0);

/// Limits of one core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Requests that a core coordinates at once; more are refused with `Busy`.
    pub requests_max: usize,
    /// Bytes of keys and objects held by in-flight requests; more are refused with `Busy`.
    pub request_bytes_max: usize,
    /// Requests of a core that wait until more nodes answer; more are refused at once.
    pub waiting_max: usize,
    /// While a replica is down, a partial replica counts for R if it has the key. Reads may then be stale.
    pub serves_cut_off: bool,
    /// Bytes of the keys and values of waiting requests; a larger request never waits.
    pub waiting_bytes_max: usize,
    /// Bytes of a request's buffer that are kept for the next one.
    pub buffer_keep_bytes: usize,
    /// Replica reads and writes that a core serves at once; more are refused, and the coordinator asks another node.
    pub replica_operations_max: usize,
    /// Siblings at which a warning is counted.
    pub siblings_warn: usize,
    /// Siblings at which a client's write that would add one is refused. It never limits merges (rule S14).
    pub siblings_max: usize,
    /// The largest value, or set of siblings with their context, that stores accept. A larger client write is refused
    /// before anything is sent: replicas that cannot store it would leave it in doubt.
    pub object_bytes_max: usize,
    /// Bytes of a message between nodes.
    pub message_bytes_max: usize,
    /// Bytes of messages that one event may produce; the rest waits for the next event.
    pub turn_bytes_max: usize,
    /// Hints of a core for one target; above, a write is marked for anti-entropy instead.
    pub hints_per_target_max: usize,
    /// Hints in flight to one target; up to [`WINDOW_GROWTH_MAX`] times as many with long round trips.
    pub hints_in_flight_max: usize,
    /// Bytes of those hints, estimated from recent ones; one hint may always be in flight.
    pub hint_bytes_in_flight_max: usize,
    /// The timeout for a target to acknowledge a hint, in microseconds.
    pub hint_timeout_us: u64,
    /// The backoff between failed hint deliveries to a target, initial and maximum, in microseconds.
    pub hint_backoff_us: (u64, u64),
    /// The interval between scans for targets that have hints, in microseconds.
    pub hint_scan_us: u64,
    /// Read repairs that a core sends in a second.
    pub read_repairs_per_second: u32,
    /// The delay after which a read is hedged while no round trip has been measured, in microseconds.
    pub ask_all_after_us: u64,
    /// The shortest delay after which a request is rerouted from a silent node to another, in microseconds. Measured
    /// round trips lengthen it.
    pub reroute_after_us: u64,
    /// How long requests avoid a node that did not answer, in microseconds. If a write has timed out there, the node's
    /// copies of further writes also go to a fallback during this time.
    pub avoid_us: u64,
    /// How much longer requests that cannot be rerouted avoid that node, unless it has answered meanwhile, in
    /// microseconds.
    pub doubt_us: u64,
    /// Remote cores whose forwarded commands are tracked, so that none is executed twice.
    pub forwarders_max: usize,
    /// The anti-entropy interval: every pair of replicas compares a partition once in it, in microseconds.
    pub exchange_interval_us: u64,
    /// Anti-entropy exchanges that a core has in flight as initiator; up to [`WINDOW_GROWTH_MAX`] times as many with
    /// long round trips.
    pub exchanges_max: usize,
    /// The timeout for a reply in an exchange, in microseconds.
    pub exchange_timeout_us: u64,
    /// A cutoff epoch lasts 2^this milliseconds. It must be the same on all nodes.
    pub exchange_epoch_bits: u32,
    /// Keys per anti-entropy message.
    pub exchange_keys_per_message: usize,
    /// Merkle tree hashes that a core compares or sends per second.
    pub exchange_sums_per_second: u32,
    /// Keys whose versions a core compares or sends per second.
    pub exchange_keys_per_second: u32,
    /// Objects per second that a core sends to complete replicas that missed them.
    pub exchange_objects_per_second: u32,
    /// The same for bootstrapping replicas, and at least as high. Both rates draw on one budget.
    pub filling_objects_per_second: u32,
    /// Objects that wait to be sent; more are left to the next exchange.
    pub exchange_objects_waiting_max: usize,
    /// Catch-up tasks that a core runs at a time.
    pub errands_max: usize,
    /// Batches of records that a core reads for others at a time. With 0 it neither serves nor requests batches.
    pub batches_read_max: usize,
    /// Bytes of batches in flight to a core and its disk. The store must have room for somewhat more.
    pub batch_bytes_max: usize,
    /// Pairs of partition and replica that are known to differ; more are left to the periodic exchanges.
    pub dirty_pairs_max: usize,
    /// How long a client may hold a key between CASPaxos prepare and accept, in microseconds, unless it renews the
    /// lease. Much less than the time until tombstones are purged.
    pub claim_us: u64,
    /// The interval in which a core checks each of its partitions for tombstones to purge, in microseconds.
    pub floor_interval_us: u64,
    /// The smallest step by which a GC horizon advances, in milliseconds.
    pub floor_step_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // A third of a second of a core's throughput, to cover the time until a stopped node is detected.
            requests_max: 32_768,
            request_bytes_max: 256 << 20,
            serves_cut_off: false,
            waiting_max: 1024,
            waiting_bytes_max: 1 << 20,
            buffer_keep_bytes: 4 << 10,
            replica_operations_max: 32_768,
            siblings_warn: 16,
            siblings_max: 64,
            object_bytes_max: 32 << 20,
            message_bytes_max: 64 << 20,
            turn_bytes_max: 256 << 20,
            hints_per_target_max: 1 << 20,
            hints_in_flight_max: 128,
            hint_bytes_in_flight_max: 32 << 20,
            hint_timeout_us: 1_000_000,
            hint_backoff_us: (100_000, 10_000_000),
            hint_scan_us: 1_000_000,
            read_repairs_per_second: 100,
            ask_all_after_us: 10_000,
            reroute_after_us: Self::REROUTE_AFTER_US,
            avoid_us: 1_000_000,
            doubt_us: 10_000_000,
            forwarders_max: 4096,
            exchange_interval_us: 60_000_000,
            exchanges_max: 2,
            exchange_timeout_us: 2_000_000,
            exchange_epoch_bits: 12,
            exchange_keys_per_message: 512,
            exchange_sums_per_second: 1 << 20,
            exchange_keys_per_second: 200_000,
            exchange_objects_per_second: 2_000,
            filling_objects_per_second: 20_000,
            // Small enough that a queued object is sent before it is requested again.
            exchange_objects_waiting_max: 32_768,
            errands_max: 48,
            batches_read_max: 8,
            batch_bytes_max: 48 << 20,
            dirty_pairs_max: 1024,
            claim_us: 400_000,
            floor_interval_us: 20_000_000,
            floor_step_ms: 60_000,
        }
    }
}

/// A window of background requests grows by its own size for each such part of the round trip, in microseconds.
const WINDOW_ROUND_TRIP_US: u64 = 20_000;
/// The largest factor by which a window of background requests grows with the round trip.
pub const WINDOW_GROWTH_MAX: usize = 16;

/// The size of a window of background requests at this round trip, so that its throughput does not fall with the
/// distance between the nodes. `nearby` is its size within a data centre.
pub(crate) fn window_at(nearby: usize, round_trip_us: u64) -> usize {
    let more = usize::try_from(round_trip_us / WINDOW_ROUND_TRIP_US).unwrap_or(usize::MAX);
    nearby * more.saturating_add(1).min(WINDOW_GROWTH_MAX)
}

/// The lowest throughput assumed of networks and disks, in bytes per millisecond.
const BYTES_PER_MS_MIN: usize = 4 << 10;

/// The extra timeout for a message or write of `bytes`, in microseconds, so that a large value does not make a node
/// look silent or a write look failed.
#[must_use]
pub fn carrying_us(bytes: usize) -> u64 {
    (bytes / BYTES_PER_MS_MIN) as u64 * 1_000
}

impl Limits {
    const REROUTE_AFTER_US: u64 = 100_000;
    /// How long a draining acceptor waits for the accept of a promise under the default limits, without round trips. A
    /// client that holds a round has to renew it sooner.
    pub const ACCEPT_WAIT_US: u64 = Self::accept_wait_us(Self::REROUTE_AFTER_US);

    pub(crate) const fn accept_wait_us(reroute_after_us: u64) -> u64 {
        reroute_after_us * 3 / 2
    }

    /// Whether stores accept a value of this length.
    pub(crate) fn takes_value(&self, value: Option<&[u8]>) -> bool {
        value.is_none_or(|value| value.len() <= self.object_bytes_max)
    }

    /// The timeout for a batch of records. Its size is unknown, and a single record may be as large as the largest
    /// object.
    pub(crate) fn batch_timeout_us(&self) -> u64 {
        self.exchange_timeout_us + carrying_us(self.object_bytes_max)
    }

    /// Panics where limits contradict each other.
    pub fn assert_valid(&self) {
        assert!(self.requests_max > 0 && self.hints_in_flight_max > 0, "something must be possible");
        assert!(self.siblings_warn < self.siblings_max, "a warning comes before the refusal");
        assert!(self.replica_operations_max > 0 && self.forwarders_max > 0, "others are served");
        assert!(self.requests_max <= SLOTS_MAX && self.replica_operations_max <= SLOTS_MAX, "places have 20 bits");
        assert!(self.message_bytes_max <= 1 << 30, "a message fits a span");
        assert!(self.object_bytes_max + OBJECT_OVERHEAD_MAX <= self.message_bytes_max, "an object fits a message");
        assert!(self.turn_bytes_max <= 1 << 30, "an event's output fits a span, the last message included");
        assert!(self.hint_backoff_us.0 > 0 && self.hint_backoff_us.0 <= self.hint_backoff_us.1, "waiting grows");
        assert!(self.reroute_after_us > 0 && self.hint_timeout_us > 0, "time for an answer");
        assert!(self.ask_all_after_us > 0, "time for a reply from the replicas asked first");
        assert!(self.exchange_interval_us > 0 && self.exchange_timeout_us > 0, "time for an exchange");
        assert!((1..=64).contains(&self.exchanges_max) && self.dirty_pairs_max > 0, "anti-entropy can run");
        assert!((1..=64).contains(&self.errands_max), "1 to 64 catch-up tasks");
        assert!(self.exchange_epoch_bits < 32, "an epoch is short");
        assert!(self.floor_interval_us > 0 && self.floor_step_ms > 0, "the GC horizon can advance");
        assert!(self.exchange_keys_per_message > 0, "a message tells of a key");
        assert!(
            self.exchange_objects_waiting_max >= 2 * self.exchange_keys_per_message,
            "a message's keys fit the send queue"
        );
        let rates = [self.exchange_sums_per_second, self.exchange_keys_per_second, self.exchange_objects_per_second];
        assert!(rates.iter().all(|rate| *rate > 0), "an exchange goes on");
        assert!(
            self.exchange_objects_per_second <= self.filling_objects_per_second,
            "bootstrap is not the slower rate"
        );
    }
}

/// Limits and intervals of the control plane. Times are in microseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlLimits {
    /// Bytes of a datagram, small enough to avoid IP fragmentation.
    pub datagram_bytes_max: usize,
    /// Bytes of a datagram reserved for gossip about the membership map.
    pub news_bytes: usize,
    /// The most members, including departed ones that are not forgotten yet.
    pub members_max: usize,
    /// Intervals grow with the logarithm of the cluster size, up to this many members. Simulations set it below the
    /// cluster size, which makes gossip faster and failure detection hasty.
    pub paced_members_max: usize,
    /// Bytes of one encoded entry of the map.
    pub entry_bytes_max: usize,
    /// Bytes of a message with entries; more entries make more messages.
    pub message_bytes_max: usize,
    /// The SWIM probe period, in a network with short round trips.
    pub probe_period_us: u64,
    /// The minimum timeout of a direct probe, after which indirect probes follow. Measured round trips can raise it.
    pub probe_wait_us: u64,
    /// The maximum timeout of a direct probe.
    pub probe_wait_us_max: u64,
    /// Members asked to probe a silent one indirectly; also the fanout of a gossip round.
    pub indirect_probes: u8,
    /// The interval between gossip rounds, while there are updates to spread.
    pub gossip_every_us: u64,
    /// The interval at which a member is asked for its member list.
    pub announce_every_us: u64,
    /// A timer that fires later than this indicates a local stall.
    pub stall_us: u64,
    /// How long after a stall members get twice the time to refute a suspicion, and how long a node stays demoted after
    /// its peers last found it slow.
    pub stall_memory_us: u64,
    /// After this long a member that is down is forgotten.
    pub forget_down_us: u64,
    /// The initial backoff between attempts to reach a seed while no member answers.
    pub seed_retry_us_min: u64,
    /// The maximum of that backoff.
    pub seed_retry_us_max: u64,
    /// The interval between attempts to reach a node that is in the map but unheard, while other members answer.
    pub contact_every_us: u64,
    /// The timeout of a request over the reliable transport.
    pub answer_timeout_us: u64,
    /// Differing maps are compared once the local one has been unchanged for this long, which gives gossip time to
    /// converge.
    pub settle_us: u64,
    /// The minimum interval between comparisons of maps.
    pub compare_every_us: u64,
    /// The maximum of that interval, while comparing does not help.
    pub compare_every_us_max: u64,
    /// Consecutive timeouts after which a peer is routed around. A single refusal suffices.
    pub timeouts_max: u8,
    /// The initial time for which a peer is routed around before it is probed.
    pub avoid_us_min: u64,
    /// The maximum of that time.
    pub avoid_us_max: u64,
    /// The longest time that a leaving node spends announcing its departure.
    pub leave_us: u64,
    /// The interval between announcements of this node's own entry.
    pub announce_self_every_us: u64,
    /// The delay before a published removal is carried out, so that concurrent removals learn of each other.
    pub removal_wait_us: u64,
    /// How long map changes are collected before the ring is recomputed, so that data is not moved twice.
    pub ring_settle_us: u64,
    /// A member that is down for this long is removed and its partitions are reassigned; `None`: only on an admin
    /// request.
    pub replace_after_us: Option<u64>,
}

impl Default for ControlLimits {
    fn default() -> Self {
        const MS: u64 = 1_000;
        const SECOND: u64 = 1_000 * MS;
        Self {
            datagram_bytes_max: 1_400,
            news_bytes: 176,
            members_max: MEMBERS_MAX,
            paced_members_max: MEMBERS_MAX,
            entry_bytes_max: crate::control_plane::membership::SETTINGS_BYTES_MAX,
            message_bytes_max: 256 << 10,
            probe_period_us: SECOND,
            probe_wait_us: 500 * MS,
            probe_wait_us_max: 3 * SECOND,
            indirect_probes: 3,
            gossip_every_us: 200 * MS,
            announce_every_us: 30 * SECOND,
            stall_us: 500 * MS,
            stall_memory_us: 30 * SECOND,
            forget_down_us: 24 * 60 * 60 * SECOND,
            seed_retry_us_min: 500 * MS,
            seed_retry_us_max: 30 * SECOND,
            contact_every_us: 30 * SECOND,
            answer_timeout_us: 2 * SECOND,
            settle_us: 5 * SECOND,
            compare_every_us: 10 * SECOND,
            compare_every_us_max: 300 * SECOND,
            timeouts_max: 3,
            avoid_us_min: 250 * MS,
            avoid_us_max: 10 * SECOND,
            leave_us: 2 * SECOND,
            announce_self_every_us: SECOND,
            removal_wait_us: 60 * SECOND,
            ring_settle_us: 10 * SECOND,
            replace_after_us: None,
        }
    }
}

impl ControlLimits {
    /// The time after a ring change by which every node has the new ring and has announced its pending bootstraps.
    #[must_use]
    pub const fn owners_settle_us(&self) -> u64 {
        self.ring_settle_us + self.settle_us
    }

    /// Entries of a map, tombstones included.
    pub(crate) const fn entries_max(&self) -> usize {
        // One more for the settings.
        self.members_max + FORGOTTEN_MAX + 1
    }

    /// Panics where limits contradict each other.
    pub fn assert_valid(&self) {
        assert!(self.news_bytes + 512 <= self.datagram_bytes_max, "a datagram has room for the failure detector");
        assert!(self.datagram_bytes_max <= usize::from(u16::MAX), "a datagram's parts have lengths of two bytes");
        assert!(self.entry_bytes_max < self.message_bytes_max, "a message has room for an entry");
        assert!(self.message_bytes_max <= 1 << 30, "a message fits a span");
        assert!(self.members_max <= usize::from(u16::MAX), "members can be counted in a datagram");
        assert!(self.paced_members_max > 0, "there is always one member");
        assert!(0 < self.probe_wait_us && self.probe_wait_us < self.probe_period_us, "a probe ends within its period");
        assert!(self.probe_wait_us <= self.probe_wait_us_max, "a range");
        assert!(self.indirect_probes > 0 && self.timeouts_max > 0, "something must be possible");
        assert!(self.gossip_every_us > 0 && self.compare_every_us > 0, "rounds take time");
        assert!(self.stall_us < self.probe_period_us, "a stall is noticed within a period");
        assert!(0 < self.seed_retry_us_min && self.seed_retry_us_min <= self.seed_retry_us_max, "a range");
        assert!(0 < self.avoid_us_min && self.avoid_us_min <= self.avoid_us_max, "a range");
        assert!(self.compare_every_us <= self.compare_every_us_max, "a range");
    }
}
