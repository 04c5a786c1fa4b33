//! Records a database's tables and their recent schema changes, and decides whether decoded rows may be sent. This
//! module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cdc::pgoutput::Relation;
use crate::cdc::selection::Selection;
use crate::cdc::table::{SchemaChange, Table};

/// The version of the stored format.
pub(super) const VERSION: u32 = 1;

/// The polling state that all streams of a tenant share. It is stored as JSON, in the comment on their publication.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::cdc) struct Journal {
    pub(super) version: u32,
    /// The state of each table at the last poll.
    pub(super) tables: BTreeMap<u32, Record>,
    /// The recent schema changes, oldest first. Each change has a marker, which is a message in the WAL. An entry is
    /// kept as long as a replication slot may still decode its marker.
    pub(super) entries: Vec<Entry>,
    /// For each stream, the PostgreSQL timeline from which it last sent events. The key is the name of the stream's
    /// slot.
    pub(super) timelines: BTreeMap<String, String>,
}

/// A table as `records.sql` describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub table: Table,
    /// The OID of the table's row in `pg_publication_rel`. The OID changes whenever the table is removed from the
    /// publication and added again.
    pub membership: Option<u32>,
    /// Identifies the table's data file. The value changes when the table is rewritten, but also on `TRUNCATE` and
    /// `VACUUM FULL`.
    file: u32,
    /// A value that changes whenever a column is altered.
    attributes: u64,
    /// Hashes of the enum labels and composite types that the table's columns use. Altering a label or type changes
    /// the table's values without writing any row.
    types: BTreeMap<String, i64>,
    #[serde(default)]
    former_names: BTreeSet<(u16, String, String)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub table: u32,
    /// The transaction that wrote this entry and its WAL marker.
    pub xid: u32,
    /// An LSN that is later than the commit of `xid`. A second transaction sets this field after that commit. Until
    /// then, no stream takes a snapshot of the table.
    pub lsn: Option<u64>,
    change: SchemaChange,
}

/// How to handle the rows that follow a `Relation` message.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cdc) enum Verdict<'a> {
    Send,
    /// The rows' columns differ from the columns last announced to the sink. Announce the schema change now, before
    /// its marker arrives, and then send the rows.
    SendAfter {
        old: &'a Table,
        new: &'a Table,
    },
    /// Skip the rows that commit before this LSN. A later marker makes the table outdated, so the table will be resent.
    SkipUntil(u64),
    /// Skip the rows. The marker for the table's drop follows.
    Dropped,
    /// The rows were written with a table definition that no poll has seen. The caller must add a journal entry that
    /// causes the table to be resent.
    Unknown,
}

impl Journal {
    /// Replaces the records with `live`, and adds an entry for each table that has changed. If `unknown` holds a
    /// table's OID, that table gets an entry even if it looks unchanged. The caller fills in each entry's `xid`.
    /// Returns whether the journal has changed.
    pub(super) fn update(&mut self, mut live: BTreeMap<u32, Record>, unknown: Option<u32>) -> bool {
        let (known, count) = (&self.tables, self.entries.len());
        let ids: BTreeSet<u32> = known.keys().chain(live.keys()).copied().collect();
        for id in ids {
            if let (Some(before), Some(after)) = (known.get(&id), live.get_mut(&id)) {
                after.former_names.clone_from(&before.former_names);
                let (old, new) = (names(&before.table), names(&after.table));
                after.former_names.extend(old.difference(&new).cloned());
            }
            let change = change(known.get(&id), live.get(&id), unknown == Some(id));
            self.entries.extend(change.map(|change| Entry { table: id, xid: 0, lsn: None, change }));
        }
        let differs = self.entries.len() > count || self.tables != live;
        self.tables = live;
        differs
    }

    /// The selected tables that must not be snapshotted yet, because they are not published or their record is stale.
    pub(super) fn unfollowed(&self, live: &BTreeMap<u32, Record>, selection: &Selection) -> Vec<Table> {
        let ids: BTreeSet<&u32> = self.tables.keys().chain(live.keys()).collect();
        let unfollowed = |id: &u32| {
            let (before, after) = (self.tables.get(id), live.get(id));
            let is_unpublished = |record: &Record| record.membership.is_none() && record.is_wanted(selection);
            let is_followed = change(before, after, false).is_none()
                && !before.is_some_and(is_unpublished)
                && !self.entries.iter().any(|it| it.lsn.is_none() && it.table == *id);
            let mut tables = after.into_iter().chain(before).map(|record| &record.table);
            tables.find(|table| !is_followed && selection.includes(table))
        };
        ids.into_iter().filter_map(unfollowed).cloned().collect()
    }

    /// The change that a marker refers to. Any login can forge a marker, but a forged marker matches no journal entry,
    /// because it has a different transaction ID.
    pub(in crate::cdc) fn change_of(&self, xid: u32, table: u32) -> Option<&SchemaChange> {
        let mut entries = self.entries.iter();
        let entry = entries.find(|entry| (entry.xid, entry.table) == (xid, table));
        entry.map(|entry| &entry.change)
    }

    /// The verdict for a `Relation` message in the transaction that commits at `lsn`. That transaction must have been
    /// visible to the last poll.
    ///
    /// The message identifies columns only by name, and masking rules match by name. After a rename or a drop, a
    /// column could take over another column's name, and get the wrong rule. A masked row is therefore sent only if no
    /// column was renamed or dropped between the row's commit and the last poll.
    pub(in crate::cdc) fn judge(&self, relation: &Relation, lsn: u64, is_masked: bool) -> Verdict<'_> {
        let is_later = |entry: &&Entry| entry.table == relation.id && entry.lsn.is_none_or(|end| end > lsn);
        let later: Vec<&Entry> = self.entries.iter().filter(is_later).collect();
        let present = self.tables.get(&relation.id).map(|record| &record.table);
        let known = later.first().map_or(present, |first| first.change.before.as_ref());
        let harmful = later.iter().rfind(|entry| entry.change.is_harmful());

        let may_send = |table: &&Table| {
            let mut afterwards = later.iter().flat_map(|entry| &entry.change.after);
            is_described_by(table, relation)
                && (!is_masked || harmful.is_none() && afterwards.all(|after| has_columns_of(after, table)))
        };
        if known.filter(may_send).is_some() {
            return Verdict::Send;
        }
        let next = later.first().filter(|first| !first.change.is_harmful());
        let next = next.and_then(|first| first.change.after.as_ref());
        if let (Some(old), Some(new)) = (known, next.filter(may_send))
            && (has_columns_of(new, old) || has_columns_of(old, new))
        {
            return Verdict::SendAfter { old, new };
        }
        match (present, harmful.and_then(|entry| entry.lsn)) {
            (None, _) => Verdict::Dropped,
            (_, Some(end)) => Verdict::SkipUntil(end),
            (_, None) => Verdict::Unknown,
        }
    }
}

impl Record {
    /// Whether the table belongs in the publication.
    pub(super) fn is_wanted(&self, selection: &Selection) -> bool {
        self.table.problem.is_none() && selection.includes(&self.table)
    }
}

fn change(before: Option<&Record>, after: Option<&Record>, is_unknown: bool) -> Option<SchemaChange> {
    let (mut is_rewritten, mut is_incomplete) = (false, is_unknown);
    if let (Some(old), Some(new)) = (before, after) {
        let is_retyped = |(name, hash): (&String, &i64)| new.types.get(name).is_some_and(|now| now != hash);
        is_rewritten =
            (old.file != new.file && old.attributes != new.attributes) || old.types.iter().any(is_retyped);
        is_incomplete |= old.membership.is_some() && old.membership != new.membership;
    }
    let [old, new] = [before, after].map(|record| record.map(|record| &record.table));
    (old != new || is_rewritten || is_incomplete).then(|| SchemaChange {
        before: old.cloned(),
        after: new.cloned(),
        is_rewritten,
        is_incomplete,
        // The table is not locked, so it may have rows by the time that the marker commits.
        is_empty: false,
        former_names: after.iter().flat_map(|it| &it.former_names).cloned().collect(),
    })
}

/// For each column: its number, and the table name and column name that masking rules use for it.
fn names(table: &Table) -> BTreeSet<(u16, String, String)> {
    let columns = table.columns.iter();
    columns.map(|column| (column.number, table.root().to_string(), column.name.clone())).collect()
}

fn has_columns_of(table: &Table, other: &Table) -> bool {
    let numbers: BTreeSet<u16> = table.columns.iter().map(|column| column.number).collect();
    other.columns.iter().all(|it| numbers.contains(&it.number))
}

fn is_described_by(table: &Table, relation: &Relation) -> bool {
    let columns = table.columns.iter().map(|it| (&it.name, it.type_id));
    let identity = relation.columns.iter().filter(|it| it.is_identity);
    table.problem.is_none()
        && (&table.name.schema, &table.name.table) == (&relation.schema, &relation.name)
        && columns.eq(relation.columns.iter().map(|it| (&it.name, it.type_id)))
        && (relation.is_full || !table.key.is_empty() && identity.map(|it| &it.name).eq(&table.key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cdc::pgoutput;
    use crate::cdc::table::Column;

    /// Each letter of `columns` names a column, and the letter's position is the column's number. `_` is a dropped
    /// column.
    fn record(columns: &str) -> Record {
        let columns = (1..).zip(columns.chars()).filter(|(_, name)| *name != '_');
        let column =
            |(number, name): (u16, char)| Column { number, name: name.to_string(), ..Column::default() };
        Record {
            table: Table {
                key: vec!["k".into()],
                columns: columns.map(column).collect(),
                ..Table::default()
            },
            membership: Some(1),
            ..Record::default()
        }
    }

    /// Builds a journal. The first record describes the table as the sink has it. Each further record is the result of
    /// one poll.
    fn journal(records: impl IntoIterator<Item = Record>) -> Journal {
        let mut journal = Journal::default();
        for (lsn, record) in (0..).step_by(10).zip(records) {
            journal.update([(0, record)].into(), None);
            for entry in &mut journal.entries {
                entry.lsn.get_or_insert(lsn);
            }
        }
        journal
    }

    fn judge(journal: &Journal, columns: &str, is_masked: bool) -> String {
        let column =
            |name: char| pgoutput::Column { name: name.to_string(), type_id: 0, is_identity: name == 'k' };
        let relation = Relation {
            id: 0,
            schema: String::new(),
            name: String::new(),
            is_full: false,
            columns: columns.chars().map(column).collect(),
        };
        match journal.judge(&relation, 5, is_masked) {
            Verdict::SendAfter { .. } => "SendAfter".to_owned(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn a_masked_row_is_not_sent_if_a_column_name_may_have_been_reused() {
        // Each case: the columns at each poll, the columns of a row written between the first two polls, and the
        // verdicts without and with masking.
        for (polls, row, expected) in [
            ("ka", "ka", ["Send", "Send"]),
            ("ka kab", "ka", ["Send", "Send"]),
            ("ka kab", "kab", ["SendAfter", "SendAfter"]),
            ("kab ka_", "ka", ["SendAfter", "SendAfter"]),
            ("kab ka_", "kab", ["Send", "Unknown"]),
            ("ka kb", "ka", ["Send", "SkipUntil(10)"]),
            ("ka kb", "kb", ["SkipUntil(10)", "SkipUntil(10)"]),
            // Column `b` was dropped, column `a` was renamed to `b`, and a new column `a` was added.
            ("kba k_ba", "kba", ["Send", "SkipUntil(10)"]),
            // Column `a` was renamed to `b` and back again between two polls.
            ("ka", "kb", ["Unknown", "Unknown"]),
            ("ka k_b", "kb", ["Unknown", "Unknown"]),
            // Column `c` cannot be announced ahead of its marker. The marker for `b` arrives first and describes the
            // table without `c`, so it would remove `c` from the sink again.
            ("ka kab kabc", "kabc", ["Unknown", "Unknown"]),
        ] {
            let journal = journal(polls.split(' ').map(record));
            let verdicts = [false, true].map(|is_masked| judge(&journal, row, is_masked));
            assert_eq!(verdicts, expected, "{polls}: {row}");
        }
    }

    #[test]
    fn rewrites_and_publication_gaps_are_changes_but_truncates_are_not() {
        type Edit = fn(&mut Record);
        let cases: [(Edit, bool); 7] = [
            (|it| it.file = 2, false),
            (|it| it.attributes = 2, false),
            (|it| (it.file, it.attributes) = (2, 2), true),
            (|it| it.membership = None, true),
            (|it| it.membership = Some(2), true),
            (|it| it.types.extend([("label 2".to_owned(), 2)]), false),
            (|it| it.types.extend([("label 1".to_owned(), 2)]), true),
        ];
        for (index, (edit, expected)) in cases.into_iter().enumerate() {
            let mut before = record("ka");
            before.types.insert("label 1".to_owned(), 1);
            let mut after = before.clone();
            edit(&mut after);
            let change = change(Some(&before), Some(&after), false);
            assert_eq!(change.is_some_and(|it| it.is_harmful()), expected, "{index}");
        }
    }
}
