//! Tests that renew and replace the CA while a client keeps opening connections to the registry and to PostgreSQL.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use reeve_client::Credentials;
use reeve_client::grpc::Api;
use reeve_client::v1::{Role, WhoAmIRequest};
use reeve_local::{Fleet, until};

use crate::fixtures::admin::Admin;
use crate::migrations::fixture::TIMEOUT;

/// Makes one call over a new connection.
pub(super) async fn call(nodes: &[String], credentials: &Credentials) -> Result<()> {
    Api::connect(nodes, credentials)?.access().who_am_i(WhoAmIRequest {}).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_lived_issuing_ca_renews_itself_before_it_expires() -> Result<()> {
    let settings = toml::from_str("[access]\nca_check_interval_ms = 500\nissuing_ca_lifetime_ms = 40000")?;
    let fleet = Fleet::builder().nodes(1).regions::<String>([]).node_settings(settings).start().await?;
    let credentials = fleet.enroll(Role::Service, "ehr", &[]).await?;
    let nodes = fleet.addresses();
    let _service =
        reeve_client::Fleet::builder().nodes(nodes.clone()).credentials(credentials.clone()).build()?;
    Admin::of(&fleet)?.json("ca renew", 0)?;
    let short = until("a certificate from the short-lived CA", TIMEOUT, async || {
        let end = credentials.not_after();
        Ok((end < SystemTime::now() + Duration::from_secs(60)).then_some(end))
    })
    .await?;
    while SystemTime::now() < short + Duration::from_secs(2) {
        call(&nodes, &credentials).await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    ensure!(credentials.not_after() > short);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_from_release_0_1_renews_its_ca_once_it_is_given_the_root_key() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions::<String>([]).without_root_ca_key().start().await?;
    let admin = Admin::of(&fleet)?;
    let (_, refusal) = admin.code_and_output("ca renew")?;
    ensure!(refusal.contains("does not hold the root CA's key"), "{refusal}");
    let key = fleet.dir().join("ca/root.key");
    admin.json(&format!("ca renew --root-key {} --keep-key", key.display()), 0)?;
    admin.json("ca renew", 0)?;
    drop(admin);
    fleet.shutdown().await
}
