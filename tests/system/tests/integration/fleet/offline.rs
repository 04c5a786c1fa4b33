//! Tests a site that is cut off from the registry. The site's PostgreSQL servers and services keep working, and the
//! site reconnects to the registry automatically when the link is back.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use reeve_client::v1::Role;
use reeve_client::{Access, Error, IdentityFiles, KeyRequest, Selector, join};
use reeve_local::{FaultProxy, Fleet, ProxyMode, free_ports, until};
use tempfile::TempDir;

use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// A service at the site. It reaches the registry through a link that the test can cut.
pub(super) struct Service {
    folder: TempDir,
    node: String,
}

impl Service {
    pub(super) async fn enroll(fleet: &Fleet, name: &str, link: &FaultProxy) -> Result<Service> {
        let (token, key) = (fleet.token(Role::Service, name, "", &[]).await?, KeyRequest::generate()?);
        let identity = join::enroll(&fleet.addresses(), &token, &key).await?.identity;
        let folder = tempfile::tempdir()?;
        fs::write(folder.path().join("client.crt"), &identity.chain_pem)?;
        fs::write(folder.path().join("client.key"), key.key_pem.as_str())?;
        fs::write(folder.path().join("root.crt"), &identity.root_pem)?;
        let node = link.address();
        Ok(Service { folder, node })
    }

    fn files(&self) -> IdentityFiles {
        IdentityFiles::in_folder(self.folder.path())
    }

    fn cache(&self) -> PathBuf {
        self.folder.path().join("offline")
    }

    fn builder(&self) -> reeve_client::Builder {
        reeve_client::Fleet::builder().nodes([&self.node]).identity(self.files())
    }

    /// Starts a client as a new process would, with only the files on disk.
    pub(super) fn start(&self) -> Result<reeve_client::Fleet> {
        Ok(self.builder().offline_cache(self.cache()).build()?)
    }

    pub(super) async fn wait_saved(&self, text: &str, is_there: bool) -> Result<()> {
        until(&format!("the cache to be updated (contains {text}: {is_there})"), TIMEOUT, async || {
            let has_it = String::from_utf8_lossy(&fs::read(self.cache())?).contains(text);
            Ok((has_it == is_there).then_some(()))
        })
        .await
    }
}

pub(super) async fn open_link(fleet: &Fleet) -> Result<FaultProxy> {
    let node = fleet.addresses().remove(0);
    let port = node.rsplit(':').next().context("no port")?.parse()?;
    FaultProxy::open("site", free_ports(1)?[0], port).await
}

/// Resolves the tenant, and writes through a connection that verifies the server's certificate.
pub(super) async fn write(service: &reeve_client::Fleet, slug: &str) -> Result<()> {
    let tenant = service.resolve(&Selector::slug(slug)?).await?;
    let pool = service.pool(&tenant, Access::Write).await?;
    sqlx::query("INSERT INTO patient (name) VALUES ('Lan')").execute(&pool).await?;
    Ok(())
}

pub(super) async fn eventually_write(service: &reeve_client::Fleet, slug: &str) -> Result<()> {
    until(&format!("a write to {slug}"), TIMEOUT, async || write(service, slug).await.map(Some)).await
}

/// Waits until the service and the agents of vn-1 have two-week certificates. A certificate is renewed at half its
/// lifetime, so at least one week of validity remains whenever the site goes offline.
pub(super) async fn wait_for_long_certificates(fleet: &Fleet, service: &Service) -> Result<()> {
    until("the longer certificates", TIMEOUT, async || {
        let mut ends = vec![service.files().credentials()?.not_after()];
        for agent in fleet.members("vn-1") {
            ends.push(agent.credentials()?.not_after());
        }
        Ok(ends
            .iter()
            .all(|end| *end > SystemTime::now() + 2 * WEEK - Duration::from_secs(3_600))
            .then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_restart_and_open_pools_without_the_registry() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["hue", "vinh"]).await?;
    let link = open_link(&fleet).await?;
    let (ward, lab) =
        (Service::enroll(&fleet, "ward", &link).await?, Service::enroll(&fleet, "lab", &link).await?);
    let key = ward.folder.path().join("client.key");
    ensure!(ward.builder().offline_cache(key).build().is_err(), "the key file was accepted as a cache");
    ensure!(ward.builder().offline_cache(ward.cache().join("missing/file")).build().is_err());
    ensure!(ward.builder().offline_cache(ward.cache()).watch(false).build().is_err());
    fs::write(lab.cache(), "reeve offline cache 1\ndamaged")?;

    let (first, revoked) = (ward.start()?, lab.start()?);
    app.expect("group offline vn-1 --for 7d --service typo", 2, &["not enrolled"])?;
    app.expect("group offline vn-1 --for 7d --service ward --service lab", 0, &["with lab, ward"])?;
    ward.wait_saved("vinh.", true).await?;
    ensure!(fs::metadata(ward.cache())?.permissions().mode() & 0o077 == 0);
    // A password rotation finishes only once the offline caches have the new password. A suspended tenant is removed
    // from the caches.
    app.expect("tenant suspend vinh --reason unpaid", 0, &[])?;
    app.expect("secret rotate hue", 0, &[])?;
    for service in [&ward, &lab] {
        service.wait_saved("hue.", true).await?;
        service.wait_saved("vinh.", false).await?;
    }
    wait_for_long_certificates(&fleet, &ward).await?;

    link.set(ProxyMode::Cut);
    fleet.cut_from_registry("vn-1");
    write(&first, "hue").await.context("opening the first pool")?;
    drop(first);
    // The whole site restarts.
    fleet.lose_host("vn-1")?;
    fleet.restore_host("vn-1")?;
    fleet.cut_from_registry("vn-1");
    let second = ward.start()?;
    eventually_write(&second, "hue").await?;
    ensure!(second.resolve(&Selector::slug("vinh")?).await.is_err(), "a suspended tenant was resolved");
    let lab_id = format!("spiffe://{}/svc/lab", fleet.cluster());
    app.expect(&format!("principal revoke {lab_id} --confirm {lab_id}"), 0, &[])?;
    write(&revoked, "hue").await.context("a revocation must not apply while the link is cut")?;

    link.set(ProxyMode::Pass);
    fleet.restore_host("vn-1")?;
    app.expect("tenant resume vinh", 0, &[])?;
    eventually_write(&second, "vinh").await?;
    lab.wait_saved("hue.", false).await?;
    until("the revocation", TIMEOUT, async || {
        let resolved = revoked.resolve(&Selector::slug("hue")?).await;
        Ok(matches!(resolved, Err(Error::Denied(_))).then_some(()))
    })
    .await?;

    // The offline cache must not be used after the time given with `--for` has passed.
    app.expect("group offline vn-1 --for 1s --service ward", 0, &[])?;
    until("the offline time limit to expire", TIMEOUT, async || {
        let nowhere = ward.builder().nodes([format!("127.0.0.1:{}", free_ports(1)?[0])]);
        let copy = ward.folder.path().join("copy");
        fs::copy(ward.cache(), &copy)?;
        let resolved = nowhere.offline_cache(copy).build()?.resolve(&Selector::slug("hue")?).await;
        Ok(matches!(resolved, Err(Error::Retry(_))).then_some(()))
    })
    .await?;
    ward.wait_saved("hue.", true).await?;
    app.expect("group offline vn-1 --off", 0, &[])?;
    ward.wait_saved("hue.", false).await?;
    second.close().await;
    drop((app, revoked));
    fleet.shutdown().await
}
