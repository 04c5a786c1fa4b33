//! Pools disconnect from an old primary even if it is frozen or dead. Callers wait for the new primary.

use std::{process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use reeve_client::{Access, Error, Fleet, Limits, Selector, stand, v1};
use reeve_local::until;
use sqlx::{Executor, PgPool, Row};
use tokio::time::timeout;

use crate::support::{
    Cluster,
    postgres::{PASSWORD, Server, slug},
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Suspends a PostgreSQL backend with `SIGSTOP`, and resumes the backend on drop.
struct Frozen(String);

impl Frozen {
    fn new(pid: i32) -> Result<Frozen> {
        let pid = pid.to_string();
        ensure!(Command::new("kill").args(["-STOP", &pid]).status()?.success());
        Ok(Frozen(pid))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = Command::new("kill").args(["-CONT", &self.0]).status();
    }
}

async fn write_pool(fleet: &Fleet) -> Result<PgPool, Error> {
    let tenant = fleet.resolve(&Selector::slug(&slug(0))?).await?;
    fleet.pool(&tenant, Access::Write).await
}

/// The tenant's resolution, with this server as its primary. `mod_revision` must grow with each change.
fn at(server: &Server, epoch: u64, mod_revision: u64) -> v1::Resolution {
    v1::Resolution { epoch, mod_revision, ..server.tenant(0, 1) }
}

fn without_primary(tenant: v1::Resolution, changing_primary: bool) -> v1::Resolution {
    v1::Resolution { write: None, changing_primary, ..tenant }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pools_leave_a_frozen_or_dead_primary_and_never_write_to_a_standby() -> Result<()> {
    let mut old = Server::start(&Cluster::new(), 20).await?;
    old.populate(1, 1).await?;
    let mut new = old.standby().await?;
    let limits = |time_limit| Limits {
        // The budget fits only one pool. A new pool can open only after the old pool has released its connections.
        connections_max: 4,
        connections_per_pool_max: 4,
        patience: time_limit,
        ..Limits::default()
    };

    let (hasty, feed) = stand::with_pools(limits(Duration::from_secs(1)), PASSWORD.to_owned());
    feed.list([at(&new, 1, 5)], 9);
    ensure!(write_pool(&hasty).await?.acquire().await.is_err(), "a write pool connected to a standby");
    feed.change(without_primary(at(&new, 2, 10), true), 10);
    let endless = write_pool(&hasty).await;
    ensure!(matches!(endless, Err(Error::NotServing { .. })), "{endless:?}");

    let (fleet, feed) = stand::with_pools(limits(TIMEOUT / 2), PASSWORD.to_owned());
    feed.list([at(&old, 1, 5)], 9);
    let pool = write_pool(&fleet).await?;
    let (mut sessions, mut pids) = (Vec::new(), Vec::new());
    for _ in 0..4 {
        let mut session = pool.acquire().await?;
        pids.push(session.fetch_one("SELECT pg_backend_pid()").await?.try_get(0)?);
        sessions.push(session);
    }
    sessions.truncate(2);
    until("two idle connections", TIMEOUT, async || Ok((pool.num_idle() == 2).then_some(()))).await?;
    let frozen: Vec<Frozen> = pids.into_iter().map(Frozen::new).collect::<Result<_>>()?;
    // Put the four frozen connections into different states: in use, stuck in a session reset, stuck in a ping, and
    // idle.
    sessions.truncate(1);
    let mut pinging = Box::pin(pool.acquire());
    ensure!(futures::poll!(&mut pinging).is_pending());

    feed.change(without_primary(at(&old, 2, 10), true), 10);
    let refused = pinging.await;
    ensure!(matches!(refused, Err(sqlx::Error::PoolClosed)), "{refused:?}");
    until("the unused connections to close", TIMEOUT, async || Ok((old.open_sessions()? == 1).then_some(())))
        .await?;
    let mut waiting = Box::pin(write_pool(&fleet));
    ensure!(futures::poll!(&mut waiting).is_pending(), "a call failed during the election");
    new.superuser().await?.execute("SELECT pg_promote()").await?;
    feed.change(at(&new, 2, 11), 11);
    let pool = waiting.await?;
    pool.execute("SELECT lo_create(0)").await?;
    ensure!(pool.connect_options().get_port() == new.port);
    drop((frozen, sessions));

    // Kill both servers. sqlx would keep retrying the refused connection until the pool's timeout. When the client
    // learns of the next election, the caller must fail at once instead.
    old.kill();
    new.kill();
    let mut connecting = Box::pin(pool.acquire());
    ensure!(timeout(Duration::from_millis(200), &mut connecting).await.is_err());
    feed.change(without_primary(at(&new, 3, 12), true), 12);
    let refused = connecting.await.err().context("a dead server accepted a connection")?;
    ensure!(!matches!(refused, sqlx::Error::PoolTimedOut));

    feed.change(without_primary(at(&new, 4, 13), false), 13);
    let fenced = futures::poll!(Box::pin(write_pool(&fleet)));
    ensure!(matches!(fenced, std::task::Poll::Ready(Err(Error::NotServing { .. }))), "{fenced:?}");
    Ok(timeout(TIMEOUT, fleet.close()).await?)
}
