//! SORT.

use super::table::category::{DANGEROUS, LIST, SET, SORTEDSET};
use super::table::refusals::SORTING;
use super::table::{Row, rows};

pub(super) static ROWS: &[Row] = rows! { Generic:
    "sort" -2 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "1.0.0"
        => refused(SORTING).categories_instead(SET | SORTEDSET | LIST | DANGEROUS);
    "sort_ro" -2 (1 1 1) [READONLY MOVABLEKEYS] "7.0.0"
        => refused(SORTING).categories_instead(SET | SORTEDSET | LIST | DANGEROUS);
};
