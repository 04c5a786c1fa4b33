//! Opens, closes, freezes and swaps a tenant's database on an external server. The steps of operations call these
//! methods.

use std::time::Duration;

use reeve_database::adoption::set_admission;
use reeve_database::{Error, Statement, admission, provision};
use reeve_domain::TenantId;
use reeve_host::admission::list::List;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::marks::{self, Mark};
use super::{Admission, wanted};
use crate::external::sessions;

/// How long to wait for the registry's list to include a tenant. The registry node that serves the list may lag
/// behind the node that sent the order.
const LISTED_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

impl Admission {
    /// Puts the tenant in service. A blocked tenant stays closed.
    pub(crate) async fn open(&self, tenant: &TenantId) -> StepResult {
        self.wait_until_listed(tenant).await?;
        let _changing = self.changing.lock().await;
        self.read_adoptions().await?;
        let was_marked = self.mark(tenant, Some(Mark::Open)).await? == Some(Mark::Open);
        let is_open = wanted(&self.list(), tenant, Some(Mark::Open), self.is_unsealed(tenant));
        let is_open = is_open.ok_or_else(not_listed)?;
        // The database may have been lost in a failover. Succeed anyway, because a rollback may be reopening the
        // tenant. That rollback must finish before the tenant can be restored or deleted.
        if !provision::exists(&self.server, tenant).await? {
            return Ok(Outcome::Done(Proof::of("CONNECT: the tenant has no database here")));
        }
        let has_changed = set_admission(&self.server, tenant, is_open).await?;
        let proof = Proof::of(match is_open {
            true => "CONNECT: granted to the tenant's logins, in effect",
            false => "CONNECT: withheld while the tenant is blocked",
        });
        Ok(match was_marked && !has_changed {
            true => Outcome::AlreadyTrue(proof),
            false => Outcome::Done(proof),
        })
    }

    /// Takes the tenant out of service. Its sessions stay open.
    pub(crate) async fn close(&self, tenant: &TenantId) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        self.mark(tenant, None).await?;
        set_admission(&self.server, tenant, false).await.map(drop)
    }

    /// Takes the tenant out of service, but revokes nothing and ends no session. An adopted database that is given
    /// back must stay open to its old logins.
    pub(crate) async fn forget(&self, tenant: &TenantId) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        self.swapped_in.lock().remove(tenant);
        self.mark(tenant, None).await.map(drop)
    }

    /// Closes the tenant for a move. Ends all sessions of the tenant's logins, and prevents new sessions.
    pub(crate) async fn freeze(&self, tenant: &TenantId) -> StepResult {
        {
            let _changing = self.changing.lock().await;
            self.mark(tenant, Some(Mark::Frozen)).await?;
            set_admission(&self.server, tenant, false).await?;
            self.reopened.lock().remove(tenant);
        }
        let ended = sessions::end_of_tenant(&self.server, tenant).await?;
        Ok(Outcome::Done(Proof::of(format!(
            "PostgreSQL refuses the tenant's logins, also for reads; {ended} sessions terminated"
        ))))
    }

    /// Fails if the tenant is no longer frozen. This can happen if the provider fails over to a standby that had not
    /// received the freeze.
    pub(crate) async fn confirm_freeze(&self, tenant: &TenantId) -> StepResult {
        let _changing = self.changing.lock().await;
        let is_marked = marks::of(&self.server, tenant).await? == Some(Mark::Frozen);
        let was_opened = self.reopened.lock().contains(tenant);
        if !is_marked || was_opened || set_admission(&self.server, tenant, false).await? {
            let why = "the tenant's logins were able to connect while the database was being copied";
            return Err(Error::permanent("WRITTEN_DURING_MOVE", why));
        }
        Ok(Outcome::Done(Proof::of("the tenant is still closed")))
    }

    pub(crate) async fn unfreeze(&self, tenant: &TenantId) -> StepResult {
        match marks::of(&self.server, tenant).await? {
            Some(_) => self.open(tenant).await,
            None => Ok(Outcome::AlreadyTrue(Proof::of("the tenant is not in service here"))),
        }
    }

    /// Returns the statements that copy the `CONNECT` privileges from the tenant's current database to the database
    /// `incoming`. No database can be opened or closed while the returned guard is held.
    pub(crate) async fn hand_over(
        &self,
        tenant: &TenantId,
        incoming: &str,
    ) -> Result<(MutexGuard<'_, ()>, Vec<Statement>), Error> {
        let changing = self.changing.lock().await;
        self.swapped_in.lock().remove(tenant);
        let live = self.server.database(tenant);
        let statements = admission::copy_statements(&self.server, tenant, &live, incoming).await?;
        Ok((changing, statements))
    }

    /// Sets the mark, and returns the previous one.
    pub(super) async fn mark(&self, tenant: &TenantId, mark: Option<Mark>) -> Result<Option<Mark>, Error> {
        let before = marks::of(&self.server, tenant).await?;
        if before != mark {
            marks::set(&self.server, tenant, mark).await?;
        }
        match mark {
            Some(mark) => self.marks.lock().insert(tenant.clone(), mark),
            None => self.marks.lock().remove(tenant),
        };
        Ok(before)
    }

    async fn wait_until_listed(&self, tenant: &TenantId) -> Result<(), Error> {
        let is_listed = |list: &List| list.allowlists.contains_key(tenant);
        let until = Instant::now() + LISTED_WITHIN;
        loop {
            self.fetch_unless(is_listed).await?;
            if is_listed(&self.list()) {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(not_listed());
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

fn not_listed() -> Error {
    Error::retry("REGISTRY", "the registry does not list the tenant on this group")
}
