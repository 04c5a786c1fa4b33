//! Records which version of its channel an imported database is at.

use reeve_schema::history;
use sqlx::{PgConnection, Row};

use super::Channel;
use super::ledger::{self, Ledger};
use crate::postgres::Error;
use crate::postgres::identifiers::tenants_own;

const UNDEFINED_TABLE: &str = "42P01";

/// Takes the version from `given`, from Reeve's own ledger in the dump, or from the migration tool's history table.
pub(crate) async fn record(
    session: &mut PgConnection,
    channel: &Channel,
    given: Option<u32>,
) -> Result<(), Error> {
    let ledger = Ledger::read(session).await?;
    let version = match given {
        Some(version) => version as usize,
        None => match ledger.version(&channel.versions).map_err(unknown)? {
            0 => from_history(session, channel).await?,
            version => version,
        },
    };
    let Some(applied) = channel.versions.get(..version) else {
        let newest = channel.versions.len();
        return Err(unknown(format!(
            "it would be {version}, and the channel's newest is {newest}"
        )));
    };
    if given.is_none() && ledger.version(applied)? == version {
        return Ok(());
    }
    let mut script = vec!["DELETE FROM _reeve.schema_migrations".to_owned()];
    script.extend(applied.iter().map(ledger::record_applied));
    sqlx::raw_sql(tenants_own(script.join(";\n")))
        .execute(session)
        .await?;
    Ok(())
}

async fn from_history(session: &mut PgConnection, channel: &Channel) -> Result<usize, Error> {
    let none = || unknown("the dump has no migration history");
    let query = history::latest(&channel.setup).ok_or_else(none)?;
    let rows = match sqlx::raw_sql(tenants_own(query))
        .fetch_all(session)
        .await
        .map_err(Error::from)
    {
        Err(error) if error.code() == UNDEFINED_TABLE => return Err(none()),
        rows => rows.map_err(unknown)?,
    };
    let latest: String = rows.first().ok_or_else(none)?.try_get(0)?;
    let mut keys = channel
        .versions
        .iter()
        .map(|version| history::key(channel.layout, version));
    let index = keys.position(|key| key.as_deref() == Some(latest.as_str()));
    let lacking = || {
        unknown(format!(
            "its last migration is {:.80}, which the channel lacks",
            latest.escape_debug().to_string()
        ))
    };
    index.map(|index| index + 1).ok_or_else(lacking)
}

fn unknown(why: impl std::fmt::Display) -> Error {
    let message = format!(
        "cannot tell which schema version the dump is at: {why}. Push the migrations that it has, or pass --schema-version"
    );
    Error::permanent("SCHEMA_UNKNOWN", message)
}
