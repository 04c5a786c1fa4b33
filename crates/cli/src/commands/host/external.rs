//! The flags that describe an external server, and the agent settings that are built from those flags.

use std::path::{Path, PathBuf};

use clap::Args;
use reeve_domain::cluster::keys::{Auth, Provider, ProviderKind};
use reeve_installer::invite::ExternalServer;
use reeve_pki::server_ca;
use toml::{Table, Value};

use super::server_url::{self, ServerUrl};
use crate::commands::key::SERVICE_ACCOUNT_TOKEN;
use crate::failure::Failure;

const HEADING: &str = "External server";
const PASSWORD_FLAGS: &str = "--password-file, --password-env or --password-vault";

// These flags have no value parsers, because clap's errors quote the value, which may contain a password.
#[derive(Debug, Args)]
pub struct ExternalArgs {
    /// A server that a provider runs, as postgres://USER@HOST[:PORT], without the password
    #[arg(long, value_name = "URL", conflicts_with_all = ["allow", "port"], help_heading = HEADING)]
    external: Option<String>,
    /// The account that the agent logs in as, if the URL has no user
    #[arg(long, value_name = "USER", requires = "external", help_heading = HEADING)]
    account: Option<String>,
    /// The file on this machine with the provider's CA certificates, or `system` for the CAs that this machine trusts
    ///
    /// The default is the URL's sslrootcert. The certificates are copied into the invitation.
    #[arg(long, value_name = "FILE", requires = "external", help_heading = HEADING)]
    server_ca: Option<PathBuf>,
    /// What to verify in the server's certificate: the CA and the host name, or only a private CA
    ///
    /// The default is `ca` if the URL has sslmode=verify-ca, and otherwise `full`. Choose `ca` only if the
    /// certificate has no host name, and its CA issues certificates to none but your own servers.
    #[arg(long, value_name = "WHAT", value_parser = ["full", "ca"], requires = "external", help_heading = HEADING)]
    server_verify: Option<String>,
    /// The provider's reader endpoint
    #[arg(long, value_name = "HOST[:PORT]", requires = "external", help_heading = HEADING)]
    reader: Option<String>,
    /// The file on the agent's machine that holds the account's password
    #[arg(long, value_name = "PATH", requires = "external", group = "password", help_heading = HEADING)]
    password_file: Option<String>,
    /// The variable in the agent's environment that holds the account's password
    #[arg(long, value_name = "NAME", requires = "external", group = "password", help_heading = HEADING)]
    password_env: Option<String>,
    /// The secret in Vault's key-value engine that holds the account's password
    ///
    /// The default FIELD is `password`.
    #[arg(
        long,
        value_name = "SECRET[#FIELD]",
        requires_all = ["external", "vault_address"],
        group = "password",
        help_heading = HEADING
    )]
    password_vault: Option<String>,
    /// Vault's URL
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    vault_address: Option<String>,
    /// How the agent logs in to Vault; by default with a token
    #[arg(long, value_name = "METHOD", value_parser = ["token", "approle", "kubernetes"], help_heading = HEADING)]
    vault_auth: Option<String>,
    /// The file on the agent's machine that holds the Vault token, secret id or JWT
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    vault_secret_file: Option<String>,
    /// AppRole's role id, or the role of the Kubernetes login
    #[arg(long, value_name = "ROLE", help_heading = HEADING)]
    vault_role: Option<String>,
    /// The mount path of Vault's login method; by default the method's name
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    vault_auth_mount: Option<String>,
    /// Vault's namespace
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    vault_namespace: Option<String>,
    /// A PEM file on the agent's machine with the only CAs to trust for Vault
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    vault_ca_file: Option<String>,
    /// Accept a server that asks for no password (for development only)
    ///
    /// Tenants on such a server are not isolated from each other.
    #[arg(long, requires = "external", help_heading = HEADING)]
    allow_passwordless: bool,
    /// Send roles' passwords as plain text over TLS, for a server that refuses hashed passwords, as Neon does
    ///
    /// The passwords may then reach the provider's logs. Personal logins and online moves to the server do not work.
    #[arg(long, requires = "external", help_heading = HEADING)]
    plain_passwords: bool,
}

impl ExternalArgs {
    /// Builds the external server's details from the flags. Returns `None` for an agent with its own PostgreSQL.
    ///
    /// `flag` is the name of the URL's flag, for error messages. It is `--external` or `--postgres`, depending on the
    /// command.
    pub fn server(&self, flag: &str) -> Result<Option<ExternalServer>, Failure> {
        let vault = self.vault()?;
        let Some(url) = &self.external else {
            return Ok(None);
        };
        let url = parse(flag, url)?;
        let mut settings = Table::new();
        let mut set = |key: &str, value: Value| settings.insert(key.to_owned(), value);
        set("host", url.host.as_str().into());
        set("port", i64::from(url.port.unwrap_or(5432)).into());
        set("user", self.user(flag, &url)?.into());
        let (source, value) = self.password_source(vault)?;
        set(source, value);
        if let Some(reader) = &self.reader {
            let reader = parse("--reader", reader)?;
            set("reader_host", reader.host.into());
            if let Some(port) = reader.port {
                set("reader_port", i64::from(port).into());
            }
        }
        if self.plain_passwords {
            set("plain_passwords", true.into());
        }
        if self.allow_passwordless {
            set("allow_passwordless", true.into());
        }
        let is_ca_only = self.server_verify.as_ref().map_or(url.is_verify_ca, |what| what == "ca");
        if is_ca_only {
            set("server_verify", "ca".into());
        }
        Ok(Some(ExternalServer { settings, ca_pem: self.ca_pem(&url, is_ca_only)?, unused: url.unused }))
    }

    fn user<'a>(&'a self, flag: &str, url: &'a ServerUrl) -> Result<&'a str, Failure> {
        match (&url.user, &self.account) {
            (Some(named), Some(account)) if named != account => {
                Err(unusable("--account", "the URL names another account").fix("keep one of the two"))
            }
            (Some(user), _) | (_, Some(user)) => Ok(user),
            (None, None) => Err(unusable(flag, "it names no account")
                .fix("write postgres://USER@HOST:PORT, or add --account USER")),
        }
    }

    fn ca_pem(&self, url: &ServerUrl, is_ca_only: bool) -> Result<String, Failure> {
        let Some(file) = self.server_ca.as_ref().or(url.ca_file.as_ref()) else {
            let why = "the agent and all clients use the CA to verify the server's certificate";
            let failure = Failure::usage("the server's CA is needed", why);
            return Err(failure.fix(
                "download the provider's CA bundle, and add --server-ca FILE; for a public CA, add --server-ca system",
            ));
        };
        let is_system = file.as_os_str() == server_ca::SYSTEM;
        let file = match is_system {
            true => server_ca::system_bundle(std::env::var("SSL_CERT_FILE").ok()).ok_or_else(|| {
                unusable("--server-ca system", "this machine has no bundle of trusted CAs")
                    .fix("install ca-certificates, or give --server-ca a file")
            })?,
            false => file.clone(),
        };
        let pem = server_ca::read(&file).map_err(|error| {
            Failure::usage(format!("{} cannot be used as the server's CA", file.display()), error.to_string())
                .fix("give --server-ca a file on this machine with the provider's CA certificates")
        })?;
        match is_ca_only && (is_system || server_ca::has_public_ca(pem.as_bytes())) {
            true => Err(Failure::usage(
                "the server's host name must be verified",
                "anyone can get a certificate from a public CA, so the CA alone does not identify the server",
            )
            .fix("use --server-verify full, or give --server-ca a file with only the server's private CA")),
            false => Ok(pem),
        }
    }

    /// Returns the key and value of the `[external]` setting that names the password's source: a file, an environment
    /// variable or Vault.
    fn password_source(&self, vault: Option<Table>) -> Result<(&'static str, Value), Failure> {
        let is_pipe = |path: &str| path == "/dev/stdin" || path.starts_with("/dev/fd/");
        let is_variable = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
                && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
                && !name.to_ascii_uppercase().starts_with("REEVE_AGENT_")
        };
        match (self.password_file.as_deref(), self.password_env.as_deref(), vault) {
            (Some(path), ..) if Path::new(path).is_absolute() && !is_pipe(path) => {
                Ok(("password_file", path.into()))
            }
            (Some(_), ..) => Err(unusable("--password-file", "it is not the absolute path of a file").fix(
                "give the path that the file has on the agent's machine; the agent rereads it while it runs",
            )),
            (_, Some(name), _) if is_variable(name) => Ok(("password_env", name.into())),
            (_, Some(_), _) => Err(unusable(
                "--password-env",
                "it is not a valid variable name, or it begins with REEVE_AGENT_",
            )
            .fix("give the name without `$`, such as DB_PASSWORD")),
            (.., Some(vault)) => Ok(("vault", vault.into())),
            (None, None, None) => Err(Failure::usage("the agent needs the account's password", "")
                .fix(format!("add {PASSWORD_FLAGS}"))),
        }
    }

    /// The table `[external.vault]`.
    fn vault(&self) -> Result<Option<Table>, Failure> {
        let auth = match self.vault_auth.as_deref() {
            Some("approle") => Auth::Approle,
            Some("kubernetes") => Auth::Kubernetes,
            _ => Auth::Token,
        };
        let jwt = (auth == Auth::Kubernetes).then(|| SERVICE_ACCOUNT_TOKEN.to_owned());
        let given = [
            ("address", self.vault_address.clone()),
            ("auth", self.vault_auth.clone()),
            ("auth_mount", self.vault_auth_mount.clone()),
            ("role", self.vault_role.clone()),
            ("secret_file", self.vault_secret_file.clone().or(jwt)),
            ("namespace", self.vault_namespace.clone()),
            ("ca_file", self.vault_ca_file.clone()),
        ];
        let given = given.into_iter().filter_map(|(key, value)| Some((key.to_owned(), Value::from(value?))));
        let mut table: Table = given.collect();
        let flag = |key: &str| match key {
            "path" | "field" => "--password-vault".to_owned(),
            _ => format!("--vault-{}", key.replace('_', "-")),
        };
        let Some(secret) = &self.password_vault else {
            return match table.keys().next() {
                Some(key) => Err(unusable(&flag(key), "it has no effect without --password-vault")),
                None => Ok(None),
            };
        };
        let (path, field) = secret.split_once('#').unwrap_or((secret, "password"));
        let text = |key: &str| table.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
        let provider = Provider {
            kind: ProviderKind::Vault,
            key: path.to_owned(),
            secret_file: text("secret_file"),
            address: text("address"),
            ca_pem: text("ca_file"),
            namespace: text("namespace"),
            auth,
            auth_mount: text("auth_mount"),
            role: text("role"),
            ..Provider::default()
        };
        reeve_keys::provider::validate_secret(&provider, field).map_err(|(key, why)| {
            Failure::usage("Vault's settings cannot be used", format!("{} {why}", flag(key)))
        })?;
        table.insert("path".to_owned(), path.into());
        table.insert("field".to_owned(), field.into());
        Ok(Some(table))
    }
}

fn parse(flag: &str, text: &str) -> Result<ServerUrl, Failure> {
    ServerUrl::parse(text).map_err(|error| {
        unusable(flag, &error.to_string()).fix(match error {
            server_url::Error::Password => {
                format!("remove the password from the URL and your shell's history, and use {PASSWORD_FLAGS}")
            }
            server_url::Error::Invalid(_) => "write postgres://USER@HOST:PORT, or HOST:PORT".to_owned(),
        })
    })
}

fn unusable(flag: &str, why: &str) -> Failure {
    Failure::usage(format!("{flag} cannot be used"), why)
}
