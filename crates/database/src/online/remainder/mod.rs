//! Copies the remainder, which is the data that logical decoding omits: sequences, unlogged tables, extensions'
//! configuration tables, materialized views and large objects.
//!
//! [`Remainder::copy`] runs before each attempt at the switch, and again while the clients are paused. It writes only
//! the data that differs, and reads that data back to verify it. Each part is committed separately, so an interrupted
//! run can be repeated.

mod large_objects;
mod rows;
mod sequences;

use std::collections::{BTreeMap, BTreeSet};

use sqlx::PgConnection;
use sqlx::postgres::PgConnectOptions;

use self::large_objects::LargeObjects;
use super::apply::Applier;
use super::compare::{self, DIFFERS};
use super::login;
use super::source::Source;
use super::tables::{self, Table, Tables};
use crate::error::Error;
use crate::progress::Progress;

/// Copies the remainder for one move or import.
pub(super) struct Remainder {
    sides: Sides,
    tables: Tables,
    /// Maps each materialized view's OID to the version that the view had on the source when it was last copied.
    views: BTreeMap<i64, String>,
    large_objects: LargeObjects,
    unchecked: BTreeSet<String>,
}

/// The sessions that read the source and the target. All writes go through the applier instead, because its fencing
/// token keeps a superseded attempt from writing.
struct Sides {
    source: PgConnection,
    target: PgConnection,
    progress: Progress,
}

impl Remainder {
    /// Opens the sessions, and lists the relations to copy.
    ///
    /// Fails if the target lacks one of the relations, unless `accepts_lost_rows` is set. In that case the relation is
    /// skipped. The earlier comparison of the source and the target has already reported it as missing.
    pub(super) async fn open(
        source: &Source,
        target: &PgConnectOptions,
        progress: &Progress,
        accepts_lost_rows: bool,
    ) -> Result<Remainder, Error> {
        let mut sides = Sides {
            source: compare::reader(source).await?,
            target: login::connect(target).await?,
            progress: progress.clone(),
        };
        let mut tables = tables::list(&mut sides.source).await?;
        let found = tables::list(&mut sides.target).await?;
        let mut missing = Vec::new();
        for (wanted, found) in [
            (&mut tables.unlogged, found.unlogged),
            (&mut tables.extension_tables, found.extension_tables),
            (&mut tables.views, found.views),
            (&mut tables.sequences, found.sequences),
        ] {
            let found = BTreeSet::from_iter(found.iter().map(Table::quoted));
            missing.extend(wanted.extract_if(.., |table| !found.contains(&table.quoted())));
        }
        if let Some(table) = missing.first().filter(|_| !accepts_lost_rows) {
            return Err(Error::permanent(
                DIFFERS,
                format!(
                    "the copy lacks {table}. To switch anyway, start again with --accept-row-differences"
                ),
            ));
        }
        // Copy the oldest views first, because a view that is refreshed on the target may select from an older view.
        tables.views.sort_by_key(|view| view.oid);
        let unchecked =
            BTreeSet::from_iter(missing.iter().map(|table| format!("{table}, which the copy lacks")));
        Ok(Remainder {
            large_objects: LargeObjects::open(&mut sides, accepts_lost_rows).await?,
            unchecked,
            views: BTreeMap::new(),
            sides,
            tables,
        })
    }

    /// The PID of this copier's session on the source.
    pub(super) async fn source_pid(&mut self) -> Result<i32, Error> {
        let query = sqlx::query_scalar("SELECT pg_backend_pid()");
        Ok(query.fetch_one(&mut self.sides.source).await?)
    }

    /// Copies the parts of the remainder that differ from the source. The applier must have no uncommitted changes.
    pub(super) async fn copy(&mut self, applier: &mut Applier) -> Result<(), Error> {
        let sides = &mut self.sides;
        for table in self.tables.unlogged.iter().chain(&self.tables.extension_tables) {
            let copied = rows::copy_table(sides, applier, table).await;
            copied.map_err(|error| error.of(format!("cannot copy table {table}")))?;
        }
        // Read the versions before the rows, so that the next run detects a refresh that happens in between.
        let versions = rows::view_versions(sides, &self.tables.views).await?;
        for (view, version) in self.tables.views.iter().zip(versions) {
            if self.views.get(&view.oid) == Some(&version) {
                continue;
            }
            let copied = rows::copy_view(sides, applier, view).await;
            let what = format!("the rows of materialized view {view}, which was refreshed on the target");
            match copied.map_err(|error| error.of(format!("cannot copy materialized view {view}")))? {
                true => self.unchecked.remove(&what),
                false => self.unchecked.insert(what),
            };
            self.views.insert(view.oid, version);
        }
        let copied = self.large_objects.copy(sides, applier).await;
        copied.map_err(|error| error.of("cannot copy large objects"))?;
        // Copy the sequences last. The steps above can run a tenant's function, which may advance a sequence on the
        // target.
        let copied = sequences::copy(sides, applier, &self.tables.sequences).await;
        copied.map_err(|error| error.of("cannot copy sequences"))
    }

    /// Report lines that state what the last [`Remainder::copy`] verified.
    pub(super) fn proof(&self) -> Vec<String> {
        let tables = &self.tables;
        let counts = [
            (tables.sequences.len(), "sequences"),
            (tables.unlogged.len(), "unlogged tables"),
            (tables.extension_tables.len(), "tables of extensions"),
            (tables.views.len(), "materialized views"),
            (self.large_objects.count(), "large objects"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let counts: Vec<String> = counts.map(|(count, what)| format!("{count} {what}")).collect();
        let verified =
            (!counts.is_empty()).then(|| format!("copied during the pause: {}", counts.join(", ")));
        let mut unchecked = Vec::from_iter(self.unchecked.iter().cloned());
        unchecked.extend(self.large_objects.unchecked());
        verified.into_iter().chain(compare::not_checked(&unchecked)).collect()
    }
}

/// The error for data that still differs after it was written.
fn differs() -> Error {
    Error::permanent(DIFFERS, "the data read back from the target differs from the data written")
}
