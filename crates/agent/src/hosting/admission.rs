//! Controls logins: with `pg_hba.conf` on a server that the agent runs, and with `CONNECT` on an external server.
//!
//! A taken-over server needs both, because its old HBA rules admit logins that are not Reeve's. There a tenant has
//! `CONNECT` while it is in service, and a suspension changes only the HBA rules.

use reeve_database::adoption::set_admission;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_database::online::closing;
use reeve_database::tenant::TenantSpec;
use reeve_database::{Error, provision};
use reeve_domain::TenantId;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_host::sessions;
use sqlx::PgConnection;
use tokio::sync::{Mutex, oneshot};

use super::{BLOCKED, Hosting};

/// The SQLSTATE `insufficient_privilege`. PostgreSQL checks `CONNECT` after the password, so a login that fails with
/// this code had the right password.
const NO_CONNECT: &str = "42501";

/// A condition on `pg_stat_activity` that selects the sessions that the agent's account may terminate. PostgreSQL
/// raises an error if the account tries to terminate any other session.
pub(crate) const MAY_END: &str =
    "(current_setting('is_superuser')::bool OR usesysid IN (SELECT oid FROM pg_roles WHERE NOT rolsuper))";

impl Hosting {
    /// Whether this server has admission rules for the tenant: a step has added them, and no step has removed them
    /// since. A tenant that has rules may still be blocked.
    pub fn has_rules(&self, tenant: &TenantId) -> bool {
        match self {
            Hosting::Own(host) => host.hba().allowlist_of(tenant).is_some(),
            Hosting::External(external) => external.admission().has_rules(tenant),
        }
    }

    /// Puts the tenant in service. A blocked tenant is still refused.
    pub(crate) async fn open_tenant(&self, tenant: &TenantSpec) -> StepResult {
        let host = match self {
            Hosting::Own(host) => host,
            Hosting::External(external) => return external.admission().open(&tenant.id).await,
        };
        let had_rules = host.hba().allowlist_of(&tenant.id).as_ref() == Some(&tenant.allowlist);
        // The rules may be on disk but not loaded, so they are always written, reloaded and probed.
        self.write_rules(tenant).await?;
        let has_granted = self.grant_connect(&tenant.id).await?;
        let proof = Proof::of("HBA rules: written, checked, reloaded, in effect");
        Ok(if had_rules && !has_granted { Outcome::AlreadyTrue(proof) } else { Outcome::Done(proof) })
    }

    /// Writes the tenant's HBA rules, if the agent runs the server. Its migration role can then log in.
    pub(crate) async fn write_rules(&self, tenant: &TenantSpec) -> Result<(), Error> {
        let Some(host) = self.own() else {
            return Ok(());
        };
        self.refresh_adopted().await?;
        host.hba().set_allowlist(&tenant.id, Some(tenant.allowlist.clone())).await
    }

    /// On a taken-over server, grants `CONNECT` to a tenant that has rules and is not closed for a move. Returns whether
    /// that changed anything. A missing database is no error, because a rollback must be able to finish.
    pub(crate) async fn grant_connect(&self, tenant: &TenantId) -> Result<bool, Error> {
        let server = self.server();
        let is_due = server.is_taken_over()
            && self.has_rules(tenant)
            && provision::exists(server, tenant).await?
            && !closing::is_marked(server, tenant).await?;
        Ok(is_due && set_admission(server, tenant, true).await?)
    }

    /// Takes the tenant out of service. Its sessions stay open.
    pub(crate) async fn close_tenant(&self, tenant: &TenantId) -> Result<(), Error> {
        let host = match self {
            Hosting::Own(host) => host,
            Hosting::External(external) => return external.admission().close(tenant).await,
        };
        // Revoke first, because a suspended tenant's rules are what refuses its old logins.
        let revoked = match host.server().is_shared() {
            true => set_admission(host.server(), tenant, false).await.map(drop),
            false => Ok(()),
        };
        host.hba().set_allowlist(tenant, None).await.and(revoked)
    }

    /// Takes the tenant out of service, but revokes nothing and ends no session. An adopted database that is given
    /// back must stay open to its old logins.
    pub(crate) async fn forget_tenant(&self, tenant: &TenantId) -> Result<(), Error> {
        match self {
            Hosting::Own(host) => host.hba().set_allowlist(tenant, None).await,
            Hosting::External(external) => external.admission().forget(tenant).await,
        }
    }

    /// Makes a taken-over server's HBA rules follow the adoptions that the server records. Call it after one has begun
    /// or ended.
    pub(crate) async fn refresh_adopted(&self) -> Result<(), Error> {
        match self.own().filter(|host| host.server().is_shared()) {
            Some(host) => host.refresh_adopted().await,
            None => Ok(()),
        }
    }

    /// Whether the tenant is suspended, fenced, or closed for a move.
    pub fn is_blocked(&self, tenant: &TenantId) -> bool {
        match self {
            Hosting::Own(host) => host.hba().blocked().contains(tenant),
            Hosting::External(external) => external.admission().is_blocked(tenant),
        }
    }

    /// Connects with one of the tenant's logins, in the same way as the tenant's services.
    pub async fn as_tenant(
        &self,
        tenant: &TenantId,
        login: RoleSuffix,
        password: &str,
    ) -> Result<PgConnection, Error> {
        match self {
            Hosting::Own(host) => match host.as_tenant(tenant, login, password).await {
                Err(error)
                    if error.code() == NO_CONNECT && closing::is_marked(host.server(), tenant).await? =>
                {
                    let why = "the password is right, but PostgreSQL refuses the tenant because it is moving";
                    Err(Error::retry(BLOCKED, why))
                }
                opened => opened,
            },
            Hosting::External(external) => external.as_tenant(tenant, login, password).await,
        }
    }

    /// Closes the tenant for a move: refuses its logins, and ends their sessions. The dump role can still connect.
    pub(crate) async fn close_for_move(&self, tenant: &TenantId) -> Result<(), Error> {
        let (hosting, id) = (self.clone(), tenant.clone());
        self.in_order(async move {
            match &hosting {
                Hosting::Own(host) => closing::close(host.server(), &id).await,
                Hosting::External(external) => external.admission().freeze(&id).await.map(drop),
            }
        })
        .await?;
        closing::end_sessions(self.server(), tenant).await?;
        match self {
            Hosting::Own(host) => closing::refuse_emergency_session(host.server(), tenant).await,
            Hosting::External(_) => Ok(()),
        }
    }

    /// Undoes [`Hosting::close_for_move`], if the tenant is closed.
    pub(crate) async fn reopen_after_move(&self, tenant: &TenantId) -> Result<(), Error> {
        let (hosting, id) = (self.clone(), tenant.clone());
        self.in_order(async move {
            match &hosting {
                Hosting::Own(host) => closing::reopen(host.server(), &id).await,
                Hosting::External(external) => external.admission().unfreeze(&id).await.map(drop),
            }
        })
        .await
    }

    /// Runs changes one at a time. Each change runs to completion, even if the step that began it is cancelled.
    /// Otherwise a statement from a cancelled step could still be running, and could close the tenant after the step's
    /// undo has reopened the tenant.
    async fn in_order(
        &self,
        change: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<(), Error> {
        static CHANGING: Mutex<()> = Mutex::const_new(());
        let (changing, (send, result)) = (CHANGING.lock().await, oneshot::channel());
        self.tasks().spawn_job(async move {
            // Sending fails if the caller was cancelled.
            let _ = send.send(change.await);
            drop(changing);
        });
        let stopping = |_| Err(Error::retry("STOPPING", "the agent is stopping"));
        result.await.unwrap_or_else(stopping)
    }

    /// Ends all sessions of these logins, and waits until the sessions are gone.
    pub async fn end_all_of(&self, logins: &[Ident]) -> Result<(), Error> {
        match self {
            Hosting::Own(host) => sessions::end_all_of(host, logins).await,
            Hosting::External(external) => external.end_all_of(logins).await,
        }
    }
}
