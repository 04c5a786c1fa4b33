//! Deletes all of a tenant's objects from a backup store, including objects that the registry does not list.

use reeve_database::Error;
use reeve_database::progress::Progress;
use reeve_domain::TenantId;
use reeve_host::store;
use reeve_proto::v1::StoreToErase;
use reeve_storage::backup::{check_mounted, delete_folder, deletion, folders};

use super::Services;
use crate::steps::deletion_marker;
use crate::stores::access;

/// Erases the tenants `ids` from one store. Returns a line for the step's proof.
pub(crate) async fn from_store(
    services: &Services,
    order: &StoreToErase,
    ids: &[TenantId],
    progress: &Progress,
) -> Result<String, Error> {
    let (store, _) = access::named_store(&services.api, &order.name).await?;
    let store = store::store(&store)?;
    if order.has_backups {
        check_mounted(&store)?;
    }
    let mut count = 0;
    for id in ids {
        let folder = format!("tenants/{id}");
        // Delete the tenant's encryption key first. The remaining objects are then unreadable even if the step is
        // interrupted.
        store.delete(&format!("{folder}/key")).await?;
        for name in folders(&store, &folder).await? {
            delete_folder(&store, &format!("{folder}/{name}")).await?;
            progress.keep_alive();
            count += 1;
        }
        delete_folder(&store, &folder).await?;
        let left = store.list_below(&folder).await?.len();
        if left > 0 {
            let why = format!("{left} objects are still listed below {folder}");
            return Err(Error::retry("BACKUP_STORE", why));
        }
        deletion::write(&store, id.as_str(), deletion_marker::now(true)).await?;
    }
    Ok(format!("store {}: {count} backups deleted; no key or other object is left", order.name))
}
