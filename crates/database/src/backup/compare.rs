//! Compares a database with the contents that a backup recorded. The database is read as the dump role.

use std::collections::BTreeMap;

use reeve_proto::v1::DatabaseLoaded;
use reeve_storage::backup::{Contents, Digest, Manifest, RowSet, Table};

use super::contents::definitions;
use super::contents::hash::{LargeObject, Sum};
use super::contents::large_tables::LargeTables;
use super::contents::output::Output;
use super::contents::relations::{self, Relation, label};
use super::differences::{Differences, key};
use super::dump::Snapshot;
use crate::error::Error;
use crate::progress::Progress;
use crate::roles::DUMP_ROLE;
use crate::server::{Server, bugs, connect};

const MASKED: &str = "the rows are masked, so they were not compared";
const LARGE_OBJECT_PIECE_BYTES: i32 = 1 << 20;
const NEXT_LARGE_OBJECTS: &str = "SELECT oid::bigint FROM pg_largeobject_metadata WHERE oid > $1::bigint::oid ORDER BY pg_largeobject_metadata.oid LIMIT 10000";

/// What the backup recorded about the source database. An uploaded dump has no manifest. A backup of release 0.1 has a
/// manifest, but no recorded contents.
pub struct Source<'a> {
    pub manifest: Option<&'a Manifest>,
    pub recorded: Option<&'a Contents>,
    /// For a masked restore, the number of rows that were loaded. Masked rows cannot be compared with the backup, so
    /// this comparison does not notice a missing row. The restore itself reports any row that it could not insert.
    pub masked_rows: Option<u64>,
}

impl Source<'_> {
    /// Compares the rows and the schema version. Returns the row count and the schema version that were found.
    pub async fn compare_rows(
        &self,
        server: &Server,
        progress: &Progress,
        database: &str,
        differences: &mut Differences,
    ) -> Result<DatabaseLoaded, Error> {
        for object in self.recorded.iter().flat_map(|recorded| &recorded.left_out) {
            differences.add_rows(object, "is not in the backup, because the agent could not read it");
        }
        let mut snapshot = Snapshot::open(server, database).await?;
        let relations = relations::list(&mut snapshot.session).await?;
        let rows = match (self.masked_rows, self.recorded) {
            (Some(rows), _) => rows,
            (None, Some(recorded)) => {
                compare_hashes(&mut snapshot, recorded, &relations, progress, differences).await?
            }
            (None, None) => {
                let expected = self.manifest.map_or(&[][..], |manifest| &manifest.tables);
                let has_hashes = expected.iter().any(|table| table.hash.is_some());
                let found = snapshot.tables(has_hashes, progress).await?;
                compare_counts(expected, &found, &relations, differences);
                differences.unchecked.push(
                    match (self.manifest, has_hashes) {
                        (None, _) => "whether the loaded definitions and rows equal the source's",
                        (_, false) => {
                            "definitions and the rows' values, which a backup of release 0.1 did not record"
                        }
                        (_, true) => "definitions, which a backup of release 0.1 did not record",
                    }
                    .to_owned(),
                );
                let computed = relations.iter().filter(|relation| relation.is_computed);
                differences.unchecked.extend(computed.map(|relation| recomputed(&relation.label())));
                found.iter().map(|table| table.rows).sum()
            }
        };
        let (schema_version, schema_checksum) = snapshot.schema().await?;
        if let Some(manifest) = self.manifest.filter(|manifest| manifest.schema_version != schema_version) {
            let what = format!("is {schema_version}, but the backup's is {}", manifest.schema_version);
            differences.add("the schema version", what);
        }
        Ok(DatabaseLoaded { schema_version, schema_checksum, rows, ..DatabaseLoaded::default() })
    }

    /// Compares the definitions. Returns a summary of everything that was compared, to be shown if nothing differs.
    pub async fn compare_definitions(
        &self,
        server: &Server,
        database: &str,
        differences: &mut Differences,
    ) -> Result<String, Error> {
        let (manifest, recorded) = match (self.manifest, self.recorded) {
            (Some(manifest), Some(recorded)) => (manifest, recorded),
            (Some(_), None) if self.masked_rows.is_some() => {
                differences
                    .unchecked
                    .push("definitions, which a backup of release 0.1 did not record".to_owned());
                return Ok(MASKED.to_owned());
            }
            (Some(_), None) => return Ok("the row counts match the backup".to_owned()),
            (None, _) => return Ok("every definition and row loaded without an error".to_owned()),
        };
        let mut session = connect(&server.bulk_options(DUMP_ROLE, database)).await?;
        let from = manifest.postgres_version.as_str();
        let is_before_17 = definitions::major(from).is_some_and(|major| major < 17);
        let found = definitions::read(&mut session, is_before_17).await?;
        definitions::compare(
            &recorded.definitions,
            &found,
            [from, &bugs::version(&mut session).await?],
            differences,
        );
        if self.masked_rows.is_some() {
            return Ok(format!("{} definitions match the backup; {MASKED}", found.len()));
        }
        Ok(format!(
            "{} definitions and {} row hashes match the backup",
            found.len(),
            recorded.rows.len() - differences.refreshed.len()
        ))
    }
}

fn recomputed(relation: &str) -> String {
    format!("the recomputed values of {relation}")
}

/// Compares the hashes of the rows and the large objects. Returns the number of rows, excluding materialized views.
async fn compare_hashes(
    snapshot: &mut Snapshot,
    recorded: &Contents,
    relations: &[Relation],
    progress: &Progress,
    differences: &mut Differences,
) -> Result<u64, Error> {
    differences.unchecked.extend(recorded.recomputed.iter().map(|relation| recomputed(relation)));
    let by_name: BTreeMap<String, &Relation> = relations.iter().map(|one| (key(&one.label()), one)).collect();
    let (mut large, mut rows) = (LargeTables::find(snapshot, relations).await?, 0);
    for set in &recorded.rows {
        let object = label(&set.name, set.is_view);
        let Some(relation) = by_name.get(&key(&object)) else {
            add_loss(&object, "is missing", set.digest.count, differences);
            continue;
        };
        let uses_query = set.block.is_some();
        let columns = if uses_query { &relation.stored_columns } else { &relation.columns };
        if !set.columns.iter().all(|column| columns.contains(column)) {
            add_loss(&object, "lacks a column that the backup has", set.digest.count, differences);
            continue;
        }
        if uses_query {
            let (session, current) = snapshot.sessions().await?;
            if !relation.can_be_queried(session, current).await? {
                differences.unchecked.push(format!("the rows of {object}"));
                continue;
            }
        }
        let mut found = hash_rows(snapshot, &mut large, relation, set, false, progress).await?;
        if !uses_query && found.count == set.digest.count && found.hash != set.digest.hash {
            // The hash did not match, but the cause may be quoting. Newer backups are dumped with
            // `--quote-all-identifiers`, which also quotes the values of types such as regclass. Hash the rows again
            // with that quoting.
            let quote = sqlx::raw_sql("SET LOCAL quote_all_identifiers = on");
            quote.execute(&mut snapshot.session).await?;
            found = hash_rows(snapshot, &mut large, relation, set, true, progress).await?;
            let reset = sqlx::raw_sql("SET LOCAL quote_all_identifiers = off");
            reset.execute(&mut snapshot.session).await?;
        }
        rows += if set.is_view { 0 } else { found.count };
        if set.is_view && differences.refreshes_views && found != set.digest {
            differences.refreshed.push(format!(
                "{object} was refreshed, and its {} rows differ from the {} that it had",
                found.count, set.digest.count
            ));
        } else {
            compare_digests(&object, &set.digest, &found, "rows", differences);
        }
    }
    if recorded.large_objects.count > 0 {
        let found = hash_large_objects(snapshot, progress).await?;
        compare_digests("the database", &recorded.large_objects, &found, "large objects", differences);
    }
    Ok(rows)
}

/// Reports a missing relation or column. `rows` is the relation's row count in the backup. If that count is zero, no
/// data was lost, so the loss is reported as a difference in definitions only.
fn add_loss(object: &str, what: &str, rows: u64, differences: &mut Differences) {
    match rows {
        0 => differences.add(object, what),
        _ => differences.add_rows(object, what),
    }
}

fn compare_digests(
    object: &str,
    expected: &Digest,
    found: &Digest,
    what: &str,
    differences: &mut Differences,
) {
    if found.count != expected.count {
        differences
            .add_rows(object, format!("has {} {what}, but the backup has {}", found.count, expected.count));
    } else if found.hash != expected.hash {
        differences.add_rows(object, format!("has {what} that differ from the backup's"));
    }
}

/// `quotes_all` is the value of `quote_all_identifiers` in the snapshot's session.
async fn hash_rows(
    snapshot: &mut Snapshot,
    large: &mut LargeTables,
    relation: &Relation,
    set: &RowSet,
    quotes_all: bool,
    progress: &Progress,
) -> Result<Digest, Error> {
    let (output, mut sum) = (Output::none(progress), Sum::default());
    for (leaf, copy) in relation.copies(&set.columns, set.block.is_some()).into_iter().enumerate() {
        sum += match large.name(relation.leaf_oids[leaf]) {
            Some(_) => large.read(snapshot, &relation.leaf(leaf), &set.columns, quotes_all, &output).await?,
            None => output.copy(&mut snapshot.session, &copy).await?,
        };
    }
    Ok(sum.digest())
}

async fn hash_large_objects(snapshot: &mut Snapshot, progress: &Progress) -> Result<Digest, Error> {
    let (session, mut sum, mut last) = (&mut snapshot.session, Sum::default(), 0);
    loop {
        let oids: Vec<i64> =
            sqlx::query_scalar(NEXT_LARGE_OBJECTS).bind(last).fetch_all(&mut *session).await?;
        if oids.is_empty() {
            return Ok(sum.digest());
        }
        for oid in oids {
            let mut object = LargeObject::new(oid as u32);
            for offset in (0i64..).step_by(LARGE_OBJECT_PIECE_BYTES as usize) {
                let read = sqlx::query_scalar("SELECT lo_get($1::bigint::oid, $2, $3)");
                let read = read.bind(oid).bind(offset).bind(LARGE_OBJECT_PIECE_BYTES);
                let piece: Vec<u8> = read.fetch_one(&mut *session).await?;
                object.write(&piece);
                progress.keep_alive();
                if piece.len() < LARGE_OBJECT_PIECE_BYTES as usize {
                    break;
                }
            }
            sum.add_large_object(&object);
            last = oid;
        }
    }
}

/// Compares row counts in the format of release 0.1, which has one count per partition. The counts are summed per
/// partitioned table, because a restore may route a row to another partition.
fn compare_counts(
    expected: &[Table],
    found: &[Table],
    relations: &[Relation],
    differences: &mut Differences,
) {
    let mut roots = BTreeMap::new();
    for relation in relations {
        roots.extend(relation.leaf_names.iter().map(|leaf| (key(leaf), relation.label())));
    }
    let by_root = |tables: &[Table]| {
        let mut totals: BTreeMap<String, (u64, u128)> = BTreeMap::new();
        for table in tables {
            let root = roots.get(&key(&table.name)).cloned();
            let total = totals.entry(root.unwrap_or_else(|| label(&table.name, false))).or_default();
            let hash = table.hash.as_deref().and_then(|hash| u128::from_str_radix(hash, 16).ok());
            *total = (total.0 + table.rows, total.1.wrapping_add(hash.unwrap_or_default()));
        }
        totals
    };
    let digest = |(count, hash): (u64, u128)| Digest { count, hash: hash.to_string() };
    let found = by_root(found);
    for (object, expected) in by_root(expected) {
        match found.get(&object) {
            Some(found) => compare_digests(&object, &digest(expected), &digest(*found), "rows", differences),
            None => add_loss(&object, "is missing", expected.0, differences),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_of_release_0_1_is_compared_by_partition_tree() {
        let tables = |all: &[(&str, u64, &str)]| -> Vec<Table> {
            let table = |(name, rows, hash): &(&str, u64, &str)| Table {
                name: name.to_string(),
                rows: *rows,
                hash: Some(hash.to_string()),
            };
            all.iter().map(table).collect()
        };
        let tree = [Relation {
            name: "p".to_owned(),
            is_view: false,
            is_computed: false,
            leaf_oids: vec![1, 2],
            leaf_names: vec!["p0".to_owned(), "p1".to_owned()],
            columns: Vec::new(),
            stored_columns: Vec::new(),
        }];
        let expected = tables(&[("p0", 1, "1"), ("p1", 2, "a")]);
        for (found, lines) in [
            (tables(&[("p0", 3, "b"), ("p1", 0, "0")]), &[][..]),
            (tables(&[("p0", 3, "c")]), &["table p has rows that differ from the backup's"]),
            (tables(&[("p0", 1, "1")]), &["table p has 1 rows, but the backup has 3"]),
            (tables(&[("other", 3, "b")]), &["table p is missing"]),
        ] {
            let mut differences = Differences::default();
            compare_counts(&expected, &found, &tree, &mut differences);
            assert_eq!(differences.all(), lines);
        }
    }
}
