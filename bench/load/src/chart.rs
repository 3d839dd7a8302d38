//! Bar charts as self-contained SVG, for light and dark pages.
//!
//! Each panel has its own linear scale, which starts at zero. A bar shows the median of the rounds, and a
//! whisker their minimum and maximum. Every bar has a label and a figure, so nothing depends on colour alone.

pub mod lines;

use std::fmt::{self, Formatter};

use crate::{Stat, number};

const WIDTH: f64 = 880.0;
const MARGIN: f64 = 20.0;
/// The height of a bar's row or a line of text.
const LINE: f64 = 20.0;
/// A generous average character width, because the reader's font is unknown.
const CHARACTER: f64 = 6.6;
/// Blue, orange and green, which colour-blind readers can tell apart.
const COLOURS: [&str; 3] = ["#2f81f7", "#e69f00", "#009e73"];
const STYLE: &str = "svg{font:12px Helvetica,Arial,sans-serif;color:#1f2328}text{fill:currentColor}\
    path{stroke:currentColor;opacity:.6}.page{fill:#fff}.title{font-size:17px;font-weight:bold}\
    .panel{font-size:13px;font-weight:bold}.note{opacity:.7}.label{text-anchor:end}\
    @media(prefers-color-scheme:dark){svg{color:#e6edf3}.page{fill:#0d1117}}";

/// A grid of panels. Displays as SVG.
#[derive(Clone, Debug)]
pub struct Chart {
    pub title: String,
    /// Wrapped to the chart's width.
    pub subtitle: String,
    /// Panels per row: 1 or 2.
    pub columns: usize,
    pub panels: Vec<Panel>,
}

/// Bars on one scale.
#[derive(Clone, Debug)]
pub struct Panel {
    pub title: String,
    /// For example, "records/s, higher is better".
    pub unit: String,
    pub bars: Vec<Bar>,
}

#[derive(Clone, Debug)]
pub struct Bar {
    pub label: String,
    /// The figure, or a few words on why there is none.
    pub value: Result<Stat, String>,
    /// 0 is blue, 1 orange, 2 green and 3 grey.
    pub colour: usize,
    /// Marks a variant of the solid bar with the same colour.
    pub pale: bool,
}

impl fmt::Display for Chart {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let columns = self.columns.max(1);
        let subtitle = wrap(&self.subtitle, WIDTH);
        let height_of =
            |row: &[Panel]| LINE * (3 + row.iter().map(|panel| panel.bars.len()).max().unwrap_or(0)) as f64;
        let mut top = LINE * (2.5 + subtitle.len() as f64);
        let height = top + self.panels.chunks(columns).map(height_of).sum::<f64>();
        begin(f, &self.title, height)?;
        for (index, line) in subtitle.iter().enumerate() {
            text(f, "note", [MARGIN, LINE * (2.4 + index as f64)], line)?;
        }
        let labels = self.panels.iter().flat_map(|panel| &panel.bars).map(|bar| width_of(&bar.label));
        let axis = labels.fold(0.0, f64::max).round() + 6.0;
        let pitch = (WIDTH - MARGIN) / columns as f64;
        for row in self.panels.chunks(columns) {
            for (column, panel) in row.iter().enumerate() {
                writeln!(f, r#"<g transform="translate({} {top})">"#, MARGIN + pitch * column as f64)?;
                panel.draw(f, axis, pitch - MARGIN - axis)?;
                writeln!(f, "</g>")?;
            }
            top += height_of(row);
        }
        writeln!(f, "</svg>")
    }
}

impl Panel {
    /// Draws the labels to the left of `axis`, and the bars and figures within `width` to its right.
    fn draw(&self, f: &mut Formatter<'_>, axis: f64, width: f64) -> fmt::Result {
        text(f, "panel", [0.0, LINE * 0.5], &self.title)?;
        text(f, "note", [0.0, LINE * 1.3], &self.unit)?;
        let largest = self.bars.iter().flat_map(Bar::stat).map(|stat| stat.max).fold(0.0, f64::max);
        let scale = if largest > 0.0 { (width - width_of("10,000,000")) / largest } else { 0.0 };
        for (index, bar) in self.bars.iter().enumerate() {
            let y = LINE * (2.5 + index as f64);
            text(f, "label", [axis - 6.0, y], &bar.label)?;
            let stat = match bar.stat() {
                Ok(stat) => stat,
                Err(reason) => {
                    let lines = wrap(reason, width);
                    let shown = if lines.len() > 1 { format!("{}…", lines[0]) } else { lines.concat() };
                    text(f, "note", [axis + 5.0, y], &shown)?;
                    continue;
                }
            };
            let colour = COLOURS[bar.colour % COLOURS.len()];
            let opacity = if bar.pale { 0.4 } else { 1.0 };
            write!(f, r#"<rect x="{axis}" y="{}" width="{:.1}" "#, y - 7.0, stat.median * scale)?;
            writeln!(f, r#"height="14" fill="{colour}" opacity="{opacity}"/>"#)?;
            let [min, max] = [stat.min, stat.max].map(|value| axis + value * scale);
            if max - min >= 2.0 {
                writeln!(f, r#"<path d="M{min:.1} {y}m0-3v6m0-3H{max:.1}m0-3v6"/>"#)?;
            }
            text(f, "figure", [max + 5.0, y], &number(stat.median))?;
        }
        writeln!(f, r#"<path d="M{} {}v{}"/>"#, axis - 0.5, 2.0 * LINE, LINE * self.bars.len() as f64)
    }
}

impl Bar {
    fn stat(&self) -> Result<Stat, &str> {
        let stat = self.value.as_ref().map_err(String::as_str)?;
        if (stat.min + stat.max).is_finite() { Ok(*stat) } else { Err("not measured") }
    }
}

/// Opens the document, and draws its background and title.
fn begin(f: &mut Formatter<'_>, title: &str, height: f64) -> fmt::Result {
    let size = format!(r#"width="{WIDTH}" height="{height}""#);
    writeln!(f, r#"<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {height}">"#)?;
    writeln!(f, "<title>{}</title>\n<style>{STYLE}</style>", escape(title))?;
    writeln!(f, r#"<rect class="page" {size} rx="6"/>"#)?;
    text(f, "title", [MARGIN, LINE * 1.3], title)
}

/// Writes one line, vertically centred on `y`.
fn text(f: &mut Formatter<'_>, class: &str, [x, y]: [f64; 2], line: &str) -> fmt::Result {
    writeln!(f, r#"<text class="{class}" x="{x:.0}" y="{:.0}">{}</text>"#, y + 4.0, escape(line))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace(char::is_control, " ")
}

fn width_of(text: &str) -> f64 {
    text.chars().count() as f64 * CHARACTER
}

fn wrap(text: &str, width: f64) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut().filter(|line| width_of(line) + width_of(word) < width) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn svg(values: &[Result<Stat, String>]) -> String {
        let bar = |value| Bar { label: "a".into(), value, colour: 0, pale: false };
        let bars = values.iter().cloned().map(bar).collect();
        let panels = vec![Panel { title: "load".into(), unit: "ms".into(), bars }];
        Chart { title: "chart".into(), subtitle: String::new(), columns: 1, panels }.to_string()
    }

    fn bar_widths(svg: &str) -> Vec<f64> {
        svg.lines()
            .filter_map(|line| line.strip_prefix("<rect x=")?.split('"').nth(5)?.parse().ok())
            .collect()
    }

    #[test]
    fn bars_are_proportional_to_their_medians() {
        let svg = svg(&[Ok(Stat::of(&[1000.0])), Ok(Stat::of(&[3000.0, 4000.0, 8000.0]))]);
        let widths = bar_widths(&svg);
        assert!((widths[1] / widths[0] - 4.0).abs() < 0.01, "{svg}");
        assert!(widths[1] < WIDTH / 2.0, "the whisker must fit too");
        assert!(svg.contains(">4,000<"), "{svg}");
    }

    #[test]
    fn a_missing_figure_shows_its_reason_and_no_bar() {
        let svg = svg(&[Err("a < b & c".into()), Ok(Stat::of(&[])), Ok(Stat::of(&[0.0]))]);
        assert_eq!(bar_widths(&svg), [0.0]);
        assert!(svg.contains(">a &lt; b &amp; c<") && svg.contains(">not measured<"), "{svg}");
    }
}
