//! Tests `reeve apply` and `reeve export`, starting from the example in the guide.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use parking_lot::Mutex;
use reeve_client::v1::Role;
use reeve_local::{Fleet, docs, until};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::fixtures::admin::Admin;
use crate::fixtures::reeve_program;
use crate::migrations::fixture::PATIENT;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Every secret but the signing key contains this text.
const SECRET: &str = "hunter2";
const SIGNING_KEY: &str = "c2lnbmluZy1rZXktb2YtdGhlLWZsZWV0LWZpbGUtMDE=";
const POLICY: &str = r#"forbid (principal, action == Action::"tenant.erase", resource);"#;
const APPLY: &str = "apply fleet.yaml";
const PLAN: &str = "apply fleet.yaml --dry-run";

/// The path, the authorization and the body of each request, as one text.
type Requests = Arc<Mutex<Vec<String>>>;

/// A team's repository, and the server that receives its alerts, events and rows.
pub(crate) struct Repository<'a> {
    fleet: &'a Fleet,
    admin: Admin<'a>,
    dir: TempDir,
    origin: String,
    requests: Requests,
}

impl<'a> Repository<'a> {
    pub(crate) async fn empty(fleet: &'a Fleet) -> Result<Repository<'a>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (origin, requests) = (format!("http://{}", listener.local_addr()?), Requests::default());
        let app = Router::new().fallback(receive).with_state(requests.clone());
        tokio::spawn(axum::serve(listener, app).into_future());
        Ok(Repository { fleet, admin: Admin::of(fleet)?, dir: tempfile::tempdir()?, origin, requests })
    }

    pub(crate) async fn of_the_guide(fleet: &'a Fleet) -> Result<Repository<'a>> {
        let repository = Repository::empty(fleet).await?;
        let guide = docs::read("guides/fleet-file.md")?;
        let example = guide.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next());
        for (path, text) in [
            ("fleet.yaml", example.context("the guide has no example")?),
            ("migrations/ehr/1_patient.sql", PATIENT),
            ("policies/production.cedar", POLICY),
            ("secrets/signing", &format!("whsec_{SIGNING_KEY}\n")),
            ("secrets/token", &format!("{SECRET}-first\n")),
        ] {
            repository.write(path, text)?;
        }
        let store = fleet.backup_dir("vn");
        fs::create_dir_all(&store)?;
        fs::set_permissions(&store, fs::Permissions::from_mode(0o755))?;
        repository.edit(&[
            ("host: billing.example.com\n  - host: alerts.example.com", "host: loopback"),
            ("https://billing.example.com", &repository.origin),
            ("/mnt/backups", &store.display().to_string()),
            ("pitr_days: 14", "pitr_days: 0"),
        ])?;
        Ok(repository)
    }

    pub(crate) fn write(&self, path: &str, text: &str) -> Result<()> {
        let path = self.dir.path().join(path);
        fs::create_dir_all(path.parent().context("no folder")?)?;
        Ok(fs::write(path, text)?)
    }

    fn text(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.path().join("fleet.yaml"))?)
    }

    pub(crate) fn edit(&self, replacements: &[(&str, &str)]) -> Result<()> {
        let mut text = self.text()?;
        for (old, new) in replacements {
            ensure!(text.contains(old), "the file lacks {old:?}\n{text}");
            text = text.replacen(old, new, 1);
        }
        self.write("fleet.yaml", &text)
    }

    /// Checks the exit code, that each of `parts` is printed, and that no secret is. Returns standard output.
    fn run(&self, mut command: Command, code: i32, parts: &[&str]) -> Result<String> {
        for (variable, path) in
            [("ALERTS_URL", "alerts"), ("BILLING_URL", "events"), ("CHANGES_URL", "changes")]
        {
            command.env(variable, format!("{}/{path}/{SECRET}", self.origin));
        }
        let ran = command.current_dir(self.dir.path()).stdin(Stdio::null()).output()?;
        let out = String::from_utf8(ran.stdout)?;
        let all = format!("{out}{}", String::from_utf8(ran.stderr)?);
        let words: Vec<_> = command.get_args().take(4).collect();
        ensure!(ran.status.code() == Some(code), "{words:?} ended with {}\n{all}", ran.status);
        for part in parts {
            ensure!(all.contains(part), "{words:?} did not print {part:?}\n{all}");
        }
        ensure!(!all.contains(SECRET) && !all.contains(SIGNING_KEY), "{words:?} printed a secret\n{all}");
        Ok(out)
    }

    pub(crate) fn expect(&self, words: &str, code: i32, parts: &[&str]) -> Result<String> {
        self.run(self.admin.command(words), code, parts)
    }

    pub(crate) fn json(&self, words: &str, code: i32) -> Result<Value> {
        Ok(serde_json::from_str(&self.expect(&format!("{words} -o json"), code, &[])?)?)
    }

    fn expect_as(&self, person: &str, words: &str, code: i32, parts: &[&str]) -> Result<String> {
        let mut command = Command::new(reeve_program());
        command.args(words.split(' ')).args(["--nodes", &self.fleet.addresses().join(",")]);
        command.env("REEVE_CONFIG", self.dir.path().join(person).join("config.toml"));
        self.run(command, code, parts)
    }

    async fn enroll(&self, role: Role, person: &str) -> Result<()> {
        let token = self.fleet.token(role, person, "", &[]).await?.to_string();
        self.write(&format!("{person}/token"), &token)?;
        let enroll = format!("cluster enroll --name {person} --token-file {person}/token");
        self.expect_as(person, &enroll, 0, &[]).map(drop)
    }

    async fn ask(&self, slug: &str, sql: &str) -> Result<String> {
        let tenant = self.json(&format!("tenant get {slug}"), 0)?;
        self.fleet.postgres("vn-1")?.ask(tenant["id"].as_str().context("no id")?, sql).await
    }

    async fn receives(&self, parts: &[&str]) -> Result<()> {
        until(&format!("a request with {parts:?}"), TIMEOUT, async || {
            let has_all = |request: &String| parts.iter().all(|part| request.contains(part));
            Ok(self.requests.lock().iter().any(has_all).then_some(()))
        })
        .await
    }
}

async fn receive(State(requests): State<Requests>, uri: Uri, headers: HeaderMap, body: String) {
    requests.lock().push(format!("{uri} {:?} {body}", headers.get("authorization")));
}

/// One field of each change in a report, without consecutive repeats.
pub(crate) fn column<'a>(report: &'a Value, field: &str) -> Vec<&'a str> {
    let changes = report["changes"].as_array().into_iter().flatten();
    let mut values: Vec<&str> = changes.filter_map(|change| change[field].as_str()).collect();
    values.dedup();
    values
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fleet_follows_its_file() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).direct().start().await?;
    let repository = Repository::of_the_guide(&fleet).await?;
    the_example_is_applied(&repository).await?;
    applying_the_export_changes_nothing(&repository)?;
    each_kind_is_edited(&repository).await?;
    a_secret_is_rotated(&repository).await?;
    an_exported_receiver_keeps_its_token(&repository).await?;
    a_bad_last_object_changes_nothing(&repository)?;
    a_failed_run_is_finished_by_the_next(&repository).await?;
    a_migration_is_checked_before_its_push_and_corrected_after_it(&repository).await?;
    mistyped_names_lose_nothing(&repository).await?;
    an_auditor_checks_the_whole_file(&repository).await?;
    a_forbidden_stream_blocks_only_its_own_change(&repository)?;
    removals_need_acceptance(&repository)?;
    an_auditor_sees_drift_and_changes_nothing(&repository).await?;
    an_approved_step_is_made_by_the_next_run(&repository).await?;
    a_deleted_tenant_is_not_replaced_unasked(&repository)?;
    drop(repository);
    fleet.shutdown().await
}

async fn the_example_is_applied(repository: &Repository<'_>) -> Result<()> {
    let before = repository.json("export", 0)?;
    let plan = repository.json(PLAN, 10)?;
    ensure!(plan["drift"] == true && column(&plan, "result") == ["planned"], "{plan:#}");
    ensure!(repository.json("export", 0)? == before, "the dry run changed the fleet");

    let report = repository.json(APPLY, 0)?;
    ensure!(column(&report, "result") == ["done"], "{report:#}");
    ensure!(column(&report, "name") == column(&plan, "name"), "{plan:#}\n{report:#}");
    let sql =
        "SELECT concat_ws(' ', current_setting('work_mem'), current_setting('jit'), count(*)) FROM patient";
    let found = repository.ask("cho-ray", sql).await?;
    ensure!(found == "16MB off 0", "{found}");
    repository.expect("resolve cho-ray.example", 0, &["cho-ray"])?;
    repository.receives(&["/events/", "Bearer hunter2-first", "tenant.created", "cho-ray"]).await?;
    repository.ask("cho-ray", "INSERT INTO patient (name) VALUES ('Lan-Anh')").await?;
    repository.receives(&["/changes/", "Lan-Anh"]).await?;
    repository.expect(PLAN, 0, &["0 to create, 0 to update, 0 to remove"]).map(drop)
}

fn applying_the_export_changes_nothing(repository: &Repository<'_>) -> Result<()> {
    let parts = ["slug: cho-ray", "work_mem: 16MB", "stored: true", "name: production"];
    repository.write("export.yaml", &repository.expect("export", 0, &parts)?)?;
    let report = repository.json("apply export.yaml", 0)?;
    ensure!(report["drift"] == false && report["unlisted"] == json!([]), "{report:#}");
    Ok(())
}

async fn each_kind_is_edited(repository: &Repository<'_>) -> Result<()> {
    repository.write("migrations/ehr/2_visit.sql", "CREATE TABLE visit (id int PRIMARY KEY);")?;
    repository.write("policies/production.cedar", &POLICY.replace("erase", "delete"))?;
    repository.edit(&[
        ("  - name: vn\n", "  - name: vn\n  - name: eu\n"),
        ("host: loopback", "host: loopback\n  - host: lab.example"),
        ("pitr_days: 0", "pitr_days: 0, registry_backups: false"),
        ("daily: 14", "daily: 21"),
        ("work_mem: 16MB, jit: off}", "work_mem: 32MB}\n    lease: 15s\n    offline_limit: 2d"),
        ("maintenance_window: sun 02:00-04:00 UTC", "slow_statement_threshold: 1s"),
        ("min_severity: warning", "min_severity: critical"),
        ("[tenant.created]", "[tenant.created, tenant.deleted]"),
        ("migrations/ehr", "migrations/ehr\n    rollout: {canary_tenants: [staging], soak: 0s}"),
        ("labels: {tier: gold}", "labels: {ward: icu}"),
        ("connections: 40", "connections: 30"),
        ("[public.patient]", "[public.patient, public.visit]"),
    ])?;
    let removed = [r#"- labels.tier: "gold""#, r#"- settings.jit: "off""#, r#"~ lease: "3s" -> "15s""#];
    repository.expect(PLAN, 10, &removed)?;
    repository.expect(
        APPLY,
        4,
        &["--allow-wider-access", "all rows of the added tables", "nothing was changed"],
    )?;
    let report = repository.json(&format!("{APPLY} --allow-wider-access"), 0)?;
    let kinds = [
        "region",
        "allowed host",
        "store",
        "backup policy",
        "group",
        "receiver",
        "webhook",
        "channel",
        "tenant",
        "stream",
        "policy",
    ];
    ensure!(column(&report, "kind") == kinds, "{report:#}");
    for slug in ["staging", "cho-ray"] {
        let found = repository.ask(slug, "SELECT current_setting('work_mem') || count(*) FROM visit").await?;
        ensure!(found == "32MB0", "{slug}: {found}");
    }
    // A lease stays when its line is removed.
    repository.edit(&[("\n    lease: 15s", "")])?;
    repository.expect(PLAN, 0, &[])?;
    ensure!(repository.fleet.replication("vn-1").await?.lease_ms == 15_000);
    Ok(())
}

async fn a_secret_is_rotated(repository: &Repository<'_>) -> Result<()> {
    repository.write("secrets/token", &format!("{SECRET}-second\n"))?;
    repository.expect(APPLY, 0, &["update webhook billing", "bearer_token", "0 created, 1 updated"])?;
    repository.expect("webhook test billing", 0, &[])?;
    repository.receives(&["/events/", "Bearer hunter2-second"]).await
}

async fn an_exported_receiver_keeps_its_token(repository: &Repository<'_>) -> Result<()> {
    repository.write("secrets/alerts", &format!("{SECRET}-alerts\n"))?;
    repository.edit(&[(
        "min_severity: critical",
        "min_severity: critical, bearer_token: {file: secrets/alerts}",
    )])?;
    repository.expect(APPLY, 0, &[r#"+ bearer_token: "(hidden)""#])?;
    let mut receivers = repository.json("export", 0)?["receivers"].take();
    receivers[0]["min_severity"] = json!("warning");
    repository.write("export.json", &json!({"version": 1, "receivers": receivers}).to_string())?;
    repository.requests.lock().clear();
    repository.expect("apply export.json", 0, &["1 updated"])?;
    repository.receives(&["/alerts/", "Bearer hunter2-alerts"]).await?;
    repository.expect(APPLY, 0, &["1 updated"]).map(drop)
}

fn a_bad_last_object_changes_nothing(repository: &Repository<'_>) -> Result<()> {
    let (good, before) = (repository.text()?, repository.json("export", 0)?);
    // Only the registry can find this mistake.
    repository.write("fleet.yaml", &format!("{good}  - {{name: zz, text: 'forbid (nonsense'}}\n"))?;
    repository.edit(&[("daily: 21", "daily: 28")])?;
    repository.expect(APPLY, 2, &[&format!("fleet.yaml:{}: policy zz", good.lines().count() + 1)])?;
    ensure!(repository.json("export", 0)? == before, "the refused file changed the fleet");
    repository.write("fleet.yaml", &good)
}

async fn a_failed_run_is_finished_by_the_next(repository: &Repository<'_>) -> Result<()> {
    repository.edit(&[("work_mem: 32MB", "work_mem: lots"), ("ward: icu", "ward: er")])?;
    // The second run finds the rejected value in the registry, and must fail again.
    for _ in 0..2 {
        let report = repository.json(APPLY, 8)?;
        ensure!(column(&report, "result") == ["failed", "pending"], "{report:#}");
    }
    repository.edit(&[("work_mem: lots", "work_mem: 8MB")])?;
    repository.expect(APPLY, 0, &["0 created, 2 updated"])?;
    ensure!(repository.ask("cho-ray", "SHOW work_mem").await? == "8MB");
    Ok(())
}

async fn a_migration_is_checked_before_its_push_and_corrected_after_it(
    repository: &Repository<'_>,
) -> Result<()> {
    const THIRD: &str = "migrations/ehr/3_third.sql";
    let (good, before) = (repository.text()?, repository.json("export", 0)?);
    repository.write(THIRD, "DROP TABLE visit;")?;
    ensure!(!repository.expect(PLAN, 10, &["3_third"])?.contains("accept-data-loss"), "the table is empty");
    repository.ask("staging", "INSERT INTO visit VALUES (1)").await?;
    repository.edit(&[("daily: 21", "daily: 28")])?;
    repository.expect(APPLY, 4, &["--accept-data-loss", "nothing was changed"])?;
    ensure!(repository.json("export", 0)? == before, "the refused run changed the fleet");
    repository.write("fleet.yaml", &good)?;

    // The trial has no rows, so this fails only at the canary.
    repository.write(THIRD, "ALTER TABLE visit ADD CONSTRAINT late CHECK (id > 1);")?;
    repository.expect(APPLY, 9, &["is paused"])?;
    repository.write(THIRD, "ALTER TABLE visit ADD CONSTRAINT late CHECK (id > 0);")?;
    repository.expect(APPLY, 0, &["unapplied_versions", "aborted"])?;
    repository.expect(PLAN, 0, &[])?;
    repository.write(THIRD, "SELECT 1;")?;
    repository.expect(APPLY, 2, &["cannot be replaced"])?;
    repository.write(THIRD, "ALTER TABLE visit ADD CONSTRAINT late CHECK (id > 0);")
}

async fn mistyped_names_lose_nothing(repository: &Repository<'_>) -> Result<()> {
    let good = repository.text()?;
    repository.edit(&[("canary_tenants: [staging]", "canary_tenants: [nope]")])?;
    repository.expect(PLAN, 2, &["there is no tenant nope"])?;
    repository.write("fleet.yaml", &good.replace("work_mem", "work_mme"))?;
    repository.expect(APPLY, 8, &["work_mme"])?;
    ensure!(repository.ask("cho-ray", "SHOW work_mem").await? == "8MB");
    repository.write("fleet.yaml", &good)?;
    repository.expect(APPLY, 0, &[]).map(drop)
}

async fn an_auditor_checks_the_whole_file(repository: &Repository<'_>) -> Result<()> {
    repository.enroll(Role::Auditor, "vera").await?;
    let parts = ["0 to update", "channels, which you may not read", "whether its secrets differ"];
    repository.expect_as("vera", PLAN, 9, &parts).map(drop)
}

fn a_forbidden_stream_blocks_only_its_own_change(repository: &Repository<'_>) -> Result<()> {
    repository.write("policies/production.cedar", &POLICY.replace("erase", "export"))?;
    repository.expect(APPLY, 0, &["1 updated"])?;
    repository.expect(PLAN, 0, &[])?;
    repository.write("secrets/signing", &format!("whsec_{}", "A".repeat(32)))?;
    repository.expect(APPLY, 5, &["tenant.export", "nothing was changed"]).map(drop)
}

fn a_deleted_tenant_is_not_replaced_unasked(repository: &Repository<'_>) -> Result<()> {
    repository.expect("tenant delete staging --confirm staging --no-drill", 0, &[])?;
    let tenant = "{slug: staging, region_policy: {home: vn}, schema: {channel: ehr}}";
    repository.write("fleet.yaml", &format!("version: 1\ntenants: [{tenant}]\n"))?;
    repository
        .expect(APPLY, 4, &["reeve tenant undelete", "--remove-claims", "nothing was changed"])
        .map(drop)
}

fn removals_need_acceptance(repository: &Repository<'_>) -> Result<()> {
    let sections =
        "allowed_hosts: []\nreceivers: []\nwebhooks: []\nstreams: []\npolicies: []\ntenants: []\nstores: []";
    repository.write("fleet.yaml", &format!("version: 1\n{sections}\n"))?;
    repository.expect(APPLY, 4, &["--prune", "nothing was changed"])?;
    let report = repository.json(&format!("{APPLY} --prune"), 0)?;
    ensure!(
        column(&report, "kind") == ["policy", "stream", "webhook", "receiver", "allowed host"],
        "{report:#}"
    );
    let kept =
        ["0 to remove", "drift, not in the files and kept, in tenants: cho-ray, staging", "in stores: vn"];
    repository.expect(PLAN, 10, &kept).map(drop)
}

async fn an_auditor_sees_drift_and_changes_nothing(repository: &Repository<'_>) -> Result<()> {
    repository.write("fleet.yaml", "version: 1\ngroups: [{name: vn-1, settings: {work_mem: 12MB}}]\n")?;
    repository.expect_as("vera", PLAN, 10, &[r#""8MB" -> "12MB""#, "you may not make this change"])?;
    repository.expect_as("vera", APPLY, 5, &["nothing was changed"]).map(drop)
}

async fn an_approved_step_is_made_by_the_next_run(repository: &Repository<'_>) -> Result<()> {
    repository.enroll(Role::Admin, "bob").await?;
    let rule =
        r#"forbid (principal, action == Action::"group.configure", resource) unless { context.approved };"#;
    repository.write("policies/settings.cedar", rule)?;
    repository.expect("policy apply policies/settings.cedar", 0, &[])?;
    repository.expect_as("bob", APPLY, 5, &["reeve approval approve"])?;
    ensure!(repository.ask("staging", "SHOW work_mem").await? == "8MB");
    let listed = repository.json("approval ls", 0)?;
    let id = listed["approvals"][0]["id"].as_str().context("no approval")?;
    repository.expect(&format!("approval approve {id}"), 0, &[])?;
    repository.expect_as("bob", APPLY, 0, &["1 updated"])?;
    ensure!(repository.ask("staging", "SHOW work_mem").await? == "12MB");
    Ok(())
}
