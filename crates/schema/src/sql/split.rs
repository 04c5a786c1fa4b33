//! Finds where statements end, as psql does.

use memchr::memchr;

use super::keywords::KeywordMatcher;
use super::lexer::{Class, Lexer, Token};
use crate::Error;
use crate::error::abbreviate;
use crate::file::newlines;
use crate::sections::Piece;

/// The maximum number of tokens kept per statement, so that a giant INSERT does not use much memory. The checks need
/// only the start of a statement.
const WORDS_MAX: usize = 2_000;

pub(super) struct RawStatement<'a> {
    pub(super) line: u32,
    /// From the first token to the last, without the semicolon.
    pub(super) sql: &'a str,
    /// The tokens outside parentheses and function bodies. Each parenthesised group is represented by its `(`.
    outer: Vec<Token<'a>>,
}

impl RawStatement<'_> {
    pub(super) fn words(&self) -> KeywordMatcher<'_> {
        KeywordMatcher(&self.outer)
    }
}

pub(super) struct Splitter<'a> {
    path: &'a str,
    text: &'a str,
    pub(super) lexer: Lexer<'a>,
    /// Set for a dump with `--create`, which connects to the database that it creates.
    pub(super) skips_connect: bool,
    /// The line number at the byte offset `counted`.
    line: u32,
    counted: usize,
}

impl<'a> Splitter<'a> {
    pub(super) fn new(path: &'a str, piece: Piece<'a>) -> Splitter<'a> {
        let Piece { text, line } = piece;
        Splitter { path, text, lexer: Lexer::new(text), skips_connect: false, line, counted: 0 }
    }

    pub(super) fn next_statement(&mut self) -> Result<Option<RawStatement<'a>>, Error> {
        let mut outer: Vec<Token<'a>> = Vec::new();
        let mut previous: Option<Token<'a>> = None;
        // `blocks` counts the constructs that still need an END: a BEGIN ATOMIC, and each CASE inside it.
        let (mut parentheses, mut brackets, mut blocks) = (0usize, 0usize, 0usize);
        while let Some(token) = self.lexer.next() {
            let is_outer = parentheses == 0 && blocks == 0;
            match token.class {
                Class::Comment => continue,
                Class::Unterminated => return Err(self.unterminated(token)),
                Class::Symbol => match token.text.as_bytes() {
                    [b';'] if is_outer && outer.is_empty() => continue,
                    [b';'] if is_outer => break,
                    [b'('] => parentheses += 1,
                    [b')'] => parentheses = parentheses.saturating_sub(1),
                    [b'['] => brackets += 1,
                    [b']'] => brackets = brackets.saturating_sub(1),
                    [b':'] if brackets == 0 => self.refuse_variable(token, previous, is_outer)?,
                    [b'\\'] => {
                        self.psql_command(token, outer.is_empty())?;
                        continue;
                    }
                    _ => {}
                },
                Class::Word if parentheses == 0 => {
                    let follows = |text| previous.is_some_and(|previous| previous.is(text));
                    if blocks == 0 {
                        blocks = usize::from(
                            token.is("atomic")
                                && follows("begin")
                                && KeywordMatcher(&outer).creates_routine(),
                        );
                    } else if follows(".") || follows("as") {
                        // After a dot or AS, the words "end" and "case" are column names, not keywords.
                    } else if token.is("case") {
                        blocks += 1;
                    } else if token.is("end") {
                        blocks -= 1;
                    }
                }
                _ => {}
            }
            if is_outer && outer.len() < WORDS_MAX {
                outer.push(token);
            }
            previous = Some(token);
        }
        let (Some(first), Some(last)) = (outer.first(), previous) else {
            return Ok(None);
        };
        let line = self.line_at(first.start);
        if parentheses > 0 {
            return Err(Error::at(
                self.path,
                line,
                "a parenthesis in this statement is never closed",
                "add the )",
            ));
        }
        if blocks > 0 {
            return Err(Error::at(
                self.path,
                line,
                "BEGIN ATOMIC in this statement is never ended",
                "add the END",
            ));
        }
        Ok(Some(RawStatement { line, sql: &self.text[first.start..last.end()], outer }))
    }

    /// Consumes the rows that follow the `COPY ... FROM stdin` on `line`. Returns the rows and the line number of the
    /// first row.
    pub(super) fn copy_rows(&mut self, line: u32) -> Result<(&'a str, u32), Error> {
        let start = self.next_line(self.lexer.position);
        if Lexer::new(&self.text[self.lexer.position..start]).any(|token| token.class != Class::Comment) {
            return Err(Error::at(
                self.path,
                line,
                "there is text after COPY on its line",
                "start the rows on the next line",
            ));
        }
        let mut at = start;
        while at < self.text.len() {
            let next = self.next_line(at);
            if matches!(self.text.as_bytes()[at..next].trim_ascii_end(), [b'\\', b'.']) {
                self.lexer.position = next;
                return Ok((&self.text[start..at], self.line_at(start)));
            }
            at = next;
        }
        Err(Error::at(
            self.path,
            line,
            "the rows of this COPY have no end marker",
            "check that the file is complete, and end the rows with a line that holds only \\.",
        ))
    }

    /// Skips `\restrict` and `\unrestrict`, which pg_dump writes into every dump, and the commands of `--create`.
    /// Refuses all other psql commands.
    fn psql_command(&mut self, backslash: Token<'a>, between_statements: bool) -> Result<(), Error> {
        let end = self.next_line(backslash.start);
        let mut words = self.text[backslash.start..end].split_whitespace();
        let command = words.next().unwrap_or_default();
        let is_skipped = matches!(command, "\\restrict" | "\\unrestrict")
            || (self.skips_connect && matches!(command, "\\connect" | "\\encoding"));
        // A backslash after the arguments would start another psql command.
        if is_skipped && between_statements && !words.any(|word| word.contains('\\')) {
            self.lexer.position = end;
            return Ok(());
        }
        let advice = match command {
            "\\c" | "\\connect" => "remove it; dump one database with pg_dump",
            "\\i" | "\\ir" | "\\include" | "\\include_relative" => {
                "put the other file's SQL here, or make it a migration of its own"
            }
            "\\copy" => "use COPY ... FROM stdin with the rows in this file",
            _ => "remove it, or write it as SQL",
        };
        let what = format!("the psql command {} cannot run here", abbreviate(command, 30));
        Err(Error::at(self.path, self.line_at(backslash.start), what, advice))
    }

    /// Refuses the psql variables `:name`, `:'name'` and `:"name"`, except where the colon could be valid SQL.
    fn refuse_variable(
        &mut self,
        colon: Token<'a>,
        previous: Option<Token<'a>>,
        is_outer: bool,
    ) -> Result<(), Error> {
        // Inside parentheses, a colon after a value may be valid SQL, as in JSON_OBJECT('key':value).
        let follows_operator =
            previous.is_some_and(|token| token.class == Class::Symbol && !token.is(")") && !token.is("]"));
        if !is_outer && !follows_operator {
            return Ok(());
        }
        match Lexer::new(&self.text[colon.end()..]).next() {
            Some(Token { class: Class::Word | Class::String | Class::QuotedName, start: 0, text }) => {
                Err(Error::at(
                    self.path,
                    self.line_at(colon.start),
                    format!("the psql variable :{} has no value here", abbreviate(text, 40)),
                    "replace it with its value",
                ))
            }
            _ => Ok(()),
        }
    }

    fn unterminated(&mut self, token: Token<'a>) -> Error {
        let what = match token.text.trim_start_matches(['e', 'E', 'u', 'U', '&']).as_bytes().first() {
            Some(b'/') => "comment",
            Some(b'$') => "dollar-quoted string",
            Some(b'"') => "quoted name",
            _ => "string",
        };
        Error::at(
            self.path,
            self.line_at(token.start),
            format!("the {what} that starts here is never closed"),
            "close it, or look for a stray quote before it",
        )
    }

    fn next_line(&self, from: usize) -> usize {
        memchr(b'\n', &self.text.as_bytes()[from..]).map_or(self.text.len(), |at| from + at + 1)
    }

    /// The line number at `offset`. The offset must not decrease from one call to the next.
    fn line_at(&mut self, offset: usize) -> u32 {
        self.line += newlines(&self.text.as_bytes()[self.counted..offset]);
        self.counted = offset;
        self.line
    }
}
