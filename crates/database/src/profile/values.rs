//! Reads the values that a tenant's sessions get for the settings that change what SQL means, and for the server's
//! custom settings.
//!
//! The agent's usual sessions cannot tell: sqlx and the agent override most of these settings at login, and the admin
//! account may have values of its own. So this module logs in without sqlx, as a role that has none.

use std::io;
use std::time::Duration;

use reeve_domain::tenant::database_settings::DatabaseSettings;
use reeve_domain::tenant::profile::semantics::COMPARED;
use sqlx::postgres::PgConnectOptions;
use zeroize::Zeroizing;

use super::custom;
use crate::cdc::connection::{Connection, Login};
use crate::error::Error;
use crate::identifiers::literal;
use crate::marks;
use crate::server::stream::{self, Stream};
use crate::server::{Server, foreign};

const OPTIONS: &str = "-c client_encoding=UTF8 -c statement_timeout=0 -c lock_timeout=0 \
    -c idle_session_timeout=0 -c idle_in_transaction_session_timeout=0 -c tcp_user_timeout=0 -c local_preload_libraries=";
const TIMEOUT: Duration = Duration::from_secs(30);

/// The dump role must be admitted to the database.
pub(super) async fn read(server: &Server, database: &str) -> Result<DatabaseSettings, Error> {
    let (role, password) = (server.dump_role(database), server.dump_password(database));
    let since_17 = if server.connector().major >= 17 { " -c transaction_timeout=0" } else { "" };
    let options = format!("{OPTIONS}{since_17}");
    let names = custom::names(server).await?;
    query(stream::open(server.connector()), &role, password, database, &options, &names).await
}

/// Like [`read`], on another server and with the login in `options`. Reads the custom settings `names`.
pub(super) async fn read_at(options: &PgConnectOptions, names: &[String]) -> Result<DatabaseSettings, Error> {
    let database = options.get_database().unwrap_or_default();
    let (user, password) = (options.get_username(), foreign::password(options));
    query(foreign::open(options), user, password, database, OPTIONS, names).await
}

async fn query(
    socket: impl Future<Output = io::Result<Box<dyn Stream>>>,
    user: &str,
    password: Option<Zeroizing<String>>,
    database: &str,
    options: &str,
    names: &[String],
) -> Result<DatabaseSettings, Error> {
    let columns = COMPARED.map(|(name, _)| format!("pg_catalog.current_setting({})", literal(name)));
    let columns: Vec<String> =
        columns.into_iter().chain(names.iter().map(|name| custom::column(name))).collect();
    // A standby refuses a serializable transaction, which may be the default.
    let sql = format!("BEGIN ISOLATION LEVEL READ COMMITTED; SELECT {}; COMMIT", columns.join(", "));
    let application_name = marks::marked("reeve-backup");
    let login =
        Login { user, database, application_name: &application_name, options, password, needs_scram: false };
    let row = async {
        let socket = socket.await.map_err(|error| Error::retry("CONNECTION", error))?;
        Connection::last_row(socket, login, &sql).await
    };
    let row = tokio::time::timeout(TIMEOUT, Box::pin(row)).await;
    let row = row.unwrap_or_else(|_| Err(Error::retry("CONNECTION", "PostgreSQL does not answer in time")));
    let row = row.map_err(|error| error.of("cannot read the database's settings"))?;
    let of_custom = names.iter().zip(row.iter().skip(COMPARED.len()));
    let mut values: DatabaseSettings =
        of_custom.filter_map(|(name, column)| Some((name.clone(), custom::value(name, column)?))).collect();
    values.extend(COMPARED.into_iter().map(|(name, _)| name.to_owned()).zip(row));
    Ok(values)
}
