//! Chooses the registry backup that a recovery restores.

use std::path::{Path, PathBuf};

use reeve_domain::Stamp;
use reeve_domain::backup::Backup;
use reeve_domain::cluster::registry_restore::recovery_store::Note;
use reeve_storage::store::{Location, Reason, Store};

use super::Request;
use crate::backup::offline::Error;
use crate::backup::restore::OpenedBackup;
use crate::backup::store::BackupStoreError;
use crate::backup::store::lookup::{self, Listed, StoredBackup};
use crate::backup::{BackupError, Header};
use crate::keys::KeyRing;

/// A cluster backs itself up within an hour of a tenant's backup, and is overdue after two. Until then, nothing in the
/// store shows that it still runs.
const UNNOTICED_MS: u64 = 2 * 3_600_000;

/// Returns the newest backup that is intact, and a local file that holds it. Adds a note for each newer backup that is
/// damaged.
///
/// Falls back to an older backup only if the newer backup is damaged. Any other error, such as a wrong key or a
/// timeout, is returned, because restoring an older backup would then lose changes needlessly.
pub(super) async fn newest_intact(
    request: &Request,
    root: &KeyRing,
    notes: &mut Vec<Note>,
) -> Result<(PathBuf, OpenedBackup), Error> {
    let url = request.snapshot.clone().unwrap_or_else(|| format!("{}/registry", request.url));
    let none = || {
        Error::Unfit(format!(
            "there is no complete backup of the registry at {url}; check that the store is mounted, or name a backup \
             from elsewhere with --snapshot"
        ))
    };
    let location = Location::parse(&url).map_err(Error::Unfit)?;
    let (store, names) = match (&location, location.split()) {
        (Location::Folder(path), _) if path.is_file() && !url.ends_with(".kept") => {
            return Ok((path.clone(), OpenedBackup::read(path, None, root)?));
        }
        (Location::Folder(path), _) if matches!(path.try_exists(), Ok(false)) => return Err(none()),
        (_, Some((parent, name))) if name.ends_with(".snapshot") || name.ends_with(".kept") => {
            (request.open(&parent)?, vec![name])
        }
        _ => {
            let store = request.open(&location)?;
            let listed = lookup::newest_first(&store).await?;
            check_one_cluster(&url, &listed)?;
            (store, listed.into_iter().map(|backup| backup.name).collect())
        }
    };
    let mut first_damage = None;
    for (index, name) in names.iter().enumerate() {
        let file = request.work.join(format!("{index}.snapshot"));
        let stored = StoredBackup::named(store.clone(), name).await;
        // `name` may be a completion marker, which is a small file that points to the backup file. If the marker is
        // readable, use the backup file's name in any report of damage.
        let name = stored.as_ref().map_or(name.as_str(), StoredBackup::name).to_owned();
        let opened = match stored {
            Ok(stored) => download(&stored, &file, root).await,
            Err(error) => Err(error),
        };
        match opened {
            Ok(backup) => return Ok((file, backup)),
            Err(error) if is_damage(&error) => {
                let what =
                    format!("the registry's backup {name} is damaged, so an older backup is used: {error}");
                notes.push(Note::new(what, "check the store's disk"));
                first_damage.get_or_insert(format!("{name}: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    let damaged =
        |first: String| Error::Unfit(format!("every backup of the registry at {url} is damaged; {first}"));
    Err(first_damage.map_or_else(none, damaged))
}

/// Refuses a store to which two clusters have written at the same time. The newest backup may then be a rehearsal's.
fn check_one_cluster(url: &str, newest_first: &[Listed]) -> Result<(), Error> {
    let Some(newest) = newest_first.first() else {
        return Ok(());
    };
    let oldest = newest_first.iter().rposition(|backup| backup.is_of_same_cluster(newest)).unwrap_or(0);
    let Some(other) = newest_first[..oldest].iter().find(|backup| !backup.is_of_same_cluster(newest)) else {
        return Ok(());
    };
    let [newest, other] =
        [newest, other].map(|one| format!("{url}/{} (saved at {})", one.name, Stamp(one.saved_ms).rfc3339()));
    Err(Error::Unfit(format!(
        "two clusters have written to this store at the same time; name the backup of the one to recover with \
         --snapshot: {newest} or {other}"
    )))
}

/// What the store shows of clusters other than the recovered one. A restored cluster has the same tenant ids as its
/// original, so a tenant's backup does not say which cluster took it.
pub(super) struct OtherClusters {
    /// When another cluster first backed itself up, beside or after the recovered cluster.
    since: Option<Stamp>,
    /// When the recovered cluster first backed itself up, if another cluster had done so before.
    replaced: Option<Stamp>,
}

pub(super) async fn other_clusters(store: &Store, chosen: &Header) -> Result<OtherClusters, Error> {
    let listed = lookup::newest_first(&store.clone().below(reeve_domain::backup::registry::FOLDER)).await?;
    let others = || listed.iter().filter(|backup| !backup.is_of(&chosen.cluster, &chosen.cluster_id));
    let own_first = listed.iter().rfind(|backup| backup.is_of(&chosen.cluster, &chosen.cluster_id));
    let first = own_first.map_or(chosen.saved_ms, |first| first.saved_ms.min(chosen.saved_ms));
    Ok(OtherClusters {
        since: others().rfind(|backup| backup.saved_ms > first).map(|backup| Stamp(backup.saved_ms)),
        replaced: others().any(|backup| backup.saved_ms <= first).then_some(Stamp(first)),
    })
}

impl OtherClusters {
    /// Removes those of the `unlisted` backups that are probably another cluster's, and names those that might be.
    pub(super) fn remove_foreign(&self, unlisted: &mut Vec<Backup>, url: &str) -> Vec<Note> {
        let mut notes = Vec::new();
        if let Some(since) = self.since {
            let doubtful = unlisted.extract_if(.., |backup| backup.data_time >= since).count();
            let what = format!(
                "another cluster has written to this store since {}, so the tenants' backups since then that the \
                 registry's backup does not list are not used ({doubtful})",
                since.rfc3339()
            );
            notes.push(Note::new(what, format!("reeve backup extract {url} --root-key FILE")));
        }
        if let Some(replaced) = self.replaced {
            let is_early = |backup: &&Backup| backup.data_time.millis_since(replaced) < UNNOTICED_MS;
            let doubtful = unlisted.iter().filter(is_early).count();
            let what = format!(
                "not checked: whether the cluster that this one replaced at {} was still running, and took some of the \
                 tenants' newest backups ({doubtful})",
                replaced.rfc3339()
            );
            let next = "if it was, recover that cluster with --snapshot";
            notes.extend((doubtful > 0).then(|| Note::new(what, next)));
        }
        notes
    }
}

async fn download(
    stored: &StoredBackup,
    file: &Path,
    root: &KeyRing,
) -> Result<OpenedBackup, BackupStoreError> {
    stored.fetch(file).await?;
    Ok(OpenedBackup::read(file, stored.sum(), root)?)
}

fn is_damage(error: &BackupStoreError) -> bool {
    match error {
        BackupStoreError::Store(error) => matches!(error.reason, Reason::Damaged | Reason::Missing),
        BackupStoreError::Backup(error) => matches!(
            error,
            BackupError::Damaged { .. }
                | BackupError::NoSnapshot(_)
                | BackupError::Odd(_)
                | BackupError::Chain(_)
        ),
        BackupStoreError::Ended(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use reeve_domain::backup::{BackupRef, Kind, Status};
    use reeve_domain::values::Name;
    use reeve_domain::{BackupId, TenantId};

    use super::*;

    fn backup(hour: u64) -> Backup {
        let (store, data_time) = (Name::parse("vn").unwrap(), Stamp(hour * 3_600_000));
        Backup {
            at: BackupRef { store, owner: TenantId::from_random(1), id: BackupId::from_random(hour) },
            kind: Kind::Scheduled,
            status: Status::Verified,
            data_time,
            verified: data_time,
            size_bytes: 0,
            database_bytes: 0,
            rows: 0,
            schema_version: 0,
            applied_version: None,
            load: None,
            copied: false,
        }
    }

    #[test]
    fn backups_that_another_cluster_may_have_taken_are_left_out_or_named() {
        for (since, replaced, kept, note) in [
            (None, None, 2, None),
            (Some(12), None, 1, Some("are not used (1)")),
            (None, Some(10), 2, Some("newest backups (1)")),
            (None, Some(1), 2, None),
        ] {
            let at = |hour: Option<u64>| hour.map(|hour| backup(hour).data_time);
            let mut unlisted = vec![backup(11), backup(13)];
            let notes = OtherClusters { since: at(since), replaced: at(replaced) }
                .remove_foreign(&mut unlisted, "URL");
            assert_eq!((unlisted.len(), notes.len()), (kept, usize::from(note.is_some())), "{notes:?}");
            assert!(notes.iter().zip(note).all(|(found, note)| found.what.ends_with(note)), "{notes:?}");
        }
    }
}
