//! Redacts PostgreSQL's messages. A message is shown up to the first text that could be a value from a row.

use super::{Allowlist, Place, is_in_word, is_printable};

/// The placeholder that replaces redacted text.
pub const WITHHELD: &str = "[value withheld]";
const BYTES_MAX: usize = 2_000;
/// The SQLSTATE class of data exceptions. Their messages have the offending value after a colon.
const DATA_EXCEPTION: &str = "22";
/// A number that follows one of these prefixes is a type's length, as in `bit(8)`, so it is safe to show.
const SIZED_TYPES: [&str; 4] = ["varying(", "character(", "bit(", "numeric("];

impl Allowlist {
    /// Redacts an error's message, DETAIL or HINT, and puts it on one line.
    /// `code` is its SQLSTATE, or empty if unknown.
    pub fn message(&self, code: &str, text: &str) -> String {
        let (mut shown, mut rest) = (String::new(), text);
        let mut is_after_colon = false;
        while let Some(first) = rest.chars().next() {
            let is_value = is_after_colon && (code.is_empty() || code.starts_with(DATA_EXCEPTION));
            let length = match first {
                '"' => rest[1..].find('"').map_or(rest.len(), |end| end + 2),
                _ if is_in_word(first) => rest.find(|c| !is_in_word(c)).unwrap_or(rest.len()),
                _ => 1,
            };
            let (token, after) = rest.split_at(length);
            let is_number = token.bytes().all(|byte| byte.is_ascii_digit());
            let is_safe = match first {
                _ if is_value => false,
                '"' => self.allows_quoted(token),
                _ if is_number => !is_after_colon,
                _ if is_in_word(first) => self.allows_unquoted(token, &shown, is_after_colon),
                _ => true,
            };
            if !is_safe {
                shown.push_str(WITHHELD);
                // A value may itself contain quotes, so everything up to the last quote may be part of the value.
                match rest.rfind('"').filter(|last| first == '"' && *last > 0 && !is_value) {
                    Some(last) => rest = &rest[last + 1..],
                    None => break,
                }
                continue;
            }
            match is_number && !SIZED_TYPES.iter().any(|start| shown.ends_with(start)) {
                true => shown.push('?'),
                false => shown.extend(token.chars().map(|c| if is_printable(c) { c } else { ' ' })),
            }
            is_after_colon |= shown.ends_with(": ");
            if shown.len() > BYTES_MAX {
                shown.push('…');
                break;
            }
            rest = after;
        }
        shown
    }

    /// Redacts a message that was raised by the SQL code in `source`. The start of the message is shown for as long as
    /// it matches the start of a string literal in `source`. The rest is withheld.
    pub fn raised(text: &str, source: &str) -> String {
        let is_constant = |text: &str| source.contains(&format!("'{}", text.replace('\'', "''")));
        let word_ends = text.match_indices(' ').map(|(at, _)| at + 1).take(64);
        let shown = match is_constant(text) {
            true => text.to_owned(),
            false => {
                let end = word_ends.take_while(|end| is_constant(&text[..*end])).last();
                format!("{}{WITHHELD}", &text[..end.unwrap_or(0)])
            }
        };
        shown.replace(|c| !is_printable(c), " ")
    }

    /// Whether quoted text is a known name, a qualified name, or a type name of several words.
    fn allows_quoted(&self, token: &str) -> bool {
        let is_name = |name: &str| !name.is_empty() && self.allows(name, Place::Quoted);
        let inside = token[1..].strip_suffix('"');
        inside.is_some_and(|inside| is_name(inside) || inside.split(['.', ' ']).all(is_name))
    }

    fn allows_unquoted(&self, word: &str, before: &str, is_after_colon: bool) -> bool {
        let begins_sentence = before.is_empty() || before.trim_end().ends_with('.') && before.ends_with(' ');
        match is_after_colon {
            true => {
                word == word.to_ascii_lowercase() && self.allows(word, Place::Code)
                    || self.allows(word, Place::Quoted)
            }
            // Allow the letter after the apostrophe in words such as "don't" and "owner's".
            false if before.ends_with('\'') && ["s", "t"].contains(&word) => true,
            false => self.allows(word, Place::Wording { begins_sentence }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_postgres_wording_and_known_names_are_kept() {
        let mut known = Allowlist::default();
        known.add_names(["ward", "Shift", "v", "public", "my table", "tsquery"]);
        for (code, text, expected) in [
            ("42P01", r#"relation "public.ward" does not exist"#, None),
            ("42P07", r#"relation "my table" already exists"#, None),
            ("2BP01", "view v depends on table ward", None),
            ("2BP01", "Use DROP ... CASCADE to drop the dependent objects too.", None),
            ("42883", "operator does not exist: text = integer", None),
            ("22001", "value too long for type character varying(5)", None),
            ("42P01", r#"relation "Long" does not exist"#, Some("relation # does not exist")),
            ("42P01", r#"relation "a" long "b" does not exist"#, Some("relation # does not exist")),
            ("42601", r#"syntax error in tsquery: "Lan Vu""#, Some("syntax error in tsquery: #")),
            (
                "22P02",
                r#"invalid input value for enum "Shift": "ward""#,
                Some(r#"invalid input value for enum "Shift": #"#),
            ),
            ("22008", "date field value out of range: 1984-13-02", Some("date field value out of range: #")),
            (
                "22003",
                r#"value "70000" is out of range for type smallint"#,
                Some("value # is out of range for type smallint"),
            ),
            ("54000", "index row size 2712 exceeds maximum", Some("index row size ? exceeds maximum")),
            ("XX000", "unknown token Long in positive", Some("unknown token #")),
            ("XX000", "invalid name \"cut off positive", Some("invalid name #")),
            ("XX000", "could not read: positive", Some("could not read: #")),
            ("XX000", "Nguyễn is not valid", Some("#")),
        ] {
            let shown = known.message(code, text).replace(WITHHELD, "#");
            assert_eq!(shown, expected.unwrap_or(text));
        }
    }
}
