//! Reads a large table in several sessions at once. The sessions share a snapshot, and each takes the next range of
//! the table's pages.
//!
//! Only a query can select a range. A table that [cannot be queried](Relation::can_be_queried) does not count as
//! large, and is read with a plain `COPY` like a small one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};

use futures::future::{join_all, try_join_all};
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::sync::Mutex;
use tracing::debug;

use super::hash::Sum;
use super::output::Output;
use super::relations::{BEFORE_QUERY, Relation, joined};
use crate::backup::dump::Snapshot;
use crate::error::Error;
use crate::identifiers::{literal, quoted};
use crate::server::connect;

/// The size of a range, including the values that are stored out of line. A table of this size or more is large.
const RANGE_BYTES: i64 = 16 << 20;

/// Finds the large tables among `$1`: OID, schema, name, pages, ranges, and the number of columns that a dump has.
///
/// Each table becomes an argument of `pg_dump`, so their number is limited. Hash partitions are left out, because
/// `pg_dump` knows when their rows must be loaded through the partitioned table.
const FIND: &str = "
    SELECT id, n.nspname::text, c.relname::text, pg_relation_size(c.oid) / current_setting('block_size')::int,
        bytes / $2 + 1, (SELECT count(*) FROM pg_attribute
            WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '')
    FROM unnest($1::bigint[]) AS id, pg_table_size(id::oid) AS bytes,
        pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_am a ON a.oid = c.relam
    WHERE c.oid = id::oid AND bytes >= $2 AND c.relkind = 'r' AND a.amname = 'heap' AND NOT EXISTS (
        SELECT FROM pg_partition_ancestors(c.oid) JOIN pg_partitioned_table ON partrelid = relid WHERE partstrat = 'h')
    ORDER BY bytes DESC LIMIT 1000";

/// A table or a partition.
struct Table {
    /// The schema and the name, both in double quotes.
    name: String,
    ranges: i64,
    pages_per_range: i64,
}

impl Table {
    /// The statement that reads a range. The last range has no end.
    fn copy(&self, columns: &[String], range: i64) -> String {
        let start = |range: i64| format!("'({},0)'", range * self.pages_per_range);
        let mut condition = format!("ctid >= {}", start(range));
        if range + 1 < self.ranges {
            condition += &format!(" AND ctid < {}", start(range + 1));
        }
        format!("COPY (SELECT {} FROM ONLY {} WHERE {condition}) TO STDOUT", joined(columns), self.name)
    }
}

/// The large tables of a snapshot.
#[derive(Default)]
pub(in crate::backup) struct LargeTables {
    by_oid: BTreeMap<i64, Table>,
    /// The sessions that help the snapshot's own session. They are opened by the first read.
    helpers: Option<Vec<PgConnection>>,
}

impl LargeTables {
    pub(in crate::backup) async fn find(
        snapshot: &mut Snapshot,
        relations: &[Relation],
    ) -> Result<LargeTables, Error> {
        let mut large = LargeTables::default();
        if snapshot.jobs == 1 || snapshot.database_bytes < RANGE_BYTES as u64 {
            return Ok(large);
        }
        let mut leaves = BTreeMap::new();
        for relation in relations {
            leaves.extend(relation.leaf_oids.iter().enumerate().map(|(leaf, oid)| (*oid, (relation, leaf))));
        }
        let find = sqlx::query_as(FIND).bind(Vec::from_iter(leaves.keys().copied())).bind(RANGE_BYTES);
        let found: Vec<(i64, String, String, i64, i64, i64)> = find.fetch_all(&mut snapshot.session).await?;
        for (oid, schema, name, pages, ranges, columns) in found {
            let Ok((session, current)) = snapshot.sessions().await else {
                break;
            };
            let (relation, leaf) = leaves[&oid];
            let name = format!("{}.{}", quoted(&schema), quoted(&name));
            // Lock the table, in case it is newer than the snapshot's locks. Undo the trial, which locks its indexes.
            run(session, format!("LOCK TABLE ONLY {name} IN ACCESS SHARE MODE; SAVEPOINT large")).await?;
            let can_be_queried = relation.leaf(leaf).can_be_queried(session, current).await?;
            run(session, END.to_owned()).await?;
            // A column may be generated in other partitions, but not in this one.
            if can_be_queried && columns as usize == relation.columns.len() {
                large.by_oid.insert(oid, Table { name, ranges, pages_per_range: pages / ranges + 1 });
            }
        }
        Ok(large)
    }

    /// The quoted name of the table with this OID, if it is large.
    pub(in crate::backup) fn name(&self, oid: i64) -> Option<&str> {
        self.by_oid.get(&oid).map(|table| table.name.as_str())
    }

    /// The arguments that make `pg_dump` leave out the rows of these tables. In double quotes, no character of a
    /// pattern is a wildcard.
    pub(super) fn exclusions(&self) -> impl Iterator<Item = String> {
        self.by_oid.values().map(|table| format!("--exclude-table-data={}", table.name))
    }

    /// Reads these columns of a large table, in no particular order. `leaf` is from [`Relation::leaf`].
    pub(in crate::backup) async fn read(
        &mut self,
        snapshot: &mut Snapshot,
        leaf: &Relation,
        columns: &[String],
        quotes_all: bool,
        output: &Output<'_>,
    ) -> Result<Sum, Error> {
        let mut helpers = match self.helpers.take() {
            Some(helpers) => helpers,
            None => self.open_helpers(snapshot).await,
        };
        let (own, current) = snapshot.sessions().await?;
        let reading = Reading {
            table: &self.by_oid[&leaf.leaf_oids[0]],
            leaf,
            columns,
            quotes_all,
            output,
            current: Mutex::new(current),
            next: AtomicI64::new(0),
        };
        let mut workers = vec![reading.work(own)];
        for helper in &mut helpers {
            workers.push(reading.work(helper));
        }
        let sums = try_join_all(workers).await?;
        self.helpers = Some(helpers);
        Ok(sums.into_iter().sum())
    }

    /// Opens as many helpers as the server allows. A helper does not wait for a lock: it would queue behind a
    /// statement that itself waits for the snapshot to end.
    async fn open_helpers(&self, snapshot: &mut Snapshot) -> Vec<PgConnection> {
        let tables: Vec<String> = self.by_oid.values().map(|table| format!("ONLY {}", table.name)).collect();
        let begin = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT {}; \
             LOCK TABLE {} IN ACCESS SHARE MODE NOWAIT",
            literal(&snapshot.id),
            tables.join(", ")
        );
        let (options, begin) = (&snapshot.options, &begin);
        let open = |_| async move {
            let mut session = connect(options).await?;
            run(&mut session, begin.clone()).await?;
            Ok::<_, Error>(session)
        };
        let mut helpers = Vec::new();
        for opened in join_all((1..snapshot.jobs).map(open)).await {
            match opened {
                Ok(session) => helpers.push(session),
                Err(error) => debug!(%error, "large tables are read with one session less"),
            }
        }
        helpers
    }
}

/// Undoes the settings of a read, and releases its locks.
const END: &str = "ROLLBACK TO large; RELEASE large";

/// What the sessions share while they read one table.
struct Reading<'a, 'b> {
    table: &'a Table,
    leaf: &'a Relation,
    columns: &'a [String],
    quotes_all: bool,
    output: &'a Output<'b>,
    current: Mutex<&'a mut PgConnection>,
    /// The next range that no session has taken.
    next: AtomicI64,
}

impl Reading<'_, '_> {
    async fn work(&self, session: &mut PgConnection) -> Result<Sum, Error> {
        let settings =
            format!("SET LOCAL enable_seqscan = off; SET LOCAL quote_all_identifiers = {}", self.quotes_all);
        run(session, format!("SAVEPOINT large; {settings}; {BEFORE_QUERY}")).await?;
        let mut sum = Sum::default();
        loop {
            let range = self.next.fetch_add(1, Ordering::Relaxed);
            if range >= self.table.ranges {
                run(session, END.to_owned()).await?;
                return Ok(sum);
            }
            let mut current = self.current.lock().await;
            self.leaf.check_unaltered(&mut current).await?;
            drop(current);
            sum += self.output.copy(session, &self.table.copy(self.columns, range)).await?;
            // Release the planner's locks on the indexes, so that a `REINDEX` does not wait for the whole table.
            run(session, "ROLLBACK TO trial".to_owned()).await?;
        }
    }
}

async fn run(session: &mut PgConnection, sql: String) -> Result<(), Error> {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(session).await?;
    Ok(())
}
