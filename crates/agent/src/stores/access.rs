//! Opens a backup's store, and decrypts the backup's key. The registry gives the store's credentials only to an agent
//! whose current step needs them.

use std::time::Duration;

use reeve_client::grpc::{Api, reason};
use reeve_database::Error;
use reeve_database::backup::bad_order;
use reeve_domain::TenantId;
use reeve_domain::ids::BackupId;
use reeve_host::store::open;
use reeve_proto::v1::{self, BackupRef, ErrorReason};
use reeve_storage::backup::{Expected, Repository, both_failed, create_key, missing_key, read_key};
use reeve_storage::store::{Reason, Store, StoreError};
use zeroize::Zeroizing;

/// How long to wait for a store to return a key. After that, the agent falls back to the store's copy, which is a
/// second store that holds the same backups.
const FIRST_STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// Fetches the credentials for a backup's store and for that store's copy, if any. Also validates the tenant id and
/// the backup id, because they are used in paths.
pub(crate) async fn stores_of(
    api: &Api,
    backup: &BackupRef,
) -> Result<(v1::StoreAccess, Option<v1::StoreAccess>), Error> {
    TenantId::parse(&backup.tenant_id).map_err(bad_order)?;
    BackupId::parse(&backup.backup_id).map_err(bad_order)?;
    named_store(api, &backup.store).await
}

/// Fetches the credentials for a store and for its copy, if any. The registry returns them only if this agent has an
/// unfinished step that uses the store.
pub(crate) async fn named_store(
    api: &Api,
    name: &str,
) -> Result<(v1::StoreAccess, Option<v1::StoreAccess>), Error> {
    let request = v1::GetBackupStoreRequest { store: name.to_owned() };
    let response = api.agents().get_backup_store(request).await;
    let response = response.map_err(unavailable)?.into_inner();
    Ok((response.store.unwrap_or_default(), response.copy))
}

/// Opens a committed backup for reading. If its store cannot return an object, that object is read from the store's
/// copy.
pub(crate) async fn existing(api: &Api, backup: &BackupRef) -> Result<Repository, Error> {
    let (first, copy) = stores_of(api, backup).await?;
    let unlocked = |access: v1::StoreAccess| {
        let (api, tenant, id) = (api.clone(), backup.tenant_id.clone(), backup.backup_id.clone());
        async move { unlock_stored(&api, open(&access)?, &tenant, &id).await }
    };
    let Some(copy) = copy.map(unlocked) else {
        return Ok(unlocked(first).await?);
    };
    Ok(match in_time(unlocked(first)).await {
        Ok(repository) => repository.with_copy(copy),
        Err(cause) => copy.await.map_err(|error| both_failed(cause.clone(), error))?.instead_of(cause),
    })
}

/// A suffix for a step's proof. It is empty unless the backup was read from the store's copy.
pub(crate) fn fallback_note(repository: &Repository) -> String {
    let note = |cause: &StoreError| format!("; read from the store's copy, because: {}", cause.what);
    repository.fallback_cause().map(note).unwrap_or_default()
}

/// Opens a repository for writing a backup.
/// A point-in-time backup may fall back to the store's copy; the returned flag is then true.
pub(crate) async fn writable(
    api: &Api,
    backup: &BackupRef,
    order: &v1::TakeBackup,
) -> Result<(Repository, bool), Error> {
    let ((first, copy), tenant) = (stores_of(api, backup).await?, &backup.tenant_id);
    let expected = Expected { backups: order.store_has_backups, archives: order.store_has_archives };
    let first = unlock_or_create(api, &first, tenant, expected);
    let Some(copy) = copy.filter(|_| order.point_in_time.is_some()) else {
        return Ok((first.await?, false));
    };
    match in_time(first).await {
        Ok(repository) => Ok((repository, false)),
        Err(cause) => {
            let expected = Expected { backups: true, archives: false };
            let second = unlock_or_create(api, &copy, tenant, expected).await;
            Ok((second.map_err(|error| both_failed(cause, error))?, true))
        }
    }
}

async fn in_time(
    opening: impl Future<Output = Result<Repository, StoreError>>,
) -> Result<Repository, StoreError> {
    let opened = tokio::time::timeout(FIRST_STORE_TIMEOUT, opening).await;
    opened.map_err(|_| StoreError::new(Reason::Stalled, "the store does not answer"))?
}

/// Decrypts the tenant's key in a store. Creates the key if this is the tenant's first backup in that store.
async fn unlock_or_create(
    api: &Api,
    access: &v1::StoreAccess,
    tenant: &str,
    expected: Expected,
) -> Result<Repository, StoreError> {
    let store = open(access)?;
    expected.check_mounted(&store)?;
    let wrapped = match read_key(&store, tenant).await? {
        Some(wrapped) => wrapped,
        None => {
            let new = key(api, tenant, Vec::new()).await?;
            create_key(&store, tenant, &new.wrapped_key).await?
        }
    };
    unlock(api, store, tenant, wrapped).await
}

pub(super) async fn unlock_stored(
    api: &Api,
    store: Store,
    tenant: &str,
    backup: &str,
) -> Result<Repository, StoreError> {
    match read_key(&store, tenant).await? {
        Some(wrapped) => unlock(api, store, tenant, wrapped).await,
        None => Err(missing_key(&store, tenant, backup).await),
    }
}

pub(super) async fn unlock(
    api: &Api,
    store: Store,
    tenant: &str,
    wrapped: Vec<u8>,
) -> Result<Repository, StoreError> {
    // Never send an empty key, because the registry would take it as a request to create a new key.
    if wrapped.is_empty() {
        return Err(unusable_key(tenant));
    }
    let response = key(api, tenant, wrapped).await?;
    let (secret, others) = (Zeroizing::new(response.secret_key), Zeroizing::new(response.other_secret_keys));
    let secret = secret.as_slice().try_into().map_err(|_| unusable_key(tenant))?;
    let others = others.iter().filter_map(|key| <&[u8; 32]>::try_from(key.as_slice()).ok());
    Ok(others.fold(Repository::new(store, tenant, secret), Repository::with_other_key))
}

async fn key(api: &Api, tenant: &str, wrapped_key: Vec<u8>) -> Result<v1::GetBackupKeyResponse, StoreError> {
    let request =
        v1::GetBackupKeyRequest { tenant_id: tenant.to_owned(), wrapped_key, uses_other_keys: true };
    match api.agents().get_backup_key(request).await {
        Ok(response) => Ok(response.into_inner()),
        Err(status) if reason(&status) == Some(ErrorReason::BadField) => Err(unusable_key(tenant)),
        Err(status) => Err(unavailable(status)),
    }
}

fn unusable_key(tenant: &str) -> StoreError {
    let why = format!(
        "tenants/{tenant}/key in the store cannot be decrypted: it was changed, belongs to another tenant, or needs \
         another root key. Restore the file from a copy, or move it away so that later backups get a new key"
    );
    StoreError::new(Reason::NoKey, why)
}

fn unavailable(status: tonic::Status) -> StoreError {
    StoreError::new(
        Reason::Registry,
        format!("cannot get the backup's store or key from the registry: {}", status.message()),
    )
}
