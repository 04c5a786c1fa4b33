//! The agent's settings for its PostgreSQL instance.

use std::path::PathBuf;

use reeve_database::Error;
use reeve_domain::values::Cidr;
use serde::{Deserialize, Serialize};

use super::listen;

/// The paths, addresses and limits of one PostgreSQL instance.
#[derive(Clone, Debug)]
pub struct HostSettings {
    /// The directory of initdb and postgres. If unset, the agent searches the usual installation directories.
    pub bin_dir: Option<PathBuf>,
    pub data_dir: PathBuf,
    pub socket_dir: PathBuf,
    pub listen: String,
    pub port: u16,
    /// The maximum number of concurrent sessions, for all tenants and the agent together.
    pub max_connections: u32,
    /// The amount of memory that the default settings are sized for. 0 means the machine's memory, or the cgroup's
    /// limit.
    pub memory_mb: u64,
    /// The OS user that PostgreSQL runs as when this process is root.
    pub run_as: Option<String>,
    /// Where the agent stores the desired HBA rules.
    pub state_dir: PathBuf,
    pub tls: TlsFiles,
    /// The allowed ranges for a tenant with an empty allowlist.
    pub default_cidrs: Vec<Cidr>,
    pub standbys: StandbyConfig,
    pub logs: LogRetention,
    pub audit: AuditSettings,
    /// Where audit records are spooled. If unset, the agent collects no audit records from PostgreSQL's log.
    pub audit_dir: Option<PathBuf>,
}

impl HostSettings {
    /// The host at which a local probe reaches the instance.
    pub fn own_host(&self) -> &str {
        listen::probe_host(&self.listen)
    }

    /// The source address of a local probe, in the syntax of pg_hba.conf.
    pub(crate) fn own_address(&self) -> String {
        match self.own_host().parse::<std::net::IpAddr>() {
            Ok(std::net::IpAddr::V6(address)) => format!("{address}/128"),
            Ok(address) => format!("{address}/32"),
            Err(_) => "samehost".to_owned(),
        }
    }

    /// The address ranges that a local probe connects from.
    ///
    /// If `listen` has a host name, the result has that name's addresses and the loopback ranges, because a connection
    /// to the machine's own address may come from a loopback address. Like PostgreSQL, the agent resolves the name
    /// only once, at startup.
    pub(crate) async fn own_ranges(&self) -> Result<Vec<Cidr>, Error> {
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
        Ok(ranges.iter().filter_map(|range| Cidr::parse(range).ok()).collect())
    }
}

/// The PEM files: the server's certificate chain, its key, and the root certificate for both clients and servers.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
    /// The agent's own certificate chain and key. They let the agent log in as a tenant even while the tenant is
    /// blocked.
    pub agent_cert: PathBuf,
    pub agent_key: PathBuf,
}

/// How much of PostgreSQL's log is kept: `[postgres.logs]`. The oldest files are deleted first. The agent never
/// deletes the current file, or a file that it has not yet read for the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogRetention {
    /// The maximum total size of the log files, at least 20 MB. The oldest are deleted first. 0: no limit.
    pub max_size_mb: u64,
    /// A log file is deleted this long after it was last written. 0: no limit.
    pub max_age_s: u64,
}

impl Default for LogRetention {
    fn default() -> LogRetention {
        LogRetention { max_size_mb: 1_024, max_age_s: 86_400 }
    }
}

/// How activity in PostgreSQL is recorded in the audit log: `[postgres.audit]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSettings {
    /// Loads pgaudit at PostgreSQL's next start, if it is installed. PostgreSQL's own logging is used in any case.
    pub pgaudit: bool,
    /// The maximum size of the audit records kept on this machine while the audit store is unreachable. At least 1 MB.
    pub max_spool_mb: u64,
    /// How often the agent checks the catalogs for changes that PostgreSQL did not log, 1 s to 1 day.
    pub compare_every_s: u64,
}

impl Default for AuditSettings {
    fn default() -> AuditSettings {
        AuditSettings { pgaudit: true, max_spool_mb: 1_024, compare_every_s: 60 }
    }
}

/// Standbys that you run yourself. Reeve routes no client to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StandbyConfig {
    /// The address ranges from which standbys that you run yourself may stream. Empty: none.
    pub from: Vec<Cidr>,
    /// The `application_name` of each intentionally delayed standby. Reeve does not wait for these standbys.
    pub late: Vec<String>,
}
