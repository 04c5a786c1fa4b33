//! Open transactions that hold a lock, uncommitted rows, temporary files or a whole pool, against real PostgreSQL.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::Fleet;
use serde_json::Value;

use crate::migrations::fixture::{Channel, PATIENT};

const HOLD: &str = "LOCK patient; \
    INSERT INTO patient (name) SELECT repeat('x', 1000) FROM generate_series(1, 30000); \
    SET LOCAL work_mem = '64kB'; DECLARE held CURSOR FOR SELECT * FROM patient ORDER BY name, -id; MOVE held";
const READ: &str = "BEGIN; SET LOCAL lock_timeout = '3s'; SELECT FROM patient";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocker_is_named_although_its_waiters_time_out_and_its_disk_use_is_shown() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    let case = Channel::new(&fleet, "shop", &[("V1__patient.sql", PATIENT)]).await?;
    case.onboard("vn", &["busy"]).await?;
    let pool = case.pool("busy").await?;
    let mut holder = pool.begin().await?;
    let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut *holder).await?;
    sqlx::raw_sql(HOLD).execute(&mut *holder).await?;
    let mut reader = pool.acquire().await?;
    let readers = tokio::spawn(async move {
        while sqlx::raw_sql(READ).execute(&mut *reader).await.is_err() {
            sqlx::raw_sql("ROLLBACK").execute(&mut *reader).await?;
        }
        sqlx::raw_sql("ROLLBACK").execute(&mut *reader).await.map(drop)
    });

    let is_large = |bytes: &Value| bytes.as_u64() > Some(25 << 20);
    case.eventually("top", |top| {
        is_large(&top["tenants"][0]["size_bytes"]) && is_large(&top["tenants"][0]["temp_file_bytes"])
    })
    .await?;
    let blocker = format!("the root blocker is pid {pid} (a service, idle in transaction)");
    case.eventually("alert ls", |alerts| alerts.to_string().contains(&blocker)).await?;
    case.eventually("tenant status busy", |status| {
        let text = status.to_string();
        is_large(&status["health"]["vitals"]["size_bytes"])
            && text.contains("have waited a minute for a lock")
            && text.contains("of temporary files")
    })
    .await?;

    holder.rollback().await?;
    ensure!(readers.await?.is_ok());
    case.eventually("alert ls", |alerts| !alerts.to_string().contains("LongLockWait")).await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pool_that_stays_idle_in_transactions_raises_an_alert() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    let case = Channel::new(&fleet, "shop", &[("V1__patient.sql", PATIENT)]).await?;
    case.onboard("vn", &["leaky"]).await?;
    let pool = case.pool("leaky").await?;
    let mut leaked = Vec::new();
    for _ in 0..3 {
        let mut transaction = pool.begin().await?;
        sqlx::raw_sql("SELECT FROM patient").execute(&mut *transaction).await?;
        leaked.push(transaction);
    }
    // The alert is about transactions of this age.
    tokio::time::sleep(Duration::from_secs(120)).await;
    case.eventually("alert ls", |alerts| alerts.to_string().contains("idle in transactions")).await?;
    case.eventually("tenant status leaky", |status| status.to_string().contains("stay open too long"))
        .await?;

    for transaction in leaked {
        transaction.rollback().await?;
    }
    case.eventually("alert ls", |alerts| !alerts.to_string().contains("LongTransaction")).await?;
    fleet.shutdown().await
}
