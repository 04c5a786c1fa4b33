//! Tests that Reeve detects a database that rejects logins, and flags the tenant as not ready to clients and
//! operators. The flag clears automatically when logins succeed again.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::Selector;
use reeve_client::v1;
use reeve_local::{Fleet, tenants, until};
use reeve_proto::error::Reason;
use serde_json::Value;

use crate::fixtures::SMALL_EHR;
use crate::fixtures::admin::{Admin, onboard};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The grade and the message of a condition in `tenant status`.
fn condition(status: &Value, name: &str) -> Option<(String, String)> {
    let all = status["health"]["conditions"].as_array()?;
    let one = all.iter().find(|one| one["name"] == name)?;
    Some((one["grade"].as_str()?.to_owned(), one["told"].as_str()?.to_owned()))
}

async fn page(admin: &Admin<'_>, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    until(what, TIMEOUT, async || Ok(Some(admin.json("tenant status cho-ray", 0)?).filter(&holds))).await
}

/// Resolves the tenant on every node, to cover the followers as well as the leader.
async fn resolve(fleet: &Fleet, require_ready: bool) -> Result<Vec<Result<v1::Resolution, tonic::Status>>> {
    let mut answers = Vec::new();
    for node in fleet.nodes() {
        let request = v1::ResolveRequest {
            claim: Some(reeve_convert::claim(Selector::parse("cho-ray.example")?.claim())),
            require_ready,
            ..Default::default()
        };
        let answer = node.api().resolver().resolve(request).await;
        answers.push(answer.map(|answer| answer.into_inner().resolution.unwrap_or_default()));
    }
    Ok(answers)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_that_rejects_logins_is_flagged_to_clients_and_operators() -> Result<()> {
    let settings: toml::Table = toml::from_str("[health]\nevery_s = 1\n[isolation]\nevery_s = 1\n")?;
    let fleet = Fleet::builder()
        .nodes(3)
        .regions(["vn"])
        .schema("ehr", SMALL_EHR)
        .agent_settings(settings)
        .start()
        .await?;
    let admin = Admin::of(&fleet)?;
    let made = onboard(&fleet, "cho-ray").await?;
    let tenant = made.tenant_id;

    // Run an integrity check by hand, because the first scheduled check would not start for another minute.
    let (code, checked) = admin.code_and_output("integrity check cho-ray")?;
    ensure!(code == Some(0), "{checked}");

    // Every condition becomes good except `backup`, because this fleet takes no backups.
    let well = page(&admin, "the conditions to be good", |status| {
        let all = status["health"]["conditions"].as_array();
        all.is_some_and(|all| all.iter().all(|one| one["name"] == "backup" || one["grade"] == "good"))
    })
    .await?;
    ensure!(well["health"]["grade"] == "unknown", "{well}");
    let (_, message) = condition(&well, "ready").context("no `ready` condition")?;
    ensure!(message.starts_with("logged in as the tenant over TLS in "), "{message}");
    let (_, message) = condition(&well, "upkeep").context("no `upkeep` condition")?;
    ensure!(message.contains("MiB") && message.contains("xid age"), "{message}");
    let (code, table) = admin.code_and_output("tenant status cho-ray")?;
    ensure!(code == Some(0) && table.contains("health: not verified: backup"), "{table}");

    let service = fleet.service_client("ehr", &[]).await?;
    service.ready().await?;
    ensure!(tenants::wait_resolved(&service, "cho-ray.example").await?.not_ready.is_none());

    let postgres = fleet.agent("vn-1")?.postgres().clone();
    let role = format!("{tenant}_a");
    postgres.ask("postgres", &format!("ALTER ROLE {role} NOLOGIN")).await?;
    let bad = page(&admin, "the refused login to be detected", |status| {
        condition(status, "ready").is_some_and(|(grade, _)| grade == "bad")
    })
    .await?;
    let (grade, message) = condition(&bad, "ready").context("no `ready` condition")?;
    ensure!(grade == "bad" && message.contains("login refused") && message.contains("28000"), "{message}");
    let (_, table) = admin.code_and_output("tenant status cho-ray")?;
    ensure!(table.contains("health: FAILING: ready") && table.contains("✗  ready"), "{table}");
    // Clients see the `not_ready` flag, whether they watch the tenant or call `Resolve`. The call still returns the
    // endpoint, unless the request sets `require_ready`.
    until("the service to see the flag", TIMEOUT, async || {
        let resolution = tenants::wait_resolved(&service, "cho-ray.example").await?;
        Ok(resolution.not_ready.clone())
    })
    .await?;
    for answer in resolve(&fleet, false).await? {
        let not_ready = answer?.not_ready.context("not flagged")?;
        ensure!(not_ready.cause() == v1::not_ready::Cause::TurnedAway, "{not_ready:?}");
    }
    for node in fleet.nodes() {
        for require_ready in [false, true] {
            let request = v1::BatchResolveRequest {
                claims: ["cho-ray.example", "nowhere.example"]
                    .map(Selector::domain)
                    .into_iter()
                    .map(|selector| Ok(reeve_convert::claim(selector?.claim())))
                    .collect::<Result<Vec<_>>>()?,
                require_ready,
                ..Default::default()
            };
            let items = node.api().resolver().batch_resolve(request).await?.into_inner().items;
            let message: Vec<_> =
                items.iter().map(|item| (item.resolution.is_some(), item.reason())).collect();
            let hers = match require_ready {
                true => (false, Reason::TenantNotReady),
                false => (true, Reason::Unspecified),
            };
            ensure!(message == [hers, (false, Reason::TenantNotFound)], "{message:?}");
        }
    }
    for answer in resolve(&fleet, true).await? {
        let refused = answer.err().context("a tenant that is not ready was resolved")?;
        let info = reeve_proto::error::info(&refused);
        ensure!(
            info.reason == Reason::TenantNotReady
                && info.metadata.get("cause").is_some_and(|cause| cause == "CAUSE_TURNED_AWAY"),
            "{refused:?}"
        );
    }

    postgres.ask("postgres", &format!("ALTER ROLE {role} LOGIN")).await?;
    page(&admin, "the tenant to recover", |status| status["health"]["grade"] == "unknown").await?;
    for answer in resolve(&fleet, true).await? {
        ensure!(answer?.not_ready.is_none());
    }
    // Write an epoch into the agent's `fence.json` that is higher than any epoch the registry has issued. The tenant
    // must then be reported as not ready.
    let agent = fleet.agent("vn-1")?;
    agent.kill9()?;
    std::fs::write(agent.config().with_file_name("agent/fence.json"), r#"{"vn-1":99}"#)?;
    agent.start()?;
    page(&admin, "the later epoch to be noticed", |status| {
        condition(status, "ready")
            .is_some_and(|(grade, message)| grade == "bad" && message.contains("epoch 99"))
    })
    .await?;
    // A `tenant.readiness` record is written only when readiness changes, so consecutive records must differ.
    let records = admin.json("audit tail --shard fleet --limit 200", 0)?;
    let all = records["records"].as_array().cloned().unwrap_or_default();
    let turned = all.iter().filter(|one| one["action"] == "tenant.readiness");
    let turned: Vec<&str> = turned.filter_map(|one| one["reason"].as_str()).collect();
    ensure!(turned.len() >= 2 && turned.windows(2).all(|two| two[0] != two[1]), "{turned:?}");
    service.close().await;
    fleet.shutdown().await
}
