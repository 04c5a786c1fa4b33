//! Replaces the root certificate while a client keeps opening connections.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::Role;
use reeve_client::{Credentials, IdentityFiles, KeyRequest, Selector, join};
use reeve_local::{Fleet, http, until};
use reeve_pki::{JoinToken, bundle};
use serde_json::Value;
use sqlx::Connection;
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::cluster::ca::call;
use crate::fixtures::reeve_program;
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT, pool};

async fn enroll(fleet: &Fleet, token: &JoinToken) -> Result<TempDir> {
    let (key, folder) = (KeyRequest::generate()?, tempfile::tempdir()?);
    let identity = join::enroll(&fleet.addresses(), token, &key).await?.identity;
    fs::write(folder.path().join("client.crt"), &identity.chain_pem)?;
    fs::write(folder.path().join("client.key"), key.key_pem.as_str())?;
    fs::write(folder.path().join("root.crt"), &identity.root_pem)?;
    Ok(folder)
}

/// A background task that repeatedly calls each node and commits a transaction. It opens a new connection every time,
/// and stops at the first error.
struct Load {
    task: JoinHandle<Result<()>>,
    rounds: Arc<AtomicU64>,
}

impl Load {
    async fn start(fleet: &Fleet, files: IdentityFiles) -> Result<(Load, reeve_client::Fleet)> {
        let (nodes, rounds) = (fleet.addresses(), Arc::new(AtomicU64::new(0)));
        let service = reeve_client::Fleet::builder().nodes(nodes.clone()).identity(files.clone()).build()?;
        // Keep one pool for the entire test, as an application would.
        let (pool, counted) = (pool(&service, "hue").await?, rounds.clone());
        let task = tokio::spawn(async move {
            loop {
                for node in &nodes {
                    call(std::slice::from_ref(node), &files.credentials()?).await.context("a call")?;
                }
                let mut connection = pool.acquire().await.context("a connection")?.detach();
                sqlx::query("INSERT INTO patient (name) VALUES ('Lan')").execute(&mut connection).await?;
                connection.close().await?;
                counted.fetch_add(1, Ordering::SeqCst);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        Ok((Load { task, rounds }, service))
    }

    async fn wait_progress(&mut self) -> Result<()> {
        let wanted = self.rounds.load(Ordering::SeqCst) + 3;
        let (task, rounds) = (&self.task, &self.rounds);
        let is_over =
            async || Ok((task.is_finished() || rounds.load(Ordering::SeqCst) >= wanted).then_some(()));
        until("three rounds of load", TIMEOUT, is_over).await?;
        match self.task.is_finished() {
            true => (&mut self.task).await?,
            false => Ok(()),
        }
    }
}

/// Runs `reeve ca sync` as the identity whose files are in `folder`.
fn sync(fleet: &Fleet, folder: &TempDir) -> Result<()> {
    let mut command = std::process::Command::new(reeve_program());
    command.args("ca sync --cert client.crt --key client.key --ca root.crt --nodes".split(' '));
    let output = command.arg(fleet.addresses().join(",")).current_dir(folder.path()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_root_is_replaced_and_no_call_or_transaction_fails() -> Result<()> {
    let settings = toml::from_str("access.ca_check_interval_ms = 500")?;
    let fleet = Fleet::builder().regions(["vn"]).members(2).node_settings(settings).start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["hue"]).await?;
    fleet.wait_replicated("vn-1").await?;
    let ehr = enroll(&fleet, &fleet.token(Role::Service, "ehr", "", &[]).await?).await?;
    let lan = enroll(&fleet, &fleet.token(Role::Operator, "lan", "", &[]).await?).await?;
    let before = IdentityFiles::in_folder(lan.path()).credentials()?;
    let (mut load, service) = Load::start(&fleet, IdentityFiles::in_folder(ehr.path())).await?;
    let is_ready = |status: &Value| status["ready"] == true;

    app.expect("ca status", 0, &["automatic, at", "rotation none"])?;
    let wrong = format!("ca renew --root-key {}", ehr.path().join("client.key").display());
    app.expect(&wrong, 2, &["not the key of the cluster's root CA"])?;
    app.expect(&format!("ca renew --root-key {}", fleet.dir().join("root.key").display()), 2, &["no PEM"])?;
    app.expect("ca rotate start", 0, &["the old one issues", "person/lan", "reeve ca sync"])?;
    app.eventually("ca status", |status| status["behind_count"] == 1).await?;
    app.expect("ca rotate switch", 4, &["would cut off", "person/lan"])?;
    app.expect("ca rotate switch --dry-run", 0, &["would cut off", "(needs --force)"])?;
    // Switch to the new root, revert, and switch again.
    for step in ["switch", "revert", "switch", "finish"] {
        sync(&fleet, &lan)?;
        app.eventually("ca status", is_ready).await?;
        load.wait_progress().await.with_context(|| format!("before {step}"))?;
        app.expect(&format!("ca rotate {step}"), 0, &[])?;
    }
    app.expect("ca rotate revert", 4, &["no rotation"])?;

    let roots = app.admin.json("ca bundle", 0)?["roots_pem"].as_str().context("no bundle")?.to_owned();
    ensure!(bundle::certificates(&roots).len() == 1 && roots != before.roots_pem());
    until("only the new root everywhere", TIMEOUT, async || {
        let mut trusted = vec![fs::read_to_string(ehr.path().join("root.crt"))?];
        trusted.push(service.resolve(&Selector::slug("hue")?).await?.server_ca_pem().to_owned());
        for node in fleet.nodes() {
            trusted.push(fs::read_to_string(node.config().with_file_name("root.crt"))?);
        }
        for agent in fleet.agents() {
            trusted.push(agent.credentials()?.roots_pem());
        }
        Ok(trusted.iter().all(|pem| *pem == roots).then_some(()))
    })
    .await?;
    load.wait_progress().await?;
    load.task.abort();
    // The nodes refuse a client certificate that chains to the old root, even if the client trusts the new root.
    let both = format!("{roots}{}", before.roots_pem());
    let old = fleet.dir().join("old-admin");
    fs::create_dir(&old)?;
    let stale = stale_admin(&fleet, &old, &both)?;
    ensure!(call(&fleet.addresses(), &stale).await.is_err(), "the old root is still trusted");

    // Restart the nodes and agents, so that they load the new certificates from disk. Replication, enrollment and the
    // signing of records must still work.
    for node in fleet.nodes() {
        node.stop().await?;
        node.start()?;
    }
    for agent in fleet.agents() {
        agent.stop().await?;
        agent.start()?;
    }
    // Ask the agents first, because the registry may still show what they reported before the restart.
    for agent in fleet.agents() {
        until("a restarted agent", TIMEOUT, async || http::get(&agent.http()?, "/readyz").await.map(Some))
            .await?;
    }
    app.eventually("group get vn-1", |group| {
        let are_ready = [0, 1].iter().all(|member| group["members"][member]["state"] == "ready");
        are_ready && group["replication"]["can_fail_over"] == true
    })
    .await?;
    app.expect("tenant create vinh --region vn --channel app", 0, &[])?;
    let token = app.admin.json("cluster join-token --role service --name lab", 0)?;
    enroll(&fleet, &JoinToken::parse(token["token"].as_str().context("no token")?)?).await?;
    for agent in fleet.agents() {
        let log = fs::read_to_string(agent.log())?;
        ensure!(!log.contains("failed verification"), "{log}");
    }
    Ok(())
}

/// Returns admin credentials that trust `roots`, but whose certificate chains to the original root CA.
fn stale_admin(fleet: &Fleet, folder: &std::path::Path, roots: &str) -> Result<Credentials> {
    std::os::unix::fs::symlink(fleet.dir().join("ca"), folder.join("ca"))?;
    reeve_bootstrap::renew_admin(fleet.cluster(), folder, &fleet.admin().spiffe().kind().name())?;
    let read = |name: &str| fs::read_to_string(folder.join("admin").join(name));
    Ok(Credentials::from_pem(&read("admin.crt")?, &read("admin.key")?, roots)?)
}
