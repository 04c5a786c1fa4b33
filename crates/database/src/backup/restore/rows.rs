//! Loads a dump's rows in batches, in several sessions. A bad row does not prevent the other rows from loading.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use futures::future::try_join_all;
use parking_lot::Mutex;
use reeve_schema::lexer::Lexer;
use sqlx::PgConnection;
use tokio::sync::mpsc;

use super::checks::Checks;
use super::large_objects;
use super::session::{Rejection, attempt};
use crate::backup::archive::{self, Archive, Block};
use crate::backup::contents::relations::column_list;
use crate::backup::differences::Differences;
use crate::backup::masked::Plan;
use crate::backup::side::Loader;
use crate::error::Error;
use crate::identifiers::{literal, tenants_own};
use crate::progress::Progress;

const BATCH_BYTES: usize = 4 << 20;
/// PostgreSQL's own limit for a line of `COPY`.
const ROW_BYTES_MAX: usize = 1 << 30;
const MESSAGE_BYTES: usize = 64 << 10;
/// The maximum number of splits per table. A rejected batch is split in half repeatedly until the bad rows are
/// isolated, and this limit is enough for about 500 bad rows. Once the limit is reached, a rejected batch is left out
/// entirely.
const SPLITS_MAX: u32 = 8_000;
/// The SQLSTATE for a violated `CHECK` constraint. PostgreSQL also raises it for a row that belongs in another
/// partition.
const CHECK_VIOLATION: &str = "23514";

/// Where the rows of one block go.
pub(super) struct Target {
    /// The name in messages, such as `table public.visit`.
    object: String,
    set_path: String,
    /// The table and its columns, or `None` if the block holds `INSERT` statements.
    copy: Option<(String, Vec<String>)>,
    splits: AtomicU32,
    /// How many rows were left out, and the reason for the first one.
    lost: Mutex<Option<(usize, Rejection)>>,
}

type Batch<'a> = (&'a Target, Vec<u8>);

pub(super) struct Rows<'a> {
    /// The targets, by block id. Other blocks are skipped.
    pub(super) targets: BTreeMap<i64, Target>,
    /// If set, every row is masked before it reaches PostgreSQL.
    pub(super) masking: Option<&'a Plan>,
    pub(super) checks: &'a Checks,
    /// The loader for large objects, or `None` to skip them.
    pub(super) large_objects: Option<&'a Loader<'a>>,
    pub(super) encoding: Option<String>,
    pub(super) progress: &'a Progress,
    /// The archive's position when progress was last reported.
    pub(super) reported: AtomicU64,
}

impl Target {
    pub(super) fn new(object: String, set_path: String, copy: Option<(String, Vec<String>)>) -> Target {
        Target { object, set_path, copy, splits: AtomicU32::new(0), lost: Mutex::new(None) }
    }

    /// The offset after each row.
    fn row_ends(&self, data: &[u8]) -> Vec<usize> {
        match self.copy {
            Some(_) => memchr::memchr_iter(b'\n', data).map(|at| at + 1).collect(),
            None => statement_ends(data),
        }
    }
}

impl Rows<'_> {
    /// Reads the archive to its end, or only until the blocks in `until` have been loaded.
    pub(super) async fn load(
        &self,
        archive: &mut Archive<'_>,
        sessions: &mut [PgConnection],
        until: Option<BTreeSet<i64>>,
        differences: &mut Differences,
    ) -> Result<(), Error> {
        let (sender, receiver) = mpsc::channel(1);
        let receiver = tokio::sync::Mutex::new(receiver);
        let workers = try_join_all(sessions.iter_mut().map(|session| self.work(session, &receiver)));
        tokio::try_join!(self.read(archive, sender, until, differences), workers)?;
        for target in self.targets.values() {
            if let Some((count, rejection)) = target.lost.lock().take() {
                differences.add_rows(&target.object, format!("lacks {count} of its rows: {rejection}"));
                if let Some(plan) = self.masking {
                    plan.subtract_rejected(count as u64);
                }
            }
        }
        Ok(())
    }

    async fn read<'a>(
        &'a self,
        archive: &mut Archive<'_>,
        batches: mpsc::Sender<Batch<'a>>,
        mut until: Option<BTreeSet<i64>>,
        differences: &mut Differences,
    ) -> Result<(), Error> {
        while !until.as_ref().is_some_and(BTreeSet::is_empty)
            && let Some(block) = archive.next_block().await?
        {
            let Block::Rows(id) = block else {
                large_objects::load(archive, self.large_objects, differences).await?;
                continue;
            };
            if let Some(awaited) = &mut until {
                awaited.remove(&id);
            }
            let passes = self.masking.is_none_or(|plan| plan.passes(id));
            let Some(target) = self.targets.get(&id).filter(|_| passes) else {
                archive.skip().await?;
                continue;
            };
            let (mut data, mut has_more) = (Vec::new(), true);
            while has_more {
                if data.len() > ROW_BYTES_MAX {
                    return Err(archive::unreadable("it has a row of more than 1 GiB"));
                }
                let wanted = data.len() + BATCH_BYTES.max(data.len() / 4);
                has_more = archive.read(&mut data, wanted).await?;
                let length = match (has_more, &target.copy) {
                    (true, Some(_)) => archive::whole_rows(&data),
                    (true, None) => statement_ends(&data).pop().unwrap_or_default(),
                    (false, _) => {
                        archive::strip_end_of_rows(&mut data);
                        data.len()
                    }
                };
                if length > 0 {
                    let rest = data.split_off(length);
                    let mut rows = std::mem::replace(&mut data, rest);
                    if let Some(plan) = self.masking {
                        rows = plan.mask(id, rows).await?;
                    }
                    // Sending fails only after a worker has failed, and that worker's error ends the load.
                    let _ = batches.send((target, rows)).await;
                }
                let reported = self.reported.swap(archive.position(), Ordering::Relaxed);
                self.progress.advance(archive.position() - reported);
            }
        }
        Ok(())
    }

    async fn work(
        &self,
        session: &mut PgConnection,
        batches: &tokio::sync::Mutex<mpsc::Receiver<Batch<'_>>>,
    ) -> Result<(), Error> {
        loop {
            let Some((target, data)) = batches.lock().await.recv().await else {
                return Ok(());
            };
            attempt(session, target.set_path.clone()).await?;
            let mut pending = vec![&data[..]];
            while let Some(rows) = pending.pop() {
                let Some(rejection) = self.insert(session, target, rows).await? else {
                    continue;
                };
                let ends = target.row_ends(rows);
                // If an empty batch fails too, the fault is in the table and not in a row, so splitting would not help.
                let can_split = ends.len() > 1 && self.insert(session, target, &[]).await?.is_none();
                if can_split && target.splits.fetch_add(1, Ordering::Relaxed) < SPLITS_MAX {
                    let (front, back) = rows.split_at(ends[ends.len() / 2 - 1]);
                    pending.extend([back, front]);
                } else {
                    target.lost.lock().get_or_insert((0, rejection)).0 += ends.len();
                }
            }
        }
    }

    /// Inserts all of the rows or none.
    async fn insert(
        &self,
        session: &mut PgConnection,
        target: &Target,
        rows: &[u8],
    ) -> Result<Option<Rejection>, Error> {
        let Some((table, columns)) = &target.copy else {
            return self.execute(session, rows).await;
        };
        let rejection = match self.copy(session, table, columns, rows).await? {
            Some(rejection) if rejection.code == CHECK_VIOLATION => rejection,
            other => return Ok(other),
        };
        let was_dropped = self.checks.drop_violated(session, &rejection).await?;
        let root =
            sqlx::query_scalar("SELECT pg_catalog.pg_partition_root(pg_catalog.to_regclass($1))::text");
        let root: Option<String> = root.bind(table).fetch_one(&mut *session).await?;
        match (root, was_dropped) {
            (Some(root), _) => self.copy(session, &root, columns, rows).await,
            (None, true) => self.copy(session, table, columns, rows).await,
            (None, false) => Ok(Some(rejection)),
        }
    }

    async fn copy(
        &self,
        session: &mut PgConnection,
        table: &str,
        columns: &[String],
        rows: &[u8],
    ) -> Result<Option<Rejection>, Error> {
        let encoding = literal(self.encoding.as_deref().unwrap_or("UTF8"));
        let statement = format!("COPY {table} {} FROM STDIN (ENCODING {encoding})", column_list(columns));
        let mut copy = match session.copy_in_raw(&statement).await {
            Ok(copy) => copy,
            Err(error) => return Rejection::of(error, &statement).map(Some),
        };
        for message in rows.chunks(MESSAGE_BYTES) {
            copy.send(message).await?;
        }
        copy.finish().await.err().map(|error| Rejection::of(error, &statement)).transpose()
    }

    /// Runs `INSERT` statements. PostgreSQL first converts them from the dump's encoding, and refuses invalid bytes.
    async fn execute(
        &self,
        session: &mut PgConnection,
        statements: &[u8],
    ) -> Result<Option<Rejection>, Error> {
        let convert = sqlx::query_scalar("SELECT pg_catalog.convert_from($1, $2::pg_catalog.name)");
        let convert = convert.bind(statements).bind(self.encoding.as_deref().unwrap_or("UTF8"));
        let inserted = match convert.fetch_one(&mut *session).await {
            Ok(sql) => sqlx::raw_sql(tenants_own(sql)).execute(session).await.map(drop),
            Err(error) => Err(error),
        };
        inserted.err().map(|error| Rejection::of(error, "")).transpose()
    }
}

/// The offset after each semicolon outside quotes and comments.
fn statement_ends(data: &[u8]) -> Vec<usize> {
    // The data may be in another encoding, or end inside a character. Mapping each byte to one ASCII character
    // preserves the offsets.
    let ascii = |byte: &u8| if byte.is_ascii() { char::from(*byte) } else { '_' };
    let text: Cow<'_, str> = match std::str::from_utf8(data) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => Cow::Owned(data.iter().map(ascii).collect()),
    };
    let semicolons = Lexer::new(&text).filter(|token| token.is(";"));
    semicolons.map(|token| token.end()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_semicolon_does_not_end_a_statement() {
        let first = "INSERT INTO \"a;'\" VALUES ('it''s; \"');";
        let data = format!("{first}\nINSERT INTO t VALUES ('cut;");
        assert_eq!(statement_ends(data.as_bytes()), [first.len()]);
        let latin1 = b"INSERT INTO gr\xfcn VALUES ('\xfc;');";
        assert_eq!(statement_ends(latin1), [latin1.len()]);
    }
}
