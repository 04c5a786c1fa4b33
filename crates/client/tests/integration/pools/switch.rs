//! While an online move switches a tenant to its new group, the client makes calls wait instead of failing them. This
//! pause is called a hold.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::{FutureExt, LocalBoxFuture, try_join_all};
use reeve_client::{Access, Error, Limits, Selector, stand, v1};
use reeve_local::until;
use sqlx::{Executor, PgPool, Postgres, Row};
use tokio::time::{sleep, timeout};

use crate::support::{
    Cluster,
    postgres::{PASSWORD, Server, slug},
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Outside a hold, a call finishes within this time.
const A_WHILE: Duration = Duration::from_millis(300);

fn at(server: &Server, placement_number: u64, mod_revision: u64) -> v1::Resolution {
    v1::Resolution { placement_number, mod_revision, ..server.tenant(0, 1) }
}

fn held(tenant: v1::Resolution) -> v1::Resolution {
    v1::Resolution { write: None, changing_primary: true, switching: true, ..tenant }
}

async fn port(executor: impl Executor<'_, Database = Postgres>) -> Result<u16> {
    let port: i32 = executor.fetch_one("SELECT inet_server_port()").await?.try_get(0)?;
    Ok(port.try_into()?)
}

/// Revokes the tenant's access and ends its sessions, as a move does on its source server.
async fn close(server: &Server) -> Result<()> {
    let mut admin = server.superuser().await?;
    admin.execute("REVOKE CONNECT ON DATABASE d_0 FROM tenant_0").await?;
    let end = "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE datname = 'd_0'";
    admin.execute(end).await?;
    Ok(())
}

async fn wait_idle(pool: &PgPool, count: usize) -> Result<()> {
    until("idle connections", TIMEOUT, async || Ok((pool.num_idle() == count).then_some(()))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_wait_for_a_switch_and_then_reach_the_group_that_has_the_tenant() -> Result<()> {
    // The servers have different CAs, as in a move between Reeve's own servers and a hosting provider's.
    let source = Server::start(&Cluster::new(), 20).await?;
    let target = Server::start(&Cluster::new(), 20).await?;
    tokio::try_join!(source.populate(1, 1), target.populate(1, 1))?;
    let standby = source.standby().await?;
    let at_source = |revision| v1::Resolution {
        read: standby.tenant(0, 1).write.into_iter().collect(),
        ..at(&source, 1, revision)
    };
    let limits = Limits { patience: TIMEOUT, ..Limits::default() };
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list([at_source(5)], 9);
    let tenant = fleet.resolve(&Selector::slug(&slug(0))?).await?;
    let pool = fleet.pool(&tenant, Access::Write).await?;
    let reader = fleet.pool(&tenant, Access::Read).await?;
    ensure!(port(&reader).await? == standby.port);
    // Three of these calls use `pool` directly. One of them finds an idle connection, and the other two must connect.
    let callers = || {
        let calls: [LocalBoxFuture<'_, Result<u16>>; 6] = [
            port(&reader).boxed_local(),
            port(&pool).boxed_local(),
            port(&pool).boxed_local(),
            port(&pool).boxed_local(),
            async { port(&fleet.pool(&tenant, Access::Write).await?).await }.boxed_local(),
            async { port(&mut *fleet.begin(&tenant).await?).await }.boxed_local(),
        ];
        Box::pin(try_join_all(calls))
    };

    // The first switch is abandoned. A transaction that began before the hold stays usable during the hold.
    let mut open = pool.begin().await?;
    port(&pool).await?;
    wait_idle(&pool, 1).await?;
    feed.change(held(at_source(10)), 10);
    let mut waiting = callers();
    ensure!(timeout(A_WHILE, &mut waiting).await.is_err());
    ensure!(source.open_sessions()? == 2, "a pool opened a connection during the hold");
    ensure!(port(&mut *open).await? == source.port);
    feed.change(at_source(11), 11);
    let ports = waiting.await?;
    ensure!(ports[0] == standby.port && ports[1..] == [source.port; 5], "{ports:?}");
    open.commit().await?;

    // The second switch succeeds. First close all but one of the pool's connections, so that some callers must connect.
    wait_idle(&pool, pool.size().try_into()?).await?;
    while pool.size() > 1 {
        pool.acquire().await?.close().await?;
    }
    feed.change(held(at_source(12)), 12);
    let mut waiting = callers();
    close(&source).await?;
    ensure!(timeout(A_WHILE, &mut waiting).await.is_err());
    let not_admitted = v1::Resolution { switching: false, ..held(at(&target, 2, 13)) };
    feed.change(not_admitted, 13);
    ensure!(timeout(A_WHILE, &mut waiting).await.is_err());
    feed.change(at(&target, 2, 14), 14);
    let ports = waiting.await?;
    ensure!(ports == [target.port; 6], "{ports:?}");

    // Move the tenant back. This time the client learns of the move only after the old server has revoked its access.
    close(&target).await?;
    let mut late = Box::pin(fleet.begin(&tenant));
    ensure!(timeout(A_WHILE, &mut late).await.is_err());
    let reopen = "GRANT CONNECT ON DATABASE d_0 TO tenant_0";
    source.superuser().await?.execute(reopen).await?;
    feed.change(at(&source, 3, 16), 16);
    ensure!(port(&mut *late.await?).await? == source.port);

    // If the tenant is suspended during the hold, the waiting calls fail at once.
    let pool = fleet.pool(&tenant, Access::Write).await?;
    feed.change(held(at(&source, 3, 17)), 17);
    let suspend = async {
        sleep(A_WHILE).await;
        let suspended = v1::Resolution { state: v1::tenant::State::Suspended.into(), ..at(&source, 3, 18) };
        feed.change(suspended, 18);
    };
    let all = async { tokio::join!(port(&pool), port(&pool), fleet.begin(&tenant), suspend) };
    let (first, second, begun, ()) = timeout(TIMEOUT / 2, all).await?;
    ensure!(first.is_err() && second.is_err());
    ensure!(matches!(begun, Err(Error::NotServing { .. })), "{:?}", begun.err());
    Ok(timeout(TIMEOUT, fleet.close()).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_may_outlast_the_default_timeout() -> Result<()> {
    let server = Server::start(&Cluster::new(), 20).await?;
    server.populate(1, 1).await?;
    let limits = Limits { connections_per_pool_max: 1, ..Limits::default() };
    let pause = limits.patience + A_WHILE;
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list([at(&server, 1, 5)], 9);
    let selector = Selector::slug(&slug(0))?;
    let tenant = fleet.resolve(&selector).await?;
    let begin = async || port(&mut *fleet.begin(&tenant).await?).await;

    // This caller is already waiting inside the pool when the hold begins.
    let open = fleet.begin(&tenant).await?;
    let mut early = begin().boxed_local();
    ensure!(timeout(A_WHILE, &mut early).await.is_err());
    feed.change(held(at(&server, 1, 10)), 10);
    open.commit().await?;

    let with_a_pool = async {
        let tenant = fleet.resolve(&selector).await?;
        port(&fleet.pool(&tenant, Access::Write).await?).await
    };
    let mut waiting = try_join_all([early, begin().boxed_local(), with_a_pool.boxed_local()]);
    let ended = timeout(pause, &mut waiting).await;
    ensure!(ended.is_err(), "{ended:?}");
    feed.change(at(&server, 1, 11), 11);
    ensure!(waiting.await? == [server.port; 3]);
    Ok(timeout(TIMEOUT, fleet.close()).await?)
}
