//! Tests that `commit` distinguishes three outcomes: committed, not committed, and unknown.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::{Access, CommitError, Limits, Selector, commit, stand};
use reeve_local::until;
use sqlx::{AssertSqlSafe, Executor, PgPool, Postgres, Transaction};

use crate::support::{
    Cluster,
    postgres::{PASSWORD, Server, slug},
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A write whose commit waits for a standby that does not exist. The SQL also turns warnings off. `commit` must turn
/// them on again, because it detects a cancelled wait by PostgreSQL's warning.
const UNREPLICATED: &str =
    "SET LOCAL synchronous_commit = on; SET LOCAL client_min_messages = error; SELECT lo_create(0)";
const WARN: &str = "DO $$ BEGIN RAISE WARNING 'from the application'; END $$";
const WARN_IN_DEFERRED_TRIGGER: &str = "CREATE TEMP TABLE t (n int); \
    CREATE FUNCTION pg_temp.warn() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE WARNING 'late'; RETURN NULL; END $$; \
    CREATE CONSTRAINT TRIGGER warn AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pg_temp.warn(); \
    INSERT INTO t VALUES (1)";
const FAIL_IN_COMMIT: &str = "DECLARE c CURSOR WITH HOLD FOR SELECT 1 / (n - 2) FROM generate_series(1, 2) n";

async fn begin(pool: &PgPool, statements: &'static str) -> Result<Transaction<'static, Postgres>> {
    let mut transaction = pool.begin().await?;
    transaction.execute(statements).await?;
    Ok(transaction)
}

/// Waits until a backend is blocked on synchronous replication, and calls the SQL function `function` with its pid.
async fn interrupt(server: &Server, function: &str) -> Result<()> {
    let mut owner = server.superuser().await?;
    let query = format!("SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    until("a commit that waits", TIMEOUT, async || {
        Ok(owner.fetch_optional(AssertSqlSafe(query.clone())).await?.map(drop))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_succeeds_only_when_it_is_known_to_be_replicated() -> Result<()> {
    let mut server = Server::start(&Cluster::new(), 20).await?;
    let require_standby = "ALTER SYSTEM SET synchronous_standby_names = 'missing'";
    server.superuser().await?.execute(require_standby).await?;
    server.kill();
    server.run_again().await?;
    server.populate(1, 1).await?;
    let allow_temporary_tables = "GRANT TEMP ON DATABASE d_0 TO PUBLIC";
    server.superuser().await?.execute(allow_temporary_tables).await?;
    // PostgreSQL does not make commits wait for a standby until the checkpointer has started and read
    // `synchronous_standby_names`. Run a CHECKPOINT to wait for the checkpointer.
    server.superuser().await?.execute("CHECKPOINT").await?;
    let limits = Limits { patience: TIMEOUT, ..Limits::default() };
    let (fleet, feed) = stand::with_pools(limits, PASSWORD.to_owned());
    feed.list([server.tenant(0, 1)], 9);
    let tenant = fleet.resolve(&Selector::slug(&slug(0))?).await?;
    let pool = fleet.pool(&tenant, Access::Write).await?;

    commit(begin(&pool, "SELECT lo_create(4242)").await?, Duration::MAX).await?;
    pool.fetch_one("SELECT FROM pg_largeobject_metadata WHERE oid = 4242").await?;
    // Here sqlx logs its first warning, at a time when no `tracing` subscriber is listening. `tracing` must not
    // disable that log statement for good, or `commit` would miss later warnings.
    commit(begin(&pool, WARN).await?, TIMEOUT).await?;
    commit(begin(&pool, WARN_IN_DEFERRED_TRIGGER).await?, TIMEOUT).await?;

    let mut failed = pool.begin().await?;
    ensure!(failed.execute("SELECT 1 / 0").await.is_err());
    for transaction in [failed, begin(&pool, FAIL_IN_COMMIT).await?] {
        let outcome = commit(transaction, TIMEOUT).await;
        ensure!(matches!(outcome, Err(CommitError::NotCommitted(_))), "{outcome:?}");
    }

    for (function, expected) in [("pg_cancel_backend", "stops waiting"), ("pg_terminate_backend", "was lost")]
    {
        let committing = tokio::spawn(commit(begin(&pool, UNREPLICATED).await?, TIMEOUT));
        interrupt(&server, function).await?;
        let outcome = committing.await?;
        ensure!(
            matches!(outcome, Err(CommitError::OutcomeUnknown { reason, .. }) if reason.contains(expected)),
            "{function}: {outcome:?}"
        );
    }

    // On a slow machine, the timeout may expire before COMMIT is sent.
    until("a commit that times out", TIMEOUT, async || {
        let outcome = commit(begin(&pool, UNREPLICATED).await?, Duration::from_millis(300)).await;
        assert!(outcome.is_err(), "an unreplicated commit succeeded");
        Ok(matches!(outcome, Err(CommitError::OutcomeUnknown { .. })).then_some(()))
    })
    .await?;
    // The timeout sent no cancel request, so the commit is still waiting and its row is not visible. `abs` is a
    // harmless function, used only to find the waiting backend.
    interrupt(&server, "abs").await?;
    let objects = pool.fetch_all("SELECT FROM pg_largeobject_metadata").await?;
    ensure!(objects.len() == 3, "{} commits are visible", objects.len());
    Ok(())
}
