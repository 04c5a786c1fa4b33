//! Tests the compliance report on a real fleet. A check fails while its requirement is unmet, and passes once the
//! requirement is met.

use std::fs;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};
use serde_json::Value;

use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

fn result<'a>(tenant: &'a Value, name: &str) -> Option<&'a str> {
    let check = tenant["checks"].as_array()?.iter().find(|check| check["name"] == name)?;
    check["result"].as_str()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_report_shows_which_checks_pass_and_who_had_access() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).start().await?;
    let folder = tempfile::tempdir()?;
    {
        let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
        app.expect("tenant create hue --region vn --channel app --display-name <b>Hue</b>", 0, &[])?;
        let lines = ["backup age failed it has no verified backup", "restore drill not checked"];
        app.expect("compliance report hue", 10, &lines)?;
        app.expect("compliance report unknown", 3, &[])?;

        let store = folder.path().join("store");
        fs::create_dir(&store)?;
        app.expect(&format!("backup store add {} --region vn --pitr-days 0", store.display()), 0, &[])?;
        app.expect("backup create hue", 0, &[])?;
        app.expect("backup verify hue --drill", 0, &[])?;
        app.expect("restore hue --backup latest --as hue-copy", 0, &[])?;
        let export = folder.path().join("hue.dump");
        app.expect(&format!("tenant export hue {}", export.display()), 0, &[])?;

        let hue = until("a round of the isolation check", TIMEOUT, async || {
            let report = app.admin.json("compliance report", 10)?;
            ensure!(report["tenants"][1]["slug"] == "hue-copy", "{report}");
            let hue = report["tenants"][0].clone();
            Ok((result(&hue, "tls") == Some("passed")).then_some(hue))
        })
        .await?;
        for name in ["isolation", "backup_age", "restore_drill", "password_age", "access"] {
            ensure!(result(&hue, name) == Some("passed"), "{name}: {hue}");
        }
        ensure!(result(&hue, "residency") == Some("not_checked"), "{hue}");
        let (locations, accesses) = (hue["locations"].to_string(), hue["accesses"].to_string());
        for expected in ["primary", "hue-copy", store.to_str().context("a path")?] {
            ensure!(locations.contains(expected), "{locations}");
        }
        ensure!(accesses.contains("tenant.clone") && accesses.contains("tenant.export"), "{accesses}");

        // The audit checks read the backup store. They must notice when the store is unavailable or files are missing.
        let passed = ["audit checkpoints passed", "database audit passed"];
        until("the audit checks to pass", TIMEOUT, async || {
            app.expect("audit checkpoint", 0, &[])?;
            Ok(app.expect("compliance report hue", 10, &passed).ok().map(drop))
        })
        .await?;
        let (away, marker) = (folder.path().join("away"), store.join("audit/marker"));
        fs::rename(&marker, &away)?;
        let unknown = ["audit checkpoints not checked", "database audit not checked"];
        app.expect("compliance report hue", 10, &unknown)?;
        fs::rename(&away, &marker)?;
        fs::rename(store.join("audit/checkpoints"), &away)?;
        fs::rename(store.join("audit/postgres"), folder.path().join("parts"))?;
        let failed = ["audit checkpoints failed audit/checkpoints/", "database audit failed audit/postgres/"];
        app.expect("compliance report hue", 10, &failed)?;
        app.expect("audit checkpoint", 0, &["is missing from the audit store"])?;
        app.expect("compliance report hue", 10, &failed[..1])?;
        app.expect("audit search --log registry --action audit.gap", 0, &["audit-checkpoints"])?;
        app.eventually("alert ls", |alerts| alerts.to_string().contains("audit-checkpoints")).await?;

        let page = folder.path().join("report.html");
        let write = format!("compliance report hue --html {}", page.display());
        for _ in ["a new file", "an earlier report"] {
            app.expect(&write, 10, &[])?;
        }
        let html = fs::read_to_string(&page)?;
        ensure!(html.contains("Hue") && !html.contains("<b>") && html.contains("tenant.export"), "{html}");
        fs::write(&page, "<p>my notes</p>")?;
        app.expect(&write, 1, &["is not a compliance report"])?;
        ensure!(fs::read_to_string(&page)? == "<p>my notes</p>");
    }
    fleet.shutdown().await
}
