//! Tests the agent's pool of admin connections. A connection is reused only if its last statement succeeded. A
//! statement stops running when its caller abandons it.

use std::time::Duration;

use reeve_host::Host;
use tokio::time::Instant;

use crate::fixture::{self, TestInstance, TestTenant};

/// How long to wait for a session to close. It is less than `statement_timeout`, so that a test cannot pass merely
/// because its statement timed out.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The pid of the pooled session that runs the query.
async fn pid(host: &Host) -> i32 {
    let pid = sqlx::query_scalar("SELECT pg_backend_pid()");
    pid.fetch_one(host.server()).await.unwrap()
}

/// Waits until a session is closed.
async fn ends(host: &Host, pid: i32) {
    let until = Instant::now() + TIMEOUT;
    loop {
        let there = sqlx::query_scalar("SELECT count(*) FROM pg_stat_activity WHERE pid = $1");
        let there: i64 = there.bind(pid).fetch_one(host.server()).await.unwrap();
        if there == 0 {
            return;
        }
        assert!(Instant::now() < until, "session {pid} is still open");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_reset_after_success_and_closed_after_failure() {
    let bench = TestInstance::new().await;
    let host = &bench.host;
    let first = pid(host).await;
    sqlx::raw_sql("SET statement_timeout = 0; SET search_path = public")
        .execute(host.server())
        .await
        .unwrap();
    let found: (i32, String, String) = sqlx::query_as(
        "SELECT pg_backend_pid(), current_setting('statement_timeout'), current_setting('search_path')",
    )
    .fetch_one(host.server())
    .await
    .unwrap();
    assert_eq!(found, (first, "50s".to_owned(), "pg_catalog,pg_temp".to_owned()));
    let script = |statement: &str| [statement.to_owned()];
    host.server().in_one_transaction("postgres", &script("SELECT 1")).await.unwrap();
    // `pg_stat_activity` must not show the script's last statement, which may contain a password's verifier.
    let mut observer = host.server().control("postgres").await.unwrap();
    let last_query: String = sqlx::query_scalar("SELECT query FROM pg_stat_activity WHERE pid = $1")
        .bind(first)
        .fetch_one(&mut observer)
        .await
        .unwrap();
    assert_eq!(last_query, "RESET ALL");
    assert_eq!(pid(host).await, first);

    // A session with a failed transaction is closed.
    host.server().in_one_transaction("postgres", &script("SELECT 1 / 0")).await.unwrap_err();
    ends(host, first).await;
    // The pool also closes a session in a database that might be dropped later.
    host.server().in_one_transaction("template1", &script("SELECT 1")).await.unwrap();
    let inside = "SELECT pid FROM pg_stat_activity WHERE datname = 'template1' AND usename = 'ctl_agent'";
    let inside: Option<i32> = sqlx::query_scalar(inside).fetch_optional(host.server()).await.unwrap();
    if let Some(pid) = inside {
        ends(host, pid).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_statement_ends_with_its_session() {
    let bench = TestInstance::new().await;
    let host = &bench.host;
    let asleep = async {
        loop {
            let found = sqlx::query_scalar("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
            let found: Option<i32> = found.fetch_optional(host.server()).await.unwrap();
            if let Some(pid) = found {
                return pid;
            }
        }
    };
    let given_up = tokio::select! {
        ended = sqlx::query("SELECT pg_sleep(3600)").execute(host.server()) => panic!("the statement ended early: {ended:?}"),
        pid = asleep => pid,
    };
    ends(host, given_up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_pooled_sessions_cause_no_errors_when_postgresql_restarts_or_stops() {
    let bench = TestInstance::new().await;
    let (host, case) = (&bench.host, TestTenant::new(&bench, "ehr"));
    case.forward("create_roles").await.unwrap();
    tokio::join!(pid(host), pid(host), pid(host));
    fixture::quit(&bench.settings.data_dir);
    while host.is_up().await {}
    host.supervisor().ensure_running().await.unwrap();
    case.forward("create_database").await.unwrap();
    tokio::join!(pid(host), pid(host), pid(host));
    host.supervisor().stop().await.unwrap();
}
