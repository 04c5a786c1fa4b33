//! Escapes the characters that could move a terminal's cursor or reorder its text.
//!
//! Names and messages may come from a tenant's database or from another user. `Page` and `Session` escape all text that
//! they print, but they keep line breaks. A view calls `printable` only for a value that must stay on one line.

use std::fmt::Write;

/// Escapes `text`, including its line breaks and tabs, so that it stays on one line.
pub fn printable(text: &str) -> String {
    escape_except(text, &[])
}

/// Escapes `text`, but keeps its line breaks and tabs.
pub fn printable_lines(text: &str) -> String {
    escape_except(&text.replace("\r\n", "\n"), &['\n', '\t'])
}

fn escape_except(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        let is_unsafe = c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if is_unsafe && !kept.contains(&c) {
            // Writing to a String cannot fail.
            let _ = write!(escaped, "{}", c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Like `printable_lines`, but keeps the ANSI colour codes that `Session::paint` writes.
pub fn printable_with_colours(text: &str) -> String {
    let mut pieces = text.split('\u{1b}');
    let mut escaped = printable_lines(pieces.next().unwrap_or_default());
    for piece in pieces {
        let is_colour = ["[0m", "[31m", "[32m", "[33m"].iter().any(|code| piece.starts_with(*code));
        escaped.push_str(if is_colour { "\u{1b}" } else { "\\u{1b}" });
        escaped.push_str(&printable_lines(piece));
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Page, PageOptions, pairs, table};

    const NAME: &str = "a\u{1b}[2J\r\u{9b}\u{202e}é";
    const ESCAPED: &str = r"a\u{1b}[2J\r\u{9b}\u{202e}é";

    #[test]
    fn every_part_of_a_page_is_escaped() {
        let cells = table(["A", "B"], [vec![NAME.to_owned(), "b".to_owned()]]);
        let options = PageOptions { columns: vec!["A".to_owned()], ..PageOptions::default() };
        assert_eq!(cells.shown(&options).unwrap(), format!("A\n{ESCAPED}"));
        for page in [
            cells,
            Page::from(NAME),
            Page::sentences(NAME),
            pairs([("name", NAME.to_owned())]),
            pairs([(NAME, "value".to_owned())]),
            Page::from("text").under(NAME),
            Page::from("text").over(NAME),
        ] {
            assert!(page.plain().contains(ESCAPED), "{page:?}");
        }
    }

    #[test]
    fn line_breaks_and_colours_are_kept_only_on_request() {
        let text = "\u{1b}[31ma\u{1b}[0m\r\n\tb\u{1b}[2J";
        assert_eq!(printable(text), r"\u{1b}[31ma\u{1b}[0m\r\n\tb\u{1b}[2J");
        assert_eq!(printable_lines(text), "\\u{1b}[31ma\\u{1b}[0m\n\tb\\u{1b}[2J");
        assert_eq!(printable_with_colours(text), "\u{1b}[31ma\u{1b}[0m\n\tb\\u{1b}[2J");
    }
}
