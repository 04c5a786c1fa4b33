//! Reads the server's values of the settings that change what SQL means.

use std::collections::BTreeMap;

use reeve_domain::tenant::profile::meaning::COMPARED;
use reeve_pki::relay::Target;
use zeroize::Zeroizing;

use crate::cdc::connection::{Connection, Login};
use crate::error::Error;
use crate::identifiers::literal;
use crate::server::Server;

/// What sqlx sets at every login. These values override those of the server, the database and the role.
const SET_BY_SQLX: [(&str, &str); 2] = [("TimeZone", "UTC"), ("DateStyle", "ISO, MDY")];

/// The values that a session gets unless it, its role or its database sets others. sqlx cannot read them, because it
/// sets `TimeZone` and `DateStyle` in every session.
pub async fn read(server: &Server) -> Result<BTreeMap<String, String>, Error> {
    let columns = COMPARED.map(|(name, _)| format!("pg_catalog.current_setting({})", literal(name)));
    let values = Connection::query_once(server, &format!("SELECT {}", columns.join(", "))).await?;
    Ok(COMPARED.into_iter().map(|(name, _)| name.to_owned()).zip(values).collect())
}

/// The statements that give a session of sqlx the time zone and the date style that other drivers get with this login.
/// A session cannot see the values that it has overridden, so this function logs in once more.
pub async fn undo_sqlx_settings(
    target: &Target,
    user: &str,
    password: &str,
    database: &str,
) -> Result<Vec<String>, Error> {
    let socket = target.connect().await.map_err(|error| Error::retry("CONNECTION", error.to_string()))?;
    let login = Login {
        user,
        database,
        application_name: "reeve-query",
        options: "",
        password: Some(Zeroizing::new(password.to_owned())),
        needs_scram: false,
    };
    let reported = Connection::reported_settings(Box::new(socket), login).await?;
    let statements = SET_BY_SQLX.into_iter().filter_map(|(name, set)| {
        let value = reported.get(name).filter(|value| value.as_str() != set)?;
        Some(format!("SET {name} = {}", literal(value)))
    });
    Ok(statements.collect())
}
