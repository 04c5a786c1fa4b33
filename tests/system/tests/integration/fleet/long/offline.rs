//! A site stays offline beyond the usual lifetime of a certificate, and then rejoins.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use reeve_client::{Access, Selector};
use reeve_local::{Fleet, ProxyMode, until};

use crate::fleet::offline::{Service, eventually_write, open_link, wait_for_long_certificates, write};
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_stays_offline_beyond_the_usual_certificate_lifetime_and_rejoins() -> Result<()> {
    let settings = toml::toml! {
        [access]
        certificate_lifetime_ms = 90000
    };
    let mut fleet = Fleet::builder().nodes(1).regions(["vn", "eu"]).node_settings(settings).start().await?;
    fleet.add_member("vn-1", "vn").await?;
    fleet.wait_replicated("vn-1").await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["hue"]).await?;
    app.onboard("eu", &["paris"]).await?;
    let link = open_link(&fleet).await?;
    let ward = Service::enroll(&fleet, "ward", &link).await?;
    let first = ward.start()?;
    app.expect("group offline vn-1 --for 7d --service ward", 0, &["cannot fail over"])?;
    ward.wait_saved("hue.", true).await?;
    wait_for_long_certificates(&fleet, &ward).await?;
    write(&first, "paris").await?;
    ward.wait_saved("paris.", false).await?;
    let epoch = app.admin.json("group get vn-1", 0)?["epoch"].clone();

    link.set(ProxyMode::Freeze);
    for agent in fleet.agents() {
        fleet.cut_from_registry(agent.name());
    }
    app.expect("secret rotate hue --no-wait", 0, &[])?;
    // Keep writing to vn-1 for longer than a normal certificate lasts. The group eu-1 is not configured for offline
    // use, so it has a normal certificate, and the loop ends when that certificate has expired. The primary of vn-1
    // stays writable without the registry, because the standby renews the primary's lease.
    while fleet.agent("eu-1")?.credentials()?.not_after() + Duration::from_secs(10) > SystemTime::now() {
        write(&first, "hue").await.context("while the site is cut off")?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let control = app.service.resolve(&Selector::slug("paris")?).await?;
    let pool = app.service.pool(&control, Access::Write).await?;
    let refused = pool.acquire().await.err().context("the certificate of eu-1 has not expired")?;
    ensure!(refused.to_string().to_lowercase().contains("expired"), "{refused}");
    drop(first);
    let second = ward.start()?;
    write(&second, "hue").await.context("after a restart")?;

    link.set(ProxyMode::Pass);
    for agent in fleet.members("vn-1") {
        fleet.restore_host(agent.name())?;
    }
    fleet.wait_replicated("vn-1").await?;
    ensure!(app.admin.json("group get vn-1", 0)?["epoch"] == epoch);
    // The password rotation could not proceed while the link was down. It must continue, and the service must receive
    // the new password.
    until("the next password", TIMEOUT, async || {
        Ok((second.resolve(&Selector::slug("hue")?).await?.credential_version == 2).then_some(()))
    })
    .await?;
    eventually_write(&second, "hue").await?;
    drop((app, second));
    fleet.shutdown().await
}
