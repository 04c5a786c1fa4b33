//! Gives a restored database the grants that the adopted one has outside its dump, so that the old logins work as before.

use reeve_domain::TenantId;
use reeve_domain::consequence::some_names;
use reeve_domain::tenant::profile::Profile;
use sqlx::Connection;

use super::apply::Editor;
use super::logins::enlist;
use super::objects::{Access, DATABASE_KEY, Defaults, Grant, Kind, Object, defaults_of, set_defaults};
use super::record::Record;
use super::take_over::survey;
use crate::error::Error;
use crate::progress::Progress;
use crate::publications::execute;
use crate::server::Server;

const OLD_GRANTS: &str = include_str!("old_grants.sql");
const DENIED_GRANTS: &str = include_str!("denied_grants.sql");
/// A missing file, an I/O error, and a corrupt table or index. These must not prevent a restore.
const DAMAGED: [&str; 4] = ["58P01", "58030", "XX001", "XX002"];

/// The profile that the tenant's database had when it was adopted. `None` unless it is adopted.
pub async fn recorded_profile(server: &Server, tenant: &TenantId) -> Result<Option<Profile>, Error> {
    Ok(read(server, tenant).await?.map(|record| Profile { is_adopted: true, ..record.properties }))
}

/// Prepares the database `incoming` to take the adopted database's place. `CONNECT` is left to `admission`.
pub async fn prepare_swap(server: &Server, tenant: &TenantId, incoming: &str) -> Result<(), Error> {
    if server.is_adopted(tenant) {
        // A grant on the live database would stay behind with it.
        enlist(server, tenant).await?;
    }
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
    let objects = editor.objects().await?;
    let mut statements = set_defaults(&objects, renaming.owner(), &of_former_owner(&record, &objects));
    statements.extend(super::old_tool::share_new_objects(renaming, &found));
    editor.run("the default privileges", &statements).await?;
    editor.run("the history table", &super::old_tool::add_triggers(&record, &objects)).await
}

/// The former owner's default privileges: those of the tenant's owner role, without the automatic ones that an adoption
/// gives only to that role.
fn of_former_owner(record: &Record, objects: &[Object]) -> Defaults {
    let (renaming, group) = (&record.renaming, record.renaming.group());
    let mut defaults = defaults_of(objects, &renaming.ddl());
    let automatic = [("SEQUENCES", "UPDATE"), ("FUNCTIONS", "EXECUTE"), ("TYPES", "USAGE")]
        .map(|(kind, privilege)| ((kind.to_owned(), String::new()), Grant::of_role(&group, privilege)));
    if !automatic.iter().all(|(key, grant)| defaults.get(key).is_some_and(|all| all.contains(grant))) {
        return defaults;
    }
    for (key, grant) in automatic {
        let mut before = record.defaults.iter().filter(|(known, _)| *known == key).flat_map(|(_, all)| all);
        let is_teams = before.any(|one| {
            one.privilege == grant.privilege
                && one.role().is_some_and(|role| renaming.applications.contains(role))
        });
        if !is_teams {
            defaults.entry(key).or_default().retain(|one| *one != grant);
        }
    }
    defaults
}

/// Revokes in the restored database `incoming` each privilege on a table or a column that reaches an old login, and that
/// the live database denies. Returns a warning that names them.
pub async fn repeat_revocations(
    server: &Server,
    tenant: &TenantId,
    incoming: &str,
) -> Result<Option<String>, Error> {
    if !server.is_adopted(tenant) {
        return Ok(None);
    }
    let mut restored = server.control(incoming).await?;
    let grants: String = sqlx::query_scalar(server.fill(OLD_GRANTS)).fetch_one(&mut restored).await?;
    let mut live = server.control(&server.database(tenant)).await?;
    let denied = sqlx::query_as(DENIED_GRANTS).bind(grants).fetch_all(&mut live).await;
    let denied: Vec<(String, String)> = match denied.map_err(Error::from) {
        Err(error) if DAMAGED.contains(&error.code()) => {
            return Ok(Some(format!(
                "the privileges are the backup's, because the live ones cannot be read: {error}"
            )));
        }
        result => result?,
    };
    let _ = live.close().await;
    let (names, statements): (Vec<String>, Vec<String>) = denied.into_iter().unzip();
    for statement in statements {
        execute(&mut restored, statement).await?;
    }
    let _ = restored.close().await;
    let warning = format!("revoked, as in the replaced database: {}", some_names(&names));
    Ok((!names.is_empty()).then(|| warning.replace(char::is_control, "?")))
}

async fn read(server: &Server, tenant: &TenantId) -> Result<Option<Record>, Error> {
    match server.is_adopted(tenant) {
        true => Record::read(server, tenant).await,
        false => Ok(None),
    }
}
