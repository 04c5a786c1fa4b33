//! Reeve's own sessions and tools must keep working when a group's PostgreSQL settings have the most disruptive values
//! possible.

use anyhow::{Result, ensure};
use reeve_domain::group::config::protected::protection;
use reeve_local::{Fleet, until};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT};
use crate::fleet::cdc::Sink;

/// A query that lists each session setting, together with the most disruptive value that the setting allows. A group
/// can have at most 100 settings, so the query skips harmless ones, such as planner costs and VACUUM tuning.
const HOSTILE: &str = "SELECT lower(name), CASE \
        WHEN name = 'client_min_messages' THEN 'debug5' \
        WHEN vartype = 'bool' THEN (NOT setting::bool)::text \
        WHEN vartype = 'enum' THEN (SELECT v FROM unnest(enumvals) v WHERE v <> setting LIMIT 1) \
        WHEN unit IN ('ms', 's') THEN '1' WHEN name = 'temp_file_limit' THEN '0' ELSE min_val END \
    FROM pg_settings WHERE context IN ('user', 'superuser') AND vartype <> 'string' \
        AND name !~ '_cost$|^geqo|^jit_|^vacuum_|^track_|^wal_|^commit_|^min_parallel|\\.'";
const TEXTS: [&str; 3] = ["datestyle=German,DMY", "timezone=Asia/Kathmandu", "timezone_abbreviations=India"];
const TABLE: &str =
    "CREATE TABLE visit (id int PRIMARY KEY, day date DEFAULT '2026-01-02', took interval DEFAULT '1 day');";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_group_setting_affects_reeves_own_sessions_and_tools() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).members(3).start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let sink = Sink::listen().await?;
    app.expect(&format!("cdc create hue --to {} --tables patient", sink.url), 0, &[])?;
    sink.receives("female", 1).await?;

    // The hostile settings would break the test's own SQL sessions, so the test runs its queries before applying them.
    let (digest, all) = (app.digest("hue").await?, app.as_superuser("postgres", HOSTILE).await?);
    let all = all.lines().filter_map(|line| line.split_once('|'));
    let allowed = all.filter(|(name, value)| protection(name, value).is_none());
    let mut settings: Vec<String> = allowed.map(|(name, value)| format!("{name}={value}")).collect();
    settings.extend(TEXTS.map(str::to_owned));
    ensure!(settings.iter().any(|one| one == "idle_session_timeout=1"), "{settings:?}");
    app.expect(&format!("group config set {GROUP} {}", settings.join(" ")), 0, &[])?;

    // This part exercises pg_basebackup, the WAL receiver and pgBackRest.
    let primary = fleet.wait_replicated(GROUP).await?.name();
    let standby = if primary == "vn-3" { "vn-2" } else { "vn-3" };
    app.expect(&format!("group reinit {GROUP} {standby} --confirm {standby}"), 0, &[])?;
    fleet.add_backup_stores(7).await?;
    app.open_window("hue").await?;

    app.expect("tenant create vinh --region vn --channel app", 0, &[])?;
    app.push(&[("2_more.sql", TABLE)])?;
    let snapshots = sink.count("female");
    for command in [
        "tenant migrate vinh",
        "schema drift app",
        "secret rotate vinh",
        "isolation scan hue",
        "tenant activity hue",
        "cdc resnapshot hue",
        "backup create hue",
        "restore hue --backup latest --as from-dump",
        "restore hue --time latest --as from-wal",
    ] {
        app.expect(command, 0, &[])?;
    }
    sink.receives("female", snapshots + 1).await?;

    // This part exercises pg_rewind: the isolated primary writes WAL that its standbys never receive.
    let old = fleet.wait_replicated(GROUP).await?;
    fleet.cut_from_peers(old.name())?;
    until("a successor", TIMEOUT, async || {
        Ok((fleet.primary(GROUP).await?.name() != old.name()).then_some(()))
    })
    .await?;
    fleet.restore_host(old.name())?;
    fleet.wait_replicated(GROUP).await?;
    let log = std::fs::read_to_string(old.log())?;
    ensure!(log.contains("the rewind is complete"), "{log}");
    app.eventually("tenant status hue", |status| {
        let all = status["health"]["conditions"].as_array().into_iter().flatten();
        let mut measured =
            all.filter(|one| ["ready", "isolated", "load"].iter().any(|name| one["name"] == *name));
        measured.all(|one| one["grade"] == "good")
    })
    .await?;

    let names: Vec<&str> = settings.iter().filter_map(|one| one.split('=').next()).collect();
    app.expect(&format!("group config unset {GROUP} {}", names.join(" ")), 0, &[])?;
    for slug in ["hue", "from-dump", "from-wal"] {
        app.expect_digest(slug, &digest).await?;
    }

    // Now test settings that a superuser applies to all roles, or to a tenant's database.
    let id = app.sql("vinh", "SELECT current_database()").await?;
    let by_hand = format!(
        "ALTER DATABASE {id} SET role = pg_monitor; ALTER ROLE ALL SET default_transaction_read_only = on"
    );
    app.as_superuser("postgres", &by_hand).await?;
    app.expect("integrity check vinh", 0, &["amcheck"])?;
    app.expect("restore hue --backup latest --confirm hue", 0, &[])?;
    drop(app);
    fleet.shutdown().await
}
