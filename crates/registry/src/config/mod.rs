//! A node's configuration.
//!
//! ```text
//! defaults ◄ file (TOML) ◄ REEVE_REGISTRY_… (`__` between levels) ◄ --set key=value
//! ```

mod access;
mod alerts;
mod audit;
mod backup;
mod layers;
mod limits;
mod rotation;
mod sso;
mod web;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use access::Access;
pub use alerts::Alerts;
pub use audit::{Audit, Forward, ForwardFormat, Receiver};
pub use backup::Backup;
pub use layers::{load, load_backup};
pub use limits::{Limits, Rate, Rates};
pub use reeve_config::Error;
pub use rotation::Rotation;
pub use sso::Sso;
pub use web::Web;

/// The configuration of one registry node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The cluster's name, which is also the trust domain of its certificates. Required.
    pub cluster: String,
    /// This node's id. 0: use the id saved by `join` or in the bootstrap file.
    pub node_id: u64,
    /// The folder for the Raft log, snapshots and archive. Required.
    pub data_dir: PathBuf,
    /// The addresses that the node listens on.
    pub listen: Listen,
    /// The addresses at which clients, agents and other nodes reach this node.
    pub advertise: Advertise,
    /// The listener of the REST API and the console.
    pub web: Web,
    /// The node's certificate and key.
    pub identity: Identity,
    /// The root key, which protects the registry's data and secrets.
    pub keys: Keys,
    /// Raft timing, snapshots and log retention.
    pub raft: Raft,
    /// Thresholds for a full or slow data disk.
    pub disk: Disk,
    /// The periodic check of stored data for corruption.
    pub scrub: Scrub,
    /// Overrides of other nodes' addresses.
    pub dial: Dial,
    /// The nodes to contact when joining.
    pub seeds: Seeds,
    /// The node's own log output.
    pub logs: Logs,
    /// Threads and shutdown.
    pub runtime: Runtime,
    /// Limits on connections, calls and rates.
    pub limits: Limits,
    /// Scheduled backups of the registry.
    pub backup: Backup,
    /// Scheduled rotation of tenants' passwords.
    pub rotation: Rotation,
    /// The lifetimes of certificates and sessions.
    pub access: Access,
    /// Single sign-on with an OpenID Connect provider.
    pub sso: Sso,
    /// Delivery of alerts to a webhook.
    pub alerts: Alerts,
    /// The audit store, and forwarding to a SIEM.
    pub audit: Audit,
    /// Benchmark support.
    pub bench: Bench,
}

/// The addresses that the node listens on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Listen {
    /// The IP address and port of the gRPC API, for clients and agents.
    pub api: SocketAddr,
    /// The IP address and port for Raft and other calls between nodes.
    pub peer: SocketAddr,
    /// The IP address and port for health probes and metrics, over plain HTTP.
    pub http: SocketAddr,
}

/// The addresses at which clients, agents and other nodes reach this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Advertise {
    /// The `host:port` at which clients and agents reach the API. Empty: `listen.api`.
    pub api: String,
    /// The `host:port` at which other nodes reach this one. Empty: `listen.peer`.
    pub peer: String,
}

/// The node's certificate and key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Identity {
    /// The PEM file with the node's certificate chain. The node rewrites it at each renewal. Required.
    pub cert: PathBuf,
    /// The PEM file with the node's private key. The node needs write access to it for renewals. Required.
    pub key: PathBuf,
    /// The PEM file with the cluster's root certificate. Required.
    pub ca: PathBuf,
}

/// The root key, which protects the registry's data and secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Keys {
    /// Always `file`. Vault and AWS KMS are set for the whole cluster, with `reeve key provider`.
    pub provider: KeyProvider,
    /// The file with the root key: 64 hex digits, mode 0600, the same on every node. Required. If the cluster uses
    /// Vault or AWS KMS, the file need not exist. If that provider is lost, put the recovery key in this file.
    pub path: PathBuf,
}

/// Where the root key comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyProvider {
    #[default]
    File,
}

/// Raft timing, snapshots and log retention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Raft {
    /// Heartbeat and election timing: `lan` for nodes at one site, `wan` for distant nodes. Use the same profile on
    /// every node.
    pub profile: RaftProfile,
    /// The number of log entries between snapshots. At least 1.
    pub snapshot_entries: u64,
    /// How many old entries stay in the log after a snapshot. A node that was briefly down can catch up from these
    /// entries, and does not need the snapshot.
    pub trailing_entries: u64,
    /// The interval at which the nodes compare their states to detect divergence. At least 100 ms.
    pub compare_ms: u64,
}

/// Thresholds for a full or slow data disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Disk {
    /// With less free space than this, the node accepts no changes but still serves reads. The value is capped at an
    /// eighth of the disk.
    pub reserve_mb: u64,
    /// The size of a file that only reserves disk space. If the disk is too full for the node to start, the node
    /// deletes this file. 0: no file.
    pub ballast_mb: u64,
    /// A log flush that takes at least this long counts as slow. After three slow flushes in a row, a leader transfers
    /// leadership.
    pub slow_flush_ms: u64,
}

/// The periodic check of stored data for corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Scrub {
    /// The interval between scrubs, at least 1 s. A scrub checks stored data for corruption. The node also runs a
    /// scrub after each start.
    pub every_ms: u64,
    /// The maximum read rate of a scrub, 1 to 10000 MB/s.
    pub mb_per_s: u64,
}

impl Default for Scrub {
    fn default() -> Scrub {
        Scrub { every_ms: 86_400_000, mb_per_s: 8 }
    }
}

impl Default for Disk {
    fn default() -> Disk {
        Disk { reserve_mb: 256, ballast_mb: 64, slow_flush_ms: 1_000 }
    }
}

impl Default for Raft {
    fn default() -> Raft {
        Raft {
            profile: RaftProfile::Lan,
            snapshot_entries: 20_000,
            trailing_entries: 5_000,
            compare_ms: 600_000,
        }
    }
}

/// The Raft timing that suits the distance between the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftProfile {
    #[default]
    Lan,
    Wan,
}

/// Overrides of other nodes' addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Dial {
    /// Maps a node id to the `host:port` to use instead of that node's advertised peer address.
    pub peers: BTreeMap<String, String>,
}

/// The nodes to contact when joining.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Seeds {
    /// The API addresses of existing nodes, as `host:port`, for `join` and `rejoin`.
    pub api: Vec<String>,
}

/// The node's own log output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Logs {
    /// The format of log lines: `text` or `json`.
    pub format: LogFormat,
    /// The log level, optionally by module, such as `info,reeve_registry=debug`.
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

/// Threads and shutdown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Runtime {
    /// The number of threads that serve calls. 0: half of the cores, and at least one.
    pub worker_threads: usize,
    /// Runs Raft and the peer listener on their own thread, so that a flood of API calls causes no election.
    pub consensus_thread: bool,
    /// How long a stopping node waits for calls in progress.
    pub drain_ms: u64,
}

/// Benchmark support.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Bench {
    /// Serves `BenchService.Empty`, which measures the overhead of a call.
    pub empty: bool,
}

impl Default for Listen {
    fn default() -> Listen {
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Listen { api: local(7400), peer: local(7401), http: local(7403) }
    }
}

impl Default for Logs {
    fn default() -> Logs {
        Logs { format: LogFormat::Text, filter: "info,openraft=error,raft_log=warn".to_owned() }
    }
}

impl Default for Runtime {
    fn default() -> Runtime {
        Runtime { worker_threads: 0, consensus_thread: true, drain_ms: 5_000 }
    }
}

impl Config {
    /// Validates every field, without reading any file.
    pub fn validate(&self) -> Result<(), Error> {
        if reeve_domain::values::Name::parse(&self.cluster).is_err() {
            return Err(Error::field("cluster", "must be the cluster's name: 1 to 63 of a-z, 0-9 and '-'"));
        }
        let paths = [
            ("data_dir", &self.data_dir),
            ("identity.cert", &self.identity.cert),
            ("identity.key", &self.identity.key),
            ("identity.ca", &self.identity.ca),
            ("keys.path", &self.keys.path),
        ];
        for (field, path) in paths {
            if path.as_os_str().is_empty() {
                return Err(Error::field(field, "must be set to a path"));
            }
        }
        for (field, address) in
            [("advertise.api", &self.advertise.api), ("advertise.peer", &self.advertise.peer)]
        {
            if !address.is_empty() {
                host_port(field, address)?;
            }
        }
        if self.raft.compare_ms < 100 {
            return Err(Error::field("raft.compare_ms", "must be at least 100"));
        }
        if self.disk.slow_flush_ms == 0 {
            return Err(Error::field("disk.slow_flush_ms", "must be at least 1"));
        }
        if self.scrub.every_ms < 1_000 {
            return Err(Error::field("scrub.every_ms", "must be at least 1000"));
        }
        if !(1..=10_000).contains(&self.scrub.mb_per_s) {
            return Err(Error::field("scrub.mb_per_s", "must be 1 to 10000"));
        }
        if self.raft.snapshot_entries == 0 {
            return Err(Error::field("raft.snapshot_entries", "must be at least 1"));
        }
        if let Err(error) = tracing_subscriber::EnvFilter::builder().parse(&self.logs.filter) {
            let why = format!("must be a filter such as \"info,reeve_registry=debug\": {error}");
            return Err(Error::field("logs.filter", why));
        }
        self.backup.validate()?;
        self.rotation.validate()?;
        self.access.validate()?;
        self.sso.validate()?;
        self.alerts.validate()?;
        self.audit.validate()?;
        self.limits.validate()?;
        self.web.validate()?;
        for seed in &self.seeds.api {
            host_port("seeds.api", seed)?;
        }
        self.dialled().map(drop)
    }

    /// The address at which clients and agents reach this node's API.
    pub fn api_address(&self) -> String {
        or_else(&self.advertise.api, self.listen.api)
    }

    /// The address at which other nodes reach this node.
    pub fn peer_address(&self) -> String {
        or_else(&self.advertise.peer, self.listen.peer)
    }

    /// The addresses from `dial.peers`, by node id. They override the advertised ones.
    pub fn dialled(&self) -> Result<BTreeMap<u64, String>, Error> {
        let peers = self.dial.peers.iter().map(|(id, address)| {
            let id = id.parse().map_err(|_| {
                Error::field("dial.peers", format!("{id:?} is not a node id; write `\"2\" = \"host:port\"`"))
            })?;
            host_port("dial.peers", address)?;
            Ok((id, address.clone()))
        });
        peers.collect()
    }

    /// The number of threads that serve calls. On a small machine the default is one thread, because more threads
    /// would only compete for the cores.
    pub fn worker_threads(&self) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        match self.runtime.worker_threads {
            0 if cores <= 2 => 1,
            0 => cores / 2,
            set => set,
        }
    }
}

fn or_else(advertised: &str, listened: SocketAddr) -> String {
    if advertised.is_empty() { listened.to_string() } else { advertised.to_owned() }
}

fn host_port(field: &'static str, text: &str) -> Result<(), Error> {
    let fits =
        text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if !fits {
        return Err(Error::field(field, format!("{text:?} is not host:port")));
    }
    Ok(())
}
