//! Works out which of its channel's migrations an imported database has, and records them in its ledger.

use std::collections::BTreeSet;

use reeve_proto::v1::LoadDatabase;
use reeve_schema::{Migration, applied};
use sqlx::{PgConnection, Row};

use super::Channel;
use super::ledger::{self, Ledger, Versions};
use crate::postgres::Error;
use crate::postgres::identifiers::tenants_own;

/// What a dump says that it has.
pub(crate) enum Found<'a> {
    /// It came from Reeve, and has a ledger of its own.
    Ledger(Ledger),
    Files {
        versions: BTreeSet<u32>,
        repeatables: Vec<&'a Migration>,
    },
}

/// Takes the migrations from the order, from Reeve's own ledger in the dump, or from the migration tool's history table.
/// It changes nothing, and needs no other table's rows.
pub(crate) async fn read<'a>(
    session: &mut PgConnection,
    channel: &'a Channel,
    order: &LoadDatabase,
) -> Result<Found<'a>, Error> {
    let newest = channel.versions.len() as u32;
    let beyond = |version| {
        unknown(format!(
            "it would be at version {version}, and the channel's newest is {newest}"
        ))
    };
    if let Some(version) = order.schema_version {
        return match version <= newest {
            true => Ok(Found::Files {
                versions: (1..=version).collect(),
                repeatables: Vec::new(),
            }),
            false => Err(beyond(version)),
        };
    }
    let ledger = Ledger::read_existing(session).await?;
    let own = ledger.versions(&channel.versions).map_err(unknown)?;
    let (has, found) = match own.highest() {
        0 => {
            let rows = history(session, channel).await?;
            let versions = applied::versions(
                channel.layout,
                &rows,
                &channel.versions,
                channel.baseline.as_ref(),
            );
            let versions = versions.map_err(unknown)?;
            let repeatables = channel.repeatables.iter();
            let repeatables = repeatables
                .filter(|one| applied::has_repeatable(&rows, one))
                .collect();
            (
                Versions(versions.clone()),
                Found::Files {
                    versions,
                    repeatables,
                },
            )
        }
        highest if highest > newest => return Err(beyond(highest)),
        _ => (own, Found::Ledger(ledger)),
    };
    if !order.allow_gaps && !has.later().is_empty() {
        let missing = &channel.versions[has.version() as usize].name;
        let why = format!(
            "the dump lacks {missing} and has later migrations, which this cluster's version cannot record; finish \
             the upgrade, or apply that migration to the source"
        );
        return Err(Error::permanent("SCHEMA_UNKNOWN", why));
    }
    Ok(found)
}

/// Makes the ledger say what [`read`] finds.
pub(crate) async fn record(
    session: &mut PgConnection,
    channel: &Channel,
    order: &LoadDatabase,
) -> Result<(), Error> {
    let mut script = vec![ledger::CREATE.to_owned()];
    match read(session, channel, order).await? {
        Found::Ledger(ledger) => script.extend(ledger.renumber(&channel.versions)?),
        Found::Files {
            versions,
            repeatables,
        } => {
            script.push("DELETE FROM _reeve.schema_migrations".to_owned());
            script.push(ledger::record_versions(&channel.versions, &versions));
            script.extend(repeatables.into_iter().map(ledger::record_applied));
        }
    }
    let script = sqlx::raw_sql(tenants_own(script.join(";\n")));
    script.execute(session).await?;
    Ok(())
}

async fn history(session: &mut PgConnection, channel: &Channel) -> Result<Vec<applied::Row>, Error> {
    let none = || unknown("it has no migration history");
    let table = channel.setup.history_table().ok_or_else(none)?;
    let query = applied::query(channel.layout, &table).ok_or_else(none)?;
    if !ledger::has_table(session, &table).await? {
        return Err(none());
    }
    let rows = sqlx::raw_sql(tenants_own(query)).fetch_all(session).await;
    let unreadable = |error| {
        unknown(format!(
            "{table} is not a history table of {}: {error}",
            channel.layout
        ))
    };
    let mut history = Vec::new();
    for row in rows.map_err(Error::from).map_err(unreadable)? {
        history.push(applied::Row {
            key: row.try_get(0)?,
            state: row.try_get(1)?,
            checksum: row.try_get(2)?,
            title: row.try_get(3)?,
            script: row.try_get(4)?,
        });
    }
    if history.is_empty() {
        return Err(none());
    }
    Ok(history)
}

fn unknown(why: impl std::fmt::Display) -> Error {
    let message = format!(
        "cannot tell which migrations the dump has: {why}. If it has exactly the channel's versions up to one, name \
         that one with --schema-version"
    );
    Error::permanent("SCHEMA_UNKNOWN", message)
}
