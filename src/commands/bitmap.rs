//! Strings as arrays of bits.

use super::table::refusals::BITMAPS;
use super::table::{Row, rows};

pub(super) static ROWS: &[Row] = rows! { Bitmap:
    "bitcount" -2 (1 1 1) [READONLY] "2.6.0" => refused(BITMAPS);
    "bitfield" -2 (1 1 1) [WRITE DENYOOM] "3.2.0" => refused(BITMAPS);
    "bitfield_ro" -2 (1 1 1) [READONLY FAST] "6.0.0" => refused(BITMAPS);
    "bitop" -4 (2 -1 1) [WRITE DENYOOM] "2.6.0" => refused(BITMAPS);
    "bitpos" -3 (1 1 1) [READONLY] "2.8.7" => refused(BITMAPS);
    "getbit" 3 (1 1 1) [READONLY FAST] "2.2.0" => refused(BITMAPS);
    "setbit" 4 (1 1 1) [WRITE DENYOOM] "2.2.0" => refused(BITMAPS);
};
