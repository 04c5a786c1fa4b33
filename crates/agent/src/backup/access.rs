//! Opens a backup's store and key, with what the registry gives to an agent that has an open step for them.

use reeve_client::grpc::{Api, reason};
use reeve_domain::TenantId;
use reeve_domain::backup::DAMAGED;
use reeve_domain::ids::BackupId;
use reeve_proto::v1::{self, BackupRef, ErrorReason};
use reeve_storage::backup::{Repository, check_mounted, create_key, missing, read_key};
use reeve_storage::store::{Inline, Location, Reason, S3Settings, Store, StoreError};
use zeroize::Zeroizing;

use super::bad_order;
use crate::postgres::Error;

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        // These settings are flags of `backup store add` here, and not a section of a configuration file.
        let what = error.what.replace("backup.s3.", "");
        match error.reason {
            Reason::Damaged => Error::permanent(DAMAGED, format!("the backup is damaged: {what}")),
            _ => Error::retry("BACKUP_STORE", format!("cannot use the backup store: {what}")),
        }
    }
}

/// Opens a store without sending a request to it.
pub(crate) fn store(access: &v1::StoreAccess) -> Result<Store, Error> {
    let location = Location::parse(&access.url).map_err(bad_order)?;
    if let Location::Folder(path) = &location
        && !path.is_dir()
    {
        let why = format!(
            "{} is not a folder on this host; create or mount it",
            path.display()
        );
        return Err(StoreError::new(Reason::Folder, why).into());
    }
    let options = access.s3.clone().unwrap_or_default();
    let mut settings = S3Settings {
        endpoint: options.endpoint,
        path_style: !options.virtual_hosted,
        instance_role: options.instance_role,
        checksum: !options.skip_checksum,
        allow_plain_http: options.allow_plain_http,
        ..S3Settings::default()
    };
    if !options.region.is_empty() {
        settings.region = options.region;
    }
    let inline = Inline {
        keys: access
            .keys
            .clone()
            .map(|keys| (keys.access_key.into(), keys.secret_key.into())),
        ca_pem: options.ca_pem,
    };
    Ok(Store::open_with(&location, &settings, &inline)?)
}

/// The store of a backup. Also checks the backup's ids, which become paths.
pub(super) async fn store_of(api: &Api, backup: &BackupRef) -> Result<Store, Error> {
    TenantId::parse(&backup.tenant_id).map_err(bad_order)?;
    BackupId::parse(&backup.backup_id).map_err(bad_order)?;
    let request = v1::GetBackupStoreRequest {
        store: backup.store.clone(),
    };
    let response = api
        .agents()
        .get_backup_store(request)
        .await
        .map_err(unavailable)?;
    store(&response.into_inner().store.unwrap_or_default())
}

/// For reading a backup that was committed.
pub(super) async fn existing(api: &Api, backup: &BackupRef) -> Result<Repository, Error> {
    let (store, tenant) = (store_of(api, backup).await?, &backup.tenant_id);
    match read_key(&store, tenant).await? {
        Some(wrapped) => unlock(api, store, tenant, wrapped).await,
        None => Err(missing(&store, &format!("tenants/{tenant}/key")).await.into()),
    }
}

/// For writing a backup. The tenant's first backup in a store creates its key.
pub(super) async fn writable(api: &Api, backup: &BackupRef, has_backups: bool) -> Result<Repository, Error> {
    let (store, tenant) = (store_of(api, backup).await?, &backup.tenant_id);
    if has_backups {
        check_mounted(&store)?;
    }
    let wrapped = match read_key(&store, tenant).await? {
        Some(wrapped) => wrapped,
        None => {
            let new = key(api, tenant, Vec::new()).await?;
            create_key(&store, tenant, &new.wrapped_key).await?
        }
    };
    unlock(api, store, tenant, wrapped).await
}

async fn unlock(api: &Api, store: Store, tenant: &str, wrapped: Vec<u8>) -> Result<Repository, Error> {
    // To the registry, an empty key would mean "make a new one".
    if wrapped.is_empty() {
        return Err(damaged_key(tenant));
    }
    let secret = Zeroizing::new(key(api, tenant, wrapped).await?.secret_key);
    let secret = secret.as_slice().try_into().map_err(|_| damaged_key(tenant))?;
    Ok(Repository::new(store, tenant, secret))
}

async fn key(api: &Api, tenant: &str, wrapped_key: Vec<u8>) -> Result<v1::GetBackupKeyResponse, Error> {
    let request = v1::GetBackupKeyRequest {
        tenant_id: tenant.to_owned(),
        wrapped_key,
    };
    match api.agents().get_backup_key(request).await {
        Ok(response) => Ok(response.into_inner()),
        Err(status) if reason(&status) == Some(ErrorReason::BadField) => Err(damaged_key(tenant)),
        Err(status) => Err(unavailable(status)),
    }
}

fn damaged_key(tenant: &str) -> Error {
    let why = format!(
        "tenants/{tenant}/key in the store is damaged, another tenant's, or under another root key. Put a copy of it \
         back; or move it away, and later backups get a new key"
    );
    Error::permanent(DAMAGED, why)
}

fn unavailable(status: tonic::Status) -> Error {
    Error::retry(
        "CREDENTIAL",
        format!(
            "cannot get the backup's store or key from the registry: {}",
            status.message()
        ),
    )
}
