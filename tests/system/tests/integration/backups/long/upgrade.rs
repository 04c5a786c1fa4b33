//! Upgrades a group by moving its tenants to another group, and moves one tenant back.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use reeve_local::{Builder, Fleet, until};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, small_fleet};

const TARGET: &str = "eu-1";
const UPGRADE: &str = "group upgrade vn-1 --to eu-1";

/// Creates tables that are affected by changes after PostgreSQL 15. Version 16 made `system_user` a reserved word, and
/// version 17 made partitions inherit identity columns. One table also has `regclass` and `regconfig` values, because
/// `pg_dump --quote-all-identifiers` changes their text by adding quotes.
const CHANGED_SINCE_15: &str = "CREATE TABLE account (\"system_user\" boolean CHECK (\"system_user\"), t regclass, c regconfig); \
    INSERT INTO account VALUES (true, 'patient', 'english'); \
    CREATE TABLE event (id bigint GENERATED ALWAYS AS IDENTITY, day int) PARTITION BY RANGE (day); \
    CREATE TABLE event_rest PARTITION OF event DEFAULT; INSERT INTO event (day) VALUES (1)";

fn two_groups() -> Builder {
    small_fleet().regions(["vn", "eu"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_between_groups_of_one_version_runs_a_trial_and_moves_the_tenants() -> Result<()> {
    let fleet = two_groups().start().await?;
    upgrade_and_go_back(&fleet).await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_15_to_18_and_back() -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/postgres.sh");
    let found = Command::new(script).output()?;
    let oldest = "/usr/lib/postgresql/15/bin";
    if found.status.code() == Some(3) || !Path::new(oldest).exists() {
        let why = "install postgresql-15, and postgresql-18 or micromamba";
        return Ok(reeve_support::skip(why)?);
    }
    ensure!(found.status.success(), "{found:?}");
    let newest = String::from_utf8(found.stdout)?;
    let fleet = two_groups()
        .agent_env_of(GROUP, "REEVE_AGENT_POSTGRES__BIN_DIR", oldest)
        .agent_env_of(TARGET, "REEVE_AGENT_POSTGRES__BIN_DIR", newest.trim())
        .start()
        .await?;
    let app = upgrade_and_go_back(&fleet).await?;
    let major = "SELECT current_setting('server_version_num')::int / 10000";
    app.expect_sql("hue", major, "15").await?;
    app.expect_sql("vinh", major, "18").await?;
    app.expect("group progress vn-1", 0, &["PostgreSQL 15 to 18"])?;
    app.expect("group uncordon vn-1", 0, &[])?;
    app.expect("tenant move vinh --to vn-1", 2, &["cannot load a dump of version 18"])?;
    app.expect("group upgrade eu-1 --to vn-1", 2, &["move-back"])?;
    drop(app);
    fleet.shutdown().await
}

/// Moves `hue` and `vinh` to the target group with `group upgrade`, then moves `hue` back to the source group.
async fn upgrade_and_go_back(fleet: &Fleet) -> Result<Hospitals<'_>> {
    let app = Hospitals::new(fleet, &[]).await?;
    fleet.add_backup_stores(0).await?;
    for slug in ["hue", "vinh"] {
        app.onboard_movable(slug).await?;
    }
    let id = app.sql("vinh", "SELECT current_database()").await?;
    app.as_superuser(&id, &format!("SET ROLE {id}_ddl; {CHANGED_SINCE_15}")).await?;
    let (hue, vinh) = (app.digest("hue").await?, app.digest("vinh").await?);

    app.expect("group set-member vn-1 vn-1 --priority 0", 2, &["or `never`"])?;
    app.expect("group cordon eu-1", 0, &["cordoned"])?;
    app.expect("tenant move hue --to eu-1", 2, &["is cordoned"])?;
    app.expect("tenant create paris --region eu --channel app", 4, &["cordoned"])?;
    app.expect("group uncordon eu-1", 0, &[])?;
    let checks = ["extensions", "collations", "ICU ", "pgbackrest"];
    until("both agents' reports", TIMEOUT, async || {
        app.expect(&format!("{UPGRADE} --dry-run"), 0, &checks).map(Some)
    })
    .await?;

    // Mark a constraint as validated although existing rows violate it. The violation only shows when the dump is
    // loaded.
    let broken = "ALTER TABLE patient ADD CONSTRAINT few CHECK (id < 50) NOT VALID; \
        UPDATE pg_constraint SET convalidated = true WHERE conname = 'few'";
    app.as_superuser(&id, broken).await?;
    app.expect(UPGRADE, 8, &["1 of 2 tenants did not pass their trial", "RESTORE_DIFFERS"])?;
    let accepting = format!("{UPGRADE} --accept-differences");
    app.expect(&accepting, 2, &["one tenant at a time"])?;
    let named = ["accepted differences:", "few", "NOT VALID"];
    app.expect(
        &format!("{accepting} --tenant vinh --trial-only"),
        0,
        &["tried on eu-1; accepted differences:"],
    )?;
    let progress = app.admin.json("group progress vn-1", 0)?;
    let error = progress["tenants"][0]["error"].as_str().unwrap_or_default();
    ensure!(named.iter().all(|text| error.contains(text)), "{progress}");
    let left = "SELECT count(*) + (SELECT count(*) FROM pg_roles WHERE rolname ~ '^t_') FROM pg_database WHERE datname ~ '^t_'";
    ensure!(fleet.postgres(TARGET)?.ask("postgres", left).await? == "0");
    app.as_superuser(&id, "ALTER TABLE patient DROP CONSTRAINT few").await?;

    let report = app.admin.json(UPGRADE, 0)?;
    println!("{report:#}");
    for (index, slug) in ["hue", "vinh"].into_iter().enumerate() {
        let moved = &report["tenants"][index];
        ensure!(moved["method"] == "move" && moved["state"] == "done" && moved["wave"] == index + 1);
        ensure!(app.admin.json(&format!("tenant get {slug}"), 0)?["group"] == TARGET);
    }
    ensure!(app.admin.json("group get vn-1", 0)?["cordoned"] == true);
    app.expect_digest("vinh", &vinh).await?;

    app.expect("tenant move-back vinh --compare", 0, &["nothing that was checked has changed"])?;
    app.admit("hue", 5).await?;
    let lost =
        ["patient has 105 rows, but the backup has 100", "loses every write of hue since", "--confirm hue"];
    app.expect("tenant move-back hue", 2, &lost)?;
    app.expect(
        "tenant move-back hue --confirm hue --accept-data-loss --offline",
        0,
        &["going back to vn-1"],
    )?;
    ensure!(app.admin.json("tenant get hue", 0)?["group"] == GROUP);
    app.expect_digest("hue", &hue).await?;
    app.admit("hue", 1).await?;
    app.expect("isolation scan --all", 0, &[])?;
    Ok(app)
}
