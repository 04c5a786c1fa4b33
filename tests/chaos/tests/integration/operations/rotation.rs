//! Rotates a tenant's credential while clients run transactions and processes are killed. The rotation must not make
//! any transaction fail, and must leave exactly one valid login.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_client::v1::{
    AcknowledgeCredentialRequest, GetCredentialRequest, GetCredentialResponse, ListCredentialsRequest,
    Operation, RotateCredentialRequest,
};
use reeve_client::{Access, Fleet, Selector};
use reeve_local::tenants;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, Connection};
use tokio::task::JoinHandle;

use crate::operations::fixture::{AGENT, PausableFleet, TIMEOUT};

const SLUG: &str = "cho-ray";
const DOMAIN: &str = "cho-ray.example";
const WORKERS: usize = 6;
/// Departments whose rows all workers update.
const SHARED: [&str; 3] = ["EMR", "OPD", "IM"];
/// The grace period is longer than the test's timeout, so a rotation can finish only if the clients acknowledge the
/// new credential.
const GRACE: Duration = Duration::from_secs(600);

/// A pgbench-like load: each transaction inserts a row, updates a contended row, and reads.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    workers: Vec<JoinHandle<Result<()>>>,
    service: Fleet,
}

impl Load {
    pub(super) async fn begin(held: &PausableFleet) -> Result<Load> {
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
    pub(super) async fn goes_on(&self) -> Result<()> {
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
    pub(super) async fn end(self) -> Result<u64> {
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

/// A fleet with one tenant.
pub(super) async fn hospital(nodes: u64) -> Result<PausableFleet> {
    let held = PausableFleet::in_fleet(reeve_local::Fleet::builder().nodes(nodes)).await?;
    let made = held.create(SLUG, "ehr").await?;
    let made = held.ended(&made.id).await?;
    ensure!(made.state() == State::Done, "{made:?}");
    Ok(held)
}

/// Starts a rotation. Unless `leaked` is set, the rotation waits for the clients to acknowledge the new credential.
pub(super) async fn rotate(held: &PausableFleet, leaked: bool) -> Result<Operation> {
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
pub(super) async fn read(service: &Fleet) -> Result<GetCredentialResponse> {
    let tenant = tenants::wait_resolved(service, DOMAIN).await?;
    let request = GetCredentialRequest { tenant_id: tenant.tenant.to_string(), ..Default::default() };
    Ok(service.api().resolver().get_credential(request).await?.into_inner())
}

/// Reports to the registry that the service has released all credentials older than `version`.
pub(super) async fn let_go(service: &Fleet, version: u64) -> Result<()> {
    let kept = AcknowledgeCredentialRequest {
        tenant_id: tenants::wait_resolved(service, DOMAIN).await?.tenant.to_string(),
        version,
        instance: String::new(),
    };
    service.api().resolver().acknowledge_credential(kept).await?;
    Ok(())
}

/// Fetches the credential and releases it at once, so that no rotation waits for this service.
pub(super) async fn credential(service: &Fleet) -> Result<GetCredentialResponse> {
    let given = read(service).await?;
    let_go(service, given.version + 1).await?;
    Ok(given)
}

/// Whether a login with this credential succeeds, over TLS.
pub(super) async fn lets_in(
    held: &PausableFleet,
    service: &Fleet,
    credential: &GetCredentialResponse,
) -> Result<bool> {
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
pub(super) async fn one_is_left(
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
