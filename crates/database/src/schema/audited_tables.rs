//! Marks the tables whose reads and writes pgaudit records.
//!
//! pgaudit logs an access to a table if the role named in `pgaudit.role` has the privilege for that access. So a table
//! is marked by granting privileges to that role. The role cannot log in and has no members, so the grants give no real
//! access. The grants are replicated and backed up with the table.

use reeve_schema::Setup;
use sqlx::{PgConnection, Row};

use crate::error::Error;
use crate::identifiers::{literal, tenants_own};
use crate::roles::create_if_missing;
use crate::server::Server;

pub const AUDIT_ROLE: &str = "ctl_audit";
const UNSEEN: &str = include_str!("audited_tables_unseen.sql");
/// The table of applied migrations. The comment on this table stores the last applied list of audited tables, as JSON.
const LEDGER: &str = "_reeve.schema_migrations";
const NAMED_MAX: usize = 10;
const MATCHED: &str = include_str!("audited_tables.sql");

/// Creates the audit role. Call this only when the role is needed, because the isolation check of release 0.2 reports
/// the role as unknown.
///
/// The role's name is the same in every cluster, because backups contain it. Clusters on a shared server therefore
/// share the role, and none of them changes or drops it.
pub(crate) async fn create_role(server: &Server) -> Result<(), Error> {
    server.in_one_transaction("postgres", &[create_if_missing(AUDIT_ROLE, "NOLOGIN")]).await
}

/// Creates the audit role if the channel lists any audited tables. Call it before [`mark_statement`] runs.
pub async fn prepare(server: &Server, setup: &Setup) -> Result<(), Error> {
    match patterns(setup).is_empty() {
        true => Ok(()),
        false => create_role(server).await,
    }
}

/// SQL that marks the channel's audited tables. Run it in a transaction whose `search_path` is `pg_catalog`.
pub(super) fn mark_statement(setup: &Setup) -> Option<String> {
    let lacking = format!(
        "SELECT DISTINCT id FROM ({}) AS m WHERE (SELECT count(DISTINCT privilege_type) FROM pg_class, aclexplode(relacl) \
         WHERE oid = id AND grantee = '{AUDIT_ROLE}'::regrole) < 4",
        matched(setup)
    );
    let grant = for_each(&lacking, &format!("GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO {AUDIT_ROLE}"));
    (!patterns(setup).is_empty()).then_some(grant)
}

/// Marks and unmarks tables according to the channel's list of table name patterns. Returns warnings about accesses
/// that are not audited.
///
/// A table that a migration has renamed or detached keeps its mark. Marks are removed only after a pattern was removed
/// from the list.
///
/// The list describes the channel's newest version, so it may not fit an older schema. If `is_newest` is true, a
/// pattern that matches no table is an error. If `is_newest` is false, such a pattern is accepted, and no mark is
/// removed.
pub async fn settle(
    server: &Server,
    session: &mut PgConnection,
    setup: &Setup,
    is_newest: bool,
) -> Result<Vec<String>, Error> {
    if setup.audited_tables.is_none() {
        return Ok(Vec::new());
    }
    if let Some(mark) = mark_statement(setup) {
        run(session, &mark).await?;
    }
    if is_newest {
        let unmatched =
            format!("SELECT unnest({}) EXCEPT SELECT pattern FROM ({}) AS m", array(setup), matched(setup));
        let unmatched = match patterns(setup).is_empty() {
            true => Vec::new(),
            false => run(session, &unmatched).await?,
        };
        if !unmatched.is_empty() {
            let why = format!(
                "no table matches {} in the channel's list of audited tables; push with --audit-tables and the \
                 current names",
                unmatched.join(", ")
            );
            return Err(Error::permanent("UNUSABLE", why));
        }
        run(session, &unmark_statements(setup)).await?;
    }
    match patterns(setup).is_empty() {
        true => Ok(Vec::new()),
        false => warnings(server, session).await,
    }
}

/// SQL that removes the marks that are no longer wanted, and records the list.
fn unmark_statements(setup: &Setup) -> String {
    let is_empty = patterns(setup).is_empty();
    let list = literal(&serde_json::json!({"version": 1, "audited_tables": patterns(setup)}).to_string());
    let applied = format!("substring(obj_description(to_regclass('{LEDGER}'), 'pg_class') FROM '^[{{].*')");
    let surplus = format!(
        "SELECT objid FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND refobjid = to_regrole('{AUDIT_ROLE}') \
         AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND classid = 'pg_class'::regclass \
         AND coalesce(NOT {list}::jsonb @> {applied}::jsonb, {is_empty}) EXCEPT SELECT id FROM ({}) AS m",
        matched(setup)
    );
    let note = format!(
        "BEGIN IF coalesce({applied} <> {list}, NOT {is_empty}) THEN COMMENT ON TABLE {LEDGER} IS {list}; END IF; END"
    );
    format!("{}; DO {}", for_each(&surplus, &format!("REVOKE ALL ON %s FROM {AUDIT_ROLE}")), literal(&note))
}

async fn warnings(server: &Server, session: &mut PgConnection) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    let is_loaded =
        sqlx::query_scalar::<_, bool>("SELECT current_setting('shared_preload_libraries') ~ 'pgaudit'");
    if server.is_external() {
        warnings.push(format!(
            "Reeve records no read or write of audited tables on an external server; the provider's log records \
             them if the server runs pgaudit with pgaudit.role = '{AUDIT_ROLE}'"
        ));
    } else if !is_loaded.fetch_one(server).await? {
        warnings.push(
            "no read or write is audited, because this server runs without pgaudit; install pgaudit"
                .to_owned(),
        );
    }
    let unseen = run(session, UNSEEN).await?;
    if !unseen.is_empty() {
        warnings.push(format!(
            "pgaudit does not record what SECURITY DEFINER functions and foreign keys do to audited tables. {} of \
             these may access such tables: {}",
            unseen.len(),
            unseen[..unseen.len().min(NAMED_MAX)].join(", ")
        ));
    }
    Ok(warnings)
}

/// Runs SQL in one transaction, and returns the first column of its rows.
async fn run(session: &mut PgConnection, sql: &str) -> Result<Vec<String>, Error> {
    let script = tenants_own(format!("SET LOCAL search_path = pg_catalog, pg_temp; {sql}"));
    let rows = sqlx::raw_sql(script).fetch_all(session).await;
    let rows = rows.map_err(|error| Error::from(error).of("marking the audited tables"))?;
    Ok(rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}

fn patterns(setup: &Setup) -> &[String] {
    setup.audited_tables.as_deref().unwrap_or_default()
}

fn array(setup: &Setup) -> String {
    let patterns: Vec<String> = patterns(setup).iter().map(|pattern| literal(pattern)).collect();
    format!("ARRAY[{}]::text[]", patterns.join(", "))
}

fn matched(setup: &Setup) -> String {
    MATCHED.replace("$patterns)", &format!("{})", array(setup)))
}

/// Runs `command` for each table whose OID the query returns.
fn for_each(query: &str, command: &str) -> String {
    let block = format!(
        "DECLARE one oid; BEGIN FOR one IN {query} LOOP EXECUTE format('{command}', one::regclass); END LOOP; END"
    );
    format!("DO {}", literal(&block))
}
