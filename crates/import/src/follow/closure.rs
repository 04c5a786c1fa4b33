//! Records on the source which import closed it.
//!
//! The record is the last line of the database's comment, which can be read while the database is closed. It is
//! written in the transaction that closes the database, and removed in the one that reopens it.

use reeve_database::identifiers::{literal, quoted};

const PREFIX: &str = "Closed by reeve tenant import: ";
/// Stands for a `default_transaction_read_only` that the database did not set.
const UNSET: &str = "default";

/// The import that closed a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closure {
    pub operation: String,
    /// The id of the tenant that the import creates.
    pub tenant: String,
}

/// What closing a database changes, as it was before.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Before {
    pub(super) comment: String,
    /// The value of `default_transaction_read_only`.
    pub(super) read_only: Option<String>,
}

/// Splits a database's comment. Without a record, `read_only` is `None`.
pub(super) fn parse(comment: &str) -> (Option<Closure>, Before) {
    let (own, last) = comment.rsplit_once('\n').unwrap_or(("", comment));
    let words: Vec<&str> = last.strip_prefix(PREFIX).unwrap_or_default().split(' ').collect();
    let &[operation, tenant, read_only] = words.as_slice() else {
        return (None, Before { comment: comment.to_owned(), read_only: None });
    };
    let closure = Closure { operation: operation.to_owned(), tenant: tenant.to_owned() };
    let read_only = (read_only != UNSET).then(|| read_only.to_owned());
    (Some(closure), Before { comment: own.to_owned(), read_only })
}

impl Before {
    /// The statements that close the database. They also make it read-only by default, which guards against writes if
    /// the user later allows connections only to read the data.
    pub(super) fn closing(&self, database: &str, closure: &Closure) -> String {
        let (name, comment) = (quoted(database), literal(&self.comment_with(closure)));
        format!(
            "ALTER DATABASE {name} ALLOW_CONNECTIONS false; \
             ALTER DATABASE {name} SET default_transaction_read_only = on; COMMENT ON DATABASE {name} IS {comment}"
        )
    }

    /// The statements that undo [`Before::closing`].
    pub(super) fn reopening(&self, database: &str) -> String {
        // An empty comment removes the comment.
        let (name, comment) = (quoted(database), literal(&self.comment));
        format!("{} COMMENT ON DATABASE {name} IS {comment};", opening(database, self.read_only.as_deref()))
    }

    fn comment_with(&self, Closure { operation, tenant }: &Closure) -> String {
        let (own, read_only) = (&self.comment, self.read_only.as_deref().unwrap_or(UNSET));
        let separator = if own.is_empty() { "" } else { "\n" };
        format!("{own}{separator}{PREFIX}{operation} {tenant} {read_only}")
    }
}

/// The statements that reopen a database, and leave its comment alone.
pub(super) fn opening(database: &str, read_only: Option<&str>) -> String {
    let name = quoted(database);
    let setting = match read_only {
        Some(value) => format!("SET default_transaction_read_only = {}", literal(value)),
        None => "RESET default_transaction_read_only".to_owned(),
    };
    format!("ALTER DATABASE {name} ALLOW_CONNECTIONS true; ALTER DATABASE {name} {setting};")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_names_the_import_and_keeps_what_the_database_had() {
        let closure = Closure { operation: "op_1".to_owned(), tenant: "t_1".to_owned() };
        for (comment, read_only) in [("", None), ("a b c", Some("off")), ("two\nlines\n", None)] {
            assert_eq!(parse(comment), (None, Before { comment: comment.to_owned(), read_only: None }));
            let before = Before { comment: comment.to_owned(), read_only: read_only.map(str::to_owned) };
            let written = before.comment_with(&closure);
            assert_eq!(parse(&written), (Some(closure.clone()), before));
        }
    }
}
