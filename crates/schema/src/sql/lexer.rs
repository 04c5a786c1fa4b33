//! Splits SQL into tokens. The lexer implements enough of PostgreSQL's lexical rules to find where a statement ends.

use memchr::{memchr, memchr2, memmem};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// A keyword, or an identifier without quotes.
    Word,
    QuotedName,
    /// A string in single quotes, including any prefix such as `E`.
    String,
    DollarString,
    Number,
    /// Any other single character, and `::`.
    Symbol,
    Comment,
    /// A quote or comment that is never closed. The token extends to the end of the text.
    Unterminated,
}

#[derive(Clone, Copy)]
pub struct Token<'a> {
    pub class: Class,
    pub start: usize,
    pub text: &'a str,
}

impl<'a> Token<'a> {
    /// Whether this is the given keyword or symbol.
    pub fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    pub fn end(&self) -> usize {
        self.start + self.text.len()
    }

    /// The token's name or string value, without its quotes. Backslash escapes are left as they are.
    pub fn value(&self) -> String {
        let quote = match self.class {
            Class::QuotedName => "\"",
            Class::String => "'",
            Class::DollarString => return self.dollar_body().to_owned(),
            _ => return self.text.to_ascii_lowercase(),
        };
        let start = self.text.find(quote).map_or(0, |at| at + 1);
        self.text[start..self.text.len() - 1].replace(&quote.repeat(2), quote)
    }

    fn dollar_body(&self) -> &'a str {
        let tag = self.text[1..].find('$').map_or(0, |at| at + 2);
        &self.text[tag..self.text.len() - tag]
    }
}

pub struct Lexer<'a> {
    text: &'a str,
    pub position: usize,
    /// The setting `standard_conforming_strings`. If it is off, a backslash is an escape character in every string.
    pub standard_strings: bool,
    /// Makes each literal a single token, so that redaction removes the entire literal. Examples are `N'a'`, `X'1F'`,
    /// `0xFF`, `.5e-3`, and a string that continues on later lines. [`Token::value`] does not join the parts of a
    /// continued string. In this mode, `$1` is also a single token, of class `Symbol`.
    pub whole_values: bool,
}

impl<'a> Lexer<'a> {
    pub fn new(text: &'a str) -> Lexer<'a> {
        Lexer { text, position: 0, standard_strings: true, whole_values: false }
    }
}

impl<'a> Iterator for Lexer<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        let bytes = self.text.as_bytes();
        let mut start = self.position;
        while start < bytes.len() && matches!(bytes[start], b' ' | b'\t'..=b'\r') {
            start += 1;
        }
        let (_, text) = self.text.split_at(start);
        let rest = text.as_bytes();
        let (is_whole, is_standard) = (self.whole_values, self.standard_strings);
        let (class, length) = match rest {
            [] => return None,
            [b'\'', ..] if is_whole && is_standard => (Class::String, continued_string(rest, 0)),
            [b'n' | b'N', b'\'', ..] if is_whole && !is_standard => (Class::String, escape_string(rest, 1)),
            [b'n' | b'N' | b'b' | b'B' | b'x' | b'X', b'\'', ..] if is_whole => {
                (Class::String, continued_string(rest, 1))
            }
            [b'u' | b'U', b'&', b'\'', ..] if is_whole => (Class::String, continued_string(rest, 2)),
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] if is_whole => {
                (Class::Number, Some(whole_number(rest)))
            }
            [b'$', b'0'..=b'9', ..] if is_whole => (Class::Symbol, Some(parameter(rest))),
            [b'-', b'-', ..] => (Class::Comment, Some(line_comment(rest))),
            [b'/', b'*', ..] => (Class::Comment, block_comment(rest)),
            [b'\'', ..] if self.standard_strings => (Class::String, quoted(rest, 0)),
            [b'\'', ..] => (Class::String, escape_string(rest, 0)),
            [b'e' | b'E', b'\'', ..] => (Class::String, escape_string(rest, 1)),
            [b'u' | b'U', b'&', b'\'', ..] => (Class::String, quoted(rest, 2)),
            [b'u' | b'U', b'&', b'"', ..] => (Class::QuotedName, quoted(rest, 2)),
            [b'"', ..] => (Class::QuotedName, quoted(rest, 0)),
            [b':', b':', ..] => (Class::Symbol, Some(2)),
            [b'$', ..] => match dollar_tag(rest) {
                Some(tag) => {
                    (Class::DollarString, memmem::find(&rest[tag.len()..], tag).map(|at| at + 2 * tag.len()))
                }
                None => (Class::Symbol, Some(1)),
            },
            [b'0'..=b'9', ..] => (Class::Number, Some(number(rest))),
            [b'a'..=b'z' | b'A'..=b'Z' | b'_' | 0x80.., ..] => (Class::Word, Some(word(rest))),
            _ => (Class::Symbol, Some(1)),
        };
        let (class, text) = match length {
            Some(length) => (class, text.split_at(length).0),
            None => (Class::Unterminated, text),
        };
        self.position = start + text.len();
        Some(Token { class, start, text })
    }
}

// Each function below returns the length of the token at the start of `rest`, or `None` if the token is unterminated.

fn word(rest: &[u8]) -> usize {
    let mut at = 1;
    while at < rest.len()
        && matches!(rest[at], b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'$' | 0x80..)
    {
        at += 1;
    }
    at
}

fn number(rest: &[u8]) -> usize {
    let mut at = 1;
    while at < rest.len() && matches!(rest[at], b'0'..=b'9' | b'.') {
        at += 1;
    }
    at
}

/// A number, including forms such as `0xFF`, `1_000` and `1.5e-3`.
fn whole_number(rest: &[u8]) -> usize {
    let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | 0x80..);
    let end_from = |from: usize| from + rest[from..].iter().take_while(is_part).count();
    let end = end_from(0);
    match &rest[end - 1..] {
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => end_from(end + 1),
        _ => end,
    }
}

fn parameter(rest: &[u8]) -> usize {
    1 + rest[1..].iter().take_while(|byte| byte.is_ascii_digit()).count()
}

fn line_comment(rest: &[u8]) -> usize {
    memchr2(b'\n', b'\r', rest).unwrap_or(rest.len())
}

fn block_comment(rest: &[u8]) -> Option<usize> {
    let (mut at, mut depth) = (2, 1usize);
    while depth > 0 {
        at += memchr2(b'/', b'*', &rest[at..])?;
        match &rest[at..] {
            [b'/', b'*', ..] => (at, depth) = (at + 2, depth + 1),
            [b'*', b'/', ..] => (at, depth) = (at + 2, depth - 1),
            _ => at += 1,
        }
    }
    Some(at)
}

/// A quoted string or name whose opening quote is at index `open`. A doubled quote does not end the token.
fn quoted(rest: &[u8], open: usize) -> Option<usize> {
    let quote = rest[open];
    let mut at = open + 1;
    loop {
        at += memchr(quote, &rest[at..])? + 1;
        if at == rest.len() || rest[at] != quote {
            return Some(at);
        }
        at += 1;
    }
}

/// A string without escapes, and the lines that continue it.
fn continued_string(rest: &[u8], open: usize) -> Option<usize> {
    let mut end = quoted(rest, open)?;
    while let Some(gap) = continuation(&rest[end..]) {
        end = quoted(rest, end + gap - 1)?;
    }
    Some(end)
}

fn escape_string(rest: &[u8], open: usize) -> Option<usize> {
    let mut at = open + 1;
    loop {
        at += memchr2(b'\'', b'\\', rest.get(at..)?)?;
        match &rest[at..] {
            [b'\\', ..] | [b'\'', b'\'', ..] => at += 2,
            _ => match continuation(&rest[at + 1..]) {
                Some(gap) => at += 1 + gap,
                None => return Some(at + 1),
            },
        }
    }
}

/// SQL joins two quoted strings if only white space and `--` comments lie between them, with at least one line break.
/// If `rest` starts with such a gap, this function returns the gap's length, including the next opening quote.
fn continuation(rest: &[u8]) -> Option<usize> {
    let (mut at, mut has_newline) = (0, false);
    loop {
        match &rest[at..] {
            [b'\n' | b'\r', ..] => (at, has_newline) = (at + 1, true),
            [b' ' | b'\t'..=b'\r', ..] => at += 1,
            [b'-', b'-', ..] => at += line_comment(&rest[at..]),
            [b'\'', ..] if has_newline => return Some(at + 1),
            _ => return None,
        }
    }
}

/// `$$` or `$name$`.
fn dollar_tag(rest: &[u8]) -> Option<&[u8]> {
    let name =
        rest[1..].iter().take_while(|c| c.is_ascii_alphanumeric() || matches!(c, b'_' | 0x80..)).count();
    (rest.get(name + 1) == Some(&b'$') && !rest[1].is_ascii_digit()).then(|| &rest[..name + 2])
}
