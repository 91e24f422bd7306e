//! The output format `table`.

use tabled::builder::Builder;
use tabled::settings::object::Rows;
use tabled::settings::style::HorizontalLine;
use tabled::settings::{Alignment, Style};

/// The separator of columns without borders.
const GAP: &str = "  ";

/// A table with a header row.
#[derive(Debug)]
pub(crate) struct Table {
    head: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(head: &[&str]) -> Self {
        Self { head: head.iter().map(|title| title.to_ascii_uppercase()).collect(), rows: Vec::new() }
    }

    pub(crate) fn push_row(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    /// Formats the table with borders. If it is wider than the terminal, formats it transposed.
    pub(crate) fn into_text(self, columns: Option<usize>) -> String {
        let text = self.with_borders();
        let width = text.lines().next().map_or(0, str::len);
        match columns {
            Some(columns) if width > columns => self.transposed(columns),
            _ => text,
        }
    }

    /// Transposed, without borders: one line per column title, one column per row. Rows that do not fit continue below.
    fn transposed(&self, columns: usize) -> String {
        let width = |row: &[String]| row.iter().map(|cell| cell.chars().count()).max().unwrap_or(0);
        let (titles, mut text, mut rest) = (width(&self.head), String::new(), self.rows.as_slice());
        while !rest.is_empty() {
            let ends = rest.iter().scan(titles, |end, row| {
                *end += GAP.len() + width(row);
                Some(*end)
            });
            let (now, later) = rest.split_at(ends.take_while(|end| *end <= columns).count().max(1));
            if !text.is_empty() {
                text.push('\n');
            }
            for (at, title) in self.head.iter().enumerate() {
                let cells = now.iter().map(|row| {
                    let cell = row.get(at).map_or("", String::as_str);
                    format!("{GAP}{cell:<width$}", width = width(row))
                });
                let line = format!("{title:<titles$}{}", cells.collect::<String>());
                text.push_str(line.trim_end());
                text.push('\n');
            }
            rest = later;
        }
        text
    }

    /// With borders, centered titles and right-aligned cells.
    fn with_borders(&self) -> String {
        let head_rule = HorizontalLine::inherit(Style::ascii());
        let mut table = std::iter::once(&self.head).chain(&self.rows).cloned().collect::<Builder>().build();
        table
            .with(Style::ascii().remove_horizontal().horizontals([(1, head_rule)]))
            .with(Alignment::right())
            .modify(Rows::first(), Alignment::center());
        // etcdctl draws the rule below the titles even if no row follows.
        let text = table.to_string() + "\n";
        let rule = text.split_inclusive('\n').next().filter(|_| self.rows.is_empty());
        text.clone() + rule.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_borders_match_etcdctl() {
        let mut table = Table::new(&["ID"]);
        assert_eq!(table.with_borders(), "+----+\n| ID |\n+----+\n+----+\n");
        table.push_row(vec!["東京 1".to_owned()]);
        table.push_row(vec!["1234567".to_owned()]);
        let rule = "+---------+\n";
        assert_eq!(
            table.with_borders(),
            format!("{rule}|   ID    |\n{rule}|  東京 1 |\n| 1234567 |\n{rule}")
        );
    }

    #[test]
    fn too_wide_table_is_transposed() {
        let table = || {
            let mut table = Table::new(&["ID", "Name"]);
            table.push_row(vec!["1".to_owned(), "one".to_owned()]);
            table.push_row(vec!["22".to_owned(), "two".to_owned()]);
            table
        };
        let boxed = table().into_text(None);
        assert!(boxed.starts_with("+----+------+\n| ID | NAME |\n"), "{boxed}");
        assert_eq!(table().into_text(Some(13)), boxed);
        assert_eq!(table().into_text(Some(12)), "ID    1\nNAME  one\n\nID    22\nNAME  two\n");
        let mut wide = Table::new(&["A title", "B"]);
        wide.push_row(vec!["1".to_owned(), "2".to_owned()]);
        wide.push_row(vec!["3".to_owned(), "4".to_owned()]);
        assert_eq!(wide.into_text(Some(14)), "A TITLE  1  3\nB        2  4\n");
    }
}
