//! Hashes a dump's rows while the dump streams to the backup store. Then appends blocks with the computed data that
//! `pg_dump` leaves out: the rows of materialized views and the values of generated columns.
//!
//! The appended blocks have ids that are not in the table of contents. `pg_restore` stops reading before it reaches
//! these blocks, so it can still restore the backup.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, stream};
use reeve_storage::backup::{Contents, Digest, RowSet, Table};
use sqlx::PgConnection;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::process::ChildStdout;

use super::VERSION;
use super::hash::{LargeObject, Sum};
use super::relations::Relation;
use crate::backup::archive::{self, Archive, Block, END_OF_ROWS, Entry};
use crate::backup::dump::{Output, Snapshot, without_agent_triggers};
use crate::error::Error;

pub const PIECE_BYTES: usize = 256 << 10;
const FIRST_APPENDED_ID: u32 = 1 << 30;

/// The row hashes and counts that were computed from a dump, for each relation.
pub struct Recorded {
    sums: Vec<Sum>,
    /// For each relation, the ids of the dump's entries that load or refresh its rows.
    entries: Vec<Vec<i64>>,
    rows_by_oid: BTreeMap<i64, u64>,
    large_objects: Digest,
}

/// Copies `dump` to `out` and hashes its rows. The agent's freeze and quota triggers are left out.
pub async fn pass_on(
    dump: ChildStdout,
    out: &mut DuplexStream,
    relations: &[Relation],
) -> Result<Recorded, Error> {
    let dump = without_agent_triggers(dump).await?;
    let chunks = stream::try_unfold((dump, out), next_chunk);
    let mut archive = Archive::open(chunks.fuse().boxed()).await?;
    let mut index_by_oid = BTreeMap::new();
    for (index, relation) in relations.iter().enumerate() {
        index_by_oid.extend(relation.leaf_oids.iter().map(|oid| (*oid, index)));
    }
    let mut filling: BTreeMap<i64, (Entry, usize)> = BTreeMap::new();
    let mut entries = vec![Vec::new(); relations.len()];
    for entry in std::mem::take(&mut archive.entries) {
        if let ("TABLE DATA" | "MATERIALIZED VIEW DATA", Some(&index)) =
            (&*entry.kind, index_by_oid.get(&entry.oid))
        {
            entries[index].push(entry.id);
            filling.insert(entry.id, (entry, index));
        }
    }

    let (mut sums, mut large_objects) = (vec![Sum::default(); relations.len()], Sum::default());
    let mut rows_by_oid = BTreeMap::new();
    while let Some(block) = archive.next_block().await? {
        let Block::Rows(id) = block else {
            hash_large_objects(&mut archive, &mut large_objects).await?;
            continue;
        };
        // Extensions' configuration tables are not compared.
        let Some((entry, index)) = filling.get(&id) else {
            archive.skip().await?;
            continue;
        };
        let (sum, fields) = (&mut sums[*index], fields(entry, &relations[*index]));
        let before = sum.count;
        hash_rows(&mut archive, sum, fields.as_deref()).await?;
        rows_by_oid.insert(entry.oid, sum.count - before);
    }
    Ok(Recorded { sums, entries, rows_by_oid, large_objects: large_objects.digest() })
}

type Pipes<'a> = (Output, &'a mut DuplexStream);

async fn next_chunk((mut dump, out): Pipes<'_>) -> Result<Option<(Bytes, Pipes<'_>)>, Error> {
    let mut chunk = BytesMut::with_capacity(PIECE_BYTES);
    if dump.read_buf(&mut chunk).await? == 0 {
        return Ok(None);
    }
    out.write_all(&chunk).await?;
    Ok(Some((chunk.freeze(), (dump, out))))
}

/// Returns the position of each column of `relation` in the rows of `entry`, or `None` if both have the same column
/// order. The order can differ because a partition may order its columns differently from its parent.
fn fields(entry: &Entry, relation: &Relation) -> Option<Vec<usize>> {
    let (_, dumped) = archive::copy_target(&entry.copy)?;
    let place = |column: &String| dumped.iter().position(|other| other == column);
    (dumped != relation.columns).then(|| relation.columns.iter().filter_map(place).collect())
}

async fn hash_rows(archive: &mut Archive<'_>, sum: &mut Sum, fields: Option<&[usize]>) -> Result<(), Error> {
    let mut data = Vec::new();
    // Double the read size, so that a very long row is not scanned for its end again and again.
    let mut wanted = PIECE_BYTES;
    while archive.read(&mut data, wanted).await? {
        let length = archive::whole_rows(&data);
        sum.add_rows(&data[..length], fields);
        data.drain(..length);
        wanted = PIECE_BYTES.max(2 * data.len());
    }
    archive::strip_end_of_rows(&mut data);
    sum.add_rows(&data, fields);
    Ok(())
}

async fn hash_large_objects(archive: &mut Archive<'_>, sum: &mut Sum) -> Result<(), Error> {
    while let Some(oid) = archive.next_large_object().await? {
        let (mut object, mut data, mut has_more) = (LargeObject::new(oid), Vec::new(), true);
        while has_more {
            has_more = archive.read(&mut data, PIECE_BYTES).await?;
            object.write(&data);
            data.clear();
        }
        sum.add_large_object(&object);
    }
    Ok(())
}

impl Recorded {
    /// Returns the row count of each table or partition. An agent of release 0.1 verifies a restore with these counts.
    pub fn tables(&self, relations: &[Relation]) -> Vec<Table> {
        let tables = relations.iter().filter(|relation| !relation.is_view);
        let leaves = tables.flat_map(|table| table.leaf_oids.iter().zip(&table.leaf_names));
        let mut tables: Vec<Table> = leaves
            .map(|(oid, name)| Table {
                name: name.clone(),
                rows: self.rows_by_oid.get(oid).copied().unwrap_or_default(),
                hash: None,
            })
            .collect();
        tables.sort_by(|a, b| a.name.cmp(&b.name));
        tables
    }

    /// Appends the rows of materialized views, and of tables with generated columns, to `out`. The `definitions` field
    /// of the returned `Contents` is empty.
    pub async fn finish(
        &self,
        snapshot: &mut Snapshot,
        out: &mut DuplexStream,
        relations: &[Relation],
    ) -> Result<Contents, Error> {
        let mut contents =
            Contents { version: VERSION, large_objects: self.large_objects.clone(), ..Contents::default() };
        let mut current = None;
        for (index, relation) in relations.iter().enumerate() {
            let mut set = RowSet {
                name: relation.name.clone(),
                is_view: relation.is_view,
                columns: relation.columns.clone(),
                digest: self.sums[index].digest(),
                block: None,
                replaces: Vec::new(),
            };
            if relation.is_computed {
                let current = match &mut current {
                    Some(session) => session,
                    none => none.insert(snapshot.another_session().await?),
                };
                if relation.can_be_queried(&mut snapshot.session, current).await? {
                    let id = FIRST_APPENDED_ID + index as u32;
                    set.digest = append(snapshot, current, out, relation, id).await?;
                    set.columns.clone_from(&relation.stored_columns);
                    (set.block, set.replaces) = (Some(id.into()), self.entries[index].clone());
                } else {
                    contents.recomputed.push(relation.label());
                    if relation.is_view {
                        continue;
                    }
                }
            }
            contents.rows.push(set);
        }
        Ok(contents)
    }
}

async fn append(
    snapshot: &mut Snapshot,
    current: &mut PgConnection,
    out: &mut DuplexStream,
    relation: &Relation,
    id: u32,
) -> Result<Digest, Error> {
    out.write_all(&archive::block_start(id)).await?;
    let (mut sum, mut data) = (Sum::default(), Vec::new());
    let copies = relation.copies(&relation.stored_columns, true);
    for (leaf, copy) in copies.into_iter().enumerate() {
        if !relation.is_safe_to_plan(current, leaf..leaf + 1).await? {
            return Err(Error::retry(
                "DUMP_FAILED",
                format!("{} was altered during the backup", relation.label()),
            ));
        }
        let mut rows = snapshot.session.copy_out_raw(&copy).await?;
        while let Some(row) = rows.try_next().await? {
            sum.add_row(&row);
            data.extend_from_slice(&row);
            if data.len() >= PIECE_BYTES {
                out.write_all(&archive::piece(&data)).await?;
                data.clear();
            }
        }
    }
    data.extend_from_slice(END_OF_ROWS);
    out.write_all(&[archive::piece(&data), archive::piece(&[])].concat()).await?;
    Ok(sum.digest())
}
