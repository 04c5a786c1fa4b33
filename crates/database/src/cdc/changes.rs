//! Turns the messages of `pgoutput` into the events of a change stream. This module decodes only messages that are
//! already buffered, and never waits for I/O.
//!
//! The sink is the destination of the events. A table is outdated if the sink's copy of its rows is no longer correct,
//! for example after a schema change. A resend then sends that table's rows again (see `outdated`).

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use serde_json::json;

use super::Stop;
use super::connection::{Connection, Received, row_too_large};
use super::envelope::{Batch, Change, Commit, EventId, Origin, RowWriter};
use super::objects::SCHEMA_CHANGES;
use super::outdated::{Edit, Outdated};
use super::pgoutput::{self, Malformed, Message, Relation, Tuple};
use super::polling::{Journal, Verdict};
use super::selection::Selection;
use super::table::{Column, Name, SchemaChange, Table};
use crate::agent_schema;
use crate::release_0_2::OLD_SCHEMA_CHANGES;

/// The catalog as it was when the session began. The changes that are being decoded may be older than this catalog.
#[derive(Default)]
pub struct Catalog {
    pub tables: HashMap<u32, Table>,
    /// Type names by OID. An older change may refer to a column that has since been dropped or given another type. The
    /// type name of such a column is looked up here.
    pub types: HashMap<u32, String>,
    /// Whether schema changes are detected by polling (see `polling`). If so, each schema change arrives as a marker
    /// in the WAL. Rows that were written with the new schema may arrive before the marker.
    pub is_polled: bool,
}

/// A message that cannot be handled without the journal of schema changes (see `polling`). Each variant holds the
/// table's OID.
#[derive(Clone, Copy)]
enum Question {
    Relation(u32),
    Marker(u32),
}

pub struct Changes<'a> {
    origin: &'a Origin,
    selection: &'a Selection,
    pub catalog: Catalog,
    /// Whether this decoder belongs to a resend. If so, it decodes only the rows of the tables in `catalog`.
    is_resend: bool,
    /// The last event that the sink has stored. After an error, a large transaction resumes from here instead of from
    /// its start.
    stored: EventId,
    relations: HashMap<u32, Relation>,
    targets: HashMap<u32, Target>,
    /// Tables whose changes were left out.
    ignored: HashSet<u32>,
    /// Decoding pauses until [`Changes::consult`] resolves this message.
    question: Option<Question>,
    /// Maps a table's OID to an LSN. The table's changes before that LSN are left out; see [`Verdict::SkipUntil`].
    skipped: HashMap<u32, u64>,
    /// The tables whose schema change must be announced before their next row, each with its former description.
    unannounced: HashMap<u32, Table>,
    /// For each table, the description that was last sent to the sink. Polling uses it to avoid announcing a change
    /// twice.
    announced: HashMap<u32, Table>,
    transaction: Option<Commit>,
    xid: u32,
    /// The event counter. It also counts changes that are not selected or not sent, so that an event gets the same ID
    /// each time it is decoded.
    number: u64,
    /// All transactions that committed before this LSN are decoded.
    position: u64,
    /// Whether the batch's last event belongs to the current transaction. That event must be flagged if the
    /// transaction ends with it, so the event is not sent until the next message arrives.
    has_open_event: bool,
    /// The outdated tables that the current transaction has changed. Those changes were not sent.
    held_back: BTreeSet<Arc<str>>,
    pub outdated: Outdated<'a>,
    /// Whether the set of ignored or outdated tables may have changed since it was last reported.
    has_table_news: bool,
    batch: Batch,
}

#[derive(Clone)]
enum Target {
    Ignored,
    /// The table is outdated. Its changes are not sent now, because a resend will cover them.
    HeldBack(Arc<str>),
    SchemaChanges {
        is_of_0_2: bool,
    },
    Rows(Arc<RowWriter>),
}

impl<'a> Changes<'a> {
    pub fn new(
        origin: &'a Origin,
        selection: &'a Selection,
        catalog: Catalog,
        stored: EventId,
        edit: Option<Edit<'a>>,
    ) -> Changes<'a> {
        Changes {
            origin,
            selection,
            catalog,
            is_resend: false,
            stored,
            relations: HashMap::new(),
            targets: HashMap::new(),
            ignored: HashSet::new(),
            question: None,
            skipped: HashMap::new(),
            unannounced: HashMap::new(),
            announced: HashMap::new(),
            transaction: None,
            xid: 0,
            number: 0,
            position: 0,
            has_open_event: false,
            held_back: BTreeSet::new(),
            outdated: Outdated::new(origin, selection, edit),
            has_table_news: true,
            batch: Batch::default(),
        }
    }

    /// A decoder for a resend. It decodes the changes made to the tables in `catalog` after the resend's snapshot.
    pub fn of_resend(origin: &'a Origin, selection: &'a Selection, catalog: Catalog) -> Changes<'a> {
        Changes { is_resend: true, ..Changes::new(origin, selection, catalog, EventId::default(), None) }
    }

    /// Decodes the messages that the connection has buffered, for as long as [`Changes::wants_more`] is true.
    pub fn read(&mut self, connection: &mut Connection) -> Result<(), Stop> {
        loop {
            if self.transaction.is_none()
                && self.outdated.advance(&mut self.batch, self.position, &self.catalog.tables)
            {
                self.targets.clear();
                self.has_table_news = true;
            }
            if !self.wants_more() {
                return Ok(());
            }
            match connection.buffered()? {
                Some(Received::Data(bytes)) => self.apply(pgoutput::decode(&bytes)?)?,
                Some(Received::Keepalive(lsn)) => self.keepalive(lsn),
                Some(Received::TooLarge(relation)) => {
                    if let Target::Rows(_) | Target::SchemaChanges { .. } = self.next(relation)? {
                        return Err(row_too_large().into());
                    }
                }
                None => return Ok(()),
            }
        }
    }

    pub fn wants_more(&self) -> bool {
        let awaits_resend = self.transaction.is_none() && self.outdated.is_close(self.position);
        !(self.question.is_some() || awaits_resend || self.batch.is_full() && self.has_events())
    }

    /// If decoding is waiting for the `polling` journal, returns the id of the transaction that the journal must
    /// include.
    pub fn needs_journal(&self) -> Option<u32> {
        self.question.map(|_| self.xid)
    }

    /// Uses the journal to resolve the pending message. If the verdict is [`Verdict::Unknown`], the message stays
    /// pending and this returns the table's OID.
    pub(super) fn consult(&mut self, journal: &Journal) -> Result<Option<u32>, Stop> {
        match self.question {
            Some(Question::Marker(id)) => {
                self.number += self.step();
                if let Some(change) = journal.change_of(self.xid, id) {
                    self.schema_change(change.clone(), false)?;
                }
            }
            Some(Question::Relation(id)) => {
                let relation = self.relations.get(&id).ok_or(Malformed)?;
                let lsn = self.transaction.as_ref().ok_or(Malformed)?.lsn;
                self.skipped.remove(&id);
                match journal.judge(relation, lsn, self.selection.is_masked()) {
                    Verdict::Send => {}
                    Verdict::SendAfter { old, new } => {
                        self.catalog.tables.insert(id, new.clone());
                        if self.announced.get(&id) != Some(new) {
                            self.unannounced.insert(id, old.clone());
                        }
                    }
                    Verdict::SkipUntil(end) => drop(self.skipped.insert(id, end)),
                    Verdict::Dropped => {
                        self.skipped.insert(id, u64::MAX);
                        self.ignored.insert(id);
                    }
                    Verdict::Unknown => return Ok(Some(id)),
                }
            }
            None => {}
        }
        self.question = None;
        Ok(None)
    }

    /// Whether [`Changes::take_batch`] would return an event.
    pub fn has_events(&self) -> bool {
        self.batch.events.len() > usize::from(self.has_open_event)
    }

    pub fn has_position(&self) -> bool {
        self.batch.position > 0
    }

    pub fn take_batch(&mut self) -> Batch {
        let open = self.transaction.as_ref().filter(|_| self.has_open_event);
        let rest = open.map(|commit| self.batch.split_off_last(commit));
        let mut batch = std::mem::replace(&mut self.batch, rest.unwrap_or_default());
        self.outdated.stamp(&mut batch);
        batch
    }

    /// Returns two lists as text: the tables that are not streamed, and the outdated tables. Returns `None` if neither
    /// list can have changed since the last call.
    pub fn take_table_news(&mut self) -> Option<(Option<String>, String)> {
        if self.transaction.is_some() || !std::mem::take(&mut self.has_table_news) {
            return None;
        }
        let tables = &self.catalog.tables;
        Some((self.selection.not_streamed(tables.values()), self.outdated.describe(tables)))
    }

    /// Advances the position to `lsn`, except in the middle of a transaction. This keeps the position moving when all
    /// writes go to other databases.
    pub fn keepalive(&mut self, lsn: u64) {
        if self.transaction.is_none() {
            self.position = self.position.max(lsn);
            self.batch.position = self.position;
        }
    }

    fn apply(&mut self, message: Message<'_>) -> Result<(), Stop> {
        match message {
            Message::Begin { commit_lsn, commit_time, xid } => {
                self.transaction = Some(self.origin.commit(commit_lsn, commit_time, Some(xid)));
                (self.xid, self.number) = (xid, 0);
            }
            Message::Commit { end_lsn } => self.commit(end_lsn),
            Message::Relation(relation) => {
                let is_read = !self.is_resend || self.catalog.tables.contains_key(&relation.id);
                if self.catalog.is_polled && is_read {
                    self.question = Some(Question::Relation(relation.id));
                }
                self.targets.remove(&relation.id);
                self.relations.insert(relation.id, relation);
            }
            Message::Marker(table) if !self.is_resend => self.question = Some(Question::Marker(table)),
            Message::Insert { relation, new } => match self.next(relation)? {
                Target::Rows(writer) => self.add(0, &writer, event("c", None, Some(&new)))?,
                Target::SchemaChanges { is_of_0_2 } => {
                    let text = new.values.first().copied().flatten().ok_or(Malformed)?;
                    self.schema_change(serde_json::from_str(text).map_err(|_| Malformed)?, is_of_0_2)?;
                }
                Target::Ignored | Target::HeldBack(_) => {}
            },
            Message::Update { relation, old, new } => {
                if let Target::Rows(writer) = self.next(relation)? {
                    self.update(&writer, old.as_ref(), new)?;
                }
            }
            Message::Delete { relation, old } => {
                if let Target::Rows(writer) = self.next(relation)? {
                    self.add(0, &writer, event("d", Some(&old), None))?;
                }
            }
            Message::Truncate(relations) => {
                for relation in relations {
                    if let Target::Rows(writer) = self.next(relation)? {
                        self.add(0, &writer, event("t", None, None))?;
                    }
                }
            }
            Message::Marker(_) | Message::Other => {}
        }
        Ok(())
    }

    fn commit(&mut self, end_lsn: u64) {
        let held_back = std::mem::take(&mut self.held_back);
        if std::mem::take(&mut self.has_open_event) {
            self.batch.extend_last(r#","last_in_transaction":true"#);
            if !held_back.is_empty() {
                let names: Vec<&str> = held_back.iter().map(AsRef::as_ref).collect();
                self.batch.extend_last(&format!(r#","held_back":{}"#, json!(names)));
            }
        }
        (self.transaction, self.batch.unfinished) = (None, None);
        self.keepalive(end_lsn);
    }

    /// Adds an update. As in Debezium, an update that changes the key becomes a delete and an insert.
    fn update<'t>(
        &mut self,
        writer: &RowWriter,
        old: Option<&Tuple<'t>>,
        mut new: Tuple<'t>,
    ) -> Result<(), Stop> {
        let Some(old) = old else {
            return self.add(0, writer, event("u", None, Some(&new)));
        };
        writer.check(old)?;
        writer.check(&new)?;
        for position in &new.unchanged {
            new.values[*position] = old.values[*position];
        }
        new.unchanged.retain(|position| old.values[*position].is_none());
        if writer.key.iter().all(|key| old.values[*key] == new.values[*key]) {
            return self.add(0, writer, event("u", Some(old), Some(&new)));
        }
        let delete = event("d", Some(old), None);
        let insert = Change { old_key: Some(old), ..event("c", None, Some(&new)) };
        // Unchanged TOAST values are not in the event, so the consumer must copy them from the old row. If there are
        // such values, send the insert first, while the consumer still has the old row.
        let (first, second) = match new.unchanged.is_empty() {
            true => (delete, insert),
            false => (insert, delete),
        };
        self.add(0, writer, first)?;
        self.add(1, writer, second)
    }

    fn add(&mut self, offset: u64, writer: &RowWriter, change: Change<'_>) -> Result<(), Stop> {
        let (commit, number) = (self.transaction.as_ref().ok_or(Malformed)?, self.number + offset);
        if commit.id(number) > self.stored {
            self.batch.add(commit, number, writer, change)?;
            self.has_open_event = !self.is_resend;
        }
        Ok(())
    }

    fn schema_change(&mut self, change: SchemaChange, is_of_0_2: bool) -> Result<(), Stop> {
        let table = change.before.as_ref().or(change.after.as_ref());
        let id = table.ok_or(Malformed)?.id;
        self.selection.check_new_names(&change)?;
        let is_announced = |table: &&Table| self.outdated.is_announced(table);
        let before = change.before.as_ref().filter(is_announced);
        let after = change.after.as_ref().filter(is_announced);
        let [had_rows, has_rows] = [before, after].map(|it| it.filter(|table| table.problem.is_none()));
        // `has_missed` is true if the table was streamable before this change, but its rows were ignored anyway. That
        // happens if the catalog was read after the change, and so already showed the table as not streamable.
        let has_missed =
            self.ignored.remove(&id) && had_rows.is_some_and(|table| self.selection.includes(table));
        let why = change.harm(had_rows, has_rows);
        let why = why.or(has_missed.then_some("it was changed while the stream was behind"));

        // If the consumer's copy of the rows is wrong, send a truncate event before the schema change. The consumer
        // can then apply the schema change to an empty table, which is easy.
        let commit = self.transaction.as_ref().ok_or(Malformed)?;
        let events = self.batch.events.len();
        let discarded =
            had_rows.filter(|table| why.is_some() || change.is_empty && self.outdated.contains(table));
        if let Some(table) = discarded.filter(|_| commit.id(self.number) > self.stored) {
            self.batch.discard(commit, self.number, table);
        }
        // A schema change reserves two event numbers, and normally uses the second number. But release 0.2 used the
        // first number. A change that release 0.2 recorded may already have been sent, so it keeps the first number.
        let number = self.number + u64::from(!is_of_0_2 || discarded.is_some());
        let (old, new) = (before.map(Table::to_json), after.map(Table::to_json));
        self.unannounced.remove(&id);
        let is_known = self.announced.remove(&id).is_some_and(|it| Some(&it) == after);
        if let Some(table) = after.filter(|_| self.catalog.is_polled) {
            self.announced.insert(id, table.clone());
        }
        if (old != new && !is_known || why.is_some()) && commit.id(number) > self.stored {
            let details = json!({"old_table": old, "table": new, "reason": why});
            self.batch.announce(commit, number, "schema_change", &details);
        }
        self.has_open_event |= self.batch.events.len() > events;
        self.outdated.note_change(id, has_rows.is_some(), why, self.position);

        self.has_table_news = true;
        self.targets.remove(&id);
        let Some(table) = change.after else {
            self.relations.remove(&id);
            self.catalog.tables.remove(&id);
            return Ok(());
        };
        // PostgreSQL might not send a new `Relation` message after the table's schema was renamed, so update the name
        // here.
        if let Some(relation) = self.relations.get_mut(&id) {
            relation.schema.clone_from(&table.name.schema);
        }
        self.catalog.tables.insert(id, table);
        Ok(())
    }

    /// Reserves event numbers for the next change to table `id`, and returns how to handle that change.
    fn next(&mut self, id: u32) -> Result<Target, Stop> {
        self.number += self.step();
        let lsn = self.transaction.as_ref().map_or(0, |commit| commit.lsn);
        if self.skipped.get(&id).is_some_and(|end| lsn < *end) {
            return Ok(Target::Ignored);
        }
        let target = match self.targets.get(&id) {
            Some(target) => target.clone(),
            None => {
                let target = self.target(self.relations.get(&id).ok_or(Malformed)?)?;
                if matches!(target, Target::Ignored) {
                    self.ignored.insert(id);
                }
                self.targets.insert(id, target.clone());
                target
            }
        };
        if let (Target::HeldBack(name), Some(commit)) = (&target, &self.transaction) {
            self.held_back.insert(name.clone());
            self.outdated.note_held_back(id, commit.lsn);
        }
        if matches!(target, Target::Rows(_))
            && let Some(old) = self.unannounced.remove(&id)
        {
            self.announce_ahead(&old)?;
        }
        Ok(target)
    }

    /// How many event numbers each change reserves. A change needs two numbers, because it may become two events. With
    /// polling, one more number is reserved in front of them, for [`Changes::announce_ahead`].
    fn step(&self) -> u64 {
        if self.catalog.is_polled { 3 } else { 2 }
    }

    /// Announces a table's new columns before the first row that has them.
    fn announce_ahead(&mut self, old: &Table) -> Result<(), Malformed> {
        let commit = self.transaction.as_ref().ok_or(Malformed)?;
        let new = self.catalog.tables.get(&old.id).ok_or(Malformed)?;
        if commit.id(self.number - 1) > self.stored {
            let details = json!({"old_table": old.to_json(), "table": new.to_json(), "reason": null});
            self.batch.announce(commit, self.number - 1, "schema_change", &details);
            self.has_open_event = !self.is_resend;
        }
        self.announced.insert(old.id, new.clone());
        Ok(())
    }

    fn target(&self, relation: &Relation) -> Result<Target, Stop> {
        let known = self.catalog.tables.get(&relation.id);
        match (relation.schema.as_str(), relation.name.as_str()) {
            _ if self.is_resend && known.is_none() => return Ok(Target::Ignored),
            (agent_schema::NAME, SCHEMA_CHANGES) => return Ok(Target::SchemaChanges { is_of_0_2: false }),
            ("", OLD_SCHEMA_CHANGES) => return Ok(Target::SchemaChanges { is_of_0_2: true }),
            ("" | "_reeve" | agent_schema::NAME | "information_schema", _) => return Ok(Target::Ignored),
            _ => {}
        }
        let table = self.as_decoded(relation, known);
        let is_identified = relation.is_full || !table.key.is_empty();
        if !is_identified || table.problem.is_some() || !self.selection.includes(&table) {
            return Ok(Target::Ignored);
        }
        if self.outdated.contains(&table) {
            return Ok(Target::HeldBack(table.name.to_string().into()));
        }
        match RowWriter::new(&table, relation.is_full, self.selection) {
            Ok(writer) => Ok(Target::Rows(Arc::new(writer))),
            // The table may be a partition that was dropped after this change. No masking rule matches such a
            // partition, so skip its rows. The event for the drop follows later, and reports that rows were left out.
            Err(_) if known.is_none() => Ok(Target::Ignored),
            Err(error) => Err(error.into()),
        }
    }

    /// Describes the table as it was at the time of the change. Details that are not in the WAL come from the catalog.
    fn as_decoded(&self, relation: &Relation, known: Option<&Table>) -> Table {
        let mut table = known.cloned().unwrap_or_default();
        let described = std::mem::take(&mut table.columns);
        for column in &relation.columns {
            let is_same = |other: &&Column| other.name == column.name && other.type_id == column.type_id;
            table.columns.push(described.iter().find(is_same).cloned().unwrap_or_else(|| Column {
                name: column.name.clone(),
                type_name: self.catalog.types.get(&column.type_id).cloned().unwrap_or_default(),
                ..Column::default()
            }));
        }
        let has_column = |name: &String| relation.columns.iter().any(|column| column.name == *name);
        if !relation.is_full {
            let identity = relation.columns.iter().filter(|column| column.is_identity);
            table.key = identity.map(|column| column.name.clone()).collect();
        } else if !table.key.iter().all(has_column) {
            table.key.clear();
        }
        table.id = relation.id;
        table.name = Name { schema: relation.schema.clone(), table: relation.name.clone() };
        table
    }
}

fn event<'a>(op: &'static str, before: Option<&'a Tuple<'a>>, after: Option<&'a Tuple<'a>>) -> Change<'a> {
    Change { op, before, after, old_key: None }
}

#[cfg(test)]
mod tests {
    use reeve_proto::v1::StreamOrder;
    use serde_json::Value;

    use super::*;

    fn row(id: &'static str, note: Option<&'static str>) -> Tuple<'static> {
        Tuple { values: vec![Some(id), note], unchanged: Vec::new() }
    }

    /// The events of one transaction on the table `public.visits (id, note)`. The table is not in the catalog, as if
    /// it had been dropped.
    fn events(stored: EventId, messages: Vec<Message<'static>>) -> Vec<Value> {
        let order = StreamOrder {
            stream_id: "cdc_1".into(),
            tenant_id: "t_1".into(),
            tenant_slug: "cho-ray".into(),
            generation: 3,
            ..StreamOrder::default()
        };
        let origin = Origin::new(&order, "Clinic \"A\"");
        let column = |name: &str, type_id: u32| pgoutput::Column {
            name: name.into(),
            type_id,
            is_identity: name == "id",
        };
        let begin = Message::Begin { commit_lsn: 255, commit_time: 5_000, xid: 9 };
        let relation = Message::Relation(Relation {
            id: 1,
            schema: "public".into(),
            name: "visits".into(),
            is_full: false,
            columns: vec![column("id", 23), column("note", 25)],
        });
        let catalog = Catalog { types: [(23, "integer".to_owned())].into(), ..Catalog::default() };
        let selection = Selection::default();
        let mut changes = Changes::new(&origin, &selection, catalog, stored, None);
        // Take a batch after each message. The decoder must hold back the latest event each time, because it may be
        // the transaction's last.
        let mut batches = Vec::new();
        for message in [begin, relation].into_iter().chain(messages) {
            changes.apply(message).unwrap();
            batches.push(changes.take_batch());
        }
        changes.keepalive(900);
        assert_eq!((changes.batch.position, changes.batch.unfinished), (0, Some(255)));
        changes.apply(Message::Commit { end_lsn: 300 }).unwrap();
        assert_eq!((changes.batch.position, changes.batch.unfinished), (300, None));
        batches.push(changes.take_batch());
        batches.retain(|batch| !batch.events.is_empty());
        let parse = |batch: Batch| serde_json::from_slice::<Vec<Value>>(&batch.into_payload().body).unwrap();
        let events: Vec<Value> = batches.into_iter().flat_map(parse).collect();
        let last = events.iter().position(|event| event["last_in_transaction"] == true);
        assert_eq!(last, Some(events.len() - 1));
        events
    }

    #[test]
    fn an_insert_has_debeziums_envelope_with_the_tenant_and_an_id() {
        let new = row("7", Some("a\"b"));
        let mut event = events(EventId::default(), vec![Message::Insert { relation: 1, new }]).remove(0);
        assert!(event["ts_ms"].take().is_i64());
        let expected = json!({
            "id": "cdc_1-00000003-00000000000000ff-000000000002", "ts_ms": null,
            "tenant": "cho-ray", "tenant_id": "t_1", "generation": 3,
            "source": {
                "version": env!("CARGO_PKG_VERSION"), "connector": "postgresql", "name": "cdc_1", "db": "Clinic \"A\"",
                "ts_ms": 5, "snapshot": "false", "txId": 9, "lsn": 255, "schema": "public", "table": "visits",
            },
            "op": "c", "key": {"id": 7}, "before": null, "after": {"id": 7, "note": "a\"b"},
            "last_in_transaction": true,
        });
        assert_eq!(event, expected);
    }

    #[test]
    fn a_changed_key_is_two_events_which_keep_their_ids_when_decoded_again() {
        let messages = || {
            let toasted = Tuple { unchanged: vec![1], ..row("3", None) };
            let update = |old: &'static str, new: Tuple<'static>| Message::Update {
                relation: 1,
                old: Some(row(old, None)),
                new,
            };
            vec![update("1", row("2", None)), update("2", toasted), Message::Truncate(vec![1])]
        };
        let all = events(EventId::default(), messages());
        let brief = |event: &Value| {
            json!([event["op"], event["key"]["id"], event["old_key"]["id"], event["unchanged"]])
        };
        let expected = json!([
            ["d", 1, null, null],
            ["c", 2, 1, null],
            ["c", 3, 2, ["note"]],
            ["d", 2, null, null],
            ["t", null, null, null],
        ]);
        assert_eq!(all.iter().map(brief).collect::<Value>(), expected);
        assert_eq!(all[2]["after"]["note"], "__debezium_unavailable_value");

        let rest = events(EventId { lsn: 255, number: 4 }, messages());
        let ids = |events: &[Value]| events.iter().map(|event| event["id"].clone()).collect::<Vec<_>>();
        assert_eq!(ids(&rest), ids(&all[3..]));
    }
}
