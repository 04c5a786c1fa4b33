//! Puts a database, its tables and its indexes into the tablespaces that they had, if the server has those.

use std::collections::BTreeMap;

use sqlx::PgConnection;

use crate::error::Error;
use crate::identifiers::quoted;
use crate::publications::execute;
use crate::server::Server;

const OF_DATABASE: &str = "SELECT spcname::text FROM pg_database JOIN pg_tablespace t ON t.oid = dattablespace \
    WHERE datname = current_database() AND spcname <> 'pg_default'";
const OF_RELATIONS: &str = "SELECT c.oid::regclass::text, spcname::text FROM pg_class c JOIN pg_tablespace t ON t.oid = reltablespace \
    WHERE c.oid >= 16384 AND relpersistence <> 't' AND relnamespace <> 'pg_toast'::regnamespace";
/// Those of the tablespaces `$1` for which the account's right to use them is `$2`.
const WITH_RIGHT: &str = "SELECT spcname::text FROM pg_tablespace \
    WHERE spcname::text = ANY ($1) AND has_tablespace_privilege(oid, 'CREATE') = $2 ORDER BY 1";
/// The statements that move the relations `$1` to the tablespaces `$2`. A partitioned one only gets a default.
const MOVES: &str = "SELECT format('ALTER %s %s SET TABLESPACE %I', \
        CASE WHEN relkind IN ('i', 'I') THEN 'INDEX' WHEN relkind = 'm' THEN 'MATERIALIZED VIEW' ELSE 'TABLE' END, name, spcname) \
    FROM unnest($1::text[], $2::text[]) AS wanted (name, place) \
        JOIN pg_class c ON c.oid::regclass::text = name JOIN pg_tablespace t ON spcname::text = place \
        JOIN pg_database ON datname = current_database() \
    WHERE relkind IN ('r', 'p', 'm', 'i', 'I') AND t.oid <> coalesce(nullif(reltablespace, 0), dattablespace) \
        AND has_tablespace_privilege(t.oid, 'CREATE') AND pg_has_role(relowner, 'USAGE')";

pub(super) async fn of_database(session: &mut PgConnection) -> Result<Option<String>, Error> {
    Ok(sqlx::query_scalar(OF_DATABASE).fetch_optional(session).await?)
}

pub(super) async fn of_relations(session: &mut PgConnection) -> Result<BTreeMap<String, String>, Error> {
    let rows: Vec<(String, String)> = sqlx::query_as(OF_RELATIONS).fetch_all(session).await?;
    Ok(rows.into_iter().collect())
}

pub(super) async fn obstacles(server: &Server, used: &[String]) -> Result<Vec<String>, Error> {
    let account = quoted(&server.connector().account);
    let describe = |name: &String| {
        format!(
            "the tablespace {name} would not be used; run GRANT CREATE ON TABLESPACE {} TO {account}",
            quoted(name)
        )
    };
    Ok(with_right(server, used, false).await?.iter().map(describe).collect())
}

pub(super) async fn create_option(server: &Server, tablespace: Option<&str>) -> Result<String, Error> {
    let wanted = Vec::from_iter(tablespace.map(str::to_owned));
    let usable = with_right(server, &wanted, true).await?;
    Ok(usable.first().map(|name| format!(" TABLESPACE {}", quoted(name))).unwrap_or_default())
}

pub(super) async fn move_relations(
    session: &mut PgConnection,
    wanted: &BTreeMap<String, String>,
) -> Result<(), Error> {
    if wanted.is_empty() {
        return Ok(());
    }
    let (names, places): (Vec<String>, Vec<String>) = wanted.clone().into_iter().unzip();
    let query = sqlx::query_scalar(MOVES).bind(names).bind(places);
    let statements: Vec<String> = query.fetch_all(&mut *session).await?;
    for statement in statements {
        execute(session, statement).await?;
    }
    Ok(())
}

async fn with_right(server: &Server, names: &[String], has_right: bool) -> Result<Vec<String>, Error> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    Ok(sqlx::query_scalar(WITH_RIGHT).bind(names).bind(has_right).fetch_all(server).await?)
}
