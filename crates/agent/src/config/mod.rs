//! The agent's configuration. It is read in layers, and later layers win: the defaults, the TOML file, the
//! environment, and `--set`. Environment variables begin with `REEVE_AGENT_` and have `__` between the levels of a
//! key.

mod endpoints;
mod external;

pub use self::endpoints::{AdvertisedEndpoint, NetworkAddress};
pub use self::external::{ExternalSettings, VaultSecret};

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use reeve_config::{Error, Layered, Sources};
use reeve_database::isolation::AllowedObjects;
use reeve_domain::tenant::isolation::Rule;
use reeve_domain::values::Cidr;
use reeve_host::installation::settings::{AuditSettings, LogRetention, StandbyConfig};
use reeve_host::members::standbys::STANDBY;
use serde::{Deserialize, Serialize};

/// The rules whose findings can be repaired without an operator.
pub const REPAIRABLE: [Rule; 7] =
    [Rule::Grant, Rule::Session, Rule::Clear, Rule::Hba, Rule::RoleSetting, Rule::Login, Rule::Password];

const ENV_PREFIX: &str = "REEVE_AGENT_";

/// The configuration of one agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The agent's name, which must match its join token. Required.
    pub name: String,
    /// The absolute path of the agent's own folder, for its certificates, journal and records. Required.
    pub data_dir: PathBuf,
    /// How to reach the registry.
    pub registry: Registry,
    /// The PostgreSQL server that the agent manages.
    pub postgres: Postgres,
    /// The server and the account, if `postgres.mode` is `external`.
    pub external: ExternalSettings,
    /// Ignored, with a warning. Push each folder that it names with `reeve schema push`, and delete the table.
    pub schemas: BTreeMap<String, PathBuf>,
    /// The periodic isolation check.
    pub isolation: Isolation,
    /// Login probes and database statistics.
    pub health: Health,
    /// The checks that find damage in databases.
    pub integrity: Integrity,
    /// Backups and restores, and the copies that moves and imports make.
    pub backups: Backups,
    /// The listener for health probes and metrics.
    pub http: Http,
    /// The listener for imports and exports.
    pub transfer: Transfer,
    /// The agent's own log output.
    pub logs: Logs,
}

/// How to reach the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Registry {
    /// The API addresses of the registry nodes, as `host:port`. Required.
    pub nodes: Vec<String>,
}

/// The PostgreSQL server that the agent manages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Postgres {
    /// Who runs the server. `managed`: the agent creates, starts and stops it. `external`: a provider runs it, and the
    /// agent connects as `external.user`. Setting a key that does not apply to the chosen mode is an error.
    pub mode: Mode,
    /// The folder that contains `initdb` and `postgres`. For an external server, the folder that contains `pg_dump`.
    /// Unset: the agent searches the usual locations.
    pub bin_dir: Option<PathBuf>,
    /// The absolute path of PostgreSQL's data directory. It must be missing, empty, or created by a Reeve
    /// agent. Required, except for an external server.
    pub data_dir: PathBuf,
    /// The absolute path of the folder for PostgreSQL's Unix socket, at most 85 bytes. Required, except for an
    /// external server.
    pub socket_dir: PathBuf,
    /// The addresses or host names that PostgreSQL listens on, separated by commas. `*` means all.
    pub listen: String,
    /// The port that PostgreSQL listens on.
    pub port: u16,
    /// The connection limit for all tenants together, 20 to 10000. Ten are reserved for the agent.
    pub max_connections: u32,
    /// The memory that PostgreSQL's default settings are sized for. 0: the machine's memory, or the cgroup's
    /// limit.
    pub memory_mb: u64,
    /// The OS user for PostgreSQL's processes, used when the agent runs as root. Unset: `postgres`.
    pub run_as: Option<String>,
    /// The name of the network in which services use `advertise_host` and `advertise_port`.
    pub network: String,
    /// The DNS name or IP address at which services reach PostgreSQL. For an external server, the default is
    /// `external.host`.
    pub advertise_host: String,
    /// The port at which services reach PostgreSQL. 0: the same as `port`, or `external.port` for an external server.
    pub advertise_port: u16,
    /// Addresses for services in other networks, by network name. At most 8.
    pub networks: BTreeMap<String, NetworkAddress>,
    /// The address ranges that may connect to a tenant that has no allowlist of its own.
    pub default_cidrs: Vec<Cidr>,
    /// Standbys that you run yourself, outside Reeve.
    pub standbys: StandbyConfig,
    /// Retention of PostgreSQL's log files.
    pub logs: LogRetention,
    /// Audit logging of activity in PostgreSQL itself.
    pub audit: AuditSettings,
}

/// Who runs the PostgreSQL server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The agent creates, starts and stops it.
    #[default]
    Managed,
    /// A provider runs it, and the agent connects to it with an account.
    External,
}

/// The periodic isolation check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Isolation {
    /// The time within which the isolation check finds a problem of the whole server, 1 s to 60 s. Rounds run a little
    /// more often.
    pub every_s: u64,
    /// The minimum number of tenant databases that one round inspects. The others follow in later rounds.
    pub databases_per_round: usize,
    /// The interval between rounds that also probe connections, 1 s to 1 day. A tenant with an open finding
    /// is probed in every round.
    pub probe_every_s: u64,
    /// The number of tenants that are probed every `probe_every_s`. The other tenants follow in later rounds.
    pub probes_per_round: usize,
    /// Your own roles on this server, which the check ignores.
    pub roles: Vec<String>,
    /// Your own databases on this server, which the check does not report as unknown.
    pub databases: Vec<String>,
    /// The extensions that tenants may use.
    pub extensions: Vec<String>,
    /// The rules whose findings are repaired automatically: any of `F1` and `F6` to `F11`.
    pub repair: Vec<String>,
    /// How long the leftovers of a deleted tenant are reported as a finding (`F5`) before they are dropped.
    /// 0: never drop them.
    pub reap_after_s: u64,
}

/// Login probes and database statistics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Health {
    /// The interval between rounds of the health check, 1 s to 60 s.
    pub every_s: u64,
    /// The interval between routine login probes of a tenant, 1 s to 1 day. A tenant is probed sooner if its roles,
    /// database or HBA rules change.
    pub login_every_s: u64,
    /// The interval between measurements of a database's size and row counts, 1 s to 1 day.
    pub measure_every_s: u64,
    /// The usual limit on login probes in one round, 1 to 1000. The other probes follow in later rounds. With many
    /// tenants, a round exceeds this limit so that no tenant's last result expires.
    pub tries_per_round: usize,
    /// The maximum number of databases measured in one round, 1 to 1000.
    pub databases_per_round: usize,
    /// Exports metrics for each tenant.
    pub tenant_metrics: bool,
    /// If a disk has less free space than this, an alert is raised and the group gets no new tenants. 0: a tenth of
    /// the disk, but at most 10 GB.
    pub min_free_disk_mb: u64,
}

/// The checks that find damage in databases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Integrity {
    /// The interval between checks of one database, 1 s to 90 days.
    pub every_s: u64,
    /// How much a check reads in a second, on average; at least 1 MB.
    pub rate_mb: u64,
}

/// Backups and restores, and the copies that moves and imports make.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Backups {
    /// How many sessions dump, load or compare one database at once, at most 16. 0: half the machine's cores, but 2
    /// to 4.
    pub jobs: usize,
}

impl Backups {
    pub fn jobs_or_default(&self) -> usize {
        match self.jobs {
            0 => (std::thread::available_parallelism().map_or(1, usize::from) / 2).clamp(2, 4),
            jobs => jobs,
        }
    }
}

/// The listener for health probes and metrics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Http {
    /// The IP address and port for health probes and metrics, over plain HTTP.
    pub listen: SocketAddr,
}

/// Where `reeve tenant import` and `reeve tenant export` connect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Transfer {
    /// The port for `reeve tenant import`, `reeve tenant export` and `reeve rollout exec`. It is open on the addresses of
    /// `postgres.listen` or `transfer.listen`, and only while a transfer waits for its client. 0: any free port.
    pub port: u16,
    /// For an external server: the DNS name or IP address at which clients reach the agent's `transfer.port`.
    pub host: String,
    /// For an external server: the addresses on which the agent opens `transfer.port`, separated by commas. `*` means
    /// all.
    pub listen: String,
}

/// The agent's own log output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Logs {
    /// The format of log lines: `text` or `json`.
    pub format: LogFormat,
    /// The log level, optionally by module, such as `info,reeve_agent=debug`.
    pub filter: String,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

impl Default for Health {
    fn default() -> Health {
        Health {
            every_s: 10,
            login_every_s: 1_800,
            measure_every_s: 3_600,
            tries_per_round: 64,
            databases_per_round: 32,
            tenant_metrics: true,
            min_free_disk_mb: 0,
        }
    }
}

impl Default for Integrity {
    fn default() -> Integrity {
        Integrity { every_s: 7 * 86_400, rate_mb: 32 }
    }
}

impl Default for Isolation {
    fn default() -> Isolation {
        let usual = [
            "plpgsql",
            "btree_gin",
            "btree_gist",
            "citext",
            "fuzzystrmatch",
            "hstore",
            "intarray",
            "ltree",
            "pg_trgm",
            "pgcrypto",
            "tablefunc",
            "unaccent",
            "uuid-ossp",
        ];
        Isolation {
            every_s: 60,
            databases_per_round: 4,
            probe_every_s: 600,
            probes_per_round: 1,
            roles: Vec::new(),
            databases: Vec::new(),
            extensions: usual.map(str::to_owned).into(),
            repair: Vec::new(),
            // Never drop data by default: an operator may have restored a deleted tenant's database on purpose.
            reap_after_s: 0,
        }
    }
}

impl Default for Http {
    fn default() -> Http {
        Http { listen: SocketAddr::from(([127, 0, 0, 1], 7413)) }
    }
}

impl Default for Transfer {
    fn default() -> Transfer {
        Transfer { port: 0, host: "127.0.0.1".to_owned(), listen: "127.0.0.1".to_owned() }
    }
}

impl Default for Logs {
    fn default() -> Logs {
        Logs { format: LogFormat::Text, filter: "info".to_owned() }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            name: String::new(),
            data_dir: PathBuf::new(),
            registry: Registry::default(),
            postgres: Postgres::default(),
            external: ExternalSettings::default(),
            schemas: BTreeMap::new(),
            isolation: Isolation::default(),
            health: Health::default(),
            integrity: Integrity::default(),
            backups: Backups::default(),
            http: Http::default(),
            transfer: Transfer::default(),
            logs: Logs::default(),
        }
    }
}

impl Default for Postgres {
    fn default() -> Postgres {
        Postgres {
            mode: Mode::Managed,
            bin_dir: None,
            data_dir: PathBuf::new(),
            socket_dir: PathBuf::new(),
            listen: "127.0.0.1".to_owned(),
            port: 5432,
            max_connections: 300,
            memory_mb: 0,
            run_as: None,
            network: "default".to_owned(),
            advertise_host: "127.0.0.1".to_owned(),
            advertise_port: 0,
            networks: BTreeMap::new(),
            default_cidrs: ["127.0.0.1/32", "::1/128"].iter().filter_map(|c| Cidr::parse(c).ok()).collect(),
            standbys: StandbyConfig::default(),
            logs: LogRetention::default(),
            audit: AuditSettings::default(),
        }
    }
}

/// Reads all layers and checks the result.
pub fn load(file: &Path, flags: &[String]) -> Result<Layered<Config>, Error> {
    let sources =
        Sources { file: Some(file), env_prefix: ENV_PREFIX, env: reeve_config::environment(), flags };
    let mut layered = reeve_config::load(&sources, Config::validate)?;
    external::apply_mode(&mut layered)?;
    Ok(layered)
}

impl Config {
    /// What to do about a key that has no effect. Such a key is not refused, because an agent that does not start after
    /// an upgrade would cause a failover.
    pub fn warning(&self) -> Option<String> {
        let pushes =
            self.schemas.iter().map(|(name, dir)| format!("`reeve schema push {name} {}`", dir.display()));
        let pushes = pushes.collect::<Vec<_>>().join(", ");
        (!pushes.is_empty()).then(|| {
            format!(
                "`[schemas]` is ignored, because the agent reads migrations only from the registry; push each channel \
                 that `reeve schema ls` does not show as pushed, and then delete `[schemas]`: {pushes}"
            )
        })
    }

    /// Validates every field, without reading the disk.
    fn validate(&self) -> Result<(), Error> {
        let wrong = |field: &str, why: &str| Err(Error::field(field, why));
        if reeve_domain::values::Name::parse(&self.name).is_err() {
            return wrong("name", "must be the agent's name: 1 to 63 of a-z, 0-9 and '-'");
        }
        if self.registry.nodes.is_empty() {
            return wrong("registry.nodes", "must name at least one node as host:port");
        }
        if !self.data_dir.is_absolute() {
            return wrong("data_dir", "must be an absolute path");
        }
        match self.external() {
            Some(external) => {
                external.validate()?;
                endpoints::check_host("transfer.host", &self.transfer.host)?;
            }
            None => self.validate_own_server()?,
        }
        endpoints::read(&self.postgres)?;
        if !(1..=60).contains(&self.isolation.every_s) {
            return wrong("isolation.every_s", "must be 1s to 60s, so that a fault is found within a minute");
        }
        if self.isolation.databases_per_round == 0 {
            return wrong("isolation.databases_per_round", "must be at least 1");
        }
        if !(1..=60).contains(&self.health.every_s) {
            return wrong("health.every_s", "must be 1s to 60s");
        }
        for (field, many) in [
            ("health.tries_per_round", self.health.tries_per_round),
            ("health.databases_per_round", self.health.databases_per_round),
        ] {
            if !(1..=1_000).contains(&many) {
                return wrong(field, "must be 1 to 1000");
            }
        }
        for (field, seconds) in [
            ("health.login_every_s", self.health.login_every_s),
            ("health.measure_every_s", self.health.measure_every_s),
            ("isolation.probe_every_s", self.isolation.probe_every_s),
        ] {
            if !(1..=86_400).contains(&seconds) {
                return wrong(field, "must be 1s to 1d");
            }
        }
        if !(1..=90 * 86_400).contains(&self.integrity.every_s) {
            return wrong("integrity.every_s", "must be 1s to 90d");
        }
        if self.backups.jobs > 16 {
            return wrong("backups.jobs", "must be at most 16");
        }
        if self.integrity.rate_mb == 0 {
            return wrong("integrity.rate_mb", "must be at least 1MB");
        }
        if !(1..=86_400).contains(&self.postgres.audit.compare_every_s) {
            return wrong("postgres.audit.compare_every_s", "must be 1s to 1d");
        }
        if self.postgres.audit.max_spool_mb == 0 {
            return wrong("postgres.audit.max_spool_mb", "must be at least 1MB");
        }
        // The size limit must be well above the size of one log file. A file grows up to 10 MB, and the current file
        // is never deleted.
        if (1..20).contains(&self.postgres.logs.max_size_mb) {
            return wrong("postgres.logs.max_size_mb", "must be 0 (no limit) or at least 20MB");
        }
        if let Err(error) = tracing_subscriber::EnvFilter::try_new(&self.logs.filter) {
            let why = format!("must be a filter such as \"info,reeve_agent=debug\": {error}");
            return wrong("logs.filter", &why);
        }
        self.repair_rules()?;
        Ok(())
    }

    fn validate_own_server(&self) -> Result<(), Error> {
        let wrong = |field: &str, why: &str| Err(Error::field(field, why));
        for (field, path) in [
            ("postgres.data_dir", &self.postgres.data_dir),
            ("postgres.socket_dir", &self.postgres.socket_dir),
        ] {
            if !path.is_absolute() {
                return wrong(field, "must be an absolute path");
            }
        }
        // PostgreSQL appends ".s.PGSQL.<port>", and a Unix socket's path has at most 107 bytes.
        if self.postgres.socket_dir.as_os_str().len() > 85 {
            return wrong("postgres.socket_dir", "must have at most 85 bytes");
        }
        if self.postgres.port == 0 {
            return wrong("postgres.port", "must be 1 to 65535");
        }
        if !(20..=10_000).contains(&self.postgres.max_connections) {
            return wrong("postgres.max_connections", "must be 20 to 10000");
        }
        Ok(())
    }

    /// The rules whose findings are repaired automatically.
    pub(crate) fn repair_rules(&self) -> Result<BTreeSet<Rule>, Error> {
        let read = self.isolation.repair.iter().map(|code| {
            let rule = Rule::parse(code).filter(|rule| REPAIRABLE.contains(rule));
            rule.ok_or_else(|| {
                let allowed = REPAIRABLE.map(Rule::code).join(", ");
                let why = format!("{code:?} cannot be repaired automatically; use any of {allowed}");
                Error::field("isolation.repair", why)
            })
        });
        read.collect()
    }

    /// The roles, databases and extensions that may exist in addition to Reeve's own.
    pub fn allowed(&self) -> AllowedObjects {
        let isolation = self.isolation.clone();
        let standby = (!self.postgres.standbys.from.is_empty()).then(|| STANDBY.to_owned());
        AllowedObjects {
            roles: isolation.roles.into_iter().chain(standby).collect(),
            databases: isolation.databases,
            extensions: isolation.extensions,
        }
    }

    /// The address ranges that may connect to a tenant with an empty allowlist.
    pub fn default_cidrs(&self) -> Vec<Cidr> {
        self.postgres.default_cidrs.clone()
    }

    /// Where services reach the instance; the default network comes first.
    pub fn advertised_endpoints(&self) -> Vec<AdvertisedEndpoint> {
        // `validate` has already rejected invalid endpoints.
        let mut endpoints = endpoints::read(&self.postgres).unwrap_or_default();
        if let (Some(external), Some(first)) = (self.external(), endpoints.first_mut())
            && self.postgres.advertise_port == 0
        {
            first.port = external.port;
        }
        endpoints
    }

    /// The external server's settings. `None` if the agent runs PostgreSQL itself.
    pub fn external(&self) -> Option<&ExternalSettings> {
        (self.postgres.mode == Mode::External).then_some(&self.external)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    pub(super) const FILE: &str = r#"
        name = "vn-1"
        data_dir = "/var/lib/reeve"
        [registry]
        nodes = ["127.0.0.1:7400"]
        [postgres]
        data_dir = "/var/lib/reeve/pg"
        socket_dir = "/run/reeve"
    "#;

    #[test]
    fn the_configuration_reference_lists_every_key() {
        let sources = ["agent/src/config", "host/src/installation"];
        let defaults = serde_json::to_value(Config::default()).unwrap();
        let tuning = [
            "postgres.audit.max_spool_mb",
            "postgres.audit.compare_every_s",
            "isolation.every_s",
            "isolation.databases_per_round",
            "isolation.probe",
            "health.every_s",
            "health.login_every_s",
            "health.measure_every_s",
            "health.tries_per_round",
            "health.databases_per_round",
            "integrity.",
            "backups.jobs",
        ];
        reeve_local::docs::check_config_keys("Agent", &defaults, &sources, &tuning).unwrap();
    }

    pub(super) fn layered(text: &str, flags: &[&str]) -> Result<Layered<Config>, Error> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("agent.toml");
        std::fs::write(&file, text).unwrap();
        load(&file, &flags.iter().map(|f| (*f).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn schema_folders_are_ignored_with_a_warning_that_names_the_push() {
        assert_eq!(layered(FILE, &[]).unwrap().config.warning(), None);
        let with_folder = format!("{FILE}\n[schemas]\nehr = '/etc/reeve/ehr'");
        let warning = layered(&with_folder, &[]).unwrap().config.warning().unwrap();
        assert!(warning.contains("`reeve schema push ehr /etc/reeve/ehr`"), "{warning}");
    }

    #[test]
    fn later_layers_win_and_each_value_shows_its_source() {
        let read = layered(FILE, &["postgres.port=6000"]).unwrap();
        assert_eq!(read.config.postgres.port, 6000);
        assert_eq!(read.config.advertised_endpoints()[0].port, 6000);
        let print = read.print(true);
        let line = |key: &str| print.lines().find(|l| l.starts_with(key)).unwrap().to_owned();
        assert!(line("postgres.port").ends_with("# flag --set"), "{print}");
        assert!(line("name").ends_with("agent.toml"), "{print}");
        assert!(line("postgres.listen").ends_with("# default"), "{print}");
    }

    #[test]
    fn other_networks_have_their_own_tables_and_errors_name_the_network() {
        let vpn = "[postgres.networks.onprem-vpn]\nhost = \"db-vn-1.vpn.example\"\nport = 15432\n";
        let read = layered(&format!("{FILE}\n{vpn}"), &[]).unwrap();
        let rendered: Vec<String> =
            read.config.advertised_endpoints().iter().map(ToString::to_string).collect();
        assert_eq!(rendered, ["default=127.0.0.1:5432", "onprem-vpn=db-vn-1.vpn.example:15432"]);
        let why = |text: &str| layered(&format!("{FILE}\n{text}"), &[]).err().unwrap().to_string();
        assert!(why(&vpn.replace("15432", "0")).starts_with("postgres.networks.onprem-vpn.port:"));
        for port in ["70000", "\"x\""] {
            assert!(why(&vpn.replace("15432", port)).starts_with("postgres.networks.onprem-vpn.port:"));
        }
        assert!(why(&format!("{vpn}colour = 1")).starts_with("postgres.networks.onprem-vpn.colour:"));
    }

    #[test]
    fn errors_name_the_invalid_field() {
        let why = |text: &str| layered(text, &[]).err().unwrap();
        assert!(why(&FILE.replace("vn-1", "VN 1")).to_string().starts_with("name:"));
        assert!(
            why(&FILE.replace("\"/run/reeve\"", "\"run\"")).to_string().starts_with("postgres.socket_dir")
        );
        assert!(why(&FILE.replace("[\"127.0.0.1:7400\"]", "[]")).to_string().starts_with("registry.nodes"));
        let sessions = |many| FILE.replace("[postgres]", &format!("[postgres]\nmax_connections = {many}"));
        for many in [19, 10_001] {
            let wrong = why(&sessions(many)).to_string();
            assert!(wrong.starts_with("postgres.max_connections"), "{wrong}");
        }
        let repair = |rules: &str| format!("{FILE}\n[isolation]\nrepair = {rules}");
        assert!(why(&repair("[\"F3\"]")).to_string().starts_with("isolation.repair"));
        assert_eq!(
            layered(&repair("[\"F1\", \"F11\"]"), &[]).unwrap().config.isolation_plan().repair.len(),
            2
        );
        let usual = layered(FILE, &[]).unwrap().config.isolation_plan();
        assert!(usual.every <= Duration::from_secs(50), "{usual:?}");
        let seldom = format!("{FILE}\n[isolation]\nevery_s = 61");
        assert!(why(&seldom).to_string().starts_with("isolation.every_s"));
        for (setting, field) in [
            ("every_s = 0", "health.every_s"),
            ("tries_per_round = 0", "health.tries_per_round"),
            ("databases_per_round = 1001", "health.databases_per_round"),
        ] {
            let wrong = format!("{FILE}\n[health]\n{setting}");
            assert!(why(&wrong).to_string().starts_with(field), "{field}");
        }
        assert_eq!(why(&format!("colour = 1\n{FILE}")).key(), "colour");
        assert!(layered(FILE, &["nonsense"]).is_err());
    }
}
