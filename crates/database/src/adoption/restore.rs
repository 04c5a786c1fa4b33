//! Gives a restored database the grants that the adopted one has outside its dump, so that the old logins work as before.

use reeve_domain::TenantId;
use reeve_domain::tenant::profile::Profile;

use super::apply::Editor;
use super::objects::{Access, DATABASE_KEY, Kind, Object, defaults_of, set_defaults};
use super::record::Record;
use super::take_over::survey;
use crate::error::Error;
use crate::progress::Progress;
use crate::server::Server;

/// The profile that the tenant's database had when it was adopted. `None` unless it is adopted.
pub async fn recorded_profile(server: &Server, tenant: &TenantId) -> Result<Option<Profile>, Error> {
    Ok(read(server, tenant).await?.map(|record| Profile { is_adopted: true, ..record.properties }))
}

/// Prepares the database `incoming` to take the adopted database's place. `CONNECT` is left to `admission`.
pub async fn prepare_swap(server: &Server, tenant: &TenantId, incoming: &str) -> Result<(), Error> {
    let Some(record) = read(server, tenant).await? else {
        return Ok(());
    };
    let found = survey(server, incoming).await?;
    // A closed database is one that a restore has replaced, so it was the tenant's database before.
    if !found.allows_connections {
        return Ok(());
    }
    let progress = Progress::default();
    let mut editor = Editor::open(server, incoming, &progress).await?;
    let renaming = &record.renaming;
    let wanted = |object: &Object| {
        let adopted = record
            .adopted(&object.key())
            .filter(|_| matches!(object.kind, Kind::Database | Kind::BuiltIn))?;
        let is_old =
            |role: &str| *role == renaming.former() || !record.is_sealed && found.roles.contains_key(role);
        let of_old_logins = adopted.grants.iter().filter(|grant| {
            grant.role().is_some_and(is_old) && (object.key() != DATABASE_KEY || grant.privilege != "CONNECT")
        });
        Some(Access::new(&object.access.owner, object.access.grants.iter().chain(of_old_logins).cloned()))
    };
    editor.change_database(wanted).await?;
    if record.is_sealed || !found.is(renaming.owner(), |owner| owner.is_usable) {
        return Ok(());
    }
    // The former owner gives its new objects the same grants as the tenant's owner role does.
    let objects = editor.objects().await?;
    let mut statements = set_defaults(&objects, renaming.owner(), &defaults_of(&objects, &renaming.ddl()));
    statements.extend(super::old_tool::share_new_objects(renaming, &found));
    editor.run("the default privileges", &statements).await?;
    editor.run("the history table", &super::old_tool::add_triggers(&record, &objects)).await
}

async fn read(server: &Server, tenant: &TenantId) -> Result<Option<Record>, Error> {
    match server.is_adopted(tenant) {
        true => Record::read(server, tenant).await,
        false => Ok(None),
    }
}
