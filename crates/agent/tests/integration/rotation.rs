//! Tests credential rotation. At every moment, the intended logins must work and all others must fail, even if the
//! tenant interferes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use reeve_agent::credentials::Login;
use reeve_agent::steps::Context;
use reeve_database::Error;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_database::scram::{random_password, verifier};
use reeve_database::tenant::Slot;
use reeve_host::Host;
use reeve_host::outcome::Outcome;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, PgConnection};

use crate::fixture::{TestInstance, TestTenant, forward, undo};

/// Long enough that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);

fn next(case: &TestTenant) -> Login {
    Login { slot: case.tenant.active_slot.other(), password: random_password() }
}

/// Switches `case.login` to the tenant's inactive slot with a new password, and runs `prepare_login`. Returns the
/// former login.
async fn prepare(case: &mut TestTenant) -> Login {
    let next = next(case);
    let former = std::mem::replace(&mut case.login, next);
    case.forward("prepare_login").await.unwrap();
    former
}

/// Makes the prepared login the active login, as the registry does when it publishes the new credential.
fn publish(case: &mut TestTenant) {
    case.tenant.active_slot = case.login.slot;
    case.tenant.credential_version += 1;
}

async fn log_in(case: &TestTenant, login: &Login) -> Result<PgConnection, Error> {
    case.host.as_tenant(&case.tenant.id, login.slot.ending(), &login.password).await
}

async fn lets_in(case: &TestTenant, login: &Login) -> bool {
    log_in(case, login).await.is_ok()
}

/// Returns the slots whose role has `LOGIN` or a password.
async fn usable(host: &Host, case: &TestTenant) -> Vec<Slot> {
    let mut session = host.server().control("postgres").await.unwrap();
    let mut usable = Vec::new();
    for slot in [Slot::A, Slot::B] {
        let is: bool = sqlx::query_scalar(
            "SELECT rolcanlogin OR rolpassword IS NOT NULL FROM pg_authid WHERE rolname = $1",
        )
        .bind(Ident::role(&case.tenant.id, slot.ending()).as_str())
        .fetch_one(&mut session)
        .await
        .unwrap();
        usable.extend(is.then_some(slot));
    }
    usable
}

/// The test cases below share one instance. Each case has its own tenant.
#[tokio::test(flavor = "multi_thread")]
async fn rotations_can_be_repeated_repaired_and_undone() {
    let bench = TestInstance::new().await;
    Box::pin(the_logins_alternate_and_both_work_until_the_former_is_retired(&bench)).await;
    Box::pin(a_password_that_was_saved_but_never_set_is_set_by_the_next_attempt(&bench)).await;
    Box::pin(a_changed_password_is_reset_and_only_the_blocking_session_is_ended(&bench)).await;
    Box::pin(a_logins_own_settings_are_reset_before_it_is_used_again(&bench)).await;
    Box::pin(undoing_a_rotation_leaves_only_the_active_login(&bench)).await;
}

async fn the_logins_alternate_and_both_work_until_the_former_is_retired(bench: &TestInstance) {
    let mut case = TestTenant::onboarded(bench).await;
    for _ in 0..3 {
        let former = prepare(&mut case).await;
        assert!(lets_in(&case, &former).await && lets_in(&case, &case.login).await);
        case.forward("audit").await.unwrap();
        let mut inside = log_in(&case, &former).await.unwrap();
        // Repeating the step, as after a crash, changes nothing.
        let again = case.forward("prepare_login").await.unwrap();
        assert!(matches!(again, Outcome::AlreadyTrue(_)), "{again:?}");

        publish(&mut case);
        let Outcome::Done(proof) = case.forward("retire_login").await.unwrap() else {
            panic!("the step must report that it disabled the former login")
        };
        assert!(proof.lines[0].contains("is the only one"), "{proof:?}");
        assert!(
            sqlx::query("SELECT 1").execute(&mut inside).await.is_err(),
            "the session was not terminated"
        );
        assert!(!lets_in(&case, &former).await && lets_in(&case, &case.login).await);
        assert_eq!(usable(&bench.host, &case).await, [case.login.slot]);
        let again = case.forward("retire_login").await.unwrap();
        assert!(matches!(again, Outcome::AlreadyTrue(_)), "{again:?}");
        case.forward("audit").await.unwrap();
        case.forward("probe").await.unwrap();
    }
    case.undo_all().await;
}

async fn undoing_a_rotation_leaves_only_the_active_login(bench: &TestInstance) {
    let mut case = TestTenant::onboarded(bench).await;
    let former = prepare(&mut case).await;
    let mut early = log_in(&case, &case.login).await.unwrap();
    undo("prepare_login", &case.context()).await.unwrap();
    assert!(lets_in(&case, &former).await && !lets_in(&case, &case.login).await);
    assert!(sqlx::query("SELECT 1").execute(&mut early).await.is_err());
    assert_eq!(usable(&bench.host, &case).await, [Slot::A]);
    // An undo succeeds even if there is nothing to undo.
    undo("prepare_login", &case.context()).await.unwrap();

    // A new password can be prepared after an undo. Preparing another password then replaces the unpublished password.
    case.login = next(&case);
    case.forward("prepare_login").await.unwrap();
    let newer = next(&case);
    let abandoned = std::mem::replace(&mut case.login, newer);
    case.forward("prepare_login").await.unwrap();
    assert!(!lets_in(&case, &abandoned).await && lets_in(&case, &case.login).await);
    case.login.slot = case.tenant.active_slot;
    let refused = case.forward("prepare_login").await.unwrap_err();
    assert!(refused.is_permanent(), "preparing the login in use must fail permanently: {refused}");
}

async fn a_logins_own_settings_are_reset_before_it_is_used_again(bench: &TestInstance) {
    let mut case = TestTenant::onboarded(bench).await;
    let mut session = log_in(&case, &case.login).await.unwrap();
    for sql in [
        "ALTER ROLE CURRENT_USER SET default_transaction_read_only = on",
        "ALTER ROLE CURRENT_USER SET statement_timeout = '1ms'",
    ] {
        sqlx::query(sql).execute(&mut session).await.unwrap();
    }
    for _ in 0..2 {
        prepare(&mut case).await;
        publish(&mut case);
        case.forward("retire_login").await.unwrap();
    }
    assert_eq!(case.login.slot, Slot::A);
    let mut control = bench.host.server().control("postgres").await.unwrap();
    let kept: i64 = sqlx::query_scalar(
        "SELECT count(*) FROM pg_db_role_setting s JOIN pg_roles r ON r.oid = s.setrole WHERE r.rolname = $1",
    )
    .bind(Ident::role(&case.tenant.id, RoleSuffix::A).as_str())
    .fetch_one(&mut control)
    .await
    .unwrap();
    assert_eq!(kept, 0);
}

/// Reconnects with the former password in a loop, and locks its own role's row each time.
async fn hold_on(case: Arc<(TestTenant, Login)>, stop: Arc<AtomicBool>, held: Arc<AtomicU64>) {
    while !stop.load(Ordering::SeqCst) {
        let (case, former) = &*case;
        let Ok(mut session) = log_in(case, former).await else {
            continue;
        };
        let mut run = async |sql: &'static str| sqlx::query(sql).execute(&mut session).await.is_ok();
        if run("BEGIN").await && run("ALTER ROLE CURRENT_USER SET work_mem = '5MB'").await {
            held.fetch_add(1, Ordering::SeqCst);
            run("SELECT pg_sleep(3600)").await;
        }
    }
}

/// Asserts that the former login is retired although the tasks in `against` try to prevent it. Then stops those tasks.
async fn assert_retires(
    bench: &TestInstance,
    shared: &(TestTenant, Login),
    stop: &AtomicBool,
    against: Vec<tokio::task::JoinHandle<()>>,
) {
    let (case, former) = shared;
    let retired = tokio::time::timeout(TIMEOUT, case.forward("retire_login")).await;
    retired.expect("the step was blocked").unwrap();
    assert!(!lets_in(case, former).await && lets_in(case, &case.login).await);
    assert_eq!(usable(&bench.host, case).await, [Slot::B]);
    stop.store(true, Ordering::SeqCst);
    for one in against {
        one.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_cannot_block_a_rotation_by_locking_its_role() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::onboarded(&bench).await;
    let former = prepare(&mut case).await;
    publish(&mut case);
    let mut sleeper = log_in(&case, &former).await.unwrap();
    let mut transaction = sleeper.begin().await.unwrap();
    sqlx::query("ALTER ROLE CURRENT_USER PASSWORD 'mine'").execute(&mut *transaction).await.unwrap();

    let (stop, held) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let shared = Arc::new((case, former));
    let holders: Vec<_> =
        (0..3).map(|_| tokio::spawn(hold_on(shared.clone(), stop.clone(), held.clone()))).collect();
    assert_retires(&bench, &shared, &stop, holders).await;
}

/// Returns options for a connection that pauses after authentication. During the pause, `pg_stat_activity` does not
/// show the session yet.
fn slow_login(bench: &TestInstance, case: &TestTenant, login: &Login, seconds: u32) -> PgConnectOptions {
    PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(bench.settings.port)
        .username(Ident::role(&case.tenant.id, login.slot.ending()).as_str())
        .password(&login.password)
        .database(case.tenant.id.as_str())
        .options([("post_auth_delay", seconds)])
        .ssl_mode(PgSslMode::VerifyFull)
        .ssl_root_cert(&bench.settings.tls.ca)
}

/// Starts a client that authenticates and then pauses. The pause lasts until `post_auth_delay` expires or PostgreSQL
/// reloads its configuration. The task returns how many queries succeeded before the session ended.
async fn paused_after_authentication(
    bench: &TestInstance,
    case: &TestTenant,
    login: &Login,
) -> tokio::task::JoinHandle<u64> {
    let options = slow_login(bench, case, login, 600);
    let waiting = tokio::spawn(async move {
        let Ok(mut session) = options.connect().await else {
            return 0;
        };
        let mut answers = 0;
        while sqlx::query("SELECT 1").execute(&mut session).await.is_ok() {
            answers += 1;
        }
        answers
    });
    let mut control = bench.host.server().control("postgres").await.unwrap();
    let starting = "SELECT count(*) FROM pg_locks WHERE locktype = 'object' AND classid = 'pg_database'::regclass \
                    AND objid = (SELECT oid FROM pg_database WHERE datname = $1)";
    loop {
        let there: i64 =
            sqlx::query_scalar(starting).bind(case.tenant.id.as_str()).fetch_one(&mut control).await.unwrap();
        if there > 0 {
            return waiting;
        }
        assert!(!waiting.is_finished(), "the client did not pause");
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_pauses_after_authentication_is_ended_too() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::onboarded(&bench).await;
    let former = prepare(&mut case).await;
    publish(&mut case);
    for (login, step) in [(&former, "retire_login"), (&case.login, "close_doors")] {
        let waiting = paused_after_authentication(&bench, &case, login).await;
        case.forward(step).await.unwrap();
        let ended = tokio::time::timeout(TIMEOUT, waiting).await;
        let answers = ended.expect("the session was not ended").unwrap();
        assert!(step != "retire_login" || answers == 0, "the retired login ran a query");
    }
    case.undo_all().await;
}

/// Logs in repeatedly with `options`, which should come from `slow_login`. Panics if a session is terminated.
async fn keep_connecting(options: PgConnectOptions, after: Duration, stop: Arc<AtomicBool>) {
    tokio::time::sleep(after).await;
    while !stop.load(Ordering::SeqCst) {
        let mut session = options.connect().await.unwrap();
        sqlx::query("SELECT 1").execute(&mut session).await.unwrap();
        session.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn allowed_clients_that_keep_connecting_neither_block_steps_nor_get_disconnected() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::onboarded(&bench).await;
    // Raise the limit to allow for sessions that are still connecting or closing, and for the agent's own login.
    case.tenant.connection_limit = 10;
    let former = prepare(&mut case).await;
    publish(&mut case);
    let stop = Arc::new(AtomicBool::new(false));
    // Stagger the clients, so that at every moment at least one client is connecting.
    let connecting: Vec<_> = [0, 400, 800]
        .map(|after| {
            let options = slow_login(&bench, &case, &case.login, 1);
            tokio::spawn(keep_connecting(options, Duration::from_millis(after), stop.clone()))
        })
        .into();
    tokio::time::sleep(Duration::from_secs(1)).await;
    for step in ["retire_login", "change_doors"] {
        let done = tokio::time::timeout(TIMEOUT, case.forward(step)).await;
        done.expect("the step was blocked").unwrap();
    }
    assert!(!lets_in(&case, &former).await);
    stop.store(true, Ordering::SeqCst);
    for one in connecting {
        one.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_leaked_login_is_retired_before_the_new_one_is_verified() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::onboarded(&bench).await;
    let former = prepare(&mut case).await;
    publish(&mut case);
    let database = Ident::of(&case.tenant.id).quoted();
    let let_in = async |is_allowed: bool| {
        let set = format!("ALTER DATABASE {database} ALLOW_CONNECTIONS {is_allowed}");
        bench.host.server().execute_outside_transaction(set).await.unwrap();
    };
    let mut inside = log_in(&case, &former).await.unwrap();
    let_in(false).await;

    let given = bench.host.desired_logins().checksums();
    case.forward("retire_login").await.unwrap_err();
    assert_eq!(usable(&bench.host, &case).await, [Slot::A, Slot::B]);
    assert_eq!(bench.host.desired_logins().checksums(), given, "the password was reset needlessly");
    sqlx::query("SELECT 1").execute(&mut inside).await.unwrap();

    let leaked = Context { leaked: true, ..case.context() };
    forward("retire_login", &leaked).await.unwrap_err();
    assert_eq!(usable(&bench.host, &case).await, [Slot::B]);
    assert!(sqlx::query("SELECT 1").execute(&mut inside).await.is_err());
    let_in(true).await;
    forward("retire_login", &leaked).await.unwrap();
    assert!(lets_in(&case, &case.login).await && !lets_in(&case, &former).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_former_login_is_retired_while_the_new_one_is_at_its_connection_limit() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::onboarded(&bench).await;
    let former = prepare(&mut case).await;
    publish(&mut case);
    let mut sessions = Vec::new();
    while let Ok(session) = log_in(&case, &case.login).await {
        sessions.push(session);
    }
    assert_eq!(sessions.len(), case.tenant.connection_limit as usize);
    case.forward("retire_login").await.unwrap();
    for session in &mut sessions {
        sqlx::query("SELECT 1").execute(session).await.unwrap();
    }
    assert!(!lets_in(&case, &former).await);
    assert_eq!(usable(&bench.host, &case).await, [Slot::B]);
}

async fn a_changed_password_is_reset_and_only_the_blocking_session_is_ended(bench: &TestInstance) {
    let mut case = TestTenant::onboarded(bench).await;
    let former = prepare(&mut case).await;
    publish(&mut case);
    let mut serves = log_in(&case, &case.login).await.unwrap();
    let mut alters = log_in(&case, &case.login).await.unwrap();
    let mine = "ALTER ROLE CURRENT_USER PASSWORD 'mine'";
    // The second change stays uncommitted, and locks the role's row.
    for sql in [mine, "BEGIN", mine] {
        sqlx::query(sql).execute(&mut alters).await.unwrap();
    }
    assert!(!lets_in(&case, &case.login).await);
    case.forward("retire_login").await.unwrap();
    assert!(lets_in(&case, &case.login).await && !lets_in(&case, &former).await);
    sqlx::query("SELECT 1").execute(&mut serves).await.unwrap();
    assert!(sqlx::query("SELECT 1").execute(&mut alters).await.is_err());
    case.forward("audit").await.unwrap();
}

async fn a_password_that_was_saved_but_never_set_is_set_by_the_next_attempt(bench: &TestInstance) {
    let mut case = TestTenant::onboarded(bench).await;
    prepare(&mut case).await;
    for step in ["prepare_login", "retire_login"] {
        // Simulate an agent that was killed after it saved the verifier's checksum, but before it set the password in
        // PostgreSQL.
        let (slot, password) = (case.login.slot, &case.login.password);
        bench.host.desired_logins().allow(&case.tenant.id, slot.ending(), &verifier(password)).unwrap();
        let found = case.forward("audit").await.unwrap_err();
        assert!(found.to_string().starts_with("F11"), "{found}");
        case.forward(step).await.unwrap();
        case.forward("audit").await.unwrap();
        assert!(lets_in(&case, &case.login).await);
        if step == "prepare_login" {
            publish(&mut case);
        }
    }
}

/// Logs in and changes the login's own password in a loop, each time in a new transaction.
async fn alter_on(shared: Arc<(TestTenant, Login)>, to: String, stop: Arc<AtomicBool>) {
    let (case, login) = &*shared;
    let set = format!("ALTER ROLE CURRENT_USER PASSWORD '{to}'");
    let goes_on = || !stop.load(Ordering::SeqCst);
    while goes_on() {
        let Ok(mut session) = log_in(case, login).await else {
            continue;
        };
        while goes_on()
            && sqlx::query("ALTER ROLE CURRENT_USER SET work_mem = '5MB'").execute(&mut session).await.is_ok()
            && sqlx::raw_sql(AssertSqlSafe(set.clone())).execute(&mut session).await.is_ok()
        {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_cannot_block_a_rotation_by_altering_its_role_repeatedly() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::onboarded(&bench).await;
    let former = prepare(&mut case).await;
    publish(&mut case);
    // Send a SCRAM verifier, as psql's `\password` does. A plain password would end up in PostgreSQL's statement log.
    let same = postgres_protocol::password::scram_sha_256(former.password.as_bytes());
    let (stop, shared) = (Arc::new(AtomicBool::new(false)), Arc::new((case, former)));
    let alterers: Vec<_> =
        (0..3).map(|_| tokio::spawn(alter_on(shared.clone(), same.clone(), stop.clone()))).collect();
    assert_retires(&bench, &shared, &stop, alterers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_former_login_is_retired_while_the_active_one_keeps_changing_its_password() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::onboarded(&bench).await;
    let former = prepare(&mut case).await;
    publish(&mut case);
    let in_use = Login { slot: case.login.slot, password: case.login.password.clone() };
    let (stop, shared) = (Arc::new(AtomicBool::new(false)), Arc::new((case, in_use)));
    let alters = tokio::spawn(alter_on(shared.clone(), "mine".to_owned(), stop.clone()));
    let (case, in_use) = &*shared;
    while lets_in(case, in_use).await {}
    let retired = tokio::time::timeout(TIMEOUT, case.forward("retire_login")).await;
    retired.expect("the step was blocked").unwrap();
    assert!(!lets_in(case, &former).await);
    assert_eq!(usable(&bench.host, case).await, [Slot::B]);

    // Once the tenant stops changing the password, the step restores the password that the registry holds.
    stop.store(true, Ordering::SeqCst);
    alters.await.unwrap();
    case.forward("retire_login").await.unwrap();
    assert!(lets_in(case, in_use).await);
}
