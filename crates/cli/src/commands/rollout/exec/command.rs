//! Runs the user's migration command once, with a loopback port that is tunnelled to one database.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use reeve_client::tunnel::Tunnel;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use crate::commands::url::syntax::escape;
use crate::failure::Failure;
use crate::session::Session;

const HOST: &str = "127.0.0.1";
const LINE_BYTES_MAX: u64 = 64 << 10;
/// How long to keep reading output after the command exits. The limit is needed because a background process of the
/// command may keep the pipes open.
const OUTPUT_GRACE: Duration = Duration::from_secs(1);
/// The variables to remove from the command's environment. They would send libpq to another server, or make libpq
/// require TLS.
const OVERRIDING: [&str; 7] = [
    "PGSERVICE",
    "PGHOSTADDR",
    "PGREQUIRESSL",
    "PGREQUIREAUTH",
    "PGCHANNELBINDING",
    "PGSSLNEGOTIATION",
    "PGSSLROOTCERT",
];

/// The database login, which the agent sends as the tunnel's first message.
pub(super) struct Login<'a> {
    user: &'a str,
    database: &'a str,
    password: &'a str,
}

impl Login<'_> {
    pub(super) fn parse(message: &[u8]) -> Option<Login<'_>> {
        let mut lines = str::from_utf8(message).ok()?.lines();
        Some(Login { user: lines.next()?, database: lines.next()?, password: lines.next()? })
    }

    pub(super) fn is_of(&self, tenant_id: &str) -> bool {
        self.user.strip_suffix("_mig") == Some(tenant_id)
    }

    fn url(&self, port: u16) -> String {
        let [user, password, database] =
            [self.user, self.password, self.database].map(|text| escape(text.as_bytes()));
        format!("postgresql://{user}:{password}@{HOST}:{port}/{database}?sslmode=disable")
    }
}

/// Fails if the command's program cannot be found. This check runs before anything is changed.
pub(super) fn check(command: &[OsString]) -> Result<(), Failure> {
    let program = Path::new(command.first().map(OsString::as_os_str).unwrap_or_default());
    let is_program = |path: &Path| {
        let metadata = path.metadata();
        metadata.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let found = match std::env::var_os("PATH") {
        _ if program.as_os_str().as_encoded_bytes().contains(&b'/') => is_program(program),
        Some(path) => std::env::split_paths(&path).any(|folder| is_program(&folder.join(program))),
        None => true,
    };
    if found {
        return Ok(());
    }
    let failure =
        Failure::usage("the command cannot be run", format!("there is no program {}", program.display()));
    Err(failure.fix("give the program and each argument as separate words, or use: -- sh -c '...'"))
}

/// Runs the command. Returns `None`, and kills the command, if the tunnel ends first.
pub(super) async fn run(
    session: &Session,
    command: &[OsString],
    login: &Login<'_>,
    slug: Option<&str>,
    tunnel: &mut Tunnel,
) -> io::Result<Option<ExitStatus>> {
    let listener = TcpListener::bind((HOST, 0)).await?;
    let mut group = ProcessGroup(spawn(command, login, slug, listener.local_addr()?.port())?);
    let (stdout, stderr) = (group.0.stdout.take(), group.0.stderr.take());
    let show = |line: &str| {
        let line = line.replace(login.password, "********");
        session.print_note(&format!("{} | {}", slug.unwrap_or("template"), line.trim_end()));
    };
    let output = futures::future::join(each_line(stdout, &show), each_line(stderr, &show));
    let mut output = std::pin::pin!(output);
    let (mut connections, mut has_output) = (JoinSet::new(), true);
    let status = loop {
        tokio::select! {
            status = group.0.wait() => break status?,
            _ = &mut output, if has_output => has_output = false,
            _ = tunnel.recv() => return Ok(None),
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => {
                let (mut socket, _) = accepted?;
                let _ = socket.set_nodelay(true);
                if let Some(mut stream) = tunnel.open().await {
                    connections.spawn(async move { tokio::io::copy_bidirectional(&mut socket, &mut stream).await });
                }
            }
        }
    };
    if has_output {
        let _ = tokio::time::timeout(OUTPUT_GRACE, output).await;
    }
    Ok(Some(status))
}

fn spawn(command: &[OsString], login: &Login<'_>, slug: Option<&str>, port: u16) -> io::Result<Child> {
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let Login { user, database, password } = login;
    let mut child = Command::new(program);
    for name in OVERRIDING {
        child.env_remove(name);
    }
    child
        .args(arguments)
        .env("DATABASE_URL", login.url(port))
        .env("PGPORT", port.to_string())
        .envs([
            ("PGHOST", HOST),
            ("PGUSER", *user),
            ("PGPASSWORD", *password),
            ("PGDATABASE", *database),
            ("PGSSLMODE", "disable"),
            ("PGGSSENCMODE", "disable"),
            ("REEVE_EXEC_TENANT", slug.unwrap_or_default()),
        ])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
}

async fn each_line(pipe: Option<impl AsyncRead + Unpin>, show: &impl Fn(&str)) {
    let Some(mut pipe) = pipe.map(BufReader::new) else {
        return;
    };
    let mut line = Vec::new();
    while let Ok(1..) = (&mut pipe).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
        show(&String::from_utf8_lossy(&line));
        line.clear();
    }
}

/// A guard that kills the command and its child processes, if it is dropped while the command is still running.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id as i32)) {
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_belongs_to_the_tenant_of_its_role_whatever_the_databases_name() {
        let login = Login::parse(b"t_1_mig\nClinic A/1\ns").unwrap();
        assert!(login.is_of("t_1") && !login.is_of("t_2"));
        assert_eq!(login.url(1), "postgresql://t_1_mig:s@127.0.0.1:1/Clinic%20A%2F1?sslmode=disable");
    }

    #[test]
    fn the_password_is_percent_encoded_in_the_url() {
        let login = Login { user: "t_1_mig", database: "t_1", password: "a b+c@/" };
        assert_eq!(
            login.url(5432),
            "postgresql://t_1_mig:a%20b%2Bc%40%2F@127.0.0.1:5432/t_1?sslmode=disable"
        );
    }
}
