//! Redis' generic commands, apart from the data commands in `keys` and `expiry`.

use super::access::RO;
use super::build::rows;
use super::category::{CONNECTION, DANGEROUS, KEYSPACE};
use super::refusals::{MIGRATION, STATISTICS_OF_KEYS};
use super::{Access, Command::*, Gather::*, Promise, Route::*, Row};
use crate::commands::keys::object_encoding;

pub(super) static ROWS: &[Row] = rows! { Generic:
    "keys" 2 () [READONLY] "1.0.0"
        => served(Keys, EveryCore(Concat), "pattern",
            "O(N) for N keys stored",
            "Returns the keys that match a pattern.")
        .categories_instead(KEYSPACE | DANGEROUS)
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"]).promise(Promise::Listing);
    "scan" -2 () [READONLY] "2.8.0"
        => served(Scan, Cursor, "cursor [MATCH pattern] [COUNT count] [TYPE type]", "O(1) for each call",
            "Returns some of the keys and the cursor with which to go on.")
        .tips(&["nondeterministic_output", "request_policy:special"]).promise(Promise::Listing);
    "dyn.range" -3 () [READONLY NOSCRIPT] "0.2.0"
        => served(DynRange, Range, "min max [COUNT count] [REV]", "O(log N + M) for M keys returned",
            "Returns the keys between two bounds, in byte order.")
        .tips(&["nondeterministic_output"]).promise(Promise::Listing);
    "randomkey" 1 () [READONLY] "1.0.0"
        => served(RandomKey, EveryCore(AnyKey), "", "O(1)", "Returns a key chosen at random.")
        .tips(&["request_policy:all_shards", "nondeterministic_output"]).promise(Promise::Listing);
    "wait" 3 () [] "3.0.0"
        => served(Wait, Session, "numreplicas timeout", "O(1)",
            "Returns how many other replicas have the connection's acknowledged writes. It never waits.")
        .categories_instead(CONNECTION).tips(&["request_policy:all_shards", "response_policy:agg_min"]);
    "waitaof" 4 () [BLOCKING] "7.2.0"
        => served(WaitAof, Session, "numlocal numreplicas timeout", "O(1)",
            "Returns whether one replica has that on stable storage, and how many others have. It never waits.")
        .categories_instead(CONNECTION).tips(&["request_policy:all_shards", "response_policy:agg_min"]);
    "object" -2 () [] "2.2.3"
        => served(Object, Session, "", "Depends on the subcommand.", "Describes a value.").container(OBJECT);

    "migrate" -6 (3 3 1) [WRITE MOVABLEKEYS] "2.6.0"
        => refused(MIGRATION).categories_instead(KEYSPACE | DANGEROUS);
};

static OBJECT: &[Row] = rows! { Generic:
    "object|encoding" 3 (2 2 1) [READONLY] "2.2.3"
        => data(object_encoding, Access::Read, "key", "O(1)", "Returns the encoding of a value: listpack for a small collection.")
        .access(RO);
    "object|freq" 3 (2 2 1) [READONLY] "4.0.0" => refused(STATISTICS_OF_KEYS);
    "object|help" 2 () [LOADING STALE] "6.2.0" => help();
    "object|idletime" 3 (2 2 1) [READONLY] "2.2.3" => refused(STATISTICS_OF_KEYS);
    "object|refcount" 3 (2 2 1) [READONLY] "2.2.3" => refused(STATISTICS_OF_KEYS);
};
