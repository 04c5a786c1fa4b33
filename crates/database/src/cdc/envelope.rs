//! Writes events in Debezium's JSON envelope, and collects them in batches. `docs/reference/change-events.md` specifies
//! the format.
//!
//! The results of `write!` are ignored, because writing to a `Vec` cannot fail.

use std::io::Write;
use std::ops::Range;

use bytes::Bytes;
use reeve_proto::v1::StreamOrder;
use serde_json::{Value, json};

use super::pgoutput::{Malformed, Tuple};
use super::selection::Selection;
use super::table::Table;
use super::value::{self, Encoding};
use crate::error::Error;
use crate::mask::TableMasker;

/// A batch is full once it reaches this size. Many HTTP servers refuse a body of more than 1 MiB.
const BATCH_BYTES: usize = 512 << 10;
/// Debezium's placeholder for a TOAST value that an update did not change.
const UNAVAILABLE: &str = "__debezium_unavailable_value";

/// The text that begins every event. The event's ID comes next.
const ID_MEMBER: &str = r#"{"id":""#;

/// An event's position within one generation of a stream. A change gets the same ID each time it is decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventId {
    pub lsn: u64,
    pub number: u64,
}

/// The fields that are the same in all events of one generation of a stream.
#[derive(Clone, Debug)]
pub struct Origin {
    id_prefix: String,
    /// Added to each LSN that an event shows, so that LSNs keep rising after the tenant has moved to another server.
    lsn_offset: u64,
    /// JSON text: the event's shared members, followed by the first members of `source`.
    fields: String,
}

/// The fields that are the same in all events of one transaction or one snapshot.
pub struct Commit {
    pub lsn: u64,
    /// Microseconds since 1970.
    time: i64,
    /// Prebuilt JSON text. An event begins with `head`, the number in the event's ID, and `fields`, in that order.
    /// `fields` ends inside the object `source`, just before the table's name.
    head: String,
    fields: String,
}

/// Events that go to the sink together, and the stream's position after them.
#[derive(Debug, Default)]
pub struct Batch {
    /// A JSON array without its closing bracket.
    pub body: Vec<u8>,
    pub events: Vec<(EventId, Range<usize>)>,
    /// Once this batch is delivered, all WAL before this LSN is processed. 0 if the position has not changed.
    pub position: u64,
    /// If the batch ends in the middle of a transaction or snapshot, the LSN of that transaction or snapshot.
    pub unfinished: Option<u64>,
    /// The commit time of the batch's first event, in microseconds since 1970.
    pub oldest: Option<i64>,
    /// Set while a table's rows still have to be sent again because of a schema change (see `outdated`). If the stream
    /// restarts during that time, it must start from this LSN instead of from `position`.
    pub held_at: Option<u64>,
    pub edit: EditStage,
}

/// The progress of the last edit of the stream's table list or masking rules. Each batch carries a stage. The edit
/// reaches that stage when the sink has stored the batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EditStage {
    #[default]
    Pending,
    /// The sink knows which tables were added and removed.
    Announced,
    /// The sink also has the rows of the affected tables.
    Applied,
}

/// A row's change, as one event.
#[derive(Clone, Copy, Default)]
pub struct Change<'a> {
    /// Debezium's code: `r`, `c`, `u`, `d` or `t`.
    pub op: &'static str,
    pub before: Option<&'a Tuple<'a>>,
    pub after: Option<&'a Tuple<'a>>,
    /// The row's former key, when an update changed it.
    pub old_key: Option<&'a Tuple<'a>>,
}

/// Writes the rows of one table.
pub struct RowWriter {
    /// Each column's name as the start of a JSON member.
    columns: Vec<(String, Encoding)>,
    /// The positions of the key's columns.
    pub key: Vec<usize>,
    /// Whether an event's `before` object has all columns, and not only the key columns.
    is_full: bool,
    masker: Option<TableMasker>,
    /// The last members of `source`.
    source: String,
}

impl Origin {
    pub fn new(order: &StreamOrder, database: &str) -> Origin {
        let (id, slug) = (json!(order.tenant_id), json!(order.tenant_slug));
        let generation = match order.event_generation {
            0 => order.generation,
            earlier => earlier,
        };
        Origin {
            id_prefix: format!("{}-{generation:08}", order.stream_id),
            lsn_offset: order.lsn_offset,
            fields: format!(
                r#""tenant":{slug},"tenant_id":{id},"generation":{generation},"source":{{"version":"{}","connector":"postgresql","name":{},"db":{}"#,
                env!("CARGO_PKG_VERSION"),
                json!(order.stream_id),
                json!(database),
            ),
        }
    }

    /// Formats an event's ID. The IDs of one stream sort in the order of its events.
    pub fn id(&self, id: EventId) -> String {
        format!("{}-{:016x}-{:012x}", self.id_prefix, id.lsn + self.lsn_offset, id.number)
    }

    /// The shared fields of a transaction's events or, if `xid` is `None`, of a snapshot's events.
    pub fn commit(&self, lsn: u64, time: i64, xid: Option<u32>) -> Commit {
        let shown = lsn + self.lsn_offset;
        Commit {
            lsn,
            time,
            head: format!("{ID_MEMBER}{}-{shown:016x}-", self.id_prefix),
            fields: format!(
                r#"","ts_ms":{},{},"ts_ms":{},"snapshot":"{}","txId":{},"lsn":{shown},"#,
                now() / 1_000,
                self.fields,
                time / 1_000,
                xid.is_none(),
                json!(xid),
            ),
        }
    }
}

/// Microseconds since 1970.
pub fn now() -> i64 {
    jiff::Timestamp::now().as_microsecond()
}

impl Commit {
    pub fn id(&self, number: u64) -> EventId {
        EventId { lsn: self.lsn, number }
    }
}

impl Batch {
    pub fn is_full(&self) -> bool {
        self.body.len() >= BATCH_BYTES
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.body.len() >= BATCH_BYTES / 2
    }

    /// Closes the JSON array. The batch must have at least one event.
    pub fn into_payload(mut self) -> Payload {
        self.body.push(b']');
        Payload { body: Bytes::from(self.body), events: self.events }
    }

    /// Adds an event of another batch, under a new ID.
    pub fn copy(&mut self, from: &Batch, index: usize, id: EventId, origin: &Origin) {
        let (start, text) = (self.separate(), origin.id(id));
        self.body.extend_from_slice(&from.body[from.events[index].1.clone()]);
        self.body[start + ID_MEMBER.len()..][..text.len()].copy_from_slice(text.as_bytes());
        self.events.push((id, start..self.body.len()));
        self.oldest.get_or_insert_with(now);
    }

    /// Moves the last event, which belongs to `commit`, to a new batch.
    pub(super) fn split_off_last(&mut self, commit: &Commit) -> Batch {
        let mut rest = Batch::default();
        if let Some((id, range)) = self.events.pop() {
            let start = rest.separate();
            rest.body.extend_from_slice(&self.body[range.start..range.end - 1]);
            rest.close(commit, id.number, start);
            self.body.truncate(range.start - 1);
        }
        rest
    }

    /// Adds JSON members to the last event. `members` must begin with a comma.
    pub(super) fn extend_last(&mut self, members: &str) {
        if let Some((_, range)) = self.events.last_mut() {
            self.body.pop();
            self.body.extend_from_slice(members.as_bytes());
            self.body.push(b'}');
            range.end = self.body.len();
        }
    }

    /// Adds a synthetic truncate event, so that every consumer discards the table's rows. The table was not truncated
    /// in the database.
    pub fn discard(&mut self, commit: &Commit, number: u64, table: &Table) {
        let start = self.open(commit, number, &source_of(table), "t");
        let members = r#","key":null,"before":null,"after":null,"outdated":true"#;
        self.body.extend_from_slice(members.as_bytes());
        self.close(commit, number, start);
    }

    /// Adds an event that is not a row change. The members of the object `details` are added to the event.
    pub fn announce(&mut self, commit: &Commit, number: u64, event: &str, details: &Value) {
        let start = self.open(commit, number, r#""schema":"","table":"""#, "m");
        let _ = write!(self.body, r#","event":"{event}""#);
        for (name, value) in details.as_object().into_iter().flatten() {
            let _ = write!(self.body, r#","{name}":{value}"#);
        }
        self.close(commit, number, start);
    }

    /// Adds a row change. On an error, the batch is left unchanged.
    pub fn add(
        &mut self,
        commit: &Commit,
        number: u64,
        writer: &RowWriter,
        change: Change<'_>,
    ) -> Result<(), Error> {
        let start = self.open(commit, number, &writer.source, change.op);
        let written = writer.write(change, &mut self.body);
        match written {
            Ok(()) => self.close(commit, number, start),
            Err(_) => self.body.truncate(start - 1),
        }
        written
    }

    /// Writes the bracket or comma that precedes an event, and returns the offset at which the event begins.
    fn separate(&mut self) -> usize {
        self.body.push(if self.events.is_empty() { b'[' } else { b',' });
        self.body.len()
    }

    fn open(&mut self, commit: &Commit, number: u64, source: &str, op: &str) -> usize {
        let start = self.separate();
        self.body.extend_from_slice(commit.head.as_bytes());
        let _ = write!(self.body, "{number:012x}");
        for part in [commit.fields.as_str(), source, r#"},"op":""#, op, "\""] {
            self.body.extend_from_slice(part.as_bytes());
        }
        start
    }

    fn close(&mut self, commit: &Commit, number: u64, start: usize) {
        self.body.push(b'}');
        self.events.push((commit.id(number), start..self.body.len()));
        self.unfinished = Some(commit.lsn);
        self.oldest.get_or_insert(commit.time);
    }
}

/// The last members of an event's `source`.
fn source_of(table: &Table) -> String {
    let mut source = format!(r#""schema":{},"table":{}"#, json!(table.name.schema), json!(table.name.table));
    if let Some(root) = &table.partition_of {
        source += &format!(r#","partition_of":{}"#, json!(root.to_string()));
    }
    source
}

impl RowWriter {
    /// Creates a writer for `table`. Fails if the stream is masked and a column has no masking rule.
    pub fn new(table: &Table, is_full: bool, selection: &Selection) -> Result<RowWriter, Error> {
        let columns = table.columns.iter();
        Ok(RowWriter {
            columns: columns
                .map(|column| (format!("{}:", json!(column.name)), Encoding::of(&column.type_name)))
                .collect(),
            key: (0..table.columns.len())
                .filter(|position| table.key.contains(&table.columns[*position].name))
                .collect(),
            is_full,
            masker: selection.masker(table)?,
            source: source_of(table),
        })
    }

    /// Whether a row has a value for each column.
    pub fn check(&self, row: &Tuple<'_>) -> Result<(), Malformed> {
        (row.values.len() == self.columns.len()).then_some(()).ok_or(Malformed)
    }

    fn write(&self, change: Change<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        let (key, all) = (|| self.key.iter().copied(), || 0..self.columns.len());
        let keyed = change.after.or(change.before).filter(|_| !self.key.is_empty());
        self.object(r#","key":"#, keyed, key(), out)?;
        match self.is_full {
            true => self.object(r#","before":"#, change.before, all(), out)?,
            false => self.object(r#","before":"#, change.before, key(), out)?,
        }
        self.object(r#","after":"#, change.after, all(), out)?;
        if change.old_key.is_some() {
            self.object(r#","old_key":"#, change.old_key, key(), out)?;
        }
        if let Some(after) = change.after.filter(|after| !after.unchanged.is_empty()) {
            let name = |position: &usize| self.columns[*position].0.trim_end_matches(':');
            let names: Vec<&str> = after.unchanged.iter().map(name).collect();
            let _ = write!(out, r#","unchanged":[{}]"#, names.join(","));
        }
        Ok(())
    }

    /// Masks a row's values and writes them as a JSON object. Every column value in an event is written here.
    fn object(
        &self,
        member: &str,
        row: Option<&Tuple<'_>>,
        positions: impl Iterator<Item = usize>,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        out.extend_from_slice(member.as_bytes());
        let Some(row) = row else {
            out.extend_from_slice(b"null");
            return Ok(());
        };
        self.check(row)?;
        out.push(b'{');
        for (count, position) in positions.enumerate() {
            if count > 0 {
                out.push(b',');
            }
            let (name, encoding) = &self.columns[position];
            out.extend_from_slice(name.as_bytes());
            let masked = self.masker.as_ref().map(|masker| masker.mask(position, &row.values));
            let masked = masked.transpose()?;
            match masked.as_ref().map_or(row.values[position], Option::as_deref) {
                Some(text) => encoding.write(text, out),
                None if row.unchanged.contains(&position) => value::string(UNAVAILABLE, out),
                None => out.extend_from_slice(b"null"),
            }
        }
        out.push(b'}');
        Ok(())
    }
}

/// A JSON array of at least one event, with the byte range of each.
pub struct Payload {
    pub body: Bytes,
    pub events: Vec<(EventId, Range<usize>)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_move_events_keep_their_generation_and_show_a_shifted_lsn() {
        let order = StreamOrder {
            stream_id: "cdc_1".into(),
            generation: 5,
            event_generation: 2,
            lsn_offset: 0x1000,
            ..StreamOrder::default()
        };
        let (origin, mut batch) = (Origin::new(&order, "t_1"), Batch::default());
        batch.announce(&origin.commit(0x20, 0, Some(9)), 3, "schema_change", &Value::Null);
        let payload = batch.into_payload();
        let events: Vec<Value> = serde_json::from_slice(&payload.body).unwrap();
        let id = "cdc_1-00000002-0000000000001020-000000000003";
        let found = json!([events[0]["id"], events[0]["generation"], events[0]["source"]["lsn"]]);
        assert_eq!(found, json!([id, 2, 0x1020]));
        assert_eq!(origin.id(payload.events[0].0), id);
    }
}
