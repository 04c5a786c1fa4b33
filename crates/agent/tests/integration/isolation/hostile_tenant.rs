//! Tests how the agent copes with a tenant that abuses its own privileges against the instance or other tenants' roles.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use reeve_agent::credentials::Login;
use reeve_agent::steps::Context;
use reeve_database::error;
use reeve_database::scram::random_password;
use reeve_database::tenant::Slot;
use reeve_host::Host;
use reeve_host::tasks::Tasks;
use sqlx::{AssertSqlSafe, PgConnection};

use crate::fixture::{self, TestInstance, TestTenant, forward};

/// Long enough that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The SQLSTATE of a terminated session.
const ENDED: &str = "57P01";

/// Creates a tenant with HBA rules, and applies `schema` as its only migration.
async fn tenant(bench: &TestInstance, schema: &str) -> TestTenant {
    let mut case = TestTenant::new(bench, "ehr");
    case.tenant.connection_limit = 20;
    let schema = schema.replace("{own}", case.tenant.id.as_str());
    // The code that reads a channel's folder refuses grants to named roles. Wrap the schema in dynamic SQL to get
    // past that check.
    let schema = format!("DO $file$ BEGIN EXECUTE $sql${schema}$sql$; END $file$");
    let case = case.with_files(bench, "own", &[("V001__x.sql", &schema)]);
    for step in ["create_roles", "create_database", "open_doors", "migrate"] {
        case.forward(step).await.unwrap();
    }
    case
}

async fn log_in(case: &TestTenant, login: &Login) -> Option<PgConnection> {
    let session = case.host.as_tenant(&case.tenant.id, login.slot.ending(), &login.password);
    let mut session = session.await.ok()?;
    let for_ever =
        "SET lock_timeout = 0; SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0";
    run(&mut session, for_ever).await.ok()?;
    Some(session)
}

/// Runs SQL, and returns the SQLSTATE of its error. A closed socket counts as a terminated session.
async fn run(session: &mut PgConnection, sql: &str) -> Result<(), String> {
    let sql = sqlx::raw_sql(AssertSqlSafe(sql.to_owned())).execute(session).await;
    sql.map(drop).map_err(|error| error::sqlstate_of(&error).unwrap_or_else(|| ENDED.to_owned()))
}

fn rule_on(catalog: &str) -> String {
    format!("CREATE RULE r AS ON INSERT TO pg_catalog.{catalog} DO NOTHING")
}

/// A session whose open transaction has read several catalogs.
async fn reader(case: &TestTenant) -> PgConnection {
    let mut reader = log_in(case, &case.login).await.unwrap();
    run(&mut reader, "BEGIN; SELECT FROM pg_roles; SELECT FROM pg_database; SELECT FROM pg_class")
        .await
        .unwrap();
    reader
}

/// Runs a statement that waits for a lock until something interrupts it. Returns the SQLSTATE of the resulting error.
async fn outcome_of(case: &TestTenant, sql: &str) -> String {
    let mut locker = log_in(case, &case.login).await.unwrap();
    let result = tokio::time::timeout(TIMEOUT, run(&mut locker, sql)).await;
    result.expect("the statement still waits for its lock, and blocks other sessions").unwrap_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_terminated_for_locking_a_catalog_but_not_for_waiting_on_a_row_lock() {
    let bench = TestInstance::new().await;
    let hidden = format!(
        "CREATE FUNCTION hidden() RETURNS void LANGUAGE plpgsql AS $$ BEGIN {}; END $$",
        rule_on("pg_authid")
    );
    let hostile = tenant(&bench, &hidden).await;
    let _reader = reader(&hostile).await;
    // `CREATE RULE` runs inside a function here, so the backend's process title does not show it. The agent must
    // still terminate the session.
    assert_eq!(outcome_of(&hostile, "SELECT public.hidden()").await, ENDED);

    let neighbour = tenant(&bench, "CREATE TABLE beds (id int); INSERT INTO beds VALUES (1)").await;
    let mut first = log_in(&neighbour, &neighbour.login).await.unwrap();
    let mut second = log_in(&neighbour, &neighbour.login).await.unwrap();
    run(&mut first, "BEGIN; UPDATE public.beds SET id = 2").await.unwrap();
    let meanwhile = async {
        let trigger = "CREATE TRIGGER t BEFORE UPDATE ON pg_catalog.pg_authid \
                       EXECUTE FUNCTION suppress_redundant_updates_trigger()";
        let mut writer = log_in(&hostile, &hostile.login).await.unwrap();
        run(&mut writer, "BEGIN; PREPARE p AS DELETE FROM pg_catalog.pg_authid").await.unwrap();
        assert_eq!(outcome_of(&hostile, trigger).await, ENDED);
        for catalog in ["pg_authid", "pg_database", "pg_class"] {
            assert_eq!(outcome_of(&hostile, &rule_on(catalog)).await, ENDED, "{catalog}");
        }
        run(&mut first, "COMMIT").await.unwrap();
    };
    let (waited, ()) = tokio::join!(run(&mut second, "UPDATE public.beds SET id = 3"), meanwhile);
    assert_eq!(waited, Ok(()));
    assert!(bench.host.lock_watchdog().lockers_ended() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_keeps_its_lock_by_not_reading_its_error_is_disconnected() {
    let bench = TestInstance::new().await;
    let case = tenant(&bench, "CREATE TABLE beds (id int)").await;
    let mut locker = log_in(&case, &case.login).await.unwrap();
    let mut control = bench.host.server().control("postgres").await.unwrap();
    let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut locker).await.unwrap();
    // The error message quotes the 30 MiB literal, so it does not fit into the socket buffers. The backend blocks on
    // sending the message while it still holds the lock.
    let condition = format!(" WHERE '{}'::int = 1 DO NOTHING", "x".repeat(30 << 20));
    let rule = rule_on("pg_authid").replace(" DO NOTHING", &condition);
    let mut statement = Box::pin(run(&mut locker, &rule));
    let has_it = "SELECT count(*) FROM pg_stat_get_activity($1) WHERE query LIKE 'CREATE RULE%'";
    let is_there = || bench.host.postmaster().processes().unwrap().contains(&pid);
    // Send the statement, and stop reading from the socket as soon as PostgreSQL has received the whole statement.
    let held = async {
        loop {
            let active: i64 = sqlx::query_scalar(has_it).bind(pid).fetch_one(&mut control).await.unwrap();
            if active > 0 || !is_there() {
                break;
            }
            if let std::task::Poll::Ready(result) = futures::poll!(&mut statement) {
                // The watchdog may terminate the backend before the backend begins to send the error.
                assert_ne!(
                    result.unwrap_err(),
                    "22P02",
                    "the client read the error, so the lock was not held"
                );
                break;
            }
        }
        while is_there() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, held).await.expect("the session still holds its lock");
    bench.host.server().control("postgres").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leaked_login_that_keeps_locking_catalogs_is_still_retired() {
    let bench = TestInstance::new().await;
    let mut case = tenant(&bench, "CREATE TABLE beds (id int)").await;
    let _reader = reader(&case).await;
    let next = Login { slot: Slot::B, password: random_password() };
    let stolen = std::mem::replace(&mut case.login, next);
    let thief = async |catalog| loop {
        if let Some(mut session) = log_in(&case, &stolen).await {
            run(&mut session, &rule_on(catalog)).await.unwrap_err();
        }
    };
    let changed = async {
        while bench.host.lock_watchdog().lockers_ended() == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let mut published = case.tenant.clone();
        published.active_slot = Slot::B;
        for (step, tenant) in [("prepare_login", &case.tenant), ("retire_login", &published)] {
            let context = Context { tenant, leaked: true, ..case.context() };
            // Retry, as the registry would.
            while let Err(error) = forward(step, &context).await {
                assert!(!error.is_permanent(), "{step}: {error}");
            }
        }
    };
    tokio::select! {
        changed = tokio::time::timeout(TIMEOUT, changed) => changed.expect("the step was blocked"),
        _ = futures::future::join_all(["pg_authid", "pg_authid", "pg_class"].map(thief)) => unreachable!(),
    }
    assert!(log_in(&case, &stolen).await.is_none());
    assert!(log_in(&case, &case.login).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_can_start_while_a_catalog_lock_blocks_all_logins() {
    let mut bench = TestInstance::new().await;
    let case = tenant(&bench, "CREATE TABLE beds (id int)").await;
    let (_reader, mut locker) = (reader(&case).await, log_in(&case, &case.login).await.unwrap());
    // Stop the first agent's lock watchdog by dropping its `Host`. Another instance's `Host` takes its place in
    // `bench`.
    let other = TestInstance::new().await;
    let mut control = bench.host.server().control("postgres").await.unwrap();
    bench.host = other.host.clone();
    drop(case);
    let left = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'reeve-agent %'";
    while sqlx::query_scalar::<_, i64>(left).fetch_one(&mut control).await.unwrap() > 1 {}
    let rule = rule_on("pg_authid");
    let starts = async {
        let options = sqlx::postgres::PgConnectOptions::new_without_pgpass();
        let options = options.socket(&bench.settings.socket_dir).port(bench.settings.port);
        let options = options.username("ctl_agent").database("postgres");
        let connect = async || {
            tokio::time::timeout(Duration::from_secs(2), sqlx::ConnectOptions::connect(&options)).await
        };
        while connect().await.is_ok() {}
        Host::start(bench.settings.clone(), Tasks::default()).await.unwrap()
    };
    let both = async { tokio::join!(run(&mut locker, &rule), starts) };
    let (result, host) = tokio::time::timeout(TIMEOUT, both).await.unwrap();
    assert_eq!(result.unwrap_err(), ENDED);
    assert!(host.lock_watchdog().lockers_ended() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_neighbours_indirect_or_repeated_grants_do_not_block_dropping_roles() {
    let bench = TestInstance::new().await;
    let gone = TestTenant::new(&bench, "ehr");
    gone.forward("create_roles").await.unwrap();
    gone.forward("create_database").await.unwrap();
    let objects = [
        ("SELECT, UPDATE", r#"TABLE "odd ""one"."a; b""#),
        (r#"INSERT ("c d")"#, r#"TABLE "odd ""one"."a; b""#),
        ("USAGE", r#"SEQUENCE "odd ""one".s"#),
        ("USAGE", r#"TYPE "odd ""one".e"#),
        ("EXECUTE", r#"FUNCTION "odd ""one".f("odd ""one".e)"#),
        ("CREATE, USAGE", r#"SCHEMA "odd ""one""#),
    ];
    let to = |grantee: &str| objects.map(|(what, on)| format!("GRANT {what} ON {on} TO {grantee};")).concat();
    let schema = format!(
        r#"CREATE SCHEMA "odd ""one"; CREATE TABLE "odd ""one"."a; b" ("c d" int); CREATE SEQUENCE "odd ""one".s;
        CREATE TYPE "odd ""one".e AS ENUM (); CREATE FUNCTION "odd ""one".f("odd ""one".e) RETURNS int RETURN 1;
        CREATE SCHEMA shut; CREATE TABLE shut.t (); GRANT USAGE ON SCHEMA shut TO {{own}};
        GRANT SELECT ON shut.t TO {{own}} WITH GRANT OPTION;
        CREATE TABLE lost (c int); CREATE TABLE shared (c int);
        GRANT SELECT ON lost, shared TO {{own}} WITH GRANT OPTION; GRANT SELECT ON shared TO {{own}}_a WITH GRANT OPTION;
        CREATE FUNCTION public.shut() RETURNS void SECURITY DEFINER LANGUAGE sql AS 'REVOKE USAGE ON SCHEMA shut FROM {{own}};
            REVOKE GRANT OPTION FOR SELECT ON public.lost FROM {{own}} CASCADE; REVOKE SELECT ON public.shared FROM {{own}}_a CASCADE';
        {}"#,
        to("{own} WITH GRANT OPTION")
    );
    let neighbour = tenant(&bench, &schema).await;
    let taker = format!("{}_a", gone.tenant.id);
    let mut session = log_in(&neighbour, &neighbour.login).await.unwrap();
    let passed_on = format!(
        "{} GRANT SELECT ON shut.t, public.shared TO {taker}; GRANT SELECT (c) ON public.lost TO {taker}; SELECT public.shut()",
        to(&taker)
    );
    run(&mut session, &passed_on).await.unwrap();

    let given = AtomicU64::new(0);
    let gives = async || loop {
        let Some(mut session) = log_in(&neighbour, &neighbour.login).await else {
            continue;
        };
        let again = format!("ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO {taker}");
        while run(&mut session, &again).await.is_ok() {
            given.fetch_add(1, Ordering::Relaxed);
        }
    };
    let leaves = async {
        while given.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        gone.undo_all().await;
    };
    tokio::select! {
        left = tokio::time::timeout(TIMEOUT, leaves) => left.unwrap(),
        () = gives() => unreachable!(),
    }
    // The neighbour's own privileges are unchanged.
    let mut session = log_in(&neighbour, &neighbour.login).await.unwrap();
    run(&mut session, r#"SELECT FROM "odd ""one"."a; b", public.lost, public.shared"#).await.unwrap();
    assert_eq!(run(&mut session, "SELECT FROM pg_authid").await.unwrap_err(), fixture::FORBIDDEN);
    let may = "SELECT has_column_privilege('public.lost', 'c', 'SELECT WITH GRANT OPTION')::text";
    assert_eq!(neighbour.query(may).await, ["false"]);
    neighbour.undo_all().await;
}
