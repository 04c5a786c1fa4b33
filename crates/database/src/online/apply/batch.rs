//! Collects a move's row changes, and turns them into the statements of one SQL script.
//!
//! Triggers and foreign key checks do not fire while the script runs. The order of changes across tables therefore
//! matters only for `CHECK` constraints that may read other tables.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::catalog::Table;
use super::changes::{Change, Changes};
use super::statements;
use crate::cdc::pgoutput::Tuple;
use crate::error::Error;

/// The memory cost of each byte of SQL. PostgreSQL parses an entire script before it runs any of it, which takes far
/// more memory than the text.
const SQL_WEIGHT: usize = 16;

/// One statement of a script.
pub(super) struct Part {
    pub table: Arc<Table>,
    pub sql: String,
    /// The changes that the statement applies. The writer copies them into a temporary table, tagged with this part's
    /// index in the script. The statement must affect exactly one row per change.
    pub changes: Vec<Change>,
}

#[derive(Default)]
pub(super) struct Batch {
    script: Vec<Part>,
    /// The changes that are not in `script` yet, so that later changes can still merge with them. The key is the
    /// table's OID on the source.
    open: BTreeMap<u32, Changes>,
    /// The OID of the table that changed most recently, and whether that table's changes must stay in order with the
    /// changes to other tables.
    last: Option<(u32, bool)>,
    bytes: usize,
}

impl Batch {
    /// The batch's approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn change(
        &mut self,
        table: &Arc<Table>,
        old: Option<&Tuple<'_>>,
        new: Option<&Tuple<'_>>,
    ) -> Result<(), Error> {
        let is_ordered = table.definition.has_reading_check;
        if let Some((last, was_ordered)) = self.last.replace((table.id, is_ordered))
            && last != table.id
            && (is_ordered || was_ordered)
        {
            self.close_all();
        }
        let changes = self.open.entry(table.id);
        self.bytes += changes.or_insert_with(|| Changes::new(Arc::clone(table))).add(old, new)?;
        Ok(())
    }

    pub(super) fn truncate(&mut self, tables: &[&Arc<Table>]) {
        self.close_all();
        let oids: BTreeSet<i64> = tables.iter().map(|table| table.definition.oid).collect();
        // `TRUNCATE` must also name every table that has a foreign key to a truncated table. Such a table may be
        // missing from `tables`, because the replication message omits unlogged and partitioned tables. In that case,
        // use `DELETE` instead.
        let mut referencing = tables.iter().flat_map(|table| &table.definition.referenced_by);
        let can_truncate = referencing.all(|oid| oids.contains(oid));
        let names = tables.iter().map(|table| format!("ONLY {}", table.definition.label));
        let names: Vec<String> = names.collect();
        for (at, table) in tables.iter().enumerate() {
            let sql = match (can_truncate, at + 1 == tables.len()) {
                (true, true) => format!("TRUNCATE {}", names.join(", ")),
                // The last statement truncates all the tables. Add a no-op for this table, because the writer
                // disables triggers only on tables that have a statement.
                (true, false) => "SELECT".to_owned(),
                (false, _) => format!("DELETE FROM {}", names[at]),
            };
            self.add(table, sql, Vec::new());
        }
    }

    /// Turns a table's pending changes into statements. Later changes to the table are not merged with them.
    pub(super) fn close_table(&mut self, id: u32) {
        let Some(Changes { table, all, .. }) = self.open.remove(&id) else {
            return;
        };
        let [mut deleted, mut replaced, mut updated, mut inserted] = [const { Vec::<Change>::new() }; 4];
        for mut change in all {
            match (change.old.is_some(), change.new.is_some()) {
                (false, false) => {}
                (true, false) => deleted.push(change),
                (false, true) => inserted.push(change),
                (true, true) if change.has_same_key && !table.updated.is_empty() => updated.push(change),
                (true, true) if !change.kept.is_empty() => replaced.push(change),
                (true, true) => {
                    deleted.push(Change { old: change.old.take(), ..Change::default() });
                    inserted.push(change);
                }
            }
        }
        // Run deletes first and inserts last, so that a value in a unique index is freed before another row reuses it.
        let kinds: [(statements::Build, Vec<Change>); 4] = [
            (statements::delete, deleted),
            (statements::replace, replaced),
            (statements::update, updated),
            (statements::insert, inserted),
        ];
        for (build, changes) in kinds.into_iter().filter(|(_, changes)| !changes.is_empty()) {
            self.add(&table, build(&table, self.script.len(), &changes), changes);
        }
    }

    pub(super) fn into_script(mut self) -> Vec<Part> {
        self.close_all();
        self.script
    }

    fn close_all(&mut self) {
        while let Some(id) = self.open.keys().next().copied() {
            self.close_table(id);
        }
    }

    fn add(&mut self, table: &Arc<Table>, sql: String, changes: Vec<Change>) {
        self.bytes += sql.len() * SQL_WEIGHT;
        self.script.push(Part { table: Arc::clone(table), sql, changes });
    }
}
