//! Host-level access to a PostgreSQL instance: its pid, socket, superuser queries and forced stop.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use tokio::process::Command;

use crate::system::host;
use crate::system::os::{self, ProcessIdentity};

/// The agent's role, which can log in only over the Unix socket.
const SUPERUSER: &str = "ctl_agent";
const TIMEOUT: Duration = Duration::from_secs(10);

/// A PostgreSQL instance.
#[derive(Clone, Debug)]
pub struct Postgres {
    name: String,
    data_dir: PathBuf,
    socket_dir: PathBuf,
    port: u16,
    advertised_port: u16,
    superuser: &'static str,
}

impl Postgres {
    pub(crate) fn new(name: &str, data_dir: PathBuf, socket_dir: PathBuf, port: u16, hop: u16) -> Postgres {
        Postgres {
            name: name.to_owned(),
            data_dir,
            socket_dir,
            port,
            advertised_port: hop,
            superuser: SUPERUSER,
        }
    }

    pub(crate) fn with_superuser(self, superuser: &'static str) -> Postgres {
        Postgres { superuser, ..self }
    }

    /// The port on which PostgreSQL itself listens. Connections to this port bypass the proxy.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The port that the registry returns to clients, which is the port of the instance's proxy.
    pub fn advertised_port(&self) -> u16 {
        self.advertised_port
    }

    pub fn socket_dir(&self) -> &Path {
        &self.socket_dir
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// A `psql` command line that connects as the instance's owner, over the Unix socket.
    pub fn psql_hint(&self) -> String {
        let user = if os::is_root() {
            format!("setpriv --reuid {0} --regid {0} --init-groups ", os::POSTGRES_USER)
        } else {
            String::new()
        };
        format!("{user}psql -h {} -p {} -U {} postgres", self.socket_dir.display(), self.port, self.superuser)
    }

    /// The postmaster's process id, or `None` while PostgreSQL is down.
    pub fn pid(&self) -> Option<i32> {
        postmaster(&self.data_dir).map(|seen| seen.pid)
    }

    /// Kills the postmaster with SIGKILL. Its children notice and exit.
    pub fn kill9(&self) -> Result<()> {
        let postmaster = postmaster(&self.data_dir).with_context(|| format!("{} is down", self.name))?;
        postmaster.signal(Signal::KILL);
        ensure!(postmaster.wait_gone(TIMEOUT), "{} survived SIGKILL", self.name);
        Ok(())
    }

    /// Pauses all of the instance's processes with SIGSTOP. The agent and its guard process keep running.
    pub fn freeze(&self) {
        // Pause the postmaster first, so that it forks no more children.
        //
        // `host::processes` also returns the guard, because the data folder is one of the guard's arguments. To leave
        // the guard running, pause only the processes whose working directory is the data folder.
        postmaster(&self.data_dir).inspect(|postmaster| postmaster.signal(Signal::STOP));
        let processes = host::processes(&self.data_dir);
        for process in processes.iter().filter(|process| works_in(process.pid, &self.data_dir)) {
            process.signal(Signal::STOP);
        }
    }

    pub fn thaw(&self) {
        host::thaw(&self.data_dir);
    }

    /// A fast shutdown, which disconnects clients and needs no recovery afterwards.
    pub(crate) fn stop_fast(&self) {
        if let Some(postmaster) = postmaster(&self.data_dir) {
            postmaster.signal(Signal::INT);
            if !postmaster.wait_gone(TIMEOUT) {
                tracing::warn!(instance = self.name, "did not shut down in time; killing it");
                postmaster.signal(Signal::QUIT);
                postmaster.wait_gone(TIMEOUT);
            }
        }
    }

    /// Runs SQL as the instance's operating system user, over the Unix socket and without a password. Returns one line
    /// for each row, with `|` between the columns.
    pub async fn ask(&self, database: &str, sql: &str) -> Result<String> {
        let mut command = owner_command("psql");
        command
            .args(["-X", "-A", "-t", "-q", "-v", "ON_ERROR_STOP=1", "-U", self.superuser, "-d", database])
            .args(["-p", &self.port.to_string(), "-c", sql])
            .arg("-h")
            .arg(&self.socket_dir);
        let output = command.output().await.context("starting psql")?;
        if !output.status.success() {
            bail!("{}: {}", self.name, String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

/// A command that runs as the operating system user that owns the instances.
pub(crate) fn owner_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = match os::is_root() {
        true => {
            let mut command = Command::new("setpriv");
            let user = os::POSTGRES_USER;
            command.args(["--reuid", user, "--regid", user, "--init-groups", "--"]);
            command.arg(program);
            command
        }
        false => Command::new(program),
    };
    command.current_dir("/").kill_on_drop(true);
    command
}

/// The postmaster of a data folder, according to `postmaster.pid`.
pub(crate) fn postmaster(data_dir: &Path) -> Option<ProcessIdentity> {
    let text = std::fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    let pid: i32 = text.lines().next()?.trim().parse().ok()?;
    // The file remains after a postmaster is killed, and another process may have reused the pid. So also check that
    // the process runs in the data folder.
    ProcessIdentity::of(pid).filter(|_| works_in(pid, data_dir))
}

fn works_in(pid: i32, dir: &Path) -> bool {
    let own = std::fs::read_link(format!("/proc/{pid}/cwd"));
    own.is_ok_and(|own| std::fs::canonicalize(dir).is_ok_and(|dir| own == dir))
}
