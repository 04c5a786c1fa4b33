//! Finds the database of a tenant, and the tenant of a database.
//!
//! A database that Reeve created is named after its tenant's id. An adopted database keeps its name. The comment on
//! the tenant's role `…_former` holds that name, so that every agent of the server can read it. See `adoption::record`.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use reeve_domain::TenantId;

use super::Server;
use super::sharing::FOREIGN;
use crate::error::Error;
use crate::identifiers;

macro_rules! adopted {
    () => {
        "(SELECT left(rolname, 14) AS tenant, split_part(head, chr(10), 2)::name AS datname, c.objoid AS former, \
            split_part(split_part(head, chr(10), 1), ' ', 4) = 'sealed' AS is_sealed, \
            split_part(split_part(head, chr(10), 1), ' ', 5) = 'account' AS is_used_by_account, \
            string_to_array(split_part(split_part(head, chr(10), 1), ' ', 6), ',') AS poolers \
        FROM pg_catalog.pg_shdescription c, pg_catalog.pg_get_userbyid(c.objoid) AS rolname, \
            substr(c.description, 1, 300) AS head \
        WHERE c.classoid = 'pg_catalog.pg_authid'::pg_catalog.regclass \
            AND substr(rolname, 15) = '_former' AND starts_with(head, 'reeve adoption '))"
    };
}

/// A subquery with one row for each adopted tenant, of any cluster. Its columns are `tenant`, `datname`, `former` (the
/// role's OID), `is_sealed`, `is_used_by_account` and `poolers` (the OIDs of the logins that sealing spares, as text).
pub const ADOPTED: &str = adopted!();

/// An SQL expression of type `text` for the id of the tenant whose database, or side database, the session is in.
pub const THIS_TENANT: &str = concat!(
    "(CASE WHEN starts_with(current_database(), 't_') AND current_database() ~ '^t_[0-9a-f]{12}(_|$)' \
        THEN left(current_database(), 14) \
        ELSE coalesce((SELECT min(this.tenant) FROM ",
    adopted!(),
    " this WHERE this.datname = current_database()), left(current_database(), 14)) END)"
);

/// Replaces `{this_tenant}` in `sql` with [`THIS_TENANT`], for a caller that has a session but no [`Server`].
pub(crate) fn with_this_tenant(sql: &str) -> String {
    sql.replace("{this_tenant}", THIS_TENANT)
}

const ADOPTIONS: &str = "SELECT tenant, is_sealed FROM {adopted} a WHERE (former IN {our_roles}) IS TRUE";

/// Whether an adopted database still admits the logins that it had before the adoption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adoption {
    Unsealed,
    Sealed,
}

/// The names of this cluster's adopted databases. All clones of a [`Server`] share them.
#[derive(Clone, Default)]
pub(super) struct AdoptedNames(Arc<RwLock<Names>>);

#[derive(Default)]
struct Names {
    by_tenant: BTreeMap<TenantId, String>,
    /// Counts the calls of [`Server::note_adopted`], so that an older query's result does not undo one.
    changes: u64,
}

impl Server {
    /// The name of the tenant's database. It can be any text, so quote it.
    pub fn database(&self, tenant: &TenantId) -> String {
        self.adopted.0.read().by_tenant.get(tenant).cloned().unwrap_or_else(|| tenant.to_string())
    }

    /// Like [`Server::database`], for an id as the registry sent it. Any other text is returned unchanged.
    pub fn database_of(&self, tenant_id: &str) -> String {
        TenantId::parse(tenant_id).map_or_else(|_| tenant_id.to_owned(), |tenant| self.database(&tenant))
    }

    /// The tenant that is served from the database with this name. `None` for a side database.
    pub fn tenant_served_from(&self, database: &str) -> Option<TenantId> {
        self.tenant_of_database(database).filter(|tenant| self.database(tenant) == database)
    }

    /// Whether any of this cluster's databases on the server was adopted.
    pub(crate) fn has_adopted(&self) -> bool {
        !self.adopted.0.read().by_tenant.is_empty()
    }

    pub fn is_adopted(&self, tenant: &TenantId) -> bool {
        self.adopted.0.read().by_tenant.contains_key(tenant)
    }

    /// The tenant whose database, or side database, has this name.
    pub fn tenant_of_database(&self, database: &str) -> Option<TenantId> {
        identifiers::tenant_of(database).or_else(|| {
            let names = self.adopted.0.read();
            names.by_tenant.iter().find(|(_, name)| *name == database).map(|(tenant, _)| tenant.clone())
        })
    }

    /// Remembers that the tenant's database has this name. With `None`, it is named after the tenant.
    pub fn note_adopted(&self, tenant: &TenantId, database: Option<&str>) {
        let mut names = self.adopted.0.write();
        names.changes += 1;
        match database {
            Some(database) => names.by_tenant.insert(tenant.clone(), database.to_owned()),
            None => names.by_tenant.remove(tenant),
        };
    }

    /// Reads the names of the adopted databases from the server. Call it before any other work on a shared server, and
    /// again whenever another agent may have acted.
    pub async fn load_adopted(&self) -> Result<(), Error> {
        if !self.is_shared() {
            return Ok(());
        }
        let query = "SELECT tenant, datname::text FROM {adopted} a WHERE (former IN {our_roles}) IS TRUE";
        loop {
            let changes = self.adopted.0.read().changes;
            let rows: Vec<(String, String)> = sqlx::query_as(self.fill(query)).fetch_all(self).await?;
            let parse = |(tenant, name): (String, String)| Some((TenantId::parse(&tenant).ok()?, name));
            let mut names = self.adopted.0.write();
            if names.changes == changes {
                names.by_tenant = rows.into_iter().filter_map(parse).collect();
                return Ok(());
            }
        }
    }
}

/// This cluster's adopted tenants, according to the records on the server.
pub async fn adoptions(server: &Server) -> Result<BTreeMap<TenantId, Adoption>, Error> {
    if !server.has_adopted() {
        return Ok(BTreeMap::new());
    }
    let rows: Vec<(String, bool)> = sqlx::query_as(server.fill(ADOPTIONS)).fetch_all(server).await?;
    let parse = |(id, is_sealed): (String, bool)| {
        let adoption = if is_sealed { Adoption::Sealed } else { Adoption::Unsealed };
        Some((TenantId::parse(&id).ok()?, adoption))
    };
    Ok(rows.into_iter().filter_map(parse).collect())
}

/// Whether the tenant's database was adopted, and still admits its old logins.
pub async fn is_unsealed(server: &Server, tenant: &TenantId) -> Result<bool, Error> {
    Ok(server.is_adopted(tenant) && adoptions(server).await?.get(tenant) == Some(&Adoption::Unsealed))
}

/// Fails if the tenant was adopted, and the database of that name does not belong to this cluster. Call it before a
/// statement that changes the tenant's database. Names that begin with a tenant's id are checked in every script, but
/// an adopted name can be any text.
pub async fn refuse_foreign_database(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    if !server.is_adopted(tenant) {
        return Ok(());
    }
    let query = "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1 AND oid NOT IN {our_databases})";
    let database = server.database(tenant);
    let is_foreign: bool = sqlx::query_scalar(server.fill(query)).bind(&database).fetch_one(server).await?;
    if is_foreign {
        let owner = server.owner_role();
        let why = format!(
            "Reeve does not change database {database}, because {owner} does not own it; if it is this tenant's \
             database, make {owner} its owner again"
        );
        return Err(Error::permanent(FOREIGN, why));
    }
    Ok(())
}
