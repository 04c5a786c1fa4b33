//! Reads the server's values of the settings that change what SQL means.

use std::collections::BTreeMap;

use reeve_domain::tenant::profile::semantics::COMPARED;

use crate::cdc::connection::Connection;
use crate::error::Error;
use crate::identifiers::literal;
use crate::server::Server;

/// The values that a session gets unless it, its role or its database sets others. sqlx cannot read them, because it
/// sets `TimeZone` and `DateStyle` in every session.
pub async fn read(server: &Server) -> Result<BTreeMap<String, String>, Error> {
    let columns = COMPARED.map(|(name, _)| format!("pg_catalog.current_setting({})", literal(name)));
    let values = Connection::query_once(server, &format!("SELECT {}", columns.join(", "))).await?;
    Ok(COMPARED.into_iter().map(|(name, _)| name.to_owned()).zip(values).collect())
}
