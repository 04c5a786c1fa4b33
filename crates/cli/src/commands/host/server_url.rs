//! Parses an external server's address. It accepts the forms that the web consoles of cloud providers show.
//!
//! Errors never quote the address, since it may hold a password.

use std::path::PathBuf;

use reeve_database::conninfo::{self, ConnInfo};
use reeve_installer::address::parse_host;

/// Parameters that cloud providers add to their URLs. They are ignored, because the agent sets its own values.
const UNUSED: [&str; 6] = [
    "application_name",
    "channel_binding",
    "connect_timeout",
    "gssencmode",
    "sslnegotiation",
    "target_session_attrs",
];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct ServerUrl {
    pub host: String,
    pub port: Option<u16>,
    pub user: Option<String>,
    /// The value of the `sslrootcert` parameter.
    pub ca_file: Option<PathBuf>,
    /// Whether the address has `sslmode=verify-ca`.
    pub is_verify_ca: bool,
    /// The names of the ignored parts of the address. They are shown to the user.
    pub unused: Vec<&'static str>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("it contains a password, which other users can see in the process list")]
    Password,
    #[error("{0}")]
    Invalid(&'static str),
}

impl ServerUrl {
    /// Takes a URL, `[USER@]HOST[:PORT]`, or libpq's `host=… user=…`.
    pub fn parse(text: &str) -> Result<ServerUrl, Error> {
        let parameters = ConnInfo::parse(text).map_err(malformed)?.parameters;
        if parameters.iter().any(|(key, value)| key == "password" && !value.is_empty()) {
            return Err(Error::Password);
        }
        let mut url = ServerUrl::default();
        for (key, value) in parameters.into_iter().filter(|(_, value)| !value.is_empty()) {
            url.set(&key, value)?;
        }
        match url.host.is_empty() {
            true => Err(Error::Invalid("it names no host")),
            false => Ok(url),
        }
    }

    fn set(&mut self, key: &str, value: String) -> Result<(), Error> {
        match (key, value.as_str()) {
            ("host", name) => {
                let why = "its host is not a DNS name or an IP address";
                self.host = parse_host(name).map_err(|_| Error::Invalid(why))?;
            }
            ("port", number) => {
                let port = number.parse().ok().filter(|port| *port != 0);
                self.port = Some(port.ok_or(Error::Invalid("its port is not a number from 1 to 65535"))?);
            }
            ("user", _) => self.user = Some(value),
            ("dbname", "postgres") => {}
            ("dbname", _) => self.unused.push("database name"),
            ("sslrootcert", _) => self.ca_file = Some(value.into()),
            ("sslmode", "disable") | ("ssl", "false") => {
                return Err(Error::Invalid("it turns TLS off, and Reeve always uses TLS"));
            }
            ("sslmode", "verify-ca") => self.is_verify_ca = true,
            // With every other mode, the agent verifies the certificate and the host name, as `verify-full` does.
            ("sslmode" | "ssl", _) => {}
            _ => {
                let why =
                    "it has a parameter that the agent cannot use; keep only user, sslmode and sslrootcert";
                let known = UNUSED.into_iter().find(|known| *known == key);
                self.unused.push(known.ok_or(Error::Invalid(why))?);
            }
        }
        Ok(())
    }
}

fn malformed(error: conninfo::Error) -> Error {
    match error {
        conninfo::Error::At => Error::Password,
        conninfo::Error::Scheme => Error::Invalid("it must begin with postgres:// or postgresql://"),
        conninfo::Error::SeveralHosts => {
            Error::Invalid("it names several hosts; give the one address that always points to the primary")
        }
        conninfo::Error::Percent => Error::Invalid("its percent-encoding is not UTF-8"),
        conninfo::Error::Brackets | conninfo::Error::NoValue => Error::Invalid("it is not a valid URL"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_formats_of_cloud_providers_are_parsed() {
        for (typed, host, port, user) in [
            ("postgres://admin@db.example:6000", "db.example", Some(6000), Some("admin")),
            (" 'PostgreSQL://Admin:@DB.example./' ", "db.example", None, Some("Admin")),
            ("postgresql://a%40srv@srv.example/postgres?sslmode=require", "srv.example", None, Some("a@srv")),
            ("postgres://a+b@srv@srv.example:5432", "srv.example", Some(5432), Some("a+b@srv")),
            ("jdbc:postgresql://db:1/postgres?user=a@srv&ssl=true", "db", Some(1), Some("a@srv")),
            ("postgres://admin@[FD00::1]:5433", "fd00::1", Some(5433), Some("admin")),
            ("[fd00::1]", "fd00::1", None, None),
            ("fd00::1", "fd00::1", None, None),
            ("db.example:5432", "db.example", Some(5432), None),
            ("admin@10.0.0.7", "10.0.0.7", None, Some("admin")),
            ("host=db.example port=1 user='a@srv' sslmode=require", "db.example", Some(1), Some("a@srv")),
        ] {
            let expected = ServerUrl {
                host: host.to_owned(),
                port,
                user: user.map(str::to_owned),
                ..ServerUrl::default()
            };
            assert_eq!(ServerUrl::parse(typed), Ok(expected), "{typed}");
        }
        let url =
            ServerUrl::parse("postgres://db/app?sslrootcert=my%20ca.pem&channel_binding=require").unwrap();
        assert_eq!(url.ca_file, Some("my ca.pem".into()));
        assert_eq!(url.unused, ["database name", "channel_binding"]);
        assert!(ServerUrl::parse("postgres://db?sslmode=verify-ca").unwrap().is_verify_ca);
    }

    #[test]
    fn the_error_for_an_unusable_address_gives_the_cause_without_quoting_the_address() {
        for (typed, why) in [
            ("postgres://admin:hunter2@db", "password"),
            ("admin:hunter2/#@%ff@db:5432", "password"),
            ("postgres://db?Password=x&hunter2", "password"),
            ("host=db password='x hunter2'", "password"),
            ("postgres://admin:hunter2?x@db", "password"),
            ("postgres://admin@db:0", "port"),
            ("mysql://admin@db", "begin with"),
            ("postgres://admin@a:1,b:1", "several hosts"),
            ("postgres://admin@db?sslmode=disable", "TLS"),
            ("postgres://admin@db?sslkey=hunter2", "parameter"),
            ("postgres://admin@db?host=/cloudsql/x", "DNS name"),
            ("postgres://admin@", "no host"),
        ] {
            let error = ServerUrl::parse(typed).unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("hunter2"), "{typed}: {error}");
        }
    }
}
