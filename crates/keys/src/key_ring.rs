//! Holds the keys that a process has decrypted, and looks them up by id.
//!
//! A `Ring` is an encrypted set of keys. To "open" a ring means to decrypt it. That normally needs the ring's
//! provider: a key file, Vault or AWS KMS. During a key change, the new ring is "pending" until it becomes the
//! "active" ring.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::{Mutex, RwLock};
use reeve_domain::Stamp;
use reeve_domain::backup::wal_archive::passphrase_purpose;
use reeve_domain::cluster::keys::{
    FormerFile, KeyInfo, Kind, Provider, ProviderKind, Recovery, Ring, wal_key_id,
};
use reeve_domain::digest::{self, Hash};
use reeve_domain::secret::Sealed;
use zeroize::Zeroizing;

use crate::root_key::fingerprint;
use crate::wrap::Body;
use crate::{Error, KeyFile, KeyProvider, RecoveryKey, RootKey, Secret, provider, random, recovery};

/// How long to wait before retrying a ring that could not be opened. The backups of many tenants may come with the
/// same ring. Without this delay, the failing attempt would be repeated for each tenant.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Decrypts secrets by key id, and encrypts them with the current root key.
pub struct KeyRing {
    inner: RwLock<Inner>,
    /// Recent failures to open a backup's ring. The lock is held while such a ring is being opened.
    failures: Mutex<HashMap<Hash, (Instant, String)>>,
}

struct Inner {
    file: KeyFile,
    /// `None` until the cluster's keys are first changed.
    active: Option<(Arc<Ring>, Body)>,
    /// The decrypted keys of rings that are not active, such as pending rings and rings that came with a backup.
    others: HashMap<Hash, Body>,
}

/// How the next ring differs from the active one.
#[derive(Clone, Debug, Default)]
pub struct Edit {
    pub add: Vec<Kind>,
    pub retire: Option<String>,
    pub provider: Option<Provider>,
    /// The public half of a new recovery key.
    pub recovery: Option<[u8; 32]>,
}

impl Inner {
    fn key(&self, id: &str) -> Option<&RootKey> {
        let bodies = self.active.iter().map(|(_, body)| body).chain(self.others.values());
        let mut keys = bodies.flat_map(|body| &body.keys).chain(&self.file.roots);
        keys.find(|key| key.id() == id)
    }

    fn current(&self) -> Option<&RootKey> {
        match &self.active {
            Some((ring, _)) => self.key(&ring.current(Kind::Root)?.id),
            None => self.file.roots.first(),
        }
    }

    fn first_id(&self) -> Option<&str> {
        match &self.active {
            Some((ring, _)) => Some(&ring.first),
            None => self.file.roots.first().map(RootKey::id),
        }
    }
}

impl From<RootKey> for KeyRing {
    fn from(key: RootKey) -> KeyRing {
        KeyRing::new(KeyFile { roots: vec![key], ..KeyFile::default() })
    }
}

impl KeyRing {
    fn new(file: KeyFile) -> KeyRing {
        let inner = Inner { file, active: None, others: HashMap::new() };
        KeyRing { inner: RwLock::new(inner), failures: Mutex::default() }
    }

    /// Loads the keys. `active` and `pending` are the rings in a node's folder. Offline commands pass `None` for both.
    ///
    /// This function may call the provider. If rings are given, it fails unless it can open at least one of them.
    pub fn load(file: KeyFile, active: Option<Ring>, pending: Option<Ring>) -> Result<KeyRing, Error> {
        let active = active.or_else(|| file.ring.clone());
        let keys = KeyRing::new(file);
        let opened = active.map_or(Ok(()), |ring| keys.activate(&Arc::new(ring)));
        // Try the pending ring too, because it may have become active while the node was down. In that case the
        // node's `active` ring is outdated, and its provider may no longer exist.
        let Some(pending) = pending else {
            return opened.map(|()| keys);
        };
        match (opened, keys.unlock(&pending, Some(&pending.provider))) {
            (_, Ok(body)) => drop(keys.inner.write().others.insert(digest::of(&pending), body)),
            (Ok(()), Err(_)) if !keys.kid().is_empty() => {}
            (Err(error @ Error::Provider { .. }), Err(_)) | (_, Err(error)) => return Err(error),
        }
        Ok(keys)
    }

    /// Loads the file that `--root-key` names.
    pub fn read(path: &Path) -> Result<KeyRing, Error> {
        KeyRing::load(KeyFile::read(path)?, None, None)
    }

    /// Checks that a node could open `ring` at startup without a recovery key. Calls the provider.
    pub fn check_provider(mut file: KeyFile, ring: &Ring) -> Result<(), Error> {
        let Err(error) = provider::unwrap_key(&ring.provider, &file.roots, &ring.wrapped_key) else {
            return Ok(());
        };
        // The key file may hold an exported ring in which an operator has corrected the provider's address.
        // Try that provider, unless it is the one that just failed.
        file.provider.take_if(|provider| *provider == ring.provider);
        file.recovery.clear();
        KeyRing::new(file).unlock(ring, None).map(drop).map_err(|_| error)
    }

    /// The active ring, encrypted.
    pub fn ring(&self) -> Option<Arc<Ring>> {
        self.inner.read().active.as_ref().map(|(ring, _)| ring.clone())
    }

    pub(crate) fn key(&self, id: &str) -> Result<RootKey, Error> {
        let key = self.inner.read().key(id).cloned();
        key.ok_or_else(|| Error::UnknownKey(id.to_owned()))
    }

    /// Whether the key with this id is loaded.
    pub fn has(&self, id: &str) -> bool {
        self.inner.read().key(id).is_some()
    }

    /// Decrypts a ring. First tries the keys in the key file. Then tries the key file's provider, the active ring's
    /// provider and `trusted`, in that order.
    ///
    /// `ring.provider` is not tried unless the caller passes it as `trusted`. A ring from a backup store is not
    /// authenticated yet, so its provider could have an attacker's address. Calling that address would send the
    /// provider's credentials to the attacker.
    fn unlock(&self, ring: &Ring, trusted: Option<&Provider>) -> Result<Body, Error> {
        let file = self.inner.read().file.clone();
        let active = self.ring();
        let open = |key: Secret| Body::open(ring, &key).ok_or(Error::DamagedRing);
        if let Some(wrap) = &ring.recovery
            && let Some(key) = file.recovery.iter().find(|key| key.id() == wrap.id)
        {
            let wrapped = STANDARD.decode(&wrap.wrapped_key).unwrap_or_default();
            return open(key.unwrap_key(&wrapped).ok_or(Error::DamagedRing)?);
        }
        if ring.provider.kind == ProviderKind::File
            && file.roots.iter().any(|key| key.id() == ring.provider.key)
        {
            return open(provider::unwrap_key(&ring.provider, &file.roots, &ring.wrapped_key)?);
        }
        let own = active.as_ref().map(|active| &active.provider);
        let mut candidates: Vec<&Provider> = file.provider.iter().chain(own).chain(trusted).collect();
        candidates.dedup();
        candidates.retain(|provider| match provider.kind {
            ProviderKind::File => provider.key == ring.provider.key && !provider.secret_file.is_empty(),
            kind => kind == ring.provider.kind,
        });
        let mut failure = locked(ring);
        for candidate in candidates {
            match provider::unwrap_key(candidate, &[], &ring.wrapped_key) {
                Ok(key) => return open(key),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn body_of(&self, ring: &Ring) -> Option<Body> {
        let inner = self.inner.read();
        match &inner.active {
            Some((active, body)) if **active == *ring => Some(body.clone()),
            _ => inner.others.get(&digest::of(ring)).cloned(),
        }
    }

    /// Opens a ring that came with a backup, and adds its keys. May call the provider.
    pub fn learn(&self, ring: &Ring) -> Result<(), Error> {
        let (mut failures, digest) = (self.failures.lock(), digest::of(ring));
        if self.body_of(ring).is_some() {
            return Ok(());
        }
        failures.retain(|_, (at, _)| at.elapsed() < RETRY_AFTER);
        if let Some((_, why)) = failures.get(&digest) {
            return Err(Error::Locked(why.clone()));
        }
        let body = self.unlock(ring, None).inspect_err(|error| {
            failures.insert(digest, (Instant::now(), error.to_string()));
        })?;
        self.inner.write().others.insert(digest, body);
        Ok(())
    }

    /// Opens a pending ring through the provider that the ring names. Success shows that this node could start with
    /// that ring.
    pub fn stage(&self, ring: &Ring) -> Result<(), Error> {
        let roots = self.inner.read().file.roots.clone();
        let key = provider::unwrap_key(&ring.provider, &roots, &ring.wrapped_key)?;
        let body = Body::open(ring, &key).ok_or(Error::DamagedRing)?;
        self.inner.write().others.insert(digest::of(ring), body);
        Ok(())
    }

    /// Makes `ring` the active ring, whose keys encrypt all new secrets. Calls the provider only if the ring has not
    /// been opened before.
    pub fn activate(&self, ring: &Arc<Ring>) -> Result<(), Error> {
        let body = match self.body_of(ring) {
            Some(body) => body,
            None => self.unlock(ring, Some(&ring.provider))?,
        };
        let mut inner = self.inner.write();
        if let Some((former, body)) = inner.active.replace((ring.clone(), body)) {
            inner.others.insert(digest::of(&*former), body);
        }
        Ok(())
    }

    /// Forgets all keys except the keys of the active ring, the pending ring and the key file.
    pub fn forget_others(&self, pending: Option<&Ring>) {
        let pending = pending.map(digest::of);
        self.inner.write().others.retain(|digest, _| Some(*digest) == pending);
    }

    /// Forgets the keys that were loaded from the key file. Call this once that file has been removed. The key with
    /// the id `provider_key` is kept, because the current provider uses it.
    pub fn forget_file(&self, provider_key: &str) {
        let mut inner = self.inner.write();
        inner.file.roots.retain(|key| key.id() == provider_key);
        inner.file.recovery.clear();
    }

    /// Builds the next ring. Calls the new ring's provider twice: to encrypt the ring's key, and to check that the
    /// result can be decrypted.
    pub fn next(&self, generation: u64, now: Stamp, edit: Edit) -> Result<Ring, Error> {
        let (active, roots) = {
            let inner = self.inner.read();
            (inner.active.clone(), inner.file.roots.clone())
        };
        let (mut ring, mut body) = match active {
            Some((ring, body)) => (Ring::clone(&ring), body),
            None => first_ring(roots.first().ok_or_else(no_current)?),
        };
        ring.generation = generation;
        if let Some(id) = &edit.retire {
            ring.keys.retain(|key| key.id != *id);
            body.keys.retain(|key| key.id() != id);
        }
        for kind in edit.add {
            let key = random()?;
            let id = match kind {
                Kind::Wal => wal_key_id("", (now.0 / 1_000).max(ring.wal_key() + 1)),
                kind => format!("{}/{}", kind.as_str(), fingerprint(&key)),
            };
            body.keys.push(RootKey::with_id(id.clone(), &key));
            ring.keys.push(KeyInfo { id, kind, generation, created: now });
        }
        if let Some(provider) = edit.provider {
            replace_provider(&mut ring, provider)?;
        }
        body.recovery = edit.recovery.or(body.recovery);
        let ring_key = random()?;
        ring.body = body.seal(&ring, &ring_key)?;
        ring.recovery = match &body.recovery {
            Some(public) => Some(Recovery {
                id: recovery::id_of(public),
                wrapped_key: STANDARD.encode(recovery::wrap(public, &ring_key)?),
            }),
            None => None,
        };
        ring.wrapped_key = provider::wrap_key(&ring.provider, &roots, &ring_key)?;
        match *provider::unwrap_key(&ring.provider, &roots, &ring.wrapped_key)? == *ring_key {
            true => Ok(ring),
            false => Err(Error::DamagedRing),
        }
    }

    /// The passphrase of the WAL archive in `folder`. `ring` is the key ring saved in the archive's store, if any.
    pub fn wal_passphrase(
        &self,
        wal_key: u64,
        folder: &str,
        ring: Option<&Ring>,
    ) -> Result<Zeroizing<String>, Error> {
        let first = match ring {
            Some(ring) => ring.first.clone(),
            None => self.inner.read().first_id().unwrap_or("root.key").to_owned(),
        };
        let key = self.key_from(&wal_key_id(&first, wal_key), ring)?;
        Ok(Zeroizing::new(hex::encode(&*key.derive(&passphrase_purpose(folder)))))
    }

    fn key_from(&self, id: &str, ring: Option<&Ring>) -> Result<RootKey, Error> {
        if let Some(ring) = ring.filter(|_| !self.has(id)) {
            self.learn(ring)?;
        }
        self.key(id)
    }

    /// The text of a recovery key file. The file also holds the first root key, which is needed for backups that were
    /// made before the cluster had a key ring.
    pub fn recovery_file(&self, new: &RecoveryKey) -> Zeroizing<String> {
        let inner = self.inner.read();
        let first = inner.first_id().and_then(|id| inner.key(id));
        inner.file.with_recovery_key(new, first)
    }

    /// Returns a proof that the caller can open the active ring. The proof is valid only for the key change described
    /// by `subject`.
    pub fn proof(&self, subject: &str) -> Vec<u8> {
        self.derive(&format!("key_change/{subject}")).to_vec()
    }

    /// Encrypts a secret again with the current root key.
    pub fn reseal(&self, sealed: &Sealed) -> Result<Sealed, Error> {
        let aad = sealed.parts().aad;
        self.seal(aad, &self.open(sealed, aad)?)
    }
}

impl KeyProvider for KeyRing {
    fn kid(&self) -> String {
        self.inner.read().current().map(RootKey::kid).unwrap_or_default()
    }

    fn seal(&self, aad: &str, plain: &[u8]) -> Result<Sealed, Error> {
        self.inner.read().current().ok_or_else(no_current)?.seal(aad, plain)
    }

    fn open(&self, sealed: &Sealed, aad: &str) -> Result<Zeroizing<Vec<u8>>, Error> {
        let inner = self.inner.read();
        // A secret without a key id was encrypted with the cluster's first root key.
        let id = match sealed.parts().kid {
            "" => inner.first_id().unwrap_or("root.key"),
            id => id,
        };
        let key = inner.key(id).ok_or_else(|| Error::UnknownKey(id.to_owned()))?;
        key.open(sealed, aad)
    }

    /// The result is empty if there is no current root key.
    fn derive(&self, purpose: &str) -> Zeroizing<Vec<u8>> {
        let inner = self.inner.read();
        inner.current().map(|key| key.derive(purpose)).unwrap_or_default()
    }

    fn seal_for_export(&self, aad: &str, plain: &[u8]) -> Result<(Sealed, Option<Arc<Ring>>), Error> {
        let inner = self.inner.read();
        let sealed = inner.current().ok_or_else(no_current)?.seal(aad, plain)?;
        Ok((sealed, inner.active.as_ref().map(|(ring, _)| ring.clone())))
    }

    fn open_export(
        &self,
        sealed: &Sealed,
        ring: Option<&Ring>,
        aad: &str,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        match ring {
            Some(_) => self.key_from(sealed.parts().kid, ring)?.open(sealed, aad),
            None => self.open(sealed, aad),
        }
    }
}

fn first_ring(key: &RootKey) -> (Ring, Body) {
    let ring = Ring {
        first: key.kid(),
        generation: 0,
        provider: Provider::first_file(key.id()),
        former_files: Vec::new(),
        keys: vec![KeyInfo::first(key.id())],
        wrapped_key: String::new(),
        recovery: None,
        body: String::new(),
    };
    let body = Body { keys: vec![key.clone()], recovery: None };
    (ring, body)
}

fn replace_provider(ring: &mut Ring, mut provider: Provider) -> Result<(), Error> {
    match provider.kind {
        ProviderKind::File => provider.key = provider::read_file(&provider)?.kid(),
        // Store the key's ARN, because an alias could later be pointed at a key that does not open the ring.
        ProviderKind::AwsKms => provider.key = provider::kms_arn(&provider)?,
        ProviderKind::Vault => {}
    }
    let former = std::mem::replace(&mut ring.provider, provider);
    if former.kind == ProviderKind::File {
        ring.former_files.push(FormerFile { id: former.key, path: former.secret_file });
    }
    ring.former_files.retain(|file| file.id != ring.provider.key);
    Ok(())
}

fn no_current() -> Error {
    Error::Locked("the key ring is not open yet; try again".to_owned())
}

fn locked(ring: &Ring) -> Error {
    let own = match ring.provider.kind {
        ProviderKind::File => "that file",
        _ => "the file that `reeve key export` wrote",
    };
    let recovery = ring.recovery.as_ref();
    let recovery = recovery.map_or_else(String::new, |wrap| format!(", or the recovery key {}", wrap.id));
    Error::Locked(format!(
        "the given key does not open the key ring, which is protected by {}; give {own}{recovery}",
        ring.provider
    ))
}
