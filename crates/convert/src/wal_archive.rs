//! Converts references to WAL archives, reports about those archives, and a tenant's restore window.

use reeve_domain::backup::restore::window;
use reeve_domain::backup::wal_archive::{ArchiveRef, Contents, RANGES_MAX, Range, ReportBody};
use reeve_domain::values::Name;
use reeve_domain::{Epoch, Stamp, State, TenantId};

use crate::{BadField, base_backups, line, text, time};
use reeve_proto::v1;

const ERROR_CHARS_MAX: usize = 400;
const SEGMENT_NAME_BYTES: usize = 24;

/// The times to which a tenant can be restored. Ranges that touch or overlap are joined.
pub fn window(state: &State, tenant: &TenantId, now: Stamp) -> v1::RestoreWindow {
    let parts = window::including_former(state, tenant, now);
    let ranges = |is_confirmed: bool| {
        let chosen = parts.iter().filter(|part| part.is_confirmed == is_confirmed && !part.is_damaged);
        joined(chosen.map(|part| part.range).collect())
    };
    v1::RestoreWindow {
        ranges: ranges(true),
        closed_reason: window::why_closed_of(state, tenant, now).unwrap_or_default(),
        unconfirmed_ranges: ranges(false),
        accepts_latest_time: true,
    }
}

fn joined(mut parts: Vec<Range>) -> Vec<v1::TimeRange> {
    parts.sort_by_key(|part| part.from);
    parts.dedup_by(|later, earlier| {
        let touches = later.from <= earlier.until;
        if touches {
            earlier.until = earlier.until.max(later.until);
        }
        touches
    });
    parts.iter().map(range).collect()
}

/// The time ranges that the archive covered when its contents were listed.
pub fn contents(from: &Contents) -> v1::WalArchiveContents {
    v1::WalArchiveContents {
        ranges: from.ranges.iter().map(range).collect(),
        growing: from.is_growing,
        missing_segment: from.missing.clone().unwrap_or_default(),
    }
}

pub(crate) fn range(from: &Range) -> v1::TimeRange {
    v1::TimeRange {
        start_time: Some(time::timestamp(from.from)),
        end_time: Some(time::timestamp(from.until)),
    }
}

/// Converts a reference to an archive.
pub fn archive_ref(from: &ArchiveRef) -> v1::WalArchiveRef {
    v1::WalArchiveRef {
        store: from.store.to_string(),
        group: from.group.to_string(),
        system_identifier: from.system_identifier,
        epoch: from.epoch.0,
        wal_key: from.wal_key,
    }
}

/// Reads a reference to an archive.
pub fn archive_ref_from_wire(field: &str, wire: Option<&v1::WalArchiveRef>) -> Result<ArchiveRef, BadField> {
    let wire = wire.ok_or_else(|| BadField::new(field, "is required"))?;
    let name =
        |part, text| Name::parse(text).map_err(|error| BadField::new(format!("{field}.{part}"), error));
    Ok(ArchiveRef {
        store: name("store", &wire.store)?,
        group: name("group", &wire.group)?,
        system_identifier: wire.system_identifier,
        epoch: Epoch(wire.epoch),
        wal_key: wire.wal_key,
    })
}

/// Reads a primary's report. The report has three optional parts: an archive's status, the status of base backups, and
/// a notice that an archive was deleted.
pub fn report_bodies_from_wire(
    wire: &v1::SyncWalArchiveRequest,
) -> Result<Vec<(ArchiveRef, ReportBody)>, BadField> {
    let mut all = Vec::new();
    if let Some(report) = &wire.report {
        let error: String = text::plain(&report.error).chars().take(ERROR_CHARS_MAX).collect();
        let body = ReportBody::Status {
            contents: report.contents.as_ref().map(contents_from_wire).transpose()?,
            error: Some(error).filter(|error| !error.is_empty()),
        };
        all.push((archive_ref_from_wire("report.archive", report.archive.as_ref())?, body));
    }
    if let Some(report) = &wire.bases {
        let body = ReportBody::Bases(Box::new(base_backups::report_from_wire(report)?));
        all.push((archive_ref_from_wire("bases.archive", report.archive.as_ref())?, body));
    }
    if wire.deleted.is_some() {
        all.push((archive_ref_from_wire("deleted", wire.deleted.as_ref())?, ReportBody::Deleted));
    }
    Ok(all)
}

/// Reads a range. `None` unless the range has a start, and an equal or later end.
pub(crate) fn range_from_wire(wire: &v1::TimeRange) -> Option<Range> {
    let stamp = |at: Option<prost_types::Timestamp>| Some(Stamp(time::micros(&at?)?.unsigned_abs() / 1_000));
    let (from, until) = (stamp(wire.start_time)?, stamp(wire.end_time)?);
    (from <= until).then_some(Range { from, until })
}

fn contents_from_wire(wire: &v1::WalArchiveContents) -> Result<Contents, BadField> {
    line("report.contents.missing_segment", &wire.missing_segment, SEGMENT_NAME_BYTES)?;
    let ranges = wire.ranges.iter().map(range_from_wire);
    let ranges = ranges.collect::<Option<Vec<_>>>().filter(|all| all.len() <= RANGES_MAX);
    let why = format!("must have at most {RANGES_MAX} ranges, each with a start and an equal or later end");
    Ok(Contents {
        ranges: ranges.ok_or_else(|| BadField::new("report.contents.ranges", why))?,
        is_growing: wire.growing,
        missing: Some(wire.missing_segment.clone()).filter(|name| !name.is_empty()),
    })
}
