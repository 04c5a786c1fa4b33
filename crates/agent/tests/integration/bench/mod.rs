//! A real PostgreSQL of the test's own, and tenants on it.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use reeve_agent::config;
use reeve_agent::credentials::{CredentialSource, Login, Slot, Wanted};
use reeve_agent::host::{Host, Settings, Standbys, TlsFiles, random_password};
use reeve_agent::senses::isolation::Allowed;
use reeve_agent::steps::{Context, Outcome, TenantSpec, forward, undo};
use reeve_domain::TenantId;
use reeve_domain::words::Cidr;
use reeve_pki::{Issuer, KeyRequest, Kind, SpiffeId, Usage, ca};
use reeve_proto::v1::step_key::Direction;
use reeve_proto::v1::{StepKey, StepOrder};
use sha2::{Digest, Sha256};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, PgConnection, Row};
use tempfile::TempDir;
use zeroize::Zeroizing;

pub const FORWARD: [&str; 7] = [
    "create_roles",
    "create_database",
    "open_doors",
    "migrate",
    "seed",
    "probe",
    "audit",
];
const BACK: [&str; 6] = [
    "probe",
    "seed",
    "migrate",
    "open_doors",
    "create_database",
    "create_roles",
];

/// For want of a right, and for nothing else.
pub const FORBIDDEN: &str = "42501";

pub struct Bench {
    pub host: Host,
    pub settings: Settings,
    schemas: BTreeMap<String, PathBuf>,
    folder: TempDir,
}

/// A test that this machine cannot play passes, and must not look as if it had been played: whoever runs all tests names
/// a file for such lines, as for the stories of `tests/chaos`.
pub fn not_played(test: &str, why: &str) {
    println!("not played: {test}: {why}");
    let Some(file) = std::env::var_os("REEVE_NOT_PLAYED") else {
        return;
    };
    let mut file = OpenOptions::new().create(true).append(true).open(file).unwrap();
    file.write_all(format!("{test}: {why}\n").as_bytes()).unwrap();
}

pub fn free_port() -> u16 {
    reeve_local::free_ports(1).unwrap()[0]
}

fn write_tls(folder: &Path) -> TlsFiles {
    let now = SystemTime::now();
    let root = ca::root("test", now).unwrap();
    let issuing = ca::issuing(&root, "test", now).unwrap();
    let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem).unwrap();
    let request = KeyRequest::generate().unwrap();
    let agent = SpiffeId::new("test", Kind::Agent("a".into())).unwrap();
    let usage = Usage::Postgres {
        hosts: vec!["127.0.0.1".into(), "::1".into()],
    };
    let issued = issuer
        .issue(&request.csr_pem, &agent, &usage, ca::AGENT_TTL, now)
        .unwrap();
    let files = TlsFiles {
        cert: folder.join("pg.crt"),
        key: folder.join("pg.key"),
        ca: folder.join("root.crt"),
    };
    std::fs::write(&files.cert, issued.chain_pem).unwrap();
    std::fs::write(&files.key, request.key_pem.as_bytes()).unwrap();
    std::fs::write(&files.ca, &root.cert_pem).unwrap();
    files
}

pub fn settings(folder: &Path) -> Settings {
    Settings {
        // Another version than the machine's own, where the tests are run once more for it.
        bin_dir: std::env::var_os("REEVE_TEST_PG_BIN").map(PathBuf::from),
        data_dir: folder.join("pg"),
        socket_dir: folder.join("s"),
        listen: "127.0.0.1".into(),
        port: free_port(),
        max_connections: 300,
        memory_mb: 256,
        run_as: None,
        state_dir: folder.join("state"),
        tls: write_tls(folder),
        default_cidrs: vec![Cidr::parse("127.0.0.1/32").unwrap()],
        standbys: Standbys::default(),
        logs: Default::default(),
    }
}

impl Bench {
    /// An instance of the test's own.
    pub async fn new() -> Bench {
        Bench::set(|_| {}).await
    }

    /// The same with its data elsewhere.
    pub async fn with_data_in(data_dir: PathBuf) -> Bench {
        Bench::set(|settings| settings.data_dir = data_dir).await
    }

    /// The same, with settings of the test's own.
    pub async fn set(change: impl FnOnce(&mut Settings)) -> Bench {
        let folder = tempfile::tempdir().unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(folder.path(), mode).unwrap();
        let mut settings = settings(folder.path());
        change(&mut settings);
        let host = Host::start(settings.clone()).await.unwrap();
        let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/examples");
        let schemas = ["ehr", "ehr-broken"]
            .map(|c| (c.to_owned(), examples.join(c)))
            .into();
        Bench {
            host,
            settings,
            schemas,
            folder,
        }
    }
}

impl Bench {
    /// What the agent lets be there by these settings.
    pub fn allowed(&self) -> Allowed {
        let mut config = config::Config::default();
        config.postgres.standbys = self.settings.standbys.clone();
        config.allowed()
    }

    /// Lets everybody to every door, whatever the wall's files say.
    pub async fn open_every_door(&self) {
        let open =
            "host all all 127.0.0.1/32 scram-sha-256\nhost replication all 127.0.0.1/32 scram-sha-256\n";
        let hba = self.settings.data_dir.join("pg_hba.conf");
        let closed = std::fs::read_to_string(&hba).unwrap();
        // The wall's own last word would come before what is added.
        let kept: Vec<&str> = closed.lines().filter(|line| !line.contains("reject")).collect();
        std::fs::write(&hba, format!("{}\n{open}", kept.join("\n"))).unwrap();
        self.reload().await;
    }

    /// Has PostgreSQL read its files again, and waits until it has.
    pub async fn reload(&self) {
        let mut session = self.host.control("postgres").await.unwrap();
        let loaded = "SELECT pg_conf_load_time()::text";
        let before: String = sqlx::query_scalar(loaded).fetch_one(&mut session).await.unwrap();
        sqlx::query("SELECT pg_reload_conf()")
            .execute(&mut session)
            .await
            .unwrap();
        loop {
            let mut session = self.host.control("postgres").await.unwrap();
            let now: String = sqlx::query_scalar(loaded).fetch_one(&mut session).await.unwrap();
            if now != before {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// How many logins of a role PostgreSQL has logged so far.
    pub async fn logged_logins(&self, role: &str) -> usize {
        // The collector writes in order, so everything earlier is there once this line is.
        let mark = format!("mark {}", rand::random::<u64>());
        let raise = sqlx::AssertSqlSafe(format!("DO $$ BEGIN RAISE LOG '{mark}'; END $$"));
        sqlx::raw_sql(raise).execute(&self.host).await.unwrap();
        loop {
            let files = std::fs::read_dir(self.settings.data_dir.join("log")).unwrap();
            let read = |file: std::io::Result<std::fs::DirEntry>| std::fs::read_to_string(file?.path());
            let log: String = files.map(|file| read(file).unwrap()).collect();
            if log.contains(&mark) {
                return log
                    .matches(&format!("connection authorized: user={role} "))
                    .count();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// As a tenant's login at some database; the code that it is turned away with.
    pub async fn enter(&self, case: &Case, login: &Login, database: &str) -> Result<PgConnection, String> {
        self.enter_at(self.settings.port, case, login, database).await
    }

    /// The same at another instance with the same certificate.
    pub async fn enter_at(
        &self,
        port: u16,
        case: &Case,
        login: &Login,
        database: &str,
    ) -> Result<PgConnection, String> {
        let role = match login.slot {
            Slot::A => format!("{}_a", case.tenant.id),
            Slot::B => format!("{}_b", case.tenant.id),
        };
        let options = PgConnectOptions::new_without_pgpass()
            .host("127.0.0.1")
            .port(port)
            .username(&role)
            .password(&login.password)
            .database(database)
            .ssl_mode(PgSslMode::VerifyFull)
            .ssl_root_cert(&self.settings.tls.ca);
        let entered = options.connect().await;
        entered.map_err(|error| {
            let code = error
                .as_database_error()
                .and_then(|e| e.code())
                .map(|c| c.into_owned());
            code.unwrap_or_else(|| error.to_string())
        })
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        quit(&self.settings.data_dir);
        let Settings {
            data_dir, state_dir, ..
        } = self.settings.clone();
        reeve_local::leak::report(|| reeve_local::leak::search([data_dir, state_dir], None));
    }
}

/// Ends an instance at once, whatever became of the test.
pub fn quit(data_dir: &Path) {
    let Ok(text) = std::fs::read_to_string(data_dir.join("postmaster.pid")) else {
        return;
    };
    let pid = text
        .lines()
        .next()
        .and_then(|line| line.trim().parse().ok())
        .and_then(rustix::process::Pid::from_raw);
    if let Some(pid) = pid {
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::QUIT);
    }
}

pub struct Case {
    pub tenant: TenantSpec,
    pub login: Login,
    pub schemas: BTreeMap<String, PathBuf>,
    pub host: Host,
    pub patience: Duration,
    pub ends_all: bool,
    pub allowed: Allowed,
}

impl Case {
    pub fn new(bench: &Bench, channel: &str) -> Case {
        let tenant = TenantSpec {
            id: TenantId::from_random(rand::random()),
            connection_limit: 5,
            allowlist: vec![],
            channel: channel.into(),
            target_version: 0,
            active_slot: Slot::A,
            credential_version: 1,
            locale: String::new(),
        };
        let login = Login {
            slot: Slot::A,
            password: random_password(),
        };
        Case {
            tenant,
            login,
            schemas: bench.schemas.clone(),
            host: bench.host.clone(),
            patience: Duration::from_secs(1),
            ends_all: false,
            allowed: bench.allowed(),
        }
    }

    /// A channel of the test's own.
    pub fn with_files(mut self, bench: &Bench, name: &str, files: &[(&str, &str)]) -> Case {
        let folder = bench.folder.path().join(format!("{name}-{}", self.tenant.id));
        std::fs::create_dir_all(&folder).unwrap();
        let mut manifest = format!("channel = \"{name}\"\n");
        for ((file, sql), number) in files.iter().zip(1..) {
            std::fs::write(folder.join(file), sql).unwrap();
            let sum = hex::encode(Sha256::digest(sql));
            manifest += &format!(
                "[[version]]\nnumber = {number}\nname = \"n\"\nfile = \"{file}\"\nsha256 = \"{sum}\"\n"
            );
        }
        std::fs::write(folder.join("versions.toml"), manifest).unwrap();
        self.schemas.insert(name.to_owned(), folder);
        self.tenant.channel = name.to_owned();
        self
    }

    /// A channel whose folder holds exactly these files.
    pub fn with_folder(mut self, bench: &Bench, files: &[(&str, &str)]) -> Case {
        let folder = bench.folder.path().join(self.tenant.id.as_str());
        for (file, text) in files {
            let path = folder.join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        self.schemas.insert(self.tenant.channel.clone(), folder);
        self
    }

    /// Its channel has one more file, which is no version: reference data.
    pub fn with_seed(self, sql: &str) -> Case {
        let folder = &self.schemas[&self.tenant.channel];
        std::fs::write(folder.join("S001__x.sql"), sql).unwrap();
        let sum = hex::encode(Sha256::digest(sql));
        let mut manifest = std::fs::read_to_string(folder.join("versions.toml")).unwrap();
        manifest +=
            &format!("[[seed]]\nnumber = 1\nname = \"n\"\nfile = \"S001__x.sql\"\nsha256 = \"{sum}\"\n");
        std::fs::write(folder.join("versions.toml"), manifest).unwrap();
        self
    }

    pub fn context(&self) -> Context<'_> {
        Context {
            host: &self.host,
            tenant: &self.tenant,
            login: Some(&self.login),
            schemas: &self.schemas,
            pushed: None,
            allowed: &self.allowed,
            patience: self.patience,
            leaked: false,
            ends_all: self.ends_all,
        }
    }

    pub async fn forward(&self, step: &str) -> Result<Outcome, reeve_agent::host::Error> {
        forward(step, &self.context()).await
    }

    pub async fn undo_all(&self) {
        for step in BACK {
            undo(step, &self.context()).await.unwrap();
        }
        forward("prove_absence", &self.context()).await.unwrap();
    }

    pub async fn query(&self, sql: &'static str) -> Vec<String> {
        use reeve_agent::host::ident::Ending;
        let mut session = self
            .host
            .as_tenant(&self.tenant.id, Ending::A, &self.login.password)
            .await
            .unwrap();
        let rows = sqlx::query(sql).fetch_all(&mut session).await.unwrap();
        rows.iter().map(|row| row.get::<String, _>(0)).collect()
    }
}

/// What the agent's defaults let be there.
pub fn allowed() -> Allowed {
    config::Config::default().allowed()
}

/// A registry that gives one password, whatever it is asked for.
pub struct Given(pub Login);

#[tonic::async_trait]
impl CredentialSource for Given {
    async fn is_gone(&self, _: &TenantId) -> Result<bool, String> {
        Ok(false)
    }

    async fn fetch(&self, _: &TenantId, _: Wanted) -> Result<Login, String> {
        Ok(Login {
            slot: self.0.slot,
            password: Zeroizing::new(self.0.password.to_string()),
        })
    }
}

/// An order as the registry sends it.
pub fn order(case: &Case, step: (u32, &str), attempt: u32, limit: Duration) -> StepOrder {
    StepOrder {
        key: Some(StepKey {
            operation_id: "op_00000000000000aa".into(),
            step: step.0,
            attempt,
            direction: Direction::Forward.into(),
        }),
        name: step.1.into(),
        group: "vn-1".into(),
        epoch: 1,
        timeout: Some(reeve_proto::convert::time::duration(limit)),
        tenant: Some(reeve_proto::v1::TenantSpec {
            schema_revision: 0,
            tenant_id: case.tenant.id.to_string(),
            connection_limit: 5,
            allowlist_cidrs: vec![],
            schema_channel: "ehr".into(),
            schema_version: 0,
            active_slot: "a".into(),
            credential_version: 1,
            ..Default::default()
        }),
        not_before: None,
        leaked: false,
        ends_all: false,
    }
}
