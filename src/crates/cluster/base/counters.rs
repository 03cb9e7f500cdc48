//! Counters of a core's data plane, for INFO and for tests.

/// Event counts since the core started.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Counters {
    /// Clients' writes that were coordinated here.
    pub puts: u64,
    /// Clients' reads that were coordinated here.
    pub gets: u64,
    /// Batched digest reads sent to other replicas.
    pub bundles: u64,
    /// CASPaxos rounds started for clients' commands.
    pub claims: u64,
    /// CASPaxos rounds restarted because of a higher ballot.
    pub claims_again: u64,
    /// CASPaxos rounds that expired between prepare and accept, unused by their client.
    pub claims_expired: u64,
    /// Clients' blind or Paxos writes that a replica stored beside a version which they did not cover.
    pub conflicts: u64,
    /// Clients' commands that were forwarded to a replica.
    pub forwards: u64,
    /// Repeatable writes that were forwarded to another replica because the first reported no outcome.
    pub forwards_again: u64,
    /// Commands of other nodes' clients that were coordinated here.
    pub forwarded: u64,
    /// Writes that this node coordinated without being a replica.
    pub fallback_puts: u64,
    /// Replica writes sent to a fallback (sloppy quorum).
    pub sloppy_copies: u64,
    /// Replica writes that were resent because a connection was lost.
    pub copies_again: u64,
    /// Writes reported to the client as in doubt: they may or may not survive.
    pub in_doubt: u64,
    /// Requests refused, before anything was sent, because too few nodes are up.
    pub no_replicas: u64,
    /// Reads that too few nodes answered.
    pub read_timeouts: u64,
    /// Reads that fewer than R replicas answered.
    pub stale_possible: u64,
    /// Requests refused because too many were in flight.
    pub busy: u64,
    /// Writes after which a key had many siblings.
    pub siblings_warned: u64,
    /// Writes refused because the key had too many siblings.
    pub siblings_refused: u64,
    /// Reads for which objects were fetched, because versions differed.
    pub merged_reads: u64,
    /// Read repairs: objects sent to replicas that a read found stale.
    pub read_repairs: u64,
    /// Repairs that were left to anti-entropy, because there were too many.
    pub read_repairs_skipped: u64,
    /// Hints stored for other coordinators.
    pub hints_taken: u64,
    /// Hints refused because there are too many for that target.
    pub hints_refused: u64,
    /// Hints that a coordinator kept itself.
    pub hints_own: u64,
    /// Missed replica writes for which no hint exists; anti-entropy has to repair them.
    pub dirty: u64,
    /// Hints delivered and dropped (hinted handoff).
    pub hints_handed_over: u64,
    /// Failed attempts to deliver hints.
    pub hint_failures: u64,
    /// Hints whose target is no longer a replica, delivered to all current replicas.
    pub hints_rerouted: u64,
    /// Requests for a new incarnation.
    pub incarnations_needed: u64,
    /// Messages that did not decode.
    pub bad_messages: u64,
    /// Messages from senders with a different ring.
    pub ring_differs: u64,
    /// Replies to requests that had already ended.
    pub late_replies: u64,
    /// Messages for a partition of another core: the sender did not know this node's number of cores.
    pub misdirected: u64,
    /// Forwarded commands dropped as duplicate, late, or past their deadline.
    pub forwards_dropped: u64,
    /// Anti-entropy exchanges that this node initiated.
    pub exchanges: u64,
    /// Exchanges that found equal trees.
    pub exchanges_equal: u64,
    /// Exchanges that found differences and completed.
    pub exchanges_differing: u64,
    /// Exchanges that were refused or timed out.
    pub exchanges_failed: u64,
    /// Exchanges of a pair that was known to differ.
    pub exchanges_of_dirty: u64,
    /// Keys whose versions were compared.
    pub exchange_keys: u64,
    /// Objects sent to replicas that lacked versions of them.
    pub exchange_objects_sent: u64,
    /// Objects received from other replicas because this node lacked versions of them.
    pub exchange_objects_received: u64,
    /// Objects left to the next exchange: the queue was full, or the read failed.
    pub exchange_objects_skipped: u64,
    /// Rounds started to advance a partition's GC horizon.
    pub floor_rounds: u64,
    /// Rounds that advanced the GC horizon.
    pub floors_raised: u64,
    /// Writes and hints rejected as versions below the GC horizon, which were already replaced or purged.
    pub strays: u64,
    /// Read replies of this node that did not count for the quorum, because its replica is bootstrapping.
    pub words_uncounted: u64,
    /// Bootstraps completed, after data loss or after this node became a target replica.
    pub partitions_refilled: u64,
    /// Catch-up tasks started.
    pub errands: u64,
    /// Catch-up tasks that failed.
    pub errands_failed: u64,
    /// Batches of records sent to bootstrapping nodes.
    pub batches_sent: u64,
    /// Bytes of the batches sent.
    pub batch_bytes_sent: u64,
    /// Batches of records received and written to disk.
    pub batches_taken: u64,
    /// Bytes of the batches received.
    pub batch_bytes_taken: u64,
    /// Pairs known to differ that were left to the periodic exchanges.
    pub dirty_dropped: u64,
    /// Clients' writes too large for the store, and objects too large for a message.
    pub oversized: u64,
    /// Reads that were also sent to another replica because the first was late.
    pub hedges: u64,
    /// Late reads that were not hedged because the budget was spent.
    pub hedges_denied: u64,
    /// Times that a peer was put on probation.
    pub probations: u64,
}
