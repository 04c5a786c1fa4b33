//! Tests that the current build can open the registry folders, backups and exports that earlier releases wrote. The
//! archives are in `tests/releases`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use reeve_domain::cluster::version::Versions;
use reeve_local::{free_ports, registry_program, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::fixtures::faketime::libfaketime;
use crate::fixtures::reeve_program;

const RELEASE_0_0: Release = Release { commit: "348cc66", stopped_at: Some(1_798_421_020) };
const RELEASE_0_1: Release = Release { commit: "32243215", stopped_at: None };
pub(super) const RELEASE_0_2: Release = Release { commit: "a5b9de59", stopped_at: None };
pub(super) const RELEASE_0_3: Release = Release { commit: "36594f30", stopped_at: None };
pub(super) const RELEASE_0_4: Release = Release { commit: "c2ad7153", stopped_at: None };
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Release {
    commit: &'static str,
    /// A Unix time just after the archive was recorded. The tests set a fake clock to this time, so that the archive's
    /// certificates are valid. If `None`, the time is read from the archive's file `stopped-at`.
    stopped_at: Option<i64>,
}

/// A release's unpacked archive, and the fake clock for the programs that open its files.
pub(super) struct ReleaseData {
    pub dir: TempDir,
    libfaketime: PathBuf,
    clock_offset: String,
    pub api_address: String,
}

/// A node or an agent that is killed when dropped.
pub(super) struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[tokio::test]
async fn a_node_upgrades_and_serves_the_data_folder_of_release_0_0() -> Result<()> {
    let stored = ReleaseData::unpack(&RELEASE_0_0)?;
    let node = stored.start_node().await?;
    assert_eq!(
        stored.list("tenant ls", "tenants", &["slug", "state", "database", "display_name"])?,
        json!([
            ["one", "active", "t_488207d41fbf", "Bệnh viện one"],
            ["two", "suspended", "t_02f98eb81673", "Bệnh viện two"],
        ])
    );
    assert_eq!(
        stored.list("op ls", "operations", &["id", "kind", "state"])?,
        json!([
            ["op_59edffe8ddedf208", "onboard", "done"],
            ["op_60c0c742fdbebde1", "onboard", "undone"],
            ["op_86d6641f93d79c1f", "onboard", "done"],
            ["op_8b55507b2134fd38", "onboard", "done"],
            ["op_a92f7721da78e863", "rotate", "done"],
            ["op_ccdf379097b80ed2", "offboard", "done"],
        ])
    );

    stored.ask("tenant resume two")?;
    drop(node);
    let _node = stored.start_node().await?;
    assert_eq!(
        stored.list("tenant ls", "tenants", &["slug", "state", "schema_applied"])?,
        json!([["one", "active", 6], ["two", "active", 6]])
    );

    stored.ask("audit export new.jsonl")?;
    stored.reeve("audit verify new.jsonl")?;
    let old = stored.audit_records("audit.jsonl")?;
    let new = stored.audit_records("new.jsonl")?;
    assert_eq!(old.len(), 62);
    assert!(new.len() > old.len(), "`tenant resume` left no audit record");
    for record in old {
        assert!(new.contains(&record), "lost or changed: {record}");
    }
    Ok(())
}

#[test]
fn a_stored_audit_export_verifies() -> Result<()> {
    let report = ReleaseData::unpack(&RELEASE_0_0)?.reeve("audit verify audit.jsonl")?;
    assert_eq!(report["records"], 62);
    assert_eq!(
        report["shards"][0]["head"],
        "814bc5acf6fa27147bb2dd6bd9a9f78803f14cb25e0069b991a6ed4a9a1b00c6"
    );
    let report = ReleaseData::unpack(&RELEASE_0_1)?.reeve("audit verify audit.jsonl")?;
    assert!(report["records"].as_u64() > Some(0), "{report}");
    assert!(report["not_checked"].to_string().contains("no --checkpoint"), "{report}");
    Ok(())
}

#[test]
fn a_stored_backup_restores_with_the_agents_later_records() -> Result<()> {
    let stored = ReleaseData::unpack(&RELEASE_0_0)?;
    let report = stored.reeve("cluster snapshot verify backup.snapshot --root-key root.key")?;
    for (field, expected) in [("cluster_version", 8), ("tenants", 2), ("records", 61)] {
        assert_eq!(report["inside"][field], expected, "{field}");
    }

    let restored = stored.reeve(
        "cluster snapshot restore backup.snapshot --root-key root.key --records exported-records \
         --dir restored --api 127.0.0.1:7400 --peer 127.0.0.1:7401",
    )?;
    assert_eq!(restored["from_revision"], 61);
    assert_eq!(restored["tenants"], 2);
    let merged = &restored["heard"];
    assert_eq!(merged["records"], 5);
    assert_eq!(merged["refused"], json!([]));
    // The tenant `two` was suspended after the backup was saved.
    assert_eq!(merged["verdicts"][0]["name"], "two");
    assert_eq!(merged["verdicts"][0]["fate"], "updated");
    Ok(())
}

#[tokio::test]
async fn release_0_1_keeps_its_group_channel_and_backups() -> Result<()> {
    let stored = ReleaseData::unpack(&RELEASE_0_1)?;
    let _node = stored.start_node().await?;
    assert_eq!(
        stored.list("tenant ls", "tenants", &["slug", "state", "schema_applied"])?,
        json!([["one", "active", 1], ["one-earlier", "active", 1], ["two", "suspended", 1]])
    );
    assert_eq!(stored.list("group get vn-1", "members", &["name"])?, json!([["vn-1"], ["vn-2"], ["vn-3"]]));
    let settings = stored.ask("group config get vn-1")?.to_string();
    assert!(settings.contains("work_mem") && settings.contains("8MB"), "{settings}");
    let channel = stored.ask("schema show notes 1")?.to_string();
    assert!(channel.contains("CREATE TABLE note"), "{channel}");
    let backups = stored.list("backup ls one", "backups", &["id", "rows"])?;
    let backups = backups.as_array().context("not a list")?;
    assert!(backups.contains(&json!(["b_8158fd5d238acb6d", 102])), "{backups:?}");

    stored.ask("audit export new.jsonl")?;
    stored.reeve("audit verify new.jsonl")?;
    let (old, new) = (stored.audit_records("audit.jsonl")?, stored.audit_records("new.jsonl")?);
    assert_eq!(old.len(), 80);
    assert!(old.iter().all(|record| new.contains(record)), "a record is lost or changed");
    Ok(())
}

#[test]
fn the_backups_of_release_0_1_are_read_without_its_registry() -> Result<()> {
    let stored = ReleaseData::unpack(&RELEASE_0_1)?;
    let report = stored.reeve("cluster snapshot verify backup.snapshot --root-key root.key")?;
    for (field, expected) in [("cluster_version", 9), ("tenants", 3), ("records", 80)] {
        assert_eq!(report["inside"][field], expected, "{field}");
    }

    stored
        .reeve("backup extract store one --backup b_8158fd5d238acb6d --root-key root.key --out one.dump")?;
    let mut pg_restore = Command::new("pg_restore");
    let output = pg_restore.args(["--file", "-"]).arg(stored.dir.path().join("one.dump")).output()?;
    let rows = String::from_utf8(output.stdout)?.matches("\tghi chú ").count();
    assert_eq!(rows, 100, "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[tokio::test]
async fn the_data_of_release_0_1_stays_readable_after_a_key_rotation() -> Result<()> {
    let stored = ReleaseData::unpack(&RELEASE_0_1)?;
    let node = stored.start_node().await?;
    let refused = stored.ask("key rotate").err().context("key rotation accepted old agents")?;
    ensure!(refused.to_string().contains("upgrade it first"), "{refused}");
    stored.ask("group fence vn-1 --confirm vn-1")?;
    // No agent is running, so the backup store stays exactly as release 0.1 wrote it.
    for change in ["key rotate", "key recovery --root-key root.key --out recovery.key"] {
        let before = stored.ask("key ls")?["generation"].clone();
        stored.ask(&format!("{change} --no-wait"))?;
        until("the change of keys", TIMEOUT, async || {
            let listed = stored.ask("key ls")?;
            let waits = listed["waiting_for"].as_array().context("not a listing")?;
            let is_store = |wait: &Value| wait.as_str().is_some_and(|wait| wait.starts_with("store "));
            Ok((listed["generation"] != before && waits.iter().all(is_store)).then_some(()))
        })
        .await?;
    }
    drop(node);
    let _node = stored.start_node().await?;
    let restored = stored.reeve(
        "cluster snapshot restore backup.snapshot --root-key recovery.key \
         --dir restored --api 127.0.0.1:7400 --peer 127.0.0.1:7401 --no-context",
    )?;
    assert_eq!(restored["tenants"], 3);
    let listing = stored.reeve("backup extract store --root-key recovery.key")?;
    assert_eq!(listing, stored.reeve("backup extract store --root-key root.key")?);
    assert!(listing.to_string().contains("b_8158fd5d238acb6d"));
    Ok(())
}

impl ReleaseData {
    pub fn unpack(release: &Release) -> Result<ReleaseData> {
        // `reeve` runs `reeve-registry` to work on backups, so that program must be up to date too.
        registry_program()?;
        let dir = tempfile::tempdir()?;
        let archive =
            format!("{}/../../tests/releases/{}.tar.gz", env!("CARGO_MANIFEST_DIR"), release.commit);
        tar::Archive::new(flate2::read::GzDecoder::new(File::open(archive)?)).unpack(dir.path())?;
        let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())?;
        let stopped_at = match release.stopped_at {
            Some(time) => time,
            None => fs::read_to_string(dir.path().join("stopped-at"))?.trim().parse()?,
        };
        let ports = free_ports(3)?;
        let [api, peer, http] = [0, 1, 2].map(|i| format!("127.0.0.1:{}", ports[i]));
        let root = dir.path().display();
        let config = format!(
            r#"
            cluster = "dev"
            node_id = 1
            data_dir = "{root}/n1/data"
            listen = {{ api = "{api}", peer = "{peer}", http = "{http}" }}
            advertise = {{ api = "{api}", peer = "{peer}" }}
            disk = {{ ballast_mb = 0, reserve_mb = 32 }}
            identity = {{ ca = "{root}/n1/root.crt", cert = "{root}/n1/node.crt", key = "{root}/n1/node.key.pem" }}
            keys = {{ provider = "file", path = "{root}/root.key" }}
            "#
        );
        fs::write(dir.path().join("registry.toml"), config)?;
        Ok(ReleaseData {
            dir,
            libfaketime: libfaketime()?,
            clock_offset: format!("{:+}", stopped_at - now),
            api_address: api,
        })
    }

    /// Starts the node and waits until it has raised the cluster to the newest version.
    pub async fn start_node(&self) -> Result<Process> {
        let mut command = self.command(&registry_program()?);
        let node = Process(command.args(["--config", "registry.toml"]).spawn()?);
        until("the node to serve at the newest version", TIMEOUT, async || {
            // Read the version from a snapshot. `cluster status` would not work, because it connects to the address
            // that the node had when the archive was recorded.
            self.ask("cluster snapshot save new.snapshot")?;
            let report = self.reeve("cluster snapshot verify new.snapshot --root-key root.key")?;
            fs::remove_file(self.dir.path().join("new.snapshot"))?;
            let version = &report["inside"]["cluster_version"];
            ensure!(*version == Versions::KNOWN.max, "the cluster is at version {version}");
            Ok(Some(()))
        })
        .await?;
        Ok(node)
    }

    /// Runs a list command. Returns sorted rows, each with the given fields of one listed element.
    pub fn list(&self, args: &str, key: &str, fields: &[&str]) -> Result<Value> {
        let listing = self.ask(args)?;
        let elements = listing[key].as_array().context("not a listing")?;
        let row = |element: &Value| fields.iter().map(|field| element[field].clone()).collect();
        let mut rows: Vec<Value> = elements.iter().map(row).collect();
        rows.sort_by_key(Value::to_string);
        Ok(rows.into())
    }

    pub fn read(&self, file: &str) -> Result<String> {
        Ok(fs::read_to_string(self.dir.path().join(file))?)
    }

    pub fn audit_records(&self, file: &str) -> Result<Vec<String>> {
        let export = self.read(file)?;
        let records = export.lines().filter(|line| line.contains("\"canonical\""));
        Ok(records.map(str::to_owned).collect())
    }

    /// Runs `reeve` against the node, with the stored identity of the administrator.
    pub fn ask(&self, args: &str) -> Result<Value> {
        self.reeve(&format!(
            "{args} --nodes {} --ca admin/root.crt --cert admin/admin.crt --key admin/admin.key",
            self.api_address
        ))
    }

    pub fn reeve(&self, args: &str) -> Result<Value> {
        let mut command = self.command(reeve_program());
        let output = command.args(args.split(' ')).args(["-o", "json"]).output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "reeve {args}: {stderr}");
        serde_json::from_slice(&output.stdout).with_context(|| format!("the output of reeve {args}"))
    }

    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.dir.path())
            .env("REEVE_CONFIG", self.dir.path().join("context.toml"))
            .env("LD_PRELOAD", &self.libfaketime)
            .env("FAKETIME", &self.clock_offset)
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("NO_FAKE_STAT", "1")
            .stdin(Stdio::null());
        command
    }
}
