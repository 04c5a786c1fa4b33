//! Finds the settings that a server has for its applications, such as `app.region`. `pg_settings` lists none of them.
//!
//! Every login can read a database's settings, so a value that looks like a secret never leaves its server.

use reeve_domain::tenant::database_settings::DatabaseSettings;
use sqlx::Row;

use crate::error::Error;
use crate::identifiers::{literal, ours};
use crate::server::Server;

/// Stands for a value that may be a secret.
const SECRET: &str = "\u{1}secret";
/// Stands for any other value in a dry run, whose profiles pass through the registry.
const UNSHOWN: &str = "\u{1}unshown";

const NAMES: &str = include_str!("custom.sql");
const CAN_READ_FILES: &str = "SELECT has_table_privilege('pg_file_settings', 'SELECT') \
    AND has_function_privilege('pg_show_all_file_settings()', 'EXECUTE')";
const IN_FILES: &str = "SELECT name FROM pg_file_settings WHERE strpos(name, '.') > 0";
/// The prefixes of Reeve, and of libraries that a server may not list as extensions.
const LIBRARIES: &str =
    "reeve pgaudit auto_explain auth_delay passwordcheck sepgsql basebackup_to_shell basic_archive";
/// A secret's name contains one of these, or has one of the short words between its dots and underscores.
const SECRET_PARTS: &str = "secret passw passphrase token credential apikey private conninfo";
const SECRET_WORDS: &str = "key keys pass pw pwd salt pepper hmac jwt dsn";

/// Whether the name is a custom one that belongs to no well-known library.
pub fn may_be_of_application(name: &str) -> bool {
    let is_library = |prefix: &str| LIBRARIES.split(' ').any(|one| one.eq_ignore_ascii_case(prefix));
    name.split_once('.').is_some_and(|(prefix, _)| !is_library(prefix))
}

/// The names that may have a value on the whole server. An account that cannot read the server's files finds only those
/// of `ALTER ROLE ALL` and `GRANT SET ON PARAMETER`.
pub(super) async fn names(server: &Server) -> Result<Vec<String>, Error> {
    let can_read_files: bool = sqlx::query_scalar(CAN_READ_FILES).fetch_one(server).await?;
    let mut in_files: Vec<String> = Vec::new();
    if can_read_files {
        in_files = sqlx::query_scalar(IN_FILES).fetch_all(server).await?;
    }
    let mut names: Vec<String> = sqlx::query_scalar(NAMES).bind(in_files).fetch_all(server).await?;
    names.retain(|name| may_be_of_application(name));
    Ok(names)
}

/// An expression for `value`. Unlike a library's parameter, an application's is flagged as hidden.
pub(super) fn column(name: &str) -> String {
    let name = literal(name);
    format!(
        "CASE WHEN pg_catalog.array_position(pg_catalog.pg_settings_get_flags({name}), 'NO_SHOW_ALL') IS NULL \
         THEN '' ELSE pg_catalog.concat('=', pg_catalog.current_setting({name})) END"
    )
}

/// What a profile records for the result of `column`. `None` if the session has no such setting.
pub(super) fn value(name: &str, column: &str) -> Option<String> {
    let value = column.strip_prefix('=')?;
    Some(if is_secret(name, value) { SECRET } else { value }.to_owned())
}

fn is_secret(name: &str, value: &str) -> bool {
    let (name, value) = (name.to_ascii_lowercase(), value.to_ascii_lowercase());
    let is_url_with_login = value.split_once("://").is_some_and(|(_, rest)| rest.contains('@'));
    let has_secret = is_url_with_login || value.contains("password") || value.contains("private key");
    let is_named_so = SECRET_PARTS.split(' ').any(|part| name.contains(part))
        || name.split(['.', '_']).any(|word| SECRET_WORDS.split(' ').any(|one| one == word));
    has_secret || is_named_so && !value.is_empty()
}

pub(super) fn is_withheld(value: &str) -> bool {
    value == SECRET
}

/// The server's settings for a dry run, without their values.
pub async fn without_values(server: &Server) -> Result<DatabaseSettings, Error> {
    let mut found = DatabaseSettings::new();
    for name in names(server).await? {
        if let Some(value) = of_account(server, &name).await? {
            found.insert(name, if is_withheld(&value) { SECRET } else { UNSHOWN }.to_owned());
        }
    }
    Ok(found)
}

/// Of a profile's inherited values, the custom ones that this server does not give. Then an obstacle for each secret.
pub(super) async fn missing(
    server: &Server,
    inherited: &DatabaseSettings,
) -> Result<(DatabaseSettings, Vec<String>), Error> {
    let (mut missing, mut obstacles) = (DatabaseSettings::new(), Vec::new());
    for (name, value) in inherited.iter().filter(|(name, _)| name.contains('.')) {
        let here = of_account(server, name).await?;
        if here.as_ref() == Some(value) || value == UNSHOWN && here.is_some() {
            continue;
        }
        if is_withheld(value) {
            obstacles.push(format!(
                "the server's setting {} would be lost, because it may hold a secret and every login can read a \
                 database's settings; set it on the target's server",
                name.replace(char::is_control, "?")
            ));
        } else {
            missing.insert(name.clone(), if value == UNSHOWN { String::new() } else { value.clone() });
        }
    }
    Ok((missing, obstacles))
}

/// Uses a new session, because one that has ever set the name keeps it with an empty value.
async fn of_account(server: &Server, name: &str) -> Result<Option<String>, Error> {
    let mut session = server.control("postgres").await?;
    let row = sqlx::query(ours(format!("SELECT {}", column(name)))).fetch_one(&mut session).await?;
    let _ = sqlx::Connection::close(session).await;
    Ok(value(name, &row.try_get::<String, _>(0)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_looks_like_a_secret_is_withheld() {
        for (name, column, recorded) in [
            ("app.motto", "=it's", Some("it's")),
            ("app.motto", "", None),
            ("app.org", "=", Some("")),
            ("app.bypass_rls", "=off", Some("off")),
            ("app.signing_key", "=a", Some(SECRET)),
            ("app.token", "=", Some("")),
            ("app.site", "=https://example.com", Some("https://example.com")),
            ("app.settings.JWT_secret", "=a", Some(SECRET)),
            ("app.queue", "=amqp://a:b@example.com", Some(SECRET)),
            ("app.link", "=host=a password=b", Some(SECRET)),
        ] {
            assert_eq!(value(name, column).as_deref(), recorded, "{name}");
        }
    }
}
