//! Sorted sets. Members are stored in order, so a rank is a position and a range is found by binary search.

pub(crate) mod algebra;
pub(crate) mod members;
mod pop;
pub(crate) mod range;
pub(crate) mod score;

use crate::commands::set::{DIFFERENCE, INTERSECTION};
use crate::commands::several_keys::KeyLayout::{Counted, Fixed};
use crate::commands::several_keys::KeyUsage::{Combine, FirstNonEmpty};
use crate::commands::several_keys::ReadPattern::{Difference, Intersection, Range};
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, DELETE, OW, RO, RW, UPDATE};
use crate::commands::table::{Row, rows};

const SEARCH: &str = "O(log N) for each member, in a sorted set of N";

pub(crate) static ROWS: &[Row] = rows! { SortedSet:
    "bzmpop" -5 () [WRITE BLOCKING MOVABLEKEYS] "7.0.0"
        => data(pop::zmpop, Exact, "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]", SEARCH,
            "Pops members from the first sorted set that has any, or waits for one.")
        .access(RW | ACCESS | DELETE).several(FirstNonEmpty, Counted(2));
    "bzpopmax" -3 (1 -2 1) [WRITE BLOCKING FAST] "5.0.0"
        => data(pop::bzpopmax, Exact, "key [key ...] timeout", SEARCH,
            "Pops the member with the highest score, or waits for one.")
        .access(RW | ACCESS | DELETE).several(FirstNonEmpty, Fixed);
    "bzpopmin" -3 (1 -2 1) [WRITE BLOCKING FAST] "5.0.0"
        => data(pop::bzpopmin, Exact, "key [key ...] timeout", SEARCH,
            "Pops the member with the lowest score, or waits for one.")
        .access(RW | ACCESS | DELETE).several(FirstNonEmpty, Fixed);
    "zadd" -4 (1 1 1) [WRITE DENYOOM FAST] "1.2.0"
        => data(members::zadd, Exact, "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
            SEARCH, "Adds members to a sorted set, or updates their scores.")
        .access(RW | UPDATE);
    "zcard" 2 (1 1 1) [READONLY FAST] "1.2.0"
        => data(members::zcard, Read, "key", "O(1)", "Returns the number of members.")
        .access(RO);
    "zcount" 4 (1 1 1) [READONLY FAST] "2.0.0"
        => data(range::zcount, Read, "key min max", "O(log N) for N members",
            "Counts the members in a range of scores.")
        .access(RO | ACCESS);
    "zdiff" -3 () [READONLY MOVABLEKEYS] "6.2.0"
        => data(algebra::zdiff, Read, "numkeys key [key ...] [WITHSCORES]", DIFFERENCE,
            "Returns the members of the first sorted set that no other has.")
        .access(RO | ACCESS).several(Combine, Counted(1)).reads(Difference);
    "zdiffstore" -4 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "6.2.0"
        => data(algebra::zdiff, Exact, "destination numkeys key [key ...]", DIFFERENCE,
            "Stores the difference of sorted sets.")
        .access(OW | UPDATE).several(Combine, Counted(2)).reads(Difference);
    "zincrby" 4 (1 1 1) [WRITE DENYOOM FAST] "1.2.0"
        => data(members::zincrby, Exact, "key increment member", SEARCH, "Adds to the score of a member.")
        .access(RW | ACCESS | UPDATE);
    "zinter" -3 () [READONLY MOVABLEKEYS] "6.2.0"
        => data(algebra::zinter, Read,
            "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]",
            INTERSECTION, "Returns the intersection of sorted sets.")
        .access(RO | ACCESS).several(Combine, Counted(1)).reads(Intersection);
    "zintercard" -3 () [READONLY MOVABLEKEYS] "7.0.0"
        => data(algebra::zintercard, Read, "numkeys key [key ...] [LIMIT limit]",
            INTERSECTION, "Counts the members of the intersection of sorted sets.")
        .access(RO | ACCESS).several(Combine, Counted(1)).reads(Intersection);
    "zinterstore" -4 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "2.0.0"
        => data(algebra::zinter, Exact,
            "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX>]",
            INTERSECTION, "Stores the intersection of sorted sets.")
        .access(OW | UPDATE).several(Combine, Counted(2)).reads(Intersection);
    "zlexcount" 4 (1 1 1) [READONLY FAST] "2.8.9"
        => data(range::zlexcount, Read, "key min max", "O(log N) for N members",
            "Counts the members in a lexicographical range.")
        .access(RO | ACCESS);
    "zmpop" -4 () [WRITE MOVABLEKEYS] "7.0.0"
        => data(pop::zmpop, Exact, "numkeys key [key ...] <MIN | MAX> [COUNT count]", SEARCH,
            "Pops members from the first sorted set that has any.")
        .access(RW | ACCESS | DELETE).several(FirstNonEmpty, Counted(1));
    "zmscore" -3 (1 1 1) [READONLY FAST] "6.2.0"
        => data(members::zmscore, Read, "key member [member ...]", SEARCH,
            "Returns the scores of members.")
        .access(RO | ACCESS);
    "zpopmax" -2 (1 1 1) [WRITE FAST] "5.0.0"
        => data(pop::zpopmax, Exact, "key [count]", SEARCH, "Pops the members with the highest scores.")
        .access(RW | ACCESS | DELETE);
    "zpopmin" -2 (1 1 1) [WRITE FAST] "5.0.0"
        => data(pop::zpopmin, Exact, "key [count]", SEARCH, "Pops the members with the lowest scores.")
        .access(RW | ACCESS | DELETE);
    "zrandmember" -2 (1 1 1) [READONLY] "6.2.0"
        => data(members::zrandmember, Read, "key [count [WITHSCORES]]", "O(M log M) for M members returned",
            "Returns random members.")
        .access(RO | ACCESS);
    "zrange" -4 (1 1 1) [READONLY] "1.2.0"
        => data(range::zrange, Read, "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
            "O(log N + M) for M of N members", "Returns the members in a range.")
        .access(RO | ACCESS);
    "zrangebylex" -4 (1 1 1) [READONLY] "2.8.9"
        => data(range::zrangebylex, Read, "key min max [LIMIT offset count]", "O(log N + M) for M of N members",
            "Returns the members in a lexicographical range.")
        .access(RO | ACCESS).deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument");
    "zrangebyscore" -4 (1 1 1) [READONLY] "1.0.5"
        => data(range::zrangebyscore, Read, "key min max [WITHSCORES] [LIMIT offset count]",
            "O(log N + M) for M of N members", "Returns the members in a range of scores.")
        .access(RO | ACCESS).deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument");
    "zrangestore" -5 (1 2 1) [WRITE DENYOOM] "6.2.0"
        => data(range::zrangestore, Exact, "dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
            "O(log N + M) for M of N members", "Stores the members in a range.")
        .access(OW | UPDATE).several(Combine, Fixed).reads(Range);
    "zrank" -3 (1 1 1) [READONLY FAST] "2.0.0"
        => data(members::zrank, Read, "key member [WITHSCORE]", SEARCH,
            "Returns the rank of a member, by ascending score.")
        .access(RO | ACCESS);
    "zrem" -3 (1 1 1) [WRITE FAST] "1.2.0"
        => data(members::zrem, Exact, "key member [member ...]", SEARCH, "Removes members.")
        .access(RW | DELETE);
    "zremrangebylex" 4 (1 1 1) [WRITE] "2.8.9"
        => data(range::zremrangebylex, Exact, "key min max", "O(M log N) for M of N members",
            "Removes the members in a lexicographical range.")
        .access(RW | DELETE);
    "zremrangebyrank" 4 (1 1 1) [WRITE] "2.0.0"
        => data(range::zremrangebyrank, Exact, "key start stop", "O(M log N) for M of N members",
            "Removes the members in a range of ranks.")
        .access(RW | DELETE);
    "zremrangebyscore" 4 (1 1 1) [WRITE] "1.2.0"
        => data(range::zremrangebyscore, Exact, "key min max", "O(M log N) for M of N members",
            "Removes the members in a range of scores.")
        .access(RW | DELETE);
    "zrevrange" -4 (1 1 1) [READONLY] "1.2.0"
        => data(range::zrevrange, Read, "key start stop [WITHSCORES]", "O(log N + M) for M of N members",
            "Returns the members in a range of ranks, in reverse order.")
        .access(RO | ACCESS).deprecated("6.2.0", "`ZRANGE` with the `REV` argument");
    "zrevrangebylex" -4 (1 1 1) [READONLY] "2.8.9"
        => data(range::zrevrangebylex, Read, "key max min [LIMIT offset count]", "O(log N + M) for M of N members",
            "Returns the members in a lexicographical range, in reverse order.")
        .access(RO | ACCESS).deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments");
    "zrevrangebyscore" -4 (1 1 1) [READONLY] "2.2.0"
        => data(range::zrevrangebyscore, Read, "key max min [WITHSCORES] [LIMIT offset count]",
            "O(log N + M) for M of N members", "Returns the members in a range of scores, in reverse order.")
        .access(RO | ACCESS).deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments");
    "zrevrank" -3 (1 1 1) [READONLY FAST] "2.0.0"
        => data(members::zrevrank, Read, "key member [WITHSCORE]", SEARCH,
            "Returns the rank of a member, by descending score.")
        .access(RO | ACCESS);
    "zscan" -3 (1 1 1) [READONLY] "2.8.0"
        => data(members::zscan, Read, "key cursor [MATCH pattern] [COUNT count] [NOSCORES]", "O(log N + COUNT) for N members",
            "Iterates over members and their scores.")
        .access(RO | ACCESS);
    "zscore" 3 (1 1 1) [READONLY FAST] "1.2.0"
        => data(members::zscore, Read, "key member", SEARCH, "Returns the score of a member.")
        .access(RO | ACCESS);
    "zunion" -3 () [READONLY MOVABLEKEYS] "6.2.0"
        => data(algebra::zunion, Read,
            "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]",
            "O(N log N) for N members of all keys", "Returns the union of sorted sets.")
        .access(RO | ACCESS).several(Combine, Counted(1));
    "zunionstore" -4 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "2.0.0"
        => data(algebra::zunion, Exact,
            "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX>]",
            "O(N log N) for N members of all keys", "Stores the union of sorted sets.")
        .access(OW | UPDATE).several(Combine, Counted(2));
};
