//! Starts a PostgreSQL server for one test, and creates tenants on it.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use reeve_database::acting::Lock;
use reeve_database::identifiers::{Ident, RoleSuffix, literal};
use reeve_database::provision::{self, tenant_roles};
use reeve_database::roles::migrator;
use reeve_database::schema::ledger::Ledger;
use reeve_database::schema::runner::Runner;
use reeve_database::schema::{Channel, extensions, privileges};
use reeve_database::scram::{random_password, verifier};
use reeve_database::server::capabilities::MISSING_CAPABILITY;
use reeve_database::server::connector::{Connector, Programs, Transport};
use reeve_database::tenant::{Slot, TenantSpec};
use reeve_database::{Capability, Error, Server, admission, shared};
use reeve_domain::TenantId;
use reeve_local::leak_scan;
use reeve_pki::server_ca::Verify;
use reeve_pki::{Issuer, KeyRequest, Kind, SpiffeId, Usage, ca};
use reeve_schema::{File, Layout, Migration, Setup};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection, Row};
use tempfile::TempDir;
use zeroize::Zeroizing;

/// On a shared server, `ADMIN` is Reeve's account and `PROVIDER` is the operator's superuser. (A server that the agent
/// runs has the superuser `ctl_agent` instead.)
pub const ADMIN: &str = "admin";
pub const PROVIDER: &str = "provider";
/// The allowed extensions. A migration can create the first, and only a superuser can create the second. Reeve refuses
/// the third although it is listed.
pub const EXTENSIONS: [&str; 3] = ["citext", "pageinspect", "dblink"];
pub const CLUSTER: &str = "test";
pub const GROUP: &str = "main";
const HOST: &str = "127.0.0.1";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Account {
    /// The superuser of a server that the agent runs.
    Superuser,
    /// An account that is not a superuser, on a shared server.
    Ordinary,
    SharedSuperuser,
}

pub struct Postgres {
    /// Connects as the account under test.
    pub server: Server,
    /// Connects as the superuser over the socket. Tests use it to act as the server's operator.
    pub operator: Server,
    pub is_superuser: bool,
    _lock: Option<Lock>,
    process: Process,
}

pub struct Tenant {
    pub spec: TenantSpec,
    pub password: Zeroizing<String>,
    pub verifier: String,
    /// The warnings from creating the tenant's database.
    pub warnings: Vec<String>,
}

impl Postgres {
    pub async fn start(account: Account) -> Postgres {
        let is_own = account == Account::Superuser;
        let superuser = if is_own { "ctl_agent" } else { PROVIDER };
        let process = Process::start(superuser);
        let connector = Connector {
            transport: Transport::Socket(process.path("pg")),
            port: process.port,
            account: superuser.to_owned(),
            major: 0,
            programs: process.programs.clone(),
        };
        let operator = Server::measure(connector).await.unwrap();
        let mut postgres = Postgres {
            server: operator.clone(),
            operator,
            is_superuser: account != Account::Ordinary,
            _lock: None,
            process,
        };
        if is_own {
            provision::create_owner(&postgres.server).await.unwrap();
            return postgres;
        }
        let options = if postgres.is_superuser { "SUPERUSER" } else { "" };
        postgres.server = postgres.account(ADMIN, options).await.shared_as(CLUSTER, GROUP);
        shared::claim(&postgres.server).await.unwrap();
        postgres._lock = Some(Lock::take(&postgres.server, 1).await.unwrap());
        postgres
    }

    /// Creates an account that connects over TLS. Its default timeouts are so short that they end any session that does
    /// not override them.
    pub async fn account(&self, name: &str, options: &str) -> Server {
        let password = random_password();
        self.as_operator(&format!(
            "CREATE ROLE {name} LOGIN CREATEROLE CREATEDB {options} PASSWORD {} IN ROLE pg_monitor, pg_signal_backend; \
             ALTER ROLE {name} SET statement_timeout = 1; ALTER ROLE {name} SET idle_session_timeout = 1; \
             ALTER ROLE {name} SET idle_in_transaction_session_timeout = 1",
            literal(&verifier(&password))
        ))
        .await;
        let connector = Connector {
            transport: Transport::Tls {
                host: HOST.to_owned(),
                ca: self.process.path("root.crt"),
                verify: Verify::Full,
                password,
            },
            account: name.to_owned(),
            ..self.operator.connector().clone()
        };
        Server::measure(connector).await.unwrap()
    }

    /// Restarts the server as a standby that has no primary.
    pub fn restart_as_standby(&self) {
        fs::write(self.process.path("pg/standby.signal"), "").unwrap();
        let log = self.process.path("pg/server.log");
        succeed(self.process.command("pg_ctl").args(["restart", "--log"]).arg(log));
    }

    /// Runs SQL as the superuser.
    pub async fn as_operator(&self, sql: &str) {
        run(&mut self.operator.control("postgres").await.unwrap(), sql).await.unwrap();
    }

    /// Creates a tenant with its roles and an empty database, and lets the tenant connect.
    pub async fn tenant(&self) -> Tenant {
        self.tenant_on(&self.server, TenantId::from_random(rand::random())).await
    }

    pub async fn tenant_on(&self, server: &Server, id: TenantId) -> Tenant {
        let (spec, password) = (spec(id), random_password());
        let verifier = verifier(&password);
        tenant_roles::create(server, &spec, Slot::A, &verifier).await.unwrap();
        let warnings = provision::create_database(server, &spec, false).await.unwrap();
        if server.is_shared() {
            let is_changed = admission::set(server, &spec.id, true).await.unwrap();
            assert!(is_changed, "a new database must refuse its tenant until the tenant is admitted");
        }
        Tenant { spec, password, verifier, warnings }
    }

    /// A tenant at version 1, whose table `patient` has one row.
    pub async fn tenant_with_patient(&self) -> Tenant {
        let tenant = self.tenant().await;
        let sql = "CREATE TABLE patient (id serial PRIMARY KEY, name text); INSERT INTO patient (name) VALUES ('Lan');";
        self.migrate(&tenant, "V001__patient", sql).await.unwrap();
        tenant
    }

    /// Applies one more version, as the migration role.
    pub async fn migrate(&self, tenant: &Tenant, name: &str, sql: &str) -> Result<(), Error> {
        let (server, id, setup) = (&self.server, &tenant.spec.id, Setup::from(Layout::Numbered));
        let file = File { path: format!("{name}.sql"), bytes: sql.into() };
        let kind = reeve_schema::Kind::Version;
        let migration = Migration::parse(Layout::Numbered, kind, name.to_owned(), file, None).unwrap();
        let mut session = migrator::open(server, id).await?;
        let applied = async {
            Ledger::read(&mut session).await?;
            privileges::prepare(server, &mut session, id, &setup).await?;
            let allowed = EXTENSIONS.map(str::to_owned);
            let created = extensions::prepare(server, id, &allowed, &setup, &[&migration]).await?;
            Runner::new(server, &mut session, id, &setup, created).apply(&migration).await?;
            privileges::grant(&mut session, &setup).await
        }
        .await;
        drop(session);
        migrator::disable(server, id).await?;
        applied
    }

    /// Logs in over TLS, as an application does.
    pub async fn log_in(&self, role: &Ident, password: &str, database: &str) -> Result<PgConnection, Error> {
        let options = PgConnectOptions::new_without_pgpass()
            .host(HOST)
            .port(self.process.port)
            .username(role.as_str())
            .password(password)
            .database(database)
            .ssl_mode(PgSslMode::VerifyFull)
            .ssl_root_cert(self.process.path("root.crt"));
        Ok(options.connect().await?)
    }

    /// A session of the tenant's application.
    pub async fn application(&self, tenant: &Tenant) -> PgConnection {
        self.log_in(&tenant.login(), &tenant.password, tenant.database()).await.unwrap()
    }

    /// Checks the result of a call that needs `capability`. For a superuser, the call must have succeeded, and its
    /// value is returned. For the ordinary account, the call must have failed for lack of the capability.
    #[track_caller]
    pub fn needs<T>(&self, capability: Capability, result: Result<T, Error>) -> Option<T> {
        if self.is_superuser {
            return Some(result.unwrap());
        }
        assert_missing(capability, result);
        None
    }

    /// A root certificate that did not sign the server's certificate.
    pub fn other_root(&self) -> PathBuf {
        let path = self.process.path("other.crt");
        fs::write(&path, ca::root("other", SystemTime::now()).unwrap().cert_pem).unwrap();
        path
    }
}

impl Tenant {
    pub fn database(&self) -> &str {
        self.spec.id.as_str()
    }

    pub fn login(&self) -> Ident {
        Ident::role(&self.spec.id, RoleSuffix::A)
    }
}

#[track_caller]
pub fn assert_missing<T>(capability: Capability, result: Result<T, Error>) {
    let Err(error) = result else {
        panic!("the call succeeded without the capability {capability}");
    };
    assert_eq!(error.code(), MISSING_CAPABILITY, "{error}");
    assert!(error.is_permanent() && error.to_string().contains(&capability.to_string()), "{error}");
}

/// Runs SQL, and returns the first column of each row. That column must be text.
pub async fn run(session: &mut PgConnection, sql: &str) -> Result<Vec<String>, Error> {
    let rows = sqlx::raw_sql(AssertSqlSafe(sql.to_owned())).fetch_all(session).await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// The SQLSTATE with which a statement fails.
pub async fn refusal(session: &mut PgConnection, sql: &str) -> String {
    run(session, sql).await.unwrap_err().code().to_owned()
}

pub fn channel_of(layout: Layout, versions: Vec<Migration>) -> Channel {
    Channel {
        trial_adds_after: None,
        layout,
        versions,
        setup: layout.into(),
        start_callbacks: Vec::new(),
        baseline: None,
        repeatables: Vec::new(),
        seeds: Vec::new(),
        earlier: Default::default(),
        bootstrap: None,
        drift_ignore: Vec::new(),
        templates: None,
        expected: Default::default(),
    }
}

pub fn spec(id: TenantId) -> TenantSpec {
    TenantSpec {
        id,
        slug: String::new(),
        connection_limit: 5,
        allowlist: Vec::new(),
        channel: "test".to_owned(),
        target_version: 0,
        active_slot: Slot::A,
        credential_version: 1,
        locale: String::new(),
        database_settings: [("work_mem".to_owned(), "8MB".to_owned())].into(),
        large_objects: false,
    }
}

/// A running PostgreSQL server. Dropping this value stops the server, and searches its files for leaked secrets.
struct Process {
    folder: TempDir,
    programs: Programs,
    port: u16,
}

impl Process {
    fn start(superuser: &str) -> Process {
        let folder = tempfile::tempdir().unwrap();
        // PostgreSQL refuses to run as root.
        let is_root = folder.path().metadata().unwrap().uid() == 0;
        let run_as = is_root.then(|| (id_of_postgres("-u"), id_of_postgres("-g")));
        write_certificates(folder.path());
        for path in [folder.path(), &folder.path().join("pg.key")] {
            chown(path, run_as.map(|ids| ids.0), run_as.map(|ids| ids.1)).unwrap();
        }
        let process = Process {
            folder,
            programs: Programs { bin_dir: bin_dir(), run_as },
            port: reeve_local::free_ports(1).unwrap()[0],
        };
        let mut initdb = process.command("initdb");
        succeed(initdb.args(["--no-sync", "--auth=reject", "--encoding=UTF8", "--username", superuser]));

        let (folder, port) = (process.folder.path().display(), process.port);
        let settings = format!(
            "listen_addresses = '{HOST}'\nport = {port}\nunix_socket_directories = '{folder}/pg'\n\
             ssl = on\nssl_cert_file = '{folder}/pg.crt'\nssl_key_file = '{folder}/pg.key'\n\
             wal_level = logical\nfsync = off\nshared_buffers = 16MB\nshared_preload_libraries = pg_stat_statements\n"
        );
        fs::write(process.path("pg/postgresql.auto.conf"), settings).unwrap();
        // Only PostgreSQL's OS user and root can reach the socket. The ordinary account does not use it.
        let mut rules = format!("hostssl all all {HOST}/32 scram-sha-256\nlocal all {superuser} trust\n");
        if superuser != PROVIDER {
            rules.push_str("local all ctl_dump trust\nlocal all all scram-sha-256\n");
        }
        fs::write(process.path("pg/pg_hba.conf"), rules).unwrap();
        succeed(process.command("pg_ctl").args(["start", "--log"]).arg(process.path("pg/server.log")));
        process
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.programs.command(program).into_std();
        command.env("PGDATA", self.path("pg"));
        command
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.command("pg_ctl").args(["stop", "--mode=immediate"]).output();
        if std::thread::panicking() {
            // Print the server's log, because this crate's errors omit PostgreSQL's messages.
            eprintln!("{}", fs::read_to_string(self.path("pg/server.log")).unwrap_or_default());
        }
        leak_scan::report(|| leak_scan::search([self.path("pg")], None));
    }
}

/// The directory of PostgreSQL's programs: `REEVE_TEST_PG_BIN` if it is set, or else the directory of the newest
/// installed version.
fn bin_dir() -> PathBuf {
    let folders = |major| [format!("/usr/lib/postgresql/{major}/bin"), format!("/usr/pgsql-{major}/bin")];
    let mut known = (15..=18).rev().flat_map(folders).map(PathBuf::from);
    let named = std::env::var_os("REEVE_TEST_PG_BIN").map(PathBuf::from);
    let found = named.or_else(|| known.find(|folder| folder.join("initdb").is_file()));
    found.expect("install PostgreSQL, or set REEVE_TEST_PG_BIN")
}

fn id_of_postgres(flag: &str) -> u32 {
    succeed(Command::new("id").args([flag, "postgres"])).trim().parse().unwrap()
}

fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn write_certificates(folder: &Path) {
    let now = SystemTime::now();
    let root = ca::root("test", now).unwrap();
    let issuing = ca::issuing(&root, "test", now).unwrap();
    let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem).unwrap();
    let request = KeyRequest::generate().unwrap();
    let id = SpiffeId::new("test", Kind::Agent("a".into())).unwrap();
    let usage = Usage::Postgres { hosts: vec![HOST.into()] };
    let issued = issuer.issue(&request.csr_pem, &id, &usage, ca::AGENT_TTL, now).unwrap();
    for (name, text, mode) in [
        ("root.crt", root.cert_pem.as_bytes(), 0o644),
        ("pg.crt", issued.chain_pem.as_bytes(), 0o644),
        ("pg.key", request.key_pem.as_bytes(), 0o600),
    ] {
        fs::write(folder.join(name), text).unwrap();
        fs::set_permissions(folder.join(name), fs::Permissions::from_mode(mode)).unwrap();
    }
}
