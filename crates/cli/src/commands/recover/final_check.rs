//! Runs at the end of `reeve recover`. Checks that the backup store has the backups that another recovery would need.

use std::time::{Duration, Instant};

use reeve_client::v1::{self, Evacuation};

use super::progress::Progress;
use crate::commands::backup::store;
use crate::failure::Failure;
use crate::session::Session;

const REGISTRY_BACKUP_WAIT: Duration = Duration::from_secs(60);
const BASE_BACKUP_WAIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(250);

/// Waits for a registry backup that is newer than the recoveries, and for each new group's first base backup if the
/// fleet archives WAL. Warns if either does not appear.
pub(super) async fn protect(admin: &Session, recoveries: &[Evacuation], progress: &Progress) {
    let ends = recoveries.iter().filter_map(|recovery| recovery.end_time);
    let Some(ended) = ends.map(|time| (time.seconds, time.nanos)).max() else {
        return;
    };
    admin.print_note("waiting for a backup of the recovered registry");
    if !wait_for_registry_backup(admin, ended).await.unwrap_or(false) {
        admin.print_warning(
            "warning: no backup of the registry from after the recovery was found in the store; see `reeve status`",
        );
    }
    for group in progress.targets() {
        if progress.archives_wal() && !wait_for_base_backup(admin, group.as_str()).await.unwrap_or(false) {
            admin.print_warning(&format!(
            "warning: {group} has reported no base backup yet. If {group} is lost before its first base backup, the \
             writes since this recovery are lost; see `reeve backup base ls`"
        ));
        }
    }
}

/// Waits until a store has a registry backup taken at or after `ended`, a time in seconds and nanoseconds. Returns
/// false on a timeout, or if no store gets registry backups.
async fn wait_for_registry_backup(admin: &Session, ended: (i64, i32)) -> Result<bool, Failure> {
    let began = Instant::now();
    loop {
        let stores = store::list(admin).await?.stores;
        let statuses: Vec<_> = stores.into_iter().filter_map(|store| store.registry_backups).collect();
        let mut times = statuses.iter().filter_map(|status| status.newest_time);
        if times.any(|time| (time.seconds, time.nanos) >= ended) {
            return Ok(true);
        }
        if statuses.is_empty() || began.elapsed() > REGISTRY_BACKUP_WAIT {
            return Ok(false);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns false on a timeout. A large server's base backup takes longer than the command should wait.
async fn wait_for_base_backup(admin: &Session, group: &str) -> Result<bool, Failure> {
    let began = Instant::now();
    while !has_base_backup(admin, group).await? {
        if began.elapsed() > BASE_BACKUP_WAIT {
            return Ok(false);
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(true)
}

async fn has_base_backup(admin: &Session, group: &str) -> Result<bool, Failure> {
    let request = v1::ListBaseBackupsRequest { group: group.to_owned(), read: None };
    let listed = admin.api()?.backups().list_base_backups(admin.ask(request)).await?.into_inner();
    Ok(listed.archives.iter().any(|archive| archive.current && !archive.base_backups.is_empty()))
}
