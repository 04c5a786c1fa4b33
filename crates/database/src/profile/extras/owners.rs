//! Finds the objects of an adopted database that a restore in place cannot give back to their owners, such as a
//! pooler's function that a superuser owns. `backup::restore::old_owners` gives the others back.

use std::collections::BTreeMap;

use reeve_domain::TenantId;
use reeve_domain::consequence::some_names;
use sqlx::Connection;

use super::is_damage;
use crate::error::Error;
use crate::identifiers::quoted;
use crate::roles::grant_advice;
use crate::server::Server;

const OUT_OF_REACH: &str = include_str!("owners.sql");

/// A row of [`OUT_OF_REACH`].
type Owned = (String, bool, String, String);

/// One sentence for each such owner, with its remedy.
pub(super) async fn obstacles(server: &Server, tenant: &TenantId) -> Result<Vec<String>, Error> {
    if !server.is_adopted(tenant) {
        return Ok(Vec::new());
    }
    let mut found = match read(server, &server.database(tenant)).await {
        Err(error) if is_damage(&error) => Vec::new(),
        result => result?,
    };
    if !found.is_empty() {
        // Every new database gets the objects that a provider has put into `template0`. The canary has only those.
        let of_template = read(server, server.canary()).await?;
        found.retain(|one| !of_template.contains(one));
    }
    let mut by_owner: BTreeMap<(String, bool), (Vec<String>, Vec<String>)> = BTreeMap::new();
    for (owner, is_superuser, object, statements) in found {
        let entry = by_owner.entry((owner, is_superuser)).or_default();
        entry.0.push(object);
        entry.1.push(statements);
    }
    let (major, account) = (server.connector().major, quoted(&server.connector().account));
    let mut obstacles = Vec::new();
    for ((owner, is_superuser), (objects, statements)) in by_owner {
        let remedy = match is_superuser {
            true => format!("a superuser would have to run again: {}", some_names(statements)),
            false => format!("run {}", grant_advice(major, &quoted(&owner), &account)),
        };
        let obstacle = format!("{owner} would no longer own {}; {remedy}", some_names(objects));
        obstacles.push(obstacle.replace(char::is_control, "?"));
    }
    Ok(obstacles)
}

async fn read(server: &Server, database: &str) -> Result<Vec<Owned>, Error> {
    let mut session = server.control(database).await?;
    let found: Vec<Owned> = sqlx::query_as(OUT_OF_REACH).fetch_all(&mut session).await?;
    let _ = session.close().await;
    Ok(found)
}
