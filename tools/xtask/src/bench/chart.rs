//! The charts of the front page: panels of horizontal bars side by side, with one row for each contestant.
//!
//! Invariant: every bar begins at zero and carries its own figure. The background is white, also on a dark page.

use crate::paper::plot::{self, Area, Drawn, text};
use plotters::prelude::{Color, FontStyle, IntoFont, RGBColor, Rectangle, TextStyle};
use plotters::style::text_anchor::HPos;

pub(crate) const OURS: RGBColor = plot::BLUE;
pub(crate) const PEER: RGBColor = plot::GREY;
/// The colour of a peer that promises less than Annulus does.
pub(crate) const PEER_DOING_LESS: RGBColor = plot::AMBER;

/// The layout, in pixels.
const WIDTH: i32 = 900;
const MARGIN: i32 = 16;
const NAMES_WIDTH: i32 = 160;
/// The room that the longest bar leaves for its figure.
const FIGURE_WIDTH: i32 = 90;
const TITLE_Y: i32 = 24;
const PANEL_TITLE_Y: i32 = 60;
const FIRST_ROW_Y: i32 = 108;
const ROW_HEIGHT: i32 = 28;
const BAR_HEIGHT: i32 = 18;
const LINE_HEIGHT: i32 = 20;
/// A bar is never so short that it cannot be seen.
const BAR_WIDTH_MIN: i32 = 2;
const TITLE_FONT: u32 = 21;
const FONT: u32 = 17;
const SMALL_FONT: u32 = 15;

pub(crate) struct Chart {
    pub title: String,
    /// The contestants' names and colours.
    pub rows: Vec<(String, RGBColor)>,
    pub panels: Vec<Panel>,
    /// The lines below the bars.
    pub notes: Vec<String>,
}

/// One quantity, with its own scale.
pub(crate) struct Panel {
    pub title: String,
    pub subtitle: String,
    /// There is one bar for each row.
    pub bars: Vec<Bar>,
}

pub(crate) struct Bar {
    value: Option<f64>,
    label: String,
}

impl Bar {
    pub(crate) fn new(value: f64, label: String) -> Bar {
        Bar { value: Some(value), label }
    }

    /// Words in place of a bar, which say why there is no figure.
    pub(crate) fn absent(reason: &str) -> Bar {
        Bar { value: None, label: reason.into() }
    }
}

impl Chart {
    pub(crate) fn svg(&self) -> Result<String, String> {
        let height = self.note_y(self.notes.len());
        plot::canvas((WIDTH as u32, height as u32), &|area| self.draw(area))
    }

    fn draw(&self, area: &Area) -> Drawn {
        area.draw_text(&self.title, &bold(TITLE_FONT), (MARGIN, TITLE_Y))?;
        for (index, (name, _)) in self.rows.iter().enumerate() {
            area.draw_text(name, &text(FONT, HPos::Left), (MARGIN, row_y(index)))?;
        }
        let panel_width = (WIDTH - MARGIN - NAMES_WIDTH) / self.panels.len() as i32;
        for (index, panel) in (0..).zip(&self.panels) {
            self.draw_panel(area, panel, MARGIN + NAMES_WIDTH + index * panel_width, panel_width)?;
        }
        for (index, note) in self.notes.iter().enumerate() {
            area.draw_text(note, &text(SMALL_FONT, HPos::Left), (MARGIN, self.note_y(index)))?;
        }
        Ok(())
    }

    fn draw_panel(&self, area: &Area, panel: &Panel, left: i32, width: i32) -> Drawn {
        assert_eq!(panel.bars.len(), self.rows.len(), "{}", panel.title);
        area.draw_text(&panel.title, &bold(FONT), (left, PANEL_TITLE_Y))?;
        area.draw_text(&panel.subtitle, &text(SMALL_FONT, HPos::Left), (left, PANEL_TITLE_Y + LINE_HEIGHT))?;
        let largest = panel.bars.iter().filter_map(|bar| bar.value).fold(0.0, f64::max);
        for (index, (bar, (_, colour))) in panel.bars.iter().zip(&self.rows).enumerate() {
            let y = row_y(index);
            let mut label_x = left;
            if let Some(value) = bar.value {
                let length = (value / largest * f64::from(width - FIGURE_WIDTH)).round() as i32;
                let right = left + length.max(BAR_WIDTH_MIN);
                area.draw(&Rectangle::new([(left, y - BAR_HEIGHT / 2), (right, y + BAR_HEIGHT / 2)], colour.filled()))?;
                label_x = right + MARGIN / 2;
            }
            area.draw_text(&bar.label, &text(FONT, HPos::Left), (label_x, y))?;
        }
        Ok(())
    }

    fn note_y(&self, index: usize) -> i32 {
        row_y(self.rows.len()) + MARGIN / 2 + index as i32 * LINE_HEIGHT
    }
}

fn row_y(index: usize) -> i32 {
    FIRST_ROW_Y + index as i32 * ROW_HEIGHT
}

fn bold(size: u32) -> TextStyle<'static> {
    TextStyle { font: ("sans-serif", size, FontStyle::Bold).into_font(), ..text(size, HPos::Left) }
}
