//! PostgreSQL's audit records reach `reeve audit search` and a SIEM, even after crashes and outages.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use reeve_client::v1;
use reeve_local::console::Console;
use reeve_local::{Fleet, until};
use serde_json::Value;

use crate::backups::fixture::{GROUP, TIMEOUT, small_fleet};
use crate::migrations::fixture::{Channel, PATIENT};

pub(super) const FORWARD_URL: &str = "REEVE_REGISTRY_AUDIT__FORWARD__URL";

pub(super) async fn hospitals(fleet: &Fleet) -> Result<Channel<'_>> {
    let app = Channel::new(fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    fleet.add_backup_stores(0).await?;
    app.expect("backup policy --every off", 0, &[])?;
    app.onboard("vn", &["hue", "vinh"]).await?;
    Ok(app)
}

pub(super) async fn drop_table(app: &Channel<'_>, table: &str) -> Result<()> {
    app.sql("hue", &format!("CREATE TABLE {table} ()")).await?;
    app.sql("hue", &format!("DROP TABLE {table}")).await.map(drop)
}

/// Waits until a search shows exactly one DROP of this table. `is_waiting` is the expected value of the record's
/// `waiting` field, which is true until the record has been uploaded to the backup store.
pub(super) async fn finds(app: &Channel<'_>, table: &str, is_waiting: bool) -> Result<()> {
    let search = format!("audit search --tenant hue --action drop --since 1h {table}");
    app.eventually(&search, |found| {
        let events = found["events"].as_array();
        events.is_some_and(|events| events.len() == 1 && events[0]["waiting"] == is_waiting)
    })
    .await
}

/// Waits until the SIEM has received every record that a search finds now. `received` returns the SIEM's records as
/// JSON.
pub(super) async fn has_everything(
    app: &Channel<'_>,
    received: impl Fn() -> Result<Vec<String>>,
) -> Result<()> {
    let found = app.admin.json("audit search --limit 0", 0)?;
    let events = found["events"].as_array().context("no events")?;
    let id = |event: &Value| event["id"].to_string();
    let wanted: BTreeSet<String> = events.iter().map(id).collect();
    ensure!(wanted.len() == events.len() && events.len() > 20, "{found}");
    until("the SIEM to receive every record", TIMEOUT, async || {
        let mut missing = wanted.clone();
        for record in received()? {
            missing.remove(&id(&serde_json::from_str(&record)?));
        }
        ensure!(missing.is_empty(), "{missing:?}");
        Ok(Some(()))
    })
    .await
}

/// If `is_there` is false, moves the backup store's folder away, as if it were unmounted. If true, moves it back.
pub(super) fn set_store(fleet: &Fleet, is_there: bool) -> Result<()> {
    let (usual, aside) = (fleet.backup_dir("vn"), fleet.dir().join("unmounted"));
    let (from, to) = if is_there { (aside, usual) } else { (usual, aside) };
    Ok(fs::rename(from, to)?)
}

pub(super) async fn expect_no_gap(app: &Channel<'_>) -> Result<()> {
    // A search is incomplete until every member has reported to the present leader.
    app.eventually("audit search", |found| found["not_searched"].as_array().is_some_and(Vec::is_empty))
        .await?;
    for action in ["gap", "audit.gap", "tampering"] {
        app.expect(&format!("audit search --action {action}"), 0, &["No record matches"])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drop_is_found_through_an_outage_of_the_store_and_a_crash_of_the_agent() -> Result<()> {
    let siem = tempfile::tempdir()?;
    let file = siem.path().join("mounted-later/audit.jsonl");
    let url = format!("file://{}", file.display());
    let fleet = small_fleet().node_env(FORWARD_URL, &url).start().await?;
    let app = hospitals(&fleet).await?;

    drop_table(&app, "first_table").await?;
    finds(&app, "first_table", false).await?;
    app.expect("audit search --tenant vinh first_table", 0, &["No record matches"])?;
    let console = Console::sign_in(fleet.node(1)?, fleet.admin()).await?;
    let page = console.get("/audit?tenant=hue&action=drop&since=1h").await?;
    ensure!(page.body().contains("DROP TABLE first_table"), "{}", page.body());
    let request = v1::CreateApiTokenRequest {
        name: "siem".into(),
        role: v1::Role::Auditor.into(),
        ..Default::default()
    };
    let token = fleet.api().identities().create_api_token(request).await?.into_inner().token;
    let url = format!("{}/v1/audit/events?tenant=hue&action=drop", fleet.node(1)?.web_url());
    let rest = reeve_storage::http_client::builder(&url.parse()?, "".as_ref(), TIMEOUT)
        .map_err(anyhow::Error::msg)?;
    let body = rest.build()?.get(url).bearer_auth(token).send().await?.text().await?;
    ensure!(body.contains("DROP TABLE first_table"), "{body}");

    let psql = "psql hue --read-only --reason ticket-7";
    let output = app.admin.command(psql).args(["--", "-XAtc", "SELECT 'Lan' FROM patient"]).output()?;
    ensure!(output.status.success(), "{output:?}");
    let read = "audit search --person admin --log postgres --action select patient";
    app.eventually(read, |found| found["events"][0]["tenant"] == "hue").await?;

    set_store(&fleet, false)?;
    drop_table(&app, "during_outage").await?;
    finds(&app, "during_outage", true).await?;
    app.expect("audit search", 10, &["not searched:", "PostgreSQL's records in store"])?;
    let agent = fleet.agent(GROUP)?;
    let hue = app.admin.json("tenant get hue", 0)?;
    let database = hue["id"].as_str().context("no id")?;
    agent.kill9_and_keep_down()?;
    until("the registry to notice that the agent is down", TIMEOUT, async || {
        let members = fleet.replication(GROUP).await?.members;
        Ok((members[0].role() != v1::MemberRole::Primary).then_some(()))
    })
    .await?;
    // Connect to PostgreSQL directly, because `app.sql` would wait for the registry to name a primary.
    for sql in ["CREATE TABLE without_agent ()", "DROP TABLE without_agent"] {
        agent.postgres().ask(database, sql).await?;
    }
    agent.start()?;
    finds(&app, "without_agent", true).await?;
    set_store(&fleet, true)?;
    for table in ["first_table", "during_outage", "without_agent"] {
        finds(&app, table, false).await?;
    }
    expect_no_gap(&app).await?;

    app.expect("tenant delete hue --confirm hue --no-backup", 0, &[])?;
    finds(&app, "first_table", false).await?;
    app.expect("audit search --tenant hue --action tenant", 0, &["tenant.create", "tenant.delete"])?;

    fs::create_dir(file.parent().context("no folder")?)?;
    has_everything(&app, || Ok(fs::read_to_string(&file)?.lines().map(str::to_owned).collect())).await?;
    ensure!(!fs::read_to_string(&file)?.contains("'Lan'"));
    drop(app);
    fleet.shutdown().await
}
