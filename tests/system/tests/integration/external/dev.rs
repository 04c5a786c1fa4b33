//! Tests `reeve dev --external` and `reeve dev --postgres` with the real binaries.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reeve_local::provider::{FOREIGN, FOREIGN_PASSWORD, Options, Provider};
use reeve_local::{Binaries, until};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::external::{PATIENT, TIMEOUT};
use crate::fixtures::pty::Terminal;

const READY: &str = "Press Ctrl-C to stop.";
pub(super) const CREATE: &str = "reeve tenant create acme --region vn --channel app";
pub(super) const INSERT: &str = r#"reeve psql acme -- -c "INSERT INTO patient (name) VALUES ('Lan')""#;
pub(super) const SELECT: &str = "reeve psql acme -- -At -c 'SELECT name FROM patient'";
/// A password with characters that are special in a URL, a password file, a shell or SQL.
const PASSWORD: &str = r"p@ss:w/o#rd $x'\ %41";

#[tokio::test]
async fn the_quickstart_serves_a_tenant_from_a_server_without_tls_and_ctrl_c_removes_everything() -> Result<()>
{
    let server = laptop(Options::default()).await?;
    let before = server.objects().await?;
    let user = User::new()?;
    let (port, escaped) = (server.postgres().port(), PASSWORD.replace('\\', r"\\").replace(':', r"\:"));
    user.write(".pgpass", &format!("localhost:{port}:*:admin:{escaped}\n"))?;

    let lines = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/start/try.md")).lines();
    let commands = lines.filter(|line| line.starts_with("$ ") || line.starts_with("make "));
    let commands: Vec<&str> = commands.map(|line| line.trim_start_matches("$ ")).collect();
    let [
        "make dev SCHEMA=~/ehr/prisma/migrations",
        path,
        list,
        tables,
        url,
        ..,
        "make dev POSTGRES=postgres://reeve@localhost:5432 SCHEMA=~/ehr/prisma/migrations ARGS='--tenants 1'",
    ] = commands[..]
    else {
        anyhow::bail!("the commands in the quickstart differ from the expected ones: {commands:?}");
    };
    ensure!(path.starts_with("export PATH="), "{path}");
    let dev =
        user.start(&format!("--postgres postgres://admin@localhost:{port}/shop?schema=public --tenants 1"))?;
    expect(
        &dev.output(),
        &["billing, postgres, template1 (isolation warning F14)", "forwarder", "not used: schema"],
    )?;
    expect(&user.run(list)?, &["cho-ray"])?;
    expect(&user.run(tables)?, &["patient"])?;
    expect(&user.run(url)?, &["sslmode=verify-full"])?;
    user.run(&INSERT.replace("acme", "cho-ray"))?;
    expect(&user.run(r#"psql "$(reeve url cho-ray)" -At -c 'SELECT name FROM patient'"#)?, &["Lan"])?;

    // psql sends a cancel request on SIGINT.
    let cancelled =
        user.run(r#"timeout -s INT 3 psql "$(reeve url cho-ray)" -c 'SELECT pg_sleep(100)' || true"#)?;
    expect(&cancelled, &["canceling statement due to user request"])?;

    // Create more objects that Ctrl-C must remove. A restore adds a second database and more roles, and a personal
    // login adds another role.
    user.run("reeve backup create cho-ray && reeve restore cho-ray --backup latest --confirm cho-ray")?;
    expect(&user.run(&SELECT.replace("acme", "cho-ray --read-only --reason test"))?, &["Lan"])?;
    ensure!(before.is_subset(&server.objects().await?), "an object that existed before the run has changed");

    let output = dev.interrupt()?;
    expect(&output, &["verified that none is left"])?;
    ensure!(!output.contains("p@ss"), "{output}");
    assert_eq!(server.objects().await?, before);
    Ok(())
}

#[tokio::test]
async fn dev_external_needs_no_superuser_and_keeps_its_server_across_restarts() -> Result<()> {
    let user = User::new()?;
    let first = user.start("--external --tenants 0 --persist fleet")?;
    let banner = first.output();
    let hint = banner.lines().find(|line| line.contains("-U provider"));
    let hint = hint.context("no command for the provider's superuser")?;
    let foreign = format!(
        "{hint} -At -c \"SELECT r, d FROM pg_authid r, LATERAL (SELECT datdba, datacl FROM pg_database \
         WHERE datname = '{FOREIGN}') d WHERE rolname IN ('admin', '{FOREIGN}') ORDER BY rolname\""
    );
    let before = user.run(&foreign)?;
    user.run(&format!("{CREATE} && {INSERT}"))?;
    let privileged = format!("{hint} -At -c 'SELECT array_agg(rolname) FROM pg_roles WHERE rolsuper'");
    expect(&user.run(&privileged)?, &["{provider}"])?;
    first.interrupt()?;
    ensure!(user.run(&privileged).is_err(), "the server is still running");

    let second = user.start("--external --tenants 0 --persist fleet")?;
    expect(&user.run(SELECT)?, &["Lan"])?;
    assert_eq!(user.run(&foreign)?, before);
    second.interrupt().map(drop)
}

#[tokio::test]
async fn an_unsuitable_server_is_refused_before_anything_starts() -> Result<()> {
    let options = Options { replica: true, ..Default::default() };
    let server = Provider::start(options).await?;
    let before = server.objects().await?;
    let user = User::new()?;
    let (address, password) = (server.address(), server.password()?);
    let (port, standby) = (address.port, address.reader.context("no replica")?.1);
    let ca = format!("sslrootcert={}", address.ca_file.display());
    let closed = reeve_local::free_ports(1)?[0];
    let other_ca = reeve_pki::ca::root("other", std::time::SystemTime::now())?;
    user.write("other.crt", &other_ca.cert_pem)?;
    until("the standby to have the account", TIMEOUT, async || {
        let replica = server.replica().context("no replica")?;
        replica.ask(FOREIGN, "TABLE invoice").await.map(Some)
    })
    .await?;
    let admin = format!("admin:{password}@127.0.0.1");
    for (url, code, text) in [
        (format!("{admin}:{closed}"), 6, "a container must publish the port"),
        (format!("{admin}:{port}"), 5, "if the server requires TLS, add ?sslrootcert=FILE"),
        (format!("{admin}:{port}?sslrootcert=other.crt"), 1, "cannot be verified"),
        (format!("{admin}:{port}?sslrootcert=missing.crt"), 2, "missing.crt, and it cannot be read"),
        (format!("{admin}:{standby}?{ca}"), 1, "it is a standby"),
        (format!("admin@127.0.0.1:{port}?{ca}"), 5, "needs a password"),
        (format!("admin:wrong@127.0.0.1:{port}?{ca}"), 5, "password authentication failed"),
        (format!("{FOREIGN}:{FOREIGN_PASSWORD}@127.0.0.1:{port}?{ca}"), 1, "ALTER ROLE billing CREATEROLE;"),
    ] {
        let output = user.refused(&format!("--postgres postgres://{url}"), code, text)?;
        ensure!(!output.contains(&password) && !output.contains('✓'), "{output}");
    }

    // This account lacks rights, and `reeve dev` finds that out only after logging in. The message "lacks rights"
    // therefore proves that the password was read from the environment or the prompt.
    let url = format!("postgres://{FOREIGN}@127.0.0.1:{port}?{ca}");
    let mut from_variable = user.command("reeve");
    from_variable.args(["dev", "--postgres", &url]).env("PGPASSWORD", FOREIGN_PASSWORD);
    expect(&String::from_utf8(from_variable.output()?.stderr)?, &["lacks rights"])?;
    let mut terminal = Terminal::run(200, user.command("reeve").args(["dev", "--postgres", &url]))?;
    terminal.wait_for("Password for postgres://billing@")?;
    terminal.types(FOREIGN_PASSWORD)?;
    let (_, screen) = terminal.ended()?;
    ensure!(screen.contains("lacks rights") && !screen.contains(FOREIGN_PASSWORD), "{screen}");
    assert_eq!(server.objects().await?, before);
    Ok(())
}

/// Starts a server like one on a developer's machine. It has no TLS, and the account is a superuser.
pub(super) async fn laptop(options: Options) -> Result<Provider> {
    let options = Options { superuser: true, without_tls: true, ..options };
    let server = Provider::start(options).await?;
    let change = format!("ALTER ROLE admin PASSWORD $text${PASSWORD}$text$");
    server.sql("postgres", &change).await?;
    Ok(server)
}

pub(super) fn expect(output: &str, texts: &[&str]) -> Result<()> {
    ensure!(texts.iter().all(|text| output.contains(text)), "expected {texts:?}:\n{output}");
    Ok(())
}

/// A developer's home folder, which contains a folder of migrations.
pub(super) struct User {
    home: TempDir,
    path: String,
}

impl User {
    pub(super) fn new() -> Result<User> {
        let programs = Binaries::find()?.agent.with_file_name("");
        let user = User {
            home: tempfile::tempdir()?,
            path: format!("{}:{}", programs.display(), std::env::var("PATH")?),
        };
        // PostgreSQL's OS user must be able to enter the home folder.
        fs::set_permissions(user.home.path(), Permissions::from_mode(0o755))?;
        fs::create_dir_all(user.home.path().join("shop/migrations"))?;
        user.write("shop/migrations/1_init.sql", PATIENT)?;
        Ok(user)
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.home.path().join(name);
        fs::write(&path, text)?;
        Ok(fs::set_permissions(path, Permissions::from_mode(0o600))?)
    }

    fn command(&self, program: &str) -> Command {
        let (mut command, home) = (Command::new(program), self.home.path());
        command.current_dir(home).stdin(Stdio::null());
        command.envs([("HOME", home), ("TMPDIR", home), ("PATH", Path::new(&self.path))]);
        command.env("REEVE_CONFIG", home.join("config.toml")).env("NO_COLOR", "1");
        command.env_remove("PGPASSWORD").env_remove("PGPASSFILE");
        command
    }

    /// Runs a shell command that must succeed, and returns all of its output.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        let ran = self.command("bash").args(["-ec", script]).output()?;
        let output = String::from_utf8([ran.stdout, ran.stderr].concat())?;
        ensure!(ran.status.success(), "{script} ended with {}:\n{output}", ran.status);
        Ok(output)
    }

    fn spawn(&self, flags: &str) -> Result<Dev> {
        let (file, log) = tempfile::NamedTempFile::new_in(self.home.path())?.keep()?;
        let mut command = self.command("reeve");
        command.args(["dev", "--nodes", "1", "--schema", "~/shop/migrations"]);
        command.args(flags.split(' ')).stdout(File::try_clone(&file)?).stderr(file);
        Ok(Dev { child: command.spawn()?, log })
    }

    pub(super) fn start(&self, flags: &str) -> Result<Dev> {
        let mut dev = self.spawn(flags)?;
        let deadline = Instant::now() + TIMEOUT * 2;
        while !dev.output().contains(READY) {
            let is_running = dev.child.try_wait()?.is_none();
            ensure!(is_running && Instant::now() < deadline, "reeve dev did not start:\n{}", dev.output());
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(dev)
    }

    pub(super) fn refused(&self, flags: &str, code: i32, text: &str) -> Result<String> {
        let mut dev = self.spawn(flags)?;
        let (got, output) = (dev.wait()?, dev.output());
        ensure!(
            got == Some(code) && output.contains(text),
            "exit code {got:?}; expected {code} and {text:?}:\n{output}"
        );
        Ok(output)
    }
}

/// A running `reeve dev`. Dropping this value sends SIGINT to the process.
pub(super) struct Dev {
    child: Child,
    log: PathBuf,
}

impl Dev {
    pub(super) fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(super) fn interrupt(mut self) -> Result<String> {
        kill_process(Pid::from_child(&self.child), Signal::INT)?;
        let (code, output) = (self.wait()?, self.output());
        println!("{output}");
        ensure!(code == Some(0), "exit code {code:?}:\n{output}");
        Ok(output)
    }

    pub(super) fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.wait().map(drop)
    }

    fn wait(&mut self) -> Result<Option<i32>> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status.code());
            }
            ensure!(Instant::now() < deadline, "reeve dev did not exit:\n{}", self.output());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.child), Signal::INT);
            let _ = self.wait();
            eprintln!("{}", self.output());
        }
    }
}
