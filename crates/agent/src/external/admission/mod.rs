//! Opens and closes tenants' databases by granting and revoking `CONNECT`. The decision depends on the registry's list
//! of tenants, and on the mark ("open" or "frozen") that steps have stored for each tenant.
//!
//! | The tenant is | Its database is |
//! |---|---|
//! | unlisted, and adopted but not sealed | left as it is, because its old logins may be in use |
//! | blocked, in a fenced group, or marked as frozen | closed, and its sessions are ended |
//! | otherwise listed, and marked as open | opened |
//! | unlisted, and its signed record says that it has moved or was deleted | closed, and no longer marked |
//! | anything else | left as it is |
//!
//! The agent's copy of the list may predate the latest step. Enforcing such a list cannot undo that step, because the
//! decision also depends on the mark that the step wrote, and only steps set marks.

mod lost_work;
mod marks;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use reeve_client::grpc::Api;
use reeve_database::server::adopted::{self, Adoption};
use reeve_database::{Error, Server, admission, adoption};
use reeve_domain::TenantId;
use reeve_host::Mode;
use reeve_host::admission::list::{self, List};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use self::marks::Mark;
use super::{External, sessions};
use crate::records::RecordWriter;

const SWEEP_EVERY: Duration = Duration::from_millis(500);
/// How often the list is enforced even if unchanged, since the provider's administrators can also grant and revoke.
const ENFORCE_EVERY: Duration = Duration::from_secs(5);

/// Controls which tenants may connect to their databases.
pub(crate) struct Admission {
    server: Server,
    api: Api,
    /// The registry's list of tenants. It is empty and has version 0 until the first fetch.
    list: watch::Sender<Arc<List>>,
    /// Held during a fetch, so that an older answer never replaces a newer one.
    fetching: tokio::sync::Mutex<()>,
    /// Held while a mark or `CONNECT` is read and changed.
    changing: tokio::sync::Mutex<()>,
    marks: Mutex<BTreeMap<TenantId, Mark>>,
    /// The adopted tenants. This is a copy of the records on the server, from the last round or step.
    adoptions: Mutex<BTreeMap<TenantId, Adoption>>,
    /// The tenants that were blocked in the last round. A resumed tenant counts as blocked until its database is
    /// opened.
    kept_closed: Mutex<BTreeSet<TenantId>>,
    /// The tenants whose `CONNECT` could not be changed in the last round.
    failing: Mutex<BTreeSet<TenantId>>,
    /// The tenants that are frozen for a move, but whose database was found open in a round. Such a move must fail,
    /// because clients could have written to the database while it was being copied.
    reopened: Mutex<BTreeSet<TenantId>>,
    confirmed: AtomicU64,
    /// The OID of each database that this agent has swapped in for a restore. Cleared when another agent may act.
    swapped_in: Mutex<BTreeMap<TenantId, i64>>,
    /// The tenants whose last restore was lost in a failover. This is a copy of the record on the server.
    lost_restores: Mutex<BTreeSet<TenantId>>,
    records: OnceLock<RecordWriter>,
}

impl Admission {
    pub(super) fn new(server: Server, api: Api) -> Admission {
        Admission {
            server,
            api,
            list: watch::Sender::default(),
            fetching: Default::default(),
            changing: Default::default(),
            marks: Mutex::default(),
            adoptions: Mutex::default(),
            kept_closed: Mutex::default(),
            failing: Mutex::default(),
            reopened: Mutex::default(),
            confirmed: AtomicU64::new(0),
            swapped_in: Mutex::default(),
            lost_restores: Mutex::default(),
            records: OnceLock::new(),
        }
    }

    pub(crate) fn has_rules(&self, tenant: &TenantId) -> bool {
        self.marks.lock().contains_key(tenant)
    }

    pub(crate) fn is_frozen(&self, tenant: &TenantId) -> bool {
        self.marks.lock().get(tenant) == Some(&Mark::Frozen)
    }

    pub(crate) fn is_blocked(&self, tenant: &TenantId) -> bool {
        self.list().blocked.contains(tenant)
            || self.is_frozen(tenant)
            || self.kept_closed.lock().contains(tenant)
    }

    /// Whether the registry has tenants on this group.
    pub(super) fn has_tenants(&self) -> bool {
        !self.list().allowlists.is_empty()
    }

    /// The registry can ask the agent to confirm that a change to the list is in effect on the server. The registry
    /// identifies the change by its revision (`awaited_revision`). Returns the latest revision that the agent can
    /// confirm.
    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::SeqCst)
    }

    /// The tenants whose database the last round failed to close.
    pub(super) fn not_blocked(&self) -> Vec<String> {
        let failing = self.failing.lock().clone();
        failing.intersection(&self.kept_closed.lock()).map(ToString::to_string).collect()
    }

    /// Returns the tenants whose sessions must be ended, and whether the group is fenced. In a fenced group, all
    /// tenants are blocked.
    pub(super) fn blocked(&self) -> (Vec<String>, bool) {
        let (list, marks) = (self.list(), self.marks.lock());
        let frozen = marks.iter().filter(|(_, mark)| **mark == Mark::Frozen);
        let tenants = frozen.map(|(id, _)| id).chain(&list.blocked.tenants);
        (tenants.map(ToString::to_string).collect(), list.blocked.all)
    }

    pub(super) fn has_adopted(&self) -> bool {
        !self.adoptions.lock().is_empty()
    }

    pub(crate) fn has_unsealed(&self) -> bool {
        self.adoptions.lock().values().any(|adoption| *adoption == Adoption::Unsealed)
    }

    fn is_unsealed(&self, tenant: &TenantId) -> bool {
        self.adoptions.lock().get(tenant) == Some(&Adoption::Unsealed)
    }

    /// Ends the old logins' sessions in the databases of blocked tenants, on `server`. Their sessions in other
    /// databases stay.
    pub(super) async fn end_old_sessions(&self, server: &Server) -> Result<(), Error> {
        let list = self.list();
        let is_closed = |tenant: &&TenantId| list.blocked.contains(tenant) && self.server.is_adopted(tenant);
        let tenants: Vec<String> =
            list.allowlists.keys().filter(is_closed).map(ToString::to_string).collect();
        if tenants.is_empty() {
            return Ok(());
        }
        let count = adoption::end_old_sessions(server, &tenants, false).await?;
        if count > 0 {
            info!(count, "ended the sessions of blocked tenants' old logins");
        }
        Ok(())
    }

    async fn read_adoptions(&self) -> Result<(), Error> {
        self.server.load_adopted().await?;
        let adoptions = adopted::adoptions(&self.server).await?;
        *self.adoptions.lock() = adoptions;
        Ok(())
    }

    fn list(&self) -> Arc<List> {
        self.list.borrow().clone()
    }

    /// Fetches the list from the registry, unless `is_enough` returns true for the cached list.
    pub(super) async fn fetch_unless(&self, is_enough: impl Fn(&List) -> bool) -> Result<(), Error> {
        let _fetching = self.fetching.lock().await;
        if !is_enough(&self.list()) {
            self.list.send_replace(Arc::new(list::fetch(&self.api).await?));
        }
        Ok(())
    }

    /// Runs one round, which opens or closes each tenant's database as needed. Returns the version of the list that
    /// the server then enforces.
    pub(super) async fn enforce(&self) -> Result<u64, Error> {
        let _changing = self.changing.lock().await;
        self.read_adoptions().await?;
        let (list, mut marks) = (self.list(), marks::all(&self.server).await?);
        self.close_departed(&list, &mut marks).await?;
        self.note_lost_restores(&marks).await?;
        self.marks.lock().clone_from(&marks);
        let (mut closed, mut failing) = (BTreeSet::new(), BTreeSet::new());
        for (tenant, is_open) in admission::all(&self.server).await? {
            let mark = marks.get(&tenant).copied();
            let Some(wanted) = wanted(&list, &tenant, mark, self.is_unsealed(&tenant)) else {
                continue;
            };
            if !wanted {
                self.kept_closed.lock().insert(tenant.clone());
                closed.insert(tenant.clone());
            }
            if wanted == is_open {
                continue;
            }
            if self.is_frozen(&tenant) {
                self.reopened.lock().insert(tenant.clone());
            }
            match adoption::set_admission(&self.server, &tenant, wanted).await {
                Ok(_) => info!(%tenant, is_open = wanted, "opened or closed a tenant's database"),
                // Continue, so that one damaged tenant does not keep the others closed. The health check reports the
                // damaged tenant.
                Err(error) if error.is_permanent() => {
                    if !self.failing.lock().contains(&tenant) {
                        warn!(%tenant, %error, "cannot open or close a tenant's database; the agent keeps trying");
                    }
                    failing.insert(tenant);
                }
                Err(error) => return Err(error),
            }
        }
        *self.kept_closed.lock() = closed;
        *self.failing.lock() = failing;
        Ok(list.version)
    }
}

/// Whether the tenant's database must be open. `None`: it is left as it is.
fn wanted(list: &List, tenant: &TenantId, mark: Option<Mark>, is_unsealed: bool) -> Option<bool> {
    if is_unsealed && !list.allowlists.contains_key(tenant) {
        return None;
    }
    if list.blocked.contains(tenant) || mark == Some(Mark::Frozen) {
        return Some(false);
    }
    (mark.is_some() && list.allowlists.contains_key(tenant)).then_some(true)
}

/// Fetches the list whenever the registry announces another version.
pub(super) async fn follow(external: External) {
    let mut answers = external.0.answer.subscribe();
    loop {
        let version = answers.borrow_and_update().admission_version;
        let fetched = external.admission().fetch_unless(|list| list.version == version);
        if let Err(error) = fetched.await {
            debug!(%error, "the list of admitted tenants may be out of date");
        }
        // This cannot fail, because `external` keeps the channel's sender alive.
        let _ = answers.changed().await;
    }
}

/// Enforces the list while this agent is the acting agent, which is the only agent that may change the server.
pub(super) async fn enforce(external: External) {
    let mut mode = external.watch_mode();
    loop {
        let is_acting = *mode.borrow_and_update() == Mode::Primary;
        tokio::select! {
            _ = mode.changed() => {}
            () = run_rounds(&external), if is_acting => {}
        }
    }
}

async fn run_rounds(external: &External) {
    let admission = external.admission();
    let (mut lists, mut answers) = (admission.list.subscribe(), external.0.answer.subscribe());
    // The list's version in the last successful round, and when that round ended.
    let mut enforced: Option<(u64, Instant)> = None;
    loop {
        let version = lists.borrow_and_update().version;
        if enforced.is_none_or(|(known, at)| known != version || at.elapsed() >= ENFORCE_EVERY) {
            let round = admission.enforce().await;
            let round = round.inspect_err(|error| debug!(%error, "admission is not enforced yet"));
            enforced = round.ok().map(|version| (version, Instant::now()));
        }
        let answer = answers.borrow_and_update().clone();
        if enforced.is_some_and(|(version, _)| version == answer.admission_version) {
            admission.confirmed.store(answer.awaited_revision, Ordering::SeqCst);
        }
        // End the sessions of blocked tenants in every iteration. A client may pass the `CONNECT` check just before
        // its tenant is blocked, and finish logging in much later.
        let (tenants, is_fenced) = admission.blocked();
        if (is_fenced || !tenants.is_empty())
            && let Err(error) = sessions::end_blocked(external.server(), &tenants, is_fenced, false).await
        {
            debug!(%error, "tenants' sessions could not be checked");
        }
        if let Err(error) = admission.end_old_sessions(external.server()).await {
            debug!(%error, "the sessions of old logins could not be checked");
        }
        tokio::select! {
            _ = lists.changed() => {}
            _ = answers.changed() => {}
            () = tokio::time::sleep(SWEEP_EVERY) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listed_tenant_that_a_step_has_opened_is_admitted() {
        let tenant = TenantId::from_random(1);
        let (open, frozen) = (Some(Mark::Open), Some(Mark::Frozen));
        for (is_listed, is_blocked, is_fenced, mark, expected) in [
            (true, false, false, open, Some(true)),
            (true, false, false, None, None),
            (true, false, false, frozen, Some(false)),
            (true, true, false, open, Some(false)),
            (true, true, false, None, Some(false)),
            (false, false, false, open, None),
            (false, false, false, frozen, Some(false)),
            (false, false, true, open, Some(false)),
        ] {
            let mut list = List::default();
            list.allowlists.extend(is_listed.then(|| (tenant.clone(), Vec::new())));
            list.blocked.tenants.extend(is_blocked.then(|| tenant.clone()));
            list.blocked.all = is_fenced;
            assert_eq!(wanted(&list, &tenant, mark, false), expected, "{list:?} {mark:?}");
            let if_unsealed = expected.filter(|_| is_listed);
            assert_eq!(wanted(&list, &tenant, mark, true), if_unsealed, "unsealed: {list:?} {mark:?}");
        }
    }
}
