//! Gives a migration file the tenant's `standard_conforming_strings`.
//!
//! The migration role's session has the setting on, because Reeve's own statements need that, and has the tenant's value
//! in `reeve.standard_strings`. A file is split into statements once for all tenants, with the setting on.

use reeve_schema::lexer::Lexer;
use reeve_schema::{File, Statement};
use sqlx::Row;

use super::runner::{Runner, starts_with};
use crate::error::Error;

const NAME: &str = "standard_conforming_strings";
const USE_TENANTS_VALUE: &str = "SELECT pg_catalog.set_config('standard_conforming_strings', \
    coalesce(pg_catalog.current_setting('reeve.standard_strings', true), 'on'), false)";
const NONSTANDARD_ESCAPE: &str = "22P06";

impl Runner<'_> {
    /// Call this before a file's transaction begins. The value lasts until the next `RESET ALL`.
    pub(super) async fn use_tenants_strings(
        &mut self,
        file: &File,
        statements: &[Statement],
    ) -> Result<(), Error> {
        let value: String =
            sqlx::raw_sql(USE_TENANTS_VALUE).fetch_one(&mut *self.session).await?.try_get(0)?;
        if value == "on" {
            return Ok(());
        }
        let Some(statement) = misread(statements) else {
            return Ok(());
        };
        let path = statement.callback.as_ref().unwrap_or(&file.path);
        let why = format!(
            "{path}:{}: a backslash is ambiguous here, because the tenant has {NAME} off; write the string as E'...', or \
             put SET {NAME} = on or off before the statement",
            statement.line
        );
        Err(Error::permanent(NONSTANDARD_ESCAPE, why))
    }
}

/// The first statement that psql might read in another way than Reeve does, if the tenant has the setting off.
fn misread(statements: &[Statement]) -> Option<&Statement> {
    let (mut is_set, mut is_reset) = (false, false);
    for statement in statements {
        let names = |word: &str| Lexer::new(&statement.sql).any(|token| token.is(word));
        let is_reset_statement = starts_with(statement, "RESET") || starts_with(statement, "DISCARD");
        if starts_with(statement, "SET") && names(NAME) && !names("default") {
            (is_set, is_reset) = (true, false);
        } else if (is_reset_statement && names("all")) || (statement.is_setting() && names(NAME)) {
            // This turns the setting on in Reeve's session, and off in psql's.
            (is_set, is_reset) = (false, true);
        } else if !is_set && statement.sql.contains('\\') {
            let mut with_escapes = Lexer::new(&statement.sql);
            with_escapes.standard_strings = false;
            let mut tokens = Lexer::new(&statement.sql);
            let differs = tokens.any(|one| {
                let is_unaffected = one.text.starts_with(['e', 'E', '"', '-', '/']);
                (is_reset && !is_unaffected && one.text.contains('\\'))
                    || with_escapes
                        .next()
                        .is_none_or(|other| (other.class, other.text) != (one.class, one.text))
            });
            if differs {
                return Some(statement);
            }
        }
    }
    None
}
