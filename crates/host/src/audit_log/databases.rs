//! Finds whose a database or a logged session is. On a taken-over server, the names alone do not show that.

use std::fmt;

use reeve_database::Server;
use reeve_domain::TenantId;

use super::line::Line;
use super::{Record, tenant_of};

/// The statements that concern the whole server, in whichever database they run.
const SERVER_WIDE: [&str; 4] = ["CREATE ROLE", "ALTER ROLE", "DROP ROLE", "ALTER SYSTEM"];

/// Holds the server if it was taken over.
#[derive(Clone, Default)]
pub(crate) struct Databases(Option<Server>);

impl Databases {
    pub(crate) fn of(server: &Server) -> Databases {
        Databases(server.is_shared().then(|| server.clone()))
    }

    /// The tenant whose database, or side database, has this name.
    pub(crate) fn tenant(&self, database: &str) -> Option<TenantId> {
        tenant_of(database).or_else(|| self.0.as_ref()?.tenant_of_database(database))
    }

    /// Whether the role or the database with this name is neither Reeve's nor a tenant's.
    pub(crate) fn is_foreign(&self, name: &str) -> bool {
        self.0.is_some() && self.tenant(name).is_none() && !name.starts_with("ctl_")
    }

    /// Whether the line is of a foreign role's session in a foreign database.
    pub(super) fn is_foreign_session(&self, line: &Line) -> bool {
        is_foreign_role(&line.user) && self.is_foreign(&line.dbname)
    }

    /// The tenant, if the line is of an old login's session in an adopted database.
    pub(super) fn tenant_of_old_login(&self, line: &Line) -> Option<TenantId> {
        let server = self.0.as_ref().filter(|_| is_foreign_role(&line.user))?;
        server.tenant_served_from(&line.dbname).filter(|tenant| server.is_adopted(tenant))
    }
}

fn is_foreign_role(role: &str) -> bool {
    !role.is_empty() && tenant_of(role).is_none() && !role.starts_with("ctl_")
}

/// Whether a foreign session's record is kept, because its statement can affect a tenant.
pub(super) fn concerns_tenants(record: &Record) -> bool {
    !record.tenant_id.is_empty() || SERVER_WIDE.contains(&record.action.as_str())
}

impl fmt::Debug for Databases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Databases").field("is_taken_over", &self.0.is_some()).finish()
    }
}
