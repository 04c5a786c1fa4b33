//! Writes a connection file, which holds each tenant's address and login, and keeps the file up to date.
//!
//! ```text
//! watch ─► TenantCatalog ──────┐
//! GetCredential ─► Passwords ──┴─► FileFormat ─► atomic write ─► --then ─► acknowledgement
//! ```
//! A tenant is "serving" if it is active and has a primary. Other tenants are left out of the file on purpose, so that
//! connections to them fail.

mod authorities;
mod catalog;
mod hba;
mod passwords;
pub(crate) mod pgbouncer_ini;
mod reload_hook;
mod service_file;
pub(crate) mod writer;

use std::path::{Path, PathBuf};
use std::time::Duration;

use reeve_client::v1;
use reeve_pki::server_ca::Verify;

pub use self::hba::User;
pub use self::writer::ConnectionFile;

/// The program that reads the file.
pub enum Format {
    /// libpq.
    Service,
    /// A PgBouncer that verifies servers in this way. The file comes with HBA rules for these users.
    Pgbouncer { users: Vec<User>, verify: Verify },
}

pub struct Options {
    /// The file to write. The CA certificates are written beside it.
    pub file: PathBuf,
    /// Ids or slugs. If empty, the file has all tenants that the identity may see.
    pub tenants: Vec<String>,
    /// The network that the addresses must be reachable from.
    pub network: String,
    /// Whether to keep the file up to date.
    pub watch: bool,
    /// A shell command to run after each change to the file.
    pub then: Option<String>,
    /// How long connections may keep using an old password after `then` has succeeded.
    pub drain: Duration,
}

/// A serving tenant, and its role's password.
struct ServingTenant<'a> {
    resolution: &'a v1::Resolution,
    write: &'a v1::Endpoint,
    password: &'a str,
}

/// How to render a file's header and each tenant's entry. Both functions take the path of the CA certificate.
#[derive(Clone, Copy)]
pub(crate) struct FileFormat {
    pub head: fn(&Path) -> String,
    entry: fn(&ServingTenant<'_>, &Path) -> Result<String, UnsupportedValue>,
    /// Whether all of an existing file's content was written by this command.
    is_ours: fn(&str) -> bool,
}

/// A value that the file's format cannot represent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("its {0} cannot be represented in this file format")]
struct UnsupportedValue(&'static str);
