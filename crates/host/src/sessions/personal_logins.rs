//! Disables personal logins, and ends their sessions, also those that are still connecting.

use reeve_database::Error;
use reeve_database::identifiers::Ident;
use reeve_database::logins::reader::write_privilege;
use reeve_database::logins::roles;
use reeve_database::roles::expiring;
use reeve_domain::TenantId;
use reeve_domain::login::Access;

use crate::handle::Host;
use crate::sessions::end_all_of;

/// Disables one login, and ends its sessions.
pub async fn disable(host: &Host, role: &Ident) -> Result<(), Error> {
    expiring::disable(host.server(), role, 0).await?;
    end_all_of(host, std::slice::from_ref(role)).await
}

/// Disables a tenant's read-write logins, and ends their sessions.
pub async fn disable_writers(host: &Host, tenant: &TenantId) -> Result<(), Error> {
    for role in roles::all(host.server()).await? {
        if role.tenant == *tenant && role.access == Access::ReadWrite {
            disable(host, &role.name).await?;
        }
    }
    Ok(())
}

/// Disables the tenant's read-only logins and ends their sessions, if they could change data.
pub async fn disable_unsafe_readers(host: &Host, tenant: &TenantId) -> Result<(), Error> {
    let mut readers = roles::all(host.server()).await?;
    readers.retain(|role| role.tenant == *tenant && role.access == Access::ReadOnly);
    if readers.is_empty() {
        return Ok(());
    }
    let mut session = host.server().control(tenant.as_str()).await?;
    let privilege = write_privilege(&mut session, &Ident::reader(tenant)).await?;
    if privilege.is_some() {
        for role in &readers {
            disable(host, &role.name).await?;
        }
    }
    Ok(())
}
