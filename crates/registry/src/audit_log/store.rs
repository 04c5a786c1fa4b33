//! Opens the audit store, and reads and writes its objects. `reeve_domain::audit::store::layout` defines the objects'
//! names.

use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::ObjectStoreExt;
use prost::Message;
use reeve_audit::copy::Copier;
use reeve_domain::audit;
use reeve_domain::audit::checkpoint::Lock;
use reeve_domain::audit::store::{AuditStoreCommand, UsedStore, layout, regional};
use reeve_domain::values::Name;
use reeve_domain::{State, backup};
use reeve_proto::v1;
use reeve_storage::store::{ObjectLock, Put, Store, StoreError};

use crate::NodeContext;
use crate::authority::FLEET_AUDIT_KEY;
use crate::node::stores;

/// The size of the largest object that the registry reads. Every segment (batch of audit records) from an agent is
/// smaller. Without the limit, anyone who can write to the store could exhaust the registry's memory.
const OBJECT_BYTES_MAX: u64 = 8 << 20;
const MARKER_TEXT: &str = "Reeve keeps audit records in this folder.\n";

/// An open store. Its error messages include its name.
#[derive(Clone)]
pub(crate) struct AuditStore {
    pub name: String,
    pub store: Store,
    /// The store's copy, if the store was opened for writing and has one.
    pub copy: Option<backup::Store>,
    key: hmac::Key,
    /// For how long Object Lock keeps a new object.
    retention: Duration,
}

/// The result of reading a segment's object.
#[derive(Debug)]
pub(crate) enum SegmentRead {
    Missing,
    /// The registry did not write these bytes under this name.
    Altered,
    Intact(v1::AuditSegment),
}

/// Opens the fleet's audit store for writing, on the leader. The store's first use is recorded in the State.
pub(crate) async fn current(node: &NodeContext) -> Result<AuditStore, String> {
    let published = node.consensus.published();
    let state = &published.state;
    let chosen = audit::store::choose(state, &node.audit_log.settings.store)?;
    let (store, used) = (open_to_write(node, state, chosen).await?, UsedStore::of(chosen));
    if state.audit_store.used.last() != Some(&used) {
        super::propose(node, AuditStoreCommand::Use(used)).await?;
    }
    Ok(store)
}

/// Like `current`, but for the records of a region's members. A region that has a store never falls back to the
/// fleet's. Call [`check_may_store`] before you write a member's records.
pub(super) async fn of_region(node: &NodeContext, region: &Name) -> Result<AuditStore, String> {
    let published = node.consensus.published();
    let state = &published.state;
    let Some(own) = regional::choose(state, region, &node.audit_log.settings.store)? else {
        return current(node).await;
    };
    let store = open_to_write(node, state, own).await?;
    if regional::is_new_use(state, own) {
        super::propose(node, AuditStoreCommand::UseRegional(UsedStore::of(own))).await?;
    }
    Ok(store)
}

/// Fails if the member's records must not go to the region of `store`.
pub(super) fn check_may_store(node: &NodeContext, member: &Name, store: &AuditStore) -> Result<(), String> {
    let published = node.consensus.published();
    let found = published.state.backup_stores.values().find(|known| known.name.as_str() == store.name);
    let found = found.ok_or_else(|| format!("store {} was removed", store.name))?;
    regional::check_may_store(&published.state, member, &found.region)
}

async fn open_to_write(
    node: &NodeContext,
    state: &State,
    chosen: &backup::Store,
) -> Result<AuditStore, String> {
    let store = open(node, state, chosen)?;
    match regional::all(state).iter().any(|known| known.url == chosen.url) {
        true => store.check_mounted(layout::MARKER)?,
        false => {
            // A marker file normally proves that the store's file system is mounted. This store is new and has no
            // marker yet, so look for a folder that agents have written to instead.
            if let Some(folder) = stores::agents_folder(state, &chosen.name) {
                store.check_mounted(folder)?;
            }
            store.create(layout::MARKER, MARKER_TEXT.into()).await?;
        }
    }
    Ok(AuditStore { copy: audit::store::copy::of(state, chosen).cloned(), ..store })
}

/// Opens every store that has been written to, starting with the fleet's stores.
pub(crate) fn all(node: &NodeContext, state: &State) -> Vec<Result<AuditStore, String>> {
    let stores = regional::all(state).into_iter();
    stores.map(|used| open_used(node, state, used)).collect()
}

/// Opens a store that has been written to.
pub(crate) fn open_used(node: &NodeContext, state: &State, used: &UsedStore) -> Result<AuditStore, String> {
    let removed = || format!("store {} was removed; add {} again", used.name, used.url);
    let store = open(node, state, used.find(state).ok_or_else(removed)?)?;
    store.check_mounted(layout::MARKER).map(|()| store)
}

/// Opens the copy of an audit store.
pub(super) fn open_copy(
    node: &NodeContext,
    state: &State,
    copy: &backup::Store,
) -> Result<AuditStore, String> {
    let store = open(node, state, copy)?;
    if state.store_copies.get(&copy.name).is_some_and(|known| known.is_started) {
        store.check_mounted("tenants/")?;
    }
    Ok(store)
}

fn open(node: &NodeContext, state: &State, store: &backup::Store) -> Result<AuditStore, String> {
    let failed = |why: String| format!("store {}: {why}", store.name);
    let objects = stores::open(node, store).map_err(|error| failed(error.what))?;
    let sealed = state.cluster.audit_key.as_ref();
    let secret = sealed.and_then(|sealed| node.authority.open(sealed, FLEET_AUDIT_KEY).ok());
    let secret = secret.ok_or_else(|| failed("the fleet's audit key cannot be decrypted".to_owned()))?;
    let retention = Duration::from_millis(state.checkpoints.retention_ms());
    Ok(AuditStore::new(store.name.to_string(), objects, &secret, retention))
}

impl AuditStore {
    pub(crate) fn new(name: String, store: Store, audit_key: &[u8], retention: Duration) -> AuditStore {
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, audit_key), b"reeve audit store 1");
        let key = hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref());
        AuditStore { name, store, copy: None, key, retention }
    }

    pub(super) fn copier<'a>(&'a self, to: &'a AuditStore) -> Copier<'a> {
        Copier { from: &self.store, to: &to.store, retention: self.retention }
    }

    fn check_mounted(&self, expected: &str) -> Result<(), String> {
        stores::check_mounted(&self.store, expected)
            .map_err(|error| format!("store {}: {}", self.name, error.what))
    }

    /// Whether the store's objects are written under S3 Object Lock.
    pub(crate) async fn lock(&self) -> Result<Lock, StoreError> {
        Ok(match self.store.object_lock().await? {
            ObjectLock::Locked => Lock::Locked,
            ObjectLock::NotLocked => Lock::NotLocked,
            ObjectLock::NotChecked => Lock::NotChecked,
        })
    }

    /// Writes a segment's object. Returns false, and changes nothing, if the name already holds different bytes.
    ///
    /// An HMAC tag is appended, to prove that the registry accepted the segment. The segment's own signature is not
    /// enough, because an agent could sign a segment and write it to the store directly.
    pub(crate) async fn put(&self, name: &str, segment: &v1::AuditSegment) -> Result<bool, String> {
        let mut bytes = segment.encode_to_vec();
        let tag = hmac::sign(&self.key, &tagged(name, &bytes));
        bytes.extend(tag.as_ref());
        self.create(name, bytes.into()).await
    }

    async fn create(&self, name: &str, bytes: Bytes) -> Result<bool, String> {
        let put = self.store.put_retained(name, bytes, SystemTime::now() + self.retention).await;
        let put = put.map_err(|error| format!("store {}: {error}", self.name))?;
        Ok(put == Put::Stored)
    }

    pub(crate) async fn get(&self, name: &str) -> Result<SegmentRead, String> {
        let object = match self.store.objects().get(&self.store.path(name)).await {
            Ok(object) if object.meta.size > OBJECT_BYTES_MAX => return Ok(SegmentRead::Altered),
            Ok(object) => object,
            Err(object_store::Error::NotFound { .. }) => return Ok(SegmentRead::Missing),
            Err(error) => return Err(self.failed(&error)),
        };
        let bytes = object.bytes().await.map_err(|error| self.failed(&error))?;
        let (content, tag) = bytes.split_at(bytes.len().saturating_sub(layout::TAG_BYTES));
        let verified = hmac::verify(&self.key, &tagged(name, content), tag).ok();
        let segment = verified.and_then(|()| v1::AuditSegment::decode(content).ok());
        Ok(segment.map_or(SegmentRead::Altered, SegmentRead::Intact))
    }

    /// The full names of all objects below a folder.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<String>, String> {
        let path = self.store.path(folder);
        let (mut listing, mut names) = (self.store.objects().list(Some(&path)), Vec::new());
        while let Some(object) = listing.try_next().await.map_err(|error| self.failed(&error))? {
            let below = object.location.as_ref().strip_prefix(path.as_ref());
            names.extend(below.map(|below| format!("{folder}{below}")));
        }
        Ok(names)
    }

    /// The names of the folders in a folder.
    pub(crate) async fn folders(&self, folder: &str) -> Result<Vec<String>, String> {
        let path = self.store.path(folder);
        let listing = self.store.objects().list_with_delimiter(Some(&path)).await;
        let folders = listing.map_err(|error| self.failed(&error))?.common_prefixes;
        Ok(folders.iter().filter_map(|path| path.filename()).map(str::to_owned).collect())
    }

    fn failed(&self, error: &object_store::Error) -> String {
        format!("store {}: {}", self.name, StoreError::of_store(error))
    }
}

fn tagged(name: &str, content: &[u8]) -> Vec<u8> {
    [name.as_bytes(), b"\0", content].concat()
}
