//! Tries to log in with a tenant's password to a database that the tenant must not be able to reach.

use sqlx::Connection;

use crate::error::{Error, sqlstate_of};
use crate::server::settings::SessionSettings;
use crate::server::{PROBE, Server, connect};

/// Returns the SQLSTATE with which the server refused the login. If the login succeeds, this closes the session at
/// once and returns `None`.
pub async fn refusal(
    server: &Server,
    role: &str,
    password: &str,
    database: &str,
) -> Result<Option<String>, Error> {
    let connector = server.connector();
    let options = connector.options(SessionSettings::unprivileged(connector.major), role, database);
    match connect(&options.password(password).application_name(PROBE)).await {
        Ok(session) => {
            // The login has already succeeded, so an error while closing the session does not change the result.
            let _ = session.close().await;
            Ok(None)
        }
        Err(error) => match sqlstate_of(&error) {
            Some(code) => Ok(Some(code)),
            None => Err(error.into()),
        },
    }
}
