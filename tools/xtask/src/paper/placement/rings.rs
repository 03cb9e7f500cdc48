//! Figure 7: the rings of one small cluster under each strategy.

use std::f64::consts::TAU;

use plotters::prelude::{Circle, Color, PathElement, Polygon, RGBColor, WHITE};
use plotters::style::text_anchor::HPos;

use super::strategies::Layout;
use crate::paper::plot::{self, AMBER, Area, BLUE, Drawn, GREEN, RED};

/// One for each node.
pub(super) const COLOURS: [RGBColor; 4] = [BLUE, RED, GREEN, AMBER];
/// Coordinates are whole pixels, so smooth arcs need a canvas larger than the page.
const CELL: (u32, u32) = (900, 1060);
const CENTRE: (i32, i32) = (450, 600);
const RADIUS: f64 = 370.0;
const BAND: f64 = 62.0;
const ARC_STEPS_PER_TURN: f64 = 90.0;

/// Draws the rings side by side, each under its name and a short description.
pub(super) fn draw(rings: &[Layout], names: &[(&str, &str)]) -> Result<String, String> {
    plot::canvas((CELL.0 * names.len() as u32, CELL.1), &|area| {
        for ((ring, (name, description)), cell) in rings.iter().zip(names).zip(area.split_evenly((1, names.len()))) {
            cell.draw_text(name, &plot::text(76, HPos::Center), (CENTRE.0, 60))?;
            cell.draw_text(description, &plot::text(56, HPos::Center), (CENTRE.0, 132))?;
            draw_ring(&cell, ring)?;
        }
        Ok(())
    })
}

/// The pixel at a share of a clockwise turn from the top.
fn pixel(turn: f64, radius: f64) -> (i32, i32) {
    let (sine, cosine) = (TAU * turn).sin_cos();
    (CENTRE.0 + (radius * sine).round() as i32, CENTRE.1 - (radius * cosine).round() as i32)
}

fn draw_ring(area: &Area, ring: &Layout) -> Drawn {
    for partition in &ring.partitions {
        let steps = (partition.size * ARC_STEPS_PER_TURN) as u32 + 1;
        let turn = |step| partition.start + partition.size * f64::from(step) / f64::from(steps);
        let arc = |radius: f64| (0..=steps).map(move |step| pixel(turn(step), radius));
        for (rank, node) in (0..).zip(partition.replicas) {
            let outer = RADIUS - BAND * f64::from(rank);
            let outline: Vec<_> = arc(outer).chain(arc(outer - BAND + 8.0).rev()).collect();
            area.draw(&Polygon::new(outline, COLOURS[node].filled()))?;
        }
    }
    for partition in &ring.partitions {
        area.draw(&PathElement::new(vec![CENTRE, pixel(partition.start, RADIUS + 1.0)], WHITE.stroke_width(3)))?;
    }
    for (turn, node) in &ring.tokens {
        area.draw(&Circle::new(pixel(*turn, RADIUS + 30.0), 15, COLOURS[*node].filled()))?;
    }
    area.draw_text(&ring.partitions.len().to_string(), &plot::text(96, HPos::Center), (CENTRE.0, CENTRE.1 - 24))?;
    area.draw_text("partitions", &plot::text(54, HPos::Center), (CENTRE.0, CENTRE.1 + 52))
}
