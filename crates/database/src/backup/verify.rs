//! Checks the indexes of a restored database before that database replaces the tenant's current one.

use sqlx::PgConnection;

use super::differences::Differences;
use super::restore::session::attempt;
use super::side::SideDatabase;
use crate::error::Error;
use crate::server::Server;
use crate::server::capabilities::Capability;

const AMCHECK_SCHEMA: &str =
    "SELECT extnamespace::regnamespace::text FROM pg_extension WHERE extname = 'amcheck'";
const TEMPORARY_SCHEMA: &str = "_reeve_amcheck";

/// The tenant's B-tree indexes: OID and name.
const INDEXES: &str = "SELECT c.oid::bigint, c.oid::regclass::text FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid \
    WHERE c.relkind = 'i' AND c.relam = (SELECT oid FROM pg_am WHERE amname = 'btree') AND i.indisvalid \
      AND c.relpersistence <> 't' AND pg_has_role(c.relowner, 'USAGE')";

/// Runs `amcheck` on every B-tree index, and returns how many passed.
///
/// A superuser installs the extension for the duration of the check. The check itself may call the tenant's functions,
/// so it runs in `session`, which has only the tenant's privileges.
pub async fn indexes(
    server: &Server,
    side: &SideDatabase<'_>,
    session: &mut PgConnection,
    differences: &mut Differences,
) -> Result<usize, Error> {
    if !server.capabilities().has(Capability::UntrustedExtensions) {
        let why = Capability::UntrustedExtensions.needed_for("the indexes: amcheck");
        differences.unchecked.push(why);
        return Ok(0);
    }
    let installed: Option<String> = sqlx::query_scalar(AMCHECK_SCHEMA).fetch_optional(&mut *session).await?;
    let (schema, owner) = (installed.as_deref().unwrap_or(TEMPORARY_SCHEMA), side.owner().quoted());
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
    let prepared = server.in_one_transaction(side.name(), &setup).await;
    prepared
        .map_err(|error| error.of("cannot install amcheck, which is one of PostgreSQL's contrib modules"))?;

    let indexes: Vec<(i64, String)> = sqlx::query_as(INDEXES).fetch_all(&mut *session).await?;
    let mut passed = 0;
    for (oid, name) in &indexes {
        match attempt(session, format!("SELECT {schema}.bt_index_check({oid}::regclass)")).await? {
            Some(rejection) => {
                differences.add(&format!("index {name}"), format!("failed amcheck: {rejection}"))
            }
            None => passed += 1,
        }
    }
    server.in_one_transaction(side.name(), &cleanup).await?;
    Ok(passed)
}
