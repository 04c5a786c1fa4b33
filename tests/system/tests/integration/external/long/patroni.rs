//! Tests failovers that the provider performs. The provider's server consists of two Patroni members behind HAProxy.

mod cluster;

use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::{Access, Selector};
use reeve_local::{Fleet, until};

use self::cluster::Patroni;
use crate::external::{AGENT, Channel, GROUP, PATIENT, REGION, SPARE, TIMEOUT};
use crate::migrations::fixture::pool;

/// A migration that sleeps, so that it is still running when the test replaces the primary.
const SLOW_MIGRATION: &str = "INSERT INTO patient (id, name) VALUES (-1, 'once'); SELECT pg_sleep(6);";
const WRITES_PER_PHASE: i32 = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_resume_and_clients_reconnect_after_a_switchover_and_a_crash() -> Result<()> {
    let builder = Fleet::builder().direct().nodes(1).regions([REGION]);
    let (patroni, mut fleet) = tokio::try_join!(Patroni::start(), builder.own_groups([]).start())?;
    for name in [AGENT, SPARE] {
        fleet.add_external_agent(name, REGION, GROUP, &patroni.address()).await?;
    }
    fleet.add_backup_stores(0).await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.onboard(REGION, &["busy", "closed"]).await?;
    let closed = app.pool("closed").await?.connect_options();
    app.expect("tenant suspend closed", 0, &[])?;
    app.pool("busy").await?;

    let (is_done, last_written) = (AtomicBool::new(false), AtomicI32::new(0));
    let faults = async {
        let result = inject_faults(&app, &patroni, &last_written).await;
        is_done.store(true, Ordering::SeqCst);
        result
    };
    let (acknowledged, faults) = tokio::join!(write(&app, &is_done, &last_written), faults);
    faults.with_context(|| patroni.logs())?;

    let count = sqlx::query_scalar("SELECT count(*) FROM patient WHERE id = -1 OR id = ANY ($1)");
    let count: i64 = (count.bind(&acknowledged).fetch_one(&app.pool("busy").await?)).await?;
    ensure!(count == acknowledged.len() as i64 + 1, "{count} of {acknowledged:?}");
    let refused = sqlx::ConnectOptions::connect(&*closed).await;
    let refused = refused.err().context("a suspended tenant logged in")?;
    ensure!(refused.to_string().contains("permission denied"), "{refused}");

    app.expect("backup create busy", 0, &[])?;
    app.expect("restore busy --backup latest --confirm busy", 0, &[])?;
    app.expect("secret rotate busy", 0, &[])?;
    until("a read from the replica", TIMEOUT, async || {
        let resolution = app.service.resolve(&Selector::domain("busy.example")?).await?;
        let reader = app.service.pool(&resolution, Access::Read).await?;
        let is_replica: bool = sqlx::query_scalar("SELECT pg_is_in_recovery()").fetch_one(&reader).await?;
        Ok(is_replica.then_some(()))
    })
    .await?;
    drop(app);
    fleet.shutdown().await
}

async fn inject_faults(app: &Channel<'_>, patroni: &Patroni, last_written: &AtomicI32) -> Result<()> {
    let writes_advance = async || {
        let wanted = last_written.load(Ordering::SeqCst) + WRITES_PER_PHASE;
        until("further writes", TIMEOUT, async || {
            Ok((last_written.load(Ordering::SeqCst) >= wanted).then_some(()))
        })
        .await
    };
    writes_advance().await?;

    app.push_with(&[("2_slow.sql", SLOW_MIGRATION)], "--new-tenants at-once --no-trial", 0, &[])?;
    app.expect("tenant migrate busy --to 2 --no-wait", 0, &[])?;
    patroni.wait_for_statement("pg_sleep(6)").await?;
    patroni.switch_over().await?;
    app.eventually("schema status app --tenants", |status| status["tenants"][0]["version"] == 2).await?;
    writes_advance().await?;

    let onboarding = app.onboard(REGION, &["late"]);
    let crash = async {
        patroni.wait_for_statement("pg_sleep(6)").await?;
        patroni.crash_primary().await
    };
    tokio::try_join!(onboarding, crash)?;
    let rows = sqlx::query_scalar("SELECT count(*) FROM patient");
    let rows: i64 = rows.fetch_one(&app.pool("late").await?).await?;
    ensure!(rows == 1, "the migration ran {rows} times");
    writes_advance().await
}

/// Inserts numbered rows through the client, and returns the numbers that PostgreSQL acknowledged.
async fn write(app: &Channel<'_>, is_done: &AtomicBool, last_written: &AtomicI32) -> Vec<i32> {
    let mut acknowledged = Vec::new();
    for id in 1.. {
        if is_done.load(Ordering::SeqCst) {
            break;
        }
        let insert = async {
            let insert = sqlx::query("INSERT INTO patient (id, name) VALUES ($1, 'load')").bind(id);
            anyhow::Ok(insert.execute(&pool(&app.service, "busy").await?).await?)
        };
        if insert.await.is_ok() {
            acknowledged.push(id);
            last_written.fetch_add(1, Ordering::SeqCst);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    acknowledged
}
