//! The records that a takeover stores beside the server's data, for the agent to read.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The version of [`Inherited`] and [`Origin`].
pub const FORMAT: u32 = 1;
/// The folder, in the data folder, with the settings and rules from before the takeover. Standbys copy it.
pub const INHERITED_DIR: &str = "reeve_inherited";
/// The folder, in the work folder, with what belongs to the host that was taken over.
pub const FORMER_DIR: &str = "former";

/// The settings that the server keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inherited {
    pub format: u32,
    /// Names are in lower case. A value is as a configuration file would have it, without the quotes.
    pub settings: BTreeMap<String, String>,
}

/// What only the host that was taken over has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub format: u32,
    pub system_identifier: String,
    /// The former `unix_socket_directories`.
    pub socket_dirs: Vec<String>,
    pub certificate: Option<KeptCertificate>,
    /// The configuration files outside the data folder, each with its SHA-256 in hex.
    pub former_files: BTreeMap<PathBuf, String>,
}

/// The server's own certificate, which it goes on serving. The paths are absolute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptCertificate {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// What clients verify it with. It may end with [`CA_ONLY_LINE`](crate::group::external::CA_ONLY_LINE).
    pub ca_pem: String,
}
