//! Fixed limits and timeouts. The configurable ones are in `config`.

use std::time::Duration;

/// Batches in one queue between two cores.
pub const MESH_QUEUE_MESSAGES: usize = 1024;
/// Bytes batched for one core above which clients with more requests for it must wait.
pub const MESH_BATCH_BYTES: usize = 1 << 20;
/// Emptied batches kept per neighbour.
pub const MESH_SPARE_BATCHES: usize = 8;
/// Milliseconds between two MOVED replies to one client. In between, its commands are forwarded.
pub const MOVED_EVERY_MS: u64 = 1000;
/// For this long after a MOVED, the rest of its pipeline is redirected too where it concerns the same partition.
pub(crate) const MOVED_FOLLOWS_MS: u64 = 100;
/// Replies one client may have outstanding before its next commands wait.
pub const SESSION_OUTSTANDING_MAX: usize = 4096;
/// The weight of one client's commands in flight above which its next one waits. Each argument and each KiB weighs one.
pub(crate) const SESSION_WEIGHT_MAX: u16 = 8192;
/// Transactions that one client may have in flight.
pub(crate) const SESSION_TRANSACTIONS_MAX: usize = 1024;
/// Bytes of the transactions that a core's clients have in flight. Above it further ones wait.
pub(crate) const SUBMITTED_BYTES_MAX: usize = 64 << 20;
/// Output bytes of one client above which its next commands wait until it has read some.
pub const SESSION_OUTPUT_PAUSE_BYTES: usize = 4 << 20;
/// The same while unread replies fill the working memory.
pub(crate) const SESSION_OUTPUT_FREE_BYTES: usize = 64 << 10;
/// Values, pages and replies of at least this size need a reservation of working memory. A power of two.
pub(crate) const LARGE_VALUE_BYTES: usize = 32 << 10;
/// How long a core sleeps while its commands wait for memory, which other cores may free.
pub(crate) const MEMORY_POLL: Duration = Duration::from_micros(500);
/// Bytes of an incomplete request that each client may buffer, regardless of other clients' usage.
pub const SESSION_INPUT_FREE_BYTES: usize = 64 << 10;
/// From this length on, the rest of a request is received straight into its client's buffer.
pub const LONG_REQUEST_BYTES: usize = 256 << 10;
/// Bytes of an idle client's buffers that are kept.
pub const SESSION_BUFFER_KEEP_BYTES: usize = 16 << 10;
/// How long replies may wait for later ones, to share a send.
pub const PARTIAL_REPLIES_HOLD: Duration = Duration::from_micros(200);
/// How long frames for peers may wait to share a send with those of requests that have already arrived. They are sent
/// at the end of the event-loop iteration in which this time expires.
pub const FRAMES_HOLD: Duration = Duration::from_micros(200);
/// Frames are sent at once from this many bytes on: a larger send would save little.
pub const FRAMES_HOLD_BYTES: usize = 32 << 10;
/// Empty output buffers that a core keeps for its clients.
pub const OUTPUT_BUFFERS_KEPT: usize = 1024;
/// Concurrent record reads of one SCAN, KEYS or RANDOMKEY.
pub const SCAN_READS_MAX: usize = 64;
/// Index entries that one SCAN examines without finding a visible key, or COUNT if that is larger. Without this limit a
/// million deleted keys would block a core for a second.
pub const SCAN_LOOKS: usize = 2048;
/// Maximum partitions that one SCAN visits.
pub const SCAN_PARTITIONS_MAX: u32 = 4096;
/// Maximum cores that one SCAN on the base port queries, one after the other.
pub const SCAN_STEPS_MAX: u32 = 32;
/// Maximum keys that one core examines for one SCAN on the base port, so that it replies soon.
pub const SCAN_STEP_KEYS_MAX: usize = 1024;
/// Bytes of keys after which a SCAN on the base port replies. The same limit applies to each core's part.
pub const SCAN_STEP_BYTES: usize = 1 << 20;
/// A SCAN takes a partition with at most so many matches from an ordered index, and returns all of them at once.
pub(crate) const SCAN_INDEXED_KEYS_MAX: usize = 1024;
/// Keys in the reply to DYN.RANGE.
pub(crate) const RANGE_KEYS_MAX: u32 = 10_000;
/// Bytes of those keys.
pub(crate) const RANGE_BYTES_MAX: usize = 8 << 20;
/// Sub-requests that a core has in flight to other nodes: enough to query every core of the largest cluster.
pub const REMOTE_ASKED_MAX: usize = 16_384;
/// Sub-requests from other nodes that a core serves concurrently.
pub const REMOTE_SERVED_MAX: usize = 1024;
/// Bytes of the arguments of a command that goes to other nodes.
pub const REMOTE_COMMAND_BYTES_MAX: usize = 64 << 10;
/// Arguments of such a command.
pub const REMOTE_ARGUMENTS_MAX: usize = 16;
/// Bytes of a reply to another node's core: half of the link's send queue, which replication needs too.
pub const REMOTE_REPLY_BYTES_MAX: usize = 16 << 20;
/// Minimum timeout for listing the keys of entire partitions, which reads their records.
pub const REMOTE_KEYS_WITHIN: Duration = Duration::from_secs(5);
/// A member that takes longer than this and a round trip for its report counts as silent.
pub(crate) const REPORT_WITHIN: Duration = Duration::from_millis(500);
/// A member's view of a backup's cut counts only if the leader hears of it within this time. A member that restarts has
/// forgotten the cut, so it opens no link for as long (rule BK3).
pub const CUT_WITHIN: Duration = Duration::from_secs(1);
/// For `annulus admin snapshot --all`, the members make their directories within this time.
pub(crate) const SNAPSHOT_PREPARATION: Duration = Duration::from_secs(10);
/// Maximum number of a core's surveys that wait for reports.
pub(crate) const SURVEYS_MAX: usize = 128;
/// The largest admission window: replicated commands that a core has in flight for its clients; further ones wait. Each
/// key of an MGET counts.
pub const REPLICATED_COMMANDS_MAX: usize = 4096;
/// Replicated commands that a core admits beyond its window, for connections that have no other command in flight.
pub(crate) const RESERVED_COMMANDS_MAX: usize = 64;
/// Flow-control window: bytes of values that a core's clients may have in flight before further writes wait. Large
/// enough to keep networks and disks busy, small enough that slow ones finish within the timeout. A larger value is
/// written alone.
pub const REPLICATED_VALUE_BYTES_MAX: usize = 4 << 20;
/// Admin requests (membership changes) that a core has in flight.
pub const OPERATIONS_MAX: usize = 64;
/// Channels that one connection may subscribe to. Sharded channels are counted separately.
pub const CHANNELS_MAX: usize = 1 << 17;
/// Patterns that one connection subscribes to. Every message is compared with all patterns of a core.
pub const PATTERNS_MAX: usize = 1024;
/// Bytes of a channel name or a pattern. Matching takes time proportional to the product of their lengths.
pub const CHANNEL_BYTES_MAX: usize = 4096;
/// Bytes queued for a core of an unresponsive node above which pub/sub messages to it are dropped, because replication
/// needs the link too.
pub const MESSAGES_LINK_BYTES_MAX: usize = 8 << 20;
/// The same limit in frames: half of a link's capacity.
pub(crate) const MESSAGES_LINK_FRAMES_MAX: usize = 32 << 10;
/// Unacknowledged pub/sub bytes from one core to one node at which publishers wait. This bounds how far they delay
/// replication on the link.
pub(crate) const MESSAGES_WINDOW_BYTES: u64 = 2 << 20;
/// Bytes of other nodes' messages that wait for another core of this node, above which further ones are dropped.
pub(crate) const MESSAGES_MESH_BYTES_MAX: usize = 64 << 20;
/// Bytes of keyspace events that wait on a node, above which further ones are dropped.
pub(crate) const EVENT_QUEUE_BYTES_MAX: usize = 64 << 20;
/// Unread bytes of a subscriber above which publishers wait for it. Also the largest send to it.
pub(crate) const SUBSCRIBER_BACKLOG_BYTES: usize = 1 << 20;
/// The time within which a subscriber has to read one such send, or publishers do not wait for it.
pub(crate) const SUBSCRIBER_SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of one transaction's commands and watched keys, with 64 more for each argument: about a million small SETs.
pub const TRANSACTION_BYTES_MAX: usize = 256 << 20;
/// Under `auto` a MULTI with more keys runs key by key.
pub(crate) const BATCH_KEYS_MAX: usize = 10_000;
/// The most leased locks of transactions on the keys of one core. Each takes one of the 28,672 requests that the core's commands
/// may have in the replication protocol.
pub(crate) const LEASES_MAX: usize = 24 << 10;
/// The memory that a transaction takes for each of its keys, beside the name and a value of 1 KiB or more.
pub(crate) const TRANSACTION_KEY_BYTES: usize = 3 << 10;
/// A transaction may write values of so many bytes under any `memory-limit`. COPY and RENAME move no more of a collection that
/// has no pages.
pub(crate) const TRANSACTION_CHANGE_BYTES_MAX: usize = 30 << 20;
/// Under `auto` a MULTI with more bytes runs key by key. The changes of several transactions share a commit only up to this size.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;
/// A batch takes no further transaction once it has so many keys, or bytes of changes or replies. Its commit holds the core for
/// a few milliseconds then.
pub(crate) const FULL_BATCH_KEYS: usize = 2048;
pub(crate) const FULL_BATCH_BYTES: usize = 1 << 20;
/// The product of the lengths of the strings that LCS compares. Its table has two bytes for each.
pub(crate) const LCS_CELLS_MAX: usize = 1 << 25;
/// Bytes of the replies to a transaction's commands on one key.
pub const UNIT_REPLY_BYTES_MAX: usize = 128 << 20;
/// Bytes that a transaction adds to a large collection before it is ended. Only scripts can add so many, even to a sorted
/// set, which has each member twice.
pub(crate) const UNIT_ADDED_BYTES_MAX: usize = 2 * TRANSACTION_BYTES_MAX;
/// Scripts of a transaction that may fail after editing a large collection. Each restarts the commands on that key.
pub(crate) const UNIT_RESTARTS_MAX: usize = 64;
/// Bytes of a reply that may repeat elements: HMGET, or SRANDMEMBER with a negative count.
pub(crate) const REPEATING_REPLY_BYTES_MAX: usize = 64 << 20;
/// Bytes of the other keys' values that a command on several keys combines.
pub(crate) const COMBINED_BYTES_MAX: usize = 256 << 20;
/// Keys of one MSETNX, which sets them one after the other.
pub const NEW_KEYS_MAX: usize = 10_000;
/// The commands that wait for an earlier command on their key get an eighth of their core's share of `memory-limit`, within
/// these bounds. Above it the core takes no more requests.
pub(crate) const QUEUED_COMMAND_BYTES_MIN: usize = 4 << 20;
pub(crate) const QUEUED_COMMAND_BYTES_MAX: usize = 64 << 20;
/// Milliseconds without a reachable quorum after which a node closes the connections of Sentinel clients.
pub(crate) const CUT_OFF_GRACE_MS: u64 = 1_000;
/// Milliseconds between two referrals of one Sentinel client to the same master.
pub(crate) const REFERRAL_EVERY_MS: u64 = 1_000;
/// The read-your-writes window: for this long after a connection's write, its reads that miss the write fail. Later the
/// write may be gone legitimately: another client deleted it, and the tombstone was purged.
pub(crate) const OWN_WRITE_CHECKED: Duration = Duration::from_secs(60);
/// Commands on one key that share a CASPaxos round.
pub const SHARED_CLAIM_COMMANDS_MAX: usize = 1024;
/// The name of a stream's group or consumer. Each pending entry stores both twice.
pub(crate) const STREAM_NAME_BYTES_MAX: usize = 4096;
/// The consumers of a group.
pub(crate) const STREAM_CONSUMERS_MAX: usize = 1 << 20;
/// The pending records that one XREADGROUP or XAUTOCLAIM writes, and the entries that it or a blocking XREAD reads.
pub(crate) const STREAM_DELIVERY_BYTES_MAX: usize = 8 << 20;
/// How long such a batch may run before the remaining commands wait for the next round.
pub const SHARED_CLAIM_RUNS: Duration = Duration::from_millis(1);
/// Scripts in a node's cache.
pub const SCRIPTS_MAX: usize = 10_000;
/// Total bytes of cached scripts.
pub const SCRIPTS_BYTES_MAX: usize = 64 << 20;
/// Function libraries in a cluster.
pub(crate) const LIBRARIES_MAX: usize = 1000;
/// Total bytes of function libraries.
pub(crate) const LIBRARIES_BYTES_MAX: usize = 8 << 20;
/// Functions in all libraries.
pub(crate) const FUNCTIONS_MAX: usize = 10_000;
/// How long a core spins for completions before it sleeps.
pub const SPIN: Duration = Duration::from_micros(10);
/// Maximum spin credit. A spin that finds work adds credit, one that finds none costs credit.
pub const SPIN_CREDIT_MAX: u32 = 16;
/// Event-loop iterations without spinning after the credit is used up, before one spin is tried again.
pub const SPIN_RETRY_TURNS: u32 = 64;
/// Consecutive event-loop iterations that may collect requests for one group commit.
pub const GATHER_TURNS_MAX: u32 = 8;
/// With this many sends in an event-loop iteration, its file operations are submitted first, in their own system call.
pub const SENDS_BEHIND_DISK: usize = 3;
/// How long repairs wait to share a request's write to the write-ahead log, before they get their own.
pub const REPAIRS_GATHER: Duration = Duration::from_millis(10);
/// Bytes of repairs that wait for other messages to the same core, or for a tick.
pub const REPAIRS_GATHER_BYTES: usize = 32 << 10;
/// A command on very many keys is sent in windows. A window ends at so many keys, or bytes of arguments.
pub(crate) const WINDOW_KEYS: usize = 2048;
pub(crate) const WINDOW_BYTES: usize = 2 << 20;
/// Sub-requests of one multi-key command.
pub const GATHER_PARTS_MAX: usize = 1 << 20;
/// How long an idle core sleeps between timer checks.
pub const IDLE_SLEEP: Duration = Duration::from_millis(100);
/// How long a core may sleep while its executor has background work in flight. Completions are noticed only on waking,
/// and creating a file takes several such operations in sequence.
pub const BACKGROUND_SLEEP: Duration = Duration::from_micros(100);
/// The same while that work is throttled. The executor then runs no more often than this.
pub const GENTLE_SLEEP: Duration = Duration::from_micros(500);
/// The longest time for which the proposal of a FLUSHALL pauses a member's transactions, in microseconds.
pub(crate) const FLUSH_PAUSE_US: u64 = 5_000_000;
/// Time between two runs of a core's housekeeping.
pub const TICK: Duration = Duration::from_millis(20);
/// Bytes of MONITOR's lines that wait for one core. Beyond them its monitors are closed.
pub(crate) const MONITOR_QUEUE_BYTES_MAX: usize = 32 << 20;
/// Bytes of MONITOR's lines for the calls of a node's unfinished scripts. A script takes at most half of those left.
pub(crate) const MONITOR_TRACE_BYTES_MAX: usize = 16 << 20;
/// A client that has not read on in its RDB file for so long is closed.
pub(crate) const RDB_DOWNLOAD_STALL_US: u64 = 60_000_000;
/// Time before a listener that could not accept tries again.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Timeout of one system call in a snapshot's directory. Until it expires, the snapshot blocks log segment reuse.
pub(crate) const SNAPSHOT_CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Calls that have timed out and still hold a thread. With so many of them a snapshot fails at once.
pub(crate) const SNAPSHOT_CALLS_HANGING_MAX: usize = 1024;
/// An event-loop iteration longer than this is logged as a stall.
pub const STALL: Duration = Duration::from_millis(100);

const _: () = assert!(SESSION_BUFFER_KEEP_BYTES < SESSION_OUTPUT_PAUSE_BYTES);
const _: () =
    assert!(BACKGROUND_SLEEP.as_micros() < TICK.as_micros() && TICK.as_micros() < IDLE_SLEEP.as_micros() * 10);
