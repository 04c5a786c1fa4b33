//! A JDBC program connects through `reeve pool`. The same URL keeps working during a password rotation, failovers and
//! a tenant move.

use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, free_ports, until};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::fixtures::admin::Admin;
use crate::fixtures::reeve_program;
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

const PASSWORD: &str = r#"it's a "secret"; #1"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jdbc_keeps_one_url_through_a_rotation_failovers_and_a_move() -> Result<()> {
    let mut fleet = Fleet::builder().nodes(1).regions(["vn", "eu"]).start().await?;
    fleet.add_member("vn-1", "vn").await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    let admin = Admin::of(&fleet)?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("java.token");
    let created = admin.json(&format!("enrollment-token create --name java --out {}", file.display()), 0)?;
    ensure!(created["token"].is_null() && fs::metadata(&file)?.mode() & 0o777 == 0o600, "{created}");
    let pod = Pod {
        fleet: &fleet,
        token: fs::read_to_string(&file)?.trim().to_owned(),
        port: free_ports(1)?[0],
        folder,
    };
    // Start `reeve pool` before any tenant exists.
    let mut pool = pod.start_pool(&[]).await?;
    app.expect("tenant create cho-ray --region vn --allow-region eu --channel app", 0, &[])?;
    fleet.wait_replicated("vn-1").await?;
    let _writer = pod.start_writer()?;
    ensure!(pod.next_write().await?.contains(" serializable "));

    kill_process(pid(pool.id())?, Signal::HUP)?;
    pod.rotate(&app, "_b").await?;

    app.expect("group switchover vn-1", 0, &[])?;
    pod.next_write().await.context("after a switchover")?;
    let frozen = fleet.wait_replicated("vn-1").await?.name();
    fleet.freeze_host(frozen)?;
    pod.next_write().await.context("while the former primary is frozen")?;
    fleet.restore_host(frozen)?;
    fleet.wait_replicated("vn-1").await?;

    fleet.add_backup_stores(0).await?;
    app.expect("tenant move cho-ray --to eu-1", 0, &[])?;
    pod.next_write().await.context("after a move")?;

    kill_process(pgbouncer_of(&pool)?, Signal::KILL)?;
    pod.next_write().await.context("after PgBouncer was killed")?;
    pool.kill().await?;
    pod.wait_listening(false).await.context("PgBouncer outlived the pool")?;
    // The pool enrolled at its first start, so it can restart even after its enrollment token is revoked.
    app.expect("enrollment-token ls", 0, &["svc/java", "active"])?;
    app.expect(&format!("enrollment-token revoke {}", pod.token), 0, &["keep their access"])?;
    let mut pool =
        pod.start_pool(&["--mode", "transaction", "--set", "ignore_startup_parameters=search_path"]).await?;
    pod.next_write().await?;
    pod.rotate(&app, "_a").await?;

    kill_process(pid(pool.id())?, Signal::TERM)?;
    ensure!(pool.wait().await?.success());
    let held = &admin.json("secret age cho-ray", 0)?["credentials"][0];
    ensure!(held["client_count"] == 0, "{held}");
    let database = held["tenant_id"].as_str().context("no id")?;
    let rows = fleet.postgres("eu-1")?.ask(database, "SELECT name FROM patient").await?;
    for write in pod.lines("ok ")? {
        ensure!(rows.lines().any(|row| write.split(' ').next() == Some(row)), "lost: {write}");
    }
    println!("errors: {:#?}", pod.lines("error ")?);
    fleet.shutdown().await
}

/// A Java application and the `reeve pool` process that it connects through.
struct Pod<'a> {
    fleet: &'a Fleet,
    token: String,
    port: u16,
    folder: tempfile::TempDir,
}

impl Pod<'_> {
    async fn start_pool(&self, flags: &[&str]) -> Result<Child> {
        let pool = Command::new(reeve_program())
            .args(["pool", "--listen", &self.port.to_string()])
            .args(flags)
            .env("REEVE_NODES", self.fleet.addresses().join(","))
            .env("REEVE_IDENTITY", self.folder.path().join("identity"))
            .env("REEVE_JOIN_TOKEN", &self.token)
            .env("REEVE_POOL_PASSWORD", PASSWORD)
            // These variables are meant for the application, and must not affect the pool.
            .envs([("PGOPTIONS", "-c search_path=app"), ("PGSSLMODE", "require")])
            .env_remove("REEVE_CONTEXT")
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        self.wait_listening(true).await?;
        Ok(pool)
    }

    /// Rotates the password, and checks that no write fails.
    ///
    /// A rotation waits until every client acknowledges the new password, or until a grace period expires. The grace
    /// period is longer than the timeout of `secret rotate`, so the command succeeds only if the pool acknowledges the
    /// password.
    async fn rotate(&self, app: &Channel<'_>, next_login: &str) -> Result<()> {
        let errors = self.lines("error ")?;
        app.expect("secret rotate cho-ray", 0, &[])?;
        ensure!(self.next_write().await?.ends_with(next_login));
        ensure!(self.lines("error ")? == errors, "{:?}", self.lines("error ")?);
        Ok(())
    }

    async fn wait_listening(&self, is_open: bool) -> Result<()> {
        let holds =
            async || Ok((TcpStream::connect(("127.0.0.1", self.port)).is_ok() == is_open).then_some(()));
        until("the pool's port", TIMEOUT, holds).await
    }

    fn start_writer(&self) -> Result<Child> {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/credentials/PoolWriter.java");
        let url = format!("jdbc:postgresql://127.0.0.1:{}/cho-ray?prepareThreshold=0", self.port);
        let mut java = Command::new("java");
        java.args(["-cp", "/usr/share/java/postgresql.jar", source, &url, PASSWORD]);
        Ok(java.stdout(File::create(self.log())?).kill_on_drop(true).spawn()?)
    }

    fn log(&self) -> PathBuf {
        self.folder.path().join("writes")
    }

    fn lines(&self, prefix: &str) -> Result<Vec<String>> {
        let log = fs::read_to_string(self.log())?;
        Ok(log.lines().filter_map(|line| line.strip_prefix(prefix)).map(str::to_owned).collect())
    }

    /// Waits for a write that began after this call.
    async fn next_write(&self) -> Result<String> {
        let next = self.lines("ok ")?.len() + 1;
        let write = until("a write", TIMEOUT, async || Ok(self.lines("ok ")?.into_iter().nth(next))).await;
        write.with_context(|| format!("{:?}", self.lines("error ").map(|mut errors| errors.pop())))
    }
}

fn pid(id: Option<u32>) -> Result<Pid> {
    id.and_then(|id| Pid::from_raw(id.cast_signed())).context("no such process")
}

fn pgbouncer_of(pool: &Child) -> Result<Pid> {
    let parent = pool.id().context("the pool has ended")?.to_string();
    pid(fs::read_dir("/proc")?.flatten().find_map(|process| {
        let stat = fs::read_to_string(process.path().join("stat")).ok()?;
        let (id, rest) = stat.split_once(" (pgbouncer) ")?;
        id.parse().ok().filter(|_| rest.split(' ').nth(1) == Some(&parent))
    }))
}
