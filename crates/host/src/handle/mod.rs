//! Defines `Host`, which holds the parts that manage one PostgreSQL instance. `Host` also has the few methods that
//! need several parts.
//!
//! Each part uses only the parts to its left:
//! ```text
//! Installation ◄─ Tuning ◄─ Postmaster ◄─ HbaRules ◄─ ConfigFiles ◄─ Supervisor ◄─ Host
//! ```

mod health;
mod mode;
mod tenant_login;

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use reeve_database::server::capabilities::Capabilities;
use reeve_database::{Error, Server, provision, shared};

use tracing::warn;

use crate::audit_log::{self, Auditing};
use crate::config_files::ConfigFiles;
use crate::desired_logins::DesiredLogins;
use crate::hba::rules::HbaRules;
use crate::installation::inherited::Claim;
use crate::installation::settings::HostSettings;
use crate::installation::{Installation, leftovers};
use crate::lock_watchdog::LockWatchdog;
use crate::members::heartbeats::Heartbeats;
use crate::members::{Members, standbys};
use crate::postmaster::Postmaster;
use crate::streams::StreamState;
use crate::supervisor::Supervisor;
use crate::tasks::Tasks;
use crate::tuning::Tuning;

pub use self::health::ServerHealth;

/// One PostgreSQL instance on this machine. Cheap to clone.
#[derive(Clone)]
pub struct Host {
    installation: Arc<Installation>,
    server: Server,
    postmaster: Arc<Postmaster>,
    supervisor: Arc<Supervisor>,
    config_files: Arc<ConfigFiles>,
    tuning: Arc<Tuning>,
    hba: Arc<HbaRules>,
    desired_logins: Arc<DesiredLogins>,
    members: Arc<Members>,
    lock_watchdog: Arc<LockWatchdog>,
    auditing: Arc<Auditing>,
    streams: Arc<StreamState>,
    heartbeats: Heartbeats,
    tasks: Tasks,
    /// Version and system identifier, once known.
    facts: Arc<Mutex<Option<(String, String)>>>,
}

impl Host {
    /// Starts the instance of a group that has only one member. Creates the instance if it does not exist, and adopts
    /// it if it is already running. Waits until the instance accepts connections.
    pub async fn start(settings: HostSettings, tasks: Tasks) -> Result<Host, Error> {
        let host = Host::open_dir(settings, false, None, tasks).await?;
        host.start_alone().await?;
        Ok(host)
    }

    /// Does the work of [`Host::start`] for a `Host` that [`Host::open_dir`] has already created.
    pub(crate) async fn start_alone(&self) -> Result<(), Error> {
        if !self.installation.has_data() {
            self.installation.check_may_create()?;
            self.installation.check_nothing_is_missing(self.hba.file_with_tenants())?;
            self.supervisor.initdb().await?;
        }
        self.config_files.configure()?;
        // Make a running server reload the files, because its current HBA rules may refuse the agent. The signal
        // fails if the server is down, but the server then reads the files when it starts.
        let _ = self.postmaster.signal_reload();
        self.supervisor.ensure_running().await?;
        self.server.end_former_sessions().await?;
        self.make_control_roles().await?;
        self.hba.renew().await?;
        self.desired_logins.adopt(&self.server, &self.hba).await
    }

    /// Checks the data directory and PostgreSQL's programs, without starting PostgreSQL. `claim` is set if the group's
    /// server was taken over.
    pub(crate) async fn open_dir(
        settings: HostSettings,
        may_be_standby: bool,
        claim: Option<Claim>,
        tasks: Tasks,
    ) -> Result<Host, Error> {
        let host = Host::new(Installation::open(settings, may_be_standby, claim).await?, tasks).await?;
        audit_log::prepare(host.settings());
        host.installation.prepare_socket_dir().await?;
        // Remove stale lock files early. Otherwise the pid in such a file could be mistaken for the postmaster's pid.
        leftovers::remove_stale_locks(&host.installation);
        // Prune now, in case old logs have filled the disk.
        host.prune_logs();
        // Start the lock watchdog before the agent logs in. If the instance was already running, catalog locks may be
        // blocking all logins.
        host.lock_watchdog.start(&host.tasks);
        if host.installation.kept_certificate().is_some() {
            host.tasks.spawn("kept certificate", host.config_files.clone().follow_kept_certificate());
        }
        Ok(host)
    }

    /// Creates the parts from their saved state, and wires them together.
    async fn new(installation: Installation, tasks: Tasks) -> Result<Host, Error> {
        let installation = Arc::new(installation);
        let (settings, connector) = (installation.settings(), installation.connector().await);
        let capabilities = Capabilities::of_superuser(connector.major);
        let mut server = Server::new(connector, capabilities);
        if let Some(taken_over) = &installation.taken_over {
            server = server.shared_locally(&taken_over.claim.cluster_id, &taken_over.claim.group);
        }
        let members = Arc::new(Members::new(installation.clone()));
        let tuning = Arc::new(Tuning::open(installation.clone())?);
        let postmaster = Arc::new(Postmaster::new(installation.clone(), tuning.clone(), tasks.clone()));
        let hba = HbaRules::open(installation.clone(), members.clone(), postmaster.clone(), server.clone());
        let hba = Arc::new(hba.await?);
        let auditing = Arc::new(Auditing::new(&settings.audit, &installation.bin_dir, &server));
        let config_files = Arc::new(ConfigFiles::new(
            installation.clone(),
            members.clone(),
            tuning.clone(),
            auditing.clone(),
            hba.clone(),
            postmaster.clone(),
            server.clone(),
        ));
        let supervisor = Arc::new(Supervisor::new(
            installation.clone(),
            members.clone(),
            tuning.clone(),
            auditing.clone(),
            config_files.clone(),
            postmaster.clone(),
            server.clone(),
        ));
        Ok(Host {
            desired_logins: Arc::new(DesiredLogins::open(&settings.state_dir)?),
            lock_watchdog: Arc::new(LockWatchdog::new(postmaster.clone(), server.clone())),
            installation,
            server,
            postmaster,
            supervisor,
            config_files,
            tuning,
            hba,
            members,
            auditing,
            streams: Arc::default(),
            heartbeats: Heartbeats::default(),
            tasks,
            facts: Arc::default(),
        })
    }

    pub fn settings(&self) -> &HostSettings {
        self.installation.settings()
    }

    pub fn installation(&self) -> &Installation {
        &self.installation
    }

    pub fn server(&self) -> &Server {
        &self.server
    }

    pub fn postmaster(&self) -> &Postmaster {
        &self.postmaster
    }

    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    pub fn config_files(&self) -> &ConfigFiles {
        &self.config_files
    }

    pub fn tuning(&self) -> &Tuning {
        &self.tuning
    }

    pub fn hba(&self) -> &HbaRules {
        &self.hba
    }

    pub fn desired_logins(&self) -> &DesiredLogins {
        &self.desired_logins
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    pub fn lock_watchdog(&self) -> &LockWatchdog {
        &self.lock_watchdog
    }

    pub fn auditing(&self) -> &Arc<Auditing> {
        &self.auditing
    }

    pub fn streams(&self) -> &StreamState {
        &self.streams
    }

    /// The owner of all background work on this instance.
    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    pub(crate) fn heartbeats(&self) -> &Heartbeats {
        &self.heartbeats
    }

    /// Deletes the log files that exceed the retention limits, but keeps any that the audit log's collector has not
    /// read.
    pub fn prune_logs(&self) {
        let is_unread = audit_log::unread_files(self.settings().audit_dir.as_deref());
        if let Err(error) = self.installation.try_prune_logs(is_unread) {
            warn!(%error, "cannot delete old log files of PostgreSQL");
        }
    }

    /// Reads which databases were adopted, and updates `pg_hba.conf` to match. Does nothing unless the server was taken
    /// over.
    pub async fn refresh_adopted(&self) -> Result<(), Error> {
        self.hba.refresh_tenants().await
    }

    /// Creates the control roles and the canary database. Unless the server was taken over, also revokes public access.
    /// Safe to repeat.
    pub(crate) async fn make_control_roles(&self) -> Result<(), Error> {
        if self.installation.is_taken_over() {
            shared::claim(&self.server).await?;
            self.server.load_adopted().await?;
            self.hba.block_tenants_without_connect().await?;
            shared::take_from_external(&self.server).await?;
            self.refresh_adopted().await?;
            return standbys::create_role(&self.server, &self.settings().standbys).await;
        }
        provision::create_owner(&self.server).await?;
        standbys::create_role(&self.server, &self.settings().standbys).await?;
        provision::create_canary(&self.server).await
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Host").field(&self.settings().data_dir).finish()
    }
}
