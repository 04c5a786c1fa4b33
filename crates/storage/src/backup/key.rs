//! Reads and writes the tenants' keys and the key ring in a store. Each tenant's key is encrypted under the root key.
//! The key ring is encrypted too.

use object_store::ObjectStoreExt;

use super::{ROOT, create, delete_object, failed, get, header, missing, other, without_header};
use crate::store::{Reason, Store, StoreError};

const KIND: &str = "key";

/// The tenant's encrypted key, if it has one.
pub async fn read_key(store: &Store, tenant: &str) -> Result<Option<Vec<u8>>, StoreError> {
    let name = name(tenant);
    let read = get(store, &name).await.and_then(|object| {
        let key = object.map(|object| Ok(without_header(&name, KIND, &object)?.to_vec()));
        key.transpose()
    });
    read.map_err(|error| match error.reason {
        Reason::Damaged => {
            StoreError::new(Reason::NoKey, format!("{name} is not a key that this release reads"))
        }
        _ => error,
    })
}

/// The error for a backup whose tenant has no key in the store. The backup counts as damaged only if its manifest is
/// missing too.
pub async fn missing_key(store: &Store, tenant: &str, backup: &str) -> StoreError {
    let manifest = format!("{ROOT}/{tenant}/{backup}/manifest");
    match get(store, &manifest).await {
        Ok(Some(_)) => {
            StoreError::new(Reason::NoKey, format!("{} is missing; put a copy of it back", name(tenant)))
        }
        Ok(None) => missing(store, &manifest).await,
        Err(error) => error,
    }
}

/// Stores an encrypted key, unless the tenant already has a key. In both cases, returns the key that is in the store.
pub async fn create_key(store: &Store, tenant: &str, wrapped: &[u8]) -> Result<Vec<u8>, StoreError> {
    create(store, &name(tenant), [header(KIND).as_bytes(), wrapped].concat()).await?;
    let stored = read_key(store, tenant).await?;
    stored.ok_or_else(|| other("the store accepted the tenant's key but does not return it"))
}

/// Replaces the encrypted key `old` with `new`. Does nothing if the store no longer holds `old`.
pub async fn replace_key(store: &Store, tenant: &str, old: &[u8], new: &[u8]) -> Result<(), StoreError> {
    if read_key(store, tenant).await?.as_deref() != Some(old) {
        return Ok(());
    }
    put(store, &name(tenant), [header(KIND).as_bytes(), new].concat()).await
}

/// Reads the encrypted key ring that contains this WAL key.
pub async fn read_ring(store: &Store, wal_key: u64) -> Result<Option<bytes::Bytes>, StoreError> {
    get(store, &ring_name(wal_key)).await
}

/// Writes the key ring to the object that is named after `wal_key`. Each WAL key has its own object. With one shared
/// object, a registry that was restored from an older backup would overwrite the ring, and the newer keys would be
/// lost.
pub async fn write_ring(store: &Store, wal_key: u64, ring: &[u8]) -> Result<(), StoreError> {
    put(store, &ring_name(wal_key), ring.to_vec()).await
}

/// Deletes the key ring of a retired WAL key.
pub async fn delete_ring(store: &Store, wal_key: u64) -> Result<(), StoreError> {
    delete_object(store, store.path(&ring_name(wal_key))).await
}

pub(super) async fn put(store: &Store, name: &str, bytes: Vec<u8>) -> Result<(), StoreError> {
    let path = store.path(name);
    store.objects().put(&path, bytes.into()).await.map(drop).map_err(failed)
}

fn ring_name(wal_key: u64) -> String {
    format!("keys/wal-{wal_key}")
}

fn name(tenant: &str) -> String {
    format!("{ROOT}/{tenant}/key")
}
