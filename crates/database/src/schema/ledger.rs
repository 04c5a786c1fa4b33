//! The table `_reeve.schema_migrations`, in which a tenant's database records the files applied to it.
//!
//! Each applied version has a row with the version's name and its number in the channel. Rows are matched to the
//! channel's versions by name, because the tenant may have come from another channel that numbers the versions
//! differently. The numbers may have gaps, because an imported database may have skipped a version.

use std::collections::{BTreeMap, BTreeSet};

use reeve_schema::{Kind, Migration, Setup, callbacks, history};
use sqlx::{PgConnection, Row};

use super::Channel;
use crate::error::Error;
use crate::identifiers::{literal, tenants_own};

pub(super) const CREATE: &str = "CREATE TABLE IF NOT EXISTS _reeve.schema_migrations (kind text, number integer, \
    name text NOT NULL, checksum text NOT NULL, applied_at timestamptz NOT NULL DEFAULT now(), \
    PRIMARY KEY (kind, number))";
const SELECT: &str = "SELECT kind, number, name, checksum FROM _reeve.schema_migrations ORDER BY number";
/// The `kind` of a temporary row, which exists while a file runs outside a transaction.
const STARTED: &str = "started";
/// The `kind` of the row that says that the tool's history has been complete. Only then is a missing entry a sign of a
/// rollback. Release 0.4 wrote no such row.
const COMPARED: &str = "compared";

/// The numbers of the versions that a database has.
#[derive(Debug, Default)]
pub struct Versions(pub(crate) BTreeSet<u32>);

impl Versions {
    /// The last applied version before the first gap.
    pub fn version(&self) -> u32 {
        (1..).take_while(|number| self.0.contains(number)).count() as u32
    }

    /// The applied versions after the first gap.
    pub fn later(&self) -> Vec<u32> {
        self.0.range(self.version() + 1..).copied().collect()
    }

    pub fn highest(&self) -> u32 {
        self.0.last().copied().unwrap_or(0)
    }

    /// The missing versions up to `target`.
    pub fn missing(&self, target: u32) -> impl Iterator<Item = u32> {
        (1..=target).filter(|number| !self.0.contains(number))
    }
}

/// The rows of the ledger table at the time it was read.
pub struct Ledger {
    entries: Vec<Entry>,
}

struct Entry {
    kind: String,
    number: i32,
    name: String,
    checksum: String,
}

impl Ledger {
    /// Reads the table, creating it if needed.
    pub async fn read(session: &mut PgConnection) -> Result<Ledger, Error> {
        Ledger::select(session, format!("{CREATE}; {SELECT}")).await
    }

    /// Reads the table if there is one.
    pub async fn read_existing(session: &mut PgConnection) -> Result<Ledger, Error> {
        match has_table(session, "_reeve.schema_migrations").await? {
            true => Ledger::select(session, SELECT.to_owned()).await,
            false => Ok(Ledger { entries: Vec::new() }),
        }
    }

    async fn select(session: &mut PgConnection, sql: String) -> Result<Ledger, Error> {
        let rows = sqlx::raw_sql(tenants_own(sql));
        let mut entries = Vec::new();
        for row in rows.fetch_all(session).await? {
            entries.push(Entry {
                kind: row.try_get(0)?,
                number: row.try_get(1)?,
                name: row.try_get(2)?,
                checksum: row.try_get(3)?,
            });
        }
        Ok(Ledger { entries })
    }

    /// The file that an earlier attempt began outside a transaction and did not finish.
    pub fn interrupted(&self) -> Option<&str> {
        self.of(STARTED).next().map(|entry| entry.name.as_str())
    }

    /// The names of the applied versions, whether or not the channel has them.
    pub(super) fn version_names(&self) -> Vec<String> {
        self.of(kind_name(Kind::Version)).map(|entry| entry.name.clone()).collect()
    }

    /// The database's version, after checking that its applied files match the channel's.
    pub fn version(&self, versions: &[Migration]) -> Result<usize, Error> {
        Ok(self.versions(versions)?.version() as usize)
    }

    /// The applied versions, after checking that they match the channel's versions.
    pub fn versions(&self, versions: &[Migration]) -> Result<Versions, Error> {
        Ok(Versions(self.places(versions)?.into_keys().collect()))
    }

    /// SQL that renumbers the versions' rows to match the channel. `None` if all numbers already match.
    pub fn renumber(&self, versions: &[Migration]) -> Result<Option<String>, Error> {
        let places = self.places(versions)?.into_iter();
        let moved = places.filter(|(number, entry)| *number as i32 != entry.number);
        let cases: Vec<String> =
            moved.map(|(number, entry)| format!("WHEN {} THEN {number}", entry.number)).collect();
        // The primary key is checked row by row, so negate the numbers first to avoid collisions.
        Ok((!cases.is_empty()).then(|| {
            format!(
                "UPDATE _reeve.schema_migrations SET number = -(CASE number {} ELSE number END) WHERE kind = 'version'; \
                 UPDATE _reeve.schema_migrations SET number = -number WHERE kind = 'version'",
                cases.join(" ")
            )
        }))
    }

    /// SQL that updates the ledger and the migration tool's history table after versions were renumbered, renamed or
    /// repaired. Empty if there is nothing to update.
    pub(super) fn catch_up(&self, setup: &Setup, versions: &[Migration]) -> Result<Vec<String>, Error> {
        let mut sql = Vec::from_iter(self.renumber(versions)?);
        for (number, entry) in self.places(versions)? {
            let Some(version) = versions.get(number as usize - 1) else {
                continue;
            };
            let is_repaired = !version.former_checksums.is_empty() && !version.file.matches(&entry.checksum);
            if !is_repaired && version.name == entry.name {
                continue;
            }
            sql.push(format!(
                "UPDATE _reeve.schema_migrations SET name = {}, checksum = '{}' WHERE kind = 'version' AND number = {number}",
                text(&version.name),
                version.file.checksum()
            ));
            sql.extend(history::update_checksum(setup, version));
        }
        Ok(sql)
    }

    /// The rows of the applied versions, keyed by version number in the channel.
    fn places(&self, versions: &[Migration]) -> Result<BTreeMap<u32, &Entry>, Error> {
        let mut places = BTreeMap::new();
        for entry in self.of(kind_name(Kind::Version)) {
            if places.insert(entry.place(versions)?, entry).is_some() {
                return Err(drift(format!("the database has {} twice", entry.name)));
            }
        }
        Ok(places)
    }

    /// Whether a seed or repeatable file still has to run. A seed runs once, a repeatable file runs again after each
    /// change, and a callback runs every time.
    pub fn is_pending(&self, migration: &Migration) -> Result<bool, Error> {
        let runs = || self.of(kind_name(migration.kind)).filter(|run| run.name == migration.name);
        let is_same = |run: &Entry| migration.file.matches(&run.checksum);
        match migration.kind {
            Kind::Repeatable if callbacks::phase(&migration.name).is_some() => Ok(true),
            Kind::Repeatable => Ok(!runs().last().is_some_and(is_same)),
            _ if runs().any(is_same) => Ok(false),
            _ if runs().next().is_some() => Err(changed(migration)),
            _ => Ok(true),
        }
    }

    /// Whether any text of a seed or repeatable file has run.
    pub(super) fn has_run(&self, migration: &Migration) -> bool {
        self.of(kind_name(migration.kind)).any(|run| run.name == migration.name)
    }

    /// Whether [`record_compared`] has run, and the channel still expects the same entries in the tool's history.
    pub(super) fn was_compared(&self, channel: &Channel) -> bool {
        let is_renamed = |(number, entry): (u32, &Entry)| {
            channel.version(number).is_some_and(|version| version.name != entry.name)
        };
        self.of(COMPARED).next().map(|entry| entry.name.clone()) == history_of(channel)
            && self.places(&channel.versions).is_ok_and(|places| !places.into_iter().any(is_renamed))
    }

    fn of(&self, kind: &'static str) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.kind == kind)
    }
}

impl Entry {
    /// Finds the channel's number for the version that this row records. If the row is newer than all of the channel's
    /// versions, returns the row's own number.
    fn place(&self, versions: &[Migration]) -> Result<u32, Error> {
        let has_text = |version: &Migration| {
            version.file.matches(&self.checksum) || version.former_checksums.contains(&self.checksum)
        };
        let lacking = || drift(format!("the database has {}, which the channel lacks", self.name));
        let number = u32::try_from(self.number).ok().filter(|number| *number > 0).ok_or_else(lacking)?;
        let in_place = versions.get(number as usize - 1);
        let named = match in_place {
            Some(version) if version.name == self.name => Some((number, version)),
            _ => (1..).zip(versions).find(|(_, version)| version.name == self.name),
        };
        match (named, in_place) {
            (Some((number, version)), _) if has_text(version) => Ok(number),
            // The version was renamed: the file at this number has the same content.
            (_, Some(version)) if has_text(version) => Ok(number),
            (Some((_, version)), _) => Err(changed(version)),
            (None, Some(_)) => Err(lacking()),
            (None, None) => Ok(number),
        }
    }
}

pub(super) async fn has_table(session: &mut PgConnection, table: &str) -> Result<bool, Error> {
    let exists = format!("SELECT pg_catalog.to_regclass({}) IS NOT NULL", text(table));
    Ok(sqlx::raw_sql(tenants_own(exists)).fetch_one(session).await?.try_get(0)?)
}

/// SQL that records these versions as applied.
pub(crate) fn record_versions(versions: &[Migration], numbers: &BTreeSet<u32>) -> String {
    let mut sql = format!("DELETE FROM _reeve.schema_migrations WHERE kind = '{STARTED}'");
    for (number, version) in (1..).zip(versions).filter(|(number, _)| numbers.contains(number)) {
        sql += &format!(
            ";\nINSERT INTO _reeve.schema_migrations (kind, number, name, checksum) VALUES ('version', {number}, {}, '{}')",
            text(&version.name),
            version.file.checksum()
        );
    }
    sql
}

/// SQL that records that the tool's history lists all of the ledger's versions.
pub fn record_compared(channel: &Channel) -> String {
    let mut sql = format!("DELETE FROM _reeve.schema_migrations WHERE kind = '{COMPARED}'");
    if let Some(history) = history_of(channel) {
        sql += &format!(
            "; INSERT INTO _reeve.schema_migrations (kind, number, name, checksum) VALUES ('{COMPARED}', 0, {}, '')",
            text(&history)
        );
    }
    sql
}

/// The channel's history table, and the baseline whose versions need no entries there.
fn history_of(channel: &Channel) -> Option<String> {
    let baseline = channel.baseline.as_ref().map_or("", |baseline| baseline.migration.name.as_str());
    channel.setup.history_table().map(|table| format!("{table} {baseline}"))
}

/// SQL that records that a file is running outside a transaction.
pub(super) fn record_start(migration: &Migration) -> String {
    insert(STARTED, &migration.file.path, migration)
}

/// SQL that records a file as applied. If the file is a version, it must be the first version that the database lacks.
pub fn record_applied(migration: &Migration) -> String {
    format!(
        "DELETE FROM _reeve.schema_migrations WHERE kind = '{STARTED}'; {}",
        insert(kind_name(migration.kind), &migration.name, migration)
    )
}

/// SQL that removes the row of a version that was rolled back. The down script may have dropped objects that
/// repeatable files created, so all repeatable files become pending again.
pub(super) fn remove(version: u32) -> String {
    format!(
        "DELETE FROM _reeve.schema_migrations WHERE kind = 'repeatable' OR (kind = 'version' AND number = {version})"
    )
}

/// SQL that sets a version's `applied_at` to the time when its file started. A file that runs in one transaction does
/// not need this SQL, because `applied_at` defaults to the transaction's start time.
pub(super) fn backdate(version: u32) -> String {
    format!(
        "UPDATE _reeve.schema_migrations SET applied_at = p.started_at FROM _reeve.migration_progress p \
         WHERE kind = 'version' AND number = {version}"
    )
}

/// The database's version, and the time when that version's file started, in milliseconds since the Unix epoch.
pub async fn newest(session: &mut PgConnection) -> Result<(u32, Option<i64>), Error> {
    let newest = sqlx::raw_sql(
        "SELECT number, floor(extract(epoch FROM applied_at) * 1000)::bigint FROM \
         (SELECT *, row_number() OVER (ORDER BY number) AS place FROM _reeve.schema_migrations WHERE kind = 'version') v \
         WHERE number = place ORDER BY number DESC LIMIT 1",
    );
    match newest.fetch_all(session).await?.first() {
        Some(row) => Ok((row.try_get::<i32, _>(0)? as u32, row.try_get(1)?)),
        None => Ok((0, None)),
    }
}

/// SQL that inserts a row, with the lowest number that is free among the rows of this `kind`.
fn insert(kind: &str, name: &str, migration: &Migration) -> String {
    format!(
        "INSERT INTO _reeve.schema_migrations (kind, number, name, checksum) \
         SELECT '{kind}', pg_catalog.count(*) + 1, {}, '{}' FROM (SELECT number, pg_catalog.row_number() \
         OVER (ORDER BY number) AS place FROM _reeve.schema_migrations WHERE kind = '{kind}') taken WHERE number = place",
        text(name),
        migration.file.checksum()
    )
}

/// A string literal with the `E` prefix, so that it means the same even if a file changed
/// `standard_conforming_strings`.
pub(super) fn text(text: &str) -> String {
    format!("E{}", literal(&text.replace('\\', "\\\\")))
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Version => "version",
        Kind::Repeatable => "repeatable",
        Kind::Seed => "seed",
    }
}

fn changed(migration: &Migration) -> Error {
    let path = &migration.file.path;
    drift(format!("{path} has changed since it was applied"))
}

fn drift(why: String) -> Error {
    Error::permanent("SCHEMA_DRIFT", why)
}
