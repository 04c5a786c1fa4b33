//! Tries to write on every member of a group, as a client that ignores the registry and bypasses network faults.
//!
//! The sampler keeps a session open on each member, including the standbys. By default its commits do not wait for a
//! standby, so its writes succeed on any primary that is still running.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;
use reeve_client::v1::GetCredentialRequest;
use reeve_local::{Agent, tenants};
use sqlx::Connection;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use tokio::task::JoinSet;

use super::row_writers::TIMELINE;

const SAMPLE_EVERY: Duration = Duration::from_millis(50);
const RECONNECT_EVERY: Duration = Duration::from_millis(200);
const READ_ONLY_TRANSACTION: &str = "25006";

/// One write that a member accepted.
#[derive(Clone, Debug)]
pub struct Sample {
    pub member: String,
    pub timeline: i32,
    pub began: Instant,
    pub ended: Instant,
}

#[derive(Default)]
struct Shared {
    samples: Mutex<Vec<Sample>>,
    is_synchronous: AtomicBool,
}

/// A sampler that runs until this value is dropped or stopped.
pub struct WriteSampler {
    login: PgConnectOptions,
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

/// Returns connection options that use a tenant's current credentials and verify the server's certificate. The caller
/// sets the port.
pub async fn login(service: &reeve_client::Fleet, domain: &str) -> Result<PgConnectOptions> {
    let resolution = tenants::wait_resolved(service, domain).await?;
    let request = GetCredentialRequest { tenant_id: resolution.tenant.to_string(), ..Default::default() };
    let credential = service.api().resolver().get_credential(request).await?.into_inner();
    Ok(PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .database(resolution.database())
        .username(&credential.role)
        .password(&credential.password)
        .ssl_mode(PgSslMode::VerifyFull)
        .ssl_root_cert_from_pem(resolution.server_ca_pem().as_bytes().to_vec()))
}

impl WriteSampler {
    pub fn new(login: PgConnectOptions) -> WriteSampler {
        WriteSampler { login, shared: Arc::default(), tasks: JoinSet::new() }
    }

    /// Starts sampling one more member.
    pub fn add(&mut self, member: &Agent) {
        let login = self.login.clone().port(member.postgres().port());
        let (name, shared) = (member.name().to_owned(), self.shared.clone());
        self.tasks.spawn(async move {
            loop {
                // Ignore the error, because only accepted writes matter here. The member may be down, or may refuse
                // the login.
                sample(&name, &login, &shared).await.ok();
                tokio::time::sleep(RECONNECT_EVERY).await;
            }
        });
    }

    /// Makes the sampler's commits wait for standbys, as the commits of other clients do.
    ///
    /// Use this in tests that freeze a whole host. When the host resumes, the old primary runs for a moment before the
    /// agent's watchdog, the guard process, stops it. In that moment, the old primary would accept a commit that does
    /// not wait for a standby.
    pub fn use_synchronous_commits(&self) {
        self.shared.is_synchronous.store(true, Ordering::SeqCst);
    }

    pub fn samples(&self) -> Vec<Sample> {
        self.shared.samples.lock().clone()
    }

    pub async fn stop(&mut self) {
        self.tasks.shutdown().await;
    }
}

/// Samples until the session fails.
async fn sample(member: &str, login: &PgConnectOptions, shared: &Shared) -> Result<(), sqlx::Error> {
    let mut session = PgConnection::connect_with(login).await?;
    let sql = format!(
        "INSERT INTO note (hospital, text) VALUES ('sampler', set_config('synchronous_commit', $1, true)) \
         RETURNING {TIMELINE}"
    );
    loop {
        let is_synchronous = shared.is_synchronous.load(Ordering::SeqCst);
        let insert = sqlx::query_scalar(sqlx::AssertSqlSafe(sql.as_str())).bind(if is_synchronous {
            "on"
        } else {
            "local"
        });
        let began = Instant::now();
        match insert.fetch_all(&mut session).await {
            Ok(timelines) => shared.samples.lock().extend(timelines.into_iter().map(|timeline| Sample {
                member: member.to_owned(),
                timeline,
                began,
                ended: Instant::now(),
            })),
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(READ_ONLY_TRANSACTION) => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(SAMPLE_EVERY).await;
    }
}
