//! The table `_reeve.schema_migrations`, in which a tenant's database records the files applied to it.

use reeve_schema::{Kind, Migration, callbacks};
use sqlx::{PgConnection, Row};

use crate::postgres::Error;
use crate::postgres::identifiers::literal;

/// The kind of the row that exists while a file runs outside a transaction.
const STARTED: &str = "started";

/// What had been applied when the table was read.
pub(crate) struct Ledger {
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
    pub(crate) async fn read(session: &mut PgConnection) -> Result<Ledger, Error> {
        let rows = sqlx::raw_sql(
            "CREATE TABLE IF NOT EXISTS _reeve.schema_migrations (kind text, number integer, name text NOT NULL, \
             checksum text NOT NULL, applied_at timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (kind, number)); \
             SELECT kind, number, name, checksum FROM _reeve.schema_migrations ORDER BY number",
        );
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
    pub(crate) fn interrupted(&self) -> Option<&str> {
        self.of(STARTED).next().map(|entry| entry.name.as_str())
    }

    /// The number of applied versions, after checking that they are the channel's.
    pub(crate) fn version(&self, versions: &[Migration]) -> Result<usize, Error> {
        let mut applied = 0;
        for (entry, expected) in self.of(kind_name(Kind::Version)).zip(1..) {
            if entry.number != expected {
                return Err(drift(format!("version {expected} is missing from the database")));
            }
            if let Some(version) = versions.get(applied).filter(|v| !v.file.matches(&entry.checksum)) {
                return Err(changed(version));
            }
            applied += 1;
        }
        Ok(applied)
    }

    /// Whether a seed or repeatable file still has to run. Only a repeatable file runs again after a change, and a
    /// callback always does.
    pub(crate) fn is_pending(&self, migration: &Migration) -> Result<bool, Error> {
        let runs = || {
            self.of(kind_name(migration.kind))
                .filter(|run| run.name == migration.name)
        };
        let is_same = |run: &Entry| migration.file.matches(&run.checksum);
        match migration.kind {
            Kind::Repeatable if callbacks::phase(&migration.name).is_some() => Ok(true),
            Kind::Repeatable => Ok(!runs().last().is_some_and(is_same)),
            _ if runs().any(is_same) => Ok(false),
            _ if runs().next().is_some() => Err(changed(migration)),
            _ => Ok(true),
        }
    }

    fn of(&self, kind: &'static str) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.kind == kind)
    }
}

/// SQL that records that a file is running outside a transaction.
pub(super) fn record_start(migration: &Migration) -> String {
    insert(STARTED, &migration.file.path, migration)
}

/// SQL that records a file as applied.
pub(crate) fn record_applied(migration: &Migration) -> String {
    format!(
        "DELETE FROM _reeve.schema_migrations WHERE kind = '{STARTED}'; {}",
        insert(kind_name(migration.kind), &migration.name, migration)
    )
}

/// SQL that removes a version that was rolled back.
pub(super) fn remove(version: u32) -> String {
    format!("DELETE FROM _reeve.schema_migrations WHERE kind = 'version' AND number = {version}")
}

/// SQL that dates a version from the start of its file, as it is for a file that runs in one transaction.
pub(super) fn backdate(version: u32) -> String {
    format!(
        "UPDATE _reeve.schema_migrations SET applied_at = p.started_at FROM _reeve.migration_progress p \
         WHERE kind = 'version' AND number = {version}"
    )
}

/// The highest version, and when its file started, in milliseconds since the Unix epoch.
pub(crate) async fn newest(session: &mut PgConnection) -> Result<(u32, Option<i64>), Error> {
    let newest = sqlx::raw_sql(
        "SELECT number, floor(extract(epoch FROM applied_at) * 1000)::bigint FROM _reeve.schema_migrations \
         WHERE kind = 'version' ORDER BY number DESC LIMIT 1",
    );
    match newest.fetch_all(session).await?.first() {
        Some(row) => Ok((row.try_get::<i32, _>(0)? as u32, row.try_get(1)?)),
        None => Ok((0, None)),
    }
}

fn insert(kind: &str, name: &str, migration: &Migration) -> String {
    // The E prefix makes the literal mean the same whatever the file did to standard_conforming_strings.
    format!(
        "INSERT INTO _reeve.schema_migrations (kind, number, name, checksum) \
         SELECT '{kind}', coalesce(pg_catalog.max(number), 0) + 1, E{}, '{}' \
         FROM _reeve.schema_migrations WHERE kind = '{kind}'",
        literal(&name.replace('\\', "\\\\")),
        migration.file.checksum()
    )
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
