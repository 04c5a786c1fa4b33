//! Dumps a database and hashes its rows. The archive has three kinds of blocks, in this order:
//!
//! 1. those of `pg_dump`
//! 2. the rows of [large tables](super::large_tables), whose entries are added to the table of contents
//! 3. the computed data that `pg_dump` leaves out: the rows of materialized views and the values of generated columns
//!
//! The last kind has ids that are not in the table of contents. `pg_restore` stops reading before it reaches these
//! blocks, so it can still restore the backup.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use reeve_storage::backup::{Contents, Digest, RowSet, Table};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::process::ChildStdout;

use super::VERSION;
use super::definitions::{self, Ignored};
use super::hash::{LargeObject, Sum};
use super::large_tables::LargeTables;
use super::output::{Output, PIECE_BYTES};
use super::relations::{self, Relation, column_list};
use crate::backup::archive::{self, AddedRows, Archive, Block, Entry};
use crate::backup::dump::{self, QUOTE_ALL, Snapshot, dump_failed};
use crate::error::Error;
use crate::progress::Progress;
use crate::server::Server;

const FIRST_APPENDED_ID: u32 = 1 << 30;

/// Writes the snapshot to `out`. Returns its contents, and the row count of each table or partition. An agent of
/// release 0.1 verifies a restore with these counts.
pub async fn dump(
    server: &Server,
    database: &str,
    snapshot: &mut Snapshot,
    out: &mut DuplexStream,
    progress: &Progress,
) -> Result<(Contents, Vec<Table>), Error> {
    let mut relations = relations::list(&mut snapshot.session).await?;
    relations.retain(|one| !one.leaf_oids.iter().any(|oid| snapshot.left_out.oids.contains(oid)));
    let mut large = LargeTables::find(snapshot, &relations).await?;
    let exclusions: Vec<String> = large.exclusions().chain(snapshot.left_out.arguments()).collect();
    let mut args = vec!["--compress=0", QUOTE_ALL, "--snapshot", &snapshot.id];
    args.extend(exclusions.iter().map(String::as_str));
    let (pg_dump, archive) = dump::start(server, database, &args)?;
    let dumping = async {
        let recorded = pass_on(archive, out, &relations, &large).await;
        // If pg_dump failed, report its error. An error from reading its output would only be a symptom.
        pg_dump.wait().await.map_err(dump_failed).and(recorded)
    };
    let reading =
        definitions::read_without(&mut snapshot.session, Ignored::default(), &snapshot.left_out.oids);
    let (mut recorded, definitions) = tokio::try_join!(dumping, reading)?;
    for (id, index, leaf) in std::mem::take(&mut recorded.large) {
        let (leaf, output) = (relations[index].leaf(leaf), Output::block(out, id as u32, progress).await?);
        let sum = large.read(snapshot, &leaf, &leaf.columns, true, &output).await?;
        output.finish().await?;
        recorded.sums[index] += sum;
        recorded.rows_by_oid.insert(leaf.leaf_oids[0], sum.count);
    }
    let contents = recorded.finish(snapshot, out, &relations, progress).await?;
    let left_out = snapshot.left_out.labels();
    Ok((Contents { definitions, left_out, ..contents }, recorded.tables(&relations)))
}

/// The row hashes and counts that were computed from a dump, for each relation.
struct Recorded {
    sums: Vec<Sum>,
    /// For each relation, the ids of the dump's entries that load or refresh its rows.
    entries: Vec<Vec<i64>>,
    rows_by_oid: BTreeMap<i64, u64>,
    large_objects: Digest,
    /// The entries whose blocks are still to be written: the id, the relation's index and the leaf's index.
    large: Vec<(i64, usize, usize)>,
}

/// Copies `dump` to `out` and hashes its rows. The agent's freeze and quota triggers are left out.
async fn pass_on(
    mut dump: ChildStdout,
    out: &mut DuplexStream,
    relations: &[Relation],
    large_tables: &LargeTables,
) -> Result<Recorded, Error> {
    let mut by_oid = BTreeMap::new();
    for (index, relation) in relations.iter().enumerate() {
        by_oid.extend(relation.leaf_oids.iter().enumerate().map(|(leaf, oid)| (*oid, (index, leaf))));
    }
    let (start, listed) = dump::read_entries(&mut dump).await?;
    let of_kind = |kind: &'static str| listed.iter().filter(move |entry| entry.kind == kind);
    let has_rows: BTreeSet<i64> = of_kind("TABLE DATA").map(|entry| entry.oid).collect();
    let mut id = listed.iter().map(|entry| entry.id).max().unwrap_or_default();
    let (mut added, mut large) = (Vec::new(), Vec::new());
    for table in of_kind("TABLE").filter(|table| !has_rows.contains(&table.oid)) {
        let Some(&(index, leaf)) = by_oid.get(&table.oid) else {
            continue;
        };
        let Some(name) = large_tables.name(table.oid) else {
            return Err(Error::retry(
                "DUMP_FAILED",
                format!("pg_dump left out the rows of {}", relations[index].label()),
            ));
        };
        id += 1;
        let copy = format!("COPY {name} {} FROM stdin;\n", column_list(&relations[index].columns));
        added.push(AddedRows { id, table, copy });
        large.push((id, index, leaf));
    }
    let dump = Cursor::new(archive::edited(&start, &listed, &added)).chain(dump);
    drop((start, listed));

    let chunks = stream::try_unfold((dump, out), next_chunk);
    let mut archive = Archive::open(chunks.fuse().boxed()).await?;
    large.iter().for_each(|(id, ..)| archive.expect_no_block(*id));
    let mut filling: BTreeMap<i64, (Entry, usize)> = BTreeMap::new();
    let mut entries = vec![Vec::new(); relations.len()];
    for entry in std::mem::take(&mut archive.entries) {
        if let ("TABLE DATA" | "MATERIALIZED VIEW DATA", Some(&(index, _))) =
            (&*entry.kind, by_oid.get(&entry.oid))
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
    Ok(Recorded { sums, entries, rows_by_oid, large_objects: large_objects.digest(), large })
}

type Pipes<'a> = (dump::Output, &'a mut DuplexStream);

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
    fn tables(&self, relations: &[Relation]) -> Vec<Table> {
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
    async fn finish(
        &self,
        snapshot: &mut Snapshot,
        out: &mut DuplexStream,
        relations: &[Relation],
        progress: &Progress,
    ) -> Result<Contents, Error> {
        let mut contents =
            Contents { version: VERSION, large_objects: self.large_objects.clone(), ..Contents::default() };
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
                let (session, current) = snapshot.sessions().await?;
                if relation.can_be_queried(session, current).await? {
                    let id = FIRST_APPENDED_ID + index as u32;
                    set.digest = append(snapshot, relation, Output::block(out, id, progress).await?).await?;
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

async fn append(snapshot: &mut Snapshot, relation: &Relation, output: Output<'_>) -> Result<Digest, Error> {
    let ((session, current), mut sum) = (snapshot.sessions().await?, Sum::default());
    for (leaf, copy) in relation.copies(&relation.stored_columns, true).into_iter().enumerate() {
        relation.leaf(leaf).check_unaltered(current).await?;
        sum += output.copy(session, &copy).await?;
    }
    output.finish().await?;
    Ok(sum.digest())
}
