//! Keeps the privileges on PostgreSQL's own catalogs and functions, such as a pooler's `SELECT` on `pg_authid`. Each
//! database has its own. On a server that is not shared, the isolation check allows no such privilege.

use std::collections::BTreeSet;

use reeve_domain::consequence::some_names;
use reeve_domain::tenant::profile::extras::BuiltInPrivilege;
use sqlx::{Connection, PgConnection};

use crate::error::Error;
use crate::identifiers::quoted;
use crate::publications::{execute, from_json, quote_names};
use crate::server::Server;
use crate::server::capabilities::Capability;

const CHANGED: &str = include_str!("built_in.sql");
/// The role was dropped, or a major upgrade has removed the catalog, the column or the function.
const GONE: [&str; 4] = ["42704", "42P01", "42703", "42883"];

type Privileges = BTreeSet<BuiltInPrivilege>;

pub(super) async fn read(server: &Server, session: &mut PgConnection) -> Result<Privileges, Error> {
    if !server.is_shared() {
        return Ok(Privileges::new());
    }
    let rows: Vec<String> = sqlx::query_scalar(server.fill(CHANGED)).fetch_all(session).await?;
    rows.iter().map(|row| from_json(row)).collect()
}

pub(super) async fn obstacle(server: &Server, wanted: &Privileges) -> Result<Option<String>, Error> {
    if wanted.is_empty() || server.capabilities().has(Capability::BuiltInPrivileges) {
        return Ok(None);
    }
    // Every new database gets the privileges that a provider has put into `template0`. The canary has only those.
    let mut session = server.control(server.canary()).await?;
    quote_names(&mut session).await?;
    let of_template = read(server, &mut session).await?;
    let _ = session.close().await;
    let lost: Vec<String> = wanted.difference(&of_template).map(|one| statement(one, true)).collect();
    Ok((!lost.is_empty()).then(|| format!("a superuser would have to run again: {}", some_names(&lost))))
}

pub(super) async fn apply(
    server: &Server,
    session: &mut PgConnection,
    wanted: &Privileges,
) -> Result<(), Error> {
    if !server.capabilities().has(Capability::BuiltInPrivileges) {
        return Ok(());
    }
    let current = read(server, session).await?;
    let mut statements: Vec<String> = current.difference(wanted).map(|one| statement(one, false)).collect();
    statements.extend(wanted.difference(&current).map(|one| statement(one, true)));
    // A `REVOKE` on a table also revokes the privileges on its columns, so it must come before their `GRANT`.
    statements.sort_by_key(|statement| statement.starts_with("GRANT"));
    for statement in statements {
        match execute(session, statement).await {
            Err(error) if GONE.contains(&error.code()) => {}
            result => result?,
        }
    }
    Ok(())
}

/// The statement that makes the change, or that takes it back.
fn statement(change: &BuiltInPrivilege, is_made: bool) -> String {
    let BuiltInPrivilege { object, privilege, role, is_grantable, is_revoked } = change;
    let role = role.as_deref().map_or("PUBLIC".to_owned(), quoted);
    match (*is_revoked == is_made, *is_grantable) {
        (true, _) => format!("REVOKE {privilege} ON {object} FROM {role} CASCADE"),
        (false, true) => format!("GRANT {privilege} ON {object} TO {role} WITH GRANT OPTION"),
        (false, false) => format!("GRANT {privilege} ON {object} TO {role}"),
    }
}
