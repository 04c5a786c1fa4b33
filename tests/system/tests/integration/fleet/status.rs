//! Tests `reeve status`, and listing tenants by health and by load, against real PostgreSQL.

use anyhow::{Context, Result, ensure};
use reeve_client::v1::{self, list_tenants_request::Order};
use reeve_local::console::Console;
use reeve_local::{Fleet, until};
use serde_json::Value;

use crate::console::person::Person;
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_and_the_tenant_list_show_tenants_that_need_attention() -> Result<()> {
    // Use three nodes, so that two of them must forward list requests to the leader.
    let fleet = Fleet::builder().regions(["vn", "eu"]).direct().start().await?;
    let app = Channel::new(&fleet, "shop", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["calm", "locked", "resting"]).await?;
    app.onboard("eu", &["berlin"]).await?;
    app.expect("tenant suspend resting", 0, &[])?;
    blocked_tenant(&app).await.context("a blocked tenant")?;
    paused_rollout(&app).context("a paused rollout")?;
    lost_host(&app).await.context("a lost host")?;
    drop(app);
    fleet.shutdown().await
}

fn slugs(listed: &Value) -> Vec<&str> {
    let tenants = listed["tenants"].as_array().into_iter().flatten();
    tenants.filter_map(|tenant| tenant["slug"].as_str()).collect()
}

fn check<'a>(status: &'a Value, name: &str) -> &'a Value {
    let mut checks = status["checks"].as_array().into_iter().flatten();
    checks.find(|check| check["name"] == name).unwrap_or(&Value::Null)
}

async fn person<'a>(app: &'a Channel<'a>, node: u64) -> Result<Person<'a>> {
    let console = Console::sign_in(app.fleet.node(node)?, app.fleet.admin()).await?;
    Ok(Person { console, app })
}

async fn blocked_tenant(app: &Channel<'_>) -> Result<()> {
    let pool = app.pool("locked").await?;
    let mut holder = pool.begin().await?;
    sqlx::raw_sql("SELECT pg_advisory_xact_lock(1)").execute(&mut *holder).await?;
    let waiter =
        tokio::spawn(async move { sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(&pool).await });
    app.eventually("tenant list --sort load", |listed| {
        slugs(listed).first() == Some(&"locked") && listed["tenants"][0]["load"]["lock_waits"] == 1
    })
    .await?;
    let status =
        app.expect("status", 0, &["locked has 1 session that waits", "reeve tenant activity locked"])?;
    ensure!(!status.contains("resting"), "the status must not list a suspended tenant");
    app.expect("tenant ls --health Warning,bad", 0, &["resting", "serving: it is suspended"])?;
    // A tenant's health is `good` only if its backups have been checked. This fleet has no backup store, so the list
    // must be empty.
    ensure!(slugs(&app.admin.json("tenant ls --health good", 0)?).is_empty());
    let found = app.admin.json("tenant ls --sort load --search LOCK --group vn-1", 0)?;
    ensure!(slugs(&found) == ["locked"], "{found}");
    app.expect("tenant ls --sort load --search lock --group eu-1", 0, &["no tenant matches"])?;
    for node in 1..=3 {
        let admin = person(app, node).await?;
        let page = admin.sees("/tenants?sort=load", 200, &["1 waiting for a lock"]).await?;
        ensure!(page.find("/tenants/locked") < page.find("/tenants/berlin"), "{page}");
        let page = admin.sees("/tenants?health=attention", 200, &["it is suspended"]).await?;
        ensure!(!page.contains("/tenants/calm"), "{page}");
    }

    let page = async |page_token: String| {
        let request = v1::ListTenantsRequest {
            page_size: 1,
            page_token,
            order: Order::LockWaits.into(),
            ..Default::default()
        };
        anyhow::Ok(app.fleet.api().tenants().list_tenants(request).await?.into_inner())
    };
    let mut last = page(String::new()).await?;
    holder.rollback().await?;
    waiter.await??;
    app.eventually("tenant ls --sort lock-waits", |listed| slugs(listed).first() == Some(&"berlin")).await?;
    let mut paged = vec![last.tenants[0].slug.clone()];
    while !last.next_page_token.is_empty() {
        last = page(last.next_page_token).await?;
        paged.push(last.tenants[0].slug.clone());
    }
    ensure!(
        paged == ["locked", "berlin", "calm", "resting"],
        "later pages must keep the order of the first request: {paged:?}"
    );
    Ok(())
}

fn paused_rollout(app: &Channel<'_>) -> Result<()> {
    app.push(&[("2_typo.sql", "ALTER TABLE patinet ADD phone text;")])?;
    app.expect("rollout start shop --canary calm --wait", 9, &[])?;
    let (_, status) = app.admin.code_and_output("status")?;
    ensure!(
        status.contains("the rollout of shop is paused") && status.contains("reeve rollout status shop"),
        "{status}"
    );
    Ok(())
}

async fn lost_host(app: &Channel<'_>) -> Result<()> {
    app.fleet.lose_host("eu-1")?;
    let status = until("the lost host in the status", TIMEOUT, async || {
        let status = app.admin.json("status", 10)?;
        let says = |name: &str, text: &str| check(&status, name).to_string().contains(text);
        ensure!(says("groups", "eu-1") && says("locks", "not checked on eu-1"), "{status}");
        ensure!(says("tenants", "reeve tenant status berlin"), "{status}");
        Ok(Some(status))
    })
    .await?;
    ensure!(status["passed"] == false && check(&status, "tenants")["result"] == "failure", "{status}");
    let bad = app.admin.json("tenant ls --health bad", 0)?;
    ensure!(slugs(&bad) == ["berlin"] && bad["tenants"][0]["load"].is_null(), "{bad}");
    app.eventually("tenant ls --sort size", |listed| slugs(listed).last() == Some(&"berlin")).await?;
    let admin = person(app, 1).await?;
    admin.sees("/tenants?health=bad", 200, &["berlin", "not checked"]).await?;

    app.fleet.node(2)?.stop().await?;
    app.fleet.node(3)?.stop().await?;
    until("the status without a quorum", TIMEOUT, async || {
        let status = app.admin.json("status --timeout 3s", 10)?;
        ensure!(check(&status, "alerts")["result"] == "not_checked", "{status}");
        ensure!(check(&status, "registry").to_string().contains("there is no leader"), "{status}");
        Ok(Some(()))
    })
    .await?;
    admin.sees("/tenants", 200, &["calm", "not checked"]).await.map(drop)
}
