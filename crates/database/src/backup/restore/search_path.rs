//! Chooses the `search_path` for a restore. A dump qualifies every name with its schema, but function bodies may
//! contain unqualified names.

use std::collections::BTreeSet;

use sqlx::PgConnection;

use super::session::attempt;
use crate::backup::archive::Entry;
use crate::error::Error;
use crate::identifiers::quoted;

/// The path that a dump expects, and that the agent's own queries use.
pub(crate) const SET_CATALOG_ONLY: &str = "SET search_path = pg_catalog, pg_temp";

const SET_FROM_DATABASE: &str = "SELECT set_config('search_path', coalesce(( \
    SELECT substr(one, 13) FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) AS one \
    WHERE d.datname = current_database() AND s.setrole = 0 AND starts_with(one, 'search_path=')), 'public'), false)";
const CURRENT: &str = "SELECT pg_catalog.current_schemas(false)::pg_catalog.text[]";
const ALL: &str = "SELECT nspname::text FROM pg_namespace \
    WHERE nspname NOT IN ('information_schema', '_reeve', '_reeve_agent', '_reeve_move') AND NOT starts_with(nspname, 'pg_') ORDER BY nspname <> 'public', 1";

/// Lists the functions that have no `search_path` of their own. Since PostgreSQL 17, the session's path is ignored
/// while building an index, refreshing a materialized view or running `ANALYZE`. Such a function may then fail to
/// resolve an unqualified name. On earlier versions this query returns no rows.
const WITHOUT_OWN_PATH: &str = "SELECT f.oid::regprocedure::text, n.nspname::text \
    FROM pg_proc f JOIN pg_namespace n ON n.oid = f.pronamespace JOIN pg_language l ON l.oid = f.prolang \
    WHERE current_setting('server_version_num')::integer >= 170000 AND l.lanname NOT IN ('internal', 'c') \
      AND f.prosqlbody IS NULL AND pg_has_role(f.proowner, 'USAGE') \
      AND NOT EXISTS (SELECT FROM unnest(f.proconfig) AS one WHERE starts_with(one, 'search_path='))";

#[derive(Debug, Default)]
pub(crate) struct SearchPath {
    /// The source database's path.
    first: Vec<String>,
    /// All schemas. They are appended to the path, because the application may have used a `search_path` of its own,
    /// and a dump does not record that setting.
    all: Vec<String>,
}

impl SearchPath {
    /// Determines the path for restoring a dump. The dump's schemas must already exist.
    pub(super) async fn read(session: &mut PgConnection, entries: &[Entry]) -> Result<SearchPath, Error> {
        let properties = entries.iter().filter(|entry| entry.kind == "DATABASE PROPERTIES");
        let mut lines = properties.flat_map(|entry| entry.create.lines());
        let dumped = lines.find_map(|line| {
            let rest = line.strip_prefix("ALTER DATABASE ")?;
            rest.split_once(" SET search_path TO ").or_else(|| rest.split_once(r#" SET "search_path" TO "#))
        });
        let set_dumped = dumped.map(|(_, list)| format!("SET search_path TO {list}"));
        drop(lines);
        let mut path = SearchPath::after(session, set_dumped).await?;
        if entries.iter().all(|entry| entry.kind != "SEARCHPATH") {
            // A dump from before 2018 expects each object's own schema to come first in the path.
            path.first.clear();
        }
        Ok(path)
    }

    /// The path for a database that is already loaded.
    pub(crate) async fn of_database(session: &mut PgConnection) -> Result<SearchPath, Error> {
        SearchPath::after(session, None).await
    }

    async fn after(session: &mut PgConnection, set_dumped: Option<String>) -> Result<SearchPath, Error> {
        let all = sqlx::query_scalar(ALL).fetch_all(&mut *session).await?;
        attempt(session, SET_FROM_DATABASE.to_owned()).await?;
        if let Some(set) = set_dumped {
            attempt(session, set).await?;
        }
        let mut first: Vec<String> = sqlx::query_scalar(CURRENT).fetch_one(&mut *session).await?;
        // The dump's definitions expect `pg_catalog` to be searched first. PostgreSQL does that when the path does
        // not list `pg_catalog`.
        first.retain(|schema| schema != "pg_catalog");
        attempt(session, SET_CATALOG_ONLY.to_owned()).await?;
        Ok(SearchPath { first, all })
    }

    /// The `SET search_path` statement for an object in `schema`. Pass an empty string if no schema applies.
    pub(crate) fn set_for(&self, schema: &str) -> String {
        let mut seen = BTreeSet::from(["", "pg_catalog"]);
        let first = self.first.iter().map(String::as_str);
        let names = first.chain([schema]).chain(self.all.iter().map(String::as_str));
        let path: Vec<String> = names.filter(|name| seen.insert(name)).map(quoted).collect();
        format!("SET search_path = {}", path.join(", "))
    }

    /// Sets a `search_path` on the functions that need one during the load. Returns the statements that reset the
    /// setting afterwards.
    pub(crate) async fn lend_to_functions(&self, session: &mut PgConnection) -> Result<Vec<String>, Error> {
        attempt(session, SET_CATALOG_ONLY.to_owned()).await?;
        let functions: Vec<(String, String)> =
            sqlx::query_as(WITHOUT_OWN_PATH).fetch_all(&mut *session).await?;
        let mut undo = Vec::new();
        for (function, schema) in functions {
            let lend = format!("ALTER ROUTINE {function} {}", self.set_for(&schema));
            if attempt(session, lend).await?.is_none() {
                undo.push(format!("ALTER ROUTINE {function} RESET search_path"));
            }
        }
        Ok(undo)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_is_source_path_then_object_schema_then_other_schemas() {
        let path = SearchPath {
            first: vec!["app".to_owned()],
            all: ["public", "app", "la\"b"].map(str::to_owned).into(),
        };
        assert_eq!(path.set_for("la\"b"), r#"SET search_path = "app", "la""b", "public""#);
        assert_eq!(path.set_for(""), r#"SET search_path = "app", "public", "la""b""#);
    }
}
