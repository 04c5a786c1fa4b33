//! Tests the steps that change a login. Such a step must succeed only after the streaming standbys have replayed the
//! change.

use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use reeve_agent::credentials::Login;
use reeve_agent::executor::StepExecutor;
use reeve_agent::executor::fence::Fence;
use reeve_agent::executor::journal::Journal;
use reeve_database::scram::{random_password, verifier};
use reeve_database::tenant::Slot;
use reeve_domain::values::Cidr;
use reeve_host::installation::settings::StandbyConfig;
use reeve_host::members::standbys::STANDBY;
use reeve_host::outcome::Outcome;
use reeve_proto::v1::step_report::Outcome as Reported;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection};
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::fixture::{self, FixedCredential, TestInstance, TestTenant, free_port, order, perform, undo};

/// The SQLSTATE `invalid_password`. PostgreSQL also returns it if the role has no password.
const WRONG_PASSWORD: &str = "28P01";
/// Long enough that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A streaming standby of the test's instance.
struct Standby {
    folder: tempfile::TempDir,
    port: u16,
    process: Option<Child>,
}

impl Standby {
    /// Takes a base backup of the instance over TLS as `ctl_standby`, and starts a streaming standby from that backup.
    async fn of(bench: &TestInstance, name: &str) -> Standby {
        let folder = tempfile::tempdir().unwrap();
        std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut standby = Standby { folder, port: free_port(), process: None };
        let owner = std::fs::metadata(&bench.settings.data_dir).unwrap();
        for path in [standby.data(), standby.sockets()] {
            std::fs::create_dir(&path).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).unwrap();
            chown(&path, Some(owner.uid()), Some(owner.gid())).unwrap();
        }
        let password = random_password();
        let given = format!("ALTER ROLE {STANDBY} PASSWORD '{}'", verifier(&password));
        bench.host.server().in_one_transaction("postgres", &[given]).await.unwrap();

        // Use the programs of the running instance.
        let pid = std::fs::read_to_string(bench.settings.data_dir.join("postmaster.pid")).unwrap();
        let running = std::fs::read_link(format!("/proc/{}/exe", pid.lines().next().unwrap())).unwrap();
        let program = |name: &str| {
            let mut command = Command::new(running.with_file_name(name));
            command
                .uid(owner.uid())
                .gid(owner.gid())
                .current_dir("/")
                .env("HOME", standby.folder.path())
                .arg("-D")
                .arg(standby.data());
            command
        };
        let from = format!(
            "host=127.0.0.1 port={} user={STANDBY} application_name={name} sslmode=verify-ca sslrootcert={}",
            bench.settings.port,
            bench.settings.tls.ca.display()
        );
        let copied = program("pg_basebackup")
            .args(["-R", "-c", "fast", "-C", "-S", name, "-d", &from])
            .env("PGPASSWORD", password.as_str())
            .output()
            .unwrap();
        assert!(copied.status.success(), "{}", String::from_utf8_lossy(&copied.stderr));
        let process = program("postgres")
            .arg("-k")
            .arg(standby.sockets())
            .args(["-p", &standby.port.to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        standby.process = Some(process);
        let until = Instant::now() + TIMEOUT;
        while let Err(error) = standby.control().await {
            assert!(Instant::now() < until, "standby {name} accepts no connection: {error}");
            tokio::task::yield_now().await;
        }
        standby
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("pg")
    }

    fn sockets(&self) -> PathBuf {
        self.folder.path().join("s")
    }

    async fn control(&self) -> Result<PgConnection, sqlx::Error> {
        let options = PgConnectOptions::new_without_pgpass()
            .socket(self.sockets())
            .port(self.port)
            .username("ctl_agent")
            .database("postgres")
            .ssl_mode(PgSslMode::Disable);
        options.connect().await
    }

    /// Pauses or resumes replay, and waits until that has taken effect.
    async fn replay(&self, goes_on: bool) {
        let (sql, state) = match goes_on {
            true => ("SELECT pg_wal_replay_resume()", "not paused"),
            false => ("SELECT pg_wal_replay_pause()", "paused"),
        };
        let mut session = self.control().await.unwrap();
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut session).await.unwrap();
        let until = Instant::now() + TIMEOUT;
        loop {
            let is: String = sqlx::query_scalar("SELECT pg_get_wal_replay_pause_state()")
                .fetch_one(&mut session)
                .await
                .unwrap();
            if is == state {
                return;
            }
            assert!(Instant::now() < until, "the replay state is {is:?}, expected {state:?}");
        }
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        fixture::quit(&self.data());
        if let Some(process) = &mut self.process {
            // The standby's exit status does not matter.
            let _ = process.wait();
        }
    }
}

struct Fixture {
    bench: TestInstance,
    standby: Standby,
    case: TestTenant,
}

impl Fixture {
    async fn new(late: &[&str]) -> Fixture {
        let standbys = StandbyConfig {
            from: vec![Cidr::parse("127.0.0.1/32").unwrap()],
            late: late.iter().map(|name| (*name).to_owned()).collect(),
        };
        let bench = TestInstance::set(|settings| settings.standbys = standbys).await;
        let case = TestTenant::onboarded(&bench).await;
        let standby = Standby::of(&bench, "ward").await;
        Fixture { bench, standby, case }
    }

    /// Connects to the standby over TLS. The error is the SQLSTATE.
    async fn enters_standby(&self, login: &Login) -> Result<(), String> {
        let database = self.case.tenant.id.as_str();
        let entered = self.bench.enter_at(self.standby.port, &self.case, login, database);
        let mut session = entered.await?;
        let follows: bool =
            sqlx::query_scalar("SELECT pg_is_in_recovery()").fetch_one(&mut session).await.unwrap();
        assert!(follows, "the server is not a standby");
        Ok(())
    }

    /// Switches to a new login with a random password, and returns the former one.
    fn next_login(&mut self) -> Login {
        let next = Login { slot: self.case.tenant.active_slot.other(), password: random_password() };
        std::mem::replace(&mut self.case.login, next)
    }

    fn publish(&mut self) {
        self.case.tenant.active_slot = self.case.login.slot;
        self.case.tenant.credential_version += 1;
    }
}

fn lines(outcome: Outcome) -> String {
    let (Outcome::Done(proof) | Outcome::AlreadyTrue(proof)) = outcome;
    proof.lines.join("\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn preparing_and_retiring_a_login_wait_for_every_standby() {
    let mut fixture = Fixture::new(&[]).await;
    fixture.case.forward("audit").await.unwrap();
    fixture.standby.replay(false).await;
    let former = fixture.next_login();
    let behind = fixture.case.forward("prepare_login").await.unwrap_err();
    assert!(!behind.is_permanent() && behind.code() == "STANDBY_BEHIND", "{behind}");
    assert_eq!(behind.to_string(), "1 of 1 standbys are behind: ward at 127.0.0.1");
    let lags = fixture.bench.host.standby_lags().await.unwrap();
    assert!(matches!(&lags[..], [lag] if lag.name == "ward" && lag.bytes > 0), "{lags:?}");
    assert_eq!(fixture.enters_standby(&fixture.case.login).await, Err(WRONG_PASSWORD.to_owned()));
    fixture.enters_standby(&former).await.unwrap();
    // The undo does not wait for the paused standby, because no client has received the new password.
    undo("prepare_login", &fixture.case.context()).await.unwrap();

    fixture.next_login();
    fixture.standby.replay(true).await;
    fixture.case.timeout = Duration::from_secs(60);
    let proof = lines(fixture.case.forward("prepare_login").await.unwrap());
    assert!(proof.ends_with("standbys: 1 of 1 have replayed the change: ward at 127.0.0.1"), "{proof}");
    fixture.enters_standby(&fixture.case.login).await.unwrap();
    fixture.publish();

    fixture.standby.replay(false).await;
    fixture.case.timeout = Duration::from_secs(1);
    let behind = fixture.case.forward("retire_login").await.unwrap_err();
    assert_eq!(behind.code(), "STANDBY_BEHIND");
    fixture.enters_standby(&former).await.unwrap();
    fixture.standby.replay(true).await;
    fixture.case.timeout = Duration::from_secs(60);
    let proof = lines(fixture.case.forward("retire_login").await.unwrap());
    let id = &fixture.case.tenant.id;
    let inside = format!("standbys: open sessions of {id}_a are not terminated on unmanaged standbys");
    assert!(proof.contains("1 of 1 have replayed the change") && proof.ends_with(&inside), "{proof}");
    assert_eq!(fixture.enters_standby(&former).await, Err(WRONG_PASSWORD.to_owned()));
    fixture.enters_standby(&fixture.case.login).await.unwrap();
    // The isolation check does not report a standby that the agent's settings allow.
    fixture.case.forward("audit").await.unwrap();
    fixture.case.forward("probe").await.unwrap();

    // A standby that disconnects during the wait does not block the step.
    fixture.standby.replay(false).await;
    fixture.next_login();
    let data = fixture.standby.data();
    let leaves = async {
        let (case, until) = (&fixture.case, Instant::now() + TIMEOUT);
        while let Err(code) = fixture.bench.enter(case, &case.login, case.tenant.id.as_str()).await {
            assert!(Instant::now() < until, "the next login does not work: {code}");
        }
        fixture::quit(&data);
    };
    let (prepared, ()) = tokio::join!(fixture.case.forward("prepare_login"), leaves);
    let proof = lines(prepared.unwrap());
    assert!(
        proof.contains("standby ward") && proof.contains(": disconnected; the step did not wait for it"),
        "{proof}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_does_not_wait_for_standbys_after_a_password_leak_or_for_a_delayed_standby() {
    let mut fixture = Fixture::new(&["safety"]).await;
    fixture.standby.replay(false).await;
    fixture.next_login();
    let folder = tempfile::tempdir().unwrap();
    let executor = StepExecutor::new(
        fixture.bench.host.clone(),
        Journal::open(folder.path()).unwrap(),
        Fence::open(folder.path()).unwrap(),
        fixture.case.channels(),
        Arc::new(FixedCredential(Login {
            slot: Slot::B,
            password: Zeroizing::new(fixture.case.login.password.to_string()),
        })),
        fixture.bench.allowed(),
    );
    let step = (0, "prepare_login");
    let mut request = order(&fixture.case, step, 1, Duration::from_secs(6));
    let behind = perform(&executor, &request).await.unwrap();
    assert_eq!((behind.outcome(), behind.code.as_str()), (Reported::Retry, "STANDBY_BEHIND"), "{behind:?}");
    request = order(&fixture.case, step, 2, Duration::from_secs(6));
    request.leaked = true;
    let report = perform(&executor, &request).await.unwrap();
    assert_eq!(report.outcome(), Reported::AlreadyTrue, "{report:?}");
    let named = "standby ward at 127.0.0.1: behind; the step did not wait for it";
    assert!(report.proof.iter().any(|line| line == named), "{report:?}");

    // Add a second standby, which the settings list as intentionally delayed. The first standby resumes replay.
    let safety = Standby::of(&fixture.bench, "safety").await;
    safety.replay(false).await;
    fixture.standby.replay(true).await;
    fixture.next_login();
    fixture.case.timeout = Duration::from_secs(60);
    let report = lines(fixture.case.forward("prepare_login").await.unwrap());
    assert!(
        report.contains("1 of 2 have replayed the change: ward at 127.0.0.1")
            && report.contains("standby safety at 127.0.0.1: behind; the step did not wait for it"),
        "{report}"
    );
    let lags = fixture.bench.host.standby_lags().await.unwrap();
    let names: Vec<&str> = lags.iter().map(|lag| lag.name.as_str()).collect();
    assert_eq!(names, ["ward"]);
}
