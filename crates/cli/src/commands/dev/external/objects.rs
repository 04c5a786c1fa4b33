//! Finds and drops the databases and roles that one Reeve cluster has created in a user's PostgreSQL server.
//!
//! This module identifies the cluster's objects by the same rules as the agent (`reeve_database::server::sharing`),
//! never by name alone. A role belongs to the cluster if the cluster's marker role (`ctl_mark_…`) is a member of that
//! role. A database belongs to the cluster if the cluster's owner role (`ctl_owner_…`) owns the database. The
//! owner role also owns the adopted databases, which are never dropped here.

use std::fmt;

use reeve_database::server::adopted::ADOPTED;
use sqlx::postgres::PgDatabaseError;
use sqlx::{AssertSqlSafe, PgConnection};

use super::server::message;
use crate::failure::Failure;

/// Roles are dropped in batches, because a transaction holds a lock for each role that it drops.
const ROLES_PER_STATEMENT: usize = 100;

/// The `WITH` clause of the queries below. `ours` lists the cluster's roles. `$1` is the cluster's id.
const OURS: &str = "WITH mark AS (SELECT oid, right(rolname, 8) AS suffix FROM pg_roles \
        WHERE rolname ~ '^ctl_mark_[0-9a-f]{8}$' \
        AND starts_with(shobj_description(oid, 'pg_authid'), 'reeve cluster ' || $1 || ', group ')), \
    ours AS (SELECT r.oid, r.rolname, r.oid = mark.oid AS is_mark, r.rolname = 'ctl_owner_' || suffix AS is_owner \
        FROM mark, pg_roles r \
        WHERE r.oid = mark.oid OR r.oid IN (SELECT roleid FROM pg_auth_members WHERE member = mark.oid))";
/// The owner role's databases, and whether Reeve has created each. A move renames an adopted database to `t_…_old_…`
/// and drops the record of its adoption. Its OID then shows that it is older than the cluster.
const DATABASES: &str = "SELECT quote_ident(datname), datname ~ '^(t_[0-9a-f]{12}(_|$)|ctl_canary_[0-9a-f]{8}$)' \
        AND NOT (datname ~ '_old_' AND oid < (SELECT min(oid) FROM mark)) \
    FROM pg_database WHERE datdba IN (SELECT oid FROM ours WHERE is_owner) ORDER BY datname DESC";
/// Lists the cluster's roles in the order in which they are dropped. The marker role comes last, so that a retry after
/// a partial failure can still use it to find the remaining roles.
const ROLES: &str = "SELECT quote_ident(rolname) FROM ours ORDER BY is_mark, rolname";
/// Ends the sessions of the cluster's roles. Also ends the agent's sessions, which may still be running a statement.
const END_SESSIONS: &str = "SELECT pg_terminate_backend(pid, 10000)::text FROM pg_stat_activity \
    WHERE usesysid IN (SELECT oid FROM ours) \
    OR usename = current_user AND application_name ~ ('^reeve-\\S+ @' || (SELECT suffix FROM mark LIMIT 1))";

/// The quoted names of a cluster's databases and roles.
pub(super) struct Objects {
    databases: Vec<String>,
    roles: Vec<String>,
    /// The databases that the cluster owns but has not created.
    users_databases: Vec<String>,
    /// The id of each adopted tenant, and the unquoted name of its database.
    pub adopted: Vec<(String, String)>,
}

impl Objects {
    pub(super) async fn find(session: &mut PgConnection, cluster_id: &str) -> Result<Objects, Failure> {
        let owned = sqlx::query_as(AssertSqlSafe(format!("{OURS} {DATABASES}"))).bind(cluster_id);
        let owned: Vec<(String, bool)> = owned.fetch_all(&mut *session).await.map_err(failed)?;
        let names = |created: bool| -> Vec<String> {
            owned.iter().filter(|one| one.1 == created).map(|one| one.0.clone()).collect()
        };
        let adopted = sqlx::query_as(AssertSqlSafe(format!(
            "{OURS} SELECT tenant, datname::text FROM {ADOPTED} a WHERE former IN (SELECT oid FROM ours) ORDER BY 2"
        )));
        let adopted: Vec<(String, String)> =
            adopted.bind(cluster_id).fetch_all(&mut *session).await.map_err(failed)?;
        let roles = select(session, ROLES, cluster_id).await?;
        Ok(Objects { databases: names(true), roles, users_databases: names(false), adopted })
    }

    pub(super) async fn end_sessions(session: &mut PgConnection, cluster_id: &str) -> Result<(), Failure> {
        select(session, END_SESSIONS, cluster_id).await.map(drop)
    }

    /// Drops the cluster's objects, verifies that none is left, and returns the names of the dropped objects. Drops
    /// nothing while the cluster owns a database that it has not created.
    pub(super) async fn remove(session: &mut PgConnection, cluster_id: &str) -> Result<Objects, Failure> {
        Objects::end_sessions(session, cluster_id).await?;
        let found = Objects::find(session, cluster_id).await?;
        if !found.users_databases.is_empty() {
            let what = format!("Reeve owns {}, but has not created it", found.users_databases.join(", "));
            let why = "an adopted database was renamed, or its tenant was moved; give it its former name and, \
                       if its tenant was moved, its former owners";
            return Err(Failure::error(what, why));
        }
        // `DROP DATABASE` also drops the database's replication slots.
        for database in &found.databases {
            execute(session, format!("DROP DATABASE IF EXISTS {database} WITH (FORCE)")).await?;
        }
        // `DROP OWNED` is not run. So if a role owns objects in one of the user's databases, dropping that role fails
        // until the user has removed those objects.
        for roles in found.roles.chunks(ROLES_PER_STATEMENT) {
            execute(session, format!("DROP ROLE IF EXISTS {}", roles.join(", "))).await?;
        }
        // Look for leftovers by name. `Objects::find` would need the marker role, which has just been dropped.
        let left = sqlx::query_scalar(
            "SELECT name FROM (SELECT quote_ident(datname) FROM pg_database UNION SELECT quote_ident(rolname) \
             FROM pg_roles) AS present (name) WHERE name = ANY ($1)",
        );
        let left: Vec<String> = left.bind(found.names()).fetch_all(session).await.map_err(failed)?;
        match left.is_empty() {
            true => Ok(found),
            false => Err(Failure::error(format!("the server still has {}", left.join(", ")), "")),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.databases.is_empty() && self.roles.is_empty()
    }

    /// All names, databases first. A tenant's database has the same name as one of the tenant's roles. Such a name is
    /// listed only once.
    pub(super) fn names(&self) -> Vec<String> {
        let roles = self.roles.iter().filter(|role| !self.databases.contains(role));
        self.databases.iter().chain(roles).cloned().collect()
    }
}

impl fmt::Display for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counted =
            |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let (databases, roles) = (self.databases.len(), self.roles.len());
        write!(f, "{} and {}", counted(databases, "database"), counted(roles, "role"))
    }
}

async fn select(session: &mut PgConnection, query: &str, cluster_id: &str) -> Result<Vec<String>, Failure> {
    let query = sqlx::query_scalar(AssertSqlSafe(format!("{OURS} {query}")));
    query.bind(cluster_id).fetch_all(session).await.map_err(failed)
}

async fn execute(session: &mut PgConnection, statement: String) -> Result<(), Failure> {
    let done = sqlx::raw_sql(AssertSqlSafe(statement)).execute(session).await;
    done.map(drop).map_err(failed)
}

/// Converts an error, and keeps PostgreSQL's DETAIL field. When `DROP ROLE` fails, that field lists the objects that
/// still depend on the role.
fn failed(error: sqlx::Error) -> Failure {
    let cause = error.as_database_error();
    let detail = cause.and_then(|cause| cause.try_downcast_ref::<PgDatabaseError>()?.detail());
    Failure::error(message(&error), detail.unwrap_or_default().replace('\n', "; "))
}
