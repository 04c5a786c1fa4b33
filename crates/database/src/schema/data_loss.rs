//! Checks whether the tables and columns that a migration removes hold values.

use std::collections::BTreeMap;

use reeve_domain::TenantId;
use reeve_domain::consequence::some_names;
use reeve_domain::schema::migration::data_loss::DATA_LOSS;
use reeve_schema::{Container, File, Removal, Statement};
use sqlx::postgres::PgRow;
use sqlx::{Connection, PgConnection, Row};

use super::runner::Runner;
use super::{failure, ledger};
use crate::error::{Error, sqlstate_of};
use crate::identifiers::{Ident, RoleSuffix, quoted, tenants_own};
use crate::roles::{self, DUMP_ROLE};
use crate::server::{Server, connect};

/// A check ends after it has found values in this many tables and columns.
const FOUND_MAX: usize = 5;
/// The SQLSTATE class of missing privileges and invalid names.
const ACCESS_ERRORS: &str = "42";

/// Lists the tables and columns among the objects in `doomed`. Generated columns, temporary tables and an extension's
/// own tables are left out.
const TARGETS: &str = "SELECT DISTINCT format('%I.%I', n.nspname, c.relname), quote_ident(a.attname), \
        c.relrowsecurity AND c.relforcerowsecurity \
    FROM doomed d JOIN pg_class c ON (c.tableoid, c.oid) = (d.catalog, d.id) \
        JOIN pg_namespace n ON n.oid = c.relnamespace \
        LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = d.part \
    WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND coalesce(a.attgenerated, '') = '' \
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e')) \
    ORDER BY 1, 2";
/// Continues `doomed` as `DROP ... CASCADE` does.
const DEPENDENTS: &str = " UNION SELECT classid, objid, objsubid FROM doomed \
    JOIN pg_depend ON (refclassid, refobjid) = (catalog, id) AND part IN (0, refobjsubid)";
/// Continues `doomed` as `TRUNCATE ... CASCADE` does.
const REFERRING: &str =
    " UNION SELECT catalog, conrelid, 0 FROM doomed JOIN pg_constraint ON confrelid = id AND contype = 'f'";
/// The statement that would drop each of the tenant's tables and columns. A table has the column number 0.
const INVENTORY: &str = "SELECT c.oid::int8, number::int4, sql \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, LATERAL ( \
        SELECT 0, format('DROP TABLE %I.%I', nspname, relname) \
        UNION ALL SELECT attnum, format('ALTER TABLE %I.%I DROP COLUMN %I', nspname, relname, attname) \
            FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) AS parts (number, sql) \
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't' AND NOT starts_with(nspname, '_reeve')";

/// A table or a column. The names are quoted.
struct Target {
    table: String,
    column: Option<String>,
    /// Whether the table's row-level security applies to its owner too.
    is_forced: bool,
}

impl Runner<'_> {
    /// Fails if `statement` would remove values. Call it in the statement's transaction: the tables stay locked until
    /// that transaction ends, so no value can arrive between the check and the statement.
    pub async fn protect_values(&mut self, file: &File, statement: &Statement) -> Result<(), Error> {
        if statement.removes.is_empty() {
            return Ok(());
        }
        let owner = Ident::role(&self.tenant, RoleSuffix::Ddl).quoted();
        let refused = match with_values(self.session, &statement.removes, Some(&owner)).await {
            Ok(found) if found.is_empty() => return Ok(()),
            Ok(found) => refusal(&found),
            Err(error) => match sqlstate_of(&error).filter(|code| code.starts_with(ACCESS_ERRORS)) {
                Some(code) => not_checked(&statement.removes, &code),
                None => return Err(failure::describe(self.session, error, file, Some(statement)).await),
            },
        };
        Err(refused.of(format!("{}:{}", statement.callback.as_ref().unwrap_or(&file.path), statement.line)))
    }
}

/// The tables and columns among `removals` that hold values now. This blocks none of the tenant's sessions. It fails if
/// row-level security could hide a value.
pub async fn preview(
    server: &Server,
    tenant: &TenantId,
    search_path: &[String],
    removals: &[Removal],
) -> Result<Vec<String>, Error> {
    let database = server.database(tenant);
    roles::admit_dump(server, &database).await?;
    let mut session = connect(&server.bulk_options(DUMP_ROLE, &database)).await.map_err(Error::of_login)?;
    let schemas: Vec<String> = search_path.iter().map(|schema| quoted(schema)).collect();
    let path = if schemas.is_empty() { "public".to_owned() } else { schemas.join(", ") };
    rows(&mut session, format!("BEGIN READ ONLY; SET LOCAL search_path = {path}")).await?;
    let found = with_values(&mut session, removals, None).await?;
    session.close().await?;
    Ok(found)
}

/// Fails if a migration tool would remove values from a tenant, judging by what the tool has dropped from the template.
pub async fn protect_from_tool(server: &Server, tenant: &TenantId, dump: &File) -> Result<(), Error> {
    let removals: Vec<Removal> =
        Removal::noted(&dump.bytes).iter().flat_map(|sql| Removal::of(sql)).collect();
    if removals.is_empty() {
        return Ok(());
    }
    match preview(server, tenant, &[], &removals).await {
        Ok(found) if found.is_empty() => Ok(()),
        Ok(found) => Err(refusal(&found)),
        Err(error) if error.code().starts_with(ACCESS_ERRORS) => Err(not_checked(&removals, error.code())),
        Err(error) => Err(error),
    }
}

/// A database's tables and columns by their numbers, which a rename keeps and a drop does not.
pub struct Inventory(BTreeMap<(i64, i32), String>);

impl Inventory {
    pub async fn read(server: &Server, tenant: &TenantId) -> Result<Inventory, Error> {
        let mut session = server.control(&server.database(tenant)).await?;
        let all: Vec<(i64, i32, String)> = sqlx::query_as(INVENTORY).fetch_all(&mut session).await?;
        Ok(Inventory(all.into_iter().map(|(table, column, sql)| ((table, column), sql)).collect()))
    }

    /// The lines for a template's dump that record the tables and columns which `later` lacks.
    pub fn notes_on_drops(&self, later: &Inventory) -> String {
        let mut notes = String::new();
        for (&(table, column), sql) in &self.0 {
            let has_table = later.0.contains_key(&(table, 0));
            if !later.0.contains_key(&(table, column)) && (column == 0 || has_table) {
                notes.push_str(&Removal::note(sql));
            }
        }
        notes
    }
}

fn refusal(found: &[String]) -> Error {
    let why = format!("the migration would drop the values of {} (--accept-data-loss)", some_names(found));
    Error::permanent(DATA_LOSS, why)
}

fn not_checked(removals: &[Removal], sqlstate: &str) -> Error {
    let why = format!(
        "the migration drops {}, whose values cannot be checked: SQLSTATE {sqlstate} (--accept-data-loss)",
        some_names(removals)
    );
    Error::permanent(DATA_LOSS, why)
}

/// Names the tables and columns that hold values. The session must be in a transaction. With `owner`, each table is
/// locked first, and read as that role.
async fn with_values(
    session: &mut PgConnection,
    removals: &[Removal],
    owner: Option<&str>,
) -> sqlx::Result<Vec<String>> {
    let mut found = Vec::new();
    for removal in removals {
        if *removal == Removal::Computed {
            found.push(removal.to_string());
        }
        for target in targets(session, removal).await? {
            if found.len() < FOUND_MAX && has_values(session, &target, owner).await? {
                found.push(match &target.column {
                    Some(column) => format!("column {}.{column}", target.table),
                    None => format!("table {}", target.table),
                });
            }
        }
    }
    Ok(found)
}

async fn targets(session: &mut PgConnection, removal: &Removal) -> sqlx::Result<Vec<Target>> {
    let by_name = |function: &str, name: &str| format!("pg_catalog.{function}({})", ledger::text(name));
    let (catalog, object, more) = match removal {
        Removal::Computed => return Ok(Vec::new()),
        Removal::Rows { table, cascades: true } => ("pg_class", by_name("to_regclass", table), REFERRING),
        Removal::Rows { table, .. } | Removal::Column { table, .. } => {
            ("pg_class", by_name("to_regclass", table), "")
        }
        Removal::Dependents { of, name } => match of {
            Container::Schema => ("pg_namespace", by_name("to_regnamespace", name), DEPENDENTS),
            Container::Type => ("pg_type", by_name("to_regtype", name), DEPENDENTS),
            Container::Collation => ("pg_collation", by_name("to_regcollation", name), DEPENDENTS),
            Container::Extension => {
                let name = by_name("parse_ident", name);
                let id = format!(
                    "(SELECT oid FROM pg_catalog.pg_extension WHERE extname OPERATOR(pg_catalog.=) ({name})[1])"
                );
                ("pg_extension", id, DEPENDENTS)
            }
        },
    };
    // Only this query uses the migration's `search_path`.
    let named = rows(session, format!("SELECT {object}::pg_catalog.oid::pg_catalog.int8")).await?;
    let Some(id) = named.first().map(|row| row.try_get::<Option<i64>, _>(0)).transpose()?.flatten() else {
        return Ok(Vec::new());
    };
    let root = match removal {
        Removal::Column { column, .. } => format!(
            "attnum::int4 FROM pg_attribute WHERE attrelid = '{id}' AND attnum > 0 AND attname = {}::name",
            ledger::text(column)
        ),
        _ => "0".to_owned(),
    };
    let query = format!(
        "WITH RECURSIVE doomed (catalog, id, part) AS (SELECT '{catalog}'::regclass::oid, '{id}'::oid, {root}{more}) \
         {TARGETS}"
    );
    let mut all = Vec::new();
    for row in rows(session, without_effects(&query)).await? {
        all.push(Target { table: row.try_get(0)?, column: row.try_get(1)?, is_forced: row.try_get(2)? });
    }
    Ok(all)
}

async fn has_values(session: &mut PgConnection, target: &Target, owner: Option<&str>) -> sqlx::Result<bool> {
    let table = &target.table;
    let mut query = String::new();
    if let Some(owner) = owner {
        // A lock that is taken after a savepoint would end with it.
        rows(session, format!("LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE")).await?;
        query = format!("SET LOCAL ROLE {owner}; ");
        if target.is_forced {
            query += &format!("ALTER TABLE ONLY {table} NO FORCE ROW LEVEL SECURITY; ");
        }
    }
    // `IS NOT NULL` would miss a composite value that has a null field.
    let filter = target.column.as_ref().map(|column| format!(" WHERE {column} IS DISTINCT FROM NULL"));
    query += &format!("SELECT 1 FROM {table}{} LIMIT 1", filter.unwrap_or_default());
    Ok(!rows(session, without_effects(&query)).await?.is_empty())
}

/// Wraps SQL so that it does not depend on the session's settings, and leaves nothing changed.
fn without_effects(sql: &str) -> String {
    format!(
        "SAVEPOINT reeve_values; SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL row_security = off; {sql}; \
         ROLLBACK TO reeve_values; RELEASE reeve_values"
    )
}

async fn rows(session: &mut PgConnection, sql: String) -> sqlx::Result<Vec<PgRow>> {
    sqlx::raw_sql(tenants_own(sql)).fetch_all(session).await
}
