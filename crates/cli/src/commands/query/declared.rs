//! Builds a masked copy of the user's statement. `reeve query` sends this copy to the registry, for approvers and the
//! audit log.

use reeve_domain::digest;
use reeve_domain::monitoring::redact::Allowlist;
use reeve_schema::lexer::{Class, Lexer};

/// The masked statement is cut after this many characters. It then fits in the registry's limit of 32 KiB, even if
/// each character takes four bytes.
const CHARS_MAX: usize = 7_000;

/// The masked statement, followed by the SHA-256 of the original.
///
/// Constants, and names that are not in `known`, are masked because they may be personal data. Different statements
/// can look the same after masking, so the digest ties an approval to this exact statement. The digest is in an SQL
/// comment, which the audit log omits.
pub(super) fn text(statement: &str, known: &Allowlist) -> String {
    let masked = mask(statement, known);
    let mut shown: String = masked.chars().take(CHARS_MAX).collect();
    if shown.len() < masked.len() {
        let omitted = masked.chars().count() - CHARS_MAX;
        shown += &format!("… (shortened: {omitted} more characters are not shown)");
    }
    let sum = digest::hex(&digest::of_bytes(&[statement.as_bytes()]));
    format!("{shown} /* sha256:{sum} */")
}

/// Returns the statement on one line, without comments, and with `?` for each constant and each unknown name.
fn mask(statement: &str, known: &Allowlist) -> String {
    let mut masked = String::new();
    let (mut end, mut previous) = (0, Class::Comment);
    for token in Lexer::new(statement).filter(|token| token.class != Class::Comment) {
        let is_adjacent = token.start == end;
        end = token.end();
        // The lexer splits `0xFF`, `1e5` or `1_000` into a number and a word. Skip the word.
        if is_adjacent && previous == Class::Number && token.class == Class::Word {
            continue;
        }
        previous = token.class;
        if !is_adjacent && !masked.is_empty() {
            masked.push(' ');
        }
        match token.class {
            Class::String | Class::DollarString | Class::Number => masked.push('?'),
            Class::Unterminated => masked.push_str("… (shortened: a quote or comment has no end)"),
            _ if is_name(token.text) && !known.allows_token(token.text) => masked.push('?'),
            _ => masked.extend(token.text.chars().map(visible)),
        }
    }
    masked
}

fn is_name(token: &str) -> bool {
    token.contains(|c: char| c.is_alphabetic() || c == '"' || c == '_' || !c.is_ascii())
}

/// Replaces a character that could move a terminal's cursor or reorder the displayed text.
fn visible(c: char) -> char {
    match c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
        true => char::REPLACEMENT_CHARACTER,
        false => c,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constants_comments_and_unknown_names_are_masked() {
        let mut known = Allowlist::default();
        known.add_sql("x body note t a$b t1 a n");
        known.add_names(["it's\u{1b}\u{202e}"]);
        for (statement, expected) in [
            (r"select E'O\'Brien' x, body from note", "select ? x, body from note"),
            (r"select 'a\', 'O''Neil' from t", "select ?, ? from t"),
            ("select $$it's$$, $a$ $$ $a$, a$b", "select ?, ?, a$b"),
            ("/* a /* b */ c */ select-- it's\n\tt1.a", "select t1.a"),
            ("select body = \"Lan\", Lan from note", "select body = ?, ? from note"),
            ("select 0xFF, 1_000, 1.5e3 n", "select ?, ?, ? n"),
            ("select \"it's\u{1b}\u{202e}\"", "select \"it's\u{fffd}\u{fffd}\""),
            ("select 'An", "select … (shortened: a quote or comment has no end)"),
        ] {
            assert_eq!(mask(statement, &known), expected);
        }
    }

    #[test]
    fn the_digest_distinguishes_statements_that_look_the_same_after_masking() {
        let text = |statement: &str| text(statement, &Allowlist::default());
        assert_ne!(text("select 1 limit 0"), text("select 1 limit 10000"));
        let long = |table: &str| text(&format!("select {} from {table}", "*".repeat(CHARS_MAX)));
        assert_ne!(long("a"), long("b"));
        assert!(long("a").contains("(shortened: 14 more characters are not shown) /* sha256:"));
    }
}
