//! Sets up a tenant's reader role. The tenant's read-only logins inherit their privileges from it.
//!
//! Granting `pg_read_all_data` would be simpler, but its members can read every tenant's password verifiers in
//! `pg_authid`.

use reeve_domain::TenantId;
use sqlx::PgConnection;

use crate::agent_schema;
use crate::error::Error;
use crate::identifiers::Ident;
use crate::roles::create_if_missing;
use crate::schema::privileges::create_reader;
use crate::schema::privileges::reader::{grant_statement, grants};
use crate::server::capabilities::Capability;
use crate::server::{Server, Statement};

const CAN_WRITE: &str = include_str!("reader_can_write.sql");
const GUARD: &str = include_str!("reader_guard.sql");
const HAS_GUARD: &str = "SELECT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'reeve_reader')";
/// The `SECURITY DEFINER` functions that the role `$1` can call.
const RUN_AS_OWNER: &str = "SELECT string_agg(oid::regprocedure::text, ', ' ORDER BY oid::regprocedure::text) FROM pg_proc \
    WHERE oid >= 16384 AND prosecdef AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) \
    AND has_function_privilege($1::name, oid, 'EXECUTE')";
/// Whether the role `$1` exists, and has the `CONNECT` privilege exactly when the group role `$2` has it.
const FOLLOWS_ADMISSION: &str = "SELECT coalesce(has_database_privilege(to_regrole($1)::oid, current_database(), 'CONNECT') \
    = has_database_privilege($2::name, current_database(), 'CONNECT'), false)";
/// The warning for a server on which the admin account cannot fully restrict read-only logins. On such a server, the
/// account can neither create event triggers nor revoke privileges on built-in functions.
const UNGUARDED: &str = "this server cannot keep a read-only login from creating large objects or changing its own \
    default privileges; the login still cannot change the tenant's tables";

/// Whether read-only logins can be admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The logins can be admitted. The string is a warning, and may be empty.
    Ready(String),
    /// The reader role lacks some privileges. They cannot be granted yet, because an operation is changing the
    /// database.
    Waiting,
    /// The reader role could change data. The string names the privilege that allows the change.
    CanWrite(String),
}

/// The statements that create the reader role and grant its missing privileges. `session` is an admin session in the
/// tenant's database.
///
/// `is_busy` means that an operation is changing the database, so nothing may be granted now. In that case, this
/// function returns an empty list if the role is already usable, and `None` otherwise.
pub async fn setup(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    is_busy: bool,
) -> Result<Option<Vec<Statement>>, Error> {
    let reader = Ident::reader(tenant);
    let follows = sqlx::query_scalar(FOLLOWS_ADMISSION).bind(reader.as_str()).bind(tenant.as_str());
    let has_role: bool = follows.fetch_one(&mut *session).await?;
    let has_guard: bool = sqlx::query_scalar(HAS_GUARD).fetch_one(&mut *session).await?;
    let needs_guard = !has_guard && server.capabilities().has(Capability::EventTriggers);
    let is_set_up = has_role && !needs_guard;
    if is_busy && !is_set_up {
        return Ok(None);
    }
    let mut statements = Vec::new();
    if !is_busy && (!is_set_up || lacks_grants(session).await?) {
        if !server.is_shared() {
            statements.extend([
                create_if_missing(reader.as_str(), "NOLOGIN"),
                // Grant CONNECT only if the tenant has it, because a move may have closed the database.
                format!(
                    "DO $reeve$ BEGIN IF has_database_privilege('{tenant}', '{tenant}', 'CONNECT') THEN \
                     GRANT CONNECT ON DATABASE {} TO {}; END IF; END $reeve$",
                    Ident::of(tenant).quoted(),
                    reader.quoted()
                ),
            ]);
        } else if !has_role {
            // Create the role here instead of in the returned statements. Its creation must not overlap with a grant
            // or revocation of the tenant's CONNECT privilege.
            create_reader(server, tenant).await?;
        }
        statements.push(grant_statement());
        statements.extend(needs_guard.then(|| agent_schema::create("reader_", GUARD)));
    }
    Ok(Some(statements))
}

/// Checks that the reader role cannot write.
pub async fn readiness(session: &mut PgConnection, tenant: &TenantId) -> Result<Readiness, Error> {
    let reader = Ident::reader(tenant);
    if let Some(privilege) = write_privilege(session, &reader).await? {
        return Ok(Readiness::CanWrite(privilege));
    }
    let functions: Option<String> =
        sqlx::query_scalar(RUN_AS_OWNER).bind(reader.as_str()).fetch_one(&mut *session).await?;
    let warning = |functions| {
        format!(
            "the login can call these SECURITY DEFINER functions, and PostgreSQL cannot stop them from writing: \
             {functions}"
        )
    };
    let has_guard: bool = sqlx::query_scalar(HAS_GUARD).fetch_one(session).await?;
    let unguarded = (!has_guard).then(|| UNGUARDED.to_owned());
    let warnings: Vec<String> = functions.map(warning).into_iter().chain(unguarded).collect();
    Ok(Readiness::Ready(warnings.join("; ")))
}

/// A privilege with which the reader role could change data, if it has one.
pub async fn write_privilege(session: &mut PgConnection, reader: &Ident) -> Result<Option<String>, Error> {
    let privilege = sqlx::query_scalar(CAN_WRITE).bind(reader.as_str());
    Ok(privilege.fetch_optional(session).await?)
}

async fn lacks_grants(session: &mut PgConnection) -> Result<bool, Error> {
    Ok(!sqlx::query(sqlx::AssertSqlSafe(grants())).fetch_all(session).await?.is_empty())
}
