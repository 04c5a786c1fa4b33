//! Writes go to the primary; reads go to a reachable standby, or to the primary if there is none.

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

/// The only tenant, as a node would describe it that names a standby.
fn with_standby(primary: &Server, standby: &Server) -> v1::Resolution {
    let primary_only = primary.tenant(0, 1);
    v1::Resolution {
        read: vec![v1::Endpoint { port: standby.port.into(), ..primary_only.write.clone().unwrap() }],
        ..primary_only
    }
}

/// The port of the instance that a session of this kind leads to.
async fn port(fleet: &Fleet, access: Access) -> Result<u16> {
    let pool = pool(fleet, access).await?;
    let row = pool.fetch_one("SELECT inet_server_port()").await?;
    Ok(u16::try_from(row.try_get::<i32, _>(0)?)?)
}

/// Waits until reads lead there. Meanwhile one may fail, and no write does.
async fn reads_lead_to(fleet: &Fleet, wanted: u16, primary: u16, what: &str) -> Result<()> {
    until(what, TIMEOUT, async || {
        assert_eq!(port(fleet, Access::Write).await.unwrap(), primary);
        let read = port(fleet, Access::Read).await;
        Ok(read.is_ok_and(|port| port == wanted).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_go_to_a_standby_that_serves_and_writes_to_the_primary() -> Result<()> {
    let cluster = Cluster::new();
    let primary = Server::start(&cluster, CONNECTIONS_MAX).await?;
    let mut standby = primary.standby().await?;
    // It does not hear of the tenant, and lets nobody in.
    standby.superuser().await?.execute("SELECT pg_wal_replay_pause()").await?;
    primary.populate(1, 1).await?;

    let limits = Limits { patience: Duration::from_secs(1), ..Limits::default() };
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list([with_standby(&primary, &standby)], 9);
    let late = port(&fleet, Access::Read).await?;
    ensure!(late == primary.port, "a standby that knows no such tenant was lent");

    standby.superuser().await?.execute("SELECT pg_wal_replay_resume()").await?;
    reads_lead_to(&fleet, standby.port, primary.port, "reads at the standby").await?;
    let change = "SELECT pg_current_xact_id()";
    pool(&fleet, Access::Write).await?.execute(change).await?;
    let refused = pool(&fleet, Access::Read).await?.execute(change).await;
    ensure!(refused.is_err(), "a standby took a change");

    standby.kill();
    reads_lead_to(&fleet, primary.port, primary.port, "reads without the standby").await?;
    standby.run_again().await?;
    reads_lead_to(&fleet, standby.port, primary.port, "reads at the standby again").await?;

    // The registry names none any more.
    feed.change(primary.tenant(0, 1), 10);
    ensure!(port(&fleet, Access::Read).await? == primary.port);
    feed.change(with_standby(&primary, &standby), 11);
    ensure!(port(&fleet, Access::Read).await? == standby.port);
    fleet.close().await;
    Ok(())
}

/// Gives a read up after so many polls, and looks whether the next ones are served. Whether it had ended by then.
async fn has_ended(polls: usize, tenant: v1::Resolution, [standby, primary]: [u16; 2]) -> Result<bool> {
    // Room for one session at each.
    let limits = Limits { connections_max: 2, connections_per_pool_max: 1, ..Limits::default() };
    // A new one each time: it has to knock, and to log in.
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list([tenant], 9);
    let outcome = cancelled_after(polls, port(&fleet, Access::Read)).await;

    let reads = pool(&fleet, Access::Read).await?;
    let writes = pool(&fleet, Access::Write).await?;
    // At once: all of the budget is there.
    let both = (reads.acquire().await?, writes.acquire().await?);
    let led = [&reads, &writes].map(|pool| pool.connect_options().get_port());
    ensure!(led == [standby, primary], "the next ones are led to {led:?}");
    drop(both);
    let closed = timeout(TIMEOUT, fleet.close()).await;
    closed.context("something is held still")?;
    let Some(led) = outcome else {
        return Ok(false);
    };
    ensure!(led? == standby, "a read was led to the primary");
    Ok(true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_cancelled_on_the_way_to_a_standby_leaves_nothing_behind() -> Result<()> {
    let primary = Server::start(&Cluster::new(), CONNECTIONS_MAX).await?;
    primary.populate(1, 1).await?;
    let proof = format!("ALTER ROLE {} PASSWORD '{}'", role(0), verifier(PASSWORD));
    let mut owner = primary.superuser().await?;
    owner.execute(sqlx::AssertSqlSafe(proof)).await?;
    // It begins with all of that.
    let standby = primary.standby().await?;

    let (tenant, ports) = (with_standby(&primary, &standby), [standby.port, primary.port]);
    let mut polls = 0;
    loop {
        let ended = has_ended(polls, tenant.clone(), ports).await;
        if ended.with_context(|| format!("given up after {polls} polls"))? {
            break;
        }
        polls += 1;
    }
    eprintln!("a read at a standby: cancelled after each of {polls} polls");
    ensure!(polls > 5, "it was never cancelled on its way");
    until("every session to end", TIMEOUT, async || {
        let open = primary.open_sessions()? + standby.open_sessions()?;
        Ok((open == 0).then_some(()))
    })
    .await
}
