//! The PostgreSQL server that is taken over: finds its postmaster, runs SQL on it, and stops it.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use reeve_cli_core::failure::{Exit, Failure};
use reeve_domain::takeover::{FORMER_DIR, INHERITED_DIR};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde::{Deserialize, Serialize};

use super::owner::Owner;
use super::{POLL, refused};

/// Overrides what a role or a database may have set. Every script that changes something begins with it.
const SESSION: &str = "SET search_path = pg_catalog; SET default_transaction_read_only = off; \
    SET statement_timeout = 0; SET lock_timeout = '1min';\n";

/// What stays the same, whoever runs the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Server {
    /// Without symbolic links.
    pub data_dir: PathBuf,
    pub bin_dir: PathBuf,
    pub owner: Owner,
    /// The first of the server's own socket folders.
    pub socket_dir: PathBuf,
    pub port: u16,
    pub superuser: String,
}

impl Server {
    /// Finds the running server in `data_dir`, or else the only one on this machine.
    pub(super) fn find(data_dir: Option<&Path>, superuser: &str) -> Result<Server, Failure> {
        let named = match data_dir {
            Some(named) => named.to_owned(),
            None => only_one(&running())?,
        };
        let unreadable = || format!("cannot read {}", named.display());
        let data_dir = fs::canonicalize(&named).with_context(unreadable)?;
        let owner = Owner::of(data_dir.metadata().with_context(unreadable)?.uid())?;
        if !geteuid().is_root() && geteuid().as_raw() != owner.uid {
            let why = format!("{} belongs to the user {}", named.display(), owner.name);
            return Err(refused(why, "run the command with sudo, or as that user"));
        }
        if !data_dir.join("PG_VERSION").exists() {
            let failure = Failure::usage(format!("{} is not a PostgreSQL data folder", named.display()), "");
            return Err(failure.fix("name the folder that `SHOW data_directory` prints"));
        }
        let mut server = Server { data_dir, owner, superuser: superuser.to_owned(), ..Server::default() };
        if server.postmaster().is_none() {
            let why = format!("no server runs in {}, or it runs in a container", named.display());
            return Err(refused(why, "start the server directly on this machine"));
        }
        let lines = pid_file(&server.data_dir);
        let line = |at: usize| lines.get(at).map_or("", String::as_str);
        server.port = line(3).parse().context("postmaster.pid names no port")?;
        server.socket_dir = match line(4) {
            "" => {
                let fix = "set unix_socket_directories, and restart the server";
                return Err(refused("the server has no Unix socket", fix));
            }
            name if name.starts_with('@') => name.into(),
            path => server.data_dir.join(path),
        };
        let file = server.data_dir.join("postmaster.opts");
        let options = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
        server.bin_dir = bin_dir(&options).with_context(|| format!("{} names no program", file.display()))?;
        Ok(server)
    }

    /// The agent's folder next to the data folder.
    pub(super) fn work_dir(&self) -> PathBuf {
        self.data_dir.with_added_extension("reeve")
    }

    pub(super) fn former_dir(&self) -> PathBuf {
        self.work_dir().join(FORMER_DIR)
    }

    pub(super) fn inherited_dir(&self) -> PathBuf {
        self.data_dir.join(INHERITED_DIR)
    }

    /// While this file exists, only the agent starts the server. Otherwise, only the former manager does.
    pub(super) fn switch_file(&self) -> PathBuf {
        self.former_dir().join("active")
    }

    pub(super) fn is_reeves(&self) -> bool {
        self.switch_file().exists()
    }

    /// The pid of the running postmaster. Another process may have reused the pid in `postmaster.pid`.
    pub(super) fn postmaster(&self) -> Option<i32> {
        let pid: i32 = pid_file(&self.data_dir).first()?.parse().ok().filter(|pid| *pid > 0)?;
        (folder_of_postgres(pid, &self.owner)? == self.data_dir).then_some(pid)
    }

    /// Whether the postmaster reports that it accepts connections.
    pub(super) fn is_ready(&self) -> bool {
        pid_file(&self.data_dir).get(7).is_some_and(|status| status == "ready") && self.postmaster().is_some()
    }

    /// Requests a fast shutdown, and waits for it.
    pub(super) fn stop(&self) -> Result<(), Failure> {
        let Some(pid) = self.postmaster() else {
            return Ok(());
        };
        if let Some(Err(error)) = Pid::from_raw(pid).map(|pid| kill_process(pid, Signal::INT))
            && self.postmaster() == Some(pid)
        {
            return Err(Failure::error("the server cannot be stopped", error.to_string()));
        }
        while self.postmaster() == Some(pid) {
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// Runs a script that changes something. Returns its output.
    pub(super) fn execute(&self, database: &str, script: &str) -> Result<String, Failure> {
        self.psql(database, &format!("{SESSION}{script}"))
    }

    /// Runs a script as the superuser, over the server's own socket. Returns its output.
    pub(super) fn psql(&self, database: &str, script: &str) -> Result<String, Failure> {
        let program = self.bin_dir.join("psql");
        let mut command = Command::new(&program);
        command.args(["-X", "-q", "-t", "-A", "-w", "-v", "ON_ERROR_STOP=1", "-f", "-"]).current_dir("/");
        let is_foreign = |name: &[u8]| name.starts_with(b"PG") && !name.starts_with(b"PGPASS");
        for (name, _) in std::env::vars_os().filter(|(name, _)| is_foreign(name.as_encoded_bytes())) {
            command.env_remove(name);
        }
        if geteuid().is_root() {
            // psql then looks for .pgpass in the owner's home folder.
            command.env_remove("HOME");
        }
        // Unlike `--dbname`, the variable is never read as a connection string.
        command.env("PGDATABASE", database).env("PGUSER", &self.superuser);
        command.env("PGHOST", &self.socket_dir).env("PGPORT", self.port.to_string());
        command.env("PGCLIENTENCODING", "UTF8").env("PGCONNECT_TIMEOUT", "10");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let output = self.owner.run(|| {
            let mut child = command.spawn().with_context(|| format!("cannot run {}", program.display()))?;
            // If psql exits before it has read the script, show its error instead of the write error.
            let _ = child.stdin.take().map(|mut stdin| stdin.write_all(script.as_bytes()));
            Ok(child.wait_with_output()?)
        })?;
        let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        match output.status.code() {
            Some(0) => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
            Some(2) => {
                let what = format!("{} cannot log in to the database {database}", self.superuser);
                Err(Failure::new(Exit::Conflict, what, why).fix(format!(
                    "the OS user {} must reach it over the socket as a superuser: name another with --superuser, or \
                     put the password in that user's ~/.pgpass",
                    self.owner.name
                )))
            }
            _ => Err(Failure::error(format!("a statement failed in the database {database}"), why)),
        }
    }
}

fn pid_file(data_dir: &Path) -> Vec<String> {
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).unwrap_or_default();
    text.lines().map(|line| line.trim().to_owned()).collect()
}

fn is_postgres(pid: i32) -> bool {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    matches!(name.trim(), "postgres" | "postmaster")
}

/// The working folder of a PostgreSQL process, which is its data folder.
fn folder_of_postgres(pid: i32, owner: &Owner) -> Option<PathBuf> {
    is_postgres(pid).then(|| owner.inspect(|| fs::read_link(format!("/proc/{pid}/cwd"))))?
}

/// The data folders of the running servers that this process may look at.
fn running() -> Vec<PathBuf> {
    let mut owners = BTreeMap::new();
    let folder_of = |entry: fs::DirEntry| {
        let pid: i32 = entry.file_name().to_str()?.parse().ok().filter(|pid| is_postgres(*pid))?;
        let uid = entry.metadata().ok()?.uid();
        let owner = owners.entry(uid).or_insert_with(|| Owner::of(uid).ok()).as_ref()?;
        folder_of_postgres(pid, owner).filter(|folder| pid_file(folder).first() == Some(&pid.to_string()))
    };
    let mut found: Vec<PathBuf> =
        fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(folder_of).collect();
    found.sort();
    found
}

fn only_one(running: &[PathBuf]) -> Result<PathBuf, Failure> {
    let failure = match running {
        [only] => return Ok(only.clone()),
        [] => Failure::usage("no running PostgreSQL server was found", ""),
        several => {
            let folders: Vec<String> = several.iter().map(|folder| folder.display().to_string()).collect();
            Failure::usage("several PostgreSQL servers run on this machine", folders.join(", "))
        }
    };
    Err(failure.fix("name the data folder of a running server: --take-over DATA_DIR"))
}

/// Reads `postmaster.opts`, which holds the program's full path and then its quoted arguments.
fn bin_dir(options: &str) -> Option<PathBuf> {
    let program = Path::new(options.trim_end().split(" \"").next()?);
    program.parent().filter(|folder| folder.is_absolute()).map(Path::to_owned)
}

/// Quotes a text for SQL.
pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_programs_folder_is_read_from_the_postmasters_options() {
        for (options, expected) in [
            ("/usr/lib/postgresql/15/bin/postgres \"-D\" \"/srv/a b\"\n", Some("/usr/lib/postgresql/15/bin")),
            ("/opt/my pg/bin/postgres\n", Some("/opt/my pg/bin")),
            ("postgres \"-D\" \"data\"\n", None),
            ("", None),
        ] {
            assert_eq!(bin_dir(options), expected.map(PathBuf::from), "{options}");
        }
    }

    #[test]
    fn a_server_is_chosen_only_if_it_is_the_only_one() {
        let folders = ["/srv/a", "/srv/b"].map(PathBuf::from);
        assert_eq!(only_one(&folders[..1]).unwrap(), folders[0]);
        assert_eq!(only_one(&folders).unwrap_err().why, "/srv/a, /srv/b");
        assert_eq!(only_one(&[]).unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn a_pid_that_another_program_has_reused_is_no_postmaster() {
        let dir = tempfile::tempdir().unwrap();
        let server = Server { data_dir: dir.path().to_owned(), ..Server::default() };
        for text in ["", "-1\n", &format!("{}\n\n\n\n\n\n\nready   \n", std::process::id())] {
            fs::write(dir.path().join("postmaster.pid"), text).unwrap();
            assert!(server.postmaster().is_none() && !server.is_ready(), "{text}");
        }
    }
}
