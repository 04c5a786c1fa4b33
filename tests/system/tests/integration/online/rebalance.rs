//! Tests of `reeve rebalance`: how the CLI and the console show the plan, and how the command moves tenants.

use anyhow::{Context, Result, ensure};
use reeve_client::v1;
use reeve_local::console::Console;

use crate::console::person::Person;
use crate::fixtures::pty::Terminal;
use crate::online::commands::{OBSTACLE, add_obstacle};
use crate::online::{Hospitals, SOURCE, TARGET, expect_group, expect_no_leftovers, two_groups, with_tenant};

/// An empty database takes about 8 MB. With a minimum gap of 4 MB, one extra database makes two groups uneven.
const REBALANCE: &str = "rebalance --min-size-gap 4MB";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebalance_makes_only_online_moves_and_a_second_run_moves_nothing() -> Result<()> {
    let fleet = two_groups().start().await?;
    let app = with_tenant(&fleet).await?;
    app.onboard_movable("vinh").await?;
    add_obstacle(&app, "vinh").await?;
    let is_measured = |plan: &serde_json::Value| plan["groups"][1]["before"]["tenants"] == 2;
    app.eventually("rebalance --dry-run", |plan| {
        is_measured(plan) && plan["groups"][0]["left_out"].is_null()
    })
    .await?;
    bad_input_is_refused(&app).await.context("bad input")?;
    nothing_moves_offline(&app).context("offline")?;
    a_forbidden_tenant_stays(&app).context("policy")?;
    an_approval_keeps_its_tenant_in_the_plan(&app).await.context("approval")?;
    in_the_console(&app).await.context("console")?;
    dry_run_and_question(&app).context("dry run")?;

    let digest = app.digest("hue").await?;
    let done = app.admin.json(&format!("{REBALANCE} --timeout 120s"), 0)?;
    let [moved] = done["moves"].as_array().context("no moves")?.as_slice() else {
        anyhow::bail!("{done}");
    };
    ensure!(moved["slug"] == "hue" && moved["outcome"] == "moved" && moved["paused_ms"].is_u64(), "{done}");
    expect_group(&app, "hue", TARGET)?;
    expect_group(&app, "vinh", SOURCE)?;
    app.expect_digest("hue", &digest).await?;
    expect_no_leftovers(&app, "hue").await?;
    app.expect(REBALANCE, 0, &["no move is proposed: 2 of 2 groups were compared"])?;
    drop(app);
    fleet.shutdown().await
}

async fn bad_input_is_refused(app: &Hospitals<'_>) -> Result<()> {
    for (flags, code, expected) in [
        ("--tolerance 0", 2, "from 1 to 90"),
        ("--max-pause 1ms --dry-run", 2, "100ms to 7d"),
        ("--min-size-gap 5", 2, "with a unit"),
        ("--exclude hue,missing", 3, "missing"),
    ] {
        app.expect(&format!("rebalance {flags}"), code, &[expected])?;
    }
    let request = v1::GetRebalancePlanRequest { region: "mars".to_owned(), ..Default::default() };
    let refused = app.fleet.api().usage().get_rebalance_plan(request).await;
    ensure!(refused.is_err_and(|status| status.message().contains("mars")));
    Ok(())
}

fn nothing_moves_offline(app: &Hospitals<'_>) -> Result<()> {
    let stays = ["no move is proposed", "vinh stays: its move cannot be online", OBSTACLE, "Still uneven"];
    app.expect(&format!("{REBALANCE} --exclude hue"), 0, &stays)?;
    app.expect("tenant move vinh --to eu --online-only", 8, &["ONLINE_NOT_POSSIBLE", OBSTACLE])?;
    expect_group(app, "vinh", SOURCE)
}

fn a_forbidden_tenant_stays(app: &Hospitals<'_>) -> Result<()> {
    let rule =
        "forbid(principal, action == Action::\"tenant.move\", resource) when { resource.slug == \"hue\" };";
    app.write(&[(".stay.cedar", rule)])?;
    app.expect(&format!("policy apply {}/.stay.cedar --name stay", app.folder()), 0, &[])?;
    let stays = ["no move is proposed", "hue stays: policy stay forbids you"];
    let shown = app.expect(&format!("{REBALANCE} --dry-run"), 0, &stays)?;
    ensure!(!shown.contains("offline") && !shown.contains("excluded"), "{shown}");
    app.expect("policy rm stay", 0, &[]).map(drop)
}

async fn an_approval_keeps_its_tenant_in_the_plan(app: &Hospitals<'_>) -> Result<()> {
    let proposed = async || -> Result<String> {
        let request = v1::GetRebalancePlanRequest { min_size_gap_bytes: 4 << 20, ..Default::default() };
        let plan = app.fleet.api().usage().get_rebalance_plan(request).await?;
        Ok(plan.into_inner().moves.pop().context("no move")?.slug)
    };
    let other = if proposed().await? == "hue" { "vinh" } else { "hue" };
    let rule = "forbid(principal, action == Action::\"tenant.move\", resource) unless { context.approved };";
    app.write(&[(".ask.cedar", rule)])?;
    app.expect(&format!("policy apply {}/.ask.cedar --name ask", app.folder()), 0, &[])?;
    app.expect(&format!("tenant move {other} --to eu"), 5, &["APPROVAL_REQUIRED"])?;
    ensure!(proposed().await? == other);
    app.expect("policy rm ask", 0, &[]).map(drop)
}

async fn in_the_console(app: &Hospitals<'_>) -> Result<()> {
    let console = Console::sign_in(app.fleet.node(1)?, app.fleet.admin()).await?;
    let admin = Person { console, app };
    ensure!(admin.sees("/groups", 200, &[]).await?.contains("href=\"/rebalance\""));
    admin.sees("/rebalance", 200, &["No move is proposed", SOURCE, TARGET]).await?;
    let query = "/rebalance?min_size_gap_mib=4";
    admin
        .sees(query, 200, &["vn-1 → eu-1", "vn-1 holds", "2 → 1", "reeve rebalance --min-size-gap 4MB"])
        .await?;
    admin.sees("/rebalance?tolerance=much", 400, &["whole number"]).await.map(drop)
}

fn dry_run_and_question(app: &Hospitals<'_>) -> Result<()> {
    let proposed = ["1 tenant (", "hue vn-1 eu-1", "nothing was changed", "0 → 1"];
    app.expect(&format!("{REBALANCE} --tolerance 10% --dry-run"), 0, &proposed)?;
    let mut terminal = Terminal::run(120, &mut app.admin.command(REBALANCE))?;
    terminal.wait_for("Begin? [y/N]")?;
    terminal.types("n")?;
    let (code, text) = terminal.ended()?;
    ensure!(code == Some(2) && text.contains("no tenant was moved"), "{code:?}: {text}");
    expect_group(app, "hue", SOURCE)
}
