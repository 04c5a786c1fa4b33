//! Splits SQL into statements, replaces their literals and unknown names by `?`, and removes comments.
//!
//! PostgreSQL's log does not show a session's `standard_conforming_strings`, which decides whether `\'` ends a string.
//! So text that contains `\'` is parsed twice, with the setting on and off. A token is kept only if it is outside
//! literals and comments in both cases.

pub mod command;

use std::collections::HashSet;
use std::ops::Range;

use reeve_schema::lexer::{Class, Lexer, Token};

use self::command::{Changes, Command};

/// The maximum number of statements in one text. Further statements are left out.
pub const STATEMENTS_MAX: usize = 20_000;
pub const WORDS_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 8_000;
/// When a text is shortened to [`TEXT_BYTES_MAX`], this many bytes are kept from its end.
const END_BYTES: usize = 2_000;
/// The maximum number of values, or tuples of values, that are shown from one list.
const VALUES_MAX: usize = 10;

/// One statement.
#[derive(Debug, Default)]
pub struct Statement {
    /// The statement's text on one line, without literals and comments.
    pub text: String,
    pub command: Command,
    /// The other commands in the statement that change rows, such as "DELETE".
    pub other_actions: Vec<String>,
    /// The statement's first keywords and names, in lower case unless quoted. They must not be written to an audit
    /// record.
    pub words: Vec<String>,
    /// The statement's byte range in the original text.
    pub range: Range<usize>,
    /// Whether part of the statement is code with one value of `standard_conforming_strings`, but a literal with the
    /// other value.
    pub is_ambiguous: bool,
    pub has_unknown_name: bool,
}

/// Whether a keyword or a name, with its quotes if it has any, may be shown.
type IsKnown<'a> = &'a dyn Fn(&str) -> bool;

/// Splits and redacts a text.
///
/// `is_valid` means that PostgreSQL has parsed exactly this text, so every quote in it is closed. If one value of
/// `standard_conforming_strings` would leave a quote open, the session must then have used the other value.
pub fn statements(text: &str, is_valid: bool, is_known: IsKnown<'_>) -> Vec<Statement> {
    let is_possible =
        |escapes: &bool| !is_valid || tokens(text, *escapes).all(|(class, _)| class != Class::Unterminated);
    let readings: Vec<bool> = match text.contains("\\'") {
        true => [false, true].into_iter().filter(is_possible).collect(),
        false => vec![false],
    };
    if let [escapes] = readings[..] {
        return split(text, escapes, &[], is_known);
    }
    let mut all = split(text, false, &hidden(text, true), is_known);
    let starts: HashSet<usize> = all.iter().map(|one| one.range.start).collect();
    let others = split(text, true, &hidden(text, false), is_known).into_iter();
    all.extend(others.filter(|one| !starts.contains(&one.range.start)));
    all
}

/// For each byte, whether it is in a literal, a comment or the space between tokens.
fn hidden(text: &str, escapes: bool) -> Vec<bool> {
    let mut hidden = vec![true; text.len()];
    for (class, range) in tokens(text, escapes) {
        hidden[range].fill(!is_code(class));
    }
    hidden
}

fn split(text: &str, escapes: bool, hidden: &[bool], is_known: IsKnown<'_>) -> Vec<Statement> {
    let (mut all, mut builder) = (Vec::new(), Builder::default());
    for (class, range) in tokens(text, escapes) {
        let token = &text[range.clone()];
        if class == Class::Symbol && token == ";" && builder.depth == 0 {
            all.extend(std::mem::take(&mut builder).finish());
            if all.len() >= STATEMENTS_MAX {
                break;
            }
        } else if class != Class::Comment {
            let is_hidden = hidden.get(range.clone()).is_some_and(|bytes| bytes.contains(&true));
            let is_unknown = matches!(class, Class::Word | Class::QuotedName) && !is_known(token);
            builder.add(class, token, range, is_hidden, is_unknown);
        }
    }
    all.extend(builder.finish());
    all
}

/// The state of the comma-separated list that is being written. Each nesting level of brackets has its own list.
#[derive(Default)]
struct List {
    /// The length of the statement's text before the current item and its comma.
    start: usize,
    names: usize,
    /// How many consecutive items contained only values.
    run: usize,
}

#[derive(Default)]
struct Builder {
    statement: Statement,
    depth: usize,
    /// One list for each of the first eight nesting levels. Deeper lists are not shortened.
    lists: [List; 8],
    brackets: usize,
    /// The number of names and keywords so far, except those that are part of a value.
    names: usize,
    changes: Changes,
    /// The last word was INSERT or MERGE.
    expects_into: bool,
    creates_table: bool,
    /// True if the rest of the statement is a setting's value. Such a value may be unquoted, so all remaining tokens
    /// are hidden.
    is_value: bool,
}

impl Builder {
    fn add(&mut self, class: Class, token: &str, range: Range<usize>, is_hidden: bool, is_unknown: bool) {
        let is_word = |word: &str| class == Class::Word && token.eq_ignore_ascii_case(word);
        let is_literal = !is_code(class) || is_word("true") || is_word("false");
        self.statement.is_ambiguous |= is_hidden && !is_literal;
        self.statement.has_unknown_name |= is_unknown && !self.is_value;
        let shown = match is_literal || is_hidden || is_unknown || self.is_value {
            true => "?",
            false => token,
        };
        let is_part_of_value =
            shown == "?" || is_word("null") || is_word("default") || self.statement.text.ends_with("::");
        let is_name = matches!(class, Class::Word | Class::QuotedName);
        self.names += usize::from(is_name && !is_part_of_value);
        if matches!(shown, "," | ")" | "]") {
            self.end_item();
        }
        self.write(shown, range);
        self.follow_brackets(shown);
        self.changes.read(token, is_name);

        self.creates_table |= is_word("create") || is_word("into") && !self.expects_into;
        self.expects_into = is_word("insert") || is_word("merge");
        self.is_value |= (token == "=" || is_word("to")) && self.names_setting();
        let words = &mut self.statement.words;
        match class {
            Class::Symbol if token == "(" => self.depth += 1,
            Class::Symbol if token == ")" => self.depth = self.depth.saturating_sub(1),
            Class::Word if words.len() < WORDS_MAX => words.push(token.to_ascii_lowercase()),
            Class::QuotedName if words.len() < WORDS_MAX => {
                words.push(token[1..token.len() - 1].replace("\"\"", "\""));
            }
            _ => {}
        }
    }

    /// Ends a list item. The item is removed from the text if it is a value that follows [`VALUES_MAX`] or more
    /// consecutive values.
    fn end_item(&mut self) {
        let (Some(list), text) = (self.lists.get_mut(self.brackets), &mut self.statement.text) else {
            return;
        };
        list.run = if list.names == self.names { list.run + 1 } else { 0 };
        if list.run > VALUES_MAX {
            text.truncate(list.start);
        }
        if list.run == VALUES_MAX + 1 {
            text.push_str(", …");
        }
        (list.start, list.names) = (text.len(), self.names);
    }

    fn follow_brackets(&mut self, shown: &str) {
        if matches!(shown, ")" | "]") {
            self.brackets = self.brackets.saturating_sub(1);
        } else if matches!(shown, "(" | "[") {
            self.brackets += 1;
            if let Some(list) = self.lists.get_mut(self.brackets) {
                (list.start, list.names, list.run) = (self.statement.text.len(), self.names, 0);
            }
        }
    }

    fn write(&mut self, shown: &str, range: Range<usize>) {
        let Statement { text, range: whole, .. } = &mut self.statement;
        let is_first = whole.end == 0;
        let is_spaced = !is_first && whole.end < range.start;
        *whole = if is_first { range } else { whole.start..range.end };
        if shown == "?" && text.ends_with('?') {
            return;
        }
        if is_spaced {
            text.push(' ');
        }
        text.extend(shown.chars().map(visible));
    }

    fn names_setting(&self) -> bool {
        match &self.statement.words[..] {
            [first, ..] if first == "set" => true,
            [first, object, rest @ ..] if first == "alter" => {
                ["system", "role", "user", "database"].contains(&object.as_str())
                    && rest.iter().any(|word| word == "set")
            }
            _ => false,
        }
    }

    fn finish(mut self) -> Option<Statement> {
        self.statement.command = Command::of(&self.statement.words, self.creates_table);
        self.statement.other_actions = self.changes.apply(&mut self.statement.command, &self.statement.words);
        self.statement.text = without_middle(self.statement.text);
        (!self.statement.text.is_empty()).then_some(self.statement)
    }
}

/// Keeps the start and the end of a text that is too long.
pub fn without_middle(text: String) -> String {
    if text.len() <= TEXT_BYTES_MAX {
        return text;
    }
    let boundary = |at: usize| text.floor_char_boundary(at);
    let (start, end) = (boundary(TEXT_BYTES_MAX - END_BYTES), boundary(text.len() - END_BYTES));
    format!("{} … {}", &text[..start], &text[end..])
}

/// Replaces a character that could move a terminal's cursor or reorder the displayed text.
pub fn visible(c: char) -> char {
    match c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
        true => char::REPLACEMENT_CHARACTER,
        false => c,
    }
}

/// Reads a token of `pg_dump`'s output as a name. The letter case is kept, because `pg_dump` writes keywords in upper
/// case and unquoted names in lower case.
pub(crate) fn written_name(token: Token<'_>) -> Option<String> {
    match token.class {
        Class::Word => Some(token.text.to_owned()),
        Class::QuotedName => Some(token.value()),
        _ => None,
    }
}

/// Whether a token is a keyword, a name or a symbol. Only such tokens are ever shown.
fn is_code(class: Class) -> bool {
    matches!(class, Class::Word | Class::QuotedName | Class::Symbol)
}

/// Splits the text into tokens. If `escapes` is true, a backslash is an escape character in plain strings too.
fn tokens(text: &str, escapes: bool) -> impl Iterator<Item = (Class, Range<usize>)> {
    let mut lexer = Lexer::new(text);
    (lexer.standard_strings, lexer.whole_values) = (!escapes, true);
    std::iter::from_fn(move || {
        let token = lexer.next()?;
        // Split the `U&` prefix off a quoted name, so that the name can be looked up without it.
        if let [b'u' | b'U', b'&', b'"', ..] = token.text.as_bytes() {
            lexer.position = token.start + 1;
            return Some((Class::Word, token.start..lexer.position));
        }
        Some((token.class, token.start..token.end()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statements(text: &str, is_valid: bool) -> Vec<Statement> {
        super::statements(text, is_valid, &|token| !token.contains("Lan"))
    }

    fn redacted(text: &str) -> String {
        let all: Vec<String> = statements(text, true).into_iter().map(|one| one.text).collect();
        all.join(" | ")
    }

    #[test]
    fn every_kind_of_literal_is_replaced() {
        for (text, expected) in [
            ("SELECT 'it''s', N'a', B'01', x'1F', U&'d\\0061' FROM t", "SELECT ?, ?, ?, ?, ? FROM t"),
            (r"SELECT E'a\'; b', e'\\', c", "SELECT ?, ?, c"),
            ("SELECT E'a' -- c\n 'b\\' hidden', d", "SELECT ?, d"),
            ("SELECT 'a' -- c\n 'b', x'1'\n'F', d", "SELECT ?, ?, d"),
            ("SELECT U&\"a\", U&\"Lan\", $12::int", "SELECT U&\"a\", U&?, $12::int"),
            ("SELECT 'a' x, 'b' 'c'", "SELECT ? x, ?"),
            ("SELECT a = Lan, b = \"Lan Vu\", c", "SELECT a = ?, b = ?, c"),
            ("SELECT $$a'$$, $t$ $$ é $t$, a$b$, $1, $ x", "SELECT ?, ?, a$b$, $1, $ x"),
            ("SELECT 1, 2.5, .5e-3, 0xFF, 1_000, t1.c2, -7", "SELECT ?, ?, ?, ?, ?, t1.c2, -?"),
            ("UPDATE p SET hiv = TRUE, x = false, y = NULL", "UPDATE p SET hiv = ?, x = ?, y = NULL"),
            ("SELECT/* a /* b */ ' */1 -- c\r, d+-- e\n2", "SELECT ? , d+ ?"),
            ("SELECT \"it's\"\"\n;\" FROM bệnh", "SELECT \"it's\"\"\u{fffd};\" FROM bệnh"),
            ("ALTER ROLE r PASSWORD 'p'; ; DROP TABLE t;", "ALTER ROLE r PASSWORD ? | DROP TABLE t"),
            ("CREATE FUNCTION f() RETURNS int AS $b$ x; y $b$", "CREATE FUNCTION f() RETURNS int AS ?"),
            (
                "CREATE RULE r AS ON DELETE TO t DO (a; b); END",
                "CREATE RULE r AS ON DELETE TO t DO (a; b) | END",
            ),
            ("SET app.patient TO alice, \"Bob\"; SET ROLE r", "SET app.patient TO ? | SET ROLE r"),
            (
                "ALTER ROLE r SET a.b = c; ALTER ROLE r RENAME TO s",
                "ALTER ROLE r SET a.b = ? | ALTER ROLE r RENAME TO s",
            ),
            ("ALTER TABLE t SET SCHEMA s, OWNER TO o", "ALTER TABLE t SET SCHEMA s, OWNER TO o"),
            (r"SELECT 'C:\', x", "SELECT ?, x"),
            (r"SELECT 'o\'brien', x", "SELECT ?, x"),
            (r"SELECT 'a\' secret \'b', x", "SELECT ?, x"),
        ] {
            assert_eq!(redacted(text), expected, "{text}");
        }
    }

    #[test]
    fn unterminated_quotes_and_comments_are_replaced() {
        for start in ["'", "E'\\", "\"", "$t$", "/*", "/* /* */"] {
            assert_eq!(redacted(&format!("SELECT {start}secret")), "SELECT ?", "{start}");
        }
        assert_eq!(redacted("SELECT E'\\"), "SELECT ?");
        let cut = statements(r"SELECT 'o\'brien", false);
        assert_eq!(cut[0].text, "SELECT ?");
    }

    #[test]
    fn an_ambiguous_backslash_neither_hides_a_statement_nor_reveals_a_literal() {
        for text in [r"SELECT 'a\'; DROP TABLE secret; --'", r"SELECT 'a\''; DROP TABLE secret; --'"] {
            let all = statements(text, true);
            let dropped = all.iter().find(|one| one.command.action == "DROP TABLE");
            assert!(dropped.is_some_and(|one| one.is_ambiguous), "{all:?}");
            assert!(all.iter().all(|one| !one.text.contains("secret")), "{all:?}");
        }
    }

    #[test]
    fn long_texts_are_bounded() {
        let long = statements(&format!("SELECT {} INTO t", "ệ, ".repeat(5_000)), true);
        let text = &long[0].text;
        assert!(text.contains('…') && text.ends_with("INTO t") && text.len() < TEXT_BYTES_MAX + 10);
        for (item, shown) in [("1,", "?,"), ("(-1,NULL,'a'::date),", "(-?,NULL,?::date),"), ("$1,", "$1,")] {
            assert_eq!(
                redacted(&format!("SELECT ({}a,{}2) FROM t", item.repeat(5_000), item.repeat(50))),
                format!("SELECT ({0} …,a,{0} …) FROM t", shown.repeat(VALUES_MAX))
            );
        }
        assert_eq!((long[0].words.len(), long[0].command.action.as_str()), (WORDS_MAX, "SELECT INTO"));
        assert_eq!(statements(&"END;".repeat(STATEMENTS_MAX + 5), true).len(), STATEMENTS_MAX);
    }
}
