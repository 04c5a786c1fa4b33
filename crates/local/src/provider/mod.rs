//! Simulates a cloud provider's PostgreSQL server. The server has its own CA, an account for Reeve, and a database
//! that belongs to another application.

mod certificate;
mod forwarder;
mod instance;

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rand::distr::{Alphanumeric, SampleString};

pub use self::forwarder::TlsForwarder;
use self::instance::Instance;
use crate::postgres::Postgres;
use crate::system::pid_file::PidFile;
use crate::system::{os, ports};

/// The account that Reeve is given.
pub const ACCOUNT: &str = "admin";
/// The provider's own superuser, which logs in only over the socket.
pub const SUPERUSER: &str = "provider";
/// Another application on the server uses this name for its login role and for its database. That database has a table
/// `invoice`, and grants CONNECT to PUBLIC.
pub const FOREIGN: &str = "billing";
pub const FOREIGN_PASSWORD: &str = "billing-password";

const HOST: &str = "127.0.0.1";
/// The length of the account's password. The scan for leaked secrets recognises passwords by their length, so this
/// password is as long as Reeve's own passwords.
const PASSWORD_CHARS: usize = 43;

/// Lists the server-wide objects, such as roles and databases, one per line.
const SHARED_OBJECTS: &str = "\
    SELECT 'role ' || rolname || ' ' || md5(r::text) FROM pg_authid r \
    UNION ALL SELECT concat_ws(' ', 'member', member::regrole, 'of', roleid::regrole, md5(m::text)) \
        FROM pg_auth_members m \
    UNION ALL SELECT concat_ws(' ', 'database', datname, oid, datdba::regrole, datallowconn, datconnlimit, datacl) \
        FROM pg_database \
    UNION ALL SELECT 'setting ' || s::text FROM pg_db_role_setting s \
    UNION ALL SELECT concat_ws(' ', 'comment', objoid, md5(description)) FROM pg_shdescription \
    UNION ALL SELECT concat_ws(' ', 'parameter', parname, paracl) FROM pg_parameter_acl \
    UNION ALL SELECT 'slot ' || slot_name FROM pg_replication_slots";
/// Lists a database's schemas, user relations, extensions and event triggers, and a hash of its functions' privileges.
const LOCAL_OBJECTS: &str = "\
    SELECT concat_ws(' ', 'schema', nspname, nspowner::regrole, nspacl) FROM pg_namespace WHERE nspname !~ 'temp_' \
    UNION ALL SELECT concat_ws(' ', 'relation', oid::regclass, relowner::regrole, relacl) FROM pg_class \
        WHERE oid >= 16384 \
    UNION ALL SELECT 'extension ' || extname FROM pg_extension \
    UNION ALL SELECT 'event trigger ' || evtname FROM pg_event_trigger \
    UNION ALL SELECT 'functions ' || md5(string_agg(concat(oid, proacl), ',' ORDER BY oid)) FROM pg_proc";

/// How an agent reaches an external server.
#[derive(Clone, Debug)]
pub struct ExternalAddress {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub ca_file: PathBuf,
    pub password_file: PathBuf,
    pub reader: Option<(String, u16)>,
}

/// The server's settings. The defaults simulate the most restrictive provider.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The account has REPLICATION.
    pub replication: bool,
    /// The account may set `session_replication_role`. An online move needs this privilege on its target server.
    pub replication_role: bool,
    /// The account is a superuser.
    pub superuser: bool,
    /// The server also accepts connections without TLS.
    pub plain_text: bool,
    /// The server has no TLS at all, as on most developers' machines.
    pub without_tls: bool,
    /// The server asks for no password.
    pub trust: bool,
    /// The server has a streaming replica, which serves as the reader endpoint.
    pub replica: bool,
    /// Further lines of `postgresql.conf`.
    pub settings: Vec<String>,
    /// The folder with PostgreSQL's programs. Default: `REEVE_TEST_PG_BIN`, or else the newest installed version.
    pub bin_dir: Option<PathBuf>,
    /// The folder for the server's files. If the folder already holds a server, that server is restarted. Default: a
    /// temporary folder.
    pub dir: Option<PathBuf>,
}

/// A running server. Dropping it stops the server.
pub struct Provider {
    dir: PathBuf,
    primary: Instance,
    replica: Option<Instance>,
    ledger: PidFile,
}

impl Provider {
    pub async fn start(options: Options) -> Result<Provider> {
        let bin_dir = options.bin_dir.clone().map_or_else(instance::find_bin_dir, Ok)?;
        let dir = make_dir(options.dir.as_deref())?;
        let instance = |name: &str| -> Result<Instance> {
            let port = kept_port(&dir.join(format!("{name}.port")))?;
            Ok(Instance::new(&bin_dir, dir.join(name), port))
        };
        let provider = Provider {
            ledger: PidFile::open(&dir, options.dir.is_none())?,
            primary: instance("primary")?,
            replica: options.replica.then(|| instance("replica")).transpose()?,
            dir,
        };
        provider.launch(&options).await?;
        Ok(provider)
    }

    pub fn address(&self) -> ExternalAddress {
        ExternalAddress {
            host: HOST.to_owned(),
            port: self.postgres().port(),
            user: ACCOUNT.to_owned(),
            ca_file: self.dir.join(certificate::CA_FILE),
            password_file: self.password_file(),
            reader: self.replica().map(|replica| (HOST.to_owned(), replica.port())),
        }
    }

    /// Reads the account's password from its file.
    pub fn password(&self) -> Result<String> {
        Ok(fs::read_to_string(self.password_file())?.trim_end().to_owned())
    }

    /// The primary. Tests can query it as the superuser, freeze it or kill it.
    pub fn postgres(&self) -> &Postgres {
        self.primary.postgres()
    }

    pub fn replica(&self) -> Option<&Postgres> {
        self.replica.as_ref().map(Instance::postgres)
    }

    /// The folder with PostgreSQL's programs.
    pub fn bin_dir(&self) -> &Path {
        self.primary.bin_dir()
    }

    /// The primary's log file.
    pub fn log(&self) -> PathBuf {
        self.primary.log()
    }

    /// Runs SQL as the superuser. Returns one line for each row, with `|` between the columns.
    pub async fn sql(&self, database: &str, statement: &str) -> Result<String> {
        self.postgres().ask(database, statement).await
    }

    /// Lists the server's objects, one per line. The list has every role, membership, database, setting and slot, and
    /// the contents of the databases that do not belong to Reeve. When an object changes, its line changes.
    pub async fn objects(&self) -> Result<BTreeSet<String>> {
        let shared = self.sql("postgres", SHARED_OBJECTS).await?;
        let mut lines: BTreeSet<String> = shared.lines().map(str::to_owned).collect();
        for database in ["postgres", "template1", FOREIGN] {
            let local = self.sql(database, LOCAL_OBJECTS).await?;
            lines.extend(local.lines().map(|line| format!("in {database}: {line}")));
        }
        let rows = self.sql(FOREIGN, "TABLE invoice").await?;
        lines.extend(rows.lines().map(|row| format!("invoice {row}")));
        Ok(lines)
    }

    /// Shuts the primary down.
    pub async fn stop(&self) -> Result<()> {
        self.primary.stop().await
    }

    /// Stops the primary if it is running, and starts it again.
    pub async fn restart(&self) -> Result<()> {
        self.primary.stop().await?;
        self.primary.start().await
    }

    /// Replaces the CA and the server's certificate, and restarts the primary.
    pub async fn renew_ca(&self) -> Result<()> {
        fs::remove_file(self.dir.join(certificate::CA_FILE))?;
        instance::give_to_postgres(&certificate::ensure(&self.dir)?.key).await?;
        self.restart().await
    }

    /// Upgrades the primary in place to the PostgreSQL in `bin_dir`, which must be 18 or later.
    pub async fn upgrade(&mut self, bin_dir: &Path) -> Result<()> {
        self.primary.stop().await?;
        let upgraded = Instance::new(bin_dir, self.dir.join("new"), self.postgres().port());
        self.ledger.postgres(upgraded.postgres().data_dir())?;
        upgraded.upgrade_from(&self.primary).await?;
        self.primary = upgraded;
        self.primary.start().await
    }

    pub async fn stop_replica(&self) -> Result<()> {
        self.replica.as_ref().context("there is no replica")?.stop().await
    }

    pub async fn restart_replica(&self) -> Result<()> {
        let replica = self.replica.as_ref().context("there is no replica")?;
        replica.stop().await?;
        replica.start().await
    }

    fn password_file(&self) -> PathBuf {
        self.dir.join("password")
    }

    async fn launch(&self, options: &Options) -> Result<()> {
        let certificate = certificate::ensure(&self.dir)?;
        instance::give_to_postgres(&certificate.key).await?;
        let (settings, rules) = (settings(options, &certificate), rules(options));
        self.ledger.postgres(self.postgres().data_dir())?;
        self.primary.create(None).await?;
        self.primary.configure(&settings, &rules)?;
        self.primary.start().await?;
        if !self.password_file().exists() {
            self.populate(options).await?;
        }
        if let Some(replica) = &self.replica {
            self.ledger.postgres(replica.postgres().data_dir())?;
            replica.create(Some(self.postgres())).await?;
            replica.configure(&settings, &rules)?;
            replica.start().await?;
        }
        Ok(())
    }

    /// Creates Reeve's account, and the `FOREIGN` login and database. The password file is written last, so its
    /// existence shows that the setup is complete.
    async fn populate(&self, options: &Options) -> Result<()> {
        let password = Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
        let superuser = if options.superuser { "SUPERUSER" } else { "" };
        let replication = if options.replication { "REPLICATION" } else { "" };
        let roles = format!(
            "DROP ROLE IF EXISTS {ACCOUNT}, {FOREIGN}; \
             CREATE ROLE {ACCOUNT} LOGIN CREATEROLE CREATEDB {superuser} {replication} PASSWORD '{password}' \
             IN ROLE pg_monitor, pg_signal_backend; \
             CREATE ROLE {FOREIGN} LOGIN PASSWORD '{FOREIGN_PASSWORD}'"
        );
        for statement in [
            format!("DROP DATABASE IF EXISTS {FOREIGN}"),
            roles,
            format!("CREATE DATABASE {FOREIGN} OWNER {FOREIGN}"),
        ] {
            self.sql("postgres", &statement).await?;
        }
        if options.replication_role {
            let grant = format!("GRANT SET ON PARAMETER session_replication_role TO {ACCOUNT}");
            self.sql("postgres", &grant).await?;
        }
        let table = format!(
            "SET ROLE {FOREIGN}; CREATE TABLE invoice (id int PRIMARY KEY, total int); \
             INSERT INTO invoice VALUES (1, 120), (2, 75)"
        );
        self.sql(FOREIGN, &table).await?;
        os::write_secret(&self.password_file(), &format!("{password}\n"))
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        let is_kept = std::thread::panicking() || std::env::var_os("REEVE_KEEP").is_some();
        if is_kept {
            eprintln!("the provider's files are kept in {}", self.dir.display());
        }
        self.ledger.close(is_kept);
    }
}

fn make_dir(kept: Option<&Path>) -> Result<PathBuf> {
    let dir = match kept {
        Some(dir) => dir.to_owned(),
        None => tempfile::Builder::new().prefix("reeve-provider-").tempdir()?.keep(),
    };
    fs::create_dir_all(&dir).with_context(|| format!("creating {}", dir.display()))?;
    // PostgreSQL's user must be able to traverse the folder. Key and password files have their own modes.
    fs::set_permissions(&dir, Permissions::from_mode(0o755))?;
    let dir = dir.canonicalize()?;
    if os::is_root() {
        os::ensure_reachable(&dir)?;
    }
    Ok(dir)
}

/// Returns the port that is saved in `file`, if that port is still free. Otherwise allocates a new port and saves it.
fn kept_port(file: &Path) -> Result<u16> {
    let kept = fs::read_to_string(file).ok();
    let kept = kept.and_then(|text| text.trim().parse::<u16>().ok());
    if let Some(port) = kept.filter(|port| ports::is_free(*port)) {
        return Ok(port);
    }
    let port = ports::free(1)?.pop().context("no free port")?;
    os::write(file, &format!("{port}\n"))?;
    Ok(port)
}

fn settings(options: &Options, certificate: &certificate::Files) -> String {
    let mut lines = vec![
        format!("listen_addresses = '{HOST}'"),
        format!("ssl = {}", !options.without_tls),
        format!("ssl_cert_file = {}", instance::quoted(&certificate.chain)),
        format!("ssl_key_file = {}", instance::quoted(&certificate.key)),
        format!("fsync = {}", options.dir.is_some()),
        "wal_level = logical".to_owned(),
        // As on Reeve's own servers, so that a move between them changes no setting.
        "timezone = 'UTC'".to_owned(),
        "default_text_search_config = 'pg_catalog.simple'".to_owned(),
        "shared_buffers = 32MB".to_owned(),
        "shared_preload_libraries = pg_stat_statements".to_owned(),
    ];
    lines.extend(options.settings.iter().cloned());
    lines.join("\n")
}

fn rules(options: &Options) -> String {
    let allows_plain_text = options.plain_text || options.without_tls;
    let kind = if allows_plain_text { "host" } else { "hostssl" };
    let method = if options.trust { "trust" } else { "scram-sha-256" };
    // `trust` is safe for the Unix socket. The socket is in the data folder, which only PostgreSQL's user and root
    // can enter.
    format!(
        "local all {SUPERUSER} trust\nlocal replication {SUPERUSER} trust\n{kind} all all {HOST}/32 {method}\n"
    )
}
