//! What the installer found on the server, and what the operator asked for.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::KeptCertificate;
use crate::values::Cidr;

/// A setting's value on the running server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// As `SHOW` prints it, with its unit.
    pub value: String,
    /// Whether it comes from a file, the command line or the environment.
    pub is_explicit: bool,
}

/// A running server that Reeve does not manage yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    pub data_dir: PathBuf,
    pub major: u32,
    pub system_identifier: String,
    /// The owner of the data folder.
    pub os_user: String,
    pub is_in_recovery: bool,
    pub has_checksums: bool,
    /// All of `pg_settings`, and the custom names of `pg_file_settings`, without a role's or a database's overrides.
    pub settings: BTreeMap<String, Setting>,
    /// The settings whose files differ from the running server.
    pub pending_restart: Vec<String>,
    /// Errors in the configuration files.
    pub file_errors: Vec<String>,
    /// `pg_hba.conf`, from [`rules::inline`](super::rules::inline).
    pub hba: String,
    /// `pg_ident.conf`, likewise.
    pub ident: String,
    /// Another program that starts and stops the server, such as Patroni.
    pub manager: Option<String>,
    /// The active systemd units that would stop with the server's unit.
    pub dependent_units: Vec<String>,
    pub standbys: Vec<String>,
    pub slots: Vec<String>,
    pub subscriptions: Vec<String>,
    pub tablespaces: Vec<PathBuf>,
    pub databases: Vec<String>,
    /// The roles and databases whose names begin with `ctl_`.
    pub control_names: Vec<String>,
    /// The comment on a role `ctl_mark_*`, by which an external group claims the server.
    pub claim: Option<String>,
    /// The addresses from which tenants' logins are connected.
    pub tenant_clients: Vec<IpAddr>,
    /// `None` if `ssl` is off. An error says why Reeve's clients cannot verify the certificate.
    pub certificate: Option<Result<KeptCertificate, String>>,
}

/// The group that the server is to become.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub group: String,
    /// The system identifier of the group's server, if the group is external today.
    pub converts: Option<String>,
    /// The addresses that Reeve needs the server to listen on, as in `listen_addresses`.
    pub listen: String,
    /// The networks from which tenants may connect.
    pub allow: Vec<Cidr>,
    /// The user that the agent's service runs PostgreSQL as, if that is fixed.
    pub service_user: Option<String>,
}
