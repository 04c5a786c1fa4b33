//! Tests the operator's commands for online moves: dry runs, consequences, and the choice of when
//! the tenant switches to the target.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_local::console::Console;
use reeve_local::until;

use crate::console::person::Person;
use crate::online::{
    Hospitals, SOURCE, TARGET, TIMEOUT, expect_group, expect_no_leftovers, operation, start_move, two_groups,
    wait_ready, with_tenant,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_moves_each_tenant_as_the_dry_run_predicted() -> Result<()> {
    let fleet = two_groups().start().await?;
    let app = with_tenant(&fleet).await?;
    app.onboard_movable("vinh").await?;
    add_obstacle(&app, "vinh").await?;
    bad_flags_are_refused(&app).context("flags")?;
    dry_runs(&app).await.context("dry runs")?;
    limits_prevent_an_offline_move(&app).await.context("limits")?;
    other_settings_need_no_flag(&app).context("settings")?;
    drain(&app).await.context("drain")?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_online_move_waits_for_a_manual_switch_or_the_maintenance_window() -> Result<()> {
    let fleet = two_groups().start().await?;
    let app = with_tenant(&fleet).await?;
    cancel(&app).await.context("cancel")?;
    manual_switch_and_back(&app).await.context("manual switch")?;
    window_and_rollout(&app).await.context("window")?;
    switch_in_the_console(&app).await.context("console")?;
    drop(app);
    fleet.shutdown().await
}

/// The name of the schema that [`add_obstacle`] creates. A tenant that has this schema cannot move online. The tests
/// look for this name in the CLI's explanation.
pub(super) const OBSTACLE: &str = "_reeve_move";

pub(super) async fn add_obstacle(app: &Hospitals<'_>, slug: &str) -> Result<()> {
    let id = app.sql(slug, "SELECT current_database()").await?;
    let sql = format!("SET ROLE {id}_ddl; CREATE SCHEMA _reeve_move");
    app.sql(slug, &sql).await.map(drop)
}

fn bad_flags_are_refused(app: &Hospitals<'_>) -> Result<()> {
    for (flags, expected) in [
        ("--offline --switch manual", "cannot be used with"),
        ("--max-pause 0s", "100ms to 7d"),
        ("--max-pause soon", "is not a duration"),
        ("--transaction-wait 1h", "--transaction-wait"),
    ] {
        app.expect(&format!("tenant move hue --to eu {flags}"), 2, &[expected])?;
    }
    app.expect("tenant switch hue", 4, &["hue was not switched"]).map(drop)
}

async fn dry_runs(app: &Hospitals<'_>) -> Result<()> {
    let online = ["from vn-1 to eu-1", "an online move pauses it for about", "follow changes"];
    app.expect("tenant move hue --to eu --dry-run", 0, &online)?;
    let offline =
        ["an offline move refuses its writes for about", "freeze writes", "(accepted by --offline)"];
    app.expect("tenant move hue --to eu --offline --dry-run", 0, &offline)?;
    app.expect("tenant move vinh --to eu --dry-run", 4, &["needs --offline", OBSTACLE])?;

    let report = app.admin.json("group drain vn-1 --to eu --dry-run", 4)?;
    let (hue, vinh) = (&report["tenants"][0], &report["tenants"][1]);
    ensure!(hue["online"] == true && hue["expected_pause_ms"].is_u64(), "{report}");
    ensure!(vinh["online"] == false && vinh["obstacles"].to_string().contains(OBSTACLE), "{report}");
    until("both agents' reports", TIMEOUT, async || {
        let shown = ["online, pause about", "vinh: it needs --offline", OBSTACLE];
        app.expect("group upgrade vn-1 --to eu-1 --dry-run", 4, &shown).map(Some)
    })
    .await?;
    expect_group(app, "hue", SOURCE)?;
    expect_no_leftovers(app, "hue").await
}

async fn limits_prevent_an_offline_move(app: &Hospitals<'_>) -> Result<()> {
    // The pause of an offline move is estimated from the tenant's size. Take a backup, which measures that size.
    app.back_up("vinh").await?;
    let limited = "tenant move vinh --to eu --max-pause 4s";
    app.expect(&format!("{limited} --dry-run"), 4, &["exceeds --max-pause", OBSTACLE])?;
    let output = app.expect(limited, 8, &["PAUSE_TOO_LONG", OBSTACLE])?;
    ensure!(!output.contains("▸ copy"), "{output}");
    let refused = ["1 of 2 tenants would not move", "vinh: the expected pause"];
    app.expect("group drain vn-1 --to eu --max-pause 4s --dry-run", 4, &refused)?;
    let manual = "tenant move vinh --to eu --switch manual";
    app.expect(&format!("{manual} --dry-run"), 4, &["needs an online move"])?;
    app.expect(manual, 8, &[OBSTACLE])?;
    app.expect("tenant move vinh --to eu", 8, &["ONLINE_NOT_POSSIBLE", "needs --offline", OBSTACLE])?;
    expect_group(app, "vinh", SOURCE)
}

fn other_settings_need_no_flag(app: &Hospitals<'_>) -> Result<()> {
    app.expect("group config set vn-1 timezone=Asia/Ho_Chi_Minh", 0, &[])?;
    app.expect("group config set eu-1 default_text_search_config=pg_catalog.german", 0, &[])?;
    let shown = app.expect("tenant move hue --to eu --dry-run", 0, &[])?;
    ensure!(!shown.contains("needs --allow-other-settings"), "{shown}");
    Ok(())
}

async fn drain(app: &Hospitals<'_>) -> Result<()> {
    let (hue, vinh) = (app.digest("hue").await?, app.digest("vinh").await?);
    let command = "group drain vn-1 --to eu --timeout 120s";
    let report = app.admin.json(command, 8)?;
    let (online, stays) = (&report["tenants"][0], &report["tenants"][1]);
    ensure!(online["moved"] == true && online["online"] == true && online["paused_ms"].is_u64(), "{report}");
    ensure!(stays["moved"] == false && stays["error"].to_string().contains("needs --offline"), "{report}");
    app.expect("group progress vn-1", 0, &["online, paused", OBSTACLE])?;
    expect_group(app, "vinh", SOURCE)?;

    // A suspended tenant has no outage to accept.
    app.expect("tenant suspend vinh --reason test", 0, &[])?;
    let report = app.admin.json(command, 0)?;
    app.expect("tenant resume vinh", 0, &[])?;
    let offline = &report["tenants"][0];
    ensure!(offline["moved"] == true && offline["online"] == false, "{report}");
    let fallback = offline["operation"].as_str().context("no operation")?;
    app.expect(&format!("op get {fallback}"), 0, &["why offline", OBSTACLE, "freeze writes"])?;
    for (slug, digest) in [("hue", hue), ("vinh", vinh)] {
        expect_group(app, slug, TARGET)?;
        app.expect_digest(slug, &digest).await?;
        app.expect_sql(slug, "SHOW timezone", "Asia/Ho_Chi_Minh").await?;
        app.expect_sql(slug, "SHOW default_text_search_config", "pg_catalog.simple").await?;
        let shown = app.expect(&format!("tenant get {slug}"), 0, &["Asia/Ho_Chi_Minh"])?;
        ensure!(!shown.contains("datestyle"), "a value that both groups have was set: {shown}");
    }
    app.expect(&format!("op get {fallback} -o json"), 0, &["timezone = 'Asia/Ho_Chi_Minh'"])?;
    app.expect("isolation scan hue", 0, &[])?;
    expect_no_leftovers(app, "hue").await
}

async fn cancel(app: &Hospitals<'_>) -> Result<()> {
    let started = start_move(app, "hue --to eu --switch manual").await?;
    wait_ready(app, &started.id).await?;
    app.expect(&format!("op cancel {}", started.id), 0, &["CANCELLED"])?;
    expect_group(app, "hue", SOURCE)?;
    app.admit("hue", 1).await?;
    expect_no_leftovers(app, "hue").await
}

async fn manual_switch_and_back(app: &Hospitals<'_>) -> Result<()> {
    let ready = ["online move, with a pause of about", "has not moved yet", "reeve tenant switch hue"];
    app.expect("tenant move hue --to eu --switch manual", 0, &ready)?;
    app.expect("tenant status hue", 0, &["from vn-1 to eu-1, online", "ready: lag", "waits for"])?;
    app.expect("tenant switch hue --dry-run", 0, &["would switch"])?;

    // The move has already taken its initial dump, so these rows can reach the target only by replication.
    app.admit("hue", 7).await?;
    let at_switch = app.digest("hue").await?;
    expect_group(app, "hue", SOURCE)?;
    let switched = app.admin.json("tenant switch hue --timeout 120s", 0)?;
    ensure!(switched["state"] == "done" && switched["move_status"]["paused_ms"].is_u64(), "{switched}");
    expect_group(app, "hue", TARGET)?;
    app.expect_digest("hue", &at_switch).await?;

    app.admit("hue", 3).await?;
    let back = "tenant move-back hue --confirm hue";
    app.expect(back, 4, &["every write since", "(--accept-data-loss)", "(--offline)"])?;
    app.expect(&format!("{back} --accept-data-loss --offline"), 0, &[])?;
    expect_group(app, "hue", SOURCE)?;
    app.expect_digest("hue", &at_switch).await
}

async fn window_and_rollout(app: &Hospitals<'_>) -> Result<()> {
    let hour = (jiff::Timestamp::now().as_second() / 3600 + 12) % 24;
    app.expect(&format!("group maintenance vn-1 --window {hour:02}:00-{hour:02}:30"), 0, &[])?;
    let started = start_move(app, "hue --to eu").await?;
    wait_ready(app, &started.id).await?;
    let (code, output) = app.admin.code_and_output(&format!("op watch {} --timeout 1s", started.id))?;
    ensure!(code == Some(7) && output.contains("maintenance window"), "{output}");

    app.push(&[("2_lab.sql", "CREATE TABLE lab (id int PRIMARY KEY);")])?;
    app.expect("rollout start app --no-wait", 0, &[])?;
    // The rollout must not migrate the tenant during the move. Give the rollout time to act before checking.
    tokio::time::sleep(Duration::from_secs(2)).await;
    app.expect_versions("hue=1")?;
    ensure!(operation(app, &started.id).await?.state() == State::Running);
    expect_group(app, "hue", SOURCE)?;

    app.expect("group maintenance vn-1 --window any", 0, &[])?;
    app.expect(&format!("op wait {}", started.id), 0, &["paused"])?;
    expect_group(app, "hue", TARGET)?;
    until("the rollout", TIMEOUT, async || app.expect_versions("hue=2").map(Some)).await?;
    app.expect_sql("hue", "SELECT count(*) FROM lab", "0").await
}

async fn switch_in_the_console(app: &Hospitals<'_>) -> Result<()> {
    let console = Console::sign_in(app.fleet.node(1)?, app.fleet.admin()).await?;
    let admin = Person { console, app };
    let started = start_move(app, "hue --to vn --switch manual --queue").await?;
    wait_ready(app, &started.id).await?;
    let operation_page = format!("/operations/{}", started.id);
    for path in ["/tenants/hue", operation_page.as_str()] {
        let page = admin.sees(path, 200, &["eu-1 → vn-1", "ready", "Lag"]).await?;
        ensure!(page.contains("/tenants/hue/switch"), "{path} has no button");
    }
    admin.changes("/tenants/hue/switch", &[], "hue", &["reeve tenant switch hue"]).await?;
    let page = admin.sees(&operation_page, 200, &["Observed pause"]).await?;
    ensure!(!page.contains("/tenants/hue/switch"), "a finished move still has the switch button");
    expect_group(app, "hue", SOURCE)
}
