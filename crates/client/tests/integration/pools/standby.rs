//! Writes go to the primary. Reads go to a standby, or to the primary if no standby is reachable.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::{Access, Fleet, Limits, Selector, stand, v1};
use reeve_local::until;
use sqlx::{Executor, PgPool, Row};
use tokio::time::timeout;

use crate::support::{
    Cluster,
    polls::{cancelled_after, verifier},
    postgres::{PASSWORD, Server, role, slug},
};

const TIMEOUT: Duration = Duration::from_secs(60);
const CONNECTIONS_MAX: u32 = 40;

async fn pool(fleet: &Fleet, access: Access) -> Result<PgPool> {
    let tenant = fleet.resolve(&Selector::slug(&slug(0))?).await?;
    Ok(fleet.pool(&tenant, access).await?)
}

/// The resolution of the test's only tenant, with `standby` as its read endpoint.
fn with_standby(primary: &Server, standby: &Server) -> v1::Resolution {
    let primary_only = primary.tenant(0, 1);
    v1::Resolution {
        read: vec![v1::Endpoint { port: standby.port.into(), ..primary_only.write.clone().unwrap() }],
        ..primary_only
    }
}

/// The port of the server that a session with this access connects to.
async fn port(fleet: &Fleet, access: Access) -> Result<u16> {
    let pool = pool(fleet, access).await?;
    let row = pool.fetch_one("SELECT inet_server_port()").await?;
    Ok(u16::try_from(row.try_get::<i32, _>(0)?)?)
}

/// Waits until reads go to the port `wanted`. Meanwhile reads may fail, but writes must not.
async fn reads_lead_to(fleet: &Fleet, wanted: u16, primary: u16, what: &str) -> Result<()> {
    until(what, TIMEOUT, async || {
        assert_eq!(port(fleet, Access::Write).await.unwrap(), primary);
        let read = port(fleet, Access::Read).await;
        Ok(read.is_ok_and(|port| port == wanted).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_go_to_an_available_standby_and_writes_to_the_primary() -> Result<()> {
    let cluster = Cluster::new();
    let primary = Server::start(&cluster, CONNECTIONS_MAX).await?;
    let mut standby = primary.standby().await?;
    // With replay paused, the standby does not have the tenant's role and refuses logins.
    standby.superuser().await?.execute("SELECT pg_wal_replay_pause()").await?;
    primary.populate(1, 1).await?;

    let limits = Limits { patience: Duration::from_secs(1), ..Limits::default() };
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list([with_standby(&primary, &standby)], 9);
    let late = port(&fleet, Access::Read).await?;
    ensure!(late == primary.port, "a read used a standby that does not have the tenant");

    standby.superuser().await?.execute("SELECT pg_wal_replay_resume()").await?;
    reads_lead_to(&fleet, standby.port, primary.port, "reads to move to the standby").await?;
    let change = "SELECT pg_current_xact_id()";
    pool(&fleet, Access::Write).await?.execute(change).await?;
    let refused = pool(&fleet, Access::Read).await?.execute(change).await;
    ensure!(refused.is_err(), "a standby accepted a write");

    standby.kill();
    reads_lead_to(&fleet, primary.port, primary.port, "reads to fall back to the primary").await?;
    standby.run_again().await?;
    reads_lead_to(&fleet, standby.port, primary.port, "reads to return to the standby").await?;

    // The registry no longer lists a standby.
    feed.change(primary.tenant(0, 1), 10);
    ensure!(port(&fleet, Access::Read).await? == primary.port);
    feed.change(with_standby(&primary, &standby), 11);
    ensure!(port(&fleet, Access::Read).await? == standby.port);
    fleet.close().await;
    Ok(())
}

/// Cancels a read after `polls` polls, and checks that later calls work. Returns whether the read had completed.
async fn has_ended(polls: usize, tenant: v1::Resolution, [standby, primary]: [u16; 2]) -> Result<bool> {
    // The budget allows one connection to each server.
    let limits = Limits { connections_max: 2, connections_per_pool_max: 1, ..Limits::default() };
    // Use a new client each time, so that the read must probe the standby and log in.
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list([tenant], 9);
    let outcome = cancelled_after(polls, port(&fleet, Access::Read)).await;

    let reads = pool(&fleet, Access::Read).await?;
    let writes = pool(&fleet, Access::Write).await?;
    // If both connections can be held at once, the cancelled read leaked none of the budget.
    let both = (reads.acquire().await?, writes.acquire().await?);
    let led = [&reads, &writes].map(|pool| pool.connect_options().get_port());
    ensure!(led == [standby, primary], "later calls went to {led:?}");
    drop(both);
    let closed = timeout(TIMEOUT, fleet.close()).await;
    closed.context("a connection is still in use")?;
    let Some(led) = outcome else {
        return Ok(false);
    };
    ensure!(led? == standby, "a read went to the primary");
    Ok(true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_read_on_a_standby_leaks_nothing() -> Result<()> {
    let primary = Server::start(&Cluster::new(), CONNECTIONS_MAX).await?;
    primary.populate(1, 1).await?;
    let proof = format!("ALTER ROLE {} PASSWORD '{}'", role(0), verifier(PASSWORD));
    let mut owner = primary.superuser().await?;
    owner.execute(sqlx::AssertSqlSafe(proof)).await?;
    // The standby's base backup includes the changes above.
    let standby = primary.standby().await?;

    let (tenant, ports) = (with_standby(&primary, &standby), [standby.port, primary.port]);
    let mut polls = 0;
    loop {
        let ended = has_ended(polls, tenant.clone(), ports).await;
        if ended.with_context(|| format!("the read was cancelled after {polls} polls"))? {
            break;
        }
        polls += 1;
    }
    eprintln!("a read at a standby: cancelled after each of {polls} polls");
    ensure!(polls > 5, "the read completed before it could be cancelled");
    until("every session to end", TIMEOUT, async || {
        let open = primary.open_sessions()? + standby.open_sessions()?;
        Ok((open == 0).then_some(()))
    })
    .await
}
