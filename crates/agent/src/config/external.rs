//! Defines the settings of an external server, and refuses keys that do not apply to the configured `postgres.mode`.

use std::path::PathBuf;

use reeve_config::{Error, Layered};
use reeve_domain::cluster::keys::{Auth, Provider, ProviderKind};
use reeve_pki::server_ca::Verify;
use serde::{Deserialize, Serialize};

use super::endpoints::check_host;
use super::{Config, ENV_PREFIX, Mode};

/// The maximum length of the account's name. This is more than PostgreSQL's own limit, because Azure's older servers
/// expect a name of the form `user@server`, and remove the `@server` suffix themselves.
const USER_BYTES_MAX: usize = 127;

/// The keys and tables that apply only if the agent runs PostgreSQL itself. Each comes with the advice that the error
/// message gives for an external server.
const MANAGED_ONLY: [(&str, &str); 12] = [
    ("postgres.data_dir", "remove it"),
    ("postgres.socket_dir", "remove it"),
    ("postgres.listen", "set transfer.listen instead"),
    ("postgres.port", "set external.port instead"),
    ("postgres.max_connections", "set it at the provider"),
    ("postgres.memory_mb", "set it at the provider"),
    ("postgres.run_as", "remove it"),
    ("postgres.default_cidrs", "use the provider's firewall"),
    ("postgres.standbys", "add standbys at the provider"),
    ("postgres.logs", "set it at the provider"),
    ("postgres.audit", "set it at the provider"),
    ("health.min_free_disk_mb", "use the provider's alerts"),
];
const EXTERNAL_ONLY: [&str; 3] = ["external", "transfer.host", "transfer.listen"];

/// An external server, and the account that the agent uses on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ExternalSettings {
    /// The DNS name or IP address of the external server's writer endpoint. The server's certificate must include this
    /// name, unless `server_verify` is `ca`.
    pub host: String,
    /// The port of the writer endpoint.
    pub port: u16,
    /// The account that the agent logs in as.
    pub user: String,
    /// The absolute path of the provider's CA certificates, as PEM or DER. Clients get them from the registry.
    pub ca_file: PathBuf,
    /// What the agent and all clients verify in the server's certificate. `full`: the CA and the host name. `ca`: only
    /// the CA, for a certificate without a host name. `ca` is refused if `ca_file` has a public CA.
    pub server_verify: ServerVerify,
    /// The absolute path of a file with the account's password. Set exactly one of `password_file`, `password_env` and
    /// `vault`.
    pub password_file: Option<PathBuf>,
    /// The name of an environment variable with the account's password.
    pub password_env: Option<String>,
    /// The secret in Vault that holds the account's password.
    pub vault: VaultSecret,
    /// The DNS name or IP address of the provider's reader endpoint, if it has one.
    pub reader_host: Option<String>,
    /// The port of the reader endpoint. 0: the same as `port`.
    pub reader_port: u16,
    /// Allows a server that does not check the account's password. On such a server tenants are not isolated, so use
    /// this setting only for development.
    pub allow_passwordless: bool,
    /// Sends roles' passwords as plain text over TLS, for a server that refuses SCRAM verifiers, as Neon does. The
    /// passwords may then reach the provider's logs. Personal logins and online moves to the server do not work.
    pub plain_passwords: bool,
    /// The cluster's id. With this key and `group`, `join` and `check` refuse a server that another group of the
    /// cluster uses. `reeve host join` sets both.
    pub cluster_id: Option<String>,
    /// The group that the agent was invited to. Only `join` and `check` read it.
    pub group: Option<String>,
}

/// The values of `external.server_verify`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerVerify {
    Full,
    Ca,
}

/// A field of a secret in Vault's key-value engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct VaultSecret {
    /// Vault's URL.
    pub address: String,
    /// The path of the secret that holds the account's password, as you would pass it to `vault kv get`. Versions 1
    /// and 2 of the key-value engine both work.
    pub path: String,
    /// The field of the secret that holds the password.
    pub field: String,
    /// How the agent logs in to Vault: `token`, `approle` or `kubernetes`.
    pub auth: Auth,
    /// The mount path of the login method. Unset: the method's name.
    pub auth_mount: String,
    /// AppRole's role id, or the role of the Kubernetes login.
    pub role: String,
    /// The absolute path of a file with the token, secret id or JWT for logging in to Vault.
    pub secret_file: String,
    /// Vault's namespace.
    pub namespace: String,
    /// The absolute path of a PEM file with the only CAs to trust for Vault. Unset: the system's CAs.
    pub ca_file: String,
}

impl Default for ExternalSettings {
    fn default() -> ExternalSettings {
        ExternalSettings {
            host: String::new(),
            port: 5432,
            user: String::new(),
            ca_file: PathBuf::new(),
            server_verify: ServerVerify::Full,
            password_file: None,
            password_env: None,
            vault: VaultSecret::default(),
            reader_host: None,
            reader_port: 0,
            allow_passwordless: false,
            plain_passwords: false,
            cluster_id: None,
            group: None,
        }
    }
}

impl Default for VaultSecret {
    fn default() -> VaultSecret {
        VaultSecret {
            address: String::new(),
            path: String::new(),
            field: "password".to_owned(),
            auth: Auth::Token,
            auth_mount: String::new(),
            role: String::new(),
            secret_file: String::new(),
            namespace: String::new(),
            ca_file: String::new(),
        }
    }
}

impl ExternalSettings {
    /// What to verify in the server's certificate.
    pub fn verify(&self) -> Verify {
        match self.server_verify {
            ServerVerify::Full => Verify::Full,
            ServerVerify::Ca => Verify::Ca,
        }
    }

    /// The host and port of the reader endpoint.
    pub fn reader(&self) -> Option<(&str, u16)> {
        let port = match self.reader_port {
            0 => self.port,
            port => port,
        };
        Some((self.reader_host.as_deref()?, port))
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        let wrong = |key: &str, why: &str| Err(Error::field(format!("external.{key}"), why));
        check_host("external.host", &self.host)?;
        if self.port == 0 {
            return wrong("port", "must be 1 to 65535");
        }
        if !(1..=USER_BYTES_MAX).contains(&self.user.len()) || self.user.contains(char::is_control) {
            return wrong("user", "must be the account's name");
        }
        for (key, path) in [("ca_file", Some(&self.ca_file)), ("password_file", self.password_file.as_ref())]
        {
            if path.is_some_and(|path| !path.is_absolute()) {
                return wrong(key, "must be an absolute path");
            }
        }
        match &self.reader_host {
            Some(host) => check_host("external.reader_host", host)?,
            None if self.reader_port != 0 => return wrong("reader_port", "needs external.reader_host"),
            None => {}
        }
        let has_vault = self.vault != VaultSecret::default();
        match (&self.password_file, &self.password_env, has_vault) {
            (Some(_), None, false) => Ok(()),
            (None, Some(name), false) if name.to_ascii_uppercase().starts_with(ENV_PREFIX) => wrong(
                "password_env",
                "must not begin with REEVE_AGENT_, because the agent reads such variables as settings",
            ),
            (None, Some(name), false) if name.is_empty() || name.contains(['=', '\0']) => {
                wrong("password_env", "must be the name of a variable")
            }
            (None, Some(_), false) => Ok(()),
            (None, None, true) => self.vault.validate(),
            _ => wrong(
                "password_file",
                "set exactly one of external.password_file, external.password_env and [external.vault]",
            ),
        }
    }
}

impl VaultSecret {
    /// Converts these settings to the form that the Vault client expects.
    pub fn provider(&self) -> Provider {
        Provider {
            kind: ProviderKind::Vault,
            key: self.path.clone(),
            secret_file: self.secret_file.clone(),
            address: self.address.clone(),
            ca_pem: self.ca_file.clone(),
            namespace: self.namespace.clone(),
            auth: self.auth,
            auth_mount: self.auth_mount.clone(),
            role: self.role.clone(),
            ..Provider::default()
        }
    }

    fn validate(&self) -> Result<(), Error> {
        reeve_keys::provider::validate_secret(&self.provider(), &self.field)
            .map_err(|(key, why)| Error::field(format!("external.vault.{key}"), why))
    }
}

/// Refuses the keys that the chosen mode would ignore. For an external server, also makes `external.host` the default
/// for `postgres.advertise_host`.
pub(super) fn apply_mode(layered: &mut Layered<Config>) -> Result<(), Error> {
    if layered.config.postgres.mode == Mode::Managed {
        let why = "is read only with postgres.mode = \"external\"";
        return EXTERNAL_ONLY.iter().try_for_each(|key| layered.refuse(key, why));
    }
    for (key, remedy) in MANAGED_ONLY {
        layered.refuse(key, &format!("has no effect on an external server; {remedy}"))?;
    }
    if !layered.is_set("postgres.advertise_host") {
        layered.config.postgres.advertise_host = layered.config.external.host.clone();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{FILE as MANAGED, layered};

    const FILE: &str = r#"
        name = "rds-1"
        data_dir = "/var/lib/reeve"
        registry.nodes = ["127.0.0.1:7400"]
        postgres.mode = "external"
        [external]
        host = "db.example"
        port = 6000
        user = "admin@db"
        ca_file = "/etc/reeve/server-ca.crt"
    "#;
    const PASSWORD: &str = "external.password_file=/etc/reeve/password";

    #[test]
    fn the_advertised_address_defaults_to_the_address_of_the_external_server() {
        let advertised =
            |flags: &[&str]| layered(FILE, flags).unwrap().config.advertised_endpoints()[0].to_string();
        assert_eq!(advertised(&[PASSWORD]), "default=db.example:6000");
        assert_eq!(
            advertised(&[PASSWORD, "postgres.advertise_host=127.0.0.1", "postgres.advertise_port=7"]),
            "default=127.0.0.1:7"
        );
        let config = layered(FILE, &[PASSWORD, "external.reader_host=ro.example"]).unwrap().config;
        assert_eq!(config.external().unwrap().reader(), Some(("ro.example", 6000)));
        assert_eq!(layered(MANAGED, &[]).unwrap().config.external(), None);
    }

    #[test]
    fn the_error_names_a_key_that_is_invalid_or_belongs_to_the_other_mode() {
        for (flag, key) in [
            // A key that applies only to a managed server is refused, even if it is set to its default value.
            ("postgres.port=5432", "postgres.port"),
            ("postgres.memory=8GB", "postgres.memory_mb"),
            ("postgres.default_cidrs=[\"10.0.0.0/8\"]", "postgres.default_cidrs"),
            ("postgres.audit.pgaudit=true", "postgres.audit"),
            ("health.min_free_disk=1GB", "health.min_free_disk_mb"),
            ("external.host=db.example:5432", "external.host"),
            ("external.ca_file=ca.crt", "external.ca_file"),
            ("external.server_verify=off", "external.server_verify"),
            ("external.reader_port=1", "external.reader_port"),
            ("external.password_env=PASSWORD", "external.password_file"),
            ("external.password=hunter2", "external.password"),
            ("transfer.host=a b", "transfer.host"),
        ] {
            let error = layered(FILE, &[PASSWORD, flag]).unwrap_err();
            assert_eq!(error.key(), key, "{error}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
        for (flag, key) in [("external.host=db", "external"), ("transfer.host=db", "transfer.host")] {
            assert_eq!(layered(MANAGED, &[flag]).unwrap_err().key(), key);
        }
    }

    #[test]
    fn the_password_has_exactly_one_complete_source() {
        let wrong = |flags: &[&str]| layered(FILE, flags).err().map(|error| error.key().to_owned());
        assert_eq!(wrong(&[]).unwrap(), "external.password_file");
        assert_eq!(wrong(&["external.password_env=PASSWORD"]), None);
        assert_eq!(wrong(&["external.password_env=REEVE_AGENT_PW"]).unwrap(), "external.password_env");
        let vault = [
            "external.vault.address=https://vault.example",
            "external.vault.secret_file=/etc/reeve/token",
            "external.vault.path=secret/db",
            "external.vault.auth=approle",
        ];
        assert_eq!(wrong(&vault[..2]).unwrap(), "external.vault.path");
        assert_eq!(wrong(&vault[..3]), None);
        assert_eq!(wrong(&vault).unwrap(), "external.vault.role");
    }
}
