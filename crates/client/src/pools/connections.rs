//! Opens, checks and drops the connections of one pool.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use sqlx::{
    Connection, Executor, PgConnection, PgPool, Row,
    postgres::{PgConnectOptions, PgPoolOptions},
};
use tokio_util::sync::CancellationToken;

use super::{Access, Gate, OpenPool, Pools, reset};

/// A Unix socket directory that cannot contain a socket. An attempt to connect there fails at once.
pub(super) const NO_SERVER: &str = "/dev/null";

impl Pools {
    /// Creates a pool that connects on demand. Once `abandoned` is cancelled, the pool stops waiting for its server.
    pub(super) fn lazy(
        &self,
        options: PgConnectOptions,
        access: Access,
        abandoned: &CancellationToken,
        gate: &Arc<Gate>,
    ) -> PgPool {
        let (opened, cleaned) = (self.account.tally.clone(), self.account.tally.clone());
        let (on_acquire, on_release) = (abandoned.clone(), abandoned.clone());
        let (for_new, for_idle) = (gate.clone(), gate.clone());
        PgPoolOptions::new()
            .max_connections(self.account.share_size)
            .acquire_timeout(self.limits.patience)
            .idle_timeout(self.limits.idle_max)
            .max_lifetime(self.limits.lifetime_max)
            .after_connect(move |session, _| {
                opened.session_opened();
                let gate = for_new.clone();
                Box::pin(async move {
                    let was_held = gate.is_held();
                    // Wait while the tenant switches to another group. If the tenant has moved, return an error so
                    // that sqlx connects again.
                    if !gate.pass(Instant::now()).await {
                        return Err(sqlx::Error::Protocol("the tenant has left this server".into()));
                    }
                    match access {
                        Access::Write => require_primary(session).await,
                        Access::Read if was_held => session.ping().await,
                        Access::Read => Ok(()),
                    }
                })
            })
            // Turn off sqlx's own ping, because it cannot be interrupted. `before_acquire` sends the ping instead.
            .test_before_acquire(false)
            .before_acquire(move |session, metadata| {
                let (abandoned, gate) = (on_acquire.clone(), for_idle.clone());
                Box::pin(async move {
                    let check = is_usable(session, metadata.age, &gate);
                    Ok(abandoned.run_until_cancelled(check).await == Some(true))
                })
            })
            .after_release(move |session, _| {
                let (tally, abandoned) = (cleaned.clone(), on_release.clone());
                Box::pin(async move {
                    let from = Instant::now();
                    let is_clean = abandoned.run_until_cancelled(reset::reset(session)).await;
                    tally.resets.took(from.elapsed());
                    Ok(is_clean == Some(true))
                })
            })
            .connect_lazy_with(options)
    }
}

/// Waits while the pool is paused for a tenant's switch to another group, and then checks an idle connection.
async fn is_usable(session: &mut PgConnection, age: Duration, gate: &Gate) -> bool {
    let Some(opened) = Instant::now().checked_sub(age) else {
        return false;
    };
    while gate.pass(opened).await && session.ping().await.is_ok() {
        if !gate.is_held() {
            return true;
        }
    }
    false
}

/// Fails if the server is a standby. One check per connection is enough: a primary must restart to become a standby,
/// and the restart closes the connection.
async fn require_primary(session: &mut PgConnection) -> Result<(), sqlx::Error> {
    let row = session.fetch_one("SELECT pg_catalog.pg_is_in_recovery()").await?;
    match row.try_get(0)? {
        true => Err(sqlx::Error::Protocol("the server is a standby, not the primary".into())),
        false => Ok(()),
    }
}

/// Closes a pool whose server may never answer again. The pool's share of the connection budget is released after
/// `grace`, even if connections are still in use.
pub(super) fn abandon(open: OpenPool, grace: Duration) {
    open.gate.close(&open.pool);
    // Closing the pool does not stop a caller that is already connecting. That caller would retry the old address
    // until its timeout, so switch the pool to an address where connecting fails at once.
    let options = PgConnectOptions::clone(&open.pool.connect_options());
    open.pool.set_connect_options(options.socket(NO_SERVER));
    // Drop the idle connections now. sqlx would close them only after all busy connections have been returned.
    while let Some(idle) = open.pool.try_acquire() {
        drop(idle.detach());
    }
    // The call to `close` marks the pool as closed. The returned future only waits for connections, so drop it.
    drop(open.pool.close());
    open.abandoned.cancel();
    tokio::spawn(async move {
        let _ = tokio::time::timeout(grace, open.pool.close()).await;
        drop(open);
    });
}
