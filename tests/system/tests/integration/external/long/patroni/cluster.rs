//! Runs two Patroni members in synchronous mode, and HAProxy with a writer and a reader port.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use reeve_local::{ExternalAddress, free_ports, http, until};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection};
use tempfile::TempDir;

use crate::external::TIMEOUT;

const MEMBERS: usize = 2;
/// If the test runs as root, it starts the programs as this user, because PostgreSQL refuses to run as root.
const OS_USER: &str = "postgres";
/// Creates a root CA, and a certificate for the host name that both members share.
const MAKE_CERTIFICATES: &str = "\
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=patroni -keyout ca.key -out ca.crt && \
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout server.key -out server.crt \
        -CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE";

pub struct Patroni {
    members: Vec<Member>,
    writer_port: u16,
    reader_port: u16,
    password: String,
    children: Vec<Child>,
    dir: TempDir,
}

struct Member {
    name: String,
    port: u16,
    api_port: u16,
    raft: String,
}

impl Patroni {
    pub async fn start() -> Result<Patroni> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/patroni.sh");
        let program = Path::new(&run(&mut Command::new(script))?).join("patroni");
        let ports = free_ports(3 * MEMBERS + 2)?;
        let members = ports.as_chunks::<3>().0.iter().enumerate().map(|(index, ports)| Member {
            name: format!("m{index}"),
            port: ports[0],
            api_port: ports[1],
            raft: format!("127.0.0.1:{}", ports[2]),
        });
        let mut patroni = Patroni {
            members: members.collect(),
            writer_port: ports[3 * MEMBERS],
            reader_port: ports[3 * MEMBERS + 1],
            password: format!("{:032x}", rand::random::<u128>()),
            children: Vec::new(),
            dir: tempfile::Builder::new().prefix("reeve-patroni-").tempdir()?,
        };
        patroni.write_files()?;
        for index in 0..MEMBERS {
            let name = format!("m{index}");
            patroni.spawn(&name, &program, &[&format!("{name}.yml")])?;
        }
        patroni.spawn("haproxy", Path::new("haproxy"), &["-db", "-f", "haproxy.cfg"])?;
        let primary = patroni.wait_healthy().await?;
        let account = format!(
            "CREATE ROLE admin LOGIN CREATEROLE CREATEDB PASSWORD '{}' IN ROLE pg_monitor, pg_signal_backend",
            patroni.password
        );
        let mut session = patroni.connect(primary.port).await?;
        sqlx::raw_sql(AssertSqlSafe(account)).execute(&mut session).await?;
        patroni.wait_for_haproxy().await?;
        Ok(patroni)
    }

    pub fn address(&self) -> ExternalAddress {
        ExternalAddress {
            host: "localhost".to_owned(),
            port: self.writer_port,
            user: "admin".to_owned(),
            ca_file: self.file("ca.crt"),
            password_file: self.file("password"),
            reader: Some(("localhost".to_owned(), self.reader_port)),
        }
    }

    /// Waits until another session on the primary is running a statement with this text.
    pub async fn wait_for_statement(&self, text: &str) -> Result<()> {
        let query =
            "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE state = 'active' AND strpos(query, $1) > 0)";
        let mut session = self.connect(self.writer_port).await?;
        until(text, TIMEOUT, async || {
            let is_running: bool = sqlx::query_scalar(query).bind(text).fetch_one(&mut session).await?;
            Ok(is_running.then_some(()))
        })
        .await
    }

    pub async fn switch_over(&self) -> Result<()> {
        let old = self.wait_healthy().await?;
        let url = format!("http://127.0.0.1:{}/switchover", old.api_port);
        let body = json!({ "leader": old.name }).to_string();
        run(Command::new("curl").args(["--fail", "--silent", "--noproxy", "*", "--data", &body, &url]))?;
        self.wait_replaced(old).await
    }

    /// Kills the primary's postmaster. Patroni then promotes the standby.
    pub async fn crash_primary(&self) -> Result<()> {
        let old = self.wait_healthy().await?;
        signal(self.postmaster(old).context("the primary has no pid file")?, Signal::KILL);
        self.wait_replaced(old).await
    }

    /// The end of each member's log.
    pub fn logs(&self) -> String {
        let tail = |member: &Member| {
            let log = fs::read_to_string(self.file(&format!("{}.log", member.name))).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!("{}:\n{}\n", member.name, lines[lines.len().saturating_sub(15)..].join("\n"))
        };
        self.members.iter().map(tail).collect()
    }

    async fn wait_replaced(&self, old: &Member) -> Result<()> {
        until(
            "another primary",
            TIMEOUT,
            async || Ok((self.primary().await?.name != old.name).then_some(())),
        )
        .await?;
        self.wait_for_haproxy().await
    }

    async fn wait_for_haproxy(&self) -> Result<()> {
        until("HAProxy", TIMEOUT, async || self.connect(self.writer_port).await.map(|_| Some(()))).await
    }

    async fn wait_healthy(&self) -> Result<&Member> {
        let healthy = until("Patroni", TIMEOUT, async || self.primary().await.map(Some));
        healthy.await.with_context(|| self.logs())
    }

    /// Returns the primary. Fails unless the other member is the primary's synchronous standby.
    async fn primary(&self) -> Result<&Member> {
        let api = |member: &Member| format!("127.0.0.1:{}", member.api_port);
        let cluster: Value = serde_json::from_str(&http::get(&api(&self.members[0]), "/cluster").await?)?;
        let listed = cluster["members"].as_array().context("no members are listed")?;
        let with_role = |role: &str| {
            let found = listed.iter().find(|member| member["role"] == role);
            let found = found.and_then(|found| self.members.iter().find(|own| found["name"] == own.name));
            found.with_context(|| format!("no {role}: {cluster}"))
        };
        http::get(&api(with_role("sync_standby")?), "/sync").await?;
        with_role("leader")
    }

    async fn connect(&self, port: u16) -> Result<PgConnection> {
        let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port);
        let options = options.username("postgres").password(&self.password);
        Ok(options.database("postgres").connect().await?)
    }

    fn postmaster(&self, member: &Member) -> Option<i32> {
        let text = fs::read_to_string(self.file(&member.name).join("postmaster.pid")).ok()?;
        text.lines().next()?.parse().ok()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write_files(&self) -> Result<()> {
        fs::set_permissions(self.dir.path(), fs::Permissions::from_mode(0o755))?;
        run(Command::new("sh").args(["-c", MAKE_CERTIFICATES]).current_dir(self.dir.path()))?;
        fs::write(self.file("password"), &self.password)?;
        fs::set_permissions(self.file("password"), fs::Permissions::from_mode(0o600))?;
        for member in &self.members {
            // JSON is valid YAML.
            let config = self.config(member)?.to_string();
            fs::write(self.file(&format!("{}.yml", member.name)), config)?;
        }
        let listeners = [("primary", self.writer_port), ("replica", self.reader_port)].map(|(role, port)| {
            let server = |Member { name, port, api_port, .. }: &Member| {
                format!("  server {name} 127.0.0.1:{port} check port {api_port}\n")
            };
            let servers: String = self.members.iter().map(server).collect();
            format!("listen {role}\n  bind 127.0.0.1:{port}\n  option httpchk GET /{role}\n{servers}")
        });
        let defaults = "defaults\n  mode tcp\n  timeout connect 4s\n  timeout client 30m\n  timeout server 30m\n  \
            timeout check 5s\n  default-server inter 1s fall 3 rise 2 on-marked-down shutdown-sessions\n";
        fs::write(self.file("haproxy.cfg"), format!("{defaults}{}", listeners.concat()))?;
        if geteuid().is_root() {
            run(Command::new("chown").args(["-R", OS_USER]).arg(self.dir.path()))?;
        }
        Ok(())
    }

    fn config(&self, member: &Member) -> Result<Value> {
        let bin_dir = std::env::var("REEVE_TEST_PG_BIN");
        let bin_dir = bin_dir.or_else(|_| run(Command::new("pg_config").arg("--bindir")))?;
        let [address, api] = [member.port, member.api_port].map(|port| format!("127.0.0.1:{port}"));
        let others = self.members.iter().filter(|other| other.name != member.name);
        Ok(json!({
            "scope": "provider",
            "name": member.name,
            "restapi": { "listen": api, "connect_address": api },
            "raft": {
                "self_addr": member.raft,
                "partner_addrs": others.map(|other| &other.raft).collect::<Vec<_>>(),
                "data_dir": self.file(&format!("{}-raft", member.name)),
            },
            "watchdog": { "mode": "off" },
            "bootstrap": {
                "initdb": ["data-checksums", "no-sync", { "encoding": "UTF8" }, { "locale": "C" }],
                "dcs": {
                    "loop_wait": 1,
                    // Fail over after a crash, instead of restarting in place.
                    "primary_start_timeout": 0,
                    "synchronous_mode": true,
                    "postgresql": { "use_pg_rewind": true },
                },
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": bin_dir,
                "data_dir": self.file(&member.name),
                "pgpass": self.file(&format!("{}.pgpass", member.name)),
                "parameters": {
                    "unix_socket_directories": self.dir.path(),
                    "ssl": "on",
                    "ssl_cert_file": self.file("server.crt"),
                    "ssl_key_file": self.file("server.key"),
                },
                "basebackup": { "checkpoint": "fast" },
                "pg_hba": [
                    "host all,replication postgres,replicator 127.0.0.1/32 scram-sha-256",
                    "hostssl all all 127.0.0.1/32 scram-sha-256",
                ],
                "authentication": {
                    "superuser": { "username": "postgres", "password": self.password },
                    "replication": { "username": "replicator", "password": self.password },
                },
            },
        }))
    }

    /// Starts a program with a clean environment, because `PATRONI_*` and `PG*` variables would override its settings.
    fn spawn(&mut self, name: &str, program: &Path, arguments: &[&str]) -> Result<()> {
        let mut command = Command::new("setpriv");
        if geteuid().is_root() {
            command.args(["--reuid", OS_USER, "--regid", OS_USER, "--init-groups"]);
        }
        let log = File::create(self.file(&format!("{name}.log")))?;
        command.arg("--").arg(program).args(arguments);
        command.env_clear().env("PATH", "/usr/bin:/bin:/usr/sbin");
        command.env("HOME", self.dir.path()).current_dir(self.dir.path());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.children.push(command.spawn()?);
        Ok(())
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
        for pid in self.members.iter().filter_map(|member| self.postmaster(member)) {
            signal(pid, Signal::QUIT);
        }
    }
}

fn signal(pid: i32, signal: Signal) {
    let _ = Pid::from_raw(pid).map(|pid| kill_process(pid, signal));
}

/// Runs a command that must succeed, and returns its trimmed stdout.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
