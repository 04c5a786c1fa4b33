//! Rotates a tenant's credential while clients run transactions and processes are killed. The rotation must not make
//! any transaction fail, and must leave exactly one valid login.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_client::v1::{
    AcknowledgeCredentialRequest, CancelOperationRequest, GetCredentialRequest, GetCredentialResponse,
    GetOperationRequest, ListCredentialsRequest, Operation, RotateCredentialRequest, step,
};
use reeve_client::{Access, Fleet, Selector};
use reeve_domain::machine::operation::Kind;
use reeve_local::tenants;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, Connection};
use tokio::task::JoinHandle;

use super::fixture::{AGENT, Case, PausableFleet, TIMEOUT, Victim};

const SLUG: &str = "cho-ray";
const DOMAIN: &str = "cho-ray.example";
const WORKERS: usize = 6;
/// Departments whose rows all workers update.
const SHARED: [&str; 3] = ["EMR", "OPD", "IM"];
/// The grace period is longer than the test's timeout, so a rotation can finish only if the clients acknowledge the
/// new credential.
const GRACE: Duration = Duration::from_secs(600);

/// A pgbench-like load: each transaction inserts a row, updates a contended row, and reads.
struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    workers: Vec<JoinHandle<Result<()>>>,
    service: Fleet,
}

impl Load {
    async fn begin(held: &PausableFleet) -> Result<Load> {
        let service = held.fleet.service_client("ehr", &[]).await?;
        service.ready().await?;
        tenants::wait_resolved(&service, DOMAIN).await?;
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let workers = (0..WORKERS).map(|_| {
            let (stop, done, service) = (stop.clone(), done.clone(), service.clone());
            tokio::spawn(async move {
                while !stop.load(Ordering::SeqCst) {
                    let shared = SHARED[done.load(Ordering::SeqCst) as usize % SHARED.len()];
                    // Print the error now, because `goes_on` reports only that a worker failed.
                    transaction(&service, shared).await.inspect_err(|error| eprintln!("{error:#}"))?;
                    done.fetch_add(1, Ordering::SeqCst);
                }
                Ok(())
            })
        });
        Ok(Load { workers: workers.collect(), stop, done, service })
    }

    /// Waits until the workers have completed more transactions.
    async fn goes_on(&self) -> Result<()> {
        let before = self.done.load(Ordering::SeqCst);
        reeve_local::until("more transactions", TIMEOUT, async || {
            let since = self.done.load(Ordering::SeqCst) - before;
            let failed = self.workers.iter().any(JoinHandle::is_finished);
            Ok((failed || since > 10 * WORKERS as u64).then_some(()))
        })
        .await?;
        ensure!(!self.workers.iter().any(JoinHandle::is_finished), "a worker has failed");
        Ok(())
    }

    /// Stops the load, and returns the number of transactions. Fails if any of them failed.
    async fn end(self) -> Result<u64> {
        self.stop.store(true, Ordering::SeqCst);
        for worker in self.workers {
            worker.await?.context("a transaction failed")?;
        }
        self.service.close().await;
        Ok(self.done.load(Ordering::SeqCst))
    }
}

async fn transaction(service: &Fleet, shared: &str) -> Result<()> {
    let tenant = service.resolve(&Selector::domain(DOMAIN)?).await.context("resolve")?;
    let pool = service.pool(&tenant, Access::Write).await.context("pool")?;
    let mut transaction = pool.begin().await.context("begin")?;
    sqlx::query(
        "INSERT INTO patient (mrn, family_name, given_name, birth_date, sex) \
         VALUES (upper(left(gen_random_uuid()::text, 30)), 'Nguyen', 'An', '1980-01-01', 'female')",
    )
    .execute(&mut *transaction)
    .await
    .context("insert")?;
    let changed =
        sqlx::query("UPDATE department SET phone_ext = (phone_ext::int % 9000 + 1000)::text WHERE code = $1")
            .bind(shared)
            .execute(&mut *transaction)
            .await
            .context("update")?;
    ensure!(changed.rows_affected() == 1, "there is no department {shared}");
    let _: i64 = sqlx::query_scalar("SELECT count(*) FROM (SELECT 1 FROM patient LIMIT 100) AS first")
        .fetch_one(&mut *transaction)
        .await
        .context("select")?;
    tokio::time::sleep(Duration::from_millis(2)).await;
    transaction.commit().await.context("commit")
}

/// Two failpoints inside the step that sets a password. At `written_down`, the agent has saved the password but has
/// not set it in PostgreSQL. At `set`, PostgreSQL has the password but the agent has not tested it.
fn within() -> [Case; 2] {
    ["written_down", "set"].map(|moment| Case {
        step: "prepare_login",
        way: "forward",
        moment,
        victim: Victim::Agent,
    })
}

/// A fleet with one tenant.
async fn hospital(nodes: u64) -> Result<PausableFleet> {
    let held = PausableFleet::in_fleet(reeve_local::Fleet::builder().nodes(nodes)).await?;
    let made = held.create(SLUG, "ehr").await?;
    let made = held.ended(&made.id).await?;
    ensure!(made.state() == State::Done, "{made:?}");
    Ok(held)
}

/// Starts a rotation. Unless `leaked` is set, the rotation waits for the clients to acknowledge the new credential.
async fn rotate(held: &PausableFleet, leaked: bool) -> Result<Operation> {
    let order = RotateCredentialRequest {
        request_id: reeve_client::request_id(),
        tenant: SLUG.into(),
        leaked,
        grace: match leaked {
            true => None,
            false => Some(GRACE.try_into()?),
        },
        ..Default::default()
    };
    let answer = held.fleet.api().databases().rotate_credential(order).await?;
    answer.into_inner().operation.context("no operation")
}

/// Fetches the credential. The registry records that the service holds this version, and a rotation then waits for the
/// service.
async fn read(service: &Fleet) -> Result<GetCredentialResponse> {
    let tenant = tenants::wait_resolved(service, DOMAIN).await?;
    let request = GetCredentialRequest { tenant_id: tenant.tenant.to_string(), ..Default::default() };
    Ok(service.api().resolver().get_credential(request).await?.into_inner())
}

/// Reports to the registry that the service has released all credentials older than `version`.
async fn let_go(service: &Fleet, version: u64) -> Result<()> {
    let kept = AcknowledgeCredentialRequest {
        tenant_id: tenants::wait_resolved(service, DOMAIN).await?.tenant.to_string(),
        version,
        instance: String::new(),
    };
    service.api().resolver().acknowledge_credential(kept).await?;
    Ok(())
}

/// Fetches the credential and releases it at once, so that no rotation waits for this service.
async fn credential(service: &Fleet) -> Result<GetCredentialResponse> {
    let given = read(service).await?;
    let_go(service, given.version + 1).await?;
    Ok(given)
}

/// Whether a login with this credential succeeds, over TLS.
async fn lets_in(held: &PausableFleet, service: &Fleet, credential: &GetCredentialResponse) -> Result<bool> {
    let tenant = tenants::wait_resolved(service, DOMAIN).await?;
    let write = tenant.write().cloned().context("no write endpoint")?;
    let options = PgConnectOptions::new_without_pgpass()
        .host(&write.host)
        .port(write.port)
        .database(tenant.database())
        .username(&credential.role)
        .password(&credential.password)
        .ssl_mode(PgSslMode::VerifyFull)
        .ssl_root_cert_from_pem(tenant.server_ca_pem().as_bytes().to_vec());
    // Wait until PostgreSQL is up, so that the login below can fail only because of the credential.
    held.ask("postgres", "SELECT 1").await?;
    match options.connect().await {
        Ok(session) => Ok(session.close().await.map(|()| true)?),
        Err(sqlx::Error::Database(refused)) => {
            let code = refused.code().unwrap_or_default();
            ensure!(["28P01", "28000"].contains(&code.as_ref()), "the login failed with {code}");
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}

/// Checks that the current credential is the only one that works.
async fn one_is_left(
    held: &PausableFleet,
    service: &Fleet,
    former: Option<&GetCredentialResponse>,
) -> Result<()> {
    let now = credential(service).await?;
    ensure!(lets_in(held, service, &now).await?, "the current credential does not work");
    let tenant = tenants::wait_resolved(service, DOMAIN).await?.tenant.clone();
    let usable = format!(
        "SELECT string_agg(rolname, ' ') FROM pg_authid WHERE left(rolname, 14) = '{tenant}' \
         AND (rolcanlogin OR rolpassword IS NOT NULL)"
    );
    ensure!(held.ask("postgres", &usable).await? == now.role, "{} must be the only usable login", now.role);
    let logins = std::fs::read_to_string(held.fleet.dir().join(AGENT).join("agent/doors/logins.json"))?;
    ensure!(logins.matches(tenant.as_str()).count() == 1, "{logins}");
    if let Some(former) = former.filter(|former| former.version != now.version) {
        ensure!(!lets_in(held, service, former).await?, "the former credential still works");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_follow_each_rotation_without_a_failed_transaction() -> Result<()> {
    let held = hospital(1).await?;
    let looking = held.fleet.service_client("looking", &[]).await?;
    let load = Load::begin(&held).await?;
    load.goes_on().await?;
    for round in 2..5 {
        let ended = held.ended(&rotate(&held, false).await?.id).await?;
        ensure!(ended.state() == State::Done, "{ended:?}");
        let drained = ended.steps.iter().find(|s| s.name == "drain_clients").context("no drain")?;
        // The rotation must have ended because the clients acknowledged the new credential, not because the grace
        // period expired.
        ensure!(
            drained.proof == [format!("clients: none holds a credential older than v{round}")],
            "{:?}",
            drained.proof
        );
        load.goes_on().await?;
        one_is_left(&held, &looking, None).await?;
        let request =
            ListCredentialsRequest { tenant: SLUG.into(), include_clients: true, ..Default::default() };
        let listed = held.fleet.api().databases().list_credentials(request).await?.into_inner();
        let shown = listed.credentials.first().context("no credential")?;
        ensure!(shown.version == round && shown.behind_count == 0, "{shown:?}");
        let names = |who: &str| shown.clients.iter().any(|c| c.principal.ends_with(who));
        ensure!(names("/svc/ehr"), "{shown:?}");
    }
    let done = load.end().await?;
    println!("{done} transactions over three rotations");
    looking.close().await;
    held.fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_login_remains_with_a_kill_around_any_step() -> Result<()> {
    let held = hospital(3).await?;
    let looking = held.fleet.service_client("looking", &[]).await?;
    let (database, others): (Vec<Case>, Vec<Case>) =
        Case::forth(Kind::Rotate).into_iter().partition(|case| case.victim == Victim::Postgres);
    let load = Load::begin(&held).await?;
    for case in others.into_iter().chain(within()) {
        change(&held, &looking, &case, false).await.with_context(|| case.name())?;
        load.goes_on().await.with_context(|| case.name())?;
    }
    for case in Case::back(Kind::Rotate) {
        if case.victim != Victim::Postgres {
            take_back(&held, &looking, &case).await.with_context(|| case.name())?;
            load.goes_on().await.with_context(|| case.name())?;
        }
    }
    println!("{} transactions while agents and leaders died", load.end().await?);
    // Killing PostgreSQL aborts open transactions, so these cases run without the load.
    for case in database {
        change(&held, &looking, &case, false).await.with_context(|| case.name())?;
    }
    for case in Case::back(Kind::Rotate) {
        if case.victim == Victim::Postgres {
            take_back(&held, &looking, &case).await.with_context(|| case.name())?;
        }
    }
    looking.close().await;
    held.fleet.shutdown().await
}

/// Covers the two steps that the registry runs itself, between the agent's steps. The registry publishes the new
/// credential, and then waits for the clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_credentials_work_after_a_kill_while_the_rotation_waits_for_a_service() -> Result<()> {
    let held = hospital(3).await?;
    let looking = held.fleet.service_client("looking", &[]).await?;
    for victim in [Victim::Agent, Victim::Postgres, Victim::Leader] {
        let former = read(&looking).await?;
        let operation = rotate(&held, false).await?;
        let waits = async || {
            let request = GetOperationRequest { operation: operation.id.clone(), ..Default::default() };
            let answer = held.fleet.api().operations().get_operation(request).await?;
            let steps = answer.into_inner().operation.context("no operation")?.steps;
            let drains = |s: &step::State| *s == step::State::Open;
            let waits = steps.iter().any(|s| s.name == "drain_clients" && drains(&s.state()));
            Ok(waits.then_some(()))
        };
        reeve_local::until("the rotation to start waiting for clients", TIMEOUT, &waits).await?;
        held.kill(victim).await?;
        let now = read(&looking).await?;
        ensure!(now.version == former.version + 1, "v{} is in force", now.version);
        for credential in [&former, &now] {
            let lets_in = lets_in(&held, &looking, credential).await?;
            ensure!(lets_in, "{victim:?}: v{} does not work", credential.version);
        }
        ensure!(waits().await?.is_some(), "{victim:?}: the rotation no longer waits for clients");
        let_go(&looking, now.version).await?;
        let ended = held.ended(&operation.id).await?;
        ensure!(ended.state() == State::Done, "{victim:?}: {ended:?}");
        one_is_left(&held, &looking, Some(&former)).await?;
    }
    looking.close().await;
    held.fleet.shutdown().await
}

/// Rotating a leaked credential terminates open sessions at once, so this test runs without the load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaked_credential_is_rotated_without_waiting_for_clients_despite_a_kill() -> Result<()> {
    let held = hospital(3).await?;
    let looking = held.fleet.service_client("looking", &[]).await?;
    for case in Case::forth(Kind::Rotate) {
        if case.victim != Victim::Postgres {
            change(&held, &looking, &case, true).await.with_context(|| case.name())?;
        }
    }
    looking.close().await;
    held.fleet.shutdown().await
}

/// Rotates the credential, and kills the victim at the case's failpoint. If `leaked` is set, the service keeps holding
/// the old credential.
async fn change(held: &PausableFleet, looking: &Fleet, case: &Case, leaked: bool) -> Result<()> {
    let former = match leaked {
        true => read(looking).await?,
        false => credential(looking).await?,
    };
    held.hold(case)?;
    let operation = rotate(held, leaked).await?;
    held.inject(case).await?;
    let ended = held.ended(&operation.id).await?;
    ensure!(ended.state() == State::Done, "{ended:?}");
    let proved = |s: &step::State| *s == step::State::Done;
    ensure!(ended.steps.iter().all(|s| proved(&s.state())), "{:?}", ended.steps);
    let now = credential(looking).await?;
    ensure!(now.version == former.version + 1, "v{} after v{}", now.version, former.version);
    one_is_left(held, looking, Some(&former)).await
}

/// Starts a rotation and cancels it. Kills the victim at the case's failpoint during the rollback.
async fn take_back(held: &PausableFleet, looking: &Fleet, case: &Case) -> Result<()> {
    let former = credential(looking).await?;
    let forth = Case { way: "forward", moment: "after", ..*case };
    held.hold(&forth)?;
    let operation = rotate(held, false).await?;
    held.is_there().await?;
    let cancel = CancelOperationRequest {
        request_id: reeve_client::request_id(),
        operation: operation.id.clone(),
        reason: "a test".into(),
        ..Default::default()
    };
    held.fleet.api().operations().cancel_operation(cancel).await?;
    held.go_on_to(case)?;
    held.inject(case).await?;
    let ended = held.ended(&operation.id).await?;
    ensure!(ended.state() == State::Undone, "{ended:?}");
    let now = credential(looking).await?;
    ensure!(
        (now.version, &now.password) == (former.version, &former.password),
        "the credential changed; it is now v{}",
        now.version
    );
    one_is_left(held, looking, None).await
}
