//! Statistics and number formats. A statistic of no values is NaN, which wins no comparison.

use crate::bench::table::{self, Spread};

pub(super) fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    sum / count
}

pub(super) fn median(values: impl Iterator<Item = f64>) -> f64 {
    Spread::of(values.collect()).map_or(f64::NAN, |spread| spread.median)
}

pub(super) fn max(values: impl Iterator<Item = f64>) -> f64 {
    values.fold(f64::NAN, f64::max)
}

pub(super) fn min(values: impl Iterator<Item = f64>) -> f64 {
    values.fold(f64::NAN, f64::min)
}

/// About three significant digits.
pub(super) fn short(value: f64) -> String {
    match value {
        100.0.. => table::grouped(value),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// With commas between thousands.
pub(super) fn grouped(value: u64) -> String {
    table::grouped(value as f64)
}
