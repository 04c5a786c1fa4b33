//! Converts the protobuf messages about checking a backup store and about copying one store to another.

use std::collections::BTreeSet;

use reeve_domain::backup::store::check::{Outcome, Verdict};
use reeve_domain::backup::store::copy::Round;
use reeve_domain::backup::{Backup, Store, store};
use reeve_domain::values::Name;
use reeve_domain::{BackupId, Stamp, State};

use crate::{BadField, line, text, time};
use reeve_proto::v1;
use reeve_proto::v1::member_store_check::State as CheckState;

const ERROR_CHARS_MAX: usize = 500;
const CHECK_ID_BYTES_MAX: usize = 64;
const FOLDER_BYTES_MAX: usize = 128;
const ITEMS_MAX: usize = 4_096;

/// One member's result of a store check.
pub fn verdict(member: &Name, from: Verdict) -> v1::MemberStoreCheck {
    let (state, detail) = match from {
        Verdict::Pending => (CheckState::Pending, String::new()),
        Verdict::Passed => (CheckState::Passed, String::new()),
        Verdict::Failed(why) => (CheckState::Failed, why),
        Verdict::NotChecked(why) => (CheckState::NotChecked, why),
    };
    v1::MemberStoreCheck { member: member.to_string(), state: state.into(), detail }
}

/// How far a copy of a store lags behind the original store. `None` if `store` is not a copy.
pub fn copy_status(state: &State, store: &Store, now: Stamp) -> Option<v1::StoreCopyStatus> {
    let lag = store::copy::lag(state, store, now)?;
    Some(v1::StoreCopyStatus {
        of: store::copy::original_of(state, &store.name)?.name.to_string(),
        pending_backups: lag.pending_backups,
        pending_archives: lag.pending_archives,
        pending_audit_records: lag.pending_audit_records,
        behind: Some(time::millis(lag.behind_ms)),
        error: lag.error.unwrap_or_default(),
    })
}

/// Converts each backup to a reference, which names the store, the tenant and the backup.
pub fn backup_refs(from: &[&Backup]) -> Vec<v1::BackupRef> {
    let name = |backup: &&Backup| v1::BackupRef {
        store: backup.at.store.to_string(),
        tenant_id: backup.at.owner.to_string(),
        backup_id: backup.at.id.to_string(),
    };
    from.iter().map(name).collect()
}

/// Reads a member's report about a store check.
pub fn check_report_from_wire(
    agent: &Name,
    wire: &v1::StoreCheckReport,
) -> Result<store::check::Report, BadField> {
    line("checks.check_id", &wire.check_id, CHECK_ID_BYTES_MAX)?;
    Ok(store::check::Report {
        agent: agent.clone(),
        check: wire.check_id.clone(),
        outcome: Outcome {
            error: message(&wire.error),
            skipped: message(&wire.skipped),
            seen: set("checks.seen", &wire.seen, Name::parse)?,
        },
    })
}

/// Reads a primary's report on the backups or WAL archives that it has copied to another store.
pub fn copy_report_from_wire(
    agent: &Name,
    wire: &v1::StoreCopyReport,
) -> Result<store::copy::Report, BadField> {
    let store = Name::parse(&wire.store).map_err(|error| BadField::new("copies.store", error))?;
    let copied = set("copies.copied_backups", &wire.copied_backups, BackupId::parse)?;
    let lost = set("copies.lost_backups", &wire.lost_backups, BackupId::parse)?;
    let folder = |name: &str| match name.len() <= FOLDER_BYTES_MAX {
        true => Ok(name.to_owned()),
        false => Err("is too long for an archive's folder"),
    };
    let folders = set("copies.copied_archives", &wire.copied_archives, folder)?;
    let round = match wire.order_time.as_ref().map(time::micros) {
        None => Round::Backups { copied, lost },
        Some(Some(micros)) => Round::Archives { folders, as_of: Stamp(micros.unsigned_abs() / 1_000) },
        Some(None) => return Err(BadField::new("copies.order_time", "is not a valid time")),
    };
    Ok(store::copy::Report { agent: agent.clone(), store, round, error: message(&wire.error) })
}

fn set<T: Ord, E: std::fmt::Display>(
    field: &str,
    texts: &[String],
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<BTreeSet<T>, BadField> {
    if texts.len() > ITEMS_MAX {
        return Err(BadField::new(field, format!("has more than {ITEMS_MAX} items")));
    }
    let item = |text: &String| parse(text).map_err(|error| BadField::new(field, error));
    texts.iter().map(item).collect()
}

fn message(wire: &str) -> Option<String> {
    (!wire.is_empty()).then(|| text::plain(wire).chars().take(ERROR_CHARS_MAX).collect())
}
