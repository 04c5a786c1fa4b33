//! Restores the registry from a backup store, for `reeve recover`.
//!
//! ```text
//! STORE/registry ─► the newest intact backup ─┬─► State that agrees with the store ─► forecast
//! STORE/instances, STORE/tenants ─► inventory ┘                                    └─► the new node's folder
//! ```

mod choose;
mod inventory;
mod other_copies;

use std::path::PathBuf;
use std::sync::Arc;

use reeve_consensus::release;
use reeve_domain::backup::store::{S3, encryption};
use reeve_domain::backup::wal_archive::wal_key_of;
use reeve_domain::cluster::keys::{Ring, first_id};
use reeve_domain::cluster::registry_restore::forecast::{self, Forecast};
use reeve_domain::cluster::registry_restore::other_copies::Holdings;
use reeve_domain::cluster::registry_restore::ownership::{self, Takeover};
use reeve_domain::cluster::registry_restore::recovery_store::{self, Inventory, Note};
use reeve_domain::values::Name;
use reeve_domain::{Stamp, State};
use reeve_storage::store::{Inline, Location, Reason, S3Settings, Store, StoreError};
use serde::Deserialize;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::offline::Error;
use super::restore::{RestoreOptions, create_node};
use crate::api::keys_aad;
use crate::keys::{self, KeyFile, KeyProvider, KeyRing};

/// What `reeve recover` sends on standard input. A request holds secrets, so it does not implement `Debug`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Request {
    /// The store's URL.
    url: String,
    /// How to reach a bucket.
    s3: Option<S3>,
    /// The bucket's access key and secret key. If `None`, the machine's instance role is used.
    s3_keys: Option<(String, String)>,
    /// The text of the root key or of the recovery key.
    key: String,
    /// The URL of a registry backup, or of a folder of such backups. If `None`, the store's `registry/` folder is used.
    snapshot: Option<String>,
    /// An empty folder for the downloaded backup.
    work: PathBuf,
    takeover: Takeover,
    /// The node to create. If `None`, only the forecast is returned.
    node: Option<NewNode>,
}

/// The fields of [`RestoreOptions`] that `reeve recover` chooses.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewNode {
    out: PathBuf,
    api: String,
    peer: String,
    admin: String,
}

/// Returns the forecast, which describes the fleet in the registry's backup and the data that the store holds for it.
/// If the request names a new node, also creates that node's folder. Nothing is written to the store.
pub(super) async fn run(request: Request) -> Result<Value, Error> {
    let unfit_key = || Error::Unfit("the key is not a root key or a recovery key".to_owned());
    let root = KeyRing::load(KeyFile::parse(&request.key).ok_or_else(unfit_key)?, None, None)?;
    let store = request.open(&Location::parse(&request.url).map_err(Error::Unfit)?)?;
    let mut notes = Vec::new();
    let chosen = choose::newest_intact(&request, &root, &mut notes).await;
    let (file, mut backup) = chosen.map_err(|error| match error {
        // Leave out the error's suggested fix. It refers to a node's configuration, which `reeve recover` does not
        // read.
        Error::Store { what, .. } => Error::Unfit(format!("the store cannot be read: {what}")),
        other => other,
    })?;
    let state = &mut backup.state;
    release::check(state.cluster.version).map_err(Error::Unfit)?;

    let mut inventory = inventory::take(&store, &request.url).await?;
    if request.snapshot.is_some() && inventory.archives.is_empty() && inventory.backups.is_empty() {
        let why =
            format!("{} holds no WAL archive and no tenant's backup; check that it is mounted", request.url);
        return Err(Error::Unfit(why));
    }
    notes.extend(open_keys(&store, &root, state, &mut inventory).await?);
    notes.extend(inventory::read_deletions(&store, state, &mut inventory).await);
    let recorded = recovery_store::identify(state, &inventory).map_err(Error::Unfit)?.clone();
    let mut newer =
        inventory::newer_backups(&store, &recorded.name, &root, state, &inventory, &mut notes).await?;
    request.replace_keys(&root, state)?;
    let given = Holdings { inventory: &inventory, newer: &newer };
    let newer_copies = other_copies::ahead(&request, &root, state, &recorded, given, &mut notes).await;
    let others = choose::other_clusters(&store, &backup.inside.header).await?;
    notes.extend(others.remove_foreign(&mut newer, &request.url));
    let s3 = request.sealed_s3(&root, &recorded.name, &request.url)?;
    let s3 = s3.map(|s3| encryption::recovered(state, &recorded, &request.url, s3));
    let s3 = s3.transpose().map_err(Error::Unfit)?;
    notes.extend(recovery_store::adopt(state, &recorded, s3, &inventory, newer));
    notes.extend(ownership::take_over(state, &recorded, &request.takeover));
    let saved = Stamp(backup.inside.header.saved_ms);
    let forecast = Forecast { newer_copies, ..forecast::of(state, &recorded, &inventory, saved, notes) };

    let Some(node) = request.node else {
        return Ok(json!({ "forecast": forecast }));
    };
    let order = RestoreOptions {
        file,
        sum: None,
        // This path is unused: `create_node` takes the key as an argument.
        root_key: PathBuf::new(),
        out: node.out,
        api_address: node.api,
        peer_address: node.peer,
        admin: node.admin,
        records: None,
    };
    let restored = create_node(&order, &root, backup).await?;
    Ok(json!({ "forecast": forecast, "cluster_id": restored.cluster_id, "node_id": restored.node_id }))
}

/// Activates the newest key ring. The store may hold a newer ring than the registry's backup does. If the newest ring
/// lacks the key of a WAL archive, that archive is removed from `inventory`.
async fn open_keys(
    store: &Store,
    root: &KeyRing,
    state: &State,
    inventory: &mut Inventory,
) -> Result<Vec<Note>, Error> {
    let known = keys::restore::open_newest(root, state, &[])?.map_or(0, |ring| ring.generation);
    let wal_key = inventory.archives.keys().map(|folder| wal_key_of(folder)).max().unwrap_or(0);
    let stored = reeve_storage::backup::read_ring(store, wal_key).await?;
    if let Some(ring) = stored.and_then(|json| serde_json::from_slice::<Ring>(&json).ok())
        && ring.first == first_id(state)
        && ring.generation > known
        && root.learn(&ring).is_ok()
    {
        root.activate(&Arc::new(ring))?;
    }
    let ring = root.ring();
    let has_key = |key: u64| ring.as_ref().map_or(key == 0, |ring| ring.wal_keys().any(|own| own == key));
    let mut notes = Vec::new();
    inventory.archives.retain(|folder, _| {
        let is_readable = has_key(wal_key_of(folder));
        notes.extend((!is_readable).then(|| {
            Note::new(
                format!("the given key does not open the WAL archive {folder}, so that archive is not used"),
                "recover with the cluster's newest recovery key",
            )
        }));
        is_readable
    });
    Ok(notes)
}

/// Opens a folder or a bucket. Unlike [`Store::open`], this does not create a missing folder. A bucket without `keys`
/// is opened with the machine's instance role.
fn open(location: &Location, s3: Option<&S3>, keys: Option<(String, String)>) -> Result<Store, StoreError> {
    if let Location::Folder(path) = location {
        let unreadable =
            |error: std::io::Error| StoreError::new(Reason::Folder, format!("{}: {error}", path.display()));
        std::fs::read_dir(path).map_err(unreadable)?;
    }
    let Some(s3) = s3 else {
        return Store::open(location, &S3Settings::default());
    };
    let settings = S3Settings {
        endpoint: s3.endpoint.clone(),
        region: s3.region.clone(),
        path_style: !s3.virtual_hosted,
        instance_role: keys.is_none(),
        checksum: !s3.skip_checksum,
        allow_plain_http: s3.allow_plain_http,
        sse_s3: s3.sse_s3,
        sse_kms_key_id: s3.sse_kms_key_id.clone(),
        ..S3Settings::default()
    };
    let invalid = |(_, why): (_, String)| StoreError::new(Reason::Settings, why.replace("backup.s3.", ""));
    settings.validate_for(location).map_err(invalid)?;
    let keys = keys.map(|(access, secret)| (access.into(), secret.into()));
    Store::open_with(location, &settings, &Inline { keys, ca_pem: s3.ca_pem.clone() })
}

impl Request {
    fn open(&self, location: &Location) -> Result<Store, StoreError> {
        open(location, self.s3.as_ref(), self.s3_keys.clone())
    }

    /// Gives the request's keys to the other stores in the same bucket, whose recorded keys may have been revoked.
    fn replace_keys(&self, root: &KeyRing, state: &mut State) -> Result<(), keys::Error> {
        let bucket = |url: &str| match Location::parse(url) {
            Ok(Location::Bucket { service, bucket, .. }) => Some((service, bucket)),
            _ => None,
        };
        for (name, mut store) in state.backup_stores.clone() {
            if let Some((recorded, given)) = store.s3.as_mut().zip(self.sealed_s3(root, &name, &store.url)?)
                && recorded.endpoint == given.endpoint
                && bucket(&store.url) == bucket(&self.url)
            {
                recorded.keys = given.keys;
                state.backup_stores.insert(name, store);
            }
        }
        Ok(())
    }

    /// The bucket's settings with its encrypted keys, as the State holds them. `None` if the store is a folder.
    fn sealed_s3(&self, root: &KeyRing, store: &Name, url: &str) -> Result<Option<S3>, keys::Error> {
        let Some(s3) = self.s3.clone().filter(|_| !self.url.starts_with("file://")) else {
            return Ok(None);
        };
        let seal = |(access, secret): &(String, String)| {
            root.seal(&keys_aad(store, url), Zeroizing::new(format!("{access}\n{secret}")).as_bytes())
        };
        Ok(Some(S3 { keys: self.s3_keys.as_ref().map(seal).transpose()?, ..s3 }))
    }
}
