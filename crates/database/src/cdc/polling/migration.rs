//! Removes tables from the publication before a migration. A table is removed if leaving it published could make the
//! migration or the application's writes fail.
//!
//! PostgreSQL refuses updates and deletes in a published table without a replica identity, and refuses to make a
//! published table unlogged. The tables at risk are guessed from the keywords in the migration's script. If a table is
//! removed unnecessarily, the only cost is that the streams resend it.

use reeve_domain::TenantId;
use reeve_schema::Script;
use sqlx::PgConnection;

use super::{begin, execute, is_used, unpublish};
use crate::cdc::objects;
use crate::error::Error;
use crate::identifiers::ours;
use crate::server::Server;
use crate::server::adopted::with_this_tenant;

/// How long to wait for a table's lock when removing the table from the publication. A long wait is harmless, because
/// the migration needs a stronger lock on the same table anyway.
const LOCK_TIMEOUT: &str = "20s";

/// Whether the migration role is enabled or still has a session. Sessions are checked too, because a session stays
/// open after the role's password has expired.
const IS_RUNNING: &str = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = (SELECT {this_tenant} || '_mig') \
    AND (rolcanlogin AND rolvaliduntil > now() OR oid IN (SELECT usesysid FROM pg_stat_activity)))";
/// Selects the fields of [`Published`] for each published table.
const PUBLISHED: &str = "SELECT c.oid::regclass::text, c.relname::text, \
        ARRAY(SELECT relname::text FROM pg_class WHERE oid = ANY (parents)), \
        ARRAY(SELECT conname::text FROM pg_constraint WHERE contype IN ('p', 'u') \
            AND (conindid = i.indexrelid OR c.relispartition AND conrelid = ANY (parents))), \
        coalesce(k.names, '{}'), coalesce(k.is_custom, false), c.relreplident = 'f' \
    FROM pg_publication p JOIN pg_publication_rel m ON m.prpubid = p.oid JOIN pg_class c ON c.oid = m.prrelid \
        LEFT JOIN pg_index i ON i.indrelid = c.oid \
            AND CASE c.relreplident WHEN 'i' THEN i.indisreplident WHEN 'd' THEN i.indisprimary END, \
        LATERAL (WITH RECURSIVE up (id) AS (SELECT inhparent FROM pg_inherits WHERE inhrelid = c.oid \
            UNION SELECT inhparent FROM up JOIN pg_inherits ON inhrelid = id) SELECT array_agg(id) FROM up) AS a (parents), \
        LATERAL (SELECT array_agg(attname::text), bool_or(atttypid >= 16384 OR attcollation >= 16384) FROM pg_attribute \
            WHERE attrelid = c.oid AND attnum = ANY (i.indkey)) AS k (names, is_custom) \
    WHERE p.pubname = 'reeve_cdc_tables'";
/// The tenant's functions that alter tables, which a script could call.
const FUNCTIONS: &str =
    r"SELECT proname::text, prosrc FROM pg_proc WHERE oid >= 16384 AND prosrc ~* 'alter\s+table'";

type Row = (String, String, Vec<String>, Vec<String>, Vec<String>, bool, bool);

/// A published table.
struct Published {
    /// The quoted name, including the schema, for use in SQL.
    quoted: String,
    name: String,
    parents: Vec<String>,
    /// The constraints on which the table's replica identity depends.
    constraints: Vec<String>,
    /// The columns of the replica identity's index.
    key: Vec<String>,
    /// Whether a column in `key` has a type or a collation that can be dropped.
    has_custom_key: bool,
    /// Whether the table has `REPLICA IDENTITY FULL`.
    is_full: bool,
}

/// Removes a table from the publication if `script` puts that table at risk. If `script` is `None`, the migration's
/// statements are unknown, so all tables are removed.
///
/// Call it after the tenant's migration role is enabled and before the script runs. Once that role is disabled, the
/// streams publish the tables again and resend them.
pub async fn prepare(server: &Server, tenant: &TenantId, script: Option<&Script>) -> Result<(), Error> {
    if !is_used(server) || !objects::installed(server).await?.contains(tenant) {
        return Ok(());
    }
    let mut session = server.control(&server.database(tenant)).await?;
    // This takes the polling lock, so it waits for any stream that is adding a table to the publication.
    begin(&mut session).await?;
    let rows: Vec<Row> = sqlx::query_as(PUBLISHED).fetch_all(&mut session).await?;
    let functions: Vec<(String, String)> = sqlx::query_as(FUNCTIONS).fetch_all(&mut session).await?;
    execute(&mut session, "COMMIT".to_owned()).await?;

    let statements = script.map(|script| {
        let texts = script.statements.iter().map(|statement| statement.sql.as_str());
        relevant(texts, &functions)
    });
    for table in rows.into_iter().map(Published::from) {
        let is_at_risk = |all: &Vec<Words>| all.iter().any(|statement| table.is_at_risk_from(statement));
        if statements.as_ref().is_none_or(is_at_risk) {
            let removed = unpublish(&mut session, &table.quoted, LOCK_TIMEOUT).await;
            removed.map_err(|error| {
                error.of(format!("cannot take {} out of its change streams", table.quoted))
            })?;
        }
    }
    Ok(())
}

/// Whether the migration role of the session's database is in use.
pub(super) async fn is_running(session: &mut PgConnection) -> Result<bool, Error> {
    Ok(sqlx::query_scalar(ours(with_this_tenant(IS_RUNNING))).fetch_one(session).await?)
}

/// Returns the statements that alter or drop something. If a statement mentions one of `functions`, the result also
/// includes that function's body.
fn relevant<'a>(statements: impl Iterator<Item = &'a str>, functions: &[(String, String)]) -> Vec<Words> {
    let mut found = Vec::new();
    for statement in statements.map(Words::of) {
        let called = functions.iter().filter(|(name, _)| statement.has(name));
        found.extend(called.map(|(_, body)| Words::of(body)));
        if statement.has("alter") || statement.has("drop") {
            found.push(statement);
        }
    }
    found
}

impl From<Row> for Published {
    fn from((quoted, name, parents, constraints, key, has_custom_key, is_full): Row) -> Published {
        Published { quoted, name, parents, constraints, key, has_custom_key, is_full }
    }
}

impl Published {
    fn is_at_risk_from(&self, statement: &Words) -> bool {
        let any = |phrases: &[&str]| phrases.iter().any(|phrase| statement.has(phrase));
        let changes_kind = any(&["set unlogged", "replica identity", "set expression"])
            // PostgreSQL 18 refuses updates in a published table with REPLICA IDENTITY FULL and a generated column.
            || self.is_full && any(&["generated"]);
        let drops = |name: &String| statement.has(&format!("drop {name}"));
        let drops_key = self.key.iter().any(drops);
        let is_named = statement.has(&self.name);

        // These clauses give the table a new parent. A later statement could then alter the table through that
        // parent, without naming the table.
        let gets_another_name = is_named && any(&["attach partition", "inherit"]);
        let is_altered = (is_named || self.parents.iter().any(|name| statement.has(name)))
            && (changes_kind || drops_key || any(&["rename"]));
        let loses_constraint =
            any(&["drop", "rename"]) && self.constraints.iter().any(|name| statement.has(name));
        let loses_type = self.has_custom_key
            && any(&["cascade"])
            && any(&["drop type", "drop domain", "drop collation", "drop extension", "drop schema"]);
        let may_be_named_at_run_time = statement.is_dynamic
            && (changes_kind || drops_key || any(&["drop constraint", "drop i", "drop s"]));
        gets_another_name || is_altered || loses_constraint || loses_type || may_be_named_at_run_time
    }
}

/// SQL text that is normalised for searching. Each word is in lower case and surrounded by spaces. The words `COLUMN`,
/// `IF` and `EXISTS` are removed.
struct Words {
    text: String,
    /// Whether the SQL uses PL/pgSQL's `EXECUTE`. Such SQL may have format strings like `DROP COLUMN %I` or `DROP
    /// COLUMN %s`, which appear in `text` as `drop i` and `drop s`.
    is_dynamic: bool,
}

impl Words {
    fn of(sql: &str) -> Words {
        let sql = sql.to_lowercase();
        let words = sql.split(|c: char| !c.is_alphanumeric() && c != '_');
        let words: Vec<&str> = words.filter(|word| !["", "column", "if", "exists"].contains(word)).collect();
        let is_dynamic =
            |pair: &[&str]| pair[0] == "execute" && !["function", "procedure", "on"].contains(&pair[1]);
        Words {
            text: words.iter().fold(" ".to_owned(), |text, word| text + word + " "),
            is_dynamic: words.windows(2).any(is_dynamic),
        }
    }

    fn has(&self, phrase: &str) -> bool {
        self.text.contains(&Words::of(phrase).text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_statement_that_can_remove_the_replica_identity_puts_a_table_at_risk() {
        let table = Published {
            quoted: String::new(),
            name: "Visit 1".into(),
            parents: vec!["visit".into()],
            constraints: vec!["visit_pkey".into()],
            key: vec!["id".into()],
            has_custom_key: true,
            is_full: false,
        };
        let functions = [("unlog".to_owned(), "ALTER TABLE visit SET UNLOGGED".to_owned())];
        for (sql, expected) in [
            ("ALTER TABLE public.\"Visit 1\" SET\n UNLOGGED", true),
            ("alter table visit drop constraint if exists visit_pkey", true),
            ("ALTER TABLE visit DROP COLUMN IF EXISTS \"id\"", true),
            ("ALTER TABLE visit REPLICA IDENTITY NOTHING", true),
            ("ALTER TABLE visit RENAME TO stay", true),
            ("ALTER INDEX visit_pkey RENAME TO other", true),
            ("DROP DOMAIN code CASCADE", true),
            ("DO $$ BEGIN EXECUTE format('ALTER TABLE %I DROP CONSTRAINT %I', t, c); END $$", true),
            ("DO $$ BEGIN EXECUTE format('ALTER TABLE %I DROP COLUMN %I', t, c); END $$", true),
            ("SELECT unlog()", true),
            ("ALTER TABLE visit ADD COLUMN note text", false),
            ("ALTER TABLE visit DROP COLUMN patient_id", false),
            ("ALTER TABLE note DROP CONSTRAINT fk, ADD FOREIGN KEY (v) REFERENCES visit (id)", false),
            ("ALTER TABLE visit_note SET UNLOGGED", false),
            ("ALTER TABLE visit ATTACH PARTITION visit_2 DEFAULT", false),
            ("CREATE UNLOGGED TABLE copy AS TABLE visit", false),
        ] {
            let statements = relevant([sql].into_iter(), &functions);
            let is_at_risk = statements.iter().any(|it| table.is_at_risk_from(it));
            assert_eq!(is_at_risk, expected, "{sql}");
        }
    }
}
