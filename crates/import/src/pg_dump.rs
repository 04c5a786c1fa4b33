//! Runs this machine's `pg_dump` on a live database.

use std::io::{self, Read};
use std::process::{Child, Command, Stdio};

use reeve_database::online::source::APPLICATION_NAME;

pub const INSTALL: &str =
    "install PostgreSQL's client (Debian: postgresql-client), of the source's version or later";

/// Reads the output of `pg_dump`, and returns an error at the end if `pg_dump` failed. `pg_dump` prints its own
/// messages to standard error.
pub(crate) struct PgDump(Child);

impl PgDump {
    /// Dumps `tables`, each given by its schema and name, or the whole database if `tables` is empty. `snapshot` is
    /// the id of a snapshot that a replication slot has exported.
    pub(crate) fn start(url: &str, snapshot: Option<&str>, tables: &[(&str, &str)]) -> io::Result<PgDump> {
        let mut command = Command::new("pg_dump");
        // Quote all names, because the tenant's server may run a later major version that reserves more words.
        command.args(["--format=custom", "--compress=0", "--quote-all-identifiers", "--dbname", url]);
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
