//! Finds the up and down sections of a file, which are marked by comments such as `-- migrate:up`.
//!
//! Like the migration tools, this module matches entire lines and does not parse the surrounding SQL.

use memchr::memmem;

use crate::Error;
use crate::file::newlines;

/// A contiguous part of a file. No statement continues from one piece into the next.
#[derive(Clone, Copy)]
pub(crate) struct Piece<'a> {
    pub(crate) text: &'a str,
    pub(crate) line: u32,
}

/// A part of a file that the tool runs in one transaction, unless `no_transaction` is set.
#[derive(Default)]
pub(crate) struct Section<'a> {
    pub(crate) pieces: Vec<Piece<'a>>,
    pub(crate) no_transaction: bool,
    /// The first line on which goose would substitute an environment variable.
    pub(crate) substitution: Option<u32>,
    /// Statements that only give privileges or ownership to Supabase's own roles are left out.
    pub(crate) skips_supabase_roles: bool,
}

impl Section<'_> {
    pub(crate) fn whole(text: &str, no_transaction: bool) -> Section<'_> {
        Section { pieces: vec![Piece { text, line: 1 }], no_transaction, ..Section::default() }
    }
}

#[derive(Default)]
pub(crate) struct UpDownSections<'a> {
    pub(crate) up: Vec<Section<'a>>,
    pub(crate) down: Vec<Section<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Markers {
    Dbmate,
    Goose,
    /// The markers of sql-migrate, node-pg-migrate and tern, whose folders are read as numbered files.
    Other,
}

enum Marker {
    Up { no_transaction: bool },
    Down { no_transaction: bool },
    StatementBegin,
    StatementEnd,
    NoTransaction,
    Substitute(bool),
    Unknown,
}

impl Markers {
    /// The kind of up or down marker that a text has, if any.
    pub(crate) fn find(text: &str) -> Option<Markers> {
        comment_lines(text).find_map(|(_, comment)| {
            [Markers::Dbmate, Markers::Goose, Markers::Other].into_iter().find(|markers| {
                matches!(markers.parse(comment), Some(Marker::Up { .. } | Marker::Down { .. }))
            })
        })
    }

    pub(crate) fn split<'a>(self, path: &str, text: &'a str) -> Result<UpDownSections<'a>, Error> {
        let up_marker = if self == Markers::Goose { "-- +goose Up" } else { "-- migrate:up" };
        let mut halves = UpDownSections::default();
        // `is_up` is `None` until the first marker. But tern has no up marker, so with `Markers::Other` the file
        // starts in an up section.
        let mut is_up = (self == Markers::Other).then_some(true);
        halves.up.extend(is_up.map(|_| Section::default()));
        let (mut from, mut line) = (0, 1);
        let (mut open_statement, mut substitutes, mut file_no_transaction) = (None, false, false);

        let markers = comment_lines(text).filter_map(|(at, comment)| Some((at, Some(self.parse(comment)?))));
        for (at, marker) in markers.chain([(text.len(), None)]) {
            let piece = Piece { text: &text[from..at], line };
            (from, line) = (at, line + newlines(piece.text.as_bytes()));
            let current =
                is_up.and_then(|is_up| if is_up { halves.up.last_mut() } else { halves.down.last_mut() });
            if let Some(section) = current {
                section.add(piece, substitutes);
            } else if let Some(line) = crate::sql::first_statement_line(piece) {
                let advice = format!("put the line {up_marker} before it");
                return Err(Error::at(path, line, "this SQL is outside the up and down sections", advice));
            }
            let misplaced = |what| Err(Error::at(path, line, what, "correct the file's markers"));
            match marker {
                Some(Marker::Up { .. } | Marker::Down { .. } | Marker::StatementBegin) | None
                    if open_statement.is_some() =>
                {
                    let line = open_statement.unwrap_or(line);
                    return Err(Error::at(
                        path,
                        line,
                        "StatementBegin is never ended",
                        "add -- +goose StatementEnd",
                    ));
                }
                Some(Marker::Up { .. }) if self == Markers::Goose && is_up.is_some() => {
                    return misplaced("this is a second up marker");
                }
                Some(Marker::Up { no_transaction }) => {
                    if self == Markers::Other && is_up == Some(true) {
                        halves.up.iter_mut().for_each(|section| section.no_transaction |= no_transaction);
                    } else {
                        halves.up.push(Section { no_transaction, ..Section::default() });
                    }
                    is_up = Some(true);
                }
                Some(Marker::Down { .. }) if is_up != Some(true) => {
                    return misplaced("this down marker has no up marker before it");
                }
                Some(Marker::Down { no_transaction }) => {
                    halves.down.push(Section { no_transaction, ..Section::default() });
                    is_up = Some(false);
                }
                Some(Marker::StatementBegin) => open_statement = Some(line),
                Some(Marker::StatementEnd) if open_statement.is_none() => {
                    return misplaced("StatementEnd has no StatementBegin before it");
                }
                Some(Marker::StatementEnd) => open_statement = None,
                Some(Marker::NoTransaction) => file_no_transaction = true,
                Some(Marker::Substitute(on)) => substitutes = on,
                Some(Marker::Unknown) => return misplaced("goose has no such annotation"),
                None => {}
            }
        }
        if halves.up.is_empty() {
            return Err(Error::at(
                path,
                1,
                "the file has no up section",
                format!("start it with the line {up_marker}"),
            ));
        }
        for section in halves.up.iter_mut().chain(&mut halves.down) {
            section.no_transaction |= file_no_transaction;
        }
        Ok(halves)
    }

    /// Parses a marker. `comment` is the text of a line after its two leading dashes.
    fn parse(self, comment: &str) -> Option<Marker> {
        let comment = comment.trim();
        let direction = |rest: &str, up: &str, down: &str, option: &str| {
            let mut words = rest.split_whitespace();
            let first = words.next()?;
            let no_transaction = words.any(|word| word == option);
            (first == up)
                .then_some(Marker::Up { no_transaction })
                .or((first == down).then_some(Marker::Down { no_transaction }))
        };
        match self {
            Markers::Dbmate => direction(comment, "migrate:up", "migrate:down", "transaction:false"),
            Markers::Goose => {
                Some(match comment.strip_prefix("+goose")?.trim().to_ascii_lowercase().as_str() {
                    "up" => Marker::Up { no_transaction: false },
                    "down" => Marker::Down { no_transaction: false },
                    "statementbegin" => Marker::StatementBegin,
                    "statementend" => Marker::StatementEnd,
                    "no transaction" => Marker::NoTransaction,
                    "envsub on" => Marker::Substitute(true),
                    "envsub off" => Marker::Substitute(false),
                    _ => Marker::Unknown,
                })
            }
            Markers::Other => match comment {
                "Up Migration" => Some(Marker::Up { no_transaction: false }),
                "Down Migration" | "-- create above / drop below ----" => {
                    Some(Marker::Down { no_transaction: false })
                }
                _ => direction(comment.strip_prefix("+migrate ")?, "Up", "Down", "notransaction"),
            },
        }
    }
}

impl<'a> Section<'a> {
    fn add(&mut self, piece: Piece<'a>, substitutes: bool) {
        if substitutes && self.substitution.is_none() {
            let mut lines = piece.text.lines().zip(piece.line..);
            let found = lines.find(|(text, _)| text.contains('$') && !text.trim_start().starts_with("--"));
            self.substitution = found.map(|(_, line)| line);
        }
        self.pieces.push(piece);
    }
}

/// For each line that starts with two dashes, returns the line's offset and the text after the dashes.
fn comment_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let later = memmem::find_iter(text.as_bytes(), b"\n--").map(|at| at + 1);
    let starts = text.starts_with("--").then_some(0).into_iter().chain(later);
    starts.map(|at| (at, text[at + 2..].lines().next().unwrap_or_default()))
}
