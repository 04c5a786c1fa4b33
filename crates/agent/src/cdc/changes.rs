//! Turns the messages of `pgoutput` into a stream's events. It does no I/O.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use serde_json::json;

use super::Stop;
use super::envelope::{Batch, Change, Commit, EventId, Origin, RowWriter};
use super::objects::SCHEMA_CHANGES;
use super::pgoutput::{Malformed, Message, Relation, Tuple};
use super::table::{Column, Effect, Name, SchemaChange, Selection, Table};

/// The catalog as it was when the session began. That can be later than the changes that are being decoded.
#[derive(Default)]
pub(super) struct Catalog {
    pub tables: HashMap<u32, Table>,
    /// Names of types, for columns that have changed since.
    pub types: HashMap<u32, String>,
}

pub(super) struct Changes<'a> {
    origin: &'a Origin,
    selection: &'a Selection,
    catalog: Catalog,
    /// The sink has the events up to here, so a large transaction does not begin again after an error.
    stored: EventId,
    relations: HashMap<u32, Relation>,
    targets: HashMap<u32, Target>,
    /// Tables whose changes were left out.
    ignored: HashSet<u32>,
    transaction: Option<Commit>,
    /// Advances alike whatever is selected or sent, so that an event keeps its ID.
    number: u64,
    /// A table has changed since `not_streamed` was derived.
    has_new_schema: bool,
    /// See [`Selection::not_streamed`]. As of the last commit.
    pub not_streamed: Option<String>,
    pub batch: Batch,
}

#[derive(Clone)]
enum Target {
    Ignored,
    SchemaChanges,
    Rows(Arc<RowWriter>),
}

impl<'a> Changes<'a> {
    pub(super) fn new(
        origin: &'a Origin,
        selection: &'a Selection,
        catalog: Catalog,
        stored: EventId,
    ) -> Changes<'a> {
        Changes {
            origin,
            selection,
            has_new_schema: false,
            not_streamed: selection.not_streamed(catalog.tables.values()),
            catalog,
            stored,
            relations: HashMap::new(),
            targets: HashMap::new(),
            ignored: HashSet::new(),
            transaction: None,
            number: 0,
            batch: Batch::default(),
        }
    }

    /// Moves the position on while only other databases write.
    pub(super) fn keepalive(&mut self, lsn: u64) {
        if self.transaction.is_none() {
            self.batch.position = self.batch.position.max(lsn);
        }
    }

    pub(super) fn apply(&mut self, message: Message<'_>) -> Result<(), Stop> {
        match message {
            Message::Begin {
                commit_lsn,
                commit_time,
                xid,
            } => {
                self.transaction = Some(self.origin.commit(commit_lsn, commit_time, Some(xid)));
                self.number = 0;
            }
            Message::Commit { end_lsn } => {
                self.transaction = None;
                self.batch.position = end_lsn;
                self.batch.unfinished = None;
                if std::mem::take(&mut self.has_new_schema) {
                    self.not_streamed = self.selection.not_streamed(self.catalog.tables.values());
                }
            }
            Message::Relation(relation) => {
                self.targets.remove(&relation.id);
                self.relations.insert(relation.id, relation);
            }
            Message::Insert { relation, new } => match self.next(relation)? {
                Target::Rows(writer) => self.add(0, &writer, event("c", None, Some(&new)))?,
                Target::SchemaChanges => self.schema_change(&new)?,
                Target::Ignored => {}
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
            Message::Other => {}
        }
        Ok(())
    }

    /// As in Debezium, a changed key is a delete and an insert.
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
        let insert = Change {
            old_key: Some(old),
            ..event("c", None, Some(&new))
        };
        // The consumer has unchanged values only in the old row, which must then outlive the insert.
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
        }
        Ok(())
    }

    fn schema_change(&mut self, row: &Tuple<'_>) -> Result<(), Stop> {
        let text = row.values.first().copied().flatten().ok_or(Malformed)?;
        let change: SchemaChange = serde_json::from_str(text).map_err(|_| Malformed)?;
        let selection = self.selection;
        let id = change
            .before
            .as_ref()
            .or(change.after.as_ref())
            .ok_or(Malformed)?
            .id;
        let before = change.before.as_ref().filter(|table| selection.includes(table));
        let after = change.after.as_ref().filter(|table| selection.includes(table));
        // The catalog showed the table as it is after this change, so its earlier rows were taken for another's.
        if let (true, Some(table @ Table { problem: None, .. })) = (self.ignored.remove(&id), before) {
            return Err(Stop::Gap(format!(
                "table {} was changed while the stream was behind",
                table.name
            )));
        }
        let commit = self.transaction.as_ref().ok_or(Malformed)?;
        match selection.effect(&change) {
            Effect::Gap(why) => return Err(Stop::Gap(why)),
            Effect::Announce if commit.id(self.number) > self.stored => {
                let details =
                    json!({"old_table": before.map(Table::to_json), "table": after.map(Table::to_json)});
                self.batch
                    .announce(commit, self.number, "schema_change", &details);
            }
            Effect::Announce | Effect::None => {}
        }
        self.has_new_schema = true;
        self.targets.remove(&id);
        let Some(table) = change.after else {
            self.relations.remove(&id);
            self.catalog.tables.remove(&id);
            return Ok(());
        };
        // PostgreSQL may not describe a table again after its schema was renamed.
        if let Some(relation) = self.relations.get_mut(&id) {
            relation.schema.clone_from(&table.name.schema);
        }
        self.catalog.tables.insert(id, table);
        Ok(())
    }

    /// Numbers the next change, which may become two events, and finds out where it goes.
    fn next(&mut self, id: u32) -> Result<Target, Stop> {
        self.number += 2;
        if let Some(target) = self.targets.get(&id) {
            return Ok(target.clone());
        }
        let target = self.target(self.relations.get(&id).ok_or(Malformed)?)?;
        if matches!(target, Target::Ignored) {
            self.ignored.insert(id);
        }
        self.targets.insert(id, target.clone());
        Ok(target)
    }

    fn target(&self, relation: &Relation) -> Result<Target, Stop> {
        match relation.schema.as_str() {
            "" if relation.name == SCHEMA_CHANGES => return Ok(Target::SchemaChanges),
            "" | "_reeve" | "information_schema" => return Ok(Target::Ignored),
            _ => {}
        }
        let known = self.catalog.tables.get(&relation.id);
        let table = self.as_decoded(relation, known);
        let is_identified = relation.is_full || !table.key.is_empty();
        if !is_identified || table.problem.is_some() || !self.selection.includes(&table) {
            return Ok(Target::Ignored);
        }
        match RowWriter::new(&table, relation.is_full, self.selection) {
            Ok(writer) => Ok(Target::Rows(Arc::new(writer))),
            // No rule can be found for a partition that is gone.
            Err(_) if known.is_none() => Err(Stop::Gap(format!("table {} was dropped", table.name))),
            Err(error) => Err(error.into()),
        }
    }

    /// The table as it was at the change, completed from the catalog.
    fn as_decoded(&self, relation: &Relation, known: Option<&Table>) -> Table {
        let mut table = known.cloned().unwrap_or_default();
        let described = std::mem::take(&mut table.columns);
        for column in &relation.columns {
            let is_same = |other: &&Column| other.name == column.name && other.type_id == column.type_id;
            table
                .columns
                .push(described.iter().find(is_same).cloned().unwrap_or_else(|| {
                    Column {
                        name: column.name.clone(),
                        type_name: self
                            .catalog
                            .types
                            .get(&column.type_id)
                            .cloned()
                            .unwrap_or_default(),
                        ..Column::default()
                    }
                }));
        }
        let has_column = |name: &String| relation.columns.iter().any(|column| column.name == *name);
        if !relation.is_full {
            let identity = relation.columns.iter().filter(|column| column.is_identity);
            table.key = identity.map(|column| column.name.clone()).collect();
        } else if !table.key.iter().all(has_column) {
            table.key.clear();
        }
        table.name = Name {
            schema: relation.schema.clone(),
            table: relation.name.clone(),
        };
        table
    }
}

fn event<'a>(op: &'static str, before: Option<&'a Tuple<'a>>, after: Option<&'a Tuple<'a>>) -> Change<'a> {
    Change {
        op,
        before,
        after,
        old_key: None,
    }
}

#[cfg(test)]
mod tests {
    use reeve_proto::v1::StreamOrder;
    use serde_json::Value;

    use super::*;
    use crate::cdc::pgoutput;

    fn row(id: &'static str, note: Option<&'static str>) -> Tuple<'static> {
        Tuple {
            values: vec![Some(id), note],
            unchanged: Vec::new(),
        }
    }

    /// The events of one transaction on `public.visits (id, note)`, which the catalog no longer has.
    fn events(stored: EventId, messages: Vec<Message<'static>>) -> Vec<Value> {
        let origin = Origin::new(&StreamOrder {
            stream_id: "cdc_1".into(),
            tenant_id: "t_1".into(),
            tenant_slug: "cho-ray".into(),
            generation: 3,
            ..StreamOrder::default()
        });
        let column = |name: &str, type_id: u32| pgoutput::Column {
            name: name.into(),
            type_id,
            is_identity: name == "id",
        };
        let begin = Message::Begin {
            commit_lsn: 255,
            commit_time: 5_000,
            xid: 9,
        };
        let relation = Message::Relation(Relation {
            id: 1,
            schema: "public".into(),
            name: "visits".into(),
            is_full: false,
            columns: vec![column("id", 23), column("note", 25)],
        });
        let catalog = Catalog {
            types: [(23, "integer".to_owned())].into(),
            ..Catalog::default()
        };
        let selection = Selection::default();
        let mut changes = Changes::new(&origin, &selection, catalog, stored);
        for message in [begin, relation].into_iter().chain(messages) {
            changes.apply(message).unwrap();
        }
        changes.keepalive(900);
        assert_eq!((changes.batch.position, changes.batch.unfinished), (0, Some(255)));
        changes.apply(Message::Commit { end_lsn: 300 }).unwrap();
        assert_eq!((changes.batch.position, changes.batch.unfinished), (300, None));
        changes.batch.body.push(b']');
        serde_json::from_slice(&changes.batch.body).unwrap()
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
                "version": env!("CARGO_PKG_VERSION"), "connector": "postgresql", "name": "cdc_1", "db": "t_1",
                "ts_ms": 5, "snapshot": "false", "txId": 9, "lsn": 255, "schema": "public", "table": "visits",
            },
            "op": "c", "key": {"id": 7}, "before": null, "after": {"id": 7, "note": "a\"b"},
        });
        assert_eq!(event, expected);
    }

    #[test]
    fn a_changed_key_is_two_events_which_keep_their_ids_when_decoded_again() {
        let messages = || {
            let toasted = Tuple {
                unchanged: vec![1],
                ..row("3", None)
            };
            let update = |old: &'static str, new: Tuple<'static>| Message::Update {
                relation: 1,
                old: Some(row(old, None)),
                new,
            };
            vec![
                update("1", row("2", None)),
                update("2", toasted),
                Message::Truncate(vec![1]),
            ]
        };
        let all = events(EventId::default(), messages());
        let brief = |event: &Value| {
            json!([
                event["op"],
                event["key"]["id"],
                event["old_key"]["id"],
                event["unchanged"]
            ])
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
