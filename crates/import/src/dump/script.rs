//! Splits a plain dump of any size into statements, psql commands and the rows of `COPY`.

use std::borrow::Cow;
use std::io::{self, BufRead, Read};

use reeve_schema::lexer::{Class, Lexer, Token};

use super::input::{Reader, Utf16};
use super::{Encoding, invalid};

/// PostgreSQL's own limit for a row or a statement.
const LINE_BYTES_MAX: u64 = 1 << 30;

pub(super) enum Item {
    /// A `--` comment between statements.
    Comment(String),
    /// A line that begins with a backslash.
    Command(String),
    /// An SQL statement with its semicolon. `is_valid` is false if it had bytes that are invalid in its encoding.
    Statement { sql: String, is_valid: bool },
}

pub(super) struct Script {
    reader: Reader,
    /// Whether lines end with CR LF, because a program or a file transfer has converted the line endings.
    /// `None` until the first line has been read.
    has_crlf: Option<bool>,
    raw: Vec<u8>,
    /// The text that has been read but not yet returned.
    text: String,
    is_valid: bool,
    lines_read: u64,
    /// The line on which the last item began.
    pub(super) line: u64,
    pub(super) encoding: Encoding,
    /// Whether the file began with a byte order mark. The mark means that an editor has converted the file to Unicode,
    /// so the encoding that the dump declares is ignored.
    pub(super) is_unicode: bool,
    pub(super) standard_strings: bool,
}

impl Script {
    pub(super) fn new(mut reader: Reader, given: Option<Encoding>) -> io::Result<Script> {
        let mark = encoding_rs::Encoding::for_bom(reader.fill_buf()?);
        if let Some((encoding, length)) = mark {
            reader.consume(length);
            if encoding != encoding_rs::UTF_8 {
                reader = Utf16::reader(reader, encoding);
            }
        }
        if reader.fill_buf()?.starts_with(b"PGDMP") {
            return Err(super::toc::damaged());
        }
        Ok(Script {
            reader,
            has_crlf: None,
            raw: Vec::new(),
            text: String::new(),
            is_valid: true,
            lines_read: 0,
            line: 1,
            encoding: Encoding::choose(mark.map(|_| "UTF8"), given)?,
            is_unicode: mark.is_some(),
            standard_strings: true,
        })
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Item>> {
        while self.text.trim_start().is_empty() {
            self.text.clear();
            self.is_valid = true;
            if !self.append_line()? {
                return Ok(None);
            }
        }
        self.line = self.lines_read;
        match self.text.trim_start().as_bytes() {
            [b'-', b'-', ..] => Ok(Some(Item::Comment(self.take(self.text.len())))),
            [b'\\', ..] => Ok(Some(Item::Command(self.take(self.text.len())))),
            _ => self.statement().map(Some),
        }
    }

    /// The next row of a `COPY`, with its line feed. Returns `None` after the last row, and `Some(None)` for a row
    /// with invalid bytes.
    pub(super) fn row(&mut self) -> io::Result<Option<Option<Cow<'_, str>>>> {
        if !self.read_line()? {
            return Err(self.error("the rows of this COPY have no end; check that the file is complete"));
        }
        // pg_dump escapes carriage returns in the data, so a raw carriage return must be part of the line ending.
        if self.raw.ends_with(b"\r\n") {
            self.raw.remove(self.raw.len() - 2);
        }
        match self.raw.as_slice() {
            b"\\.\n" | b"\\." => Ok(None),
            row => Ok(Some(self.encoding.decode(row))),
        }
    }

    /// An error about the last item. It never quotes the dump, because the text may be row data.
    pub(super) fn error(&self, what: &str) -> io::Error {
        invalid(format!("line {}: {what}", self.line))
    }

    fn statement(&mut self) -> io::Result<Item> {
        let (mut position, mut nesting) = (0, Nesting::default());
        loop {
            let mut lexer = Lexer::new(&self.text);
            (lexer.position, lexer.standard_strings) = (position, self.standard_strings);
            let (mut end, mut is_quoted) = (None, false);
            for token in lexer {
                is_quoted = token.class == Class::Unterminated;
                position = if is_quoted { token.start } else { token.end() };
                if token.is("\\") {
                    return Err(self.error("this statement has a psql command in it; remove the command"));
                }
                if nesting.ends_with(token) {
                    end = Some(position);
                    break;
                }
            }
            if let Some(end) = end {
                let (sql, is_valid) = (self.take(end), self.is_valid);
                return Ok(Item::Statement { sql, is_valid });
            }
            if !nesting.has_begun && !is_quoted {
                return Ok(Item::Comment(self.take(self.text.len())));
            }
            // While a quote is open, rescan the statement only after reading a line that may close the quote.
            loop {
                if !self.append_line()? {
                    return Err(
                        self.error("this is not a complete SQL statement; check that the dump is complete")
                    );
                }
                if !is_quoted || self.raw.iter().any(|byte| b"'\"$/".contains(byte)) {
                    break;
                }
            }
        }
    }

    fn take(&mut self, length: usize) -> String {
        let taken = self.text[..length].trim().to_owned();
        self.text.drain(..length);
        taken
    }

    fn append_line(&mut self) -> io::Result<bool> {
        if !self.read_line()? {
            return Ok(false);
        }
        if self.raw.contains(&0) {
            return Err(invalid("the input is not a dump that pg_dump wrote"));
        }
        let text = self.encoding.decode(&self.raw);
        self.is_valid &= text.is_some();
        self.text.push_str(&text.unwrap_or_else(|| String::from_utf8_lossy(&self.raw)));
        match self.text.len() as u64 > LINE_BYTES_MAX {
            true => Err(self.error("this statement is longer than 1 GiB")),
            false => Ok(true),
        }
    }

    fn read_line(&mut self) -> io::Result<bool> {
        self.raw.clear();
        let length = (&mut self.reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.raw)?;
        self.lines_read += 1;
        if length as u64 == LINE_BYTES_MAX {
            return Err(invalid(format!("line {} is longer than 1 GiB", self.lines_read)));
        }
        let ends_with_crlf = self.raw.ends_with(b"\r\n");
        if *self.has_crlf.get_or_insert(ends_with_crlf) && ends_with_crlf {
            self.raw.remove(length - 2);
        }
        Ok(length > 0)
    }
}

/// Tracks the places where a semicolon does not end a statement: parentheses, and `BEGIN ATOMIC`.
#[derive(Default)]
struct Nesting {
    has_begun: bool,
    parentheses: usize,
    /// The number of open blocks: `BEGIN ATOMIC`, and each `CASE` inside it.
    blocks: usize,
    follows_begin: bool,
    /// Whether the previous token was a dot or `AS`. In that position, `end` and `case` are column names, not keywords.
    expects_name: bool,
}

impl Nesting {
    fn ends_with(&mut self, token: Token<'_>) -> bool {
        if matches!(token.class, Class::Comment | Class::Unterminated) {
            return false;
        }
        let is_keyword = self.parentheses == 0 && !self.expects_name;
        if token.is("(") {
            self.parentheses += 1;
        } else if token.is(")") {
            self.parentheses = self.parentheses.saturating_sub(1);
        } else if is_keyword
            && (token.is("atomic") && self.follows_begin || token.is("case") && self.blocks > 0)
        {
            self.blocks += 1;
        } else if is_keyword && token.is("end") {
            self.blocks = self.blocks.saturating_sub(1);
        }
        self.has_begun = true;
        self.follows_begin = token.is("begin");
        self.expects_name = token.is(".") || token.is("as");
        token.is(";") && self.parentheses == 0 && self.blocks == 0
    }
}

/// The tokens of one statement, without comments and without the final semicolon.
pub(super) struct Words<'a>(pub(super) Vec<Token<'a>>);

impl<'a> Words<'a> {
    /// Splits a statement into tokens. For an `INSERT`, which may be huge, it stops after the table's name.
    pub(super) fn of(sql: &'a str, standard_strings: bool) -> Words<'a> {
        let mut lexer = Lexer::new(sql);
        lexer.standard_strings = standard_strings;
        let mut tokens = lexer.filter(|token| token.class != Class::Comment).peekable();
        let is_insert = tokens.peek().is_some_and(|first| first.is("insert"));
        let mut tokens: Vec<_> = tokens.take(if is_insert { 6 } else { usize::MAX }).collect();
        tokens.pop_if(|last| last.is(";"));
        Words(tokens)
    }

    /// The position after the first occurrence of `keywords`, a space-separated sequence.
    pub(super) fn after(&self, keywords: &str) -> Option<usize> {
        let found = (0..self.0.len()).find(|at| self.has_at(*at, keywords));
        found.map(|at| at + keywords.split(' ').count())
    }

    pub(super) fn has(&self, keywords: &str) -> bool {
        self.after(keywords).is_some()
    }

    pub(super) fn has_at(&self, at: usize, keywords: &str) -> bool {
        let is_there = |(index, keyword)| self.0.get(index).is_some_and(|token: &Token| token.is(keyword));
        (at..).zip(keywords.split(' ')).all(is_there)
    }

    /// Whether the statement begins with one of the alternatives, which are separated by `|`.
    pub(super) fn starts(&self, alternatives: &str) -> bool {
        alternatives.split('|').any(|keywords| self.has_at(0, keywords))
    }

    /// The name or string at a position; empty if there is none.
    pub(super) fn value(&self, at: usize) -> String {
        let token = self.0.get(at).filter(|token| token.class != Class::Unterminated);
        token.map(Token::value).unwrap_or_default()
    }

    /// Parses a possibly qualified name at a position. Returns the schema, if any, and the bare name.
    pub(super) fn name(&self, at: usize) -> (Option<String>, String) {
        match self.has_at(at + 1, ".") {
            true => (Some(self.value(at)), self.value(at + 2)),
            false => (None, self.value(at)),
        }
    }
}
