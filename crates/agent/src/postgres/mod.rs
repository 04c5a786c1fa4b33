//! Manages the PostgreSQL instance: its process, configuration, HBA rules and sessions.
//!
//! ```text
//! settings ─► process (initdb, start, adopt, stop) ─► admin sessions over the Unix socket, as ctl_agent
//! tenants' allowlists ─► pg_hba.conf: written, checked, reloaded, then in effect or rolled back
//! ```

pub(crate) mod agent_schema;
pub mod config;
mod error;
pub(crate) mod expiring;
pub mod hba;
pub(crate) mod heartbeats;
pub mod identifiers;
mod logins;
pub(crate) mod members;
mod mode;
mod process;
pub(crate) mod redact;
mod scram;
mod sessions;
mod standby;

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use reeve_domain::values::Cidr;
use sqlx::Row;
use tokio::process::Child;

pub use error::{Error, sqlstate_of};
pub use hba::probe::{HbaProbe, HbaProbeResult};
pub use members::{REPLICATOR, SLOT_PREFIX};
pub use mode::Mode;
pub(crate) use process::activity::Activity;
pub(crate) use process::health::Fault;
pub use process::liveness::{CheckResult, Liveness};
pub use process::logs::LogRetention;
pub(crate) use process::logs::is_log_name;
pub use process::orphan::stop_orphan;
pub(crate) use process::standby::Listener;
pub use scram::{quick_verifier, random_password, verifier};
pub(crate) use sessions::connect;
pub(crate) use sessions::settings::{OF_WAL_RECEIVER, SessionSettings};
pub use sessions::{PROBE, Statement};
pub use standby::{STANDBY, StandbyConfig, StandbyLag};

use self::process::os_user::OsUser;
use crate::audit_log::{self, AuditSettings, Auditing};

/// An unused database that no tenant may connect to.
pub const CANARY: &str = "ctl_canary";

/// The timeout of a health check, from connecting to the last row.
const CHECK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// Where the instance is, and how it runs.
#[derive(Clone, Debug)]
pub struct InstanceSettings {
    /// Where initdb and postgres are; found in the usual places when unset.
    pub bin_dir: Option<PathBuf>,
    pub data_dir: PathBuf,
    pub socket_dir: PathBuf,
    pub listen: String,
    pub port: u16,
    /// The most concurrent sessions, of all tenants and the agent together.
    pub max_connections: u32,
    /// The memory that default settings are sized for. 0: the machine's, or the cgroup's limit.
    pub memory_mb: u64,
    /// The OS user it runs as when this process is root.
    pub run_as: Option<String>,
    /// Where the agent stores the desired HBA rules.
    pub state_dir: PathBuf,
    pub tls: TlsFiles,
    /// The allowed ranges for a tenant with an empty allowlist.
    pub default_cidrs: Vec<Cidr>,
    pub standbys: StandbyConfig,
    pub logs: LogRetention,
    pub audit: AuditSettings,
    /// Where audit records are spooled. Unset: the log is not read.
    pub audit_dir: Option<PathBuf>,
}

impl InstanceSettings {
    /// The host at which a local probe reaches the instance.
    pub fn own_host(&self) -> &str {
        config::listen::probe_host(&self.listen)
    }

    /// The address that such a probe comes from, as pg_hba.conf writes it.
    fn own_address(&self) -> String {
        match self.own_host().parse::<std::net::IpAddr>() {
            Ok(std::net::IpAddr::V6(address)) => format!("{address}/128"),
            Ok(address) => format!("{address}/32"),
            Err(_) => "samehost".to_owned(),
        }
    }

    /// The ranges that a local probe connects from. A name is resolved once, as PostgreSQL does. The machine may reach
    /// its own address through the loopback.
    async fn own_ranges(&self) -> Result<Vec<Cidr>, Error> {
        let name = self.own_host();
        let found = tokio::net::lookup_host((name, self.port)).await;
        let found = found.map_err(|error| {
            let why = format!("postgres.listen: {name} has no address: {error}");
            Error::retry("LISTEN", why)
        })?;
        let mut ranges: Vec<String> = found.map(|found| found.ip().to_string()).collect();
        if name.parse::<std::net::IpAddr>().is_err() {
            ranges.extend(["127.0.0.0/8", "::1/128"].map(str::to_owned));
        }
        Ok(ranges
            .iter()
            .filter_map(|range| Cidr::parse(range).ok())
            .collect())
    }
}

/// PEM files: the server's certificate chain, its key, the root of clients and servers.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
    /// The agent's own certificate chain and key, with which it can log in as a blocked tenant.
    pub agent_cert: PathBuf,
    pub agent_key: PathBuf,
}

/// The result of a health check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstanceHealth {
    pub check: CheckResult,
    pub version: String,
    pub system_identifier: String,
    /// It accepts writes and is not in recovery.
    pub is_primary: bool,
    /// The timeline of its last checkpoint.
    pub timeline: u32,
    pub connections: u32,
    /// Connections that are idle outside a transaction, and inside one.
    pub idle: u32,
    pub idle_in_transaction: u32,
    /// The value of `max_connections`.
    pub connections_limit: u32,
    /// The age, in transactions, of the oldest unfrozen row in any database.
    pub xid_age: u32,
}

/// One instance. Cheap to clone.
#[derive(Clone)]
pub struct Instance {
    inner: Arc<Inner>,
}

struct Inner {
    settings: InstanceSettings,
    /// The ranges that the local probe connects from.
    own_ranges: Vec<Cidr>,
    owner: OsUser,
    bin_dir: PathBuf,
    /// The postmaster that this agent process started. An adopted one is not its child.
    child: Mutex<Option<Child>>,
    restarts: Mutex<process::postmaster::RestartState>,
    hba_rules: hba::rules::HbaRules,
    logins: logins::DesiredLogins,
    admin_pool: sessions::admin_pool::AdminPool,
    tuning: config::tuning::Tuning,
    members: Mutex<members::MemberSettings>,
    heartbeats: heartbeats::Heartbeats,
    auditing: Auditing,
    streams: crate::cdc::continuity::Shared,
    /// Starting and stopping, one at a time.
    lifecycle_lock: tokio::sync::Mutex<()>,
    stopping: std::sync::atomic::AtomicBool,
    /// How often this agent process has started PostgreSQL.
    starts: std::sync::atomic::AtomicU32,
    lock_watchdog: sessions::lock_watchdog::LockWatchdog,
    /// Version and system identifier, once known.
    facts: Mutex<Option<(String, String)>>,
}

fn saturating_u32(many: i64) -> u32 {
    u32::try_from(many.max(0)).unwrap_or(u32::MAX)
}

impl Instance {
    /// For a group's only member: makes the instance when there is none, starts or adopts it, and waits until it
    /// answers.
    pub async fn start(settings: InstanceSettings) -> Result<Instance, Error> {
        let host = Instance::open_dir(settings, false).await?;
        if !host.has_data() {
            host.check_nothing_is_missing()?;
            host.initdb().await?;
        }
        host.configure()?;
        // A running server may have loaded rules that refuse the agent. One that is down reads the files when it
        // starts.
        let _ = host.signal_reload();
        host.ensure_running().await?;
        host.end_former_sessions().await?;
        host.make_control_roles().await?;
        host.renew_hba_rules().await?;
        host.adopt_logins().await?;
        Ok(host)
    }

    /// Checks the data directory and the programs, and starts nothing.
    pub(crate) async fn open_dir(
        settings: InstanceSettings,
        may_be_standby: bool,
    ) -> Result<Instance, Error> {
        let owner = OsUser::find(settings.run_as.as_deref())?;
        process::leftovers::undo_interrupted_initdb(&settings)?;
        let version = process::data_dir::inspect(&settings.data_dir, may_be_standby)?;
        let bin_dir = process::binaries::find(settings.bin_dir.as_deref(), version.as_deref()).await?;
        let hba_rules = hba::rules::HbaRules::open(&settings)?;
        let logins = logins::DesiredLogins::open(&settings.state_dir)?;
        let tuning = config::tuning::Tuning::open(&settings)?;
        let own_ranges = settings.own_ranges().await?;
        let auditing = Auditing::new(&settings.audit, &bin_dir);
        audit_log::prepare(&settings);
        let host = Instance {
            inner: Arc::new(Inner {
                settings,
                own_ranges,
                owner,
                bin_dir,
                child: Mutex::new(None),
                restarts: Mutex::default(),
                hba_rules,
                logins,
                admin_pool: sessions::admin_pool::AdminPool::nobody(),
                tuning,
                members: Mutex::default(),
                heartbeats: Default::default(),
                auditing,
                streams: Default::default(),
                lifecycle_lock: tokio::sync::Mutex::new(()),
                stopping: std::sync::atomic::AtomicBool::new(false),
                starts: std::sync::atomic::AtomicU32::new(0),
                lock_watchdog: sessions::lock_watchdog::LockWatchdog::default(),
                facts: Mutex::new(None),
            }),
        };
        host.prepare_socket_dir().await?;
        // Before anything takes the process id in them for the postmaster.
        process::leftovers::remove_stale_locks(host.settings());
        // Old logs may be what fills the disk.
        host.prune_logs();
        // Start the watchdog first: catalog locks in an adopted instance may block all logins.
        host.keep_catalogs_open();
        Ok(host)
    }

    pub fn settings(&self) -> &InstanceSettings {
        &self.inner.settings
    }

    /// How often this agent process has started PostgreSQL.
    pub fn starts(&self) -> u32 {
        self.inner.starts.load(std::sync::atomic::Ordering::Relaxed)
    }

    pub(crate) fn heartbeats(&self) -> &heartbeats::Heartbeats {
        &self.inner.heartbeats
    }

    /// What change streams and replication share.
    pub fn streams(&self) -> &crate::cdc::continuity::Shared {
        &self.inner.streams
    }

    pub(crate) fn auditing(&self) -> &Auditing {
        &self.inner.auditing
    }

    /// Whether it answers.
    pub async fn is_up(&self) -> bool {
        self.health().await.check == CheckResult::Answered
    }

    /// Runs one health check: whether PostgreSQL responds, its identity and its connection counts.
    pub async fn health(&self) -> InstanceHealth {
        let check = match tokio::time::timeout(CHECK_TIMEOUT, self.query_health()).await {
            Ok(Ok(health)) => return health,
            Ok(Err(error)) => CheckResult::failed(&error),
            Err(_) => CheckResult::Silent,
        };
        let (version, system_identifier) = self.inner.facts.lock().clone().unwrap_or_default();
        InstanceHealth {
            check,
            version,
            system_identifier,
            ..InstanceHealth::default()
        }
    }

    async fn query_health(&self) -> Result<InstanceHealth, Error> {
        self.inner.admin_pool.close_old(tokio::time::Instant::now());
        // PostgreSQL logs every connection, so a new one is opened only when it is in doubt whether that would succeed.
        let mut session = match self.is_ready() {
            true => self.acquire("postgres").await?,
            false => self.control("postgres").await?,
        };
        let row = sqlx::query(
            "SELECT current_setting('server_version'), (SELECT system_identifier::text FROM pg_control_system()), \
             count(*), current_setting('max_connections')::bigint, (SELECT max(age(datfrozenxid))::bigint FROM pg_database), \
             count(*) FILTER (WHERE state = 'idle'), count(*) FILTER (WHERE state LIKE 'idle in%'), \
             NOT pg_is_in_recovery(), (SELECT timeline_id::bigint FROM pg_control_checkpoint()) \
             FROM pg_stat_activity WHERE backend_type = 'client backend'",
        )
        .fetch_one(&mut session)
        .await?;
        let version: String = row.try_get(0)?;
        // "15.18 (Debian 15.18-0+deb12u1)": the number is what others compare.
        let version = version.split_whitespace().next().unwrap_or_default().to_owned();
        let (identifier, connections): (String, i64) = (row.try_get(1)?, row.try_get(2)?);
        *self.inner.facts.lock() = Some((version.clone(), identifier.clone()));
        if connections < row.try_get::<i64, _>(3)? {
            self.release("postgres", session).await;
        }
        Ok(InstanceHealth {
            check: CheckResult::Answered,
            version,
            system_identifier: identifier,
            connections: saturating_u32(connections),
            connections_limit: saturating_u32(row.try_get(3)?),
            xid_age: saturating_u32(row.try_get(4)?),
            idle: saturating_u32(row.try_get(5)?),
            idle_in_transaction: saturating_u32(row.try_get(6)?),
            is_primary: row.try_get(7)?,
            timeline: saturating_u32(row.try_get(8)?),
        })
    }

    /// Creates the control roles, and revokes public access to the databases. Needed once per instance; safe to repeat.
    async fn make_control_roles(&self) -> Result<(), Error> {
        let known: i64 = sqlx::query_scalar("SELECT count(*) FROM pg_roles WHERE rolname = 'ctl_owner'")
            .fetch_one(self)
            .await?;
        if known == 0 {
            sqlx::raw_sql(
                "CREATE ROLE ctl_owner NOLOGIN NOSUPERUSER NOCREATEDB NOCREATEROLE NOREPLICATION NOBYPASSRLS",
            )
            .execute(self)
            .await?;
        }
        sqlx::raw_sql("REVOKE ALL ON DATABASE postgres, template1 FROM PUBLIC")
            .execute(self)
            .await?;
        self.make_standby_role().await?;
        self.make_canary().await
    }

    /// Creates a database with no legitimate use, so that any session in it is a finding. Every probe tests access to
    /// it.
    async fn make_canary(&self) -> Result<(), Error> {
        let known: i64 = sqlx::query_scalar("SELECT count(*) FROM pg_database WHERE datname = $1")
            .bind(CANARY)
            .fetch_one(self)
            .await?;
        if known == 0 {
            self.execute_outside_transaction(format!(
                "CREATE DATABASE {CANARY} OWNER ctl_owner TEMPLATE template0 CONNECTION LIMIT 2"
            ))
            .await?;
        }
        let closed = format!("REVOKE ALL ON DATABASE {CANARY} FROM PUBLIC");
        self.in_one_transaction("postgres", &[closed]).await
    }
}
