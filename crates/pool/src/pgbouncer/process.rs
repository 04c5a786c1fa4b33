//! Finds PgBouncer, writes its files to a temporary folder, and starts and stops it.

use std::fs::{self, Permissions};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use reeve_cli_core::failure::{Exit, Failure};
use reeve_cli_core::files;
use rustix::process::{Pid, Resource, Rlimit, Signal, geteuid, getrlimit, kill_process, setrlimit};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::settings::{self, ROOTS_FILE, TENANTS_FILE, USERS_FILE, Version};
use super::{Mode, Options};
use crate::connection_file::pgbouncer_ini;

const VERSION_MIN: Version = (1, 18);
const INI_FILE: &str = "pgbouncer.ini";
/// PgBouncer refuses to run as root. If `reeve` is root, PgBouncer runs as the first of these accounts that exists.
const ACCOUNTS: [&str; 3] = ["pgbouncer", "postgres", "nobody"];
/// How long open transactions may take to finish when the pool stops. This is less than the 30 s after which
/// Kubernetes kills a stopping pod.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// A script that cleans up if `reeve` is killed. The script waits until its standard input closes, which happens when
/// `reeve` dies. It then kills PgBouncer and removes PgBouncer's files. PgBouncer must not keep running with passwords
/// and addresses that are no longer updated.
const WATCHDOG: &str = r#"trap '' INT TERM HUP; read -r _; kill -KILL "$1"; rm -r -- "$2""#;

/// The PgBouncer program, and the temporary folder with its files.
pub(super) struct Installation {
    pub listen: SocketAddr,
    pub admin_password: String,
    program: PathBuf,
    version: Version,
    /// The user and group ids that PgBouncer runs with. Set only if `reeve` is root.
    account: Option<(u32, u32)>,
    folder: TempDir,
}

/// A running PgBouncer. Dropping it kills the process.
pub(super) struct Process {
    child: Child,
    /// Fields are dropped in order, so this field must come before `_watchdog_input`. The watchdog is then killed
    /// before its input closes, and does not remove PgBouncer's files.
    _watchdog: Child,
    _watchdog_input: io::PipeWriter,
}

impl Installation {
    pub fn prepare(options: &Options, password: &str) -> Result<Installation, Failure> {
        let admin_password = uuid::Uuid::new_v4().simple().to_string();
        let users = settings::users(&options.user, password, &admin_password)?;
        let (program, version) = find(options.pgbouncer.as_deref())?;
        TcpListener::bind(options.listen).map_err(|error| {
            Failure::new(Exit::Conflict, format!("cannot listen on {}", options.listen), error.to_string())
                .fix("choose another address with --listen")
        })?;
        let folder = tempfile::Builder::new().prefix("reeve-pool-").tempdir().map_err(not_written)?;
        // PgBouncer's account can read its own files in this folder, but cannot replace them.
        fs::set_permissions(&folder, Permissions::from_mode(0o711)).map_err(not_written)?;
        let installation = Installation {
            listen: options.listen,
            admin_password,
            program,
            version,
            account: geteuid().is_root().then(unprivileged_account).transpose()?,
            folder,
        };
        installation.write(USERS_FILE, &users)?;
        installation.write(INI_FILE, &settings::ini(options, version, installation.folder.path()))?;
        Ok(installation)
    }

    /// Creates the tenants' file, owned by PgBouncer's account, and returns its path. `ConfigWriter` keeps that owner.
    pub fn write_empty_tenants_file(&self, roots_pem: &str) -> Result<PathBuf, Failure> {
        let roots = self.write(ROOTS_FILE, roots_pem)?;
        self.write(TENANTS_FILE, &(pgbouncer_ini::SHAPE.head)(&roots))
    }

    /// The folder with PgBouncer's files.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The message that explains how to connect.
    pub fn greeting(&self, options: &Options) -> String {
        let (listen, (major, minor)) = (self.listen, self.version);
        let mut text = format!("listening as user {} at postgresql://{listen}/TENANT", options.user);
        if options.mode == Mode::Transaction {
            text += "\nwarning: in this mode, set the isolation level and other settings in each transaction, not on the connection";
        }
        if !settings::supports_prepared_statements(options.mode, self.version) {
            text += &format!(
                "\nPgBouncer {major}.{minor} forgets prepared statements after each transaction. Turn them off \
                 (JDBC: prepareThreshold=0), install 1.21 or later, or use --mode session"
            );
        }
        text
    }

    pub fn start(&self) -> io::Result<Process> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        // Raise the limit on open files, which PgBouncer inherits. A failure is not reported here, because PgBouncer
        // logs its actual limit.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        let mut command = Command::new(&self.program);
        command.arg(self.folder.path().join(INI_FILE)).stdin(Stdio::null());
        command.env_remove("REEVE_JOIN_TOKEN").env_remove("REEVE_POOL_PASSWORD");
        if let Some((user, group)) = self.account {
            command.uid(user).gid(group);
        }
        let child = command.process_group(0).kill_on_drop(true).spawn()?;
        let pid = child.id().ok_or_else(|| io::Error::other("it has no process id"))?;
        let (reader, writer) = io::pipe()?;
        let mut watchdog = Command::new("/bin/sh");
        watchdog.args(["-c", WATCHDOG, "reeve-pool-watchdog", &pid.to_string()]).arg(self.folder.path());
        Ok(Process {
            child,
            _watchdog: watchdog.stdin(reader).process_group(0).kill_on_drop(true).spawn()?,
            _watchdog_input: writer,
        })
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf, Failure> {
        let path = self.folder.path().join(name);
        files::write_secret(&path, text).map_err(not_written)?;
        if let Some((user, group)) = self.account {
            chown(&path, Some(user), Some(group)).map_err(not_written)?;
        }
        Ok(path)
    }
}

impl Process {
    pub async fn exited(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Stops PgBouncer, after giving open transactions time to finish.
    pub async fn stop(mut self) {
        // Ignore errors below. Sending a signal fails only if PgBouncer has already exited.
        if let Some(pid) = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process(pid, Signal::INT);
        }
        if timeout(STOP_TIMEOUT, self.child.wait()).await.is_err() {
            let _ = self.child.kill().await;
        }
    }
}

fn find(given: Option<&Path>) -> Result<(PathBuf, Version), Failure> {
    let candidates = match given {
        Some(path) => vec![path],
        None => vec![Path::new("pgbouncer"), Path::new("/usr/sbin/pgbouncer")],
    };
    let version_of = |program: &Path| {
        let text = output(program, &["--version"])?;
        let mut numbers = text.strip_prefix("PgBouncer ")?.split(|c: char| !c.is_ascii_digit());
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    };
    let why = match candidates.into_iter().find_map(|program| Some((program, version_of(program)?))) {
        Some((program, version)) if version >= VERSION_MIN => return Ok((program.to_owned(), version)),
        Some((_, (major, minor))) => format!("version {major}.{minor} is older than 1.18"),
        None => "it was not found".to_owned(),
    };
    Err(Failure::error("PgBouncer cannot be run", why)
        .fix("install the package pgbouncer, or name the program with --pgbouncer"))
}

fn unprivileged_account() -> Result<(u32, u32), Failure> {
    let id = |flag, name| output(Path::new("id"), &[flag, name])?.trim().parse().ok();
    let found = ACCOUNTS.into_iter().find_map(|name| Some((id("-u", name)?, id("-g", name)?)));
    found.ok_or_else(|| {
        Failure::error("PgBouncer cannot be run", "it refuses to run as root").fix("run this as another user")
    })
}

fn output(program: &Path, args: &[&str]) -> Option<String> {
    String::from_utf8(std::process::Command::new(program).args(args).output().ok()?.stdout).ok()
}

fn not_written(error: io::Error) -> Failure {
    Failure::error("PgBouncer's files cannot be written", error.to_string())
        .fix("set TMPDIR to a writable folder")
}
