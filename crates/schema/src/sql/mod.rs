//! Turns SQL text into the statements that the agent sends one by one.

mod cleanup;
mod column_options;
mod drops;
mod dump;
mod keywords;
pub mod lexer;
mod lint;
mod redact;
mod refusals;
mod removals;
mod role_names;
mod role_text;
mod routine_grants;
mod split;
mod squawk;
mod transactions;
mod type_changes;
mod units;

pub use self::column_options::without_internal_options;
pub use self::lint::{Harm, Warning, lint};
pub use self::redact::redact;
pub use self::removals::{Container, Removal};
pub use self::role_names::{Mapped, RoleNote, map_roles};
pub use self::routine_grants::RoutineGrants;
pub use self::squawk::syntax_errors;
pub use self::units::{Interruption, Unit};

use self::dump::{Dump, Treatment};
use self::keywords::KeywordMatcher;
use self::lexer::{Class, Lexer};
use self::split::Splitter;
use self::transactions::Transactions;
use crate::Error;
use crate::error::Problems;
use crate::file::newlines;
use crate::roles::RoleMap;
use crate::sections::{Piece, Section};

/// An extension that many dumps create. A tenant gets it only if the agent allows it. Leaving it out loses nothing,
/// because it holds no data.
pub const STATISTICS: &str = "pg_stat_statements";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub statements: Vec<Statement>,
    /// Whether Reeve wraps the script in one transaction. False if the script has the tool's no-transaction marker,
    /// has its own BEGIN and COMMIT, or has a statement that cannot run in a transaction.
    ///
    /// The exception is a script that is exactly one `BEGIN ... COMMIT` block. Then the field is true, and the BEGIN
    /// and COMMIT are removed from `statements`. If that BEGIN has options such as `ISOLATION LEVEL`, it is replaced
    /// by `SET TRANSACTION`.
    pub in_transaction: bool,
    /// Whether Reeve must not commit partway through the script. True if the script is one `BEGIN ... COMMIT` block,
    /// or has a statement such as `SET LOCAL` whose effect lasts only until the next commit.
    pub must_be_atomic: bool,
    /// Warnings from replacing the file's role names with the tenant's roles. Each warning has a line number.
    pub role_notes: Vec<(u32, RoleNote)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    /// The line of the file on which `sql` starts.
    pub line: u32,
    /// The text as written, without leading comments and without the final semicolon.
    pub sql: String,
    pub action: Action,
    /// The path of the callback file, if the statement was added to this script from a callback.
    pub callback: Option<String>,
    /// The values that the statement removes. Empty if a comment in the file accepts their loss.
    pub removes: Vec<Removal>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Execute,
    /// `COPY ... FROM stdin`, with its rows up to the line `\.`.
    CopyIn {
        data: Vec<u8>,
        first_line: u32,
    },
    CreateExtension(Extension),
    /// A statement that may fail harmlessly: pg_dump's `SET transaction_timeout` on an older server,
    /// `COMMENT ON EXTENSION`, `CREATE SCHEMA public`, or a statement of `pg_dump --clean`.
    Optional,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extension {
    pub name: String,
    pub schema: Option<String>,
    pub version: Option<String>,
    pub cascade: bool,
}

impl Statement {
    pub(crate) fn execute(line: u32, sql: &str) -> Statement {
        Statement { line, sql: sql.to_owned(), action: Action::Execute, callback: None, removes: Vec::new() }
    }
}

/// Splits the output of `pg_restore` into statements. The text must not contain `COPY`. This function also accepts
/// statements that are forbidden in a migration.
pub fn split(path: &str, text: &str) -> Result<Vec<Statement>, Error> {
    let mut splitter = Splitter::new(path, Piece { text, line: 1 });
    let mut statements = Vec::new();
    while let Some(raw) = splitter.next_statement()? {
        statements.push(Statement {
            action: extension(raw.words()).map_or(Action::Execute, Action::CreateExtension),
            ..Statement::execute(raw.line, raw.sql)
        });
    }
    Ok(statements)
}

pub(crate) fn parse(path: &str, sections: &[Section<'_>], roles: &RoleMap) -> Result<Script, Error> {
    if let [section] = sections {
        return parse_section(path, section, roles);
    }
    // dbmate commits each of a file's sections separately.
    let (mut statements, mut role_notes) = (Vec::new(), Vec::new());
    for section in sections {
        let script = parse_section(path, section, roles)?;
        let line = script.statements.first().filter(|_| script.in_transaction).map(|first| first.line);
        statements.extend(line.map(|line| Statement::execute(line, "BEGIN")));
        statements.extend(script.statements);
        role_notes.extend(script.role_notes);
        statements.extend(line.map(|line| Statement::execute(line, "COMMIT")));
    }
    Ok(Script { statements, in_transaction: false, must_be_atomic: false, role_notes })
}

fn parse_section(path: &str, section: &Section<'_>, roles: &RoleMap) -> Result<Script, Error> {
    if let Some(line) = section.substitution {
        let what = "goose's ENVSUB would put an environment variable here";
        return Err(Error::at(
            path,
            line,
            what,
            "replace the variable with its value, and remove the ENVSUB annotations",
        ));
    }
    let mut problems = Problems::default();
    let mut transactions = Transactions::default();
    let mut statements = Vec::new();
    let mut standard_strings = true;
    let mut role_notes = Vec::new();
    let mut roles = roles.clone();
    roles.knows_supabase = section.skips_supabase_roles && !roles.is_empty();
    // The mapped roles, and those that an error has already named.
    let mut known_roles = roles.clone();
    for piece in &section.pieces {
        let dump = Dump::recognize(*piece);
        let mut splitter = Splitter::new(path, *piece);
        splitter.skips_connect = dump.as_ref().is_some_and(|dump| dump.creates_database);
        splitter.lexer.standard_strings = standard_strings;
        while let Some(raw) = problems.keep(splitter.next_statement()).flatten() {
            if section.skips_supabase_roles && roles.is_empty() && refusals::is_for_supabase_role(raw.words())
            {
                continue;
            }
            let may_fail = match dump.as_ref().map(|dump| dump.treatment(&raw, &known_roles)) {
                None | Some(Treatment::AsWritten) => false,
                Some(Treatment::MayFail) => true,
                Some(Treatment::Skip(note)) => {
                    role_notes.extend(note.map(|note| (raw.line, note)));
                    continue;
                }
                Some(Treatment::Replace(sql, note)) => {
                    role_notes.push((raw.line, note));
                    statements.push(Statement::execute(raw.line, &sql));
                    continue;
                }
            };
            // Skip the role mapping for INSERTs: a dump may have a million of them.
            let mapped = (!raw.words().starts(&["insert"]))
                .then(|| map_roles(&without_internal_options(raw.sql), &roles));
            if let Some(mapped) = &mapped {
                let unmapped = mapped.unknown.iter().cloned().map(RoleNote::Unmapped);
                role_notes.extend(mapped.notes.iter().cloned().chain(unmapped).map(|note| (raw.line, note)));
                if mapped.sql.is_empty() {
                    continue;
                }
                problems.keep(refusals::check(path, &raw, &mut known_roles));
            }
            problems.keep(transactions.observe(path, &raw, statements.is_empty()));
            let words = raw.words();
            let action = if refusals::is_copy_in(words) {
                let Some((rows, first_line)) = problems.keep(splitter.copy_rows(raw.line)) else {
                    break;
                };
                Action::CopyIn { data: rows.into(), first_line }
            } else if let Some(extension) = extension(words) {
                Action::CreateExtension(extension)
            } else if may_fail || is_optional(words) {
                Action::Optional
            } else {
                Action::Execute
            };
            standard_strings = sets_standard_strings(words).unwrap_or(standard_strings);
            splitter.lexer.standard_strings = standard_strings;
            statements.push(Statement {
                action,
                ..Statement::execute(raw.line, mapped.as_ref().map_or(raw.sql, |mapped| &mapped.sql))
            });
        }
    }
    problems.finish()?;
    removals::mark(&mut statements, section);
    let script = transactions.finish(path, statements, section.no_transaction)?;
    Ok(Script { role_notes, ..script })
}

/// Parses `CREATE EXTENSION`. A malformed statement gives `None`, so it is sent unchanged and PostgreSQL reports it.
fn extension(words: KeywordMatcher<'_>) -> Option<Extension> {
    let (name, rest) = words.after(&["create", "extension"])?.skip(&["if", "not", "exists"]).value()?;
    let mut extension = Extension { name, schema: None, version: None, cascade: false };
    let mut rest = rest.skip(&["with"]);
    while !rest.0.is_empty() {
        if let Some(after) = rest.after(&["cascade"]) {
            (extension.cascade, rest) = (true, after);
            continue;
        }
        let (value, after) = rest.after_any(&["schema", "version"])?.value()?;
        if rest.starts(&["schema"]) {
            extension.schema = Some(value);
        } else {
            extension.version = Some(value);
        }
        rest = after;
    }
    Some(extension)
}

fn is_optional(words: KeywordMatcher<'_>) -> bool {
    let schema = words.after(&["create", "schema"]).and_then(KeywordMatcher::value);
    words.setting("transaction_timeout").is_some()
        || words.starts(&["comment", "on", "extension"])
        || schema.is_some_and(|(name, rest)| name == "public" && rest.0.is_empty())
}

fn sets_standard_strings(words: KeywordMatcher<'_>) -> Option<bool> {
    const NAME: &str = "standard_conforming_strings";
    if words.after_any(&["reset", "discard"]).is_some_and(|rest| rest.after_any(&["all", NAME]).is_some()) {
        return Some(true);
    }
    let value = words.setting(NAME)?.value()?.0.to_ascii_lowercase();
    Some(!matches!(value.as_str(), "off" | "false" | "f" | "no" | "n" | "0"))
}

/// Cuts a file at Drizzle's breakpoint comments, which end a statement even without a semicolon.
pub(crate) fn between_breakpoints(text: &str) -> Vec<Piece<'_>> {
    const BREAKPOINT: &str = "--> statement-breakpoint";
    let (mut pieces, mut from, mut line) = (Vec::new(), 0, 1);
    let mut lexer = Lexer::new(text);
    while let Some(token) = lexer.next() {
        if token.class == Class::Comment && token.text.starts_with(BREAKPOINT) {
            let piece = &text[from..token.start];
            pieces.push(Piece { text: piece, line });
            line += newlines(piece.as_bytes());
            from = token.start + BREAKPOINT.len();
            lexer.position = from;
        }
    }
    pieces.push(Piece { text: &text[from..], line });
    pieces
}

/// The line of the piece's first token, ignoring comments.
pub(crate) fn first_statement_line(piece: Piece<'_>) -> Option<u32> {
    let token = Lexer::new(piece.text).find(|token| token.class != Class::Comment)?;
    Some(piece.line + newlines(&piece.text.as_bytes()[..token.start]))
}

/// Returns a function that tests whether an offset in `text` is inside a comment. Offsets must not decrease from one
/// call of that function to the next.
pub(crate) fn comment_test(text: &str) -> impl FnMut(usize) -> bool {
    let mut tokens = Lexer::new(text).peekable();
    move |offset| {
        while tokens.next_if(|token| token.end() <= offset).is_some() {}
        tokens.peek().is_some_and(|token| token.class == Class::Comment)
    }
}
