//! A tenant's reader role, from which its read-only logins have their privileges.
//!
//! `pg_read_all_data` would be simpler, but it can read every tenant's password verifiers in `pg_authid`.

use reeve_domain::TenantId;
use reeve_domain::login::Access;
use sqlx::PgConnection;

use super::roles;
use crate::backup::roles::create_if_missing;
use crate::executor::StepExecutor;
use crate::postgres::identifiers::Ident;
use crate::postgres::{Error, Instance};

const GRANTS: &str = include_str!("reader_grants.sql");
const CAN_WRITE: &str = include_str!("reader_can_write.sql");
const GUARD: &str = include_str!("reader_guard.sql");
const HAS_GUARD: &str = "SELECT to_regproc('pg_catalog.reeve_refuse_reader_ddl') IS NOT NULL";
/// The functions that the role `$1` can call with their owner's privileges.
const RUN_AS_OWNER: &str = "SELECT string_agg(oid::regprocedure::text, ', ' ORDER BY oid::regprocedure::text) FROM pg_proc \
    WHERE oid >= 16384 AND prosecdef AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) \
    AND has_function_privilege($1::name, oid, 'EXECUTE')";
const CAN_CONNECT: &str =
    "SELECT coalesce(has_database_privilege(to_regrole($1)::oid, current_database(), 'CONNECT'), false)";

/// Whether read-only logins can be admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// With a warning, which may be empty.
    Ready(String),
    /// It lacks privileges, which cannot be granted while a step changes the database.
    Waiting,
    /// It has this privilege, which could change data.
    CanWrite(String),
}

/// Brings the reader's privileges up to date, if the tenant has a reader. Each migration's transaction ends with it.
pub(crate) fn grant_statement() -> String {
    let grants = grants();
    format!(
        "DO $reeve$ DECLARE change text; BEGIN
            IF to_regrole(left(current_database(), 14) || '_read') IS NULL THEN RETURN; END IF;
            FOR change IN {grants} LOOP EXECUTE change; END LOOP;
        END $reeve$"
    )
}

/// Creates the role and grants what it lacks, unless the tenant `is_busy`. Then checks that it cannot write.
pub(super) async fn prepare(
    executor: &StepExecutor,
    tenant: &TenantId,
    is_busy: bool,
) -> Result<Readiness, Error> {
    let (host, reader) = (&executor.host, Ident::reader(tenant));
    let mut session = host.control(tenant.as_str()).await?;
    let can_connect = sqlx::query_scalar(CAN_CONNECT).bind(reader.as_str());
    let can_connect: bool = can_connect.fetch_one(&mut session).await?;
    let has_guard: bool = sqlx::query_scalar(HAS_GUARD).fetch_one(&mut session).await?;
    let is_set_up = can_connect && has_guard;
    if is_busy && !is_set_up {
        return Ok(Readiness::Waiting);
    }
    if !is_busy && (!is_set_up || lacks_grants(&mut session).await?) {
        let mut statements = vec![
            create_if_missing(reader.as_str(), "NOLOGIN"),
            format!(
                "GRANT CONNECT ON DATABASE {} TO {}",
                Ident::of(tenant).quoted(),
                reader.quoted()
            ),
            grant_statement(),
        ];
        statements.extend((!has_guard).then(|| GUARD.to_owned()));
        // A migration that changes the same catalog row at the same time would fail.
        let granting = host.in_one_transaction(tenant.as_str(), &statements);
        executor.with_tenant_lock_read_only(tenant, granting).await?;
    }
    if let Some(privilege) = write_privilege(&mut session, &reader).await? {
        return Ok(Readiness::CanWrite(privilege));
    }
    let functions: Option<String> = sqlx::query_scalar(RUN_AS_OWNER)
        .bind(reader.as_str())
        .fetch_one(&mut session)
        .await?;
    let warning = |functions| {
        format!(
            "PostgreSQL cannot keep these SECURITY DEFINER functions from writing, and the login can call them: {functions}"
        )
    };
    Ok(Readiness::Ready(functions.map(warning).unwrap_or_default()))
}

/// Disables the tenant's read-only logins and ends their sessions, if they could change data.
pub(crate) async fn disable_unsafe_readers(host: &Instance, tenant: &TenantId) -> Result<(), Error> {
    let mut readers = roles::all(host).await?;
    readers.retain(|role| role.tenant == *tenant && role.access == Access::ReadOnly);
    if readers.is_empty() {
        return Ok(());
    }
    let mut session = host.control(tenant.as_str()).await?;
    let privilege = write_privilege(&mut session, &Ident::reader(tenant)).await?;
    if privilege.is_some() {
        for role in &readers {
            roles::disable(host, &role.name).await?;
        }
    }
    Ok(())
}

async fn write_privilege(session: &mut PgConnection, reader: &Ident) -> Result<Option<String>, Error> {
    let privilege = sqlx::query_scalar(CAN_WRITE).bind(reader.as_str());
    Ok(privilege.fetch_optional(session).await?)
}

async fn lacks_grants(session: &mut PgConnection) -> Result<bool, Error> {
    Ok(!sqlx::query(sqlx::AssertSqlSafe(grants()))
        .fetch_all(session)
        .await?
        .is_empty())
}

fn grants() -> String {
    GRANTS.replace("$state", crate::schema::privileges::STATE)
}
