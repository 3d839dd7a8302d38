//! Markdown tables and number formatting.

use std::fmt;

/// Displays as Markdown, with a final newline. `{:#}` also pads the columns, for a terminal.
#[derive(Clone, Debug)]
pub struct Table {
    aligns_right: Vec<bool>,
    /// The first row has the headings.
    rows: Vec<Vec<String>>,
}

impl Table {
    /// A `>` in front of a heading aligns its column to the right.
    pub fn new(headings: impl IntoIterator<Item = impl ToString>) -> Self {
        let headings: Vec<String> = headings.into_iter().map(|heading| heading.to_string()).collect();
        let aligns_right = headings.iter().map(|heading| heading.starts_with('>')).collect();
        let mut table = Self { aligns_right, rows: Vec::new() };
        table.row(headings.iter().map(|heading| heading.trim_start_matches('>')));
        table
    }

    /// Adds a row. Missing cells are empty. Panics if there are more cells than headings.
    pub fn row(&mut self, cells: impl IntoIterator<Item = impl ToString>) {
        let escaped = cells.into_iter().map(|cell| cell.to_string().replace('|', "\\|").replace('\n', " "));
        let mut row: Vec<String> = escaped.collect();
        assert!(row.len() <= self.aligns_right.len(), "too many cells in {row:?}");
        row.resize(self.aligns_right.len(), String::new());
        self.rows.push(row);
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let padded = if f.alternate() { &self.rows[..] } else { &[] };
        let width = |column: usize| padded.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let columns: Vec<(bool, usize)> = self.aligns_right.iter().copied().zip((0..).map(width)).collect();
        for (index, row) in self.rows.iter().enumerate() {
            for (cell, &(right, width)) in row.iter().zip(&columns) {
                if right { write!(f, "| {cell:>width$} ") } else { write!(f, "| {cell:width$} ") }?;
            }
            writeln!(f, "|")?;
            if index == 0 {
                for &(right, width) in &columns {
                    write!(f, "|--{:->width$}", if right { "-:" } else { "-" })?;
                }
                writeln!(f, "|")?;
            }
        }
        Ok(())
    }
}

/// Formats a number with thousands separators and a precision suited to its magnitude.
pub fn number(value: f64) -> String {
    let decimals = match value.abs() {
        0.0 | 100.0.. => 0,
        10.0.. => 1,
        0.1.. => 2,
        0.01.. => 3,
        0.001.. => 4,
        _ => 6,
    };
    let mut text = format!("{value:.decimals$}");
    let mut at = text.find('.').unwrap_or(text.len());
    while at > 3 + usize::from(value < 0.0) {
        at -= 3;
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_escaped_filled_and_aligned() {
        let mut table = Table::new(["a", ">µs"]);
        table.row(["|\nx"]);
        table.row([1, 2]);
        assert_eq!(format!("{table}"), "| a | µs |\n|---|---:|\n| \\| x |  |\n| 1 | 2 |\n");
        assert_eq!(format!("{table:#}"), "| a    | µs |\n|------|---:|\n| \\| x |    |\n| 1    |  2 |\n");
    }

    #[test]
    fn numbers_keep_their_digits() {
        let numbers = [0.0, 0.000_012, 0.012, 0.5, 12.34, -123.4, 999.9, 1_234_567.0].map(number);
        assert_eq!(numbers, ["0", "0.000012", "0.012", "0.50", "12.3", "-123", "1,000", "1,234,567"]);
    }
}
