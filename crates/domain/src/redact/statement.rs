//! Removes literals, comments and unknown names from a statement, which may be invalid or cut off anywhere.

use super::{Allowlist, is_in_word, is_printable};

/// Characters of the result. PostgreSQL cuts the text of a running statement at about this length too.
const LENGTH_MAX: usize = 1_000;

impl Allowlist {
    /// Each string, number and unknown name becomes `?`, and the result is one line. Where the end of a literal is in
    /// doubt, the rest is left out.
    pub fn statement(&self, statement: &str) -> String {
        let mut out = String::new();
        let mut rest = statement;
        while let Some(first) = rest.chars().next() {
            let Some((length, mut shown)) = token(rest, first).filter(|_| out.len() < LENGTH_MAX) else {
                out.push('…');
                break;
            };
            let is_name = shown.starts_with(|c| c == '"' || c != '$' && is_in_word(c));
            // The E of E'…', and the mark of a text that was shortened before.
            let is_mark = length == 1 && rest[1..].starts_with('\'') || shown == "…";
            if is_name && !is_mark && !self.allows_token(shown) {
                shown = "?";
            }
            if shown != " " || !out.ends_with(' ') {
                out.extend(shown.chars().filter(|c| is_printable(*c)).take(LENGTH_MAX));
            }
            rest = &rest[length..];
        }
        out.trim().to_owned()
    }
}

/// The length of the token at the start of `rest`, and what is shown of it. `None`: its end is not known.
fn token(rest: &str, first: char) -> Option<(usize, &str)> {
    let run = |is_part: fn(char) -> bool| rest.find(|c| !is_part(c)).unwrap_or(rest.len());
    let kept = |length: usize| Some((length, &rest[..length]));
    match first {
        '\'' => {
            // A doubled quote reads as two strings. A backslash may escape a quote or not, depending on a setting.
            let end = rest[1..].find('\'')? + 1;
            let backslashes = rest[..end]
                .bytes()
                .rev()
                .take_while(|byte| *byte == b'\\')
                .count();
            backslashes.is_multiple_of(2).then_some((end + 1, "?"))
        }
        '"' => kept(rest[1..].find('"')? + 2),
        '$' if rest[1..].starts_with(|c: char| c.is_ascii_digit()) => kept(
            rest[1..]
                .find(|c: char| !c.is_ascii_digit())
                .map_or(rest.len(), |end| end + 1),
        ),
        '$' => {
            let tag = &rest[..rest[1..].find('$')? + 2];
            Some((rest[tag.len()..].find(tag)? + 2 * tag.len(), "?"))
        }
        '-' if rest.starts_with("--") => Some((rest.find(['\n', '\r']).unwrap_or(rest.len()), " ")),
        '/' if rest.starts_with("/*") => Some((comment_length(rest)?, " ")),
        '0'..='9' => Some((run(|c| c.is_ascii_alphanumeric() || c == '.' || c == '_'), "?")),
        _ if first.is_ascii_whitespace() => Some((1, " ")),
        _ if is_in_word(first) => kept(run(is_in_word)),
        _ => kept(1),
    }
}

/// Comments nest.
fn comment_length(rest: &str) -> Option<usize> {
    let (mut depth, mut at) = (0, 0);
    loop {
        match rest.as_bytes().get(at..at + 2)? {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" if depth == 1 => return Some(at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_literal_comment_or_unknown_name_is_left() {
        let mut known = Allowlist::default();
        known.add_names([
            "a1",
            "b 2",
            "t",
            "x",
            "n",
            "h",
            "a$b",
            "tên",
            "a\u{1b}[2J\u{202e}",
        ]);
        for (statement, expected) in [
            (
                "SELECT a1, \"b 2\" FROM t WHERE x = $12",
                "SELECT a1, \"b 2\" FROM t WHERE x = $12",
            ),
            (
                "UPDATE t\n\tSET name = 'Hà', n = -1.5e3, h = 0xFF",
                "UPDATE t SET name = ?, n = -?, h = ?",
            ),
            ("SELECT 'O''Neil', E'a\\\\', x'1f'", "SELECT ??, E?, x?"),
            ("SELECT $$it's$$, $a$ $$ secret $a$, a$b", "SELECT ?, ?, a$b"),
            (
                "SELECT /* a /* b */ secret */ tên / 2 -- it's secret\nFROM t",
                "SELECT tên / ? FROM t",
            ),
            ("SELECT E'it\\'s secret', 'more'", "SELECT E…"),
            (
                "INSERT INTO t VALUES ('cut off in the mid",
                "INSERT INTO t VALUES (…",
            ),
            ("DO $body$ cut off", "DO …"),
            ("SELECT /* cut off", "SELECT …"),
            ("SELECT \"a\u{1b}[2J\u{202e}\" -- end", "SELECT \"a[2J\""),
            ("SELECT $1", "SELECT $1"),
            (
                "SELECT A1 FROM t WHERE name IN (Lan, \"Lan Vu\", \"all\")",
                "SELECT A1 FROM t WHERE name IN (?, ?, ?)",
            ),
        ] {
            assert_eq!(known.statement(statement), expected);
        }
        assert!(known.statement(&"column_name, ".repeat(1_000)).len() < LENGTH_MAX + 20);
    }
}
