//! The distributions of the timing mode: delays, arrivals and key popularity.

use std::f64::consts::TAU;

use crate::clock::{Instant, SECOND};
use crate::seeds::Random;

/// A number in (0, 1].
fn uniform(random: &mut Random) -> f64 {
    ((random.bits() >> 11) + 1) as f64 / (1u64 << 53) as f64
}

/// The gap between two arrivals of a Poisson process.
pub(crate) fn poisson_gap(random: &mut Random, per_second: f64) -> Instant {
    (-uniform(random).ln() * SECOND as f64 / per_second).round() as Instant
}

/// A log-normal delay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogNormal {
    pub(crate) median_us: f64,
    /// The standard deviation of the logarithm.
    pub(crate) sigma: f64,
}

impl LogNormal {
    /// Draws by the Box-Muller transform.
    pub(crate) fn draw(self, random: &mut Random) -> Instant {
        let normal = (-2.0 * uniform(random).ln()).sqrt() * (TAU * uniform(random)).cos();
        (self.median_us * (self.sigma * normal).exp()).round() as Instant
    }
}

/// Zipf's law, drawn by inversion.
pub(super) struct Zipf {
    cumulative: Vec<f64>,
}

impl Zipf {
    pub(super) fn new(ranks: usize, exponent: f64) -> Self {
        let add = |sum: &mut f64, rank: usize| {
            *sum += (rank as f64).powf(-exponent);
            Some(*sum)
        };
        Self { cumulative: (1..=ranks).scan(0.0, add).collect() }
    }

    /// Draws a rank; 0 is the most popular.
    pub(super) fn draw(&self, random: &mut Random) -> u64 {
        let wanted = uniform(random) * self.cumulative.last().expect("there is a rank");
        self.cumulative.partition_point(|sum| *sum < wanted) as u64
    }
}
