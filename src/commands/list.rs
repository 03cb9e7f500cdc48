//! To come.
use super::table::Row;
pub(super) static ROWS: &[Row] = &[];
