//! Adapts the statements that pg_dump's flags add to a dump, so that the dump can run as a migration.

use std::ops::Range;

use memchr::memmem;

use super::RoleNote;
use super::cleanup::is_cleanup;
use super::keywords::KeywordMatcher;
use super::split::RawStatement;
use crate::file::newlines;
use crate::roles::{Role, RoleMap};
use crate::sections::Piece;

/// The first statement of every dump.
const PREAMBLE: &str = "SET statement_timeout = 0;";
/// The start of the comment that pg_dump writes above each object.
const ENTRY: &str = "\n-- Name: ";
/// The owner of the schema `public` since PostgreSQL 15.
const DATABASE_OWNER: &str = "pg_database_owner";

/// What pg_dump's comments show about a file.
pub(super) struct Dump {
    /// The lines between the preamble and the first object. `--clean` writes its statements there.
    clean_lines: Range<u32>,
    /// Whether the file is the dump of one database with `--create`.
    pub(super) creates_database: bool,
}

/// How a statement of a dump runs in a tenant's database.
pub(super) enum Treatment {
    AsWritten,
    MayFail,
    Skip(Option<RoleNote>),
    Replace(String, RoleNote),
}

impl Dump {
    /// Returns `None` unless the text has pg_dump's preamble, followed by pg_dump's comment on an object. The header
    /// comment is not required, because Rails removes it.
    pub(super) fn recognize(piece: Piece<'_>) -> Option<Dump> {
        let text = piece.text.as_bytes();
        let first_entry = memmem::find(text, ENTRY.as_bytes())?;
        let head = &text[..first_entry];
        let preamble = memmem::find(head, PREAMBLE.as_bytes())?;
        let line_at = |offset: usize| piece.line + newlines(&text[..offset]);
        // A file with several databases must stay refused, or all their objects would end up in one tenant.
        let is_cluster = memmem::find(head, b"database cluster dump").is_some();
        Some(Dump {
            clean_lines: line_at(preamble)..line_at(first_entry + 1),
            creates_database: !is_cluster && memmem::find_iter(text, b"; Type: DATABASE;").count() == 1,
        })
    }

    pub(super) fn treatment(&self, statement: &RawStatement<'_>, roles: &RoleMap) -> Treatment {
        let words = statement.words();
        if let Some(skip) = on_database(words).filter(|_| self.creates_database) {
            return skip;
        }
        if names_only_the_owner(words, roles) {
            return Treatment::Skip(None);
        }
        // A database that was created before PostgreSQL 15 lets every role create objects in `public`.
        if let Some([_, to, grantee]) = words.after(&["grant", "all", "on", "schema"]).map(|rest| rest.0)
            && to.is("to")
            && grantee.is("public")
            && let Some(rest) = statement.sql.strip_prefix("GRANT ALL")
        {
            return Treatment::Replace(format!("GRANT USAGE{rest}"), RoleNote::GrantsCreate);
        }
        // The statements of `--clean` are not skipped, because a later migration may be a dump that replaces objects.
        // In an empty database many of them fail, and psql ignores those errors too.
        let cleans = self.clean_lines.contains(&statement.line) && is_cleanup(words);
        if cleans || is_privilege_on_statistics(words) { Treatment::MayFail } else { Treatment::AsWritten }
    }
}

/// Recognizes the statements of `--create`.
fn on_database(words: KeywordMatcher<'_>) -> Option<Treatment> {
    let is_privilege = words.after_any(&["grant", "revoke"]).is_some() && words.has(&["on", "database"]);
    let note = if words.starts(&["create", "database"]) {
        Some(RoleNote::CreatesDatabase)
    } else if words.starts(&["alter", "database"]) {
        words.has(&["set"]).then_some(RoleNote::SetsDatabase)
    } else if is_privilege || (words.starts(&["alter", "role"]) && words.has(&["in", "database"])) {
        Some(RoleNote::Skipped)
    } else if words.starts(&["drop", "database"])
        || words.starts(&["comment", "on", "database"])
        // `--clean` writes this before it drops a template database.
        || words.starts(&["update", "pg_catalog", ".", "pg_database"])
    {
        None
    } else {
        return None;
    };
    Some(Treatment::Skip(note))
}

/// Whether the statement only makes the tenant's owner role the owner of objects. Migrations already run as that role.
fn names_only_the_owner(words: KeywordMatcher<'_>, roles: &RoleMap) -> bool {
    if let Some((name, _)) = words.after(&["set", "session", "authorization"]).and_then(KeywordMatcher::value)
    {
        return name == "default" || name == DATABASE_OWNER || roles.get(&name) == Some(Role::Owner);
    }
    let owner = words.after(&["alter", "schema"]).and_then(|rest| rest.find(&["owner", "to"])?.value());
    words.starts(&["reset", "session", "authorization"])
        || owner.is_some_and(|(name, _)| name == DATABASE_OWNER)
}

/// Whether the statement grants or revokes an object of `pg_stat_statements`, which a tenant usually does not get.
fn is_privilege_on_statistics(words: KeywordMatcher<'_>) -> bool {
    let name = words.after_any(&["grant", "revoke"]).and_then(|rest| rest.find(&["."])?.value());
    name.is_some_and(|(name, _)| name.starts_with(super::STATISTICS))
}
