//! Builds the SQL that shows in a tool's history table that a file is running outside a transaction.
//!
//! The entry outlives the tool's lock, so it keeps the tool from running the file after a failure or a crash. Most tools
//! have a form for an unfinished migration, and stop when they find one. For the others, the file counts as applied
//! from its start.

use std::time::Duration;

use crate::history::{self, literal};
use crate::{Layout, Migration, Setup};

/// How a tool marks one version's row as unfinished. All fields are SQL.
struct Flag {
    table: String,
    row: String,
    is_set: &'static str,
    set: &'static str,
    clear: &'static str,
}

/// Whether the tool tells an unfinished migration from an applied one.
pub fn has_flag(layout: Layout) -> bool {
    assignments(layout).is_some()
}

/// Writes the entry for a version's file, or for its down script.
pub fn start(setup: &Setup, migration: &Migration, is_down: bool) -> Vec<String> {
    let record = history::record(setup, migration, Duration::ZERO).filter(|_| !is_down);
    let set =
        flag(setup, migration).map(|one| format!("UPDATE {} SET {} WHERE {}", one.table, one.set, one.row));
    record.into_iter().chain(set).collect()
}

/// Undoes [`start`]. `previous` is the version before `migration`.
pub fn withdraw(
    setup: &Setup,
    migration: &Migration,
    previous: Option<&Migration>,
    is_down: bool,
) -> Vec<String> {
    match (flag(setup, migration), is_down) {
        (Some(Flag { table, row, is_set, clear, .. }), true) => {
            vec![format!("UPDATE {table} SET {clear} WHERE {row} AND {is_set}")]
        }
        (Some(_), false) => {
            // golang-migrate's only row has replaced the previous version's.
            let previous = previous.filter(|_| setup.layout == Layout::GolangMigrate);
            let restore = previous.and_then(|previous| history::record(setup, previous, Duration::ZERO));
            remove(setup, migration).into_iter().chain(restore).collect()
        }
        (None, true) => Vec::new(),
        (None, false) => Vec::from_iter(history::remove(setup, migration, previous)),
    }
}

/// Removes a version's row if it is marked as unfinished, whether Reeve or the tool has written it.
pub fn remove(setup: &Setup, migration: &Migration) -> Option<String> {
    let Flag { table, row, is_set, .. } = flag(setup, migration)?;
    Some(format!("DELETE FROM {table} WHERE {row} AND {is_set}"))
}

fn flag(setup: &Setup, migration: &Migration) -> Option<Flag> {
    let [is_set, set, clear] = assignments(setup.layout)?;
    let table = setup.of_history(migration.history.as_ref()).history_table()?;
    let key = literal(&history::key(setup.layout, &migration.in_its_history())?);
    let row = match setup.layout {
        Layout::Prisma => format!("migration_name = {key} AND rolled_back_at IS NULL"),
        Layout::Flyway => {
            format!(
                "installed_rank = (SELECT pg_catalog.max(installed_rank) FROM {table} WHERE version = {key})"
            )
        }
        _ => format!("version = {key}"),
    };
    Some(Flag { table, row, is_set, set, clear })
}

/// The condition for an unfinished row, and the assignments that set and clear it.
fn assignments(layout: Layout) -> Option<[&'static str; 3]> {
    Some(match layout {
        Layout::Prisma => ["finished_at IS NULL", "finished_at = NULL", "finished_at = started_at"],
        Layout::Flyway | Layout::Sqlx => ["NOT success", "success = false", "success = true"],
        Layout::GolangMigrate => ["dirty", "dirty = true", "dirty = false"],
        // Atlas would resume the file, unless the hash of its first statement differs.
        Layout::Atlas => [
            "applied < total",
            "applied = 1, total = GREATEST(total, 2), partial_hashes = '[\"h1:\"]'",
            "applied = total, partial_hashes = NULL",
        ],
        _ => return None,
    })
}
