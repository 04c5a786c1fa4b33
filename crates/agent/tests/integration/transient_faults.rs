//! Tests that the agent promptly reports faults such as a full disk or a hung step, and that work resumes when the
//! fault clears.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use reeve_agent::credentials::Login;
use reeve_agent::executor::StepExecutor;
use reeve_agent::executor::fence::Fence;
use reeve_agent::executor::journal::Journal;
use reeve_database::tenant::Slot;
use reeve_proto::v1::step_key::Direction;
use reeve_proto::v1::step_report::Outcome as Reported;
use reeve_proto::v1::{StepOrder, StepReport};
use sqlx::{Connection, PgConnection};
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::fixture::{self, FixedCredential, TestInstance, TestTenant, allowed, order, perform};

/// A small tmpfs, unmounted on drop. Mounting it needs root.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn at(folder: PathBuf) -> SmallDisk {
        std::fs::create_dir_all(&folder).unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=192m,mode=0755", "tmpfs"])
            .arg(&folder)
            .status();
        assert!(mounted.unwrap().success(), "mounting needs root");
        SmallDisk(folder)
    }

    /// Writes a file until the disk is full.
    fn fill(&self) {
        let mut file = File::create(self.0.join("filler")).unwrap();
        while file.write_all(&[7; 64 << 10]).is_ok() {}
    }

    fn clear(&self) {
        std::fs::remove_file(self.0.join("filler")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a process that is about to exit may still be using the file system.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_causes_a_retryable_error_but_no_data_loss_or_leftovers() {
    let folder = tempfile::tempdir().unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(folder.path(), mode).unwrap();
    let disk = SmallDisk::at(folder.path().join("disk"));
    let bench = TestInstance::with_data_in(disk.0.join("pg")).await;
    let (served, late) = (TestTenant::new(&bench, "ehr"), TestTenant::new(&bench, "ehr"));
    served.onboard().await;
    late.forward("create_roles").await.unwrap();

    disk.fill();
    for _ in 0..2 {
        let error = late.forward("create_database").await.unwrap_err();
        assert!(!error.is_permanent(), "a full disk must be retryable: {error}");
        // PostgreSQL stops if it cannot write its WAL, so the error can also be a lost connection.
        let code = error.code().to_owned();
        assert!(
            code.starts_with("53")
                || code.starts_with("57")
                || code.starts_with("58")
                || code == "CONNECTION",
            "{code}: {error}"
        );
    }
    disk.clear();
    bench.host.supervisor().ensure_running().await.unwrap();
    late.onboard().await;
    served.forward("probe").await.unwrap();

    // An undo may also fail on a full disk. Once space is freed, the undo succeeds and leaves nothing behind.
    disk.fill();
    // Ignore the result, since `undo_all` repeats this undo below.
    let _ = crate::fixture::undo("create_database", &late.context()).await;
    disk.clear();
    bench.host.supervisor().ensure_running().await.unwrap();
    late.undo_all().await;
    served.forward("probe").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_step_times_out_and_leaves_no_session_behind() {
    let bench = TestInstance::new().await;
    let case = TestTenant::onboarded(&bench).await;
    let folder = tempfile::tempdir().unwrap();
    let executor = executor(&bench, &case, folder.path());
    let holder = hold_up(&bench, &case).await;
    let limit = Duration::from_secs(2);
    let began = Instant::now();
    let hung: StepReport = perform(&executor, &order(&case, (3, "migrate"), 1, limit)).await.unwrap();
    assert!(began.elapsed() >= limit, "the step timed out early");
    assert_eq!(hung.outcome(), Reported::Retry, "{hung:?}");
    assert_eq!(hung.code, "TIMEOUT");
    assert_eq!(hung.error, "did not finish within 2 s");
    // If the same attempt is requested again, the executor returns the report that it saved in its journal.
    let again = perform(&executor, &order(&case, (3, "migrate"), 1, limit)).await.unwrap();
    assert_eq!(again, hung);

    holder.close().await.unwrap();
    let done = perform(&executor, &order(&case, (3, "migrate"), 2, limit * 30)).await.unwrap();
    assert_eq!(done.outcome(), Reported::AlreadyTrue, "{done:?}");
    assert_eq!(migrating(&bench).await, 0, "the hung attempt's session is still open");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_step_is_abandoned_when_its_operation_rolls_back() {
    let bench = TestInstance::new().await;
    let case = TestTenant::onboarded(&bench).await;
    let folder = tempfile::tempdir().unwrap();
    let executor = executor(&bench, &case, folder.path());
    let _holder = hold_up(&bench, &case).await;
    let hangs = order(&case, (3, "migrate"), 1, Duration::from_secs(600));
    let mut back = order(&case, (2, "open_doors"), 1, Duration::from_secs(60));
    back.key.as_mut().unwrap().direction = Direction::Undo.into();

    let rolls_back = async {
        while migrating(&bench).await == 0 {}
        perform(&executor, &back).await.unwrap()
    };
    let both = async { tokio::join!(perform(&executor, &hangs), rolls_back) };
    let both = tokio::time::timeout(Duration::from_secs(60), both).await;
    let (hung, undone) = both.expect("the undo waited for the hung step");
    let hung = hung.unwrap();
    assert_eq!((hung.outcome(), hung.code.as_str()), (Reported::Retry, "OVERTAKEN"), "{hung:?}");
    assert_eq!(undone.outcome(), Reported::Done, "{undone:?}");
    assert_eq!(migrating(&bench).await, 0, "the hung attempt's session is still open");
}

/// A migration that alters its own role and then hangs. Its transaction stays open even after the client has
/// disconnected.
const STUCK: &str = "SET client_connection_check_interval = 0; SET ROLE NONE; \
    DO $$ BEGIN ALTER ROLE CURRENT_USER PASSWORD 'mine'; END $$; SELECT pg_sleep(3600);";

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_migration_that_locks_its_own_role_does_not_block_the_next_attempt() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::new(&bench, "ehr").with_files(&bench, "own", &[("V001__x.sql", STUCK)]);
    for step in ["create_roles", "create_database", "open_doors"] {
        case.forward(step).await.unwrap();
    }
    tokio::select! {
        ended = case.forward("migrate") => panic!("the migration did not hang: {ended:?}"),
        () = async { while sleeping(&bench).await == 0 {} } => {}
    }
    assert_eq!(sleeping(&bench).await, 1, "the session must outlive its attempt");
    case = case.with_files(&bench, "own", &[("V001__x.sql", "CREATE TABLE a ();")]);
    case.forward("migrate").await.unwrap();
    assert_eq!(sleeping(&bench).await, 0);
}

/// The number of sessions in `pg_sleep`.
async fn sleeping(bench: &TestInstance) -> i64 {
    let mut session = bench.host.server().control("postgres").await.unwrap();
    sqlx::query_scalar("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        .fetch_one(&mut session)
        .await
        .unwrap()
}

/// Creates an executor that keeps its journal and its fence file in `folder`.
fn executor(bench: &TestInstance, case: &TestTenant, folder: &Path) -> Arc<StepExecutor> {
    let given =
        FixedCredential(Login { slot: Slot::A, password: Zeroizing::new(case.login.password.to_string()) });
    Arc::new(StepExecutor::new(
        bench.host.clone(),
        Journal::open(folder).unwrap(),
        Fence::open(folder).unwrap(),
        case.channels(),
        Arc::new(given),
        allowed(),
    ))
}

/// Blocks the tenant's migrations until the returned session ends.
async fn hold_up(bench: &TestInstance, case: &TestTenant) -> PgConnection {
    let mut holder = bench.host.server().control(case.tenant.id.as_str()).await.unwrap();
    sqlx::raw_sql("BEGIN; LOCK TABLE _reeve.schema_migrations").execute(&mut holder).await.unwrap();
    holder
}

/// The number of migration sessions.
async fn migrating(bench: &TestInstance) -> i64 {
    let mut session = bench.host.server().control("postgres").await.unwrap();
    sqlx::query_scalar("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'reeve-migrate'")
        .fetch_one(&mut session)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outcome_that_cannot_be_journaled_is_not_reported_as_done() {
    let bench = TestInstance::new().await;
    let case = TestTenant::new(&bench, "ehr");
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::at(folder.path().join("disk"));
    let executor = executor(&bench, &case, &disk.0);
    let limit = Duration::from_secs(3);
    let ask = |step, attempt| {
        let (executor, order) = (executor.clone(), order(&case, step, attempt, limit));
        async move { perform(&executor, &order).await.unwrap() }
    };
    // The executor must save an order's new epoch before it runs the step. The disk is full, so the step does not run.
    disk.fill();
    let refused = ask((0, "create_roles"), 1).await;
    assert_eq!((refused.outcome(), refused.code.as_str()), (Reported::Retry, "AGENT_DISK"), "{refused:?}");
    assert!(refused.error.contains("the new epoch") && refused.error.contains("No space"), "{refused:?}");
    assert_eq!(roles_of(&bench, &case).await, 0, "an order ran before its epoch was saved");

    disk.clear();
    let done = ask((0, "create_roles"), 2).await;
    assert_eq!(done.outcome(), Reported::Done, "{done:?}");
    assert!(roles_of(&bench, &case).await > 0);
    disk.fill();
    let lost = ask((1, "create_database"), 1).await;
    assert_eq!((lost.outcome(), lost.code.as_str()), (Reported::Retry, "AGENT_DISK"), "{lost:?}");
    assert!(lost.error.contains("the outcome"), "{lost:?}");
    let report = ask((0, "create_roles"), 2).await;
    assert_eq!(report, done, "the earlier outcome is still recalled");

    // Space is freed within the timeout, so the second attempt succeeds. It reports `AlreadyTrue`, because the first
    // attempt created the database and failed only to journal its outcome.
    let waits = tokio::spawn(ask((1, "create_database"), 2));
    disk.clear();
    let found = waits.await.unwrap();
    assert_eq!(found.outcome(), Reported::AlreadyTrue, "{found:?}");
    let reopened = Journal::open(&disk.0).unwrap();
    assert_eq!(reopened.recall(found.key.as_ref().unwrap()), Some(found), "the reported outcome is on disk");
}

async fn roles_of(bench: &TestInstance, case: &TestTenant) -> i64 {
    let mut session = bench.host.server().control("postgres").await.unwrap();
    let roles = sqlx::query_scalar("SELECT count(*) FROM pg_roles WHERE rolname LIKE $1 || '%'");
    let roles = roles.bind(case.tenant.id.to_string());
    roles.fetch_one(&mut session).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_waits_within_its_timeout_for_a_server_that_is_down_or_full() {
    let bench = TestInstance::set(|settings| settings.max_connections = 20).await;
    let case = TestTenant::new(&bench, "ehr");
    let folder = tempfile::tempdir().unwrap();
    let executor = executor(&bench, &case, folder.path());
    let (roles, database) = ((0, "create_roles"), (1, "create_database"));
    fixture::quit(&bench.settings.data_dir);
    while bench.host.is_up().await {}
    let away = "PostgreSQL does not answer: see its log";
    assert_waits_and_fails(&executor, &case, roles, ("CONNECTION", away)).await;

    // If PostgreSQL is back within the timeout, the attempt succeeds.
    let waits = tokio::spawn(try_again(executor.clone(), order(&case, roles, 2, MINUTE)));
    bench.host.supervisor().ensure_running().await.unwrap();
    let done = waits.await.unwrap();
    assert_eq!(done.outcome(), Reported::Done, "{done:?}");
    assert_eq!(done.proof[0], format!("attempt 1 failed: {away}"));
    assert_eq!(roles_of(&bench, &case).await, 5);

    // A step also waits while all connections are in use, including those reserved for the agent.
    let mut sessions = vec![bench.host.server().control("postgres").await.unwrap()];
    let kept = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pid FROM pg_lock_status()%'";
    let mut watchdogs = 0_i64;
    while sessions.len() as i64 + watchdogs < 20 {
        sessions.extend(bench.host.server().control("postgres").await);
        watchdogs = sqlx::query_scalar(kept).fetch_one(&mut sessions[0]).await.unwrap();
    }
    let full = "PostgreSQL has no free connection: close some, or raise the limit (SQLSTATE 53300)";
    assert_waits_and_fails(&executor, &case, database, ("53300", full)).await;
    let waits = tokio::spawn(try_again(executor.clone(), order(&case, database, 2, MINUTE)));
    drop(sessions);
    let done = waits.await.unwrap();
    assert_eq!(done.outcome(), Reported::Done, "{done:?}");
    assert_eq!(done.proof[0], format!("attempt 1 failed: {full}"));
}

const MINUTE: Duration = Duration::from_secs(60);

async fn try_again(executor: Arc<StepExecutor>, order: StepOrder) -> StepReport {
    perform(&executor, &order).await.unwrap()
}

/// Asserts that the first attempt waits, and then fails within its timeout with this code and message.
async fn assert_waits_and_fails(
    executor: &StepExecutor,
    case: &TestTenant,
    step: (u32, &str),
    why: (&str, &str),
) {
    let (limit, began) = (Duration::from_secs(3), Instant::now());
    let refused = perform(executor, &order(case, step, 1, limit)).await.unwrap();
    assert_eq!(
        (refused.outcome(), refused.code.as_str(), refused.error.as_str()),
        (Reported::Retry, why.0, why.1)
    );
    let took = began.elapsed();
    assert!(limit / 2 < took && took < limit, "{took:?}: must wait, but fail within the timeout");
}
