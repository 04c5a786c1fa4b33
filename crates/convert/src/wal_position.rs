//! Converts the `SyncWalPosition` messages. An agent uses them to detect that its primary went back in time, for
//! example because the machine was reverted to a snapshot. A `Finding` is the proof: the primary's position, and a
//! later position that the primary had already reached.

use reeve_domain::backup::wal_archive::{Generation, LaterArchive};
use reeve_domain::group::Group;
use reeve_domain::group::replication::Lsn;
use reeve_domain::group::reverted::{self, Choice, Finding, Report, Source, WalPosition};
use reeve_domain::{Epoch, State};
use reeve_proto::v1;
use reeve_proto::v1::sync_wal_position_response::{Choice as WireChoice, FromHere};

use crate::wal_archive::{archive_ref, range, range_from_wire};

/// The most later archives that the registry reads from one report.
const LATER_ARCHIVES_MAX: usize = 64;

/// Converts a report to a request. If the report has a finding, the request's `position` comes from that finding.
pub fn request(report: &Report) -> v1::SyncWalPositionRequest {
    let finding = report.finding.as_ref();
    let later = finding.into_iter().flat_map(|finding| &finding.later_archives);
    v1::SyncWalPositionRequest {
        position: Some(position(finding.map_or(report.position, |finding| finding.position))),
        behind: finding.map(|finding| position(finding.seen)),
        behind_archive: finding.is_some_and(|finding| finding.source == Source::Archive),
        persist: report.persist,
        later_archives: later.map(later_archive).collect(),
    }
}

fn later_archive(from: &LaterArchive) -> v1::LaterWalArchive {
    v1::LaterWalArchive {
        epoch: from.generation.epoch.0,
        wal_key: from.generation.wal_key,
        range: from.range.as_ref().map(range),
    }
}

/// Reads a report. The result has a finding only if `wire.position` is earlier than `wire.behind`, and both positions
/// belong to the same server.
pub fn report_from_wire(wire: &v1::SyncWalPositionRequest) -> Report {
    let position = wire.position.map(position_from_wire).unwrap_or_default();
    let source = if wire.behind_archive { Source::Archive } else { Source::Registry };
    let seen = wire.behind.map(position_from_wire).filter(|seen| position.is_behind(seen));
    let later_archives = later_archives_from_wire(&wire.later_archives);
    let finding = seen.map(|seen| Finding { position, seen, source, later_archives });
    Report { position, finding, persist: wire.persist }
}

fn later_archives_from_wire(wire: &[v1::LaterWalArchive]) -> Vec<LaterArchive> {
    let read = |one: &v1::LaterWalArchive| LaterArchive {
        generation: Generation { epoch: Epoch(one.epoch), wal_key: one.wal_key },
        range: one.range.as_ref().and_then(range_from_wire),
    };
    let mut all: Vec<LaterArchive> = wire.iter().map(read).collect();
    all.sort_by_key(|one| one.generation);
    all.dedup_by_key(|one| one.generation);
    all.drain(..all.len().saturating_sub(LATER_ARCHIVES_MAX));
    all
}

/// The response to a report from the group's primary.
pub fn response(state: &State, group: &Group, seen: Option<WalPosition>) -> v1::SyncWalPositionResponse {
    let resumed = reverted::resumed(state, &group.name).filter(|resumed| resumed.member == group.primary);
    v1::SyncWalPositionResponse {
        seen: seen.map(position),
        resumed_epoch: resumed.map_or(0, |resumed| resumed.epoch.0),
        choice: reverted::choice(state, &group.name).map(|choice| match choice {
            Choice::Replay(archive) => WireChoice::Replay(archive_ref(archive)),
            Choice::FromHere => WireChoice::FromHere(FromHere {}),
        }),
    }
}

fn position(from: WalPosition) -> v1::WalPosition {
    v1::WalPosition { system_identifier: from.system_identifier, timeline: from.timeline, lsn: from.lsn.0 }
}

/// Reads a position.
pub fn position_from_wire(wire: v1::WalPosition) -> WalPosition {
    WalPosition { system_identifier: wire.system_identifier, timeline: wire.timeline, lsn: Lsn(wire.lsn) }
}

#[cfg(test)]
mod tests {
    use reeve_domain::Stamp;
    use reeve_domain::backup::wal_archive::Range;

    use super::*;

    #[test]
    fn a_finding_round_trips_only_if_the_primary_went_back_in_time() {
        let at = |lsn| WalPosition { system_identifier: 7, timeline: 2, lsn: Lsn(lsn) };
        for (seen, source, is_kept) in
            [(9, Source::Archive, true), (9, Source::Registry, true), (5, Source::Registry, false)]
        {
            let later = |epoch, range| LaterArchive {
                generation: Generation { epoch: Epoch(epoch), wal_key: 1 },
                range,
            };
            let later_archives =
                vec![later(3, Some(Range { from: Stamp(1_000), until: Stamp(9_000) })), later(4, None)];
            let finding = Some(Finding { position: at(5), seen: at(seen), source, later_archives });
            let report = Report { position: at(5), finding: finding.clone(), persist: true };
            let expected = Report { finding: finding.filter(|_| is_kept), ..report };
            assert_eq!(report_from_wire(&request(&report)), expected);
        }
    }
}
