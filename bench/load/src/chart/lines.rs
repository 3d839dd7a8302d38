//! Line charts over time, in two columns. Each panel has its own linear scale, which starts at zero.

use std::fmt::{self, Formatter};

use super::{COLOURS, LINE, MARGIN, WIDTH, begin, text};

const PANEL_HEIGHT: f64 = 9.5 * LINE;
/// The origin of a panel's axes, and their lengths.
const ORIGIN: [f64; 2] = [40.0, 7.5 * LINE];
const AXES: [f64; 2] = [360.0, 5.0 * LINE];

/// Displays as SVG.
#[derive(Clone, Debug)]
pub struct LineChart {
    pub title: String,
    pub panels: Vec<LinePanel>,
}

/// Lines on one scale. A point is a minute and a value.
#[derive(Clone, Debug)]
pub struct LinePanel {
    pub title: String,
    pub note: String,
    pub thick: Vec<[f64; 2]>,
    pub thin: Vec<Vec<[f64; 2]>>,
}

impl fmt::Display for LineChart {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let top = |row: usize| 2.5 * LINE + PANEL_HEIGHT * row as f64;
        begin(f, &self.title, top(self.panels.len().div_ceil(2)))?;
        for (index, panel) in self.panels.iter().enumerate() {
            let left = MARGIN + (WIDTH - MARGIN) / 2.0 * (index % 2) as f64;
            writeln!(f, r#"<g transform="translate({left} {})" fill="none">"#, top(index / 2))?;
            panel.draw(f)?;
            writeln!(f, "</g>")?;
        }
        writeln!(f, "</svg>")
    }
}

impl LinePanel {
    fn draw(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let [x, y] = ORIGIN;
        let [width, height] = AXES;
        let points = || self.thin.iter().flatten().chain(&self.thick);
        let [minutes, largest] = [0, 1].map(|axis| points().map(|point| point[axis]).fold(1.0, f64::max));
        text(f, "panel", [0.0, LINE * 0.5], &self.title)?;
        text(f, "note", [0.0, LINE * 1.3], &self.note)?;
        text(f, "label", [x - 6.0, y], "0")?;
        text(f, "label", [x - 6.0, y - height], &format!("{largest:.0}"))?;
        text(f, "label", [x + width, y + LINE * 0.6], &format!("{minutes:.0} min"))?;
        writeln!(f, r#"<path d="M{x} {}v{height}h{width}"/>"#, y - height)?;
        let thin = self.thin.iter().map(|line| (line, COLOURS[1], 0.6));
        for (line, colour, stroke) in thin.chain([(&self.thick, COLOURS[0], 2.0)]) {
            write!(f, r#"<polyline stroke="{colour}" stroke-width="{stroke}" points=""#)?;
            for [minute, value] in line {
                write!(f, "{:.0},{:.0} ", x + minute / minutes * width, y - value / largest * height)?;
            }
            writeln!(f, r#""/>"#)?;
        }
        Ok(())
    }
}
