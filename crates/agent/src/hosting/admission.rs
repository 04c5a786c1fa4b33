//! Who may log in: by `pg_hba.conf` on an own server, and by `CONNECT` on an external one.

use reeve_database::Error;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_domain::TenantId;
use reeve_host::sessions;
use sqlx::PgConnection;

use super::Hosting;

/// A condition on `pg_stat_activity`: the account may terminate this session. Trying any other fails the statement.
pub(crate) const MAY_END: &str =
    "(current_setting('is_superuser')::bool OR usesysid IN (SELECT oid FROM pg_roles WHERE NOT rolsuper))";

impl Hosting {
    /// Whether a step has opened the tenant here, and none has closed it since. It may be blocked all the same.
    pub fn has_rules(&self, tenant: &TenantId) -> bool {
        match self {
            Hosting::Own(host) => host.hba().allowlist_of(tenant).is_some(),
            Hosting::External(external) => external.admission().has_rules(tenant),
        }
    }

    /// Whether the tenant is suspended, fenced, or closed for a move.
    pub fn is_blocked(&self, tenant: &TenantId) -> bool {
        match self {
            Hosting::Own(host) => host.hba().blocked().contains(tenant),
            Hosting::External(external) => external.admission().is_blocked(tenant),
        }
    }

    /// Logs in as one of the tenant's logins, as its services do.
    pub async fn as_tenant(
        &self,
        tenant: &TenantId,
        login: RoleSuffix,
        password: &str,
    ) -> Result<PgConnection, Error> {
        match self {
            Hosting::Own(host) => host.as_tenant(tenant, login, password).await,
            Hosting::External(external) => external.as_tenant(tenant, login, password).await,
        }
    }

    /// Ends all sessions of these logins, and waits until they are gone.
    pub async fn end_all_of(&self, logins: &[Ident]) -> Result<(), Error> {
        match self {
            Hosting::Own(host) => sessions::end_all_of(host, logins).await,
            Hosting::External(external) => external.end_all_of(logins).await,
        }
    }
}
