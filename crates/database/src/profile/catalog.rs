//! Reads the part of a profile that is in the shared catalogs: the locale, the connection limit and the settings.

use reeve_domain::tenant::profile::Profile;

use crate::error::{Error, UNEXPECTED_RESULT};
use crate::server::Server;

pub(super) const QUERY: &str = include_str!("catalog.sql");
const NO_DATABASE: &str = "3D000";

pub(crate) async fn read(server: &Server, database: &str) -> Result<Profile, Error> {
    let found: Option<String> = sqlx::query_scalar(QUERY).bind(database).fetch_optional(server).await?;
    parse(
        &found
            .ok_or_else(|| Error::permanent(NO_DATABASE, format!("the server has no database {database}")))?,
    )
}

pub(super) fn parse(json: &str) -> Result<Profile, Error> {
    // The parser's message could quote a setting's value.
    serde_json::from_str(json)
        .map_err(|_| Error::retry(UNEXPECTED_RESULT, "cannot read the database's profile"))
}
