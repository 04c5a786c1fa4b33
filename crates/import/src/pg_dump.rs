//! Runs this machine's `pg_dump` and `psql` on a live database.

use std::io::{self, Read, Write};
use std::process::{Child, Command, Stdio};

use reeve_database::conninfo::ConnInfo;
use reeve_database::online::source::APPLICATION_NAME;
use reeve_domain::tenant::profile::semantics::COMPARED;
use reeve_pki::server_ca;

pub const INSTALL: &str =
    "install PostgreSQL's client (Debian: postgresql-client), of the source's version or later";

/// The zone, and whether it is the importing role's own. Leaves out a zone that only this client sets.
const TIME_ZONE: &str = "SELECT setting, source IN ('user', 'database user') FROM pg_catalog.pg_settings \
    WHERE name = 'TimeZone' AND source <> 'client'";
/// The settings that this client does not set, as rows for [`ServerSetting`]. The caller appends a condition that selects
/// the names.
const SETTINGS: &str = "SELECT lower(name), source IN ('user', 'database user'), setting FROM pg_catalog.pg_settings \
    WHERE source <> 'client' AND setting <> ''";
/// The OID tells a recreated database from its namesake. The name tells apart the databases of servers that were cloned
/// from one image, where the OIDs may coincide. The caller appends a condition that selects the database.
pub(crate) const SOURCE_ID: &str = "SELECT pg_catalog.concat_ws('/', system_identifier, d.oid, datname) \
    FROM pg_catalog.pg_control_system(), pg_catalog.pg_database d";

/// Reads the output of `pg_dump`, and returns an error at the end if `pg_dump` failed. `pg_dump` prints its own
/// messages to standard error.
pub(crate) struct PgDump(Child);

impl PgDump {
    /// Dumps `tables`, each given by its schema and name, or the whole database if `tables` is empty. `snapshot` is
    /// the id of a snapshot that a replication slot has exported.
    pub(crate) fn start(url: &str, snapshot: Option<&str>, tables: &[(&str, &str)]) -> io::Result<PgDump> {
        let mut command = surviving_hangup("pg_dump")?;
        // Quote all names, because the tenant's server may run a later major version that reserves more words.
        command.args(["--format=custom", "--compress=0", "--quote-all-identifiers", "--dbname"]);
        command.arg(with_system_bundle(url, std::env::var("SSL_CERT_FILE").ok()));
        if let Some(id) = snapshot {
            // A snapshot is given only if the import will also replicate later changes. The server converts those
            // changes to UTF-8, so have it convert the dump's rows in the same way.
            command.args(["--snapshot", id, "--encoding=UTF8", "--no-password"]);
            command.env("PGAPPNAME", APPLICATION_NAME);
        }
        for (schema, name) in tables {
            let (schema, name) = (schema.replace('"', "\"\""), name.replace('"', "\"\""));
            command.arg(format!("--table=\"{schema}\".\"{name}\""));
        }
        command.stdout(Stdio::piped()).spawn().map(PgDump)
    }

    /// The major version of this machine's `pg_dump`, or `None` if `pg_dump` is not installed.
    pub(crate) fn major() -> Option<i32> {
        let output = Command::new("pg_dump").arg("--version").output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let mut numbers = text.split(|c: char| !c.is_ascii_digit());
        numbers.find_map(|number| number.parse().ok())
    }
}

/// Reads the time zone of the database's sessions, and whether it is the role's own. Returns `None` if `psql` is
/// missing or cannot log in.
///
/// The import's own sessions cannot read it, because their driver sets the zone at login.
pub(crate) fn time_zone(url: &str) -> Option<(String, bool)> {
    let row = query(url, TIME_ZONE)?;
    let (zone, is_of_role) = row.rsplit_once('|')?;
    Some((zone.to_owned(), is_of_role == "t"))
}

/// A setting of a live source's sessions.
#[derive(Clone, Debug)]
pub(crate) struct ServerSetting {
    pub name: String,
    pub value: String,
    pub is_of_role: bool,
}

/// Reads the settings that change what SQL means, other than the time zone. Empty if `psql` is missing or cannot log in.
pub(crate) fn settings(url: &str) -> Vec<ServerSetting> {
    let names: Vec<&str> =
        COMPARED.into_iter().map(|(name, _)| name).filter(|name| *name != "timezone").collect();
    let rows = query(url, &format!("{SETTINGS} AND lower(name) IN ('{}')", names.join("', '")));
    let parse = |row: &str| {
        let mut cells = row.splitn(3, '|');
        Some(ServerSetting {
            name: cells.next()?.to_owned(),
            is_of_role: cells.next()? == "t",
            value: cells.next()?.replace(char::is_control, "?"),
        })
    };
    rows.unwrap_or_default().lines().filter_map(parse).collect()
}

/// Identifies the database, whichever address leads to it. Returns `None` if `psql` is missing or cannot log in, or if
/// the server hides its system identifier.
pub(crate) fn source_id(url: &str) -> Option<String> {
    let sql = format!("{SOURCE_ID} WHERE datname = pg_catalog.current_database()");
    query(url, &sql).map(|id| id.replace(char::is_control, "?"))
}

/// Runs a query with `psql`, and returns its output unless that is empty.
fn query(url: &str, sql: &str) -> Option<String> {
    script(url, sql).map(|output| output.trim().to_owned()).filter(|row| !row.is_empty())
}

/// Runs a short script with `psql`, and returns the rows that it prints. Returns `None` if anything fails.
pub(crate) fn script(url: &str, script: &str) -> Option<String> {
    let mut command = surviving_hangup("psql").ok()?;
    command.args(["--no-psqlrc", "--no-password", "--no-align", "--tuples-only", "--quiet"]);
    command.args(["--set", "ON_ERROR_STOP=1", "--file", "-"]);
    command.arg("--dbname").arg(with_system_bundle(url, std::env::var("SSL_CERT_FILE").ok()));
    command.env_remove("PGTZ").env_remove("PGDATESTYLE").env("PGAPPNAME", APPLICATION_NAME);
    let mut psql = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    let is_sent = psql.stdin.take().is_some_and(|mut input| input.write_all(script.as_bytes()).is_ok());
    let output = psql.wait_with_output().ok()?;
    (is_sent && output.status.success()).then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A command that ignores SIGHUP, as the import does. It keeps the terminal, so that it can ask for a password.
fn surviving_hangup(program: &str) -> io::Result<Command> {
    // The shell would report a missing program only through its exit code.
    Command::new(program).arg("--version").output()?;
    let mut command = Command::new("/bin/sh");
    command.args(["-c", r#"trap '' HUP; exec "$0" "$@""#, program]);
    Ok(command)
}

/// Replaces `sslrootcert=system` with the file of this machine's CAs, because libpq knows `system` only from version 16.
fn with_system_bundle(url: &str, ssl_cert_file: Option<String>) -> String {
    let named = ConnInfo::parse_libpq_url(url).ok().and_then(|mut info| info.take("sslrootcert"));
    match server_ca::system_bundle(ssl_cert_file).filter(|_| named.as_deref() == Some(server_ca::SYSTEM)) {
        Some(file) => {
            let bytes = file.as_os_str().as_encoded_bytes().iter();
            let encoded: Vec<String> = bytes.map(|byte| format!("%{byte:02X}")).collect();
            // libpq uses the last value of a parameter.
            format!("{url}&sslmode=verify-full&sslrootcert={}", encoded.concat())
        }
        None => url.to_owned(),
    }
}

impl Read for PgDump {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let length = self.0.stdout.as_mut().map_or(Ok(0), |output| output.read(out))?;
        if length == 0 && !out.is_empty() && !self.0.wait()?.success() {
            return Err(io::Error::other("pg_dump failed; its message is above"));
        }
        Ok(length)
    }
}

impl Drop for PgDump {
    fn drop(&mut self) {
        // Ignore errors, because the process has usually exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_systems_cas_become_a_file_and_the_host_name_is_verified() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().map(str::to_owned);
        let url = with_system_bundle("postgres://h/d?sslmode=verify-ca&sslrootcert=system", path.clone());
        let mut info = ConnInfo::parse_libpq_url(&url).unwrap();
        assert_eq!(
            (info.take("sslrootcert"), info.take("sslmode")),
            (path.clone(), Some("verify-full".into()))
        );
        let own = "postgres://h/d?sslrootcert=ca.pem";
        assert_eq!(with_system_bundle(own, path), own);
    }
}
