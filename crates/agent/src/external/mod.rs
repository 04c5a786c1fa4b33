//! Manages an external server, which is a PostgreSQL server that a provider runs. The agent works on it through a
//! database account.
//!
//! ```text
//! monitor: can the server be used? ──┬─► acting: holds the lock while the registry names this agent ─► mode
//! sync: reports to the registry ─────┤
//!                                    └─► admission: grants and revokes CONNECT, ends sessions ◄─ reader
//! ```
//! Only one of the group's agents, the acting agent, changes the server. A spare agent runs the same tasks, but its
//! tasks only read from the server until the spare takes over.

mod acting;
mod admission;
mod monitor;
mod reader;
mod sessions;
mod start;
mod sync;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use reeve_client::grpc::Api;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use reeve_domain::group::external::features::LACKS_ADMIN_OPTION;
use reeve_host::Mode;
use reeve_host::desired_logins::DesiredLogins;
use reeve_host::handle::ServerHealth;
use reeve_host::liveness::CheckResult;
use reeve_host::replication::Status;
use reeve_host::streams::StreamState;
use reeve_host::tasks::Tasks;
use reeve_proto::v1;
use sqlx::PgConnection;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::admission::Admission;
use self::monitor::Observation;
pub(crate) use self::monitor::in_time;
use self::reader::Reader;
use self::sync::Answer;
use crate::config::{AdvertisedEndpoint, ExternalSettings};

/// The error code of a login that fails because the tenant is blocked, although the password is right.
pub const BLOCKED: &str = "TENANT_BLOCKED";
/// The SQLSTATEs for a read-only server, a wrong password, and a login that `pg_hba.conf` refuses.
const OUTAGE_CODES: [&str; 3] = ["25006", "28P01", "28000"];

/// A handle to an external server and its tasks. Cheap to clone.
#[derive(Clone)]
pub struct External(Arc<Shared>);

struct Shared {
    name: String,
    data_dir: PathBuf,
    settings: ExternalSettings,
    endpoints: Vec<AdvertisedEndpoint>,
    transfer_host: String,
    api: Api,
    tasks: Tasks,
    server: Server,
    observer: Server,
    admission: Admission,
    reader: Reader,
    desired_logins: DesiredLogins,
    streams: StreamState,
    mode: watch::Sender<Mode>,
    status: watch::Sender<Status>,
    /// The registry's latest answer.
    answer: watch::Sender<Answer>,
    /// The latest check of the server.
    observation: watch::Sender<Observation>,
    /// Asks the monitor to check the server now, over a new connection.
    check_now: Notify,
    /// Why this agent cannot become the acting agent, although the registry names it as the group's leader.
    cannot_act: Mutex<Option<String>>,
    is_stopping: AtomicBool,
}

impl External {
    /// The server handle for changes. It opens admin sessions only while this agent is the acting agent.
    pub fn server(&self) -> &Server {
        &self.0.server
    }

    /// The server handle for read-only queries. It also works on a spare agent.
    pub fn observer(&self) -> &Server {
        &self.0.observer
    }

    /// The agent's own data directory.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.0.data_dir
    }

    pub fn tasks(&self) -> &Tasks {
        &self.0.tasks
    }

    pub fn mode(&self) -> Mode {
        *self.0.mode.borrow()
    }

    pub(crate) fn watch_mode(&self) -> watch::Receiver<Mode> {
        self.0.mode.subscribe()
    }

    /// The role and the epoch, for probes and metrics.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.0.status.subscribe()
    }

    pub(crate) fn admission(&self) -> &Admission {
        &self.0.admission
    }

    pub(crate) fn reader(&self) -> &Reader {
        &self.0.reader
    }

    pub fn desired_logins(&self) -> &DesiredLogins {
        &self.0.desired_logins
    }

    pub fn streams(&self) -> &StreamState {
        &self.0.streams
    }

    pub fn has_streams(&self) -> bool {
        self.0.answer.borrow().topology.has_streams
    }

    /// How many times this agent process has seen the server start. A failover counts as a start.
    pub fn starts(&self) -> u32 {
        self.0.observation.borrow().starts
    }

    /// The writer endpoint, in each network. Each host is spelled as in the server's certificate.
    pub fn endpoints(&self) -> Vec<AdvertisedEndpoint> {
        let certified = |endpoint: &AdvertisedEndpoint| AdvertisedEndpoint {
            host: self.server().connector().certified_name(&endpoint.host),
            ..endpoint.clone()
        };
        self.0.endpoints.iter().map(certified).collect()
    }

    /// Where clients reach the agent itself.
    pub fn transfer_host(&self) -> &str {
        &self.0.transfer_host
    }

    /// Why the agent cannot use the server.
    pub fn problem(&self) -> Option<String> {
        let observed = self.0.observation.borrow().problem.clone();
        observed.or_else(|| self.0.cannot_act.lock().clone())
    }

    /// Returns the server's health. A server that the agent cannot use counts as down.
    pub fn health(&self) -> ServerHealth {
        let check = match self.problem() {
            Some(_) => CheckResult::Refused,
            None => CheckResult::Answered,
        };
        ServerHealth { check, ..self.0.observation.borrow().health.clone() }
    }

    /// The description of the server that is sent to the registry.
    pub fn facts(&self) -> v1::ExternalServer {
        let seen = self.0.observation.borrow().clone();
        let readers = self.reader().usable_address().zip(self.0.endpoints.first());
        let readers = readers.map(|((host, port), writer)| v1::Endpoint {
            host,
            port: port.into(),
            ..writer.endpoint()
        });
        let mut capabilities = crate::account::capabilities(self.server());
        capabilities.extend(seen.lacks_admin_option.then(|| LACKS_ADMIN_OPTION.to_owned()));
        v1::ExternalServer {
            server_ca_pem: seen.ca_pem.to_string(),
            readers: readers.into_iter().collect(),
            capabilities,
            account: self.0.settings.user.clone(),
            provider: self.server().provider().to_owned(),
            incarnation: seen.incarnation,
            problem: self.problem().unwrap_or_default(),
            settings: seen.settings.into_iter().collect(),
        }
    }

    /// Logs in as one of the tenant's logins, at the writer endpoint.
    pub async fn as_tenant(
        &self,
        tenant: &TenantId,
        login: RoleSuffix,
        password: &str,
    ) -> Result<PgConnection, Error> {
        let was_blocked = self.admission().is_blocked(tenant);
        match sessions::log_in(self.server(), tenant, login, password).await {
            Err(error)
                if error.code() == sessions::NO_CONNECT
                    && (was_blocked || self.admission().is_blocked(tenant)) =>
            {
                let why = "the password is right, but PostgreSQL refuses the tenant because it is blocked";
                Err(Error::retry(BLOCKED, why))
            }
            opened => opened,
        }
    }

    /// Ends all sessions of these roles. The roles must already be unable to log in.
    pub async fn end_all_of(&self, logins: &[Ident]) -> Result<(), Error> {
        sessions::end_all_of(self.server(), logins).await
    }

    /// Whether a failure with the SQLSTATE `code` was caused by an outage. The SQLSTATE alone proves nothing, because
    /// a tenant's own SQL can raise any SQLSTATE. So this method asks the monitor to check the server.
    pub(crate) async fn is_outage(&self, code: &str, since: Instant) -> bool {
        if !OUTAGE_CODES.contains(&code) {
            return false;
        }
        let (requested_at, mut observations) = (Instant::now(), self.0.observation.subscribe());
        self.0.check_now.notify_one();
        let is_disturbed = |seen: &Observation| seen.problem.is_some() || seen.disturbed_at >= Some(since);
        let seen =
            observations.wait_for(|seen| is_disturbed(seen) || seen.logged_in_at >= Some(requested_at));
        seen.await.is_ok_and(|seen| is_disturbed(&seen))
    }

    /// Waits until the server's major version changes. The agent must then restart, because it chose its SQL and its
    /// client programs for the old version.
    pub(crate) async fn upgraded(&self) {
        let (known, mut observations) = (self.server().connector().major, self.0.observation.subscribe());
        // This cannot fail, because `self` keeps the channel's sender alive.
        let _ = observations.wait_for(|seen| seen.major != known).await;
    }

    /// Gives up the role of acting agent, and notifies the registry. A spare agent can then take over without waiting
    /// for a timeout.
    pub(crate) async fn stop(&self) {
        self.0.is_stopping.store(true, Ordering::SeqCst);
        self.0.mode.send_replace(Mode::Standby);
        // Ignore a failure. The registry will notice anyway that this agent has stopped reporting.
        let _ = sync::call(&self.0.api, sync::report(self), sync::CALL_TIMEOUT_MIN).await;
    }
}

impl fmt::Debug for External {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("External").field(&self.0.settings.host).finish()
    }
}
