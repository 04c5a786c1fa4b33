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
const CAN_CONNECT: &str =
    "SELECT coalesce(has_database_privilege(to_regrole($1)::oid, current_database(), 'CONNECT'), false)";

/// Whether read-only logins can be admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    Ready,
    /// It lacks privileges, which cannot be granted while a step changes the database.
    Waiting,
    /// It has this privilege, which could change data.
    CanWrite(String),
}

/// Brings the reader's privileges up to date, if the tenant has a reader. Each migration's transaction ends with it.
pub(crate) fn grant_statement() -> String {
    format!(
        "DO $reeve$ DECLARE change text; BEGIN
            IF to_regrole(left(current_database(), 14) || '_read') IS NULL THEN RETURN; END IF;
            FOR change IN {GRANTS} LOOP EXECUTE change; END LOOP;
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
    if is_busy && !can_connect {
        return Ok(Readiness::Waiting);
    }
    if !is_busy && (!can_connect || lacks_grants(&mut session).await?) {
        let statements = [
            create_if_missing(reader.as_str(), "NOLOGIN"),
            format!(
                "GRANT CONNECT ON DATABASE {} TO {}",
                Ident::of(tenant).quoted(),
                reader.quoted()
            ),
            grant_statement(),
        ];
        // A migration that changes the same catalog row at the same time would fail.
        let granting = host.in_one_transaction(tenant.as_str(), &statements);
        executor.with_tenant_lock_read_only(tenant, granting).await?;
    }
    let privilege = write_privilege(&mut session, &reader).await?;
    Ok(privilege.map_or(Readiness::Ready, Readiness::CanWrite))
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
    Ok(!sqlx::query(GRANTS).fetch_all(session).await?.is_empty())
}
