//! Terminal output helpers, with broken pipes handled in one place.
//!
//! A terminal gets aligned columns, headings and colour (unless `NO_COLOR` is set). Pipes and files get one
//! tab-separated line per item and no escape sequences. Whatever text is printed to a terminal, it cannot control it.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

pub(crate) use crate::progress::Progress;
use crate::progress::suspend;

/// Prints a line to standard output.
pub(crate) fn line(text: &dyn Display) -> io::Result<()> {
    write_line(io::stdout(), |is_terminal| shown(text, is_terminal))
}

/// Like [`line()`], with a style for the first `part` of `text`.
pub(crate) fn styled_line(style: Style, part: &str, text: &dyn Display) -> io::Result<()> {
    write_line(io::stdout(), |is_terminal| style.paint_part(part, text, is_terminal))
}

/// Prints a view as one line of JSON, with sorted keys.
pub(crate) fn json(view: &impl serde::Serialize) -> io::Result<()> {
    let text = serde_json::to_value(view)?.to_string();
    write_line(io::stdout(), |is_terminal| if is_terminal { printable_json(&text) } else { text })
}

/// Prints a line to standard error, ignoring write errors.
pub(crate) fn note(text: &dyn Display) {
    let _ = write_line(io::stderr(), |is_terminal| shown(text, is_terminal));
}

/// Like [`note`], with a style for the first `part` of `text`.
pub(crate) fn styled_note(style: Style, part: &str, text: &dyn Display) {
    let _ = write_line(io::stderr(), |is_terminal| style.paint_part(part, text, is_terminal));
}

fn write_line(mut out: impl Write + IsTerminal, render: impl FnOnce(bool) -> String) -> io::Result<()> {
    let text = render(out.is_terminal());
    ignore_broken_pipe(suspend(|| writeln!(out, "{text}")))
}

fn shown(text: &dyn Display, is_terminal: bool) -> String {
    let text = text.to_string();
    if is_terminal { printable_lines(text.as_bytes()) } else { text }
}

/// Treats a broken pipe as success, because readers such as `head` close it early.
pub(crate) fn ignore_broken_pipe(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}

/// An ANSI text style.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    Heading,
    Success,
    Failure,
}

impl Style {
    fn code(self) -> &'static str {
        match self {
            Self::Heading => "\x1b[1m",
            Self::Success => "\x1b[32m",
            Self::Failure => "\x1b[31m",
        }
    }

    fn paint(self, text: &str, is_terminal: bool) -> String {
        // By the `NO_COLOR` convention, an empty value counts as unset.
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        if is_terminal && !no_color { format!("{}{text}\x1b[0m", self.code()) } else { text.to_owned() }
    }

    fn paint_part(self, part: &str, text: &dyn Display, is_terminal: bool) -> String {
        shown(text, is_terminal).replacen(part, &self.paint(part, is_terminal), 1)
    }
}

/// A table that prints with aligned columns and headings on a terminal, and as tab-separated values
/// otherwise.
#[derive(Debug)]
pub(crate) struct Table {
    headings: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(headings: &[&'static str]) -> Self {
        Self { headings: headings.to_vec(), rows: Vec::new() }
    }

    /// Adds a row with a field for each heading.
    pub(crate) fn row(&mut self, fields: Vec<String>) {
        assert_eq!(fields.len(), self.headings.len(), "a field for each heading");
        self.rows.push(fields.iter().map(|field| printable(field)).collect());
    }

    /// A table of the named columns, without those in which every field is empty.
    pub(crate) fn filled_columns(&self, headings: &[&str]) -> Self {
        let columns: Vec<usize> = headings
            .iter()
            .filter_map(|wanted| self.headings.iter().position(|heading| heading == wanted))
            .filter(|column| self.rows.iter().any(|row| !row[*column].is_empty()))
            .collect();
        let fields = |row: &Vec<String>| columns.iter().map(|column| row[*column].clone()).collect();
        Self {
            headings: columns.iter().map(|column| self.headings[*column]).collect(),
            rows: self.rows.iter().map(fields).collect(),
        }
    }

    /// Prints the table. On a terminal, an empty table prints `placeholder`.
    pub(crate) fn print(&self, placeholder: &str) -> io::Result<()> {
        let text =
            if io::stdout().is_terminal() { self.render_aligned(placeholder) } else { self.render_tsv() };
        ignore_broken_pipe(io::stdout().lock().write_all(text.as_bytes()))
    }

    fn render_aligned(&self, placeholder: &str) -> String {
        if self.rows.is_empty() {
            return format!("{placeholder}\n");
        }
        let headings: Vec<String> = self.headings.iter().map(|heading| (*heading).to_owned()).collect();
        let width = |column: usize| {
            let fields = self.rows.iter().chain([&headings]).map(|row| row[column].chars().count());
            fields.max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..headings.len()).map(width).collect();
        let aligned = |row: &[String]| {
            let fields = row.iter().zip(&widths).map(|(field, width)| format!("{field:width$}"));
            fields.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        };
        let mut text = format!("{}\n", Style::Heading.paint(&aligned(&headings), io::stdout().is_terminal()));
        for row in &self.rows {
            text.push_str(&aligned(row));
            text.push('\n');
        }
        text
    }

    fn render_tsv(&self) -> String {
        self.rows.iter().map(|row| format!("{}\n", row.join("\t"))).collect()
    }
}

/// Escapes control characters, so that `text` cannot inject terminal sequences, tabs or newlines.
pub(crate) fn printable(text: &str) -> String {
    types::name::escape(text.as_bytes())
}

/// Like [`printable`], but keeps tabs and newlines.
pub(crate) fn printable_lines(bytes: &[u8]) -> String {
    types::name::escape_except(bytes, &['\t', '\n'])
}

/// The same JSON, with an escape for each character that JSON allows in a string but that would control a terminal.
pub(crate) fn printable_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        if types::name::needs_escaping(c) && c != '\t' {
            text += &format!("\\u{:04x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text
}

/// The field separator for lines outside a table.
pub(crate) fn separator() -> &'static str {
    if io::stdout().is_terminal() { "  " } else { "\t" }
}

/// Prints the placeholder for an empty list, on a terminal only.
pub(crate) fn empty_placeholder(text: &str) -> anyhow::Result<()> {
    if io::stdout().is_terminal() { Ok(line(&text)?) } else { Ok(()) }
}

/// Decodes UTF-8, replacing invalid sequences with U+FFFD.
pub(crate) fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Records per second, rounded down.
pub(crate) fn per_second(records: u64, elapsed: Duration) -> u64 {
    let micros = elapsed.as_micros().max(1);
    u64::try_from(u128::from(records) * 1_000_000 / micros).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::new(&["NAME", "STATE"]);
        table.row(vec!["orders".to_owned(), "active".to_owned()]);
        table.row(vec!["é".to_owned(), "x\ty\u{1b}[2J".to_owned()]);
        table
    }

    #[test]
    fn table_renders_aligned_or_tab_separated() {
        let aligned = table().render_aligned("(none)");
        assert_eq!(aligned, "NAME    STATE\norders  active\né       x\\ty\\u{1b}[2J\n");
        assert_eq!(table().render_tsv(), "orders\tactive\né\tx\\ty\\u{1b}[2J\n");
    }

    #[test]
    fn selected_columns_leave_out_the_empty_ones() {
        let mut table = Table::new(&["NAME", "ZONE", "STATE", "ID"]);
        table.row(["n1", "", "active", "7"].map(str::to_owned).to_vec());
        let selected = table.filled_columns(&["ID", "ZONE", "NAME"]);
        assert_eq!(selected.render_aligned(""), "ID  NAME\n7   n1\n");
    }

    #[test]
    fn empty_placeholder_is_for_terminals_only() {
        let empty = Table::new(&["NAME"]);
        assert_eq!(empty.render_aligned("(none)"), "(none)\n");
        assert_eq!(empty.render_tsv(), "");
    }

    #[test]
    fn colour_is_for_terminals_only() {
        assert_eq!(Style::Failure.paint("no", false), "no");
    }
}
