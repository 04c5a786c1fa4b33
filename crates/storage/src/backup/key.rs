//! The object that holds a tenant's key, encrypted under the root key.

use super::{ROOT, create, get, header, other, without_header};
use crate::store::{Store, StoreError};

const KIND: &str = "key";

/// The tenant's encrypted key, if it has one.
pub async fn read_key(store: &Store, tenant: &str) -> Result<Option<Vec<u8>>, StoreError> {
    let name = name(tenant);
    let object = get(store, &name).await?;
    object
        .map(|object| Ok(without_header(&name, KIND, &object)?.to_vec()))
        .transpose()
}

/// Stores an encrypted key unless the tenant has one. Returns the one that is stored.
pub async fn create_key(store: &Store, tenant: &str, wrapped: &[u8]) -> Result<Vec<u8>, StoreError> {
    create(store, &name(tenant), [header(KIND).as_bytes(), wrapped].concat()).await?;
    let stored = read_key(store, tenant).await?;
    stored.ok_or_else(|| other("the store accepted the tenant's key, and does not return it"))
}

fn name(tenant: &str) -> String {
    format!("{ROOT}/{tenant}/key")
}
