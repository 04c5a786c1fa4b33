//! Turns PostgreSQL's error for a migration into a message with file and line, without row data.
//!
//! The message is stored in the registry and shown to operators, who may not be allowed to see a tenant's rows.

use reeve_schema::{Action, File, Statement};
use sqlx::postgres::{PgDatabaseError, PgErrorPosition};

use crate::postgres::Error;

const WITHHELD: &str = "[value withheld]";
/// Connections, resources and shutdowns: the file is not at fault, and the general message says what to do.
const SERVER_CLASSES: [&str; 3] = ["08", "53", "57"];
/// In a migration it is the file's own transaction that uses the object, so a retry would fail the same way.
const IN_USE: &str = "55006";
/// Classes whose DETAIL and HINT name objects and never rows.
const OBJECT_CLASSES: [&str; 6] = ["0A", "25", "2B", "3F", "42", "55"];

/// Describes the failure of a statement, or of the file's commit.
pub(super) fn describe(error: sqlx::Error, file: &File, statement: Option<&Statement>) -> Error {
    let refusal = error.as_database_error();
    let refusal = refusal.and_then(|refusal| refusal.try_downcast_ref::<PgDatabaseError>());
    let location = match statement {
        Some(statement) => {
            let path = statement.callback.as_ref().unwrap_or(&file.path);
            format!("{path}:{}", line(statement, refusal))
        }
        None => file.path.clone(),
    };
    let message = refusal
        .filter(|refusal| !is_in(refusal.code(), &SERVER_CLASSES))
        .map(|refusal| message(refusal, file));
    let general = Error::from(error);
    let described = match message {
        Some(message) if general.is_permanent() || general.code() == IN_USE => {
            Error::permanent(general.code(), message)
        }
        Some(message) => Error::retry(general.code(), message),
        None => general,
    };
    described.of(location)
}

fn line(statement: &Statement, refusal: Option<&PgDatabaseError>) -> usize {
    if let Action::CopyIn { first_line, .. } = &statement.action
        && let Some(row) = refusal.and_then(|refusal| copy_row(refusal.r#where()?))
    {
        return *first_line as usize + row.saturating_sub(1);
    }
    let characters_before = match refusal.and_then(PgDatabaseError::position) {
        Some(PgErrorPosition::Original(position)) => position.saturating_sub(1),
        _ => 0,
    };
    let before = statement.sql.chars().take(characters_before);
    statement.line as usize + before.filter(|c| *c == '\n').count()
}

/// The number in a CONTEXT such as `COPY ward, line 2, column id: "x"`.
fn copy_row(context: &str) -> Option<usize> {
    let copy = context.lines().find(|line| line.starts_with("COPY "))?;
    let (_, rest) = copy.split_once(", line ")?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

fn message(refusal: &PgDatabaseError, file: &File) -> String {
    let code = refusal.code();
    let is_raised = matches!(refusal.routine(), Some("exec_stmt_raise" | "exec_stmt_assert"));
    let mut message = match is_raised {
        true if super::row_security::would_hide_rows(refusal) => {
            "the block turns forced row-level security on and then writes rows".to_owned()
        }
        true => constant_part(refusal.message(), &String::from_utf8_lossy(&file.bytes)),
        false => without_values(code, refusal.message()),
    };
    message.push_str(&format!(" (SQLSTATE {code})"));
    if super::row_security::would_hide_rows(refusal) {
        message.push_str(
            "; the statement would miss rows. To reach all rows, put it between ALTER TABLE ... NO FORCE and FORCE ROW LEVEL \
             SECURITY. If it is meant to see only what the policies allow, put SET row_security = on before it",
        );
    } else if !is_raised && is_in(code, &OBJECT_CLASSES) {
        for (label, text) in [("DETAIL", refusal.detail()), ("HINT", refusal.hint())] {
            message.extend(text.map(|text| format!(" {label}: {text}")));
        }
    }
    message.replace(char::is_control, " ")
}

/// PostgreSQL quotes the offending value in data exceptions, and the offending token in syntax errors.
fn without_values(code: &str, message: &str) -> String {
    if code == "42601"
        && let Some((start, token)) = message.split_once(" at or near ")
        && token.contains('\'')
    {
        return format!("{start} at or near {WITHHELD}");
    }
    if !code.starts_with("22") || message.starts_with("missing data for column") {
        return message.to_owned();
    }
    let quoted = message.find('"').zip(message.rfind('"'));
    // In `invalid input value for enum "Shift": "x"` the first quotes hold a type's name.
    let colon = message.find(": ");
    let colon = colon.filter(|at| message.starts_with("invalid input") || !message[..*at].contains('"'));
    match (colon, quoted) {
        (Some(at), _) => format!("{}: {WITHHELD}", &message[..at]),
        (None, Some((first, last))) => format!("{}{WITHHELD}{}", &message[..first], &message[last + 1..]),
        (None, None) => message.to_owned(),
    }
}

/// The words at the start of a `RAISE` message that a string in the file starts with; the rest may come from rows.
fn constant_part(message: &str, source: &str) -> String {
    let is_constant = |text: &str| source.contains(&format!("'{}", text.replace('\'', "''")));
    if is_constant(message) {
        return message.to_owned();
    }
    let word_ends = message.match_indices(' ').map(|(at, _)| at + 1).take(64);
    let end = word_ends.take_while(|end| is_constant(&message[..*end])).last();
    format!("{}{WITHHELD}", &message[..end.unwrap_or(0)])
}

fn is_in(code: &str, classes: &[&str]) -> bool {
    classes.iter().any(|class| code.starts_with(class))
}
