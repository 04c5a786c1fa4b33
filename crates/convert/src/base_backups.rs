//! Converts a WAL archive's base backups and restore drills to protobuf. Also converts the messages that an agent and
//! the registry exchange about base backups.

use reeve_domain::backup::deleted;
use reeve_domain::backup::wal_archive::bases::{BASES_MAX, Base, Bases, Outcome, Report, Requests};
use reeve_domain::backup::wal_archive::{self, Archive};
use reeve_domain::{Stamp, State, TenantId};
use reeve_proto::v1;

use crate::{BadField, line, text, time};

const LABEL_BYTES_MAX: usize = 64;
const ERROR_CHARS_MAX: usize = 400;

/// Converts an archive. `sees` returns whether the caller may see a tenant. If the caller may not see the tenant of a
/// drill, the result omits that tenant's slug and the drill's error.
pub fn archive(state: &State, from: &Archive, sees: &dyn Fn(&TenantId) -> bool) -> v1::WalArchive {
    let written = state.groups.get(&from.at.group).and_then(|group| wal_archive::written(state, group));
    let slug = |id: &TenantId| {
        let slug = deleted::slug_of(state, id).ok().filter(|_| sees(id));
        slug.map(ToString::to_string).unwrap_or_default()
    };
    v1::WalArchive {
        group: from.at.group.to_string(),
        store: from.at.store.to_string(),
        folder: from.at.folder(),
        current: written.is_some_and(|written| written.at == from.at),
        report_time: Some(time::timestamp(from.reported)),
        error: from.error.clone().unwrap_or_default(),
        base_backups: from.bases.list.iter().rev().map(|one| base(&from.bases, one)).collect(),
        creation: Some(job(&from.bases.create)),
        verification: Some(job(&from.bases.verify)),
        passed_drill: from.drills.passed.as_ref().map(|passed| v1::TimeDrill {
            tenant_slug: slug(&passed.tenant),
            time: Some(time::timestamp(passed.at)),
            duration: Some(time::millis(passed.took_ms)),
            data_time: Some(time::timestamp(passed.data_time)),
            error: String::new(),
        }),
        failed_drill: from.drills.failed.as_ref().map(|(tenant, failure)| v1::TimeDrill {
            tenant_slug: slug(tenant),
            time: Some(time::timestamp(failure.at)),
            error: if sees(tenant) { failure.error.clone() } else { String::new() },
            ..Default::default()
        }),
    }
}

fn base(all: &Bases, from: &Base) -> v1::BaseBackup {
    let state = match from.verified {
        _ if all.is_damaged(from) => v1::base_backup::State::Damaged,
        Some(_) => v1::base_backup::State::Verified,
        None => v1::base_backup::State::NotChecked,
    };
    v1::BaseBackup {
        label: from.label.clone(),
        full: from.is_full(),
        end_time: Some(time::timestamp(from.finished)),
        size_bytes: from.size_bytes,
        state: state.into(),
        verify_time: from.verified.map(time::timestamp),
    }
}

fn job(from: &Requests) -> v1::BaseBackupJob {
    v1::BaseBackupJob {
        requested: from.requested,
        answered: from.answered,
        end_time: from.ended.map(time::timestamp),
        error: from.error.clone().unwrap_or_default(),
    }
}

/// Builds an agent's instructions for an archive. They list the damaged base backups and WAL segments, and any pending
/// request to create or verify a base backup.
pub fn orders(from: &Bases) -> v1::BaseBackupOrders {
    v1::BaseBackupOrders {
        damaged: from.damaged.iter().cloned().collect(),
        full_after: if from.needs_replacement() { from.newest_at_damage.clone() } else { String::new() },
        create: from.create.pending().unwrap_or(0),
        verify: from.verify.pending().unwrap_or(0),
        damaged_segments: from.damaged_segments.iter().cloned().collect(),
    }
}

/// Reads an agent's report.
pub fn report_from_wire(wire: &v1::BaseBackupReport) -> Result<Report, BadField> {
    Ok(Report {
        listed: wire.listed.as_ref().map(list_from_wire).transpose()?,
        damaged: labels_from_wire("bases.damaged", &wire.damaged)?,
        created: wire.created.as_ref().map(|one| outcome_from_wire("bases.created", one)).transpose()?,
        verified: wire.verified.as_ref().map(|one| outcome_from_wire("bases.verified", one)).transpose()?,
    })
}

fn list_from_wire(wire: &v1::BaseBackupList) -> Result<Vec<Base>, BadField> {
    const FIELD: &str = "bases.listed";
    check_count(FIELD, wire.base_backups.len())?;
    let base = |one: &v1::BaseBackup| -> Result<Base, BadField> {
        line(FIELD, &one.label, LABEL_BYTES_MAX)?;
        let micros = one.end_time.as_ref().and_then(time::micros);
        let micros = micros.ok_or_else(|| BadField::new(FIELD, "each base backup needs an end time"))?;
        let finished = Stamp(micros.unsigned_abs() / 1_000);
        Ok(Base { label: one.label.clone(), finished, size_bytes: one.size_bytes, verified: None })
    };
    wire.base_backups.iter().map(base).collect()
}

fn outcome_from_wire(field: &str, wire: &v1::BaseBackupOutcome) -> Result<Outcome, BadField> {
    let error: String = text::plain(&wire.error).chars().take(ERROR_CHARS_MAX).collect();
    Ok(Outcome {
        request: wire.request,
        error: Some(error).filter(|error| !error.is_empty()),
        intact: labels_from_wire(field, &wire.intact)?,
        damaged: labels_from_wire(field, &wire.damaged)?,
        damaged_segments: labels_from_wire(field, &wire.damaged_segments)?,
    })
}

fn labels_from_wire(field: &str, labels: &[String]) -> Result<Vec<String>, BadField> {
    check_count(field, labels.len())?;
    for label in labels {
        line(field, label, LABEL_BYTES_MAX)?;
    }
    Ok(labels.to_vec())
}

fn check_count(field: &str, count: usize) -> Result<(), BadField> {
    match count <= BASES_MAX {
        true => Ok(()),
        false => Err(BadField::new(field, format!("must have at most {BASES_MAX} entries"))),
    }
}
