//! Tests in which an external group's address is switched to another server. The new server is either a promoted
//! replica, or runs a later major version of PostgreSQL.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_local::provider::{self, ACCOUNT, ExternalAddress, Provider};
use reeve_local::{Builder, Fleet, free_ports, tenants, until};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, Row};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::backups::fixture::Failpoints;
use crate::external::life_cycle::{
    NO_CONNECT, at_port, expect_names, is_ended, is_refused, kept_login, write,
};
use crate::external::pool::{POOL_PASSWORD, start_pool};
use crate::external::{AGENT, Channel, GROUP, OWN_REGION, PATIENT, REGION, TIMEOUT};

/// A TCP proxy that stands in for a DNS name. After `point_to`, new connections go to the new server, and open
/// connections stay with the old one.
struct Name {
    port: u16,
    target: Arc<AtomicU16>,
    _serving: JoinSet<()>,
}

impl Name {
    async fn of(provider: &Provider) -> Result<Name> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (port, target) = (listener.local_addr()?.port(), provider.address().port);
        let target = Arc::new(AtomicU16::new(target));
        let (mut serving, current) = (JoinSet::new(), target.clone());
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut client, _)) = listener.accept().await {
                let port = current.load(Ordering::SeqCst);
                connections.spawn(async move {
                    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
                    client.set_nodelay(true).and(server.set_nodelay(true))?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        Ok(Name { port, target, _serving: serving })
    }

    fn point_to(&self, port: u16) {
        self.target.store(port, Ordering::SeqCst);
    }

    async fn fleet(&self, builder: Builder, address: ExternalAddress) -> Result<Fleet> {
        let builder = builder.direct().nodes(1).regions([REGION]).own_groups(None);
        let mut fleet = builder.start().await?;
        let address = ExternalAddress { port: self.port, reader: None, ..address };
        fleet.add_external_agent(AGENT, REGION, GROUP, &address).await?;
        fleet.add_backup_stores(0).await?;
        Ok(fleet)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_lost_by_promoting_a_lagging_replica_are_reapplied_or_reported_for_repair() -> Result<()> {
    let options = provider::Options { replica: true, ..Default::default() };
    let builder = Fleet::builder().direct().nodes(1).regions([REGION, OWN_REGION]);
    let (provider, mut fleet) =
        tokio::try_join!(Provider::start(options), builder.own_groups([OWN_REGION]).start())?;
    // As on Aurora, the agent must measure the reader's lag without its WAL position.
    provider.sql("postgres", "REVOKE EXECUTE ON FUNCTION pg_last_wal_replay_lsn() FROM PUBLIC").await?;
    let name = Name::of(&provider).await?;
    let address = ExternalAddress { port: name.port, ..provider.address() };
    fleet.add_external_agent(AGENT, REGION, GROUP, &address).await?;
    fleet.add_backup_stores(0).await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.expect("backup policy --every off", 0, &[])?;
    for slug in ["leaves", "deleted", "restored", "leaked", "twice", "undone"] {
        app.create(slug)?;
    }
    app.expect("tenant create arrives --region eu --allow-region vn --channel app", 0, &[])?;
    let mut former_logins = Vec::new();
    for slug in ["leaves", "deleted", "restored", "arrives", "leaked", "twice"] {
        app.expect(&format!("tenant set {slug} --add-domain {slug}.example"), 0, &[])?;
        write(&app, slug, "An").await?;
        former_logins.push(kept_login(&app, slug).await?);
    }
    app.expect("backup create restored", 0, &[])?;
    write(&app, "restored", "wrong").await?;
    app.expect("backup create undone", 0, &[])?;
    app.expect("restore undone --backup latest --confirm undone", 0, &[])?;
    let replaced = "SELECT datname FROM pg_database WHERE datname ~ '_old_'";
    let replaced = provider.sql("postgres", replaced).await?;
    let unlisted = format!("replaced database {replaced}: is unlisted");
    let replica = provider.replica().context("no replica")?;
    wait_replayed(&provider).await?;
    replica.ask("postgres", "ALTER SYSTEM SET primary_conninfo = ''").await?;
    provider.restart_replica().await?;

    let (erase, receipt) = ("tenant erase deleted --confirm deleted", "tenant erasure deleted");
    app.onboard(REGION, &["backed-up", "empty"]).await?;
    write(&app, "backed-up", "An").await?;
    for command in [
        "backup create backed-up",
        "tenant move leaves --to eu-1 --offline",
        "tenant move arrives --to ext --offline",
        "tenant delete deleted --confirm deleted",
        erase,
        "secret rotate leaked --leaked",
        "secret rotate twice --leaked",
        "secret rotate twice --leaked",
        "restore restored --backup latest --confirm restored",
        "restore undo undone --confirm undone",
        "restore discard undone --confirm undone",
    ] {
        app.expect(command, 0, &[])?;
    }
    app.eventually("isolation report --closed", |report| !report.to_string().contains("replaced database"))
        .await?;
    until("a stalled reader to be withdrawn", TIMEOUT, async || {
        let server = fleet.group(GROUP).await?.external.context("not external")?;
        Ok(server.readers.is_empty().then_some(()))
    })
    .await?;
    provider.stop().await?;
    replica.ask("postgres", "SELECT pg_promote()").await?;
    let mut intruder = at_port(former_logins[5].clone(), replica.port()).connect().await?;
    name.point_to(replica.port());

    is_ended(&mut intruder).await?;
    for login in &former_logins[..2] {
        is_refused(login, NO_CONNECT).await?;
    }
    let is_reported = async |slug: &str, text: &str, wanted: bool| {
        let command = format!("tenant status {slug}");
        app.eventually(&command, |tenant| tenant.to_string().contains(text) == wanted).await
    };
    for slug in ["backed-up", "empty", "arrives"] {
        is_reported(slug, "TENANT_LOST", true).await?;
    }
    is_reported("restored", "RESTORE_LOST", true).await?;
    app.eventually("isolation report", |report| report.to_string().contains(&unlisted)).await?;
    is_refused(&former_logins[4], "28P01").await?;
    let is_back = |receipt: &serde_json::Value| receipt.to_string().contains("roles again");
    app.eventually(receipt, is_back).await?;
    app.expect(erase, 0, &[])?;
    app.eventually(receipt, |receipt| !is_back(receipt)).await?;
    app.expect("tenant delete empty --confirm empty", 8, &["--no-backup"])?;
    app.expect("tenant delete empty --confirm empty --no-backup", 0, &[])?;
    for (slug, repair) in [
        ("backed-up", "restore backed-up --backup latest"),
        ("restored", "restore restored --backup latest"),
        ("arrives", "tenant move-back arrives --accept-data-loss --offline"),
    ] {
        app.expect(&format!("{repair} --confirm {slug}"), 0, &[])?;
        expect_names(&app, slug, "An").await?;
        is_reported(slug, "_LOST", false).await?;
    }
    app.expect("restore undo backed-up --confirm backed-up", 8, &["gone or incomplete"])?;
    expect_names(&app, "backed-up", "An").await?;
    app.expect("restore discard restored --confirm restored", 0, &["was not on the server"])?;
    app.expect(
        "tenant delete undone --confirm undone --accept-backup-loss",
        8,
        &["UNLISTED_DATABASE", &replaced],
    )?;
    app.expect("tenant move undone --to eu-1 --dry-run", 4, &["lost the last restore"])?;
    app.expect("tenant move undone --to eu-1", 4, &["cannot be online", "--offline"])?;
    app.expect("tenant move undone --to eu-1 --offline", 8, &["RESTORE_LOST"])?;
    is_reported("undone", "RESTORE_LOST", true).await?;
    app.expect("restore undone --backup latest --confirm undone", 0, &[])?;
    is_reported("undone", "RESTORE_LOST", false).await?;
    replica.ask("postgres", &format!("DROP DATABASE {replaced}")).await?;
    app.eventually("isolation report", |report| !report.to_string().contains("replaced database")).await?;
    app.expect("tenant move leaves --to ext --offline", 0, &[])?;
    expect_names(&app, "leaves", "An").await?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pool_refuses_a_standby_and_leaves_the_former_primary_at_the_same_address() -> Result<()> {
    let provider = Provider::start(provider::Options { replica: true, ..Default::default() }).await?;
    let replica = provider.replica().context("no replica")?;
    let name = Name::of(&provider).await?;
    let fleet = name.fleet(Fleet::builder(), provider.address()).await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.onboard(REGION, &["pooled"]).await?;
    wait_replayed(&provider).await?;
    let (port, identity) = (free_ports(1)?[0], tempfile::tempdir()?);
    let pool = start_pool(&app, &fleet, port, identity.path())?;
    let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port);
    let options =
        options.username("app").password(POOL_PASSWORD).database("pooled").ssl_mode(PgSslMode::Disable);
    // Returns a session through the pool, if it is on the server with this port.
    let session_on = async |server: u16| -> Result<Option<sqlx::PgConnection>> {
        let mut session = options.connect().await?;
        let row = sqlx::raw_sql("SELECT inet_server_port()").fetch_one(&mut session).await?;
        Ok((row.try_get::<i32, _>(0)? == i32::from(server)).then_some(session))
    };
    let primary = provider.postgres().port();
    // This session occupies the pool's only server connection, so the next session needs a new one.
    let mut held = until("the pool", TIMEOUT, async || session_on(primary).await).await?;

    name.point_to(replica.port());
    ensure!(!matches!(session_on(replica.port()).await, Ok(Some(_))), "the pool used a standby");

    replica.ask("postgres", "SELECT pg_promote()").await?;
    // End the agent's sessions on the former primary, so that the agent finds the new one.
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
               WHERE backend_type = 'client backend' AND usename !~ '^t_' AND pid <> pg_backend_pid()";
    provider.sql("postgres", end).await?;
    is_ended(&mut held).await?;
    until("the new primary", TIMEOUT, async || session_on(replica.port()).await).await?;
    drop((pool, app));
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_the_groups_objects_is_refused_while_the_former_one_still_runs() -> Result<()> {
    let provider = Provider::start(provider::Options { replica: true, ..Default::default() }).await?;
    // The replica has the same account and system identifier, but stops following before the group exists.
    let other = provider.replica().context("no replica")?;
    wait_replayed(&provider).await?;
    other.ask("postgres", "SELECT pg_promote()").await?;
    let name = Name::of(&provider).await?;
    let fleet = name.fleet(Fleet::builder(), provider.address()).await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.onboard(REGION, &["hue"]).await?;

    name.point_to(other.port());
    let problem = async || anyhow::Ok(fleet.group(GROUP).await?.external.context("not external")?.problem);
    until("the agent to refuse the server", TIMEOUT, async || {
        Ok(problem().await?.contains("none of this group's objects").then_some(()))
    })
    .await?;
    let created = other.ask("postgres", "SELECT count(*) FROM pg_roles WHERE rolname ~ '^(ctl|t)_'").await?;
    ensure!(created == "0", "{created} roles were created on the other server");

    name.point_to(provider.postgres().port());
    until("the agent to accept the server", TIMEOUT, async || Ok(problem().await?.is_empty().then_some(())))
        .await?;
    app.expect("secret rotate hue", 0, &[])?;
    drop(app);
    fleet.shutdown().await
}

async fn wait_replayed(provider: &Provider) -> Result<()> {
    let replica = provider.replica().context("no replica")?;
    let written = provider.sql("postgres", "SELECT pg_current_wal_flush_lsn()").await?;
    until("the replica to catch up", TIMEOUT, async || {
        let has_all = format!("SELECT pg_last_wal_replay_lsn() >= '{written}'");
        Ok((replica.ask("postgres", &has_all).await? == "t").then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_resumes_on_a_promoted_replica_while_the_former_primary_is_frozen() -> Result<()> {
    let options = provider::Options { replica: true, ..Default::default() };
    let (provider, failpoints) = (Provider::start(options).await?, Failpoints::new()?);
    let name = Name::of(&provider).await?;
    let fleet = name.fleet(failpoints.enable(Fleet::builder()), provider.address()).await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.onboard(REGION, &["hue", "vinh"]).await?;
    write(&app, "hue", "An").await?;
    let suspended = kept_login(&app, "vinh").await?;
    app.expect("tenant suspend vinh", 0, &[])?;
    is_refused(&suspended, NO_CONNECT).await?;

    failpoints.set("migrate forward before")?;
    let operation =
        tenants::create(fleet.api(), tenants::order("late", "late.example", REGION, "app")).await?;
    failpoints.reached().await?;
    let replica = provider.replica().context("no replica")?;
    wait_replayed(&provider).await?;
    provider.postgres().freeze();
    let resumed = async {
        failpoints.release()?;
        replica.ask("postgres", "SELECT pg_promote()").await?;
        name.point_to(replica.port());
        let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
        ensure!(ended.state() == State::Done, "{ended:?}");
        write(&app, "hue", "Binh").await?;
        expect_names(&app, "hue", "An Binh").await?;
        is_refused(&suspended, NO_CONNECT).await?;
        app.expect("backup create late", 0, &[])
    };
    let resumed = resumed.await;
    provider.postgres().thaw();
    resumed?;

    // If CONNECT is granted to a suspended tenant by hand, the agent must revoke it, even while the registry is down.
    let id = suspended.get_database().context("no database")?;
    fleet.node(1)?.stop().await?;
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    replica.ask("postgres", &format!("GRANT CONNECT ON DATABASE {id} TO {id}")).await?;
    is_refused(&suspended, NO_CONNECT).await?;
    fleet.node(1)?.start()?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agent_adapts_when_its_server_is_upgraded_from_15_to_18() -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/postgres.sh");
    let (found, oldest) = (Command::new(script).output()?, "/usr/lib/postgresql/15/bin");
    if found.status.code() == Some(3) || !Path::new(oldest).exists() {
        let why = "install postgresql-15, and postgresql-18 or micromamba";
        return Ok(reeve_support::skip(why)?);
    }
    ensure!(found.status.success(), "{found:?}");
    let newest = String::from_utf8(found.stdout)?.trim().to_owned();
    let start = |bin_dir: &str| {
        Provider::start(provider::Options { bin_dir: Some(bin_dir.into()), ..Default::default() })
    };
    let (old, new) = tokio::try_join!(start(oldest), start(&newest))?;
    let same_password = format!("ALTER ROLE {ACCOUNT} PASSWORD '{}'", old.password()?);
    new.sql("postgres", &same_password).await?;
    let both = [&old, &new].map(|provider| std::fs::read_to_string(provider.address().ca_file));
    std::fs::write(old.address().ca_file, both.into_iter().collect::<Result<String, _>>()?)?;

    let name = Name::of(&old).await?;
    let path = format!("{newest}:{}", std::env::var("PATH")?);
    let fleet = name.fleet(Fleet::builder().agent_env("PATH", &path), old.address()).await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    let (agent, pid) = (fleet.agent(AGENT)?, fleet.agent(AGENT)?.pid());
    name.point_to(new.address().port);
    until("the agent to restart", TIMEOUT, async || {
        let log = std::fs::read_to_string(agent.log())?;
        let after = log.split_once("major version has changed").map(|(_, after)| after);
        Ok(after.filter(|after| after.contains("this agent acts")).map(drop))
    })
    .await?;
    app.expect("tenant create hue --region vn --channel app", 0, &[])?;
    // PostgreSQL 15's pg_dump refuses a newer server, so the backup works only if the agent uses the newer pg_dump.
    app.expect("backup create hue", 0, &[])?;
    ensure!(agent.pid() == pid);
    drop(app);
    fleet.shutdown().await
}
