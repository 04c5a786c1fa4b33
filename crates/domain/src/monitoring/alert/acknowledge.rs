//! The commands with which an operator acknowledges an alert or raises a test alert.

use serde::{Deserialize, Serialize};

use super::report::{RaisedAlert, raise};
use super::{Kind, id};
use crate::ids::{AlertId, Stamp};
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};

/// Records that an operator is handling an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlertAcknowledgement {
    pub by: String,
    pub at: Stamp,
    pub note: String,
}

/// Acknowledges an alert, or withdraws the acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Acknowledge {
    pub alert: AlertId,
    pub note: String,
    /// Withdraw the acknowledgement.
    pub undo: bool,
}

/// Raises an alert that only tests delivery. It resolves by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TestAlert {
    pub note: String,
}

/// The longest note, in bytes.
pub const NOTE_BYTES_MAX: usize = 200;
/// The subject of a test alert.
const TEST_SUBJECT: &str = "alerts";

/// Sets or withdraws an acknowledgement. Refuses an alert that is resolved.
pub fn acknowledge(state: &mut State, at: Stamp, by: &str, command: Acknowledge) -> Result<Change, Refusal> {
    check(&command.note)?;
    let known = state.alerts.get(&command.alert);
    let mut alert = known.ok_or_else(|| Refusal::AlertNotFound(command.alert.to_string()))?.clone();
    if !alert.is_open() {
        // This refusal means that the alert is resolved and needs no acknowledgement.
        return Err(Refusal::WrongState {
            tenant: alert.subject,
            state: format!("not in alert {} any more", alert.id),
            // Released wording. Users see: "a resolved alert needs no acknowledgement".
            next: "nothing is left to look after".to_owned(),
        });
    }
    let is_same = |known: &AlertAcknowledgement| known.by == by && known.note == command.note;
    match (&alert.acknowledged, command.undo) {
        (None, true) => return Ok(Change::none()),
        (Some(known), false) if is_same(known) => return Ok(Change::none()),
        _ => {}
    }
    alert.acknowledged =
        (!command.undo).then(|| AlertAcknowledgement { by: by.to_owned(), at, note: command.note });
    alert.modified = state.revision.next();
    state.alerts.insert(command.alert.clone(), alert);
    Ok(Change::of(AuditResource::Alert(command.alert)))
}

/// Raises the test alert. Refuses if one is already open.
pub fn test(state: &mut State, at: Stamp, command: TestAlert) -> Result<(Change, AlertId), Refusal> {
    check(&command.note)?;
    let id = id(Kind::Test, TEST_SUBJECT);
    if state.alerts.get(&id).is_some_and(super::Alert::is_open) {
        // Released wording. Users see: "the test … is still open; it resolves within a minute".
        return Err(Refusal::AlreadyExists(format!("the test {id}, which is over within a minute,")));
    }
    raise(
        state,
        at,
        RaisedAlert {
            tenant: None,
            tenants: Vec::new(),
            details: Vec::new(),
            kind: Kind::Test,
            subject: TEST_SUBJECT.to_owned(),
            count: 1,
            detail: command.note,
        },
    );
    Ok((Change::of(AuditResource::Alert(id.clone())), id))
}

fn check(note: &str) -> Result<(), Refusal> {
    if note.len() > NOTE_BYTES_MAX {
        let why = format!("has {} bytes; at most {NOTE_BYTES_MAX} are allowed", note.len());
        return Err(Refusal::field("note", why));
    }
    if let Some(odd) = note.chars().find(|c| c.is_control()) {
        let why = format!("has the control character {odd:?}; write a plain line");
        return Err(Refusal::field("note", why));
    }
    Ok(())
}
