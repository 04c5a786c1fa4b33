//! A service without a watch warms up from a real registry, and keeps resolving after the registry stops.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::{
    Error, Fleet, Selector, request_id,
    v1::{Role, SuspendTenantRequest, operation},
};
use reeve_local::{fake_agent, tenants};

const HOSPITALS: [&str; 4] = ["cho-ray", "bach-mai", "viet-duc", "hue"];
/// The service may see every hospital except `hue`.
const SCOPE: [&str; 3] = ["cho-ray", "bach-mai", "viet-duc"];
const TIMEOUT: Duration = Duration::from_secs(60);

async fn service(fleet: &reeve_local::Fleet, name: &str) -> Result<Fleet> {
    let credentials = fleet.enroll(Role::Service, name, &SCOPE).await?;
    let builder = Fleet::builder().nodes(fleet.addresses()).watch(false);
    Ok(builder.credentials(credentials).build()?)
}

fn domains(names: &[&str]) -> Result<Vec<Selector>, Error> {
    let of = |name: &&str| Selector::domain(&format!("{name}.example"));
    names.iter().map(of).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warmed_up_tenants_resolve_after_the_last_node_stops() -> Result<()> {
    let builder = reeve_local::Fleet::builder().nodes(1);
    let fleet = builder.regions([""; 0]).start().await?;
    let _hands = fake_agent::region(&fleet, "vn", 1).await?;
    for name in HOSPITALS {
        let order = tenants::order(name, &format!("{name}.example"), "vn", "ehr");
        let operation = tenants::create(fleet.api(), order).await?;
        let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
        ensure!(ended.state() == operation::State::Done, "{name}: {ended:?}");
    }
    let suspend = SuspendTenantRequest {
        request_id: request_id(),
        tenant: "viet-duc".to_owned(),
        ..Default::default()
    };
    fleet.api().tenants().suspend_tenant(suspend).await?;

    let service = service(&fleet, "ehr").await?;
    let mut selectors = domains(&HOSPITALS)?;
    // Add more unknown selectors than fit in one call.
    let strangers = (0..1_100).map(|n| Selector::domain(&format!("h{n}.example")));
    selectors.extend(strangers.collect::<Result<Vec<_>, _>>()?);
    selectors.push(Selector::slug("cho-ray")?);
    let warm = service.warm_up(selectors).await;
    ensure!(warm.known == 3, "{} known, {:?}", warm.known, warm.refused);
    // A tenant outside the service's scope is reported as not found.
    ensure!(warm.nobody.len() == 1_101 && warm.nobody.contains(&domains(&["hue"])?[0]));
    ensure!(
        matches!(&warm.refused[..], [(who, Error::NotServing { .. })] if *who == domains(&["viet-duc"])?[0]),
        "{:?}",
        warm.refused
    );

    let single = service.resolve(&domains(&["bach-mai"])?[0]).await?;
    // The registry omits the CA certificate from its responses once the client has received that certificate.
    // Every resolution that the client returns must still contain the certificate.
    let (asking, root) = (self::service(&fleet, "lab").await?, single.server_ca_pem());
    ensure!(root.starts_with("-----BEGIN CERTIFICATE-----"));
    for domain in domains(&["cho-ray", "bach-mai"])? {
        ensure!(asking.resolve(&domain).await?.server_ca_pem() == root);
    }
    let warming = self::service(&fleet, "ward").await?;
    for domain in domains(&["cho-ray", "bach-mai"])? {
        ensure!(warming.warm_up(vec![domain.clone()]).await.known == 1);
        ensure!(warming.resolve(&domain).await?.server_ca_pem() == root);
    }
    fleet.node(1)?.stop().await?;
    // Both tenants must resolve from the cache. For `cho-ray`, this is the first `resolve` call since the warm-up.
    for name in ["cho-ray", "bach-mai"] {
        let found = service.resolve(&domains(&[name])?[0]).await?;
        ensure!(found.slug() == name && found.write() == single.write());
    }
    let suspended = service.resolve(&domains(&["viet-duc"])?[0]).await;
    ensure!(suspended.is_err(), "{suspended:?}");
    fleet.shutdown().await
}
