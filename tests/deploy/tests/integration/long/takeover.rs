//! Combines a takeover with kills, certificates, tablespaces, a standby, a lost group and a change stream.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::consumer::Consumer;
use reeve_local::free_ports;
use reeve_local::provider::{FOREIGN, Options};

use crate::fixture::loss::{archive, wait_for_base_backup};
use crate::fixture::old_server::{OldServer, SHOP, adopt, kill_at, psql, setup_words, take_over_flags};
use crate::fixture::service::{Service, postmaster};
use crate::fixture::{list, run, text, wait};
use crate::recover::{sql, test_folder};
use crate::setup::User;
use crate::takeover::GIVE_BACK;

const GROUP: &str = "local-1";
const COUNT: &str = "SELECT count(*) FROM sale";
const LIMITS: &str = "SELECT current_setting('max_connections'), current_setting('max_worker_processes'), \
    current_setting('max_prepared_transactions'), current_setting('max_locks_per_transaction')";

#[test]
fn the_same_command_finishes_after_a_kill_at_any_point() -> Result<()> {
    let (server, dir) = (without_tls()?, test_folder()?);
    let (user, setup) = (User(dir.path()), server.setup_words()?);
    let (before, view, pid) = (server.contents()?, server.clients_view()?, postmaster(server.data_dir())?);

    kill_at(&user, &setup, "preparing")?;
    ensure!(postmaster(server.data_dir())? == pid && server.clients_view()? == view);
    kill_at(&user, &setup, "stopped")?;
    kill_at(&user, &setup, "active")?;
    user.ok(&setup)?;
    ensure!(server.clients_view()? == view);
    let pid = postmaster(server.data_dir())?;
    user.ok(&setup)?;
    ensure!(postmaster(server.data_dir())? == pid, "a repeated setup restarted PostgreSQL");

    adopt(&user)?;
    kill_at(&user, GIVE_BACK, "giving-back")?;
    kill_at(&user, GIVE_BACK, "cleaning")?;
    ensure!(server.clients_view()? == view);
    user.ok(GIVE_BACK)?;
    server.has_contents(&before)
}

#[test]
fn giving_back_undoes_a_preparation_without_a_restart() -> Result<()> {
    let (server, dir) = (without_tls()?, test_folder()?);
    let user = User(dir.path());
    let (before, pid) = (server.contents()?, postmaster(server.data_dir())?);
    kill_at(&user, &server.setup_words()?, "preparing")?;
    user.ok(GIVE_BACK)?;
    ensure!(postmaster(server.data_dir())? == pid, "PostgreSQL was restarted");
    server.has_contents(&before)
}

#[test]
fn giving_back_drops_what_a_move_left_and_keeps_a_closed_template_closed() -> Result<()> {
    let (server, dir) = (without_tls()?, test_folder()?);
    let user = User(dir.path());
    take_over_and_adopt(&user, &server)?;
    let _spare = join(&user, &invitation("spare", "spare")?, "spare")?;
    user.ok(&format!("tenant seal {SHOP} --force"))?;
    let move_away = format!("tenant move {SHOP} --to spare --offline --allow-no-pitr");
    wait("the other group to be ready", || user.ok(&format!("{move_away} --dry-run")))?;
    user.ok(&move_away)?;
    let administer = |statement: &str| server.administer("postgres", statement);
    administer("CREATE DATABASE mould IS_TEMPLATE true")?;
    server.administer("mould", "CREATE TABLE kept (); GRANT SELECT ON kept TO ctl_dump")?;
    administer("ALTER DATABASE mould ALLOW_CONNECTIONS false")?;

    let left = administer("SELECT datname FROM pg_database WHERE datname ~ '_old_'")?;
    ensure!(!left.is_empty(), "the move left no database");
    user.fails(GIVE_BACK, 4, &left)?;
    user.ok(&format!("{GIVE_BACK} --accept-backup-loss"))?;
    let reeves = administer(
        "SELECT datname FROM pg_database WHERE datname ~ '^(t|ctl)_' \
         UNION SELECT rolname FROM pg_roles WHERE rolname ~ '^(t|ctl)_'",
    )?;
    ensure!(reeves.is_empty(), "these remain: {reeves}");
    ensure!(
        administer("SELECT datistemplate, datallowconn FROM pg_database WHERE datname = 'mould'")? == "t|f"
    );
    ensure!(sql(&user, SHOP, COUNT)? == "100");
    Ok(())
}

#[test]
fn clients_that_verify_the_old_certificate_go_on() -> Result<()> {
    let (server, dir) = (OldServer::start(Options::default())?, test_folder()?);
    let (user, setup) = (User(dir.path()), server.setup_words()?);
    let ca = server.provider.address().ca_file;
    let verified = format!("{}?sslmode=verify-full&sslrootcert={}", server.url(SHOP), ca.display());
    ensure!(psql(&verified, COUNT)? == "100");

    // Without the root in the server's chain, Reeve's clients could not verify it.
    let file = ca.with_file_name("server.crt");
    let chain = fs::read_to_string(&file)?;
    fs::write(&file, chain.rsplit_once("-----BEGIN CERTIFICATE-----").context("no root")?.0)?;
    user.fails(&setup, 4, "--replace-certificate")?;
    user.ok(&format!("{setup} --certificate-ca {}", ca.display()))?;
    adopt(&user)?;
    ensure!(psql(&verified, COUNT)? == "100" && sql(&user, SHOP, COUNT)? == "100");
    user.fails(&format!("{} --accept-old-urls", invitation("db2", GROUP)?), 4, "--replace-certificate")
}

#[test]
fn a_restore_by_time_works_with_tablespaces_and_never_writes_into_one() -> Result<()> {
    let (server, dir) = (without_tls()?, test_folder()?);
    let user = User(dir.path());
    take_over_and_adopt(&user, &server)?;
    let delete_and_restore = || {
        wait_for_window(&user)?;
        let time = psql(&server.url(SHOP), "SELECT to_json(now()) #>> '{}'")?;
        psql(&server.url(SHOP), "DELETE FROM sale")?;
        user.ok(&format!("restore {SHOP} --time {time} --confirm {SHOP}"))
    };
    delete_and_restore()?;
    ensure!(psql(&server.url(SHOP), COUNT)? == "100");

    // Replay would create this tablespace at the same path, and fill its table again.
    let folder = server.add_tablespace("later")?;
    server.administer(FOREIGN, "CREATE TABLE kept TABLESPACE later AS SELECT 1; CHECKPOINT")?;
    let files = || run(Command::new("find").arg(&folder).args(["-type", "f", "-printf", "%p %T@\n"]));
    let before = files()?;
    let refusal = delete_and_restore().err().map(|error| error.to_string()).unwrap_or_default();
    ensure!(refusal.contains("was created after the base backup"), "the restore was not refused: {refusal}");
    ensure!(!before.is_empty() && files()? == before, "replay wrote into the live tablespace");

    psql(&server.url(SHOP), "INSERT INTO sale VALUES (1)")?;
    user.ok(&format!("backup base create {GROUP}"))?;
    // A restore can use a base backup only if the target time is in a later second than the backup's end.
    psql(&server.url(SHOP), "SELECT pg_sleep(2)")?;
    delete_and_restore()?;
    ensure!(psql(&server.url(SHOP), COUNT)? == "1");
    Ok(())
}

#[test]
fn a_standby_gets_the_tablespace_and_the_first_host_becomes_the_primary_again() -> Result<()> {
    let (server, dir) = (without_tls()?, test_folder()?);
    let user = User(dir.path());
    user.ok(&format!("{} --allow 127.0.0.1,10.77.0.0/24", server.setup_words()?))?;
    adopt(&user)?;
    // This session is much shorter than the time between two of the agent's samples.
    psql(&server.url(SHOP), COUNT)?;
    wait("the old login to have been seen", || {
        let logins = user.json(&format!("tenant get {SHOP}"))?["adoption"]["old_logins"].take();
        ensure!(
            list(&logins).any(|one| one["role"] == SHOP && !text(&one["last_seen_time"]).is_empty()),
            "{logins}"
        );
        Ok(())
    })?;
    let limits = || sql(&user, SHOP, LIMITS);
    let limits_before = limits()?;
    let invite = invitation("db2", GROUP)?;
    user.fails(&invite, 4, "--accept-old-urls")?;
    let _standby = join(&user, &format!("{invite} --accept-old-urls"), "db2")?;
    let ready = || {
        wait("a standby that can take over", || {
            let group = user.json(&format!("group get {GROUP}"))?;
            ensure!(group["replication"]["can_fail_over"] == true, "{group}");
            Ok(text(&group["primary"]).to_owned())
        })
    };
    let first = ready()?;
    let links = fs::read_dir(dir.path().join("db2/postgres/pg_tblspc"))?;
    let folders = links.map(|link| fs::canonicalize(link?.path())).collect::<Result<Vec<_>, _>>()?;
    let own = dir.path().join("db2").canonicalize()?;
    ensure!(matches!(&folders[..], [only] if only.starts_with(&own)), "the standby uses {folders:?}");

    let failover = format!("group failover {GROUP}");
    user.fails(&failover, 4, "--accept-old-urls")?;
    user.ok(&format!("{failover} --accept-old-urls"))?;
    ensure!(ready()? == "db2");
    ensure!(
        !server.data_dir().with_extension("reeve").join("before-clone").exists(),
        "it was cloned, not rewound"
    );
    ensure!(
        psql(&server.url(SHOP), "INSERT INTO sale VALUES (0)").is_err(),
        "the former primary took a write"
    );
    sql(&user, SHOP, "INSERT INTO sale VALUES (101)")?;
    ensure!(limits()? == limits_before, "the standby has other limits than {limits_before}");
    // The standby's invitation does not name this network.
    let rules = fs::read_to_string(dir.path().join("db2/postgres/pg_hba.conf"))?;
    ensure!(
        rules.contains(" 10.77.0.0/24 scram-sha-256"),
        "the standby refuses the tenants' network: {rules}"
    );

    user.ok(&format!("group switchover {GROUP} --to {first}"))?;
    ensure!(ready()? == first);
    ensure!(limits()? == limits_before, "the first host has lost its limits {limits_before}");
    ensure!(psql(&server.url(SHOP), COUNT)? == "101");
    psql(&server.url(FOREIGN), "INSERT INTO invoice VALUES (3, 10)").map(drop)
}

#[test]
fn an_adopted_tenant_is_recovered_from_the_archive_of_a_lost_group() -> Result<()> {
    let (server, dir) = (without_tls()?, test_folder()?);
    let user = User(dir.path());
    take_over_and_adopt(&user, &server)?;
    let _spare = join(&user, &invitation("spare", "spare")?, "spare")?;
    wait_for_base_backup(&user, GROUP)?;
    user.ok(&format!("backup create {SHOP}"))?;
    // Only the WAL archive has this row.
    psql(&server.url(SHOP), "INSERT INTO sale VALUES (101)")?;
    archive(&user, GROUP, "home/agent")?;
    wait_for_window(&user)?;

    let agent = fs::read_to_string(dir.path().join("home/reeve-agent.pid"))?;
    run(Command::new("sh").args(["-c", &format!("kill -KILL {}", agent.trim())]))?;
    server.provider.postgres().kill9()?;
    user.ok(&format!("group fence {GROUP} --confirm {GROUP}"))?;
    let recover = format!("group recover {GROUP} --to spare --confirm {GROUP}");
    wait("the group to count as lost", || user.ok(&format!("{recover} --dry-run")))?;
    user.ok(&recover)?;
    ensure!(user.json(&format!("tenant get {SHOP}"))?["group"] == "spare");
    ensure!(
        sql(&user, SHOP, "SELECT count(*), current_setting('timezone') FROM sale")? == "101|Europe/Berlin"
    );
    let foreign = sql(&user, SHOP, &format!("SELECT count(*) FROM pg_database WHERE datname = '{FOREIGN}'"))?;
    ensure!(foreign == "0", "a database that is no tenant came along");
    Ok(())
}

#[test]
fn a_stream_has_no_gap_when_its_external_group_is_taken_over() -> Result<()> {
    let options = Options { superuser: true, replication: true, ..Options::default() };
    let (server, dir) = (OldServer::start(options)?, test_folder()?);
    let (user, setup, address) = (User(dir.path()), setup_words()?, server.provider.address());
    let ca = address.ca_file.display();
    let mut external = user.command(&format!(
        "{setup} --postgres postgres://{}@{}:{} --server-ca {ca} --password-file {}",
        address.user,
        address.host,
        address.port,
        address.password_file.display()
    ))?;
    // An external server's agent refuses this key.
    run(external.env_remove("REEVE_AGENT_HEALTH__MIN_FREE_DISK"))?;
    adopt(&user)?;
    let tenant =
        || user.json(&format!("tenant get {SHOP}")).map(|one| [&one["id"], &one["group"]].map(Clone::clone));
    let before = tenant()?;

    let runtime = tokio::runtime::Runtime::new()?;
    let consumer = runtime.block_on(Consumer::start())?;
    let sink = consumer.url().split('/').nth(2).context("the sink has no address")?;
    user.ok(&format!("allowed-host add {sink}"))?;
    user.ok(&format!("cdc create {SHOP} --to {}", consumer.url()))?;
    let received = |rows: usize| {
        wait("the sink to have every row", || {
            let replica = consumer.replica(text(&before[0]));
            ensure!(replica.is_complete && replica.rows("public.sale").len() == rows);
            Ok(replica)
        })
    };
    received(100)?;

    // The first row waits in the slot while the server changes hands.
    user.ok(&format!("cdc pause {SHOP}"))?;
    psql(&server.url(SHOP), "INSERT INTO sale VALUES (101)")?;
    user.ok(&format!("{setup} {} --certificate-ca {ca}", take_over_flags(&server.provider)))?;
    user.ok(&format!("cdc resume {SHOP}"))?;
    sql(&user, SHOP, "INSERT INTO sale VALUES (102)")?;
    let replica = received(102)?;
    ensure!(replica.errors.is_empty() && replica.announced("gap").is_empty(), "{replica:?}");
    ensure!(tenant()? == before, "the tenant has another id or group");
    Ok(())
}

fn without_tls() -> Result<OldServer> {
    OldServer::start(Options { without_tls: true, ..Options::default() })
}

fn take_over_and_adopt(user: &User, server: &OldServer) -> Result<()> {
    user.ok(&server.setup_words()?)?;
    adopt(user)
}

fn wait_for_window(user: &User) -> Result<()> {
    wait("a restore window up to the present", || {
        let window = user.json(&format!("backup ls {SHOP}"))?["summary"]["window"].take();
        ensure!(window["closed_reason"] == "" && list(&window["ranges"]).next().is_some(), "{window}");
        Ok(())
    })
}

/// The words that invite an ordinary agent.
fn invitation(name: &str, group: &str) -> Result<String> {
    let ports = free_ports(2)?;
    Ok(format!(
        "host invite agent 127.0.0.1 --name {name} --group {group} --allow 127.0.0.1 --port {} --http 127.0.0.1:{} \
         --out invitation",
        ports[0], ports[1]
    ))
}

fn join(user: &User, invite: &str, name: &str) -> Result<Service> {
    user.ok(invite)?;
    user.ok(&format!("host join invitation --dir {name}"))?;
    Service::start("reeve-agent", &user.0.join(name).join("agent.toml"))
}
