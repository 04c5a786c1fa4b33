//! Decides which settings a server can take, and gives them to a database.
//!
//! An adopted database keeps all its settings and those of its old logins. Any other database gets no setting of a role,
//! because the old logins cannot reach it. It also gets only the settings that a session could make for itself, so that
//! neither a dump nor another server's operator can turn off the audit log.

use std::collections::BTreeSet;

use reeve_domain::tenant::profile::Setting;

use super::catalog;
use crate::error::Error;
use crate::identifiers::{literal, quoted};
use crate::provision::database_settings::SHARED_LARGE_OBJECTS;
use crate::server::{Server, Statement};

/// For the parameter `$1` and the role `$2`: the parameter's context, whether the account may set it, and whether it is
/// an extension's. Then whether the account can act as the role and can alter it, or NULL if there is no such role.
const FACTS: &str = "SELECT coalesce((SELECT context FROM pg_settings WHERE lower(name) = $1), ''), \
        has_parameter_privilege($1, 'SET'), \
        split_part($1, '.', 1) IN ('reeve', 'pgaudit', 'auto_explain') OR CASE WHEN strpos($1, '.') > 0 \
            THEN split_part($1, '.', 1) IN (SELECT name::text FROM pg_available_extensions) ELSE false END, \
        pg_has_role(r.oid, 'USAGE') AND pg_has_role(r.oid, CASE WHEN major >= 16 THEN 'SET' ELSE 'MEMBER' END), \
        CASE WHEN r.oid IS NOT NULL THEN current_setting('is_superuser')::boolean OR r.rolname = session_user \
            OR NOT r.rolsuper AND (major < 16 OR pg_has_role(r.oid, 'MEMBER WITH ADMIN OPTION')) END \
    FROM (SELECT current_setting('server_version_num')::integer / 10000) AS v (major) \
        LEFT JOIN pg_roles r ON r.rolname::text = $2";
/// The extensions of which any session may change every parameter. A session lists those only once it has used them.
const HARMLESS_PREFIXES: [&str; 1] = ["pg_trgm."];
/// `SET` would read the entire value of one of these lists as one name.
const LISTS: [&str; 4] =
    ["search_path", "temp_tablespaces", "local_preload_libraries", "session_preload_libraries"];

pub(crate) struct Sorted {
    pub taken: Vec<Setting>,
    /// One sentence for each reason. It names no value that may be a secret.
    pub obstacles: Vec<String>,
}

/// Separates the settings that a database of this server can get from those that it cannot.
pub(crate) async fn sort(server: &Server, is_adopted: bool, settings: &[Setting]) -> Result<Sorted, Error> {
    let (mut taken, mut obstacles) = (Vec::new(), BTreeSet::new());
    let account = quoted(&server.connector().account);
    for setting in settings {
        let name = setting.name.to_ascii_lowercase();
        // A channel decides about large objects.
        if !is_adopted && (setting.role.is_some() || name == SHARED_LARGE_OBJECTS) {
            continue;
        }
        let facts = sqlx::query_as(FACTS).bind(&name).bind(setting.role.as_deref());
        let (context, is_granted, is_of_extension, is_usable, can_be_altered): (
            String,
            bool,
            bool,
            Option<bool>,
            Option<bool>,
        ) = facts.fetch_one(server).await?;
        let is_unprivileged = context == "user" || name == "role";
        let is_harmless = match (context.as_str(), setting.is_custom()) {
            ("user", _) => name != "local_preload_libraries",
            ("", true) => !is_of_extension || HARMLESS_PREFIXES.iter().any(|prefix| name.starts_with(prefix)),
            _ => false,
        };
        let is_one_line =
            !setting.name.contains(char::is_control) && !setting.value.contains(char::is_control);
        let shown = name.replace(char::is_control, "?");
        let mut found = Vec::new();
        if !(is_adopted || is_harmless && is_one_line) {
            found.push(format!(
                "the setting {shown} would be lost, because a tenant cannot have it on this server"
            ));
        } else if !is_unprivileged && !is_granted {
            found.push(format!(
                "the setting {shown} would be lost; run GRANT SET ON PARAMETER {shown} TO {account}"
            ));
        } else if context == "user" && !is_valid(server, &name, &setting.value).await? {
            let value =
                if setting.is_registrable() { literal(&setting.value) } else { "its value".to_owned() };
            found.push(format!("the setting {shown} would be lost, because the server rejects {value}"));
        }
        if let Some(role) = &setting.role {
            let (is_able, grant) = match is_unprivileged {
                true => {
                    (is_usable, crate::roles::grant_advice(server.connector().major, &quoted(role), &account))
                }
                false => (can_be_altered, format!("GRANT {} TO {account} WITH ADMIN OPTION", quoted(role))),
            };
            match is_able {
                // The role has been dropped.
                None => continue,
                Some(true) => {}
                Some(false) => found
                    .push(format!("the settings that {role} has in the database would be lost; run {grant}")),
            }
        }
        if found.is_empty() {
            taken.push(Setting { is_unprivileged, is_granted, ..setting.clone() });
        }
        obstacles.extend(found);
    }
    Ok(Sorted { taken, obstacles: obstacles.into_iter().collect() })
}

/// Whether the server accepts this value for a parameter that any session may change.
pub(super) async fn is_valid(server: &Server, name: &str, value: &str) -> Result<bool, Error> {
    // The tenant's database may have a configuration that the database `postgres` lacks.
    if name == "default_text_search_config" {
        return Ok(true);
    }
    let tried = sqlx::query("SELECT pg_catalog.set_config($1, $2, true) IS NULL").bind(name).bind(value);
    match tried.execute(server).await.map_err(Error::from) {
        Ok(_) => Ok(true),
        Err(error) if error.is_permanent() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Gives the database these settings, and resets its others. Returns the obstacles to those that it has left out.
pub(super) async fn replace(
    server: &Server,
    is_adopted: bool,
    database: &str,
    wanted: &[Setting],
) -> Result<Vec<String>, Error> {
    let current = catalog::read(server, database).await?.settings;
    let has = |one: &Setting| current.iter().any(|other| other.is_like(one) && other.value == one.value);
    let missing: Vec<Setting> = wanted.iter().filter(|one| !has(one)).cloned().collect();
    let is_surplus =
        |one: &Setting| one.name != SHARED_LARGE_OBJECTS && !wanted.iter().any(|other| other.is_like(one));
    let surplus: Vec<Setting> = current.iter().filter(|one| is_surplus(one)).cloned().collect();
    let (missing, surplus) = (sort(server, is_adopted, &missing).await?, sort(server, true, &surplus).await?);
    let mut statements: Vec<Statement> = surplus.taken.iter().map(|one| reset(database, one)).collect();
    statements.extend(missing.taken.iter().map(|one| set(database, one)));
    if !statements.is_empty() {
        server.execute_ending_blockers("postgres", &statements).await?;
    }
    Ok(missing.obstacles)
}

pub(super) fn connection_limit(database: &str, limit: i32) -> Statement {
    format!("ALTER DATABASE {} CONNECTION LIMIT {limit}", quoted(database))
}

pub(super) fn set(database: &str, setting: &Setting) -> Statement {
    let (alter, name, value) = (alter(database, setting), quoted(&setting.name), literal(&setting.value));
    match LISTS.contains(&setting.name.to_ascii_lowercase().as_str()) {
        true => format!(
            "SELECT pg_catalog.set_config({}, {value}, true); {alter} SET {name} FROM CURRENT; \
             SET LOCAL ROLE NONE; SET LOCAL {name} TO DEFAULT",
            literal(&setting.name)
        ),
        false => format!("{alter} SET {name} = {value}; SET LOCAL ROLE NONE"),
    }
}

fn reset(database: &str, setting: &Setting) -> Statement {
    format!("{} RESET {}; SET LOCAL ROLE NONE", alter(database, setting), quoted(&setting.name))
}

fn alter(database: &str, setting: &Setting) -> String {
    let database = quoted(database);
    match &setting.role {
        // A member of a role may not alter that role, but the role may change its own settings.
        Some(role) if setting.is_unprivileged => {
            format!("SET LOCAL ROLE {}; ALTER ROLE CURRENT_USER IN DATABASE {database}", quoted(role))
        }
        Some(role) => format!("ALTER ROLE {} IN DATABASE {database}", quoted(role)),
        None => format!("ALTER DATABASE {database}"),
    }
}
