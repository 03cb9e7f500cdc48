//! Commands on streams; all refused.

use super::Row;
use super::build::rows;
use super::refusals::STREAMS;

pub(super) static STREAM: &[Row] = rows! { Stream:
    "xack" -4 (1 1 1) [WRITE FAST] "5.0.0" => refused(STREAMS);
    "xadd" -5 (1 1 1) [WRITE DENYOOM FAST] "5.0.0" => refused(STREAMS);
    "xautoclaim" -6 (1 1 1) [WRITE FAST] "6.2.0" => refused(STREAMS);
    "xclaim" -6 (1 1 1) [WRITE FAST] "5.0.0" => refused(STREAMS);
    "xdel" -3 (1 1 1) [WRITE FAST] "5.0.0" => refused(STREAMS);
    "xgroup" -2 () [] "5.0.0" => refused(STREAMS).container(XGROUP);
    "xinfo" -2 () [] "5.0.0" => refused(STREAMS).container(XINFO);
    "xlen" 2 (1 1 1) [READONLY FAST] "5.0.0" => refused(STREAMS);
    "xpending" -3 (1 1 1) [READONLY] "5.0.0" => refused(STREAMS);
    "xrange" -4 (1 1 1) [READONLY] "5.0.0" => refused(STREAMS);
    "xread" -4 () [READONLY BLOCKING MOVABLEKEYS] "5.0.0" => refused(STREAMS);
    "xreadgroup" -7 () [WRITE BLOCKING MOVABLEKEYS] "5.0.0" => refused(STREAMS);
    "xrevrange" -4 (1 1 1) [READONLY] "5.0.0" => refused(STREAMS);
    "xsetid" -3 (1 1 1) [WRITE DENYOOM FAST] "5.0.0" => refused(STREAMS);
    "xtrim" -4 (1 1 1) [WRITE] "5.0.0" => refused(STREAMS);
};

static XGROUP: &[Row] = rows! { Stream:
    "xgroup|create" -5 (2 2 1) [WRITE DENYOOM] "5.0.0" => refused(STREAMS);
    "xgroup|createconsumer" 5 (2 2 1) [WRITE DENYOOM] "6.2.0" => refused(STREAMS);
    "xgroup|delconsumer" 5 (2 2 1) [WRITE] "5.0.0" => refused(STREAMS);
    "xgroup|destroy" 4 (2 2 1) [WRITE] "5.0.0" => refused(STREAMS);
    "xgroup|help" 2 () [LOADING STALE] "5.0.0" => refused(STREAMS);
    "xgroup|setid" -5 (2 2 1) [WRITE] "5.0.0" => refused(STREAMS);
};

static XINFO: &[Row] = rows! { Stream:
    "xinfo|consumers" 4 (2 2 1) [READONLY] "5.0.0" => refused(STREAMS);
    "xinfo|groups" 3 (2 2 1) [READONLY] "5.0.0" => refused(STREAMS);
    "xinfo|help" 2 () [LOADING STALE] "5.0.0" => refused(STREAMS);
    "xinfo|stream" -3 (2 2 1) [READONLY] "5.0.0" => refused(STREAMS);
};
