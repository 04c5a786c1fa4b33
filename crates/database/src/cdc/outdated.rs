//! Tracks outdated tables. A table is outdated if the sink's copy of its rows is no longer correct, because of a
//! schema change or an edit of the stream's rules. A resend reads such tables again, and this module merges the result
//! into the stream. The module does no I/O.
//!
//! ```text
//! stream   ── other tables' changes go on; those of the outdated tables are held back ──┬─► all tables
//! resend        snapshot at S ─► their changes since S, from a temporary slot ──────────┘
//! ```
//! A resend never overtakes the stream: a resent event is merged only after the stream has decoded the same
//! transaction. So if the table's schema changes again, the stream sees the change first, and cancels the resend.
//!
//! The resend ends when it has sent every change that the stream held back. The ID of a resent event uses an LSN just
//! below the stream's current position, so that IDs keep rising.
//!
//! None of this state is stored. Until the resend is complete, the stream's stored position stays before the schema
//! change, and the registry keeps the rules from before the edit. After a crash, the stream therefore encounters the
//! schema change or the edit again, and marks the same tables as outdated.

use std::collections::{BTreeMap, HashMap, VecDeque};

use serde_json::{Value, json};

use super::envelope::{self, Batch, EditStage, EventId, Origin};
use super::selection::{self, Selection};
use super::table::Table;
use crate::error::Error;

/// When a resend lags the stream by at most this many bytes of WAL, the stream pauses. Without the pause, the resend
/// might never catch up.
const CLOSE_BYTES: u64 = 16 << 20;

/// An edit of the tables or the masking rules that has not reached the sink yet.
pub struct Edit<'a> {
    /// The stream's earlier table lists and masking rules. The sink may still hold rows that were sent under them.
    pub earlier: &'a [Selection],
    /// The edit takes effect at this LSN, which is later than everything that earlier sessions have sent.
    pub lsn: u64,
    /// Whether an earlier session has already announced the tables that the edit adds and removes.
    pub is_announced: bool,
}

pub struct Outdated<'a> {
    origin: &'a Origin,
    selection: &'a Selection,
    /// The pending edit, until the stream reaches its LSN.
    edit: Option<Edit<'a>>,
    /// The `schema_change` events that announce the edit and have not been added to a batch yet.
    announcements: VecDeque<Value>,
    /// The outdated tables, each with the reason.
    tables: BTreeMap<u32, String>,
    /// The position before the first schema change that made a table outdated.
    held_at: Option<u64>,
    resend: Option<Resend>,
    /// The counter for the IDs of resent events and announcements, which are not part of any transaction in the stream.
    number: u64,
}

#[derive(Default)]
struct Resend {
    tables: BTreeMap<u32, Table>,
    /// The batch that is being merged, and how many of its events are already merged.
    piece: Option<(Batch, usize)>,
    /// All snapshot rows, and all changes before this LSN, are merged. The value is 0 until the last snapshot row is
    /// merged.
    merged_to: u64,
    /// The LSN of the last transaction in which the stream held back a change to one of these tables.
    last_held: u64,
}

impl<'a> Outdated<'a> {
    pub fn new(origin: &'a Origin, selection: &'a Selection, edit: Option<Edit<'a>>) -> Outdated<'a> {
        Outdated {
            origin,
            selection,
            edit,
            announcements: VecDeque::new(),
            tables: BTreeMap::new(),
            held_at: None,
            resend: None,
            number: 0,
        }
    }

    /// Whether the sink has the table's description.
    pub fn is_announced(&self, table: &Table) -> bool {
        match self.edit.as_ref().filter(|edit| !edit.is_announced) {
            Some(edit) => edit.earlier.iter().any(|earlier| earlier.includes(table)),
            None => self.selection.includes(table),
        }
    }

    /// Whether the changes to `table` must be held back. The table must be one that the stream selects.
    pub fn contains(&self, table: &Table) -> bool {
        let differs = |earlier: &Selection| !self.selection.continues(earlier, table);
        self.tables.contains_key(&table.id) || self.edit.iter().flat_map(|edit| edit.earlier).any(differs)
    }

    pub(super) fn note_held_back(&mut self, table: u32, commit_lsn: u64) {
        if let Some(resend) = self.resend.as_mut().filter(|it| it.tables.contains_key(&table)) {
            resend.last_held = commit_lsn;
        }
    }

    /// Records a schema change that happened after `position`. If the change made the sink's rows wrong, `why` gives
    /// the reason.
    pub(super) fn note_change(&mut self, table: u32, is_streamed: bool, why: Option<&str>, position: u64) {
        self.resend.take_if(|resend| resend.tables.contains_key(&table));
        if !is_streamed {
            self.tables.remove(&table);
        } else if let Some(why) = why {
            self.tables.insert(table, why.to_owned());
            self.held_at.get_or_insert(position);
        }
    }

    /// Lists the first few outdated tables, each with the reason.
    pub fn describe(&self, catalog: &HashMap<u32, Table>) -> String {
        let name = |id: &u32| catalog.get(id).map(|table| table.name.to_string());
        let tables = self.tables.iter();
        let tables = tables.map(|(id, why)| format!("{} ({why})", name(id).unwrap_or_default()));
        selection::first_few(tables).unwrap_or_default()
    }

    /// Records the restart position and the edit's stage in an outgoing batch.
    pub(super) fn stamp(&self, batch: &mut Batch) {
        batch.held_at = self.held_at;
        batch.edit = match (self.is_edit_announced(), self.tables.is_empty()) {
            (false, _) => EditStage::Pending,
            (true, false) => EditStage::Announced,
            (true, true) => EditStage::Applied,
        };
    }

    pub fn needs_resend(&self) -> bool {
        !self.tables.is_empty() && self.is_edit_announced()
    }

    pub fn is_resending(&self) -> bool {
        self.resend.is_some()
    }

    /// Starts a resend, and returns the tables to read, each with the reason why it is outdated. A table that does not
    /// match its masking rules is left out, so that it does not delay the other tables.
    pub fn begin_resend(&mut self, catalog: &HashMap<u32, Table>) -> Result<BTreeMap<u32, String>, Error> {
        let (mut resend, mut unfit) = (Resend::default(), None);
        for table in self.tables.keys().filter_map(|id| catalog.get(id)) {
            match self.selection.masker(table) {
                Ok(_) => drop(resend.tables.insert(table.id, table.clone())),
                Err(error) => unfit = unfit.or(Some(error)),
            }
        }
        if let Some(error) = unfit.filter(|_| resend.tables.is_empty()) {
            return Err(error);
        }
        let mut reasons = self.tables.clone();
        reasons.retain(|id, _| resend.tables.contains_key(id));
        self.resend = Some(resend);
        Ok(reasons)
    }

    pub fn cancel_resend(&mut self) {
        self.resend = None;
    }

    pub fn wants_piece(&self) -> bool {
        self.resend.as_ref().is_some_and(|resend| resend.piece.is_none())
    }

    /// Accepts the resend's next batch. A batch's position is 0 until the snapshot's last row has been read.
    pub fn add_piece(&mut self, piece: Batch) {
        if let Some(resend) = &mut self.resend {
            resend.piece = Some((piece, 0));
        }
    }

    /// Whether the resend is so close to `position` that the stream should pause there until the resend catches up.
    pub(super) fn is_close(&self, position: u64) -> bool {
        let merged_to = self.resend.as_ref().map_or(0, |resend| resend.merged_to);
        merged_to > 0 && position.saturating_sub(merged_to) <= CLOSE_BYTES
    }

    /// Adds pending events to the batch. Call it only between two transactions. Returns whether the set of outdated
    /// tables has changed.
    pub fn advance(&mut self, batch: &mut Batch, position: u64, catalog: &HashMap<u32, Table>) -> bool {
        let edit = self.edit.take_if(|edit| position >= edit.lsn);
        if let Some(edit) = &edit {
            self.apply_edit(edit, catalog);
        }
        while !batch.is_full()
            && let Some(details) = self.announcements.pop_front()
        {
            self.announce(batch, position, "schema_change", &details);
        }
        let is_complete = self.merge(batch, position);
        if let Some(resend) = self.resend.take_if(|_| is_complete) {
            for table in resend.tables.values() {
                self.tables.remove(&table.id);
                let details = json!({"schema": table.name.schema, "table": table.name.table});
                self.announce(batch, position, "table_snapshot_end", &json!({"table": details}));
            }
        }
        if self.tables.is_empty() {
            self.held_at = None;
        }
        edit.is_some() || is_complete
    }

    fn is_edit_announced(&self) -> bool {
        self.edit.is_none() && self.announcements.is_empty()
    }

    fn apply_edit(&mut self, edit: &Edit<'_>, catalog: &HashMap<u32, Table>) {
        let mut tables: Vec<&Table> = catalog.values().collect();
        tables.sort_by_key(|table| table.id);
        for table in tables {
            let (is_included, earlier) = (self.selection.includes(table), edit.earlier.iter());
            let is_same = earlier.clone().all(|it| it.includes(table) == is_included);
            if !is_same && !edit.is_announced {
                let (old, new) = match is_included {
                    true => (None, Some(table.to_json())),
                    false => (Some(table.to_json()), None),
                };
                let reason = "the stream was edited";
                self.announcements.push_back(json!({"old_table": old, "table": new, "reason": reason}));
            }
            if !is_included || table.problem.is_some() {
                self.tables.remove(&table.id);
            } else if !is_same {
                self.tables.insert(table.id, "it was added".to_owned());
            } else if !earlier.clone().all(|it| self.selection.continues(it, table)) {
                self.tables.insert(table.id, "its masking rules changed".to_owned());
            }
        }
    }

    /// Copies the resend's events into `batch`, and returns whether the resend is complete. Copying stops when the
    /// batch is half full, to leave space for changes to other tables.
    fn merge(&mut self, batch: &mut Batch, position: u64) -> bool {
        let Some(resend) = &mut self.resend else {
            return false;
        };
        if let Some((piece, merged)) = &mut resend.piece {
            let next = |merged: usize| piece.events.get(merged).map(|(id, _)| id.lsn);
            while next(*merged).is_some_and(|lsn| lsn < position) && !batch.is_half_full() {
                self.number += 1;
                let id = EventId { lsn: position - 1, number: self.number };
                batch.copy(piece, *merged, id, self.origin);
                *merged += 1;
            }
            match next(*merged) {
                Some(lsn) if resend.merged_to > 0 => resend.merged_to = lsn,
                Some(_) => {}
                None => {
                    resend.merged_to = resend.merged_to.max(piece.position);
                    resend.piece = None;
                }
            }
        }
        resend.merged_to > resend.last_held
    }

    fn announce(&mut self, batch: &mut Batch, position: u64, event: &str, details: &Value) {
        self.number += 1;
        // WAL records are aligned, so `position - 1` is odd and no commit has that LSN. This ID therefore cannot
        // collide with the ID of a transaction's event.
        let commit = self.origin.commit(position - 1, envelope::now(), None);
        batch.announce(&commit, self.number, event, details);
        (batch.position, batch.unfinished) = (position, None);
    }
}
