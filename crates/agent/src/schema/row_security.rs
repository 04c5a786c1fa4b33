//! Lets a migration's statement see every row of a table on which row-level security is forced.
//!
//! Migrations run with `row_security = off`, so a statement fails where a policy would hide rows from it. It is then
//! repeated as the migration login, which has `BYPASSRLS` while a step runs. The owner never has that attribute: the
//! application's views and `SECURITY DEFINER` functions would bypass their policies too.

use reeve_schema::Statement;
use sqlx::Row;
use sqlx::postgres::PgDatabaseError;

use super::runner::Runner;
use super::{ledger, privileges};
use crate::postgres::identifiers::{Ident, RoleSuffix, tenants_own};
use crate::postgres::sqlstate_of;

/// Statements that can run procedural code.
const CALLS: [&str; 3] = ["do", "call", "select"];
const OTHER_READERS: [&str; 10] = [
    "insert", "update", "delete", "merge", "with", "copy", "execute", "create", "alter", "refresh",
];
const NO_TRANSACTION: &str = "25P01";
const IS_FORCED: &str =
    "SELECT EXISTS (SELECT FROM pg_catalog.pg_class WHERE oid >= 16384 AND relforcerowsecurity)";
/// See [`Facts`]. Each text is searched together with the bodies of the functions that it names.
const FACTS: &str = r"
    WITH texts AS (
        SELECT is_own, lower(concat(sql, ' ', (SELECT string_agg(concat(prosrc, ' set ' || array_to_string(proconfig, ' set ')), ' ')
            FROM pg_proc WHERE oid >= 16384 AND pg_has_role(proowner, 'USAGE') AND strpos(lower(sql), lower(proname)) > 0))) AS sql
        FROM (VALUES $texts) AS given (is_own, sql))
    SELECT current_user ~ '_ddl$',
        EXISTS (SELECT FROM texts WHERE sql ~ E'set_config\\s*\\(\\s*(?!''search_path)|\\mset\\s+((local|session)\\s+)?\\W?\\w+\\W?\\.'),
        (SELECT min(oid::regclass::text) FROM pg_class WHERE relforcerowsecurity AND relrowsecurity
            AND current_setting('row_security') = 'off' AND strpos(sql, lower(relname)) > 0),
        sql ~ E'when\\s+(others|insufficient_privilege)'
    FROM texts WHERE is_own";

/// What a runner has learned about its database and its current file.
#[derive(Default)]
pub(super) struct RowSecurity {
    /// Whether some table may force row-level security. `None`: not looked up yet.
    is_forced: Option<bool>,
    /// The file's statements so far that may have changed a setting. `None` in a new database, which has no customer's rows.
    pub(super) earlier: Option<String>,
}

struct Facts {
    /// False if the file has switched roles, or sets a value that a policy may read. It may then count on the policy to
    /// choose its rows, and would change too many without it.
    may_bypass: bool,
    /// A table with forced row security that the statement names.
    table: Option<String>,
    catches_errors: bool,
}

pub(super) fn would_hide_rows(error: &PgDatabaseError) -> bool {
    error.routine() == Some("check_enable_rls")
}

impl Runner<'_> {
    /// Runs one statement of a file.
    pub(super) async fn send(&mut self, statement: &Statement) -> sqlx::Result<()> {
        let is_call = statement.has_verb(&CALLS);
        if let Some(earlier) = &mut self.row_security.earlier
            && (is_call || statement.is_setting())
        {
            earlier.extend([statement.sql.as_str(), "\n"]);
        }
        if !(is_call || statement.has_verb(&OTHER_READERS)) || !self.may_meet_policy(statement).await? {
            return self.send_as_written(statement).await;
        }
        let in_transaction = match self.execute("SAVEPOINT reeve_rows".to_owned()).await {
            Err(error) if sqlstate_of(&error).as_deref() == Some(NO_TRANSACTION) => false,
            result => result.map(|()| true)?,
        };
        self.send_and_repeat(statement, in_transaction).await?;
        match in_transaction {
            true => self.execute("RELEASE reeve_rows".to_owned()).await,
            false => Ok(()),
        }
    }

    async fn send_and_repeat(&mut self, statement: &Statement, in_transaction: bool) -> sqlx::Result<()> {
        let may_commit = !in_transaction && statement.has_verb(&["do", "call"]);
        if statement.has_verb(&CALLS) {
            let facts = self.facts(statement).await?;
            // Here the error would come too late, or never.
            match facts.table.filter(|_| may_commit || facts.catches_errors) {
                Some(_) if facts.may_bypass => return self.send_bypassing(statement).await,
                // This raises PostgreSQL's own error about the table.
                Some(table) => self.execute(format!("SELECT FROM {table} LIMIT 0")).await?,
                None => {}
            }
        }
        let Err(error) = self.send_as_written(statement).await else {
            return Ok(());
        };
        if may_commit
            || !error
                .as_database_error()
                .and_then(|error| error.try_downcast_ref())
                .is_some_and(would_hide_rows)
        {
            return Err(error);
        }
        if in_transaction {
            self.execute("ROLLBACK TO reeve_rows".to_owned()).await?;
        }
        if statement.stores_query() {
            self.send_between(
                "SET row_security = on".to_owned(),
                statement,
                "SET row_security = off".to_owned(),
            )
            .await
        } else if self.facts(statement).await?.may_bypass {
            self.send_bypassing(statement).await
        } else {
            Err(error)
        }
    }

    /// What the statement creates ends up as if the owner had created it.
    async fn send_bypassing(&mut self, statement: &Statement) -> sqlx::Result<()> {
        let owner = Ident::role(&self.tenant, RoleSuffix::Ddl);
        let before = format!("SET ROLE NONE; {}", privileges::copy_defaults(&owner));
        let after = format!(
            "SET ROLE NONE; {}; REASSIGN OWNED BY CURRENT_USER TO {1}; SET ROLE {1}",
            privileges::clear_defaults(),
            owner.quoted()
        );
        self.send_between(before, statement, after).await
    }

    async fn send_between(
        &mut self,
        before: String,
        statement: &Statement,
        after: String,
    ) -> sqlx::Result<()> {
        self.execute(before).await?;
        let sent = self.send_as_written(statement).await;
        // In a failed transaction this fails too, and the rollback undoes `before`.
        sent.and(self.execute(after).await)
    }

    async fn may_meet_policy(&mut self, statement: &Statement) -> sqlx::Result<bool> {
        let is_forced = match self.row_security.is_forced {
            Some(known) => known,
            None => sqlx::raw_sql(IS_FORCED)
                .fetch_one(&mut *self.session)
                .await?
                .try_get(0)?,
        };
        let forces = || {
            statement
                .sql
                .split_ascii_whitespace()
                .any(|word| word.eq_ignore_ascii_case("force"))
        };
        Ok(*self.row_security.is_forced.insert(is_forced || forces()))
    }

    async fn facts(&mut self, statement: &Statement) -> sqlx::Result<Facts> {
        let earlier = self.row_security.earlier.as_deref();
        let texts = format!(
            "(true, {}), (false, {})",
            ledger::text(&statement.sql),
            ledger::text(earlier.unwrap_or_default())
        );
        let row = sqlx::raw_sql(tenants_own(FACTS.replace("$texts", &texts)))
            .fetch_one(&mut *self.session)
            .await?;
        // Checking a constraint against more rows harms none.
        let relies_on_policy = earlier.is_some() && row.try_get(1)? && !statement.has_verb(&["alter"]);
        Ok(Facts {
            may_bypass: row.try_get(0)? && !relies_on_policy,
            table: row.try_get(2)?,
            catches_errors: row.try_get(3)?,
        })
    }
}
