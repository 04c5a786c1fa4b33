//! Runs a real PostgreSQL server with TLS, outside any fleet.
//! A test can add many roles and databases to the server, and can start a standby.

use std::{
    collections::HashSet,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use reeve_client::{KeyRequest, v1};
use reeve_pki::Usage;
use sqlx::{
    Connection, Executor, PgConnection,
    postgres::{PgConnectOptions, PgSslMode},
};

use super::Cluster;

/// The password of every role.
pub const PASSWORD: &str = "a-password-as-long-as-the-registry-makes-it";
const TIMEOUT: Duration = Duration::from_secs(60);
const OWNER: &str = "postgres";

pub struct Server {
    child: Child,
    folder: tempfile::TempDir,
    pub port: u16,
    root_pem: String,
}

impl Server {
    /// Starts a server with this `max_connections` and with fsync off.
    pub async fn start(cluster: &Cluster, connections_max: u32) -> Result<Server> {
        let (folder, data) = folder()?;
        let port = reeve_local::free_ports(1)?[0];
        let own = KeyRequest::generate()?;
        let hosts = vec!["127.0.0.1".to_owned()];
        let chain = cluster.issue(&own.csr_pem, "agent/stand", &Usage::Postgres { hosts });
        let mut initdb = as_owner("initdb")?;
        initdb.args(["-A", "scram-sha-256", "--auth-local=trust", "-N", "-U", OWNER, "-D"]);
        let made = initdb.arg(&data).output()?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let settings = format!(
            "listen_addresses = '127.0.0.1'\nport = {port}\nunix_socket_directories = '{}'\n\
             max_connections = {connections_max}\nssl = on\nfsync = off\nsynchronous_commit = off\n\
             full_page_writes = off\nautovacuum = off\nmax_wal_size = 2GB\n",
            data.display()
        );
        for (name, text) in
            [("postgresql.conf", settings.as_str()), ("server.crt", &chain), ("server.key", &own.key_pem)]
        {
            let file = folder.path().join(name);
            fs::write(&file, text)?;
            give(&["-m", "600"], &[&file, &data.join(name)])?;
        }
        let server =
            Server { child: run(&data, port)?, folder, port, root_pem: cluster.root.cert_pem.clone() };
        server.answers().await?;
        Ok(server)
    }

    /// Starts a streaming standby of this server.
    pub async fn standby(&self) -> Result<Server> {
        let (folder, data) = folder()?;
        let port = reeve_local::free_ports(1)?[0];
        let mut backup = as_owner("pg_basebackup")?;
        backup.args(["-U", OWNER, "-c", "fast", "-R", "-p", &self.port.to_string(), "-h"]);
        backup.arg(self.folder.path().join("data")).arg("-D").arg(&data);
        let made = backup.output()?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let standby = Server { child: run(&data, port)?, folder, port, root_pem: self.root_pem.clone() };
        standby.answers().await?;
        Ok(standby)
    }

    /// Shuts the server down in immediate mode.
    pub fn kill(&mut self) {
        let _ = Command::new("kill").args(["-QUIT", &self.child.id().to_string()]).status();
        let _ = self.child.wait();
    }

    /// Restarts the server with its existing data.
    pub async fn run_again(&mut self) -> Result<()> {
        self.child = run(&self.folder.path().join("data"), self.port)?;
        self.answers().await
    }

    async fn answers(&self) -> Result<()> {
        reeve_local::until("PostgreSQL to answer", TIMEOUT, async || Ok(Some(self.superuser().await?)))
            .await
            .map(drop)
    }

    /// Opens a superuser session. It uses the Unix socket, so `open_sessions` does not count it.
    pub async fn superuser(&self) -> Result<PgConnection> {
        let options = PgConnectOptions::new_without_pgpass()
            .socket(self.folder.path().join("data"))
            .port(self.port)
            .username(OWNER)
            .database("postgres")
            .ssl_mode(PgSslMode::Disable);
        Ok(PgConnection::connect_with(&options).await?)
    }

    /// Creates a role for each tenant, and spreads the tenants over `databases` databases.
    /// Each role may connect only to its tenant's database.
    pub async fn populate(&self, tenants: usize, databases: usize) -> Result<()> {
        let mut owner = self.superuser().await?;
        // Hash the password once and copy the SCRAM verifier. Hashing it for thousands of roles would take minutes.
        let first = format!("CREATE ROLE pattern PASSWORD '{PASSWORD}'");
        owner.execute(sqlx::AssertSqlSafe(first)).await?;
        let roles = format!(
            "DO $$ DECLARE secret text := (SELECT rolpassword FROM pg_authid WHERE rolname = 'pattern'); \
             BEGIN FOR n IN 0..{} LOOP \
             EXECUTE format('CREATE ROLE %I LOGIN PASSWORD %L', 'tenant_' || n, secret); END LOOP; END $$",
            tenants - 1
        );
        owner.execute(sqlx::AssertSqlSafe(roles)).await?;
        for number in 0..databases {
            let name = database(number);
            let made = format!("CREATE DATABASE {name} TEMPLATE template0 STRATEGY wal_log");
            owner.execute(sqlx::AssertSqlSafe(made)).await?;
            let shut = format!("REVOKE ALL ON DATABASE {name} FROM PUBLIC");
            owner.execute(sqlx::AssertSqlSafe(shut)).await?;
        }
        let hba_rules = format!(
            "DO $$ BEGIN FOR n IN 0..{} LOOP \
             EXECUTE format('GRANT CONNECT ON DATABASE %I TO %I', 'd_' || n % {databases}, 'tenant_' || n); \
             END LOOP; END $$",
            tenants - 1
        );
        owner.execute(sqlx::AssertSqlSafe(hba_rules)).await?;
        Ok(())
    }

    /// The resolution of tenant `number`, which has its own role in one of `databases` databases.
    pub fn tenant(&self, number: usize, databases: usize) -> v1::Resolution {
        v1::Resolution {
            tenant_id: format!("t_{number:012x}"),
            slug: slug(number),
            state: v1::tenant::State::Active.into(),
            epoch: 1,
            placement_number: 1,
            database: database(number % databases),
            role: role(number),
            credential_version: 1,
            write: Some(v1::Endpoint {
                network: "default".into(),
                host: "127.0.0.1".into(),
                port: self.port.into(),
            }),
            server_ca_pem: self.root_pem.clone(),
            claims: vec![v1::Claim { kind: v1::claim::Kind::Slug.into(), key: slug(number) }],
            mod_revision: 5,
            ..Default::default()
        }
    }

    /// The number of open TCP connections to the server. Reading `/proc/self/net/tcp` is not atomic, and could count
    /// both a closed connection and its replacement. So this reads the file twice, and counts only the connections
    /// that appear both times.
    pub fn open_sessions(&self) -> Result<usize> {
        let (before, after) = (self.sighted()?, self.sighted()?);
        Ok(before.intersection(&after).count())
    }

    /// The inodes of the client sockets of established connections.
    fn sighted(&self) -> Result<HashSet<String>> {
        let remote = format!("{:04X}", self.port);
        let table = fs::read_to_string("/proc/self/net/tcp")?;
        let ours = table.lines().filter_map(|line| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let (_, port) = words.get(2)?.split_once(':')?;
            (port == remote && *words.get(3)? == "01")
                .then(|| words.get(9).map(|inode| (*inode).to_owned()))?
        });
        Ok(ours.collect())
    }

    /// The server's log, at PostgreSQL's default level.
    pub fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.folder.path().join("log"))?)
    }

    pub fn root_pem(&self) -> &str {
        &self.root_pem
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

pub fn slug(number: usize) -> String {
    format!("hospital-{number}")
}

pub fn role(number: usize) -> String {
    format!("tenant_{number}")
}

pub fn database(number: usize) -> String {
    format!("d_{number}")
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|own| std::os::unix::fs::MetadataExt::uid(&own) == 0)
}

/// Creates a world-readable temporary folder with a data directory in it.
fn folder() -> Result<(tempfile::TempDir, PathBuf)> {
    let folder = tempfile::tempdir()?;
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755))?;
    let data = folder.path().join("data");
    give(&["-d", "-m", "700"], &[&data])?;
    Ok((folder, data))
}

/// Starts the server. The socket directory and port are set on the command line, because a standby's configuration
/// file is a copy of the primary's.
fn run(data: &Path, port: u16) -> Result<Child> {
    let socket = format!("unix_socket_directories={}", data.display());
    let mut postgres = as_owner("postgres")?;
    postgres.arg("-D").arg(data);
    postgres.args(["-c", &socket, "-c", &format!("port={port}")]);
    let log = fs::File::options().create(true).append(true).open(data.with_file_name("log"))?;
    Ok(postgres.stderr(log).spawn()?)
}

/// A command for a PostgreSQL program. It runs as `postgres` if the test runs as root.
fn as_owner(program: &str) -> Result<Command> {
    let versions = fs::read_dir("/usr/lib/postgresql")?.flatten();
    let mut found: Vec<PathBuf> = versions
        .map(|version| version.path().join("bin").join(program))
        .filter(|path| path.is_file())
        .collect();
    found.sort();
    found.extend(std::env::var_os("REEVE_TEST_PG_BIN").map(|bin| Path::new(&bin).join(program)));
    let program = found.pop().with_context(|| format!("there is no {program}"))?;
    let mut command = match is_root() {
        false => Command::new(program),
        true => {
            let mut command = Command::new("setpriv");
            command.args(["--reuid", OWNER, "--regid", OWNER, "--init-groups", "--"]);
            command.arg(program);
            command
        }
    };
    command.current_dir("/");
    Ok(command)
}

/// Creates a folder or copies a file, owned by the user that runs the server.
fn give(how: &[&str], what: &[&Path]) -> Result<()> {
    let mut install = Command::new("install");
    if is_root() {
        install.args(["-o", OWNER, "-g", OWNER]);
    }
    let status = install.args(how).args(what).status()?;
    ensure!(status.success(), "install {how:?} {what:?}");
    Ok(())
}
