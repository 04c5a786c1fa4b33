//! Reads a `postgresql://` URL, the `PG*` environment variables and the password file as libpq does.
//!
//! `pg_dump` gets the URL unchanged. The import also opens its own sessions, which do not use libpq. These sessions
//! must connect to the same server as `pg_dump`, with the same settings. So the URL is refused if it has a parameter
//! that they do not support. Errors never quote the URL, because it may hold a password.

use std::path::PathBuf;

use crate::pgpass::PasswordFile;
use reeve_database::conninfo::{self, ConnInfo};
use reeve_database::online::source::APPLICATION_NAME;
use reeve_database::server::connector::{target, through_relay};
use reeve_pki::server_ca::{self, Verify};
use sqlx::postgres::{PgConnectOptions, PgSslMode};

/// The supported parameters, each with the environment variable that gives its default.
const USED: [(&str, &str); 11] = [
    ("host", "PGHOST"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("dbname", "PGDATABASE"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("channel_binding", "PGCHANNELBINDING"),
];
/// Parameters that are ignored, because they affect neither where a session connects nor how it is protected.
const IGNORED: [&str; 10] = [
    "application_name",
    "fallback_application_name",
    "client_encoding",
    "connect_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
    "target_session_attrs",
];
/// Parameters that are refused, each with its environment variable. `pg_dump` would apply these parameters, but the
/// import's own sessions do not support them.
const REFUSED: [(&str, &str); 9] = [
    ("service", "PGSERVICE"),
    ("hostaddr", "PGHOSTADDR"),
    ("options", "PGOPTIONS"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("requiressl", "PGREQUIRESSL"),
    ("requirepeer", "PGREQUIREPEER"),
    ("require_auth", "PGREQUIREAUTH"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
];

/// Why a URL cannot be used with `--follow`.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub struct UrlError {
    pub why: String,
    /// Empty if there is no advice.
    pub fix: String,
}

impl UrlError {
    fn fix(self, fix: impl Into<String>) -> UrlError {
        UrlError { fix: fix.into(), ..self }
    }
}

/// Where the source is, and how to log in.
pub struct Address {
    /// A name, an IP address, or the folder of a socket.
    pub(super) host: String,
    pub(super) port: u16,
    user: String,
    pub(super) database: String,
    pub(super) password: Option<String>,
    ssl_mode: PgSslMode,
    root_cert: Option<PathBuf>,
    client_cert: Option<(PathBuf, PathBuf)>,
}

impl Address {
    pub fn parse(url: &str) -> Result<Address, UrlError> {
        Address::with_variables(url, |name| std::env::var(name).ok())
    }

    fn with_variables(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Address, UrlError> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let mut given = parameters(url)?;
        if let Some((_, name)) = REFUSED.iter().find(|(_, name)| variable(name).is_some()) {
            return Err(refusal(format!("Reeve does not support {name}")).fix(format!("unset {name}")));
        }
        let mut take = |name: &str| {
            let default = USED.iter().find(|used| used.0 == name);
            given.take(name).or_else(|| variable(default?.1))
        };
        if take("channel_binding").as_deref() == Some("require") {
            let failure = refusal("Reeve does not support channel_binding=require");
            return Err(failure.fix("use sslmode=verify-full in its place"));
        }

        let defaults = PgConnectOptions::new_without_pgpass();
        let host = take("host").unwrap_or_else(|| defaults.get_host().to_owned());
        if host.contains(',') {
            return Err(several_hosts());
        }
        let port = take("port").map_or(Ok(5432), |port| port.parse());
        let user = take("user").unwrap_or_else(|| defaults.get_username().to_owned());
        let in_home =
            |name: &str| Some(PathBuf::from(variable("HOME")?).join(name)).filter(|path| path.exists());
        let mut file = |name: &str, default: &str| take(name).map(PathBuf::from).or_else(|| in_home(default));
        let password_file = file("passfile", ".pgpass");
        let mut root_cert = file("sslrootcert", ".postgresql/root.crt");
        let client_cert =
            file("sslcert", ".postgresql/postgresql.crt").zip(file("sslkey", ".postgresql/postgresql.key"));
        let is_system = root_cert.as_ref().is_some_and(|path| path.as_os_str() == server_ca::SYSTEM);
        if is_system {
            let missing =
                || refusal("this machine has no bundle of trusted CAs").fix("install ca-certificates");
            root_cert = Some(server_ca::system_bundle(variable("SSL_CERT_FILE")).ok_or_else(missing)?);
        }
        let ssl_mode = match take("sslmode").as_deref().unwrap_or("prefer") {
            _ if host.starts_with('/') => PgSslMode::Disable,
            // Anyone can get a certificate from the system's CAs, so the host name is always verified with them.
            _ if is_system => PgSslMode::VerifyFull,
            "disable" => PgSslMode::Disable,
            "allow" | "prefer" => PgSslMode::Prefer,
            "require" if root_cert.as_ref().is_some_and(|path| path.exists()) => PgSslMode::VerifyCa,
            "require" => PgSslMode::Require,
            "verify-ca" | "verify-full" if root_cert.is_none() => {
                let failure = refusal("this sslmode needs the server's root certificate");
                return Err(failure.fix("add sslrootcert=FILE"));
            }
            "verify-ca" => PgSslMode::VerifyCa,
            "verify-full" => PgSslMode::VerifyFull,
            _ => return Err(refusal("the sslmode is not a value that libpq accepts")),
        };
        let mut address = Address {
            port: port.map_err(|_| malformed("the port is not a number"))?,
            database: take("dbname").unwrap_or_else(|| user.clone()),
            password: take("password"),
            host,
            user,
            ssl_mode,
            root_cert,
            client_cert,
        };
        if address.password.is_none()
            && let Some(Ok(file)) = password_file.as_deref().map(PasswordFile::read)
        {
            let found = file.find(&address.host, address.port, &address.database, &address.user);
            address.password = found.map(|password| password.as_str().to_owned());
        }
        Ok(address)
    }

    /// The server and the database, without the login.
    pub fn origin(&self) -> String {
        format!("{}:{}/{}", self.host, self.port, self.database).replace(char::is_control, "?")
    }

    pub(super) fn options(&self) -> PgConnectOptions {
        let mut options = PgConnectOptions::new_without_pgpass()
            .host(&self.host)
            .port(self.port)
            .username(&self.user)
            .database(&self.database)
            .application_name(APPLICATION_NAME)
            .ssl_mode(self.ssl_mode);
        if let Some(password) = &self.password {
            options = options.password(password);
        }
        let verify = match self.ssl_mode {
            PgSslMode::VerifyFull => Some(Verify::Full),
            PgSslMode::VerifyCa => Some(Verify::Ca),
            _ => None,
        };
        match (&self.client_cert, verify.zip(self.root_cert.as_ref())) {
            (None, Some((verify, file))) => {
                through_relay(options, target(&self.host, self.port, file, verify))
            }
            (None, None) => options,
            // A relay must not present a client certificate, because every local user can connect to a relay.
            (Some((certificate, key)), _) => {
                if let Some(file) = self.root_cert.as_ref().filter(|file| file.exists()) {
                    options = options.ssl_root_cert(file);
                }
                options.ssl_client_cert(certificate).ssl_client_key(key)
            }
        }
    }
}

/// The same URL for another database. libpq uses the last value of a parameter.
pub fn with_database(url: &str, database: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    // The login may contain a `?`.
    let after_login = match rest.find(['@', '/']) {
        Some(at) => &rest[at..],
        None => rest,
    };
    let separator = match after_login.contains('?') {
        true if url.ends_with(['?', '&']) => "",
        true => "&",
        false => "?",
    };
    let encoded: Vec<String> = database.bytes().map(|byte| format!("%{byte:02X}")).collect();
    format!("{url}{separator}dbname={}", encoded.concat())
}

/// Parses the URL, and refuses the parameters that the import's sessions do not support.
fn parameters(url: &str) -> Result<ConnInfo, UrlError> {
    let info = ConnInfo::parse_libpq_url(url).map_err(|error| match error {
        conninfo::Error::Scheme => {
            refusal("the source is not a postgresql:// URL").fix("import a dump without --follow")
        }
        conninfo::Error::SeveralHosts => several_hosts(),
        conninfo::Error::Brackets => refusal(error.to_string()),
        conninfo::Error::At | conninfo::Error::Percent | conninfo::Error::NoValue => {
            malformed(&error.to_string())
        }
    })?;
    for (name, value) in &info.parameters {
        let (name, value) = (name.as_str(), value.as_str());
        if USED.iter().any(|used| used.0 == name)
            || IGNORED.contains(&name)
            || (name, value) == ("gssencmode", "disable")
        {
            continue;
        }
        let why = match REFUSED.iter().any(|refused| refused.0 == name) {
            true => format!("Reeve does not support the parameter {name}"),
            false => "Reeve does not support one of the parameters".to_owned(),
        };
        let supported: Vec<&str> = USED.iter().map(|used| used.0).collect();
        return Err(refusal(why).fix(format!("use only these: {}", supported.join(", "))));
    }
    Ok(info)
}

fn refusal(why: impl Into<String>) -> UrlError {
    UrlError { why: why.into(), fix: String::new() }
}

fn malformed(why: &str) -> UrlError {
    refusal(why).fix("percent-encode the password (@ is %40, / is %2F, % is %25), or put it into PGPASSWORD")
}

fn several_hosts() -> UrlError {
    refusal("the URL names several hosts").fix("name only the primary")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn parse(url: &str, variables: &[(&str, &str)]) -> Result<Address, UrlError> {
        let variable = |name: &str| variables.iter().find(|one| one.0 == name).map(|one| one.1.to_owned());
        Address::with_variables(url, variable)
    }

    #[test]
    fn urls_are_read_as_libpq_reads_them() {
        let variables = [("PGUSER", "env"), ("PGPASSWORD", "of-env"), ("PGPORT", "7")];
        for (url, expected) in [
            ("postgresql://a:b@db.example:6/d", "db.example 6 a d b Prefer"),
            ("postgres://db.example", "db.example 7 env env of-env Prefer"),
            ("postgres://a%40x:p%2F#?+@[::1]:6/d%20e", "::1 6 a@x d e p/#?+ Prefer"),
            ("postgres://a@%2Frun%2Fpg/d?sslmode=require", "/run/pg 7 a d of-env Disable"),
            ("postgres:///d?host=/run/pg&port=6&user=a@x&password=b+c", "/run/pg 6 a@x d b+c Disable"),
            ("postgres://h/d?ssl=true&connect_timeout=3", "h 7 env d of-env Require"),
            ("postgres://h/d?sslmode=require&sslrootcert=/", "h 7 env d of-env VerifyCa"),
        ] {
            let a = parse(url, &variables).unwrap();
            let password = a.password.unwrap();
            let found =
                format!("{} {} {} {} {password} {:?}", a.host, a.port, a.user, a.database, a.ssl_mode);
            assert_eq!(found, expected, "{url}");
        }
    }

    #[test]
    fn another_database_replaces_the_one_in_the_url() {
        for url in
            ["postgres://h", "postgres://a:p?@h/d", "postgres://h/?", "postgres://h?dbname=d&port=5432"]
        {
            let address = parse(&with_database(url, "a&b é"), &[]).unwrap();
            assert_eq!(address.origin(), "h:5432/a&b é", "{url}");
        }
    }

    #[test]
    fn a_refusal_never_shows_the_password() {
        for (url, why) in [
            ("secret.dump", "not a postgresql:// URL"),
            ("postgres://a:x@secret@h/d", "has an @"),
            ("postgres://a:1/secret@h/d", "has an @"),
            ("postgres://a:secret%zz@h/d", "has a %"),
            ("postgres://a:secret/d", "port"),
            ("postgres://a:secret@h1:1,h2:2/d", "several hosts"),
            ("postgres://h/d?password=a&secret=b", "one of the parameters"),
            ("postgres://h/d?password=a&secret", "no value"),
            ("postgres://h/d?service=secret", "parameter service"),
            ("postgres://h/d?channel_binding=require", "channel_binding"),
            ("postgres://h/d?sslmode=verify-full", "root certificate"),
        ] {
            let message = parse(url, &[]).err().expect(url).to_string();
            assert!(message.contains(why) && !message.contains("secret"), "{url}: {message}");
        }
        let failure = parse("postgres://h/d", &[("PGSERVICE", "old")]).err().unwrap();
        assert_eq!(failure.fix, "unset PGSERVICE");
    }

    #[test]
    fn the_password_file_is_used_only_if_it_is_private() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join(".pgpass");
        fs::write(&file, "#h:*:*:*:no\r\nh:1:*:*:no\r\nh:*:d:a:x\\:y\\\\\r\nlocalhost:*:*:*:socket\n")
            .unwrap();
        let variables = [("HOME", home.path().to_str().unwrap())];
        let password = |url| parse(url, &variables).unwrap().password;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(password("postgres://a@h/d").as_deref(), Some("x:y\\"));
        assert_eq!(password("postgres://a@h/other"), None);
        assert_eq!(password("postgres:///d?host=/tmp").as_deref(), Some("socket"));
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(password("postgres://a@h/d"), None);
    }
}
