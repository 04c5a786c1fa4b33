//! Checks a loaded side database before it may become a tenant's own.

use reeve_proto::v1::DatabaseLoaded;
use reeve_storage::backup::{Manifest, Table};
use sqlx::{AssertSqlSafe, PgConnection};

use super::SideDatabase;
use super::dump::{Server, Snapshot};
use crate::checks::isolation;
use crate::postgres::{Error, Instance};
use crate::steps::Context;

const AMCHECK_SCHEMA: &str =
    "SELECT extnamespace::regnamespace::text FROM pg_extension WHERE extname = 'amcheck'";
const TEMPORARY_SCHEMA: &str = "_reeve_amcheck";

/// The tenant's B-tree indexes: OID and name.
const INDEXES: &str = "SELECT c.oid::bigint, c.oid::regclass::text FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid \
    WHERE c.relkind = 'i' AND c.relam = (SELECT oid FROM pg_am WHERE amname = 'btree') AND i.indisvalid \
      AND c.relpersistence <> 't' AND pg_has_role(c.relowner, 'USAGE')";

/// Counts the rows and reads the schema version. Both must be as a backup's manifest says.
pub(super) async fn contents(
    context: &Context<'_>,
    side: &SideDatabase<'_>,
    manifest: Option<&Manifest>,
) -> Result<DatabaseLoaded, Error> {
    let mut snapshot = Snapshot::open(&Server::live(context.host), side.name()).await?;
    let has_hashes =
        manifest.is_some_and(|manifest| manifest.tables.iter().any(|table| table.hash.is_some()));
    let tables = snapshot.tables(has_hashes, context.progress).await?;
    let (schema_version, schema_checksum) = snapshot.schema().await?;
    if let Some(manifest) = manifest {
        compare(&manifest.tables, &tables).map_err(failed)?;
        if schema_version != manifest.schema_version {
            let expected = manifest.schema_version;
            return Err(failed(format!(
                "it is at schema version {schema_version}, and the backup at {expected}"
            )));
        }
    }
    Ok(DatabaseLoaded {
        schema_version,
        schema_checksum,
        rows: tables.iter().map(|table| table.rows).sum(),
    })
}

/// Both lists are sorted by name.
fn compare(expected: &[Table], found: &[Table]) -> Result<(), String> {
    for table in expected {
        let Table { name, rows, hash } = table;
        let Ok(index) = found.binary_search_by(|other| other.name.cmp(name)) else {
            return Err(format!("table {name} is missing"));
        };
        if found[index].rows != *rows {
            return Err(format!(
                "table {name} has {} rows, and the backup {rows}",
                found[index].rows
            ));
        }
        if found[index].hash != *hash {
            return Err(format!("the rows of table {name} differ from the backup's"));
        }
    }
    Ok(())
}

/// Runs `amcheck` on every B-tree index, and returns their number.
///
/// A superuser installs the extension for that long. The check itself runs in the loader's session, because it may call
/// the tenant's functions.
pub(super) async fn indexes(
    host: &Instance,
    side: &SideDatabase<'_>,
    session: &mut PgConnection,
) -> Result<usize, Error> {
    let installed: Option<String> = sqlx::query_scalar(AMCHECK_SCHEMA)
        .fetch_optional(&mut *session)
        .await?;
    let (schema, owner) = (
        installed.as_deref().unwrap_or(TEMPORARY_SCHEMA),
        side.owner().quoted(),
    );
    let function = format!("FUNCTION {schema}.bt_index_check(regclass)");
    let mut setup = Vec::new();
    let mut cleanup = vec![format!("REVOKE ALL ON {function} FROM {owner}")];
    if installed.is_none() {
        setup.extend([
            format!("CREATE SCHEMA {schema}"),
            format!("CREATE EXTENSION amcheck SCHEMA {schema}"),
            format!("GRANT USAGE ON SCHEMA {schema} TO {owner}"),
        ]);
        cleanup.push(format!("DROP SCHEMA {schema} CASCADE"));
    }
    setup.push(format!("GRANT EXECUTE ON {function} TO {owner}"));
    let prepared = host.in_one_transaction(side.name(), &setup).await;
    prepared
        .map_err(|error| error.of("cannot install amcheck, which is one of PostgreSQL's contrib modules"))?;

    let indexes: Vec<(i64, String)> = sqlx::query_as(INDEXES).fetch_all(&mut *session).await?;
    for (oid, name) in &indexes {
        let check = format!("SELECT {schema}.bt_index_check({oid}::regclass)");
        let checked = sqlx::raw_sql(AssertSqlSafe(check)).execute(&mut *session).await;
        checked.map_err(|error| match Error::from(error) {
            error if error.is_permanent() => failed(format!("amcheck failed on index {name}: {error}")),
            error => error,
        })?;
    }
    host.in_one_transaction(side.name(), &cleanup).await?;
    Ok(indexes.len())
}

pub(super) async fn isolation(context: &Context<'_>, side: &SideDatabase<'_>) -> Result<(), Error> {
    let findings =
        isolation::check_side_database(context.host, context.allowed, &context.tenant.id, side.name())
            .await?;
    match findings.first() {
        Some(first) => Err(failed(format!(
            "it breaks isolation rule {}: {}",
            first.rule, first.subject
        ))),
        None => Ok(()),
    }
}

fn failed(why: String) -> Error {
    Error::permanent(
        "VERIFY_FAILED",
        format!("the loaded database was discarded: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_table_or_row_and_a_changed_row_are_found() {
        let table = |name: &str, rows, hash: &str| Table {
            name: name.to_owned(),
            rows,
            hash: Some(hash.to_owned()),
        };
        let expected = [table("public.a", 1, "x"), table("public.b", 2, "y")];
        assert_eq!(compare(&expected, &expected), Ok(()));
        for (second, why) in [
            (table("public.c", 2, "y"), "public.b is missing"),
            (table("public.b", 1, "y"), "has 1 rows, and the backup 2"),
            (table("public.b", 2, "z"), "differ"),
        ] {
            let error = compare(&expected, &[expected[0].clone(), second]).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
