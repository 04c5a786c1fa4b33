//! The primary's archiving task. It asks the registry which repository to archive to, reports that repository's
//! contents, and deletes expired repositories.

use std::sync::atomic::Ordering;
use std::time::Duration;

use reeve_database::Error;
use reeve_proto::v1::{
    SyncWalArchiveRequest, SyncWalArchiveResponse, WalArchiveRef, WalArchiveReport, WalRepository,
};
use reeve_storage::backup::{check_mounted, delete_folder};
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use super::writer::{Writer, expected_of, name_of};
use super::{Pitr, config, keep, wal};
use crate::mode::Mode;
use crate::store;

const SYNC_EVERY: Duration = Duration::from_secs(3);
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_POLL: Duration = Duration::from_millis(20);
const DELETE_PAUSE: Duration = Duration::from_secs(3_600);

pub(super) async fn run(pitr: Pitr) {
    let host = &pitr.host;
    let mut mode = host.watch_mode();
    loop {
        // A restarting agent is briefly in `Mode::Closed`. PostgreSQL must keep archiving during that time, so this
        // mode alone does not stop archiving.
        let has_ended = host.mode() == Mode::Primary && host.while_primary(term(&pitr)).await.is_none();
        // A stopping primary closes early to drain its change streams. It must still archive its last WAL, because the
        // other members may be stopping too.
        while has_ended && pitr.is_stopping.load(Ordering::SeqCst) && host.postmaster().exists() {
            tokio::time::sleep(STOP_POLL).await;
        }
        *pitr.archive.lock() = keep::Archive::Unknown;
        pitr.is_failing.store(false, Ordering::Relaxed);
        // Turn archiving off once this member is no longer the primary. By the time the member is promoted again, the
        // group may use a different repository.
        if has_ended || host.mode() == Mode::Standby {
            wal::stop_archiving(host);
        }
        if *mode.borrow_and_update() != Mode::Primary {
            let _ = mode.changed().await;
        }
    }
}

/// Archives for as long as this member is the primary. While the registry is unreachable, archiving continues to the
/// current repository.
async fn term(pitr: &Pitr) {
    let mut request = SyncWalArchiveRequest::default();
    while request.system_identifier == 0 {
        match pitr.host.health().await.system_identifier.parse() {
            Ok(identifier) => request.system_identifier = identifier,
            Err(_) => tokio::time::sleep(SYNC_EVERY).await,
        }
    }
    let mut writer: Option<Writer> = None;
    let (mut deleting, mut syncing) = (JoinSet::new(), JoinSet::new());
    let mut former = None;
    loop {
        if syncing.is_empty() {
            request.report = former.take().or_else(|| writer.as_ref()?.report());
            request.bases = writer.as_ref().and_then(Writer::bases_report);
            if let Some(Ok(deleted)) = deleting.try_join_next() {
                request.deleted = deleted;
            }
            syncing.spawn(sync(pitr.clone(), request.clone()));
        }
        // Wait only briefly, so that a slow registry does not hold up archiving. If the answer comes late, a later
        // iteration picks it up.
        if let Ok(Some(Ok(Some(response)))) = tokio::time::timeout(SYNC_EVERY, syncing.join_next()).await {
            request.deleted = None;
            former = follow(pitr, &mut writer, response.repository).await;
            *pitr.archive.lock() = writer.as_ref().map_or(keep::Archive::Absent, Writer::archive);
            if let Some(expired) = response.expired.filter(|_| deleting.is_empty()) {
                deleting.spawn(delete(expired));
            }
        }
        if let Some(writer) = &mut writer {
            if pitr.is_listing_due.swap(false, Ordering::Relaxed) {
                writer.list_soon();
            }
            writer.tick().await;
            pitr.is_failing.store(writer.is_failing(), Ordering::Relaxed);
            *pitr.archive.lock() = writer.archive();
        }
        tokio::time::sleep(SYNC_EVERY).await;
    }
}

async fn sync(pitr: Pitr, request: SyncWalArchiveRequest) -> Option<SyncWalArchiveResponse> {
    let mut agents = pitr.api.agents();
    let response = tokio::time::timeout(SYNC_TIMEOUT, agents.sync_wal_archive(request)).await.ok()?;
    let response = response.inspect_err(|status| debug!(error = status.message(), "SyncWalArchive failed"));
    Some(response.ok()?.into_inner())
}

/// Switches to the repository that the registry names. Returns a final report on the old repository, if any.
async fn follow(
    pitr: &Pitr,
    writer: &mut Option<Writer>,
    wanted: Option<WalRepository>,
) -> Option<WalArchiveReport> {
    if let Some((Writer { repository: known, .. }, wanted)) = writer.as_mut().zip(wanted.as_ref()) {
        known.exists = wanted.exists;
        known.store_has_backups = wanted.store_has_backups;
        known.store_has_archives = wanted.store_has_archives;
        known.copy.clone_from(&wanted.copy);
        known.bases.clone_from(&wanted.bases);
        if known == wanted {
            return None;
        }
    }
    let name = wanted.as_ref().map(name_of);
    let report = match writer.take().filter(|former| Some(name_of(&former.repository)) != name) {
        Some(former) => former.finish(wanted.as_ref()).await,
        None => None,
    };
    match wanted {
        Some(wanted) => *writer = Some(Writer::new(pitr.host.clone(), wanted)),
        None => wal::stop_archiving(&pitr.host),
    }
    report
}

async fn delete(expired: WalRepository) -> Option<WalArchiveRef> {
    if let Err(error) = delete_folders(&expired).await {
        warn!(%error, folder = expired.folder, "cannot delete an expired WAL archive");
        tokio::time::sleep(DELETE_PAUSE).await;
        return None;
    }
    info!(folder = expired.folder, "deleted an expired WAL archive");
    expired.archive
}

async fn delete_folders(expired: &WalRepository) -> Result<(), Error> {
    let folder = config::folder_of(expired)?;
    let store = store::store(&expired.store.clone().unwrap_or_default())?;
    expected_of(expired).check_mounted(&store)?;
    delete_folder(&store, &folder).await?;
    if let Some(copy) = expired.copy.as_ref().map(store::store).transpose()? {
        check_mounted(&copy)?;
        delete_folder(&copy, &folder).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use reeve_proto::v1::StoreAccess;

    use super::*;

    #[tokio::test]
    async fn an_archive_in_an_unmounted_store_is_not_reported_as_deleted() {
        for (has_backups, proof) in [(true, "tenants"), (false, "instances")] {
            let mount_point = tempfile::tempdir().unwrap();
            let expired = WalRepository {
                store: Some(StoreAccess {
                    url: format!("file://{}", mount_point.path().display()),
                    ..Default::default()
                }),
                folder: "vn-1.1.0".to_owned(),
                store_has_backups: has_backups,
                store_has_archives: true,
                ..Default::default()
            };
            let error = delete_folders(&expired).await.unwrap_err();
            assert!(error.to_string().contains("must be mounted"), "{error}");

            let archive = mount_point.path().join("instances/vn-1.1.0");
            std::fs::create_dir(mount_point.path().join(proof)).unwrap();
            std::fs::create_dir_all(&archive).unwrap();
            // The second call simulates a retry after the report of the deletion was lost.
            for _ in 0..2 {
                delete_folders(&expired).await.unwrap();
                assert!(!archive.exists());
            }
        }
    }
}
