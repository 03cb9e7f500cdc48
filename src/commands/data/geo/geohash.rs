//! Positions on a sphere, and their scores. Distances are in metres, by the haversine formula.
//!
//! A score is the Morton code (Z-order) of a cell in a grid of 2^26 columns and rows, as in Redis. So a cell of a coarser
//! grid is one range of scores. Longitude 180 and the highest latitude get one more column and row.
//!
//! Invariant: the ranges of an area are disjoint, and hold every position in it.

use std::f64::consts::FRAC_PI_2;
use std::ops::Range;

/// The bits of each coordinate in a score.
const PRECISION: u32 = 26;
const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// Half the width of the Web Mercator map.
const MAP_RADIUS: f64 = 20_037_726.37;
/// Degrees by which a bounding box is widened against rounding errors.
const MARGIN: f64 = 1e-9;

const LONGITUDE: Axis = Axis { limit: 180.0 };
/// The latitudes of the Web Mercator map.
const LATITUDE: Axis = Axis { limit: 85.051_128_78 };

/// A cell and its neighbours, as steps east and north. An unsorted reply has this order in Redis too.
const NEIGHBOURS: [(i64, i64); 9] = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The degrees from `-limit` to `limit`.
#[derive(Clone, Copy)]
struct Axis {
    limit: f64,
}

impl Axis {
    /// The index of a coordinate's cell, among 2^`bits` cells.
    fn cell(self, degrees: f64, bits: u32) -> i64 {
        ((degrees + self.limit) / (2.0 * self.limit) * f64::from(1_u32 << bits)).floor() as i64
    }

    /// The middle of a cell of the finest grid.
    fn middle(self, cell: u64) -> f64 {
        let edge = |cell: u64| cell as f64 / f64::from(1_u32 << PRECISION) * (2.0 * self.limit) - self.limit;
        edge(cell).midpoint(edge(cell + 1)).min(self.limit)
    }
}

fn interleave(column: i64, row: i64) -> u64 {
    let bits = (0..=PRECISION).map(|bit| ((column >> bit & 1) * 2 + (row >> bit & 1)) << (2 * bit));
    bits.sum::<i64>().cast_unsigned()
}

/// The bits 0, 2, 4 and so on, side by side.
fn even_bits(code: u64) -> u64 {
    // The divisions give the masks 0x5555…, 0x3333…, 0x0f0f… and so on.
    let mask = |width: u32| u64::MAX / ((1 << width) + 1);
    [1, 2, 4, 8, 16].into_iter().fold(code & mask(1), |bits, width| (bits | bits >> width) & mask(2 * width))
}

/// A position in degrees.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    pub(super) fn is_on_map(self) -> bool {
        self.longitude.abs() <= LONGITUDE.limit && self.latitude.abs() <= LATITUDE.limit
    }

    /// Any score gives a position on the map, also one that ZADD has stored.
    pub(super) fn of_score(score: f64) -> Self {
        let code = score as u64;
        Self { longitude: LONGITUDE.middle(even_bits(code >> 1)), latitude: LATITUDE.middle(even_bits(code)) }
    }

    pub(super) fn score(self) -> u64 {
        interleave(LONGITUDE.cell(self.longitude, PRECISION), LATITUDE.cell(self.latitude, PRECISION))
    }

    /// The standard geohash, whose latitudes reach the poles. As in Redis, its last digit is always 0.
    pub(super) fn geohash(self) -> [u8; 11] {
        let row = Axis { limit: 90.0 }.cell(self.latitude, PRECISION);
        let digits = interleave(LONGITUDE.cell(self.longitude, PRECISION), row) >> 2 << 5;
        std::array::from_fn(|at| b"0123456789bcdefghjkmnpqrstuvwxyz"[(digits >> (50 - 5 * at) & 31) as usize])
    }

    pub(super) fn distance(self, to: Self) -> f64 {
        let (from_latitude, to_latitude) = (self.latitude.to_radians(), to.latitude.to_radians());
        let east = ((to.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if east == 0.0 {
            return EARTH_RADIUS * (to_latitude - from_latitude).abs();
        }
        let north = ((to_latitude - from_latitude) / 2.0).sin();
        let haversine = north * north + from_latitude.cos() * to_latitude.cos() * east * east;
        2.0 * EARTH_RADIUS * haversine.min(1.0).sqrt().asin()
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Area {
    pub(super) centre: Point,
    pub(super) shape: Shape,
}

impl Area {
    /// The distance of a position from the centre, if it is in the area. A box's width counts at the position's latitude.
    pub(super) fn distance_within(self, point: Point) -> Option<f64> {
        match self.shape {
            Shape::Circle { radius } => Some(self.centre.distance(point)).filter(|distance| *distance <= radius),
            Shape::Box { width, height } => {
                let corner = Point { longitude: self.centre.longitude, latitude: point.latitude };
                let is_within = corner.distance(self.centre) <= height / 2.0 && point.distance(corner) <= width / 2.0;
                is_within.then(|| self.centre.distance(point))
            }
        }
    }

    /// The scores of the centre's cell, and of the neighbours that the area may touch.
    pub(super) fn score_ranges(self) -> Vec<Range<u64>> {
        let mut grids = (1..=self.finest_grid()).rev();
        grids.find_map(|bits| self.ranges_in_grid(bits)).expect("all cells of the coarsest grid are neighbours")
    }

    /// The bits of a grid whose cells are a few times as wide as the area. Cells get narrower towards the poles.
    fn finest_grid(self) -> u32 {
        let radius = match self.shape {
            // It may be -0.
            Shape::Circle { radius } => radius.abs(),
            Shape::Box { width, height } => width.hypot(height) / 2.0,
        };
        let coarser = [66.0, 80.0].into_iter().filter(|latitude| self.centre.latitude.abs() > *latitude).count();
        // The bounds of the finest cells at longitude 180 need more bits than a double has.
        (((MAP_RADIUS / radius).log2().ceil() - 1.0 - coarser as f64) as u32).clamp(1, PRECISION - 1)
    }

    /// Half the width and half the height of the bounding box, in degrees.
    fn half_extent(self) -> (f64, f64) {
        let (east, north) = match self.shape {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let north = (north / EARTH_RADIUS).to_degrees();
        let highest = (self.centre.latitude.abs() + north).min(LATITUDE.limit);
        let sine = (east / EARTH_RADIUS / 2.0).min(FRAC_PI_2).sin() / highest.to_radians().cos();
        (2.0 * sine.min(1.0).asin().to_degrees() + MARGIN, north + MARGIN)
    }

    /// `None` if the area reaches beyond the neighbours in this grid.
    fn ranges_in_grid(self, bits: u32) -> Option<Vec<Range<u64>>> {
        let Point { longitude, latitude } = self.centre;
        let (east, north) = self.half_extent();
        let last = (1_i64 << bits) - 1;
        let [left, column, right] = [-east, 0.0, east].map(|step| LONGITUDE.cell(longitude + step, bits));
        let [bottom, row, top] = [-north, 0.0, north].map(|step| LATITUDE.cell(latitude + step, bits).clamp(0, last));
        if bits > 1 && [column - left, right - column, row - bottom, top - row].iter().any(|steps| *steps > 1) {
            return None;
        }
        let with_edge = |cell: i64| cell..=cell + i64::from(cell == last);
        let shift = 2 * (PRECISION - bits);
        let mut ranges = Vec::new();
        for (x, y) in NEIGHBOURS.map(|(x, y)| (column + x, row + y)) {
            if !(left..=right).contains(&x) || !(bottom..=top).contains(&y) {
                continue;
            }
            for code in with_edge(x & last).flat_map(|x| with_edge(y).map(move |y| interleave(x, y))) {
                let range = code << shift..(code + 1) << shift;
                if !ranges.contains(&range) {
                    ranges.push(range);
                }
            }
        }
        Some(ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_radius_of_minus_zero_has_the_finest_grid() {
        assert_eq!(
            Area { centre: Point::default(), shape: Shape::Circle { radius: -0.0 } }.finest_grid(),
            PRECISION - 1
        );
    }

    #[test]
    fn a_position_in_an_area_is_in_exactly_one_of_its_ranges() {
        let mut state = 1;
        let mut random = || annulus_base::random::next(&mut state) as f64 / u64::MAX as f64 * 2.0 - 1.0;
        let mut within = 0;
        for round in 0..10_000 {
            let mut near = |point: Point, degrees: f64| Point {
                longitude: (point.longitude + degrees * random()).clamp(-180.0, 180.0),
                latitude: (point.latitude + degrees / 2.0 * random()).clamp(-LATITUDE.limit, LATITUDE.limit),
            };
            let mut centre = near(Point::default(), 200.0);
            let score = near(centre, 400.0 / f64::from(1 << (round % 27))).score() as f64;
            if round % 5 == 0 {
                centre.longitude = -centre.longitude;
            }
            let point = Point::of_score(score);
            let radius = centre.distance(point);
            let (width, height) = (radius * (2.0 + random()), radius * (2.0 + random()));
            for shape in [Shape::Circle { radius }, Shape::Box { width, height }] {
                let area = Area { centre, shape };
                if area.distance_within(point).is_some() {
                    let holds = |range: &Range<u64>| (range.start as f64..range.end as f64).contains(&score);
                    assert_eq!(area.score_ranges().into_iter().filter(holds).count(), 1, "{area:?} {point:?}");
                    within += 1;
                }
            }
        }
        assert!(within > 15_000, "{within}");
    }
}
