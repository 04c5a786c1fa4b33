//! Tests that a region's audit records stay in that region's store, and that a tenant's copies can be erased together
//! with the tenant.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};
use serde_json::Value;

use crate::backups::fixture::files_below;
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_records_stay_in_their_region_and_an_erasure_reaches_copies() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let siem = folder.path().join("siem.jsonl");
    let fleet = Fleet::builder()
        .nodes(1)
        .regions(["vn", "eu"])
        .node_env("REEVE_REGISTRY_AUDIT__STORE", "eu")
        .node_env("REEVE_REGISTRY_AUDIT__FORWARD__URL", &format!("file://{}", siem.display()))
        .start()
        .await?;
    {
        let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
        app.expect("backup policy --every off", 0, &[])?;
        stay_in_their_region(&app, &fleet, &siem).await.context("regions")?;
        a_deleted_segment_is_found(&app, &fleet).await.context("verification")?;
        erases_copies(&app).await.context("erasure")?;
    }
    fleet.shutdown().await
}

fn id_of(app: &Channel<'_>, slug: &str) -> Result<String> {
    let tenant = app.admin.json(&format!("tenant get {slug}"), 0)?;
    Ok(tenant["id"].as_str().context("no id")?.to_owned())
}

/// Searches the PostgreSQL audit records in `store`, and returns the files that contain `text`.
fn objects_with(store: &Path, text: &str) -> Result<Vec<PathBuf>> {
    let mut files = files_below(store)?;
    files.retain(|file| {
        let has_text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(text);
        file.starts_with(store.join("audit/postgres")) && fs::read(file).is_ok_and(has_text)
    });
    Ok(files)
}

async fn stay_in_their_region(app: &Channel<'_>, fleet: &Fleet, siem: &Path) -> Result<()> {
    let (vn, eu) = (fleet.backup_dir("vn"), fleet.backup_dir("eu"));
    let arrives = async |store: &Path, table: &str| {
        until(table, TIMEOUT, async || {
            let is_forwarded = fs::read_to_string(siem).is_ok_and(|text| text.contains(table));
            Ok((is_forwarded && !objects_with(store, table)?.is_empty()).then_some(()))
        })
        .await
    };
    // While only `eu` has a store, the records of `vn` wait, until an admin lets them leave the region.
    fs::create_dir_all(&eu)?;
    app.expect(&format!("backup store add {} --region eu --pitr-days 0 --no-check", eu.display()), 0, &[])?;
    app.expect("tenant create early --region vn --channel app", 0, &[])?;
    app.sql("early", "CREATE TABLE sent_abroad ()").await?;
    until("the leader to refuse the records", TIMEOUT, async || {
        let log = fs::read_to_string(fleet.node(1)?.log())?;
        Ok(log.contains("region vn has no backup store; add one, or send").then_some(()))
    })
    .await?;
    ensure!(!eu.join("audit/members/vn-1").exists(), "records of vn were stored in eu");
    app.expect("audit set --clear-region vn", 4, &["not allowed for 1 tenant"])?;
    app.expect("audit set --clear-region vn --allow-other-region", 0, &[])?;
    arrives(&eu, "sent_abroad").await?;
    fleet.add_backup_stores(0).await?;
    app.expect("audit set --regional-store us", 2, &["no store us"])?;

    // Hide the store's backups, so that its folder looks like a mount point where nothing is mounted. The leader must
    // not start writing audit records to such a folder.
    app.expect("backup create early", 0, &[])?;
    let (backups, unmounted) = (vn.join("tenants"), fleet.dir().join("unmounted"));
    fs::rename(&backups, &unmounted)?;
    app.expect("audit set --regional-store vn", 0, &["region vn", "the fleet"])?;
    app.sql("early", "CREATE TABLE first_here ()").await?;
    until("the leader to refuse the folder", TIMEOUT, async || {
        let log = fs::read_to_string(fleet.node(1)?.log())?;
        Ok(log.contains("has no tenants/ on this node").then_some(()))
    })
    .await?;
    ensure!(!vn.join("audit").exists(), "an empty mount point was written to");
    fs::rename(&unmounted, &backups)?;
    arrives(&vn, "first_here").await?;

    app.expect("backup store rm vn", 4, &["audit records (--force)"])?;
    app.expect("tenant create hue --region vn --channel app", 0, &[])?;
    app.expect("tenant create roams --region vn --allow-region eu --channel app", 0, &[])?;
    app.sql("roams", "CREATE TABLE before_move ()").await?;
    arrives(&vn, "before_move").await?;
    // Drop the table before the tenant is moved. Otherwise the move would create the table in `eu`, and its name
    // would appear in that region's audit records. The table could not be dropped before its record had arrived,
    // because the agent may redact the name of a table that no longer exists.
    app.sql("roams", "DROP TABLE before_move").await?;
    app.expect("compliance report early", 10, &["residency failed audit store eu"])?;
    app.expect("compliance report hue", 10, &["residency passed", "every registry node"])?;
    app.expect("tenant move roams --to eu", 0, &[])?;

    // Remove the marker file, so that the store of region `vn` looks unmounted. Audit records from `vn` must then
    // stay queued. Records from `eu` must still reach their own store.
    let (marker, away) = (vn.join("audit/marker"), vn.join("marker"));
    fs::rename(&marker, &away)?;
    app.sql("hue", "CREATE TABLE must_wait ()").await?;
    app.sql("roams", "CREATE TABLE after_move ()").await?;
    arrives(&eu, "after_move").await?;
    app.eventually("audit search --tenant hue must_wait", |found| {
        let found = found.to_string();
        found.contains(r#""waiting":true"#) && found.contains("store vn")
    })
    .await?;
    app.expect("audit checkpoint", 0, &[])?;
    app.expect("audit set --verify-every 1s", 0, &[])?;
    app.eventually("audit status", |status| status["verification"]["error"].is_string()).await?;
    app.expect("audit status", 0, &["not verified store vn"])?;
    ensure!(app.admin.json("audit status", 0)?["verification"]["problems"] == 0);
    fs::rename(&away, &marker)?;
    arrives(&vn, "must_wait").await?;
    for table in ["must_wait", "before_move"] {
        ensure!(objects_with(&eu, table)?.is_empty(), "the audit record of {table} was stored in eu");
    }
    app.expect("audit search --tenant roams _move", 0, &["before_move", "after_move"])?;
    let gaps = app.expect("audit search --action audit.gap -o jsonl", 0, &[])?;
    ensure!(!gaps.contains("audit.gap"), "{gaps}");
    Ok(())
}

async fn a_deleted_segment_is_found(app: &Channel<'_>, fleet: &Fleet) -> Result<()> {
    let (vn, eu) = (fleet.backup_dir("vn"), fleet.backup_dir("eu"));
    app.expect("audit checkpoint", 0, &[])?;
    let verify = format!("audit verify {}", eu.display());
    app.expect(&verify, 1, &["of member vn-1"])?;
    app.expect(&format!("{verify} --member eu-1"), 0, &["not checked: the records of member vn-1"])?;
    app.expect(&format!("{verify} {}", vn.display()), 0, &["is intact"])?;
    let is_intact = |status: &Value| {
        let found = &status["verification"];
        found["complete_time"].is_string() && found["problems"] == 0 && found["error"].is_null()
    };
    app.eventually("audit status", is_intact).await?;

    fs::remove_file(objects_with(&vn, "before_move")?.first().context("no object")?)?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains("AuditStoreDamaged")).await?;
    app.expect("compliance report hue", 10, &["audit verification failed the store lacks"])?;
    app.expect("audit set --accept-problems --verify-every 1d", 0, &["accepted problems 1"])?;
    app.expect("compliance report hue", 10, &["audit verification passed"]).map(drop)
}

async fn erases_copies(app: &Channel<'_>) -> Result<()> {
    for (original, copy) in [("hue", "between"), ("between", "second"), ("between", "successor")] {
        app.expect(&format!("backup create {original}"), 0, &[])?;
        app.expect(&format!("restore {original} --backup latest --as {copy}"), 0, &[])?;
    }
    app.export("between")?;
    app.expect("backup create second", 0, &[])?;
    app.expect("tenant go-live successor --confirm successor", 0, &[])?;
    let ids = [id_of(app, "between")?, id_of(app, "second")?];
    app.expect("tenant delete between --confirm between --no-backup", 0, &[])?;
    app.expect("compliance report hue", 10, &["between was exported", "of copy second"])?;
    app.expect("tenant delete hue --confirm hue --no-backup", 0, &[])?;

    // The copy that has gone live stops the command before it erases any other.
    let refused =
        app.expect("tenant erase hue --confirm hue --with-copies", 4, &["rows stay in copy successor"])?;
    ensure!(!refused.contains("these copies keep"), "{refused}");
    app.expect("tenant erasure between", 3, &[])?;

    let erase = "tenant erase hue --confirm hue --with-copies --keep-copies";
    app.expect("tenant hold second", 0, &[])?;
    app.expect(erase, 4, &["nothing was erased", "second", "legal hold"])?;
    app.expect("tenant unhold second", 0, &[])?;
    let policy = format!("{}/.copies.cedar", app.folder());
    let apply = |action: &str, unless: &str| {
        let rule = format!(
            r#"forbid (principal, action == Action::"{action}", resource) when {{ resource.slug == "second" }} {unless};"#
        );
        fs::write(&policy, rule)?;
        app.expect(&format!("policy apply {policy} --name copies"), 0, &[])
    };
    apply("tenant.erase", "")?;
    app.expect(erase, 5, &["nothing was erased", "policy copies"])?;
    app.expect("tenant erasure hue", 3, &[])?;
    app.expect(
        "tenant erase hue --confirm hue --keep-copies",
        0,
        &["copy second remains", "exports of between"],
    )?;

    apply("tenant.delete", "unless { context.approved }")?;
    app.expect(&format!("{erase} --dry-run"), 0, &["with its copies between, second;"])?;
    app.expect(erase, 5, &["copy between was erased", "reeve approval approve"])?;
    app.expect("tenant get second", 0, &[])?;
    apply("tenant.erase", "unless { context.approved }")?;
    app.expect(erase, 5, &["copy second was deleted", "reeve approval approve"])?;
    app.expect("tenant undelete second --dry-run", 0, &[])?;
    app.expect("policy rm copies", 0, &[])?;
    app.expect(erase, 0, &["copy between gone", "copy second gone", "copy successor remains"])?;
    app.expect("tenant get second", 3, &[])?;
    app.expect("tenant get successor", 0, &[])?;
    let tenants = app.fleet.backup_dir("vn").join("tenants");
    ensure!(!ids.iter().any(|id| tenants.join(id).exists()));
    Ok(())
}
