//! Fixtures for the import tests. `OldServer` is a PostgreSQL server that Reeve does not run, and it holds a
//! customer's database. `Running` runs the import command in the background.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use reeve_local::until;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::{NamedTempFile, TempDir};

use crate::migrations::fixture::Channel;
use crate::online::{TIMEOUT, wait_ready};

/// The password of the role `app`. No output may contain it.
pub const PASSWORD: &str = "pa:ss/w@rd 7";
pub const ENCODED_PASSWORD: &str = "pa%3Ass%2Fw%40rd%207";
/// The customer's database. Its name needs quotes in SQL.
pub const DATABASE: &str = "Acme-1";

/// The customer's schema, which is also the channel's only migration.
pub const SCHEMA: &str =
    "CREATE TABLE invoice (id serial PRIMARY KEY, name text NOT NULL, amount int NOT NULL DEFAULT 0);
CREATE TABLE event (invoice int, note text);
CREATE TABLE flyway_schema_history (installed_rank int PRIMARY KEY);
CREATE UNLOGGED TABLE cache (key text);
CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM invoice;";

/// The server to import from. It stops when this value is dropped.
pub struct OldServer {
    folder: TempDir,
    bin: PathBuf,
    /// The uid and gid to use if the test runs as root, because PostgreSQL refuses to run as root.
    run_as: Option<(u32, u32)>,
    pub port: u16,
}

impl OldServer {
    /// Starts a server of the same PostgreSQL version as the fleet's.
    pub fn start(settings: &str) -> Result<OldServer> {
        let installed =
            (15..=18).rev().map(|major| PathBuf::from(format!("/usr/lib/postgresql/{major}/bin")));
        let named = std::env::var_os("REEVE_TEST_PG_BIN").map(PathBuf::from);
        let bin = named.into_iter().chain(installed).find(|bin| bin.join("initdb").is_file());
        OldServer::start_from(&bin.context("install PostgreSQL, or set REEVE_TEST_PG_BIN")?, settings)
    }

    /// Starts a server from the programs in `bin`. TCP connections need a password, and socket connections do not.
    pub fn start_from(bin: &Path, settings: &str) -> Result<OldServer> {
        let server = OldServer::new(bin)?;
        let arguments =
            "--no-sync --auth-local=trust --auth-host=md5 --encoding=UTF8 --locale=C --username=postgres";
        succeed(server.command("initdb").args(arguments.split(' ')))?;
        server.run(settings)?;
        Ok(server)
    }

    pub fn standby(&self) -> Result<OldServer> {
        let standby = OldServer::new(&self.bin)?;
        succeed(
            self.command("pg_basebackup")
                .args(["--no-sync", "--checkpoint=fast", "--write-recovery-conf", "--pgdata"])
                .arg(standby.folder().join("data")),
        )?;
        standby.run("")?;
        Ok(standby)
    }

    fn new(bin: &Path) -> Result<OldServer> {
        let folder = tempfile::tempdir()?;
        let id = |flag| -> Result<u32> { Ok(succeed(Command::new("id").args([flag, "postgres"]))?.parse()?) };
        let run_as = match folder.path().metadata()?.uid() {
            0 => Some((id("-u")?, id("-g")?)),
            _ => None,
        };
        chown(folder.path(), run_as.map(|ids| ids.0), run_as.map(|ids| ids.1))?;
        Ok(OldServer { folder, bin: bin.to_owned(), run_as, port: reeve_local::free_ports(1)?[0] })
    }

    /// Starts or restarts the server with these lines of configuration.
    pub fn run(&self, settings: &str) -> Result<()> {
        let (folder, port) = (self.folder().display(), self.port);
        let own = format!(
            "listen_addresses = '127.0.0.1'\nport = {port}\nunix_socket_directories = '{folder}'\nfsync = off\n\
             shared_buffers = 16MB\n{settings}\n"
        );
        fs::write(self.folder().join("data/postgresql.conf"), own)?;
        // This fails harmlessly if the server is not running.
        self.command("pg_ctl").arg("stop").output()?;
        let log = self.folder().join("log");
        succeed(self.command("pg_ctl").args(["start", "--log"]).arg(log)).map(drop)
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Builds a command that runs as the server's user. `program` is one of PostgreSQL's programs, or an absolute path.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.bin.join(program));
        command
            .current_dir(self.folder())
            .env("PGDATA", self.folder().join("data"))
            .env("PGHOST", self.folder())
            .env("PGPORT", self.port.to_string())
            .env("PGUSER", "postgres")
            .env("PGCLIENTENCODING", "UTF8");
        if let Some((uid, gid)) = self.run_as {
            command.uid(uid).gid(gid);
        }
        command
    }

    /// Runs SQL as the superuser.
    pub fn sql(&self, database: &str, sql: &str) -> Result<String> {
        succeed(self.command("psql").args(["-XAtq", "-d", database, "-c", sql]))
    }

    /// Creates [`DATABASE`] with [`SCHEMA`]. The database's owner, `app`, is not a superuser.
    pub fn create_customer(&self, options: &str) -> Result<()> {
        self.sql("postgres", &format!("CREATE ROLE app LOGIN REPLICATION PASSWORD '{PASSWORD}'"))?;
        let create = format!("CREATE DATABASE \"{DATABASE}\" OWNER app TEMPLATE template0 {options}");
        self.sql("postgres", &create)?;
        let rows = "INSERT INTO invoice (name) SELECT 'Jürgen' FROM generate_series(1, 100); INSERT INTO event VALUES (1, 'a')";
        self.sql(DATABASE, &format!("SET ROLE app; {SCHEMA} {rows}")).map(drop)
    }

    pub fn url(&self) -> String {
        format!("postgresql://app:{ENCODED_PASSWORD}@127.0.0.1:{}/{DATABASE}", self.port)
    }

    /// Returns the database's `datallowconn` flag and its settings, separated by `|`.
    pub fn state(&self) -> Result<String> {
        let query = format!(
            "SELECT datallowconn, setconfig FROM pg_database d LEFT JOIN pg_db_role_setting ON setdatabase = d.oid \
             WHERE datname = '{DATABASE}'"
        );
        self.sql("postgres", &query)
    }

    /// Returns three counts, such as `1|1|1`: publications that the import created, tables with `REPLICA IDENTITY
    /// FULL`, and replication slots.
    pub fn leftovers(&self) -> Result<String> {
        let query = "SELECT (SELECT count(*) FROM pg_publication WHERE pubname ~ '^reeve_'), \
            (SELECT count(*) FROM pg_class WHERE relreplident = 'f'), (SELECT count(*) FROM pg_replication_slots)";
        self.sql(DATABASE, query)
    }

    pub fn expect_untouched(&self) -> Result<()> {
        let found = (self.state()?, self.leftovers()?);
        ensure!(found == ("t|".into(), "0|0|0".into()), "{found:?}");
        Ok(())
    }
}

impl Drop for OldServer {
    fn drop(&mut self) {
        let _ = self.command("pg_ctl").args(["stop", "--mode=immediate"]).output();
    }
}

pub fn succeed(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// A program that runs in the background. It is killed when this value is dropped.
pub struct Running {
    child: Child,
    output: NamedTempFile,
}

impl Running {
    pub fn start(command: &mut Command) -> Result<Running> {
        let output = NamedTempFile::new()?;
        let file = File::options().append(true).open(output.path())?;
        let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(Running { child, output })
    }

    fn output(&self) -> Result<String> {
        Ok(fs::read_to_string(self.output.path())?)
    }

    /// Waits until the new database has caught up with the source. Returns the id of the import operation.
    pub async fn ready(&mut self, app: &Channel<'_>) -> Result<String> {
        let id = until("the import's operation", TIMEOUT, async || {
            let (has_ended, output) = (self.child.try_wait()?.is_some(), self.output()?);
            let id = output.split_once("reeve op watch ").and_then(|(_, rest)| rest.split_once(')'));
            let id = id.map(|(id, _)| id.to_owned());
            Ok((has_ended || id.is_some()).then_some(id))
        });
        let Some(id) = id.await? else {
            bail!("the import has ended:\n{}", self.output()?);
        };
        let ready = wait_ready(app, &id).await;
        ready.with_context(|| self.output().unwrap_or_default())?;
        Ok(id)
    }

    pub async fn prints(&self, text: &str) -> Result<()> {
        until(text, TIMEOUT, async || Ok(self.output()?.contains(text).then_some(()))).await
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Waits for the program to exit, and checks its exit code and parts of its output.
    pub async fn expect(mut self, code: i32, texts: &[&str]) -> Result<String> {
        let status = until("the end of the import", TIMEOUT, async || Ok(self.child.try_wait()?)).await;
        let output = self.output()?;
        println!("{output}");
        let found = status?.code();
        let is_expected = found == Some(code) && texts.iter().all(|text| output.contains(text));
        ensure!(is_expected, "exited with {found:?}; expected {code} and {texts:?}:\n{output}");
        ensure!(!output.contains(PASSWORD) && !output.contains(ENCODED_PASSWORD), "{output}");
        Ok(output)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
