//! A tenant's reader role, from which its read-only logins have their privileges.
//!
//! `pg_read_all_data` would be simpler, but it can read every tenant's password verifiers in `pg_authid`.

use reeve_domain::TenantId;
use sqlx::PgConnection;

use crate::agent_schema;
use crate::error::Error;
use crate::identifiers::Ident;
use crate::roles::{create_if_missing, joined};
use crate::schema::privileges::reader::{grant_statement, grants};
use crate::server::capabilities::Capability;
use crate::server::{Server, Statement};

const CAN_WRITE: &str = include_str!("reader_can_write.sql");
const GUARD: &str = include_str!("reader_guard.sql");
const HAS_GUARD: &str = "SELECT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'reeve_reader')";
/// The functions that the role `$1` can call with their owner's privileges.
const RUN_AS_OWNER: &str = "SELECT string_agg(oid::regprocedure::text, ', ' ORDER BY oid::regprocedure::text) FROM pg_proc \
    WHERE oid >= 16384 AND prosecdef AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) \
    AND has_function_privilege($1::name, oid, 'EXECUTE')";
const CAN_CONNECT: &str =
    "SELECT coalesce(has_database_privilege(to_regrole($1)::oid, current_database(), 'CONNECT'), false)";

/// Whether read-only logins can be admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// With a warning, which may be empty.
    Ready(String),
    /// It lacks privileges, which cannot be granted while a step changes the database.
    Waiting,
    /// It has this privilege, which could change data.
    CanWrite(String),
}

/// The statements that create the role and grant what it lacks; none while the tenant `is_busy`. `None`: the role cannot
/// be used without them. `session` is an admin session in the tenant's database.
pub async fn setup(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    is_busy: bool,
) -> Result<Option<Vec<Statement>>, Error> {
    require_guards(server)?;
    let reader = Ident::reader(tenant);
    let can_connect = sqlx::query_scalar(CAN_CONNECT).bind(reader.as_str());
    let can_connect: bool = can_connect.fetch_one(&mut *session).await?;
    let has_guard: bool = sqlx::query_scalar(HAS_GUARD).fetch_one(&mut *session).await?;
    let is_set_up = can_connect && has_guard;
    if is_busy && !is_set_up {
        return Ok(None);
    }
    if !is_busy && (!is_set_up || lacks_grants(session).await?) {
        let mut statements = vec![
            create_if_missing(reader.as_str(), &joined(server, "NOLOGIN")),
            format!(
                "GRANT CONNECT ON DATABASE {} TO {}",
                Ident::of(tenant).quoted(),
                reader.quoted()
            ),
            grant_statement(),
        ];
        statements.extend((!has_guard).then(|| agent_schema::create("reader_", GUARD)));
        return Ok(Some(statements));
    }
    Ok(Some(Vec::new()))
}

/// Fails unless the account can keep a login from running DDL and from creating large objects.
pub(super) fn require_guards(server: &Server) -> Result<(), Error> {
    let (capabilities, what) = (server.capabilities(), "a read-only login");
    capabilities.require(Capability::EventTriggers, what)?;
    capabilities.require(Capability::BuiltInPrivileges, what)
}

/// Checks that the role cannot write.
pub async fn readiness(session: &mut PgConnection, tenant: &TenantId) -> Result<Readiness, Error> {
    let reader = Ident::reader(tenant);
    if let Some(privilege) = write_privilege(session, &reader).await? {
        return Ok(Readiness::CanWrite(privilege));
    }
    let functions: Option<String> = sqlx::query_scalar(RUN_AS_OWNER)
        .bind(reader.as_str())
        .fetch_one(&mut *session)
        .await?;
    let warning = |functions| {
        format!(
            "PostgreSQL cannot keep these SECURITY DEFINER functions from writing, and the login can call them: {functions}"
        )
    };
    Ok(Readiness::Ready(functions.map(warning).unwrap_or_default()))
}

/// A privilege with which the reader role could change data, if it has one.
pub async fn write_privilege(session: &mut PgConnection, reader: &Ident) -> Result<Option<String>, Error> {
    let privilege = sqlx::query_scalar(CAN_WRITE).bind(reader.as_str());
    Ok(privilege.fetch_optional(session).await?)
}

async fn lacks_grants(session: &mut PgConnection) -> Result<bool, Error> {
    Ok(!sqlx::query(sqlx::AssertSqlSafe(grants()))
        .fetch_all(session)
        .await?
        .is_empty())
}
