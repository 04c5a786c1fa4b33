//! Reads changes of zones, priorities, maintenance windows and the threshold for slow statements.

use reeve_domain::group::policy::{Edit, PRIORITY_MAX, SLOW_STATEMENT_MS};
use reeve_domain::group::updates::window::Window;

use super::name;
use crate::{BadField, time};
use reeve_proto::v1::manage_replication_request::{SetMaintenance, SetMember};

pub(super) fn member_edits(wire: &SetMember) -> Result<Vec<Edit>, BadField> {
    let member = name("set_member.member", &wire.member)?;
    let mut edits = Vec::new();
    if let Some(text) = &wire.zone {
        let zone = (!text.is_empty()).then(|| name("set_member.zone", text)).transpose()?;
        let member = member.clone();
        edits.push(Edit::Zone { member, zone });
    }
    if let Some(number) = wire.priority {
        let why = format!("is {number}; at most {PRIORITY_MAX} is allowed");
        let priority = u8::try_from(number).ok().filter(|priority| *priority <= PRIORITY_MAX);
        let priority = priority.ok_or_else(|| BadField::new("set_member.priority", why))?;
        edits.push(Edit::Priority { member, priority });
    }
    Ok(edits)
}

pub(super) fn maintenance_edits(wire: &SetMaintenance) -> Result<Vec<Edit>, BadField> {
    let mut edits = Vec::from_iter(wire.automatic_restarts.map(Edit::AutomaticRestarts));
    if let Some(text) = &wire.window {
        let window = (!text.is_empty()).then(|| Window::parse(text)).transpose();
        edits.push(Edit::Window(window.map_err(|error| BadField::new("set_maintenance.window", error))?));
    }
    Ok(edits)
}

pub(super) fn slow_statement_edits(wire: &prost_types::Duration) -> Result<Vec<Edit>, BadField> {
    let length = time::length(wire);
    if length.is_some_and(|length| length.is_zero()) {
        return Ok(vec![Edit::SlowStatements(None)]);
    }
    let ms = length.and_then(|length| u32::try_from(length.as_millis()).ok());
    match ms.filter(|ms| SLOW_STATEMENT_MS.contains(ms)) {
        Some(ms) => Ok(vec![Edit::SlowStatements(Some(ms))]),
        None => Err(BadField::new(
            "set_slow_statement_threshold",
            "must be between 100 ms and 1 hour, or zero to turn it off",
        )),
    }
}
