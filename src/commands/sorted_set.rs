//! Sorted sets.

use super::table::refusals::SORTED_SETS;
use super::table::{Row, rows};

pub(super) static ROWS: &[Row] = rows! { SortedSet:
    "bzmpop" -5 () [WRITE BLOCKING MOVABLEKEYS] "7.0.0" => refused(SORTED_SETS);
    "bzpopmax" -3 (1 -2 1) [WRITE NOSCRIPT BLOCKING FAST] "5.0.0" => refused(SORTED_SETS);
    "bzpopmin" -3 (1 -2 1) [WRITE NOSCRIPT BLOCKING FAST] "5.0.0" => refused(SORTED_SETS);
    "zadd" -4 (1 1 1) [WRITE DENYOOM FAST] "1.2.0" => refused(SORTED_SETS);
    "zcard" 2 (1 1 1) [READONLY FAST] "1.2.0" => refused(SORTED_SETS);
    "zcount" 4 (1 1 1) [READONLY FAST] "2.0.0" => refused(SORTED_SETS);
    "zdiff" -3 () [READONLY MOVABLEKEYS] "6.2.0" => refused(SORTED_SETS);
    "zdiffstore" -4 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "6.2.0" => refused(SORTED_SETS);
    "zincrby" 4 (1 1 1) [WRITE DENYOOM FAST] "1.2.0" => refused(SORTED_SETS);
    "zinter" -3 () [READONLY MOVABLEKEYS] "6.2.0" => refused(SORTED_SETS);
    "zintercard" -3 () [READONLY MOVABLEKEYS] "7.0.0" => refused(SORTED_SETS);
    "zinterstore" -4 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "2.0.0" => refused(SORTED_SETS);
    "zlexcount" 4 (1 1 1) [READONLY FAST] "2.8.9" => refused(SORTED_SETS);
    "zmpop" -4 () [WRITE MOVABLEKEYS] "7.0.0" => refused(SORTED_SETS);
    "zmscore" -3 (1 1 1) [READONLY FAST] "6.2.0" => refused(SORTED_SETS);
    "zpopmax" -2 (1 1 1) [WRITE FAST] "5.0.0" => refused(SORTED_SETS);
    "zpopmin" -2 (1 1 1) [WRITE FAST] "5.0.0" => refused(SORTED_SETS);
    "zrandmember" -2 (1 1 1) [READONLY] "6.2.0" => refused(SORTED_SETS);
    "zrange" -4 (1 1 1) [READONLY] "1.2.0" => refused(SORTED_SETS);
    "zrangebylex" -4 (1 1 1) [READONLY] "2.8.9" => refused(SORTED_SETS);
    "zrangebyscore" -4 (1 1 1) [READONLY] "1.0.5" => refused(SORTED_SETS);
    "zrangestore" -5 (1 2 1) [WRITE DENYOOM] "6.2.0" => refused(SORTED_SETS);
    "zrank" 3 (1 1 1) [READONLY FAST] "2.0.0" => refused(SORTED_SETS);
    "zrem" -3 (1 1 1) [WRITE FAST] "1.2.0" => refused(SORTED_SETS);
    "zremrangebylex" 4 (1 1 1) [WRITE] "2.8.9" => refused(SORTED_SETS);
    "zremrangebyrank" 4 (1 1 1) [WRITE] "2.0.0" => refused(SORTED_SETS);
    "zremrangebyscore" 4 (1 1 1) [WRITE] "1.2.0" => refused(SORTED_SETS);
    "zrevrange" -4 (1 1 1) [READONLY] "1.2.0" => refused(SORTED_SETS);
    "zrevrangebylex" -4 (1 1 1) [READONLY] "2.8.9" => refused(SORTED_SETS);
    "zrevrangebyscore" -4 (1 1 1) [READONLY] "2.2.0" => refused(SORTED_SETS);
    "zrevrank" 3 (1 1 1) [READONLY FAST] "2.0.0" => refused(SORTED_SETS);
    "zscan" -3 (1 1 1) [READONLY] "2.8.0" => refused(SORTED_SETS);
    "zscore" 3 (1 1 1) [READONLY FAST] "1.2.0" => refused(SORTED_SETS);
    "zunion" -3 () [READONLY MOVABLEKEYS] "6.2.0" => refused(SORTED_SETS);
    "zunionstore" -4 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "2.0.0" => refused(SORTED_SETS);
};
