//! The rows of DYN.GET, DYN.PUT, DYN.DEL and DYN.CONSISTENCY.

use super::access::{ACCESS, DELETE, OW, RM, RO, UPDATE};
use super::build::rows;
use super::{Command::*, Promise, Route::*, Row};

pub(super) static KEYS: &[Row] = rows! { String:
    "dyn.get" -2 (1 1 1) [READONLY FAST] "0.1.0"
        => served(DynGet, Protocol, "key [R count] [PR count]", "O(N) for N siblings",
            "Returns the context of a key and the values of all its siblings, the newest first.")
        .access(RO | ACCESS).promise(Promise::Read);
    "dyn.put" -3 (1 1 1) [WRITE DENYOOM] "0.1.0"
        => served(DynPut, Protocol, "key value [CONTEXT context] [REPEATABLE <yes | no>] [W count] [PW count] [DW count] \
            [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds]", "O(N) for N siblings",
            "Sets the value of a key in place of the siblings that the context has seen, and returns the new context.")
        .access(OW | UPDATE).promise(Promise::Overwrite)
        .promise_with(&[("CONTEXT", Promise::Versioned)]);
    "dyn.del" -2 (1 1 1) [WRITE FAST] "0.1.0"
        => served(DynDel, Protocol, "key [CONTEXT context] [R count] [W count] [PR count] [PW count] [DW count]",
            "O(N) for N siblings", "Deletes the siblings of a key that the context has seen, and returns the new context.")
        .access(RM | DELETE).promise(Promise::Delete)
        .promise_with(&[("CONTEXT", Promise::Versioned)]);
};

pub(super) static CONNECTION: &[Row] = rows! { Connection:
    "dyn.consistency" -1 () [NOSCRIPT LOADING STALE FAST] "0.1.0"
        => served(DynConsistency, Session,
            "[R count] [W count] [PR count] [PW count] [DW count] [ATTRIBUTES <yes | no>] [ORDER <key | strict>] [TRANSACTIONS <auto | per-key>]", "O(1)",
            "Sets the connection's quorums, the order of its commands and the mode of its transactions, or returns what is in force.");
    "dyn.keyspace" 2 () [NOSCRIPT STALE FAST] "0.2.0"
        => served(DynKeyspace, Session, "key", "O(1)", "Returns the keyspace of a key, and its policy.");
};
