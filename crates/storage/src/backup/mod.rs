//! The format of tenants' backups in a store.
//!
//! ```text
//! deleted/TENANT                            when the tenant was deleted or erased; not encrypted
//! keys/wal-NUMBER                           the encrypted key ring, which contains WAL key NUMBER
//! tenants/TENANT/key                        the tenant's key, encrypted under the root key
//! tenants/TENANT/BACKUP/ATTEMPT/00000000    8 MiB of the dump, compressed with zstd and then encrypted
//! tenants/TENANT/BACKUP/manifest            written last and only once: it commits the backup
//! ```
//! A WAL key is the key from which the passphrases of WAL archives are derived. Its NUMBER is not a counter: it is the
//! key's creation time in Unix seconds, or 0 for the cluster's first root key, which is also the first WAL key.
//!
//! When an object of a backup is encrypted, its name is used as the associated data. A changed, truncated or moved
//! object therefore fails to decrypt. The manifest holds the number of parts, so a missing part is detected too.

pub mod clock;
mod copy;
pub mod deletion;
mod key;
mod manifest;
mod parts;
pub mod pgbackrest;
pub mod tablespaces;
#[cfg(test)]
mod tests;
pub mod wal;

use futures::{StreamExt, TryStreamExt};
use object_store::{ObjectStoreExt, PutMode};

pub use self::copy::{both_failed, holds, start_copy};
pub use self::key::{create_key, delete_ring, missing_key, read_key, read_ring, replace_key, write_ring};
pub use self::manifest::{Contents, Definition, Digest, Manifest, RowSet, Table};
pub use self::parts::Parts;
use crate::envelope::EnvelopeKey;
use crate::store::{Reason, Store, StoreError};

const ROOT: &str = "tenants";
/// The size limit for an object of a backup. A larger object counts as damaged, and is not read into memory.
const OBJECT_BYTES_MAX: u64 = 64 << 20;
const DELETES_AT_ONCE: usize = 8;

/// One tenant's backups in one store.
#[derive(Clone)]
pub struct Repository {
    store: Store,
    tenant: String,
    key: EnvelopeKey,
    /// Keys that are used only for reading.
    other_keys: Vec<EnvelopeKey>,
    fallback: Option<std::sync::Arc<copy::Fallback>>,
}

impl Repository {
    pub fn new(store: Store, tenant: &str, key: &[u8; 32]) -> Repository {
        Repository {
            store,
            tenant: tenant.to_owned(),
            key: EnvelopeKey::new(key),
            other_keys: Vec::new(),
            fallback: None,
        }
    }

    /// Adds a key for reading, so that the repository can also read backups that were encrypted with `key`.
    pub fn with_other_key(mut self, key: &[u8; 32]) -> Repository {
        self.other_keys.push(EnvelopeKey::new(key));
        self
    }

    /// The ids of the tenant's backups, including incomplete backups.
    pub async fn backups(&self) -> Result<Vec<String>, StoreError> {
        backups(&self.store, &self.tenant).await
    }

    fn name(&self, backup: &str, rest: &str) -> String {
        format!("{ROOT}/{}/{backup}/{rest}", self.tenant)
    }

    fn seal(&self, name: &str, plain: &[u8]) -> Result<Vec<u8>, StoreError> {
        self.key.seal(name.as_bytes(), plain).map_err(other)
    }

    fn open(&self, name: &str, sealed: &[u8]) -> Result<Vec<u8>, StoreError> {
        let why = "was changed, truncated or replaced, or is encrypted with another key";
        let mut keys = std::iter::once(&self.key).chain(&self.other_keys);
        keys.find_map(|key| key.open(name.as_bytes(), sealed).ok()).ok_or_else(|| damaged(name, why))
    }
}

/// The ids of the tenants that have anything in the store.
pub async fn tenants(store: &Store) -> Result<Vec<String>, StoreError> {
    folders(store, ROOT).await
}

/// The ids of a tenant's backups, including incomplete backups. Listing them needs no key.
pub async fn backups(store: &Store, tenant: &str) -> Result<Vec<String>, StoreError> {
    folders(store, &format!("{ROOT}/{tenant}")).await
}

/// Deletes a backup, which may be incomplete or already deleted. The manifest is deleted first, so that no partial
/// backup looks complete.
pub async fn delete(store: &Store, tenant: &str, backup: &str) -> Result<(), StoreError> {
    check_mounted(store)?;
    let folder = format!("{ROOT}/{tenant}/{backup}");
    delete_object(store, store.path(&format!("{folder}/manifest"))).await?;
    delete_folder(store, &folder).await
}

/// The error for a missing object that should exist. If the store has no backups at all, it may be an unmounted
/// folder. The error then reports the store as unreachable, and does not report the backup as damaged.
pub async fn missing(store: &Store, what: &str) -> StoreError {
    match tenants(store).await {
        Ok(tenants) if tenants.is_empty() => empty("backups"),
        Ok(_) => StoreError::new(Reason::Damaged, format!("{what} is missing")),
        Err(error) => error,
    }
}

/// Fails if the store is a folder without any backups. Call it only for a store that should hold backups.
pub fn check_mounted(store: &Store) -> Result<(), StoreError> {
    match store.folder() {
        Some(folder) if !folder.join(ROOT).exists() => Err(empty("backups")),
        _ => Ok(()),
    }
}

/// The kinds of data that a store should hold, according to the registry.
#[derive(Clone, Copy, Debug)]
pub struct Expected {
    pub backups: bool,
    pub archives: bool,
}

impl Expected {
    /// Fails if the store is a folder that lacks the expected data. If backups are expected, the WAL archives are not
    /// checked, so that a lost archive does not block new backups.
    pub fn check_mounted(self, store: &Store) -> Result<(), StoreError> {
        match store.folder() {
            _ if self.backups => check_mounted(store),
            Some(folder) if self.archives && !folder.join(pgbackrest::ROOT).exists() => {
                Err(empty("WAL archives"))
            }
            _ => Ok(()),
        }
    }
}

fn empty(what: &str) -> StoreError {
    let why = format!(
        "it holds none of its {what}. A folder must be mounted at the same path on every database host; if the store \
         was lost, add a new one"
    );
    StoreError::new(Reason::Unreachable, why)
}

pub(crate) async fn get(store: &Store, name: &str) -> Result<Option<bytes::Bytes>, StoreError> {
    let object = match store.objects().get(&store.path(name)).await.map_err(failed) {
        Err(error) if error.reason == Reason::Missing => return Ok(None),
        object => object?,
    };
    if object.meta.size > OBJECT_BYTES_MAX {
        return Err(damaged(name, "is too large"));
    }
    object.bytes().await.map(Some).map_err(failed)
}

/// Writes an object unless it exists.
async fn create(store: &Store, name: &str, bytes: Vec<u8>) -> Result<(), StoreError> {
    let path = store.path(name);
    match store.objects().put_opts(&path, bytes.into(), PutMode::Create.into()).await {
        Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => Ok(()),
        Err(error) => Err(failed(error)),
    }
}

/// The names of the folders in a folder of a store.
pub async fn folders(store: &Store, name: &str) -> Result<Vec<String>, StoreError> {
    let listing = store.objects().list_with_delimiter(Some(&store.path(name))).await;
    let prefixes = listing.map_err(failed)?.common_prefixes;
    Ok(prefixes.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
}

/// Deletes every object below a name.
pub async fn delete_folder(store: &Store, name: &str) -> Result<(), StoreError> {
    store.check_writable()?;
    // In a folder store, remove the directory itself. Deleting only the listed objects would leave the temporary
    // files of interrupted writes behind.
    if let Some(root) = store.folder() {
        return match tokio::fs::remove_dir_all(root.join(name)).await {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(StoreError::new(Reason::Folder, format!("cannot delete {name}: {error}")))
            }
            // An empty mount point also gives `NotFound`, so check that the folder is still mounted.
            _ => store.check_in_place().await,
        };
    }
    let listing = store.objects().list(Some(&store.path(name))).map_err(failed);
    let deletes = listing.map_ok(|object| delete_object(store, object.location));
    deletes.try_buffer_unordered(DELETES_AT_ONCE).boxed().try_collect().await
}

pub(crate) async fn delete_object(store: &Store, path: object_store::path::Path) -> Result<(), StoreError> {
    match store.objects().delete(&path).await.map_err(failed) {
        Err(error) if error.reason != Reason::Missing => Err(error),
        _ => Ok(()),
    }
}

fn failed(error: object_store::Error) -> StoreError {
    StoreError::of_store(&error)
}

fn damaged(name: &str, why: &str) -> StoreError {
    StoreError::new(Reason::Damaged, format!("{name} {why}"))
}

fn other(error: impl ToString) -> StoreError {
    StoreError::new(Reason::Other, error.to_string())
}

/// The first line of a key or a manifest, which identifies its format.
fn header(kind: &str) -> String {
    format!("reeve-backup-{kind} 1\n")
}

fn without_header<'a>(name: &str, kind: &str, object: &'a [u8]) -> Result<&'a [u8], StoreError> {
    let why = "lacks the header of format version 1: it is damaged, or a newer Reeve wrote it";
    object.strip_prefix(header(kind).as_bytes()).ok_or_else(|| damaged(name, why))
}
