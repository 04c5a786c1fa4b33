//! A long lease rides out stalls, and delays only the replacement of a lost primary.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_local::until;

use crate::failover::fixture::{LoadedGroup, TIMEOUT, builder};

/// Longer than every timeout that replaces a primary with the default lease.
const STALL: Duration = Duration::from_secs(24);

async fn start(lease: Duration) -> Result<LoadedGroup> {
    let group = LoadedGroup::start(builder()).await?;
    group.manage(Action::SetLease(lease.try_into()?)).await?;
    Ok(group)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_lease_rides_out_stalls_and_never_allows_two_writers() -> Result<()> {
    let group = start(Duration::from_secs(30)).await?;
    let primary = group.recover().await?;
    group.keeps_writing(&primary).await?;
    for fault in ["host frozen", "agent frozen", "isolated"] {
        match fault {
            "host frozen" => group.fleet.freeze_host(primary.name())?,
            "agent frozen" => primary.agent.pause(),
            _ => {
                group.fleet.cut_from_registry(primary.name());
                group.fleet.cut_from_peers(primary.name())?;
            }
        }
        tokio::time::sleep(STALL).await;
        group.fleet.restore_host(primary.name())?;
        primary.agent.resume();
        group.keeps_writing(&primary).await.context(fault)?;
        group.recover().await.context(fault)?;
    }

    // The primary still holds its long deadline when it is cut off.
    group.manage(Action::SetLease(Duration::from_secs(3).try_into()?)).await?;
    group.keeps_writing(&primary).await?;
    group.fleet.cut_from_registry(primary.name());
    group.fleet.cut_from_peers(primary.name())?;
    group.wait_failover(&primary).await?;
    ensure!(!primary.is_running(), "{} still runs", primary.name());
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_a_switchover_and_a_shutdown_do_not_wait_for_a_long_lease() -> Result<()> {
    let lease = Duration::from_secs(60);
    let group = start(lease).await?;
    for fault in ["PostgreSQL killed", "switchover", "agent stopped"] {
        let (primary, began) = (group.recover().await?, Instant::now());
        match fault {
            "PostgreSQL killed" => primary.agent.postgres().kill9()?,
            "switchover" => group.manage(Action::Switchover(Switchover::default())).await?,
            _ => primary.agent.begin_stop(),
        }
        group.wait_failover(&primary).await.context(fault)?;
        ensure!(began.elapsed() < lease / 2, "{fault}: {:.1?}", began.elapsed());
        if fault == "agent stopped" {
            until("the agent to exit", TIMEOUT, async || Ok((!primary.agent.is_running()).then_some(())))
                .await?;
        }
    }
    group.finish().await
}
