//! Line and bar charts as SVG, in one style.
//!
//! Invariant: a linear axis begins at zero. A point that its axis cannot show is left out.

use std::ops::Range;

use plotters::coord::Shift;
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint};
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::numbers::{grouped, max, min};

/// The palette of Okabe and Ito, which colour-blind readers can tell apart.
pub(crate) const BLUE: RGBColor = RGBColor(0, 114, 178);
pub(crate) const RED: RGBColor = RGBColor(213, 94, 0);
pub(crate) const GREEN: RGBColor = RGBColor(0, 158, 115);
pub(crate) const AMBER: RGBColor = RGBColor(230, 159, 0);
/// For the paper's results, targets and the load.
pub(crate) const GREY: RGBColor = RGBColor(130, 136, 145);
const INK: RGBColor = RGBColor(36, 41, 47);
const GRID: RGBColor = RGBColor(230, 232, 235);
const WIDTH: u32 = 900;
const FONT_SIZE: u32 = 15;
/// The share of a category's width that its bars fill.
const BARS_WIDTH: f64 = 0.7;

pub(crate) type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
pub(crate) type Drawn = Result<(), DrawingAreaErrorKind<std::io::Error>>;

pub(crate) enum Scale {
    Linear,
    Log,
    /// The names of 0, 1, 2 and so on.
    Categories(Vec<String>),
}

#[derive(Clone, Copy)]
pub(crate) enum Mark {
    /// A line with a dot at each point.
    Line,
    /// A line through many points, without dots.
    Curve,
    Dashed,
    /// Bars, each labelled with its value by this function.
    Bars(fn(f64) -> String),
}

pub(crate) struct Series {
    /// A series without a name is not in the legend.
    name: String,
    colour: RGBColor,
    mark: Mark,
    points: Vec<(f64, f64)>,
}

pub(crate) struct Chart {
    /// The quantity on the y axis, with its unit.
    pub(crate) title: String,
    pub(crate) x_title: &'static str,
    pub(crate) x: Scale,
    pub(crate) y: Scale,
    pub(crate) series: Vec<Series>,
    pub(crate) height: u32,
}

impl Series {
    pub(crate) fn new(
        name: &str,
        colour: RGBColor,
        mark: Mark,
        points: impl IntoIterator<Item = (f64, f64)>,
    ) -> Series {
        Series { name: name.into(), colour, mark, points: points.into_iter().collect() }
    }

    /// One bar for each category.
    pub(crate) fn bars(
        name: &str,
        colour: RGBColor,
        label: fn(f64) -> String,
        values: impl IntoIterator<Item = f64>,
    ) -> Series {
        Series::new(name, colour, Mark::Bars(label), (0..).map(f64::from).zip(values))
    }

    /// A level to compare with.
    pub(crate) fn level(name: &str, y: f64, x: Range<f64>) -> Series {
        Series::new(name, GREY, Mark::Dashed, [(x.start, y), (x.end, y)])
    }
}

impl Scale {
    fn position(&self, value: f64) -> f64 {
        if matches!(self, Scale::Log) { value.log10() } else { value }
    }

    fn label(&self, position: f64) -> String {
        let value = match self {
            Scale::Linear => position,
            Scale::Log => 10f64.powf(position),
            Scale::Categories(names) => return names[position as usize].clone(),
        };
        if value >= 1000.0 { grouped(value.round() as u64) } else { (value as f32).to_string() }
    }

    /// An axis over the positions from `least` to `most`, with about `steps` round steps.
    fn axis(&self, least: f64, most: f64, steps: f64) -> Axis {
        let (range, step) = match self {
            Scale::Categories(names) => (-0.5..names.len() as f64 - 0.5, 1.0),
            Scale::Log if least <= most => (least.floor()..most.ceil().max(least.floor() + 1.0), 1.0),
            Scale::Linear if most > 0.0 => {
                let power = 10f64.powf((most / steps).log10().floor());
                let factor = [1.0, 2.0, 5.0].into_iter().find(|factor| factor * power * steps >= most);
                (0.0..most, factor.unwrap_or(10.0) * power)
            }
            Scale::Log | Scale::Linear => (0.0..1.0, 1.0),
        };
        Axis { range, step }
    }
}

/// A range of positions, with a tick at every multiple of `step`.
struct Axis {
    range: Range<f64>,
    step: f64,
}

impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, position: &f64, (from, to): (i32, i32)) -> i32 {
        let share = (position - self.range.start) / (self.range.end - self.range.start);
        from + (share * f64::from(to - from)).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        let ticks = (self.range.start / self.step).ceil() as i32..=(self.range.end / self.step).floor() as i32;
        ticks.filter(|_| !hint.weight().allow_light_points()).map(|tick| f64::from(tick) * self.step).collect()
    }

    fn range(&self) -> Range<f64> {
        self.range.clone()
    }
}

pub(crate) fn text(size: u32, anchor: HPos) -> TextStyle<'static> {
    ("sans-serif", size).into_font().color(&INK).pos(Pos::new(anchor, VPos::Center))
}

/// Draws on a white canvas, and returns the SVG.
pub(crate) fn canvas(size: (u32, u32), draw: &dyn Fn(&Area) -> Drawn) -> Result<String, String> {
    let mut svg = String::new();
    let area = SVGBackend::with_string(&mut svg, size).into_drawing_area();
    let drawn = area.fill(&WHITE).and_then(|()| draw(&area)).and_then(|()| area.present());
    drop(area);
    drawn.map(|()| svg).map_err(|error| format!("a plot cannot be drawn: {error}"))
}

/// Draws the charts in rows of `columns`.
pub(crate) fn draw(charts: &[Chart], columns: usize) -> Result<String, String> {
    canvas((WIDTH, charts.chunks(columns).map(|row| row[0].height).sum()), &|area| {
        let mut rest = area.clone();
        for row in charts.chunks(columns) {
            let (top, below) = rest.split_vertically(row[0].height);
            row.iter().zip(top.split_evenly((1, columns))).try_for_each(|(chart, cell)| chart.draw(&cell))?;
            rest = below;
        }
        Ok(())
    })
}

impl Chart {
    fn positions(&self, series: &Series) -> Vec<(f64, f64)> {
        let all = series.points.iter().map(|(x, y)| (self.x.position(*x), self.y.position(*y)));
        all.filter(|(x, y)| x.is_finite() && y.is_finite()).collect()
    }

    /// The centre of a series' bar relative to its category, and the bar's width.
    fn bar_slot(&self, index: usize) -> (f64, f64) {
        let count = |all: &[Series]| all.iter().filter(|series| matches!(series.mark, Mark::Bars(_))).count() as f64;
        let width = BARS_WIDTH / count(&self.series);
        ((count(&self.series[..index]) + 0.5) * width - BARS_WIDTH / 2.0, width * 0.92)
    }

    fn draw(&self, area: &Area) -> Drawn {
        self.draw_heading(area)?;
        let all: Vec<(f64, f64)> = self.series.iter().flat_map(|series| self.positions(series)).collect();
        let (xs, ys) = (|| all.iter().map(|point| point.0), || all.iter().map(|point| point.1));
        let headroom = if matches!(self.y, Scale::Linear) { 1.1 } else { 1.0 };
        let x = self.x.axis(min(xs()), max(xs()), 12.0);
        let y = self.y.axis(min(ys()), max(ys()) * headroom, f64::from(self.height / 45));
        let base = y.range.start;
        let mut chart = ChartBuilder::on(area)
            .margin_top(if self.series.iter().all(|series| series.name.is_empty()) { 40 } else { 64 })
            .margin_right(36)
            .margin_bottom(8)
            .x_label_area_size(if self.x_title.is_empty() { 24 } else { 42 })
            .y_label_area_size(64)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .bold_line_style(GRID)
            .axis_style(GREY)
            .label_style(text(FONT_SIZE, HPos::Center))
            .x_desc(self.x_title)
            .x_label_formatter(&|x| self.x.label(*x))
            .y_label_formatter(&|y| self.y.label(*y))
            .draw()?;
        for (index, series) in self.series.iter().enumerate() {
            let positions = self.positions(series);
            let pixel = |x, y| {
                let ((x, y), (left, top)) = (chart.backend_coord(&(x, y)), area.get_base_pixel());
                (x - left, y - top)
            };
            let Mark::Bars(label) = series.mark else {
                series.draw_line(area, positions.iter().map(|(x, y)| pixel(*x, *y)).collect())?;
                continue;
            };
            let (offset, width) = self.bar_slot(index);
            for (category, value) in &series.points {
                let (x, y) = (category + offset, self.y.position(*value).max(base));
                let corners = [pixel(x - width / 2.0, y), pixel(x + width / 2.0, base)];
                area.draw(&Rectangle::new(corners, series.colour.filled()))?;
                let (x, y) = pixel(x, y);
                area.draw_text(&label(*value), &text(FONT_SIZE - 1, HPos::Center), (x, y - 9))?;
            }
        }
        Ok(())
    }

    /// Draws the title, and the legend in a line below it, where it hides no data.
    fn draw_heading(&self, area: &Area) -> Drawn {
        let bold = TextStyle { font: ("sans-serif", 17, FontStyle::Bold).into_font(), ..text(FONT_SIZE, HPos::Left) };
        area.draw_text(&self.title, &bold, (16, 20))?;
        let (mut x, y) = (16, 43);
        for series in self.series.iter().filter(|series| !series.name.is_empty()) {
            match series.mark {
                Mark::Bars(_) => area.draw(&Rectangle::new([(x, y - 5), (x + 18, y + 5)], series.colour.filled()))?,
                Mark::Line | Mark::Curve | Mark::Dashed => series.draw_line(area, vec![(x, y), (x + 18, y)])?,
            }
            area.draw_text(&series.name, &text(FONT_SIZE, HPos::Left), (x + 25, y))?;
            x += 44 + series.name.chars().count() as i32 * 6;
        }
        Ok(())
    }
}

impl Series {
    fn draw_line(&self, area: &Area, pixels: Vec<(i32, i32)>) -> Drawn {
        let stroke = self.colour.stroke_width(2);
        if matches!(self.mark, Mark::Dashed) {
            return area.draw(&plotters::element::DashedPathElement::new(pixels, 7, 4, stroke));
        }
        if matches!(self.mark, Mark::Line) {
            pixels.iter().try_for_each(|pixel| area.draw(&Circle::new(*pixel, 3, self.colour.filled())))?;
        }
        area.draw(&PathElement::new(pixels, stroke))
    }
}
