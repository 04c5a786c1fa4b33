//! Tests `reeve secret`: manual, emergency and scheduled rotation, and the report of each credential's age and clients.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::{Access, Fleet as Service};
use reeve_local::{Fleet, tenants, until};
use serde_json::Value;
use sqlx::{Connection, PgConnection};

use crate::credentials::revocation::{self, Person};
use crate::fixtures::SMALL_EHR;
use crate::fixtures::admin::{Admin, onboard};

const TIMEOUT: Duration = Duration::from_secs(60);
const CONFLICT: i32 = 4;

fn age(admin: &Admin<'_>, words: &str) -> Result<Value> {
    let answer = admin.json(&format!("secret age {words}"), 0)?;
    answer["credentials"].get(0).cloned().context("no credential")
}

async fn write(service: &Service, domain: &str) -> Result<()> {
    let tenant = tenants::wait_resolved(service, domain).await?;
    let pool = service.pool(&tenant, Access::Write).await?;
    let written = sqlx::query(
        "INSERT INTO patient (mrn, family_name, given_name, birth_date, sex) \
         VALUES (upper(left(gen_random_uuid()::text, 30)), 'Nguyen', 'An', '1980-01-01', 'female')",
    )
    .execute(&pool)
    .await;
    written.map(drop).context("write")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_receive_the_new_credential_after_a_manual_rotation() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).schema("ehr", SMALL_EHR).start().await?;
    let admin = Admin::of(&fleet)?;
    onboard(&fleet, "cho-ray").await?;
    let fresh = age(&admin, "cho-ray")?;
    ensure!(fresh["version"] == 1 && fresh["client_count"] == 0, "{fresh}");
    let service = fleet.service_client("ehr", &[]).await?;
    service.ready().await?;
    write(&service, "cho-ray.example").await?;

    let ended = admin.json("secret rotate cho-ray", 0)?;
    ensure!(ended["state"] == "done" && ended["kind"] == "rotate", "{ended}");
    let held = age(&admin, "cho-ray --clients")?;
    ensure!(held["version"] == 2 && held["behind_count"] == 0, "{held}");
    write(&service, "cho-ray.example").await?;
    let held = age(&admin, "cho-ray --clients")?;
    let client = held["clients"][0].clone();
    ensure!(
        client["principal"].as_str().is_some_and(|p| p.ends_with("/svc/ehr"))
            && client["newest_version"] == 2,
        "{held}"
    );

    // A leaked credential is revoked at once, even for a client with an open transaction.
    let tenant = tenants::wait_resolved(&service, "cho-ray.example").await?;
    let pool = service.pool(&tenant, Access::Write).await?;
    let mut inside = pool.begin().await?;
    sqlx::query("SELECT 1").execute(&mut *inside).await?;
    let ended = admin.json("secret rotate cho-ray --leaked", 0)?;
    let steps: Vec<&str> =
        ended["steps"].as_array().into_iter().flatten().filter_map(|s| s["name"].as_str()).collect();
    ensure!(steps == ["prepare_login", "publish_credential", "retire_login"], "{steps:?}");
    ensure!(sqlx::query("SELECT 1").execute(&mut *inside).await.is_err(), "the session was not ended");
    drop(inside);
    until("the service to use the new password", TIMEOUT, async || {
        Ok(write(&service, "cho-ray.example").await.ok())
    })
    .await?;
    let held = age(&admin, "cho-ray")?;
    ensure!(held["version"] == 3 && held["behind_count"] == 0, "{held}");

    let (code, output) = admin.code_and_output("secret rotate nowhere")?;
    ensure!(code == Some(3) && output.contains("nowhere"), "{code:?} {output}");
    let (code, output) = admin.code_and_output("secret rotate cho-ray --grace 8760h")?;
    ensure!(code == Some(2) && output.contains("grace"), "{code:?} {output}");
    let (code, table) = admin.code_and_output("secret age --clients")?;
    ensure!(code == Some(0) && table.contains("v3") && table.contains("/svc/ehr"), "{table}");
    revocation::a_revoked_person_loses_all_access(&fleet, &admin).await.context("a revocation")?;
    let (code, out) = admin.code_and_output("secret rotate cho-ray --no-wait")?;
    ensure!(code == Some(0), "{out}");
    let (code, output) = admin.code_and_output("secret rotate cho-ray --no-wait")?;
    ensure!(code == Some(CONFLICT) || code == Some(0), "{code:?} {output}");
    service.close().await;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_credentials_are_rotated_on_schedule_and_services_follow() -> Result<()> {
    let settings: toml::Table =
        toml::from_str("[rotation]\nevery_ms = 10000\ngrace_ms = 60000\nat_once = 1")?;
    let fleet = Fleet::builder()
        .nodes(1)
        .regions(["vn"])
        .schema("ehr", SMALL_EHR)
        .node_settings(settings)
        .start()
        .await?;
    let admin = Admin::of(&fleet)?;
    onboard(&fleet, "cho-ray").await?;
    onboard(&fleet, "hue").await?;
    onboard(&fleet, "vinh").await?;
    // A rotation that has already begun would replace the URL's password.
    let vera = Person::enroll(&fleet, "vera")?;
    let (url, saved) = until("a URL between two rotations", TIMEOUT, async || {
        let (url, held) = (vera.run("url vinh")?, age(&admin, "vinh")?);
        Ok((held["saved"] == true && held["operation"] == "").then(|| (url, held["version"].clone())))
    })
    .await?;
    let application = PgConnection::connect(&url).await?;
    let service = fleet.service_client("ehr", &[]).await?;
    service.ready().await?;
    for domain in ["cho-ray.example", "hue.example"] {
        write(&service, domain).await?;
    }
    for slug in ["cho-ray", "hue"] {
        until(&format!("two rotations for {slug}"), TIMEOUT, async || {
            let domain = format!("{slug}.example");
            write(&service, &domain).await?;
            let version = age(&admin, slug)?["version"].as_u64();
            Ok(version.filter(|version| *version >= 3))
        })
        .await?;
    }
    until("the password in the URL to be long overdue", TIMEOUT, async || {
        let held = age(&admin, "vinh")?;
        Ok((held["age_s"].as_u64() >= Some(30) || held["version"] != saved).then_some(()))
    })
    .await?;
    ensure!(age(&admin, "vinh")?["version"] == saved, "the password of a URL in use was rotated");
    application.close().await?;
    let operations = admin.json("op ls", 0)?;
    let rotations: Vec<&Value> =
        operations["operations"].as_array().into_iter().flatten().filter(|o| o["kind"] == "rotate").collect();
    ensure!(
        rotations.len() >= 4 && rotations.iter().all(|o| o["actor"] == "pilot" && o["state"] != "stuck"),
        "{rotations:?}"
    );
    service.close().await;
    fleet.shutdown().await
}
