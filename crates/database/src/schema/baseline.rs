//! Works out which of the channel's migrations are already applied in an imported database, and records them in the
//! ledger, which is the table `_reeve.schema_migrations`.

use std::collections::BTreeSet;

use reeve_proto::v1::LoadDatabase;
use reeve_schema::{Layout, Migration, applied};
use sqlx::PgConnection;

use super::Channel;
use super::ledger::{self, Ledger, Versions};
use super::records::{Records, history_rows};
use crate::error::Error;
use crate::identifiers::tenants_own;

/// The error code for a migration history that does not match the channel.
pub const UNKNOWN: &str = "SCHEMA_UNKNOWN";

/// The migrations that are already applied in a dump.
pub(crate) enum AppliedMigrations<'a> {
    /// The dump came from Reeve, and has a ledger of its own.
    Ledger(Ledger),
    Files {
        versions: BTreeSet<u32>,
        repeatables: Vec<&'a Migration>,
    },
}

/// Determines which migrations are already applied in the dump.
///
/// If `order` states a schema version, this function trusts that version. Otherwise it reads two tables of the dump:
/// Reeve's ledger and the migration tool's history table. It changes nothing, and does not need the rows of any other
/// table.
pub(crate) async fn read<'a>(
    session: &mut PgConnection,
    channel: &'a Channel,
    order: &LoadDatabase,
) -> Result<AppliedMigrations<'a>, Error> {
    let newest = channel.versions.len() as u32;
    let beyond =
        |version| unknown(format!("it would be at version {version}, but the channel's newest is {newest}"));
    if let Some(version) = order.schema_version {
        return match version <= newest {
            true => {
                Ok(AppliedMigrations::Files { versions: (1..=version).collect(), repeatables: Vec::new() })
            }
            false => Err(beyond(version)),
        };
    }
    let ledger = Ledger::read_existing(session).await?;
    let own = ledger.versions(&channel.versions).map_err(unknown)?;
    if own.highest() > newest {
        return Err(beyond(own.highest()));
    }
    let of_tool = match read_histories(session, channel, own.highest() > 0).await? {
        // Reeve does not write Hasura's history table, so the applied versions are split between that table and the
        // ledger.
        Some((versions, repeatables)) if channel.layout == Layout::Hasura => {
            Some((&versions | &own.0, repeatables))
        }
        found => found,
    };
    let (has, found) = match of_tool.filter(|(versions, _)| *versions != own.0) {
        None if own.highest() == 0 => {
            let place = channel.setup.history_table().map(|table| {
                format!(" in {table} (`reeve schema push --history-table` names another table)")
            });
            return Err(unknown(format!("it has no migration history{}", place.unwrap_or_default())));
        }
        None => (own, AppliedMigrations::Ledger(ledger)),
        Some((versions, repeatables)) => match own.0.difference(&versions).next() {
            // The database was exported from Reeve, and the migration tool has applied more versions since then.
            None => (Versions(versions.clone()), AppliedMigrations::Files { versions, repeatables }),
            Some(version) => {
                return Err(unknown(format!(
                    "its two histories disagree: _reeve.schema_migrations has {}, and the history of {} does not",
                    channel.label(*version),
                    channel.layout
                )));
            }
        },
    };
    if !order.allow_gaps && !has.later().is_empty() {
        let missing = &channel.versions[has.version() as usize].name;
        let why = format!(
            "the dump lacks {missing} but has later migrations, and this cluster's version cannot record such a gap; \
             finish the cluster's upgrade, or apply the missing migration to the source"
        );
        return Err(Error::permanent(UNKNOWN, why));
    }
    Ok(found)
}

/// Writes the result of [`read`] to the ledger.
pub async fn record(
    session: &mut PgConnection,
    channel: &Channel,
    order: &LoadDatabase,
) -> Result<(), Error> {
    let mut script = vec![ledger::CREATE.to_owned()];
    match read(session, channel, order).await? {
        AppliedMigrations::Ledger(ledger) => script.extend(ledger.renumber(&channel.versions)?),
        AppliedMigrations::Files { versions, repeatables } => {
            script.push("DELETE FROM _reeve.schema_migrations".to_owned());
            script.push(ledger::record_versions(&channel.versions, &versions));
            script.extend(repeatables.into_iter().map(ledger::record_applied));
        }
    }
    let script = sqlx::raw_sql(tenants_own(script.join(";\n")));
    script.execute(&mut *session).await?;
    match Records::read(session, channel).await {
        Ok(records) => records.record_if_complete(session).await,
        // A stated version needs no readable history.
        Err(error) if error.is_permanent() => Ok(()),
        Err(error) => Err(error),
    }
}

/// The versions and the repeatable files that the migration tool has recorded. `None` if the dump lacks the tool's
/// history table. Also `None` if that table is ambiguous and Reeve's ledger can be used instead.
async fn read_histories<'a>(
    session: &mut PgConnection,
    channel: &'a Channel,
    has_ledger: bool,
) -> Result<Option<(BTreeSet<u32>, Vec<&'a Migration>)>, Error> {
    let (mut versions, mut repeatables) = (BTreeSet::new(), Vec::new());
    for (schema, setup) in channel.setup.each_history() {
        let rows = history_rows(session, &setup).await;
        let rows = rows.map_err(|error| if error.code() == UNKNOWN { unknown(error) } else { error })?;
        let rows = match (rows, schema) {
            (Some(rows), _) => rows,
            (None, None) => return Ok(None),
            (None, Some(schema)) => return Err(unknown(format!("schema {schema} has no history table"))),
        };
        let is_own = |one: &Migration| one.history.as_ref() == schema;
        let own = (1u32..).zip(&channel.versions).filter(|(_, one)| is_own(one));
        let (numbers, files): (Vec<u32>, Vec<Migration>) =
            own.map(|(number, one)| (number, one.in_its_history().into_owned())).unzip();
        let baseline = channel.baseline.as_ref().filter(|_| channel.setup.histories.is_empty());
        let applied = match applied::versions(channel.layout, &rows, &files, baseline) {
            Err(applied::Mismatch::Ambiguous(_)) if has_ledger => return Ok(None),
            result => result.map_err(unknown)?,
        };
        versions.extend(applied.iter().filter_map(|place| numbers.get(*place as usize - 1)));
        repeatables.extend(
            channel
                .repeatables
                .iter()
                .filter(|one| is_own(one) && applied::has_repeatable(&rows, &one.in_its_history())),
        );
    }
    Ok(Some((versions, repeatables)))
}

fn unknown(why: impl std::fmt::Display) -> Error {
    let message = format!(
        "cannot tell which migrations the database has: {why}. If it has all of the channel's migrations up to some \
         version and no others, name that version with --schema-version"
    );
    Error::permanent(UNKNOWN, message)
}
