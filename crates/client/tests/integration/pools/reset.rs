//! Resetting a session ends any transaction, and ordinary requests leave nothing in PostgreSQL's log.

use anyhow::{Result, ensure};
use reeve_client::{Access, Limits, Selector, stand};
use sqlx::{Executor, Row};

use crate::support::{
    Cluster,
    postgres::{PASSWORD, Server, slug},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reset_logs_no_warning_and_ends_open_and_failed_transactions() -> Result<()> {
    let server = Server::start(&Cluster::new(), 20).await?;
    server.populate(1, 1).await?;
    let (fleet, feed) = stand::with_pools(Limits::default(), PASSWORD.to_owned());
    feed.list([server.tenant(0, 1)], 9);
    let tenant = fleet.resolve(&Selector::slug(&slug(0))?).await?;
    let pool = fleet.pool(&tenant, Access::Write).await?;
    let all_returned = async || {
        let idle = async || Ok((pool.num_idle() == pool.size() as usize).then_some(()));
        reeve_local::until("every session to be reset", std::time::Duration::from_secs(60), idle).await
    };

    for request in 0..200 {
        match request % 3 {
            0 => drop(pool.fetch_one("SELECT 1").await?),
            1 => pool.begin().await?.commit().await?,
            _ => drop(pool.begin().await?),
        }
    }
    all_returned().await?;
    let log = server.log()?;
    ensure!(!log.contains("WARNING") && !log.contains("ERROR"), "{log}");
    // Confirm that the check above can fail: a `ROLLBACK` outside a transaction does log a warning.
    server.superuser().await?.execute("ROLLBACK").await?;
    ensure!(server.log()?.contains("there is no transaction in progress"));

    for (left, succeeds) in [
        ("SET work_mem = '77MB'; COMMIT; BEGIN; SELECT 1", true),
        ("SET work_mem = '77MB'; COMMIT; BEGIN; SELECT 1 / 0", false),
    ] {
        let mut session = pool.acquire().await?;
        let pid: i32 = session.fetch_one("SELECT pg_backend_pid()").await?.get(0);
        ensure!(session.execute(left).await.is_ok() == succeeds, "{left}");
        drop(session);
        all_returned().await?;
        let mut sessions = Vec::new();
        while let Some(session) = pool.try_acquire() {
            sessions.push(session);
        }
        let mut is_reused = false;
        for session in &mut sessions {
            let state = "SELECT pg_backend_pid(), now() = statement_timestamp() \
                AND current_setting('work_mem') <> '77MB'";
            let row = session.fetch_one(state).await?;
            is_reused |= row.get::<i32, _>(0) == pid;
            ensure!(row.get::<bool, _>(1), "not reset after: {left}");
        }
        ensure!(is_reused, "the session was closed after: {left}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_has_the_tenants_time_zone_also_after_its_reset() -> Result<()> {
    let server = Server::start(&Cluster::new(), 20).await?;
    server.populate(1, 1).await?;
    let settings = "ALTER DATABASE d_0 SET timezone = 'America/Lima'; ALTER DATABASE d_0 SET datestyle = 'SQL, DMY'; \
        ALTER ROLE tenant_0 SET timezone = 'Asia/Tokyo'";
    server.superuser().await?.execute(settings).await?;
    let limits = Limits { connections_per_pool_max: 1, ..Limits::default() };
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list([server.tenant(0, 1)], 9);
    let tenant = fleet.resolve(&Selector::slug(&slug(0))?).await?;
    let pool = fleet.pool(&tenant, Access::Write).await?;

    let mut pids = Vec::new();
    for _ in 0..2 {
        let mut session = pool.acquire().await?;
        let row =
            session.fetch_one("SELECT '01/02/2020 20:00+00'::timestamptz::text, pg_backend_pid()").await?;
        ensure!(row.get::<&str, _>(0) == "2020-02-02 05:00:00+09", "{row:?}");
        pids.push(row.get::<i32, _>(1));
        session.execute("SET TimeZone = 'Europe/Berlin'").await?;
    }
    ensure!(pids[0] == pids[1], "the session was not reused");
    Ok(())
}
