//! Disables personal logins and ends their sessions, including sessions that are still connecting.

use reeve_database::Error;
use reeve_database::identifiers::Ident;
use reeve_database::logins::reader::write_privilege;
use reeve_database::logins::roles;
use reeve_database::roles::expiring;
use reeve_domain::TenantId;
use reeve_domain::access::database_login::Access;

use super::Hosting;

/// Disables one login, and ends its sessions.
pub(crate) async fn one(hosting: &Hosting, role: &Ident) -> Result<(), Error> {
    expiring::disable(hosting.server(), role, 0).await?;
    hosting.end_all_of(std::slice::from_ref(role)).await
}

/// Disables a tenant's read-write logins, and ends their sessions.
pub(crate) async fn writers(hosting: &Hosting, tenant: &TenantId) -> Result<(), Error> {
    for role in roles::all(hosting.server()).await? {
        if role.tenant == *tenant && role.access == Access::ReadWrite {
            one(hosting, &role.name).await?;
        }
    }
    Ok(())
}

/// If the tenant's reader role is able to change data, disables the tenant's read-only logins and ends their sessions.
pub(crate) async fn unsafe_readers(hosting: &Hosting, tenant: &TenantId) -> Result<(), Error> {
    let mut readers = roles::all_of(hosting.server(), tenant).await?;
    readers.retain(|role| role.access == Access::ReadOnly);
    if readers.is_empty() {
        return Ok(());
    }
    let mut session = hosting.server().control(&hosting.server().database(tenant)).await?;
    let privilege = write_privilege(&mut session, &Ident::reader(tenant)).await?;
    if privilege.is_some() {
        for role in &readers {
            one(hosting, &role.name).await?;
        }
    }
    Ok(())
}
