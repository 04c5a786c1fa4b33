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

use super::{Access, Gate, OpenPool, Pools, TimeSettings, reset};

/// A Unix socket directory that cannot contain a socket. An attempt to connect there fails at once.
pub(super) const NO_SERVER: &str = "/dev/null";
/// Returns whether the server is a standby, and then the settings of the session's role and database, the strongest
/// first.
const FIRST_QUERY: &str = "SELECT pg_catalog.pg_is_in_recovery(); \
    SELECT pg_catalog.unnest(setconfig) FROM pg_catalog.pg_db_role_setting \
    WHERE setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())) \
        AND setrole IN (0, (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = session_user)) \
    ORDER BY setrole DESC, setdatabase DESC";

impl Pools {
    /// Creates a pool that connects on demand. Once `abandoned` is cancelled, the pool stops waiting for its server.
    pub(super) fn lazy(
        &self,
        options: PgConnectOptions,
        time: Arc<TimeSettings>,
        access: Access,
        abandoned: &CancellationToken,
        gate: &Arc<Gate>,
    ) -> PgPool {
        let (opened, cleaned) = (self.account.tally.clone(), self.account.tally.clone());
        let (on_acquire, on_release) = (abandoned.clone(), abandoned.clone());
        let (for_new, for_idle) = (gate.clone(), gate.clone());
        let time_of_new = time.clone();
        PgPoolOptions::new()
            .max_connections(self.account.share_size)
            .acquire_timeout(self.limits.patience)
            .idle_timeout(self.limits.idle_max)
            .max_lifetime(self.limits.lifetime_max)
            .after_connect(move |session, _| {
                opened.session_opened();
                let (gate, time) = (for_new.clone(), time_of_new.clone());
                Box::pin(async move {
                    // Wait while the tenant switches to another group. If the tenant has moved, return an error so
                    // that sqlx connects again.
                    if !gate.pass(Instant::now()).await {
                        return Err(sqlx::Error::Protocol("the tenant has left this server".into()));
                    }
                    set_up(session, access, &time).await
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
                let (tally, abandoned, settings) = (cleaned.clone(), on_release.clone(), time.statements());
                Box::pin(async move {
                    let from = Instant::now();
                    let is_clean = abandoned.run_until_cancelled(reset::reset(session, &settings)).await;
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

/// Gives a new session the tenant's time zone. Fails if a session for writes has reached a standby. One check per
/// connection is enough: a primary must restart to become a standby, and the restart closes the connection.
async fn set_up(session: &mut PgConnection, access: Access, time: &TimeSettings) -> Result<(), sqlx::Error> {
    let rows = session.fetch_all(FIRST_QUERY).await?;
    let (first, rest) = rows.split_first().ok_or(sqlx::Error::RowNotFound)?;
    let is_standby: bool = first.try_get(0)?;
    if is_standby && access == Access::Write {
        return Err(sqlx::Error::Protocol("the server is a standby, not the primary".into()));
    }
    let overrides = rest.iter().map(|row| row.try_get(0)).collect::<Result<Vec<String>, _>>()?;
    time.apply(session, &overrides).await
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
