//! Verifies every base backup and WAL segment of a pgBackRest repository.
//!
//! pgBackRest reports any failed read as damage, even if the store was only unreachable. Damage therefore counts only
//! if two passes both find it. Each pass also lists the repository afterwards, and fails if the store is unreachable.

use std::collections::BTreeSet;

use reeve_database::Error;
use reeve_domain::backup::wal_archive::bases::{BASES_MAX, full_of};
use reeve_proto::v1::{BaseBackupOutcome, WalRepository};
use reeve_storage::backup::pgbackrest::damage::{OldestSegment, Verified};
use reeve_storage::backup::wal::{SEGMENT_BYTES, Segment};
use tracing::warn;

use super::continuity::Base;
use super::pgbackrest::PgBackRest;
use super::{archive_error, config};
use crate::store;

/// How many segments one verification may set aside.
const SET_ASIDE_MAX: usize = 16;

pub(super) async fn verify(
    pgbackrest: &PgBackRest,
    repository: &WalRepository,
    request: u64,
) -> Result<BaseBackupOutcome, Error> {
    let mut bases = pgbackrest.bases().await?;
    let mut oldest = BTreeSet::new();
    let first = match first_pass(pgbackrest, repository, &mut oldest).await {
        Ok(verified) => verified,
        Err(error) => {
            let Some(newest) = oldest.last() else {
                return Err(error);
            };
            let error = format!("WAL segment {newest} is damaged, and nothing after it was checked: {error}");
            return Ok(BaseBackupOutcome {
                request,
                error,
                damaged_segments: names(&oldest),
                ..Default::default()
            });
        }
    };
    let mut found = Pass::of(first, pgbackrest, &mut bases).await?;
    if found.wal_error().is_some() || bases.iter().any(|base| !found.valid.contains(&base.label)) {
        let second =
            pgbackrest.verify().await?.map_err(|_| archive_error("the oldest WAL segment cannot be read"))?;
        found.confirm(Pass::of(second, pgbackrest, &mut bases).await?);
    }
    found.missing.retain(|segment| !oldest.contains(segment));
    found.damaged_count += oldest.len() as u64;
    found.damaged.extend(oldest);
    let labels = bases.iter().rev().take(BASES_MAX).map(|base| base.label.clone());
    let (intact, damaged): (Vec<String>, Vec<String>) =
        labels.partition(|label| found.is_usable(label, &bases));
    let error = found.wal_error().unwrap_or_default();
    if !(damaged.is_empty() && error.is_empty()) {
        warn!(?damaged, wal = error, "the verification found damage");
    }
    Ok(BaseBackupOutcome { request, error, intact, damaged, damaged_segments: names(&found.damaged) })
}

fn names(segments: &BTreeSet<Segment>) -> Vec<String> {
    segments.iter().rev().take(BASES_MAX).map(Segment::to_string).collect()
}

/// Runs the first pass. pgBackRest checks nothing while the oldest segment is damaged. So this function adds such a
/// segment to `damaged`, renames its file to `NAME.damaged`, and starts again. The file expires as usual.
async fn first_pass(
    pgbackrest: &PgBackRest,
    repository: &WalRepository,
    damaged: &mut BTreeSet<Segment>,
) -> Result<Verified, Error> {
    while damaged.len() < SET_ASIDE_MAX {
        if let Ok(verified) = pgbackrest.verify().await? {
            return Ok(verified);
        }
        // List between the two attempts. If the oldest segment then expires, the second attempt succeeds.
        let mut files = pgbackrest.segment_files().await?;
        let cause = match pgbackrest.verify().await? {
            Ok(verified) => return Ok(verified),
            Err(cause) => cause,
        };
        pgbackrest.check().await?;
        let (segment, file) =
            files.pop_first().ok_or_else(|| archive_error("pgbackrest verify has aborted"))?;
        damaged.insert(segment);
        if cause == OldestSegment::Unreadable {
            return Err(archive_error("PostgreSQL's user cannot read its file"));
        }
        // If the newest segment cannot be read either, the fault may be in the archive's key. Then rename nothing.
        if let Some((newest, _)) = files.pop_last() {
            let fetched = pgbackrest.fetch(&newest.to_string(), &pgbackrest.host.settings().data_dir).await?;
            let _ = std::fs::remove_file(fetched);
        }
        let name = format!("{}/{file}", config::folder_of(repository)?);
        let store = store::store(&repository.store.clone().unwrap_or_default())?;
        store.rename(&name, &format!("{name}.damaged")).await?;
        warn!(file = name, "the oldest WAL segment is damaged; its file now ends in .damaged");
    }
    Err(archive_error(format!("so are the {} segments before it; verify again", SET_ASIDE_MAX - 1)))
}

/// The results of one verification pass over the repository.
struct Pass {
    /// The labels of the intact base backups.
    valid: Vec<String>,
    /// How many segments pgBackRest counted as damaged.
    damaged_count: u64,
    damaged: BTreeSet<Segment>,
    missing: BTreeSet<Segment>,
}

impl Pass {
    /// Completes a pass. Base backups that expired during the pass are removed from `bases`.
    async fn of(verified: Verified, pgbackrest: &PgBackRest, bases: &mut Vec<Base>) -> Result<Pass, Error> {
        let listing = pgbackrest.list().await?;
        bases.retain(|base| listing.bases.contains(base));
        Ok(Pass {
            valid: verified.valid,
            damaged_count: verified.invalid_segments,
            damaged: verified.damaged_segments,
            missing: listing.continuity.missing.into_iter().collect(),
        })
    }

    /// Keeps only the damage that the second pass has found too.
    fn confirm(&mut self, second: Pass) {
        self.damaged_count = self.damaged_count.min(second.damaged_count);
        self.damaged.retain(|segment| second.damaged.contains(segment));
        self.missing.retain(|segment| second.missing.contains(segment));
        self.valid.extend(second.valid);
    }

    /// Whether a base backup's files are intact, and a restore can use them. That needs the WAL that was written during
    /// this backup, or during one of its differential backups.
    fn is_usable(&self, label: &str, all: &[Base]) -> bool {
        let has_wal = |base: &Base| {
            let numbers = base.start.number..base.stop_lsn.div_ceil(SEGMENT_BYTES);
            let mut lost = self.damaged.iter().chain(&self.missing);
            !lost.any(|one| one.timeline == base.start.timeline && numbers.contains(&one.number))
        };
        self.valid.iter().any(|valid| valid == label)
            && all.iter().any(|base| (base.label == label || full_of(&base.label) == label) && has_wal(base))
    }

    fn wal_error(&self) -> Option<String> {
        let (damaged, missing) = (self.damaged_count, self.missing.len());
        let newest = self.damaged.iter().chain(&self.missing).max();
        let newest = newest.map(|segment| format!("; the newest is {segment}")).unwrap_or_default();
        (damaged > 0 || missing > 0).then(|| {
            format!("no restore can replay past {damaged} damaged and {missing} missing WAL segments{newest}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base_backup_is_not_usable_without_its_own_wal() {
        let base = |(label, number): (&str, u64)| Base {
            label: label.to_owned(),
            is_full: label.ends_with('F'),
            start: Segment { timeline: 1, number },
            stop_lsn: (number + 1) * SEGMENT_BYTES + 1,
            usable_from: 0,
            size_bytes: 0,
        };
        let all = [("1F", 2), ("2F", 5), ("2F_3D", 8)].map(base);
        let cases = [(2, "2F 2F_3D"), (3, "2F 2F_3D"), (4, "1F 2F 2F_3D"), (5, "1F 2F 2F_3D"), (8, "1F 2F")];
        for (number, expected) in cases {
            let pass = Pass {
                valid: all.iter().map(|base| base.label.clone()).collect(),
                damaged_count: 1,
                damaged: [Segment { timeline: 1, number }].into(),
                missing: BTreeSet::new(),
            };
            let usable: Vec<&str> =
                pass.valid.iter().map(String::as_str).filter(|label| pass.is_usable(label, &all)).collect();
            assert_eq!(usable.join(" "), expected, "segment {number}");
        }
    }

    #[test]
    fn wal_counts_as_damaged_or_missing_only_if_both_passes_agree() {
        let segments = |numbers: &[u64]| -> BTreeSet<Segment> {
            numbers.iter().map(|&number| Segment { timeline: 1, number }).collect()
        };
        let pass = |damaged: &[u64], missing: &[u64]| Pass {
            valid: Vec::new(),
            damaged_count: damaged.len() as u64,
            damaged: segments(damaged),
            missing: segments(missing),
        };
        let mut found = pass(&[3, 7], &[5]);
        found.confirm(pass(&[3], &[5, 6]));
        let error = found.wal_error().unwrap();
        assert!(error.contains("1 damaged and 1 missing") && error.ends_with("05"), "{error}");
        found.confirm(pass(&[], &[]));
        assert_eq!(found.wal_error(), None);
    }
}
