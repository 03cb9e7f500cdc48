//! HyperLogLog.

use super::table::refusals::SKETCHES;
use super::table::{Row, rows};

pub(super) static ROWS: &[Row] = rows! { Hyperloglog:
    "pfadd" -2 (1 1 1) [WRITE DENYOOM FAST] "2.8.9" => refused(SKETCHES);
    "pfcount" -2 (1 -1 1) [READONLY] "2.8.9" => refused(SKETCHES);
    "pfdebug" 3 (2 2 1) [WRITE DENYOOM ADMIN] "2.8.9" => refused(SKETCHES);
    "pfmerge" -2 (1 -1 1) [WRITE DENYOOM] "2.8.9" => refused(SKETCHES);
    "pfselftest" 1 () [ADMIN] "2.8.9" => refused(SKETCHES);
};
