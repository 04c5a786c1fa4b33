//! Runs the isolation rules: all of them on a server that the agent manages, and only the catalog rules on an external
//! server.

use std::collections::BTreeMap;

use reeve_database::isolation::streams::{Registered, is_slot_of_move};
use reeve_database::isolation::{AllowedObjects, CheckTarget, begin, database, logins, shared_catalogs};
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::{NotChecked, ObservedFinding, not_checked_with};

use crate::hosting::Hosting;

/// Checks the parts of the server that all databases share.
pub async fn check(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    target: CheckTarget<'_>,
) -> Result<Vec<ObservedFinding>, Error> {
    if let Some(host) = hosting.own() {
        return reeve_host::isolation::check(host, allowed, target).await;
    }
    let server = hosting.server();
    let mut session = begin(server).await?;
    let registered = registered_streams(hosting);
    let mut found = shared_catalogs::check(server, &mut session, allowed, target).await?;
    let registered = registered.or_since(registered_streams(hosting));
    found.retain(|found| !registered.has_slot(&found.subject));
    // `has_slot` recognises a move's slot only in a database that is named after its tenant.
    found.retain(|found| {
        !(is_slot_of_move(&found.subject) && found.tenant.as_ref().is_some_and(|of| server.is_adopted(of)))
    });
    let wanted = hosting.desired_logins().checksums();
    found.extend(logins::check(server, &wanted, &mut session, target).await?.findings);
    Ok(found)
}

/// The rules that [`check`] leaves out. The registry derives the same list from the agent's reported capabilities.
pub fn not_checked(hosting: &Hosting) -> Vec<NotChecked> {
    match hosting.own() {
        Some(_) => Vec::new(),
        None => not_checked_with(|name| has_capability(hosting.server(), name)),
    }
}

fn has_capability(server: &Server, name: &str) -> bool {
    match name {
        reeve_domain::tenant::isolation::SEES_TLS => server.sees_tls(),
        _ => server.capabilities().names().iter().any(|has| has == name),
    }
}

/// Returns the findings that prevent `tenant` from becoming active. A finding may be about the tenant or about the
/// whole server. The cost of this check barely depends on the number of other tenants.
pub async fn check_tenant(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    tenant: &TenantId,
) -> Result<Vec<ObservedFinding>, Error> {
    let mut found = check(hosting, allowed, CheckTarget::One(tenant)).await?;
    found.extend(check_database(hosting, allowed, tenant, &hosting.server().database(tenant)).await?);
    found.retain(|found| found.bars(tenant));
    Ok(found)
}

/// Checks a side database, which is a database that a restore or move is loading. Returns the findings that would
/// block the tenant once the side database replaces the tenant's current database.
pub async fn check_side_database(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    tenant: &TenantId,
    database: &str,
) -> Result<Vec<ObservedFinding>, Error> {
    let server = hosting.server();
    let target = CheckTarget::One(tenant);
    let mut found = shared_catalogs::check(server, &mut begin(server).await?, allowed, target).await?;
    // A finding about another database must not keep a tenant from being restored.
    found.retain(|found| found.subject.contains(database));
    found.extend(check_database(hosting, allowed, tenant, database).await?);
    found.retain(|found| found.bars(tenant));
    Ok(found)
}

/// Checks the objects inside one of a tenant's databases.
pub async fn check_database(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    tenant: &TenantId,
    database: &str,
) -> Result<Vec<ObservedFinding>, Error> {
    let streams = || registered_streams(hosting);
    database::check(hosting.server(), allowed, tenant, database, streams).await
}

fn registered_streams(hosting: &Hosting) -> Registered {
    let known = hosting.streams().registered.lock().clone();
    Registered(known.or_else(|| (!hosting.has_streams()).then(BTreeMap::new)))
}
