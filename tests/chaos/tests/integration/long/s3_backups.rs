//! Tests registry backups to S3 over TLS. Backups must continue after the leader is killed or paused during an upload,
//! and after a wrong S3 key is corrected.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt};
use reeve_client::v1::{GetClusterRequest, Role, Vitals};
use reeve_local::{Fleet, Node, fake_agent, registry_program, tenants, until};
use reeve_support::s3::{ACCESS_KEY, Fault, Options, Rule, SECRET_KEY, Server};

const TIMEOUT: Duration = Duration::from_secs(120);
const KEEP: usize = 3;
const WRONG: &str = "the-key-of-another-store";

/// Enough tenants to make the backup larger than 8 MiB, so that it is uploaded in two parts. Each tenant gets as much
/// label data as is allowed.
const MANY: usize = 640;

/// A fleet, and the store that its backups go to.
struct BackupFixture {
    server: Server,
    fleet: Fleet,
}

impl BackupFixture {
    async fn start(every_ms: i64) -> Result<BackupFixture> {
        let server = Server::start(Options::default()).await?;
        let settings = toml::toml! {
            [backup]
            every_ms = 0
            keep = 3
            url = "s3://backups/reeve"
            [backup.s3]
            patience_ms = 5000
        };
        let mut settings = settings;
        settings["backup"]["every_ms"] = every_ms.into();
        let s3 = settings["backup"]["s3"].as_table_mut().context("[backup.s3]")?;
        let path = |path: PathBuf| toml::Value::from(path.display().to_string());
        s3.insert("endpoint".into(), server.endpoint().into());
        s3.insert("ca_file".into(), path(server.ca_file()));
        s3.insert("access_key_file".into(), path(server.access_key_file()));
        s3.insert("secret_key_file".into(), path(server.secret_key_file()));
        let no_regions: [&str; 0] = [];
        let fleet = Fleet::builder().regions(no_regions).node_settings(settings).start().await?;
        Ok(BackupFixture { server, fleet })
    }

    fn named(&self, end: &str) -> Result<BTreeSet<String>> {
        let all = self.server.objects("reeve")?;
        Ok(all.into_iter().filter(|name| name.ends_with(end)).collect())
    }

    /// Waits until the store has a backup that is newer than all backups in `before`.
    async fn one_more(&self, before: &BTreeSet<String>) -> Result<()> {
        until("one more backup", TIMEOUT, async || {
            let newest = self.named(".kept")?.pop_last();
            Ok((newest > before.last().cloned()).then_some(()))
        })
        .await
    }

    /// Waits until no partial upload is left, and old backups are pruned.
    async fn tidy(&self) -> Result<()> {
        until("old backups and uploads to be removed", TIMEOUT, async || {
            let (marks, files) = (self.named(".kept")?, self.named(".snapshot")?);
            let is_tidy = marks.len() <= KEEP + 1 && files.len() <= marks.len() + 1;
            Ok((is_tidy && self.server.uploads().is_empty()).then_some(()))
        })
        .await
    }

    /// Verifies the newest backup in the store, using a node's settings.
    async fn verify(&self) -> Result<serde_json::Value> {
        let output = self.registry(&["snapshot", "verify", "--file", "s3://backups/reeve"]).await?;
        ensure!(output.status.success(), "{}", output_text(&output));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    async fn registry(&self, args: &[&str]) -> Result<Output> {
        let mut command = Command::new(registry_program()?);
        command.args(args);
        command.arg("--settings").arg(self.fleet.dir().join("n1/registry.toml"));
        command.arg("--root-key").arg(self.fleet.dir().join("root.key"));
        Ok(tokio::task::spawn_blocking(move || command.output()).await??)
    }

    /// Checks that no node logged an S3 key.
    fn hush(&self) -> Result<()> {
        for node in self.fleet.nodes() {
            let log = std::fs::read_to_string(node.log())?;
            for secret in [SECRET_KEY, WRONG, ACCESS_KEY] {
                ensure!(!log.contains(secret), "node {} logged {secret}", node.id());
            }
        }
        Ok(())
    }
}

fn output_text(output: &Output) -> String {
    let both = [output.stdout.as_slice(), output.stderr.as_slice()].concat();
    String::from_utf8_lossy(&both).into_owned()
}

async fn node_stats(node: &Node) -> Result<Vitals> {
    let response = node.api().cluster().get_cluster(GetClusterRequest::default()).await?;
    response.into_inner().vitals.context("no vitals")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_leader_stores_the_backup_after_the_leader_is_killed_during_the_upload() -> Result<()> {
    let ground = BackupFixture::start(1_000).await?;
    ground.one_more(&BTreeSet::new()).await?;
    ground.fleet.token(Role::Service, "kept", "", &[]).await?;

    let rule = Rule::each("PUT", ".snapshot", Fault::Stall { after: 1_000 });
    ground.server.fail(rule);
    until("an upload that has begun", TIMEOUT, async || Ok((ground.server.failed() > 0).then_some(())))
        .await?;
    let dead = ground.fleet.leader().await?.id();
    ground.fleet.node(dead)?.kill9()?;
    ground.server.heal();
    let before = ground.named(".kept")?;
    ground.one_more(&before).await?;
    let text = ground.verify().await?;
    ensure!(text["inside"]["node"].as_u64() != Some(dead), "{text}");
    ensure!(text["inside"]["records"].as_u64() > Some(1), "{text}");

    ground.fleet.node(dead)?.start()?;
    ground.one_more(&ground.named(".kept")?).await?;
    ground.tidy().await?;
    ground.verify().await?;
    ground.hush()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_dies_during_a_multipart_upload_leaves_nothing_behind() -> Result<()> {
    let ground = BackupFixture::start(5_000).await?;
    fill(&ground.fleet).await?;
    let rule = Rule::each("PUT", "partNumber=2", Fault::Stall { after: 1_000 });
    ground.server.fail(rule);
    until("an upload to reach its second part", TIMEOUT, async || {
        Ok((ground.server.failed() > 0).then_some(()))
    })
    .await?;
    let dead = ground.fleet.leader().await?.id();
    ground.fleet.node(dead)?.kill9()?;
    ground.server.heal();
    ensure!(!ground.server.uploads().is_empty(), "the upload was aborted before the kill");
    ground.one_more(&ground.named(".kept")?).await?;
    let text = ground.verify().await?;
    ensure!(text["inside"]["node"].as_u64() != Some(dead), "{text}");
    ensure!(text["inside"]["records"].as_u64() > Some(MANY as u64), "{text}");
    ground.fleet.node(dead)?.start()?;
    ground.tidy().await?;
    ground.verify().await?;
    ground.hush()
}

/// Creates many tenants with large labels, without real databases.
async fn fill(fleet: &Fleet) -> Result<()> {
    // Keep the fake agent running, because no tenant is placed on a group that sends no heartbeats.
    let _agent = fake_agent::region(fleet, "vn", 1).await?;
    let orders = (0..MANY).map(|number| {
        let slug = format!("t-{number}");
        let mut order = tenants::order(&slug, &format!("{slug}.example"), "vn", "ehr");
        order.labels = (0..64).map(|label| (format!("l{label}"), "x".repeat(255))).collect();
        tenants::create(fleet.api(), order)
    });
    let made = futures::stream::iter(orders).buffer_unordered(32);
    made.try_for_each(async |_| Ok(())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_leader_that_resumes_its_upload_overwrites_no_backup() -> Result<()> {
    let ground = BackupFixture::start(20_000).await?;
    ground.one_more(&BTreeSet::new()).await?;
    let rule = Rule::first(1, "PUT", ".snapshot", Fault::Stall { after: 1_000 });
    ground.server.fail(rule);
    until("an upload that has begun", TIMEOUT, async || Ok((ground.server.failed() > 0).then_some(())))
        .await?;
    let old = ground.fleet.leader().await?;
    old.pause();
    // The new leader stores the backup for the same period, and then the old leader resumes its upload.
    ground.one_more(&ground.named(".kept")?).await?;
    old.resume();
    until("the old leader to see that the backup exists", TIMEOUT, async || {
        let log = std::fs::read_to_string(old.log())?;
        Ok(log.contains("another node has already stored this backup").then_some(()))
    })
    .await?;
    ground.one_more(&ground.named(".kept")?).await?;
    let written = ground.server.written();
    let mut marks = written.iter().filter(|(key, _)| key.ends_with(".kept"));
    ensure!(marks.all(|(_, times)| *times == 1), "a marker was overwritten: {written:?}");
    ground.tidy().await?;
    ground.verify().await?;
    ground.hush()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_key_is_reported_by_every_node_and_fixed_without_a_restart() -> Result<()> {
    let ground = BackupFixture::start(1_000).await?;
    ground.one_more(&BTreeSet::new()).await?;
    std::fs::write(ground.server.secret_key_file(), WRONG)?;
    for node in ground.fleet.nodes() {
        let trouble = until("the node to report the failure", TIMEOUT, async || {
            Ok(node_stats(node).await?.backup_trouble)
        })
        .await?;
        ensure!(trouble.reason == "wrong_key", "{trouble:?}");
        ensure!(trouble.fix.contains("secret_key_file"), "{trouble:?}");
        let row = "reeve_registry_backup_failing{reason=\"wrong_key\"}";
        let value = reeve_chaos::probes::metrics::metric(node, row).await?;
        ensure!(value == "1", "{row} {value}");
    }
    let refused = ground.registry(&["snapshot", "verify", "--file", "s3://backups/reeve"]).await?;
    let text = output_text(&refused);
    ensure!(!refused.status.success() && text.contains("wrong_key"), "{text}");
    ensure!(!text.contains(WRONG), "{text}");

    std::fs::write(ground.server.secret_key_file(), SECRET_KEY)?;
    let before = ground.named(".kept")?;
    ground.one_more(&before).await?;
    for node in ground.fleet.nodes() {
        until("the node to stop reporting the failure", TIMEOUT, async || {
            Ok(node_stats(node).await?.backup_trouble.is_none().then_some(()))
        })
        .await?;
    }
    ground.hush()
}
