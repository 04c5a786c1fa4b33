//! Damaged databases raise an alert, and following the `DataDamaged` runbook repairs them.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Agent, Fleet, until};
use serde_json::Value;

use crate::backups::fixture::{GROUP, Hospitals, NAME, TIMEOUT, small_fleet};

const RUNBOOK: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/runbooks/data-damaged.md"));
const CHECK: &str = "reeve integrity check --group GROUP";
const REINIT: &str = "reeve group reinit GROUP MEMBER --confirm MEMBER";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_group_is_repaired_by_a_reindex_and_by_a_restore() -> Result<()> {
    let fleet = small_fleet().start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    app.expect("integrity status hue", 10, &["not checked"])?;
    let (agent, id) = (fleet.agent(GROUP)?, app.sql("hue", "SELECT current_database()").await?);
    ensure!(integrity(&app)?["grade"] == "unknown");
    follow(&app, CHECK, &[], 0, &["intact", "pages, amcheck"])?;
    app.eventually("tenant status hue", |status| condition(status)["grade"] == "good").await?;
    let (digest, backup) = (app.digest("hue").await?, app.back_up("hue").await?);

    // In the first case, an ordinary query runs into the damage. The query must read the damaged page from disk, so
    // rebuild the index before damaging it. A newly built index is not in PostgreSQL's shared buffers.
    app.sql("hue", "REINDEX INDEX patient_pkey").await?;
    damage(&app, agent, "patient_pkey", 1).await?;
    let query = "SET enable_seqscan = off; SELECT name FROM patient WHERE id = 7";
    let failed = app.sql("hue", query).await.err().context("the page was not read")?;
    ensure!(failed.to_string().contains("invalid page"), "{failed:#}");
    wait_for_alert(&app, &id).await?;
    wait_for(&app, GROUP, "index public.patient_pkey").await?;
    ensure!(integrity(&app)?["grade"] == "bad");
    app.back_up("hue").await?;
    app.expect(&format!("backup rm hue {} --confirm hue", backup.id), 4, &["last healthy copy"])?;

    // Erase the host's records of the damage: crash PostgreSQL, which resets its count of checksum failures, and
    // delete the agent's `integrity.json`. The registry must still report the damage.
    fleet.lose_host(GROUP)?;
    fs::remove_file(agent.dir().join("agent/integrity.json"))?;
    fleet.restore_host(GROUP)?;
    let failures = "SELECT coalesce(sum(checksum_failures), 0) FROM pg_stat_database";
    until("PostgreSQL", TIMEOUT, async || {
        Ok((agent.postgres().ask("postgres", failures).await? == "0").then_some(()))
    })
    .await?;
    app.eventually("integrity status hue", |results| results["databases"][0]["check_time"] == "").await?;
    app.expect("integrity status hue", 10, &["damaged", "patient_pkey"])?;

    let table = [("TENANT", "hue"), ("TABLE", "patient")];
    let rebuild = "reeve maintain reindex TENANT --table TABLE";
    follow(&app, rebuild, &table, 0, &["rebuilt 2 of 2"])?;
    wait_until_intact(&app).await?;
    ensure!(app.sql("hue", query).await?.contains(NAME));

    damage(&app, agent, "patient_pkey", 1).await?;
    follow(&app, CHECK, &[], 10, &["index public.patient_pkey"])?;
    let reindex = "REINDEX INDEX CONCURRENTLY SCHEMA.INDEX_NAME";
    ensure!(RUNBOOK.contains(reindex));
    app.sql("hue", &reindex.replace("SCHEMA.INDEX_NAME", "public.patient_pkey")).await?;
    wait_until_intact(&app).await?;
    ensure!(app.sql("hue", query).await?.contains(NAME));

    damage(&app, agent, "patient", 0).await?;
    let found = follow(&app, CHECK, &[], 10, &["table public.patient", "DataDamaged"])?;
    ensure!(!found.contains(NAME));
    let values = [("TENANT", "hue"), ("BACKUP", backup.id.as_str())];
    follow(&app, "reeve backup ls TENANT", &values, 0, &[&backup.id])?;
    follow(&app, "reeve restore TENANT --backup BACKUP --confirm TENANT", &values, 0, &[])?;
    app.expect_digest("hue", &digest).await?;
    app.eventually("integrity status hue", |results| results["databases"][0]["state"] == "intact").await?;
    follow(&app, CHECK, &[], 10, &[&format!("database {id}_old_")])?;
    follow(&app, "reeve restore discard TENANT --confirm TENANT", &values, 0, &[])?;
    follow(&app, CHECK, &[], 0, &[])?;
    app.eventually("alert ls", |alerts| !alerts.to_string().contains("DataDamaged")).await?;
    app.expect("isolation scan hue", 0, &[])?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintenance_names_a_damaged_table_and_rebuilds_the_indexes_of_a_truncated_one() -> Result<()> {
    let fleet = small_fleet().start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let agent = fleet.agent(GROUP)?;
    // A restart makes PostgreSQL read the table from the disk.
    let restart = async || {
        fleet.lose_host(GROUP)?;
        fleet.restore_host(GROUP)?;
        until("PostgreSQL", TIMEOUT, async || app.sql("hue", "SELECT 1").await.map(Some)).await
    };
    let path = app.sql("hue", "SELECT pg_relation_filepath('patient')").await?;
    damage(&app, agent, "patient", 0).await?;
    restart().await?;
    let table = [("TENANT", "hue"), ("TABLE", "patient")];
    let rebuild = "reeve maintain reindex TENANT --table TABLE";
    follow(&app, rebuild, &table, 9, &["is damaged; follow the runbook DataDamaged"])?;
    app.expect_sql("hue", "SELECT count(*) FROM pg_index WHERE NOT indisvalid", "0").await?;

    File::create(agent.postgres().data_dir().join(path))?;
    restart().await?;
    let rebuild = "reeve maintain reindex TENANT --full --confirm full --table TABLE";
    follow(&app, rebuild, &table, 0, &["rebuilt 2 of 2"])?;
    wait_until_intact(&app).await?;
    app.back_up("hue").await?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_checks_wait_while_postgresql_refuses_connections() -> Result<()> {
    let fleet = small_fleet().agent_settings("[integrity]\nevery = \"10s\"".parse()?).start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let agent = fleet.agent(GROUP)?;
    app.eventually("integrity status hue", |results| results["databases"][0]["state"] == "intact").await?;
    // A smart shutdown refuses new sessions, and lasts as long as this one is open.
    let session = app.pool("hue").await?.acquire().await?;
    let pid = agent.postgres().pid().context("PostgreSQL is down")?;
    ensure!(Command::new("kill").arg(pid.to_string()).status()?.success());
    // A check that was running may fail.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let failures = || anyhow::Ok(fs::read_to_string(agent.log())?.matches("check did not finish").count());
    let before = failures()?;
    tokio::time::sleep(Duration::from_secs(11)).await;
    ensure!(agent.postgres().pid() == Some(pid), "the shutdown did not wait");
    ensure!(failures()? == before);

    drop(session);
    agent.postgres().kill9()?;
    until("PostgreSQL", TIMEOUT, async || app.sql("hue", "SELECT 1").await.map(Some)).await?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_healthy_member_is_protected_and_replaces_the_damaged_one() -> Result<()> {
    let fleet = Fleet::builder()
        .nodes(1)
        .members(2)
        .agent_settings("[integrity]\nevery = \"10s\"".parse()?)
        .start()
        .await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let (digest, id) = (app.digest("hue").await?, app.sql("hue", "SELECT current_database()").await?);
    let primary = fleet.wait_replicated(GROUP).await?;
    let standby = fleet.agents().iter().find(|agent| agent.name() != primary.name());
    let standby = standby.context("no standby")?;
    let (first, second) = (primary.name(), standby.name());
    let switchover = "reeve group switchover GROUP --to STANDBY --confirm GROUP";

    // No query reads from the standby, so only the scheduled check can find this damage.
    damage(&app, standby, "patient", 0).await?;
    wait_for_alert(&app, &id).await?;
    wait_for(&app, second, "table public.patient").await?;
    ensure!(integrity(&app)?["grade"] == "warning");
    follow(&app, switchover, &[("STANDBY", second)], 2, &["is damaged on"])?;
    app.expect(&format!("group switchover {GROUP} --confirm {GROUP}"), 2, &[])?;
    let failover = format!("group failover {GROUP} --to {second} --confirm {GROUP}");
    app.expect(&failover, 4, &["is damaged on"])?;
    follow(&app, REINIT, &[("MEMBER", second)], 0, &[])?;
    wait_until_intact(&app).await?;
    fleet.wait_replicated(GROUP).await?;

    damage(&app, primary, "patient", 0).await?;
    follow(&app, CHECK, &[], 10, &["table public.patient"])?;
    app.eventually("tenant status hue", |status| condition(status)["grade"] == "bad").await?;
    follow(&app, REINIT, &[("MEMBER", second)], 4, &["healthy copy"])?;
    let remove = format!("group remove-member {GROUP} {second} --confirm {second}");
    app.expect(&remove, 4, &["only healthy copy"])?;
    // Force the standby to clone the damaged primary. This could also happen without force if the damage were still
    // undetected. Cloning must fail with a checksum error, and the standby must keep its own data.
    let forced = format!("group reinit {GROUP} {second} --confirm {second} --accept-data-loss --no-wait");
    app.expect(&forced, 0, &[])?;
    until("the clone to fail", TIMEOUT, async || {
        Ok(fs::read_to_string(standby.log())?.contains("checksum error").then_some(()))
    })
    .await?;
    until("the standby to stream again", TIMEOUT, async || {
        let status = "SELECT status FROM pg_stat_wal_receiver";
        Ok((standby.postgres().ask("postgres", status).await? == "streaming").then_some(()))
    })
    .await?;
    app.expect("tenant delete hue --confirm hue", 4, &["only healthy copy"])?;

    until("the switchover", TIMEOUT, async || {
        follow(&app, switchover, &[("STANDBY", second)], 0, &[]).map(Some)
    })
    .await?;
    follow(&app, CHECK, &[], 10, &[&format!("hue {second} primary intact")])?;
    follow(&app, REINIT, &[("MEMBER", first)], 0, &[])?;
    wait_until_intact(&app).await?;
    app.expect_digest("hue", &digest).await?;

    let (primary, standby) = (fleet.wait_replicated(GROUP).await?, primary);
    a_stranded_standby_keeps_its_data(&app, primary, standby).await?;

    // While the primary is damaged, a standby must keep its data even after a manual `pg_promote()`.
    damage(&app, primary, "patient_pkey", 1).await?;
    wait_for(&app, primary.name(), "index public.patient_pkey").await?;
    until("the standby to learn of the damage", TIMEOUT, async || {
        let saved: Value = serde_json::from_slice(&fs::read(standby.dir().join("agent/replication.json"))?)?;
        Ok((saved["topology"]["keep_data"] == true).then_some(()))
    })
    .await?;
    standby.postgres().ask("postgres", "SELECT pg_promote(false)").await?;
    expect_no_clone_until_repaired(&app).await?;
    drop(app);
    fleet.shutdown().await
}

/// Makes a standby fall so far behind that its damaged primary has removed the WAL that the standby needs. The standby
/// must not replace its data with a new clone until the primary is repaired.
async fn a_stranded_standby_keeps_its_data(
    app: &Hospitals<'_>,
    primary: &Agent,
    standby: &Agent,
) -> Result<()> {
    let (fleet, postgres) = (app.fleet, primary.postgres());
    damage(app, primary, "patient_pkey", 1).await?;
    wait_for(app, primary.name(), "index public.patient_pkey").await?;
    fleet.lose_host(standby.name())?;
    for statement in [
        "ALTER SYSTEM SET wal_keep_size = 0",
        "ALTER SYSTEM SET max_slot_wal_keep_size = '32MB'",
        "SELECT pg_reload_conf()",
    ] {
        postgres.ask("postgres", statement).await?;
    }
    let members = async || Ok::<_, anyhow::Error>(fleet.replication(GROUP).await?.members);
    until("a lost slot", TIMEOUT, async || {
        postgres.ask("postgres", "SELECT pg_switch_wal(); CHECKPOINT").await?;
        Ok(members().await?.iter().any(|member| member.slot_lost).then_some(()))
    })
    .await?;
    for statement in ["ALTER SYSTEM RESET ALL", "SELECT pg_reload_conf()"] {
        postgres.ask("postgres", statement).await?;
    }
    fleet.restore_host(standby.name())?;
    expect_no_clone_until_repaired(app).await
}

async fn expect_no_clone_until_repaired(app: &Hospitals<'_>) -> Result<()> {
    let fleet = app.fleet;
    until("the refusal to clone", TIMEOUT, async || {
        let members = fleet.replication(GROUP).await?.members;
        Ok(members.iter().any(|member| member.error.contains("keeps its data")).then_some(()))
    })
    .await?;
    app.sql("hue", "REINDEX INDEX patient_pkey").await?;
    wait_until_intact(app).await?;
    fleet.wait_replicated(GROUP).await.map(drop)
}

/// Runs a command of the runbook, with these values for its placeholders.
fn follow(
    app: &Hospitals<'_>,
    line: &str,
    values: &[(&str, &str)],
    code: i32,
    texts: &[&str],
) -> Result<String> {
    ensure!(RUNBOOK.lines().any(|known| known == line), "the runbook lacks: {line}");
    let value = |word| values.iter().chain(&[("GROUP", GROUP)]).find(|(name, _)| *name == word);
    let words = line.split(' ').skip(1).map(|word| value(word).map_or(word, |(_, value)| *value));
    app.expect(&words.collect::<Vec<_>>().join(" "), code, texts)
}

/// Flushes a member's buffers, then overwrites some bytes of a page on its disk.
async fn damage(app: &Hospitals<'_>, member: &Agent, relation: &str, page: u64) -> Result<()> {
    let postgres = member.postgres();
    app.sql("hue", "VACUUM (FREEZE, ANALYZE) patient").await?;
    let path = app.sql("hue", &format!("SELECT pg_relation_filepath('{relation}')")).await?;
    app.sql("hue", "CHECKPOINT").await?;
    let redo = "SELECT redo_lsn FROM pg_control_checkpoint()";
    let has_written = format!("SELECT ({redo}) >= '{}'", app.sql("hue", redo).await?);
    until("a checkpoint", TIMEOUT, async || {
        postgres.ask("postgres", "CHECKPOINT").await?;
        Ok((postgres.ask("postgres", &has_written).await? == "t").then_some(()))
    })
    .await?;
    let file = File::options().write(true).open(postgres.data_dir().join(path))?;
    Ok(file.write_all_at(b"rotten", page * 8192 + 4000)?)
}

async fn wait_for_alert(app: &Hospitals<'_>, tenant_id: &str) -> Result<()> {
    let names_it = |alert: &Value| {
        let text = alert.to_string();
        text.contains("DataDamaged") && text.contains(tenant_id)
    };
    app.eventually("alert ls", |list| list["alerts"].as_array().is_some_and(|all| all.iter().any(names_it)))
        .await
}

/// Waits until the registry reports that `hue` is damaged on `member`, with a description that contains `detail`.
async fn wait_for(app: &Hospitals<'_>, member: &str, detail: &str) -> Result<()> {
    let is_it = |one: &Value| {
        one["member"] == member && one["damage_time"] != "" && one["detail"].to_string().contains(detail)
    };
    app.eventually("integrity status hue", |results| {
        results["databases"].as_array().is_some_and(|all| all.iter().any(is_it))
    })
    .await
}

/// Runs the runbook's integrity check until it passes. Retries are needed because a member that has just started may
/// not answer yet.
async fn wait_until_intact(app: &Hospitals<'_>) -> Result<()> {
    until("intact databases", TIMEOUT, async || follow(app, CHECK, &[], 0, &[]).map(|_| Some(()))).await
}

fn integrity(app: &Hospitals<'_>) -> Result<Value> {
    let output = app.admin.run("tenant status hue -o json")?;
    Ok(condition(&serde_json::from_slice(&output.stdout)?))
}

fn condition(status: &Value) -> Value {
    let mut all = status["health"]["conditions"].as_array().into_iter().flatten();
    all.find(|one| one["name"] == "integrity").cloned().unwrap_or_default()
}
