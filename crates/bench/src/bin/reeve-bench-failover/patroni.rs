//! Runs Patroni with etcd. Patroni uses synchronous mode and the shortest timeouts that it accepts.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use reeve_local::{free_ports, http, until};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};
use sqlx::Connection;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use tempfile::TempDir;

use crate::writer::CREATE_TABLE;
use crate::{Cluster, Fault, MEMBERS, TIMEOUT};

/// If the benchmark runs as root, Patroni runs as this user, because PostgreSQL refuses to run as root.
const UNPRIVILEGED_USER: &str = "postgres";
const CONFIG: &str = "patroni.yml";

pub struct Patroni {
    bin_dir: PathBuf,
    members: Vec<Member>,
    password: String,
    children: Mutex<Vec<Child>>,
    dir: TempDir,
}

struct Member {
    name: String,
    /// Patroni's working folder. PostgreSQL's data folder is inside it.
    dir: PathBuf,
    port: u16,
    api: String,
}

impl Patroni {
    pub async fn start(bin_dir: &Path, etcd: &Path, postgres_bin_dir: &Path) -> Result<Patroni> {
        let dir = tempfile::Builder::new().prefix("reeve-bench-patroni-").tempdir()?;
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o711))?;
        let (root, ports) = (dir.path().canonicalize()?, free_ports(4 * MEMBERS)?);
        let address = |kind: usize, index: usize| format!("127.0.0.1:{}", ports[kind * MEMBERS + index]);
        let members = (0..MEMBERS).map(|index| Member {
            name: format!("m{index}"),
            dir: root.join(format!("m{index}")),
            port: ports[index],
            api: address(1, index),
        });
        let patroni = Patroni {
            bin_dir: bin_dir.to_owned(),
            members: members.collect(),
            password: format!("{:032x}", rand::random::<u128>()),
            children: Mutex::default(),
            dir,
        };
        let [clients, peers] =
            [2, 3].map(|kind| (0..MEMBERS).map(|index| address(kind, index)).collect::<Vec<_>>());
        patroni.start_etcd(etcd, &clients, &peers).await?;
        for member in &patroni.members {
            fs::create_dir(&member.dir)?;
            fs::set_permissions(&member.dir, fs::Permissions::from_mode(0o700))?;
            let config = patroni.config(member, &clients, postgres_bin_dir);
            // JSON is valid YAML.
            fs::write(member.dir.join(CONFIG), config.to_string())?;
            if geteuid().is_root() {
                let status = Command::new("chown").arg(UNPRIVILEGED_USER).arg(&member.dir).status()?;
                ensure!(status.success(), "chown {} failed", member.dir.display());
            }
            patroni.start_member(member)?;
        }
        let primary = patroni.wait_healthy().await?;
        let mut session = PgConnection::connect_with(&patroni.logins()[primary]).await?;
        sqlx::raw_sql(CREATE_TABLE).execute(&mut session).await?;
        Ok(patroni)
    }

    async fn start_etcd(&self, program: &Path, clients: &[String], peers: &[String]) -> Result<()> {
        let cluster = peers.iter().enumerate().map(|(index, peer)| format!("e{index}=http://{peer}"));
        let cluster = cluster.collect::<Vec<_>>().join(",");
        for (index, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let mut command = Command::new(program);
            command.current_dir(self.dir.path()).args([
                format!("--name=e{index}"),
                format!("--listen-client-urls=http://{client}"),
                format!("--advertise-client-urls=http://{client}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-advertise-peer-urls=http://{peer}"),
                format!("--initial-cluster={cluster}"),
            ]);
            self.spawn(command, &format!("e{index}"))?;
        }
        until("etcd", TIMEOUT, async || http::get(&clients[0], "/health").await.map(|_| Some(()))).await
    }

    fn config(&self, member: &Member, etcd: &[String], postgres_bin_dir: &Path) -> Value {
        let address = format!("127.0.0.1:{}", member.port);
        json!({
            "scope": "bench",
            "name": member.name,
            "restapi": { "listen": member.api, "connect_address": member.api },
            "etcd3": { "hosts": etcd },
            "watchdog": { "mode": "off" },
            "bootstrap": {
                "initdb": ["data-checksums", { "encoding": "UTF8" }, { "locale": "C" }],
                "dcs": {
                    // These are the minimum values; Patroni raises lower ones.
                    "ttl": 20,
                    "loop_wait": 1,
                    "retry_timeout": 3,
                    // Fail over after a crash, as Reeve does, instead of restarting in place.
                    "primary_start_timeout": 0,
                    "synchronous_mode": true,
                    "postgresql": { "use_pg_rewind": true },
                },
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": postgres_bin_dir,
                "data_dir": member.dir.join("data"),
                "pgpass": member.dir.join("pgpass"),
                "parameters": { "unix_socket_directories": member.dir },
                "basebackup": { "checkpoint": "fast" },
                "pg_hba": ["host all,replication all 127.0.0.1/32 scram-sha-256"],
                "authentication": {
                    "superuser": { "username": "postgres", "password": self.password },
                    "replication": { "username": "replicator", "password": self.password },
                },
            },
        })
    }

    fn start_member(&self, member: &Member) -> Result<()> {
        let mut command = self.command("patroni", member);
        command.arg(CONFIG);
        self.spawn(command, &member.name)
    }

    /// Builds a command that inherits no environment variables. Variables such as `PATRONI_*` and `PG*` would override
    /// the configuration.
    fn command(&self, program: &str, member: &Member) -> Command {
        let program = self.bin_dir.join(program);
        let mut command = Command::new(if geteuid().is_root() { Path::new("setpriv") } else { &program });
        if geteuid().is_root() {
            let user = UNPRIVILEGED_USER;
            command.args(["--reuid", user, "--regid", user, "--init-groups", "--"]).arg(program);
        }
        command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", &member.dir);
        command.current_dir(&member.dir);
        command
    }

    fn spawn(&self, mut command: Command, name: &str) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.log(name))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let child = command.spawn().with_context(|| format!("starting {command:?}"))?;
        self.children.lock().push(child);
        Ok(())
    }

    fn log(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.log"))
    }

    /// Returns the indexes of the primary and the synchronous standby. Fails unless every standby is streaming.
    async fn roles(&self) -> Result<(usize, usize)> {
        let cluster: Value = serde_json::from_str(&http::get(&self.members[0].api, "/cluster").await?)?;
        let listed = cluster["members"].as_array().context("no members are listed")?;
        let index_of = |role: &str| {
            let found = listed.iter().find(|member| member["role"] == role);
            let index =
                found.and_then(|found| self.members.iter().position(|member| found["name"] == member.name));
            index.with_context(|| format!("no {role}: {cluster}"))
        };
        let (primary, synchronous) = (index_of("leader")?, index_of("sync_standby")?);
        // The list above comes from etcd, which is out of date if a member has just failed. So ask the primary too.
        let status: Value = serde_json::from_str(&http::get(&self.members[primary].api, "/primary").await?)?;
        let streaming = |members: &[Value]| members.iter().filter(|one| one["state"] == "streaming").count();
        let counts = [streaming(listed), status["replication"].as_array().map_or(0, |all| streaming(all))];
        ensure!(counts == [MEMBERS - 1; 2], "not all standbys are streaming: {cluster}");
        Ok((primary, synchronous))
    }
}

impl Cluster for Patroni {
    fn logins(&self) -> Vec<PgConnectOptions> {
        let login = PgConnectOptions::new_without_pgpass()
            .host("127.0.0.1")
            .database("postgres")
            .username("postgres")
            .password(&self.password)
            .ssl_mode(PgSslMode::Disable);
        self.members.iter().map(|member| login.clone().port(member.port)).collect()
    }

    async fn wait_healthy(&self) -> Result<usize> {
        let healthy = until("a healthy Patroni cluster", TIMEOUT, async || Ok(Some(self.roles().await?.0)));
        healthy.await.with_context(|| {
            let tails = self.members.iter().map(|member| {
                let log = fs::read_to_string(self.log(&member.name)).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                format!("{}:\n{}\n", member.name, lines[lines.len().saturating_sub(10)..].join("\n"))
            });
            tails.collect::<String>()
        })
    }

    async fn inject(&self, fault: Fault, primary: usize) -> Result<()> {
        let member = &self.members[primary];
        match fault {
            Fault::HostLost | Fault::HostLostShortLease => drop(freeze(&member.dir)),
            Fault::PostgresKilled => {
                let text = fs::read_to_string(member.dir.join("data/postmaster.pid"))?;
                let pid = Pid::from_raw(text.lines().next().unwrap_or_default().parse()?);
                let pid = pid.filter(|pid| processes(&member.dir).contains(pid));
                kill_process(pid.context("PostgreSQL is down")?, Signal::KILL)?;
            }
            Fault::Switchover => {
                let candidate = &self.members[self.roles().await?.1].name;
                let mut command = self.command("patronictl", member);
                command.args(["-c", CONFIG, "switchover", "--force", "--candidate", candidate]);
                let output = tokio::process::Command::from(command).output().await?;
                ensure!(output.status.success(), "patronictl: {}", String::from_utf8_lossy(&output.stderr));
            }
        }
        Ok(())
    }

    async fn reboot(&self, member: usize) -> Result<()> {
        let member = &self.members[member];
        kill(&member.dir);
        until("a member's processes to exit", TIMEOUT, async || {
            Ok(processes(&member.dir).is_empty().then_some(()))
        })
        .await?;
        // Remove the lock files, so that PostgreSQL can start. After a real reboot, PostgreSQL would ignore these
        // files, because the processes that they name would not exist.
        fs::remove_file(member.dir.join("data/postmaster.pid"))?;
        fs::remove_file(member.dir.join(format!(".s.PGSQL.{}.lock", member.port)))?;
        self.start_member(member)
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        self.members.iter().for_each(|member| kill(&member.dir));
        for child in self.children.get_mut() {
            child.kill().and_then(|()| child.wait()).ok();
        }
    }
}

/// The processes whose working directory is in a member's folder.
fn processes(dir: &Path) -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let inside =
        entries.filter(|entry| fs::read_link(entry.path().join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir)));
    inside.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)).collect()
}

/// Stops all processes in a member's folder with SIGSTOP, including those that are forked meanwhile.
fn freeze(dir: &Path) -> Vec<Pid> {
    let mut frozen = Vec::new();
    loop {
        let mut found = processes(dir);
        found.retain(|pid| !frozen.contains(pid));
        if found.is_empty() {
            return frozen;
        }
        for pid in found {
            // Ignore an error, because the process may have exited since it was listed.
            kill_process(pid, Signal::STOP).ok();
            frozen.push(pid);
        }
    }
}

fn kill(dir: &Path) {
    for pid in freeze(dir) {
        kill_process(pid, Signal::KILL).ok();
    }
}
