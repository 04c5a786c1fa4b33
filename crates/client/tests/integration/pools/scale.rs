//! With more tenants than connections, no tenant gets another tenant's session.
//! The connection budget is never exceeded.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::{Access, Limits, Selector, stand};

use crate::support::Cluster;
use crate::support::load::{LoadGenerator, LoadSize};
use crate::support::postgres::{PASSWORD, Server, slug};

const SIZE: LoadSize = LoadSize { tenants: 200, databases: 10, callers: 40 };
const CONNECTIONS: usize = 20;
const CALLS: usize = 15;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_tenant_gets_its_own_session_with_ten_times_more_tenants_than_connections() -> Result<()> {
    let server = Server::start(&Cluster::new(), 2 * CONNECTIONS as u32 + 10).await?;
    server.populate(SIZE.tenants, SIZE.databases).await?;
    let limits =
        Limits { connections_max: CONNECTIONS as u32, connections_per_pool_max: 2, ..Limits::default() };
    let crowd = LoadGenerator::new(&server, SIZE, limits);
    let mut registry = prometheus_client::registry::Registry::default();
    crowd.fleet.register_metrics(&mut registry);
    let seen = crowd.work(&server, CALLS).await?;
    let calls = SIZE.callers * CALLS;
    ensure!(seen.sessions_max <= CONNECTIONS, "{} sessions", seen.sessions_max);
    ensure!(seen.served + seen.exhausted == calls as u64);
    ensure!(seen.served > 0);
    // The budget has room for only `pools_max` pools. Far more tenants were served, so pools must have been evicted.
    let pools_max = CONNECTIONS / 2;
    ensure!(seen.tenants > 2 * pools_max, "{} tenants", seen.tenants);
    let shown = metrics(&registry)?;
    let of = |name: &str| shown.iter().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
    ensure!(of("reeve_client_pools") == Some(pools_max as f64), "{shown:#?}");
    let waits = of("reeve_client_pool_waits_total{wanted=\"room\"}");
    let opened = of("reeve_client_pool_open_duration_seconds_count");
    let sessions = of("reeve_client_sessions_opened_total");
    let resets = of("reeve_client_session_reset_duration_seconds_count");
    ensure!(opened >= Some(seen.tenants as f64), "{opened:?} pools");
    ensure!(waits >= Some((seen.tenants - pools_max) as f64), "{waits:?}");
    ensure!(sessions >= Some(seen.tenants as f64), "{sessions:?}");
    ensure!(resets > Some(0.0), "{resets:?}");

    crowd.fleet.close().await;
    ensure!(server.open_sessions()? == 0, "a session stayed open after Fleet::close");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_held_session_does_not_block_the_eviction_of_another_pool() -> Result<()> {
    let server = Server::start(&Cluster::new(), 20).await?;
    server.populate(3, 1).await?;
    let limits = Limits { connections_max: 2, connections_per_pool_max: 1, ..Limits::default() };
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list((0..3).map(|number| server.tenant(number, 1)), 9);
    let pool = async |number| {
        let tenant = fleet.resolve(&Selector::slug(&slug(number))?).await?;
        anyhow::Ok(fleet.pool(&tenant, Access::Write).await?)
    };
    let oldest = pool(0).await?;
    let kept = oldest.acquire().await?;
    let brief = pool(1).await?.acquire().await?;
    // Return the second pool's connection only after the oldest pool has been evicted.
    let given_back = async {
        oldest.close_event().await;
        drop(brief);
    };
    let (third, ()) = tokio::join!(pool(2), given_back);
    drop((third?.acquire().await?, kept));
    fleet.close().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn active_callers_survive_a_credential_rotation_when_the_budget_is_used_up() -> Result<()> {
    let server = Server::start(&Cluster::new(), 20).await?;
    server.populate(3, 1).await?;
    let limits = Limits {
        connections_max: 3,
        connections_per_pool_max: 1,
        patience: Duration::from_secs(60),
        ..Limits::default()
    };
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list((0..3).map(|number| server.tenant(number, 1)), 9);
    let pool = async |number| {
        let tenant = fleet.resolve(&Selector::slug(&slug(number))?).await?;
        anyhow::Ok(fleet.pool(&tenant, Access::Write).await?)
    };
    let rotate = |number, revision: u64| {
        let mut tenant = server.tenant(number, 1);
        tenant.mod_revision = revision;
        tenant.credential_version += 1;
        feed.change(tenant, revision);
    };
    let (first, second, resting) = (pool(0).await?, pool(1).await?, pool(2).await?);
    let at_work = (first.begin().await?, second.begin().await?);
    used(&resting).await?;

    // Tenant 0 needs a new pool for its new credential. To make space, the client evicts the idle pool.
    // Tenant 0's old pool is still in use, and stays open.
    rotate(0, 10);
    let successor = pool(0).await?;
    let on_successor = successor.begin().await?;
    ensure!(resting.is_closed() && !first.is_closed() && !second.is_closed());
    at_work.0.commit().await?;
    used(&first).await?;

    // Tenant 1 needs a new pool too. The only idle pool is tenant 0's old pool, so the client evicts that pool.
    rotate(1, 11);
    let on_next = pool(1).await?.begin().await?;
    ensure!(first.is_closed() && !second.is_closed() && !successor.is_closed());
    for transaction in [at_work.1, on_successor, on_next] {
        transaction.commit().await?;
    }
    fleet.close().await;
    Ok(())
}

/// Runs a query, and waits until the session has been reset.
async fn used(pool: &sqlx::PgPool) -> Result<()> {
    sqlx::query("SELECT 1").execute(pool).await?;
    let is_idle = async || Ok((pool.num_idle() >= pool.size() as usize).then_some(()));
    reeve_local::until("a pool to be idle", Duration::from_secs(60), is_idle).await
}

fn metrics(registry: &prometheus_client::registry::Registry) -> Result<Vec<String>> {
    let mut page = String::new();
    prometheus_client::encoding::text::encode(&mut page, registry)?;
    Ok(page.lines().map(str::to_owned).collect())
}
