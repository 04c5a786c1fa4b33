//! A snapshot, or the data folder of a stale node, lacks the latest changes. These tests recover those changes from
//! the signed records that agents store.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_client::{Access, v1};
use reeve_convert::signed_record::{RecordExport, read};
use reeve_domain::cluster::agent_record::StatementBody;
use reeve_domain::tenant::Status;
use reeve_local::{Fleet, tenants, until};
use serde_json::Value;

use crate::fixtures::SMALL_EHR;
use crate::fixtures::recovery::{self, RecoveryFixture, TIMEOUT, reeve, reeve_owned};

const KEPT: [&str; 2] = ["before", "behind"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_after_a_snapshot_are_recovered_from_the_agents_records() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).schema("ehr", SMALL_EHR).direct().start().await?;
    let ashes = RecoveryFixture::of(&fleet)?;
    onboard(&fleet, "before").await?;
    let departing = onboard(&fleet, "leaving").await?;
    let file = ashes.dir().join("hospital.snapshot");
    reeve(&ashes, "cluster snapshot save", &[&file])?;
    onboard(&fleet, "behind").await?;
    offboard(&fleet, &departing).await?;
    let seen = recovery::newest_revision(&fleet).await?;
    let folder = ashes.dir().join("told");
    std::fs::create_dir(&folder)?;
    // Deleting the tenant `leaving` was the last change, so the export is complete once it has a record of that
    // deletion.
    let exported = until("the agent to store all records", TIMEOUT, async || {
        let export = export(&fleet, &folder)?;
        let mut all = export.records.iter().filter_map(|signed| read(signed).ok());
        let is_gone = all.any(|exported| matches!(exported.body, StatementBody::Gone(_)));
        Ok(is_gone.then_some(export))
    })
    .await?;
    fleet.nodes().iter().try_for_each(|node| node.kill9())?;
    ashes.lose_everything(&fleet)?;
    let again = export(&fleet, &folder)?;
    ensure!(again == exported, "the export changed after the registry was lost");

    let args_for = |dir: &str, records: &Path| -> Vec<PathBuf> {
        let records = ["--records".into(), records.to_owned()];
        [vec![file.clone()], ashes.target(&fleet, dir).owned(), records.into()].concat()
    };
    let forged = forge(&ashes, &exported)?;
    let odd = reeve_owned(&ashes, &[], "cluster snapshot restore", &args_for("forged", &forged))?;
    let refused = odd["heard"]["refused"].as_array().context("no list")?;
    ensure!(refused.len() == exported.records.len(), "{odd}");
    ensure!(odd["heard"]["records"] == 0, "{odd}");
    let mutant = [("REEVE_MUTANT", "restore_takes_unsigned")];
    let odd = reeve_owned(&ashes, &mutant, "cluster snapshot restore", &args_for("odd", &forged))?;
    ensure!(
        odd["heard"]["records"] != 0,
        "the injected bug must make the restore accept forged records: {odd}"
    );

    let made = reeve_owned(&ashes, &[], "cluster snapshot restore", &args_for("new", &folder))?;
    ensure!(made["revision"].as_u64() > Some(seen), "{made}");
    ensure!(fate(&made, "behind") == Some("came back"), "{made}");
    ensure!(fate(&made, "leaving") == Some("fenced"), "{made}");
    ensure!(made["heard"]["refused"].as_array().is_some_and(Vec::is_empty), "{made}");
    let _first = ashes.start_restored(&made)?;

    let service = until("the restored node to enroll a service", TIMEOUT, async || {
        Ok(fleet.service_client("after", &[]).await.ok())
    })
    .await?;
    for slug in KEPT {
        recovery::resolved_at(&fleet, &domain(slug)).await?;
        let resolution = tenants::wait_resolved(&service, &domain(slug)).await?;
        let pool = service.pool(&resolution, Access::Write).await?;
        let database: String = sqlx::query_scalar("SELECT current_database()::text").fetch_one(&pool).await?;
        ensure!(database == resolution.tenant.as_str(), "{slug}: {database}");
    }
    service.close().await;

    // An operator sees why the tenant is fenced, and deletes it.
    let exported = reeve(&ashes, "tenant status", &[Path::new("leaving")])?;
    let why = exported["tenant"]["fenced_because"][0].as_str();
    ensure!(why.is_some_and(|why| why.contains("recorded its deletion")), "{exported}");
    let gone = [Path::new("leaving"), Path::new("--confirm"), Path::new("leaving"), Path::new("--no-backup")];
    recovery::text(&ashes, "tenant delete", &gone)?;
    let export = ashes.dir().join("audit.jsonl");
    reeve(&ashes, "audit export", &[&export])?;
    reeve(&ashes, "audit verify", &[&export])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_missing_from_a_stale_data_folder_are_recovered_from_the_agents_records() -> Result<()> {
    let fleet = Fleet::builder().regions(["vn"]).schema("ehr", SMALL_EHR).direct().start().await?;
    let ashes = RecoveryFixture::of(&fleet)?;
    onboard(&fleet, "before").await?;
    // One follower stays down from here on. In the end, only its stale folder survives.
    let leader = fleet.leader().await?.id();
    let survivor = fleet.nodes().iter().find(|node| node.id() != leader);
    let survivor = survivor.context("no follower")?;
    until("the follower to catch up", TIMEOUT, async || {
        let newest = recovery::newest_revision(&fleet).await?;
        Ok((recovery::revision_of(survivor).await? >= newest).then_some(()))
    })
    .await?;
    survivor.kill9()?;
    let behind = onboard(&fleet, "behind").await?;
    let seen = recovery::revision_of(fleet.leader().await?).await?;
    let folder = ashes.dir().join("told");
    std::fs::create_dir(&folder)?;
    until("the agent to store all records", TIMEOUT, async || {
        let export = export(&fleet, &folder)?;
        let mut all = export.records.iter().filter_map(|signed| read(signed).ok());
        let is_active = |body: &StatementBody| match body {
            StatementBody::Hosts(hosted) => hosted.id.as_str() == behind && hosted.status == Status::Active,
            StatementBody::Group(_) | StatementBody::Gone(_) => false,
        };
        Ok(all.any(|exported| is_active(&exported.body)).then_some(()))
    })
    .await?;
    fleet.nodes().iter().try_for_each(|node| node.kill9())?;
    ashes.lose_all_but(&fleet, survivor.id())?;

    let data = survivor.data_dir().to_owned();
    let args_for = |dir: &str| -> Vec<PathBuf> {
        let flag: Vec<PathBuf> = vec!["--data-dir".into(), data.clone()];
        [flag, ashes.target_away_from(&fleet, dir, survivor.id()).owned()].concat()
    };
    let without_records = reeve_owned(&ashes, &[], "cluster recover", &args_for("alone"))?;
    ensure!(without_records["tenants"] == 1, "the stale folder must have one tenant: {without_records}");
    let exported = [args_for("new"), vec!["--records".into(), folder]].concat();
    let made = reeve_owned(&ashes, &[], "cluster recover", &exported)?;
    ensure!(made["revision"].as_u64() > Some(seen), "the revision is not above {seen}: {made}");
    ensure!(fate(&made, "behind") == Some("came back"), "{made}");
    ensure!(made["tenants"] == 2, "{made}");
    ensure!(made["heard"]["refused"].as_array().is_some_and(Vec::is_empty), "{made}");
    let _first = ashes.start_restored(&made)?;
    for slug in KEPT {
        ensure!(
            recovery::resolved_at(&fleet, &domain(slug)).await? > seen,
            "{slug} resolved at an old revision"
        );
    }
    Ok(())
}

fn domain(slug: &str) -> String {
    format!("{slug}.example")
}

async fn onboard(fleet: &Fleet, slug: &str) -> Result<String> {
    let order = tenants::order(slug, &domain(slug), "vn", "ehr");
    let operation = tenants::create(fleet.api(), order).await?;
    let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    ensure!(ended.state() == v1::operation::State::Done, "{ended:?}");
    Ok(operation.tenant_id)
}

async fn offboard(fleet: &Fleet, tenant: &str) -> Result<()> {
    let request = v1::DeleteTenantRequest {
        tenant: tenant.to_owned(),
        confirm: "leaving".to_owned(),
        request_id: reeve_client::request_id(),
        skip_backup: true,
        ..Default::default()
    };
    let answer = fleet.api().tenants().delete_tenant(request).await?.into_inner();
    let operation = answer.operation.context("no operation")?;
    let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    ensure!(ended.state() == v1::operation::State::Done, "{ended:?}");
    Ok(())
}

/// Runs `reeve-agent records export` while the agent is running, as an operator would.
fn export(fleet: &Fleet, folder: &Path) -> Result<RecordExport> {
    let agent = fleet.agents().first().context("no agent")?;
    let file = folder.join("vn.records");
    let ran = Command::new(reeve_local::Binaries::find()?.agent)
        .arg("--config")
        .arg(agent.config())
        .args(["records", "export"])
        .arg(&file)
        .output()?;
    ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    Ok(RecordExport::from_bytes(&std::fs::read(&file)?)?)
}

/// Writes a copy of the records with invalid signatures, and returns its folder.
fn forge(ashes: &RecoveryFixture, exported: &RecordExport) -> Result<PathBuf> {
    let mut forged = exported.clone();
    for record in &mut forged.records {
        record.signature.reverse();
    }
    let folder = ashes.dir().join("invented");
    std::fs::create_dir(&folder)?;
    std::fs::write(folder.join("vn.records"), forged.to_bytes()?)?;
    Ok(folder)
}

fn fate<'a>(made: &'a Value, name: &str) -> Option<&'a str> {
    let all = made["heard"]["verdicts"].as_array()?;
    all.iter().find(|verdict| verdict["name"] == name)?["fate"].as_str()
}
