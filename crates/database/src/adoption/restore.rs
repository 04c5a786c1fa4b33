//! Gives a restored database what the adopted one has outside its dump, so that the old logins work as before.

use reeve_domain::TenantId;

use super::REFUSED;
use super::apply::Editor;
use super::objects::{Access, DATABASE_KEY, Kind, Object, defaults_of, set_defaults};
use super::obstacles::of_properties;
use super::record::Record;
use super::survey::{Properties, Survey};
use super::take_over::survey;
use crate::error::Error;
use crate::progress::Progress;
use crate::provision;
use crate::server::Server;

/// For an adopted tenant, the options of `CREATE DATABASE` that follow `TEMPLATE template0`.
///
/// Fails if the agent could not copy the database's settings, so that a drill does not pass where a restore would fail.
pub async fn create_options(server: &Server, tenant: &TenantId) -> Result<Option<String>, Error> {
    Ok(read(server, tenant).await?.map(|(_, properties)| properties.create_options()))
}

/// Prepares the database `incoming` to take the adopted database's place. `CONNECT` is left to `admission`.
pub async fn prepare_swap(server: &Server, tenant: &TenantId, incoming: &str) -> Result<(), Error> {
    let Some((record, properties)) = read(server, tenant).await? else {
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
    let mut statements = properties.add_settings(incoming, &found);
    if !record.is_sealed && found.is(renaming.owner(), |owner| owner.is_usable) {
        // The former owner gives its new objects the same grants as the tenant's owner role does.
        let objects = editor.objects().await?;
        statements.extend(set_defaults(&objects, renaming.owner(), &defaults_of(&objects, &renaming.ddl())));
        statements.extend(super::old_tool::share_new_objects(renaming, &found));
    }
    editor.run("the settings of the adopted database", &statements).await
}

/// The record, and the database's properties. They come from the record if the database is lost.
async fn read(server: &Server, tenant: &TenantId) -> Result<Option<(Record, Properties)>, Error> {
    if !server.is_adopted(tenant) {
        return Ok(None);
    }
    let Some(record) = Record::read(server, tenant).await? else {
        return Ok(None);
    };
    let live = match provision::exists(server, tenant).await? {
        true => Survey::read(server, &record.database).await?,
        false => None,
    };
    let obstacles = live.as_ref().map(|live| of_properties(server, live)).unwrap_or_default();
    if !obstacles.is_empty() {
        return Err(Error::permanent(REFUSED, obstacles.join(". ")));
    }
    let properties = live.map_or_else(|| record.properties.clone(), |live| live.properties);
    Ok(Some((record, properties)))
}
