//! Saves addresses and passwords, so that a service can resolve tenants and open pools while the registry is
//! unreachable, even after a restart.
//!
//! ```text
//! watch ─► cache ─► sync, which fetches the passwords ─► memory and file ─► Fleet, while no node answers
//! ```

mod file;
pub(crate) mod sync;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use parking_lot::RwLock;
use reeve_proto::v1::GetCredentialResponse;
use reeve_types::TenantId;
use tokio_util::sync::CancellationToken;

use self::file::CacheFile;
use crate::{Error, Resolution, Selector};

/// The saved tenants.
pub(crate) struct OfflineCache {
    file: CacheFile,
    saved: RwLock<Saved>,
    /// True if no registry node answered the sync task's latest periodic request.
    is_cut_off: AtomicBool,
    /// Cancelling this token stops the sync task. After that, password rotations no longer wait for this process to
    /// update the file.
    closing: CancellationToken,
}

#[derive(Default)]
struct Saved {
    tenants: HashMap<TenantId, SavedTenant>,
    by_claim: HashMap<String, TenantId>,
}

#[derive(Clone, PartialEq)]
struct SavedTenant {
    resolution: Arc<Resolution>,
    credential: GetCredentialResponse,
    /// When this entry expires. This is a wall-clock time, because an `Instant` would be meaningless after a restart.
    expires: SystemTime,
}

impl OfflineCache {
    /// Loads the tenants that an earlier process of this service saved for this network.
    pub(crate) fn open(path: PathBuf, principal: &str, network: &str) -> Result<OfflineCache, Error> {
        let file = CacheFile { path, owner: format!("{principal} {network}") };
        let tenants = file.read()?;
        let cache = OfflineCache {
            file,
            saved: RwLock::default(),
            is_cut_off: AtomicBool::new(false),
            closing: CancellationToken::new(),
        };
        cache.replace(tenants);
        Ok(cache)
    }

    /// Whether the registry is unreachable. If so, callers use the saved data without waiting for a node first.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    pub(crate) fn resolve(&self, selector: &Selector) -> Option<Arc<Resolution>> {
        let saved = self.saved.read();
        let tenant = saved.valid(saved.by_claim.get(selector.key())?)?;
        Some(tenant.resolution.clone())
    }

    /// Returns the tenant's saved password, if it has the credential version that `resolution` specifies.
    pub(crate) fn credential(&self, resolution: &Resolution) -> Option<GetCredentialResponse> {
        let saved = self.saved.read();
        let credential = &saved.valid(&resolution.tenant)?.credential;
        (credential.version == resolution.credential_version).then(|| credential.clone())
    }

    /// Stops the sync task. The file is not deleted.
    pub(crate) fn close(&self) {
        self.closing.cancel();
    }

    fn replace(&self, tenants: HashMap<TenantId, SavedTenant>) {
        let mut by_claim = HashMap::new();
        for (id, saved) in &tenants {
            let names = saved.resolution.strings.names();
            by_claim.extend(names.map(|(_, name)| (name.to_owned(), id.clone())));
        }
        *self.saved.write() = Saved { tenants, by_claim };
    }
}

impl Saved {
    fn valid(&self, tenant: &TenantId) -> Option<&SavedTenant> {
        self.tenants.get(tenant).filter(|saved| SystemTime::now() < saved.expires)
    }
}
