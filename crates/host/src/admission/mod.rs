//! Fetches the registry's list of the tenants that may connect, and makes PostgreSQL enforce that list.
//!
//! ```text
//! SyncReplication's admission_version ─► differs? ─► GetAdmission ─► saved ─► pg_hba.conf ─► sessions ended
//!                                                                                └─► confirmed in the next report
//! ```

pub mod list;
mod sessions;

pub use self::sessions::SessionSweeper;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_database::Error;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::handle::Host;
use crate::mode::Mode;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const SWEEP_EVERY: Duration = Duration::from_millis(500);
/// How often a standby reads the names of the adopted databases, which reach it through the WAL.
const REFRESH_EVERY: Duration = Duration::from_secs(2);

/// A handle to the tasks that fetch and enforce the admission list. Cheap to clone.
#[derive(Clone)]
pub struct Admission {
    offered: Arc<watch::Sender<Offer>>,
    applied: watch::Receiver<Option<Applied>>,
    confirmed: Arc<AtomicU64>,
}

/// The admission version that the registry announced in one response.
#[derive(Clone, Copy, Default)]
pub(crate) struct Offer {
    pub version: u64,
    /// The agent confirms that it enforces `version` by reporting this revision back to the registry. It is 0 if the
    /// registry is not waiting for a confirmation.
    pub awaited_revision: u64,
    /// Whether the registry wants this instance to follow another member.
    pub is_standby: bool,
    /// Whether clients will expect a taken-over server's own certificate.
    pub keeps_certificate: bool,
}

#[derive(Clone, Copy)]
struct Applied {
    version: u64,
    /// The version that the registry had announced when the fetch began. The fetched list is at least as new.
    requested: u64,
}

impl Applied {
    fn covers(self, version: u64) -> bool {
        self.version == version || self.requested == version
    }
}

impl Admission {
    /// Starts the tasks. They fetch nothing until `offer` is first called, which happens after a
    /// successful `SyncReplication` call.
    pub fn start(api: Api, host: Host) -> Admission {
        let (offered, offers) = watch::channel(Offer::default());
        let confirmed = Arc::new(AtomicU64::new(0));
        let (publish, applied) = watch::channel(None);
        let tasks = host.tasks();
        tasks.spawn("admission", follow(api, host.clone(), offers, publish, confirmed.clone()));
        tasks.spawn("admission sweep", sweep(host.clone(), applied.clone()));
        Admission { offered: Arc::new(offered), applied, confirmed }
    }

    /// Passes the admission version from a registry response to the tasks. Call this for every response, because a
    /// failed fetch is retried only after the next call.
    pub(crate) fn offer(&self, offer: Offer) {
        self.offered.send_replace(offer);
    }

    /// The last confirmed `awaited_revision`. A revision is confirmed once this instance enforces the revision's
    /// admission list.
    pub fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::SeqCst)
    }

    /// Whether the applied list has this version, or was fetched after this version was offered.
    pub fn is_current(&self, version: u64) -> bool {
        self.applied.borrow().is_some_and(|applied| applied.covers(version))
    }

    /// Waits until [`Admission::is_current`] is true. That can happen only while the registry is reachable.
    pub async fn wait_for(&self, version: u64) {
        let mut applied = self.applied.clone();
        while !self.is_current(version) {
            self.offer(Offer { version, ..Offer::default() });
            if let Ok(Err(_)) = tokio::time::timeout(RETRY_PAUSE, applied.changed()).await {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn follow(
    api: Api,
    host: Host,
    mut offers: watch::Receiver<Offer>,
    publish: watch::Sender<Option<Applied>>,
    confirmed: Arc<AtomicU64>,
) {
    let mut is_failing = false;
    while offers.changed().await.is_ok() {
        let offer = *offers.borrow_and_update();
        let requested = offer.version;
        if publish.borrow().is_some_and(|applied| applied.version == requested) {
            // Confirm in this task, so that no other version can be applied between the check and the confirmation.
            let is_new = offer.awaited_revision != confirmed.load(Ordering::SeqCst);
            if is_new && (offer.awaited_revision == 0 || is_enforced(&host, offer).await) {
                confirmed.store(offer.awaited_revision, Ordering::SeqCst);
            }
            continue;
        }
        match fetch_and_apply(&api, &host).await {
            Ok(version) => {
                is_failing = false;
                publish.send_replace(Some(Applied { version, requested }));
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    warn!(%error, "pg_hba.conf may be out of date; the agent keeps trying");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Whether this instance has loaded the HBA rules that the agent wrote. A successful new connection proves that the
/// rules are loaded, because the postmaster handles a pending reload before it accepts a connection. A primary must also
/// be open and serve the certificate that clients expect, because its confirmation sends clients to it.
async fn is_enforced(host: &Host, offer: Offer) -> bool {
    let is_in_role = offer.is_standby || host.mode() == Mode::Primary;
    if !is_in_role || host.hba().retry_writes().is_err() {
        return false;
    }
    if host.installation().kept_certificate().is_some() {
        // A change of the certificate holds this lock until it has asked PostgreSQL to reload.
        let _files = host.config_files().lock().await;
        if host.members().kept_certificate().is_some() != offer.keeps_certificate {
            return false;
        }
    }
    let session = tokio::time::timeout(LOGIN_TIMEOUT, host.server().control("postgres")).await;
    matches!(session, Ok(Ok(_)))
}

async fn fetch_and_apply(api: &Api, host: &Host) -> Result<u64, Error> {
    let mut list = list::fetch(api).await?;
    // While a step is changing a tenant's allowlist, keep the tenant's current rules. Applying the new rules now
    // could end sessions. If the step then refused the change, those sessions could not be brought back.
    for id in list.changing {
        if let Some(kept) = host.hba().allowlist_of(&id) {
            list.allowlists.insert(id, kept);
        }
    }
    host.hba().admit(list.allowlists, list.blocked)?;
    Ok(list.version)
}

/// Ends sessions that are no longer admitted, after every change of the list and also periodically.
///
/// The periodic sweep is needed for two reasons. A client may finish logging in long after PostgreSQL checked the old
/// HBA rules. Also, a changed password reaches a standby through the WAL, independently of the list.
async fn sweep(host: Host, mut applied: watch::Receiver<Option<Applied>>) {
    let (mut sweeper, mut refreshed) = (SessionSweeper::default(), None::<Instant>);
    loop {
        if let Ok(Err(_)) = tokio::time::timeout(SWEEP_EVERY, applied.changed()).await {
            return;
        }
        if let Err(error) = host.hba().retry_writes() {
            warn!(%error, "pg_hba.conf could not be written; the agent keeps trying");
        }
        let is_due = refreshed.is_none_or(|at| at.elapsed() >= REFRESH_EVERY);
        if is_due && host.mode() == Mode::Standby && host.postmaster().is_ready() {
            refreshed = Some(Instant::now());
            if let Err(error) = host.refresh_adopted().await {
                debug!(%error, "the names of the adopted databases could not be read");
            }
        }
        if let Err(error) = sweeper.sweep(&host).await {
            debug!(%error, "tenants' sessions could not be checked");
        }
    }
}
