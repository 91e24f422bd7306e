//! Line wrapping for the terminal.

use std::os::fd::AsFd;

use terminal_size::{Width, terminal_size_of};

/// The default width in columns, and the minimum width of the wrapped text.
const COLUMNS: usize = 80;
const COLUMNS_MIN: usize = 40;

/// The width in columns: from the variable `COLUMNS`, from the terminal, or the default.
pub(crate) fn terminal_width(variable: Option<&str>, stream: impl AsFd) -> usize {
    let named = variable.and_then(|columns| columns.parse().ok()).filter(|columns| *columns > 0);
    let from_terminal = || terminal_size_of(stream).map(|(Width(columns), _)| usize::from(columns));
    named.or_else(from_terminal).unwrap_or(COLUMNS).max(COLUMNS_MIN)
}

/// Wraps `words` after `begin`. Further lines are indented to the same column.
pub(crate) fn wrap_words(begin: &str, words: &str, columns: usize) -> String {
    let (mut lines, mut width) = (begin.to_owned(), begin.len());
    for (at, word) in words.split(' ').enumerate() {
        let length = word.chars().count();
        if at > 0 && width + 1 + length > columns {
            lines.push('\n');
            lines.push_str(&" ".repeat(begin.len()));
            width = begin.len();
        } else if at > 0 {
            lines.push(' ');
            width += 1;
        }
        lines.push_str(word);
        width += length;
    }
    lines + "\n"
}

/// A number with its noun: `1 key`, `2 keys`.
pub(crate) fn pluralize(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_wraps_at_column_limit() {
        let words = "a ".repeat(40);
        for (columns, count) in [(80, 2), (120, 1), (40, 4)] {
            let lines = wrap_words("warning  disk      ", words.trim_end(), columns);
            assert!(lines.lines().all(|line| line.len() <= columns), "{columns}: {lines}");
            assert_eq!(lines.lines().count(), count, "{columns}: {lines}");
        }
        assert_eq!(wrap_words("x ", "one two", 80), "x one two\n");
    }
}
