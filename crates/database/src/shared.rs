//! Claims a shared server for one group of a cluster, and lists the cluster's tenants there.

use std::collections::BTreeSet;

use reeve_domain::TenantId;

pub use crate::conversion::take_from_external;
use crate::error::Error;
use crate::identifiers::literal;
use crate::server::Server;
use crate::server::capabilities::Capability;
pub use crate::server::sharing::FOREIGN;
use crate::server::sharing::{Sharing, foreign};
use crate::{provision, roles};

/// The error code for a server that is already used by another group of the cluster.
pub const CLAIMED: &str = "CLAIMED";

/// Selects the comment on the cluster's marker role `$1`, and whether the admin account has that role's privileges.
const MARK: &str = "SELECT coalesce(shobj_description(oid, 'pg_authid'), ''), pg_has_role(oid, 'USAGE') \
    FROM pg_roles WHERE rolname = $1";
const FOREIGN_CONTROL_OBJECTS: &str = "SELECT 'role ' || rolname FROM pg_roles \
        WHERE rolname = {owner} AND oid NOT IN {our_roles} \
    UNION ALL SELECT 'database ' || datname FROM pg_database WHERE datname = $1 AND oid NOT IN {our_databases}";
const TENANTS: &str = "SELECT datname::text FROM pg_database WHERE oid IN {our_databases} \
    UNION SELECT rolname::text FROM pg_roles WHERE (oid IN {our_roles}) IS TRUE";

/// Creates the cluster's control roles and its canary database. Safe to repeat, and needs no lock.
pub async fn claim(server: &Server) -> Result<(), Error> {
    create_control_roles(server).await?;
    provision::create_canary(&server.observer()).await
}

/// Creates the cluster's marker role and owner role, unless they exist.
pub(crate) async fn create_control_roles(server: &Server) -> Result<(), Error> {
    let (sharing, server) = (server.require_sharing()?, &server.observer());
    if !is_claimed(server, sharing).await? {
        let mark = &sharing.mark;
        let member = match server.capabilities().has(Capability::ActAsAnyRole) {
            true => "",
            false => " ROLE CURRENT_USER",
        };
        let statements = [
            format!("CREATE ROLE {mark} NOLOGIN INHERIT{member}"),
            format!(
                "COMMENT ON ROLE {mark} IS {}",
                literal(&format!("{}{}", sharing.claim_start(), sharing.group))
            ),
        ];
        let created = server.in_one_transaction("postgres", &statements).await;
        // Ignore a failure if another agent created the marker role first.
        if !is_claimed(server, sharing).await? {
            created?;
        }
    }
    let owner = roles::create_if_missing(server.owner_role(), &roles::joined(server, "NOLOGIN"));
    server.in_one_transaction("postgres", &[owner]).await
}

/// Fails if [`claim`] would refuse the server. Changes nothing.
pub async fn check_claim(server: &Server) -> Result<(), Error> {
    has_claim(server).await.map(drop)
}

/// Whether the group has claimed this server. Fails in the same cases as [`check_claim`].
pub async fn has_claim(server: &Server) -> Result<bool, Error> {
    is_claimed(&server.observer(), server.require_sharing()?).await
}

/// The tenants for which this cluster has a database or a group role on the server. The shadow database is not listed:
/// it has a tenant id, but is only a scratch database.
pub async fn tenants(server: &Server) -> Result<BTreeSet<TenantId>, Error> {
    let names: Vec<String> = sqlx::query_scalar(server.fill(TENANTS)).fetch_all(server).await?;
    let shadow = server.shadow_id();
    let ids = names.iter().filter_map(|name| TenantId::parse(name).ok());
    Ok(ids.filter(|id| *id != shadow).collect())
}

async fn is_claimed(server: &Server, sharing: &Sharing) -> Result<bool, Error> {
    let (mark, owner, canary) = (&sharing.mark, server.owner_role(), server.canary());
    let found: Option<(String, bool)> = sqlx::query_as(MARK).bind(mark).fetch_optional(server).await?;
    if let Some((comment, is_member)) = &found {
        let Some(group) = comment.strip_prefix(&sharing.claim_start()) else {
            return Err(foreign(&format!("role {mark}")));
        };
        if group != sharing.group {
            let why = format!(
                "the group {group} of this cluster already uses this server; a spare agent needs that group's name. \
                 If that group was removed, run this on the server first: DROP DATABASE {canary}; DROP ROLE {owner}, {mark}"
            );
            return Err(Error::permanent(CLAIMED, why));
        }
        if !is_member {
            let why = format!(
                "another account created this cluster's roles on the server; use that account, or have it grant \
                 {mark} and the cluster's other roles to the current account WITH ADMIN OPTION"
            );
            return Err(Error::permanent("ACCOUNT", why));
        }
    }
    let others = sqlx::query_scalar(server.fill(FOREIGN_CONTROL_OBJECTS)).bind(canary);
    let others: Vec<String> = others.fetch_all(server).await?;
    match others.is_empty() {
        true => Ok(found.is_some()),
        false => Err(foreign(&others.join(", "))),
    }
}
