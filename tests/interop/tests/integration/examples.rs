//! Runs the first example of each language in docs/clients.md, unchanged.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::{Selector, v1::AcknowledgeCredentialRequest};
use reeve_interop::{Language, Program, TestFleet, Toolchain, example};
use reeve_local::until;

use super::node_failures::rotate;
use super::{DOMAIN, service_config};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Rust, whose fleet follows every change by itself.
pub(super) async fn rust(world: &TestFleet) -> Result<()> {
    let fleet = example::fleet(world.fleet.addresses(), &world.identity("ehr"))?;
    ensure!(example::warm_up(&fleet, &[DOMAIN, "nobody.example"]).await? == 1);
    for host in ["Cho-Ray.example:443", DOMAIN] {
        ensure!(example::patients(&fleet, host).await? == 0);
    }
    fleet.close().await;
    Ok(())
}

/// It is connected over TLS, and again with the next credential; the change did not wait for its grace to end.
pub(super) async fn follows_a_change(world: &TestFleet, tools: &Toolchain, language: Language) -> Result<()> {
    let mut command = tools.command(language, "service");
    command.arg(world.nodes()).arg(world.identity("ehr"));
    command.arg(service_config()).arg(DOMAIN);
    let service = Program::start(command)?;
    let login = logged_in(world, "").await?;
    rotate(world).await?;
    logged_in(world, &login).await?;
    drop(service);
    // It was killed, and cannot say that it holds nothing any more.
    let fleet = world.service("ehr", "default")?;
    let tenant = fleet.resolve(&Selector::domain(DOMAIN)?).await?;
    let gone = AcknowledgeCredentialRequest {
        tenant_id: tenant.tenant.to_string(),
        version: tenant.credential_version + 1,
        instance: String::new(),
    };
    fleet.api().resolver().acknowledge_credential(gone).await?;
    Ok(())
}

/// The one login that has a session over TLS in the tenant's database, once it is another than the former.
async fn logged_in(world: &TestFleet, former: &str) -> Result<String> {
    let sessions = format!(
        "SELECT usename FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) \
         WHERE ssl AND datname = '{}' AND application_name NOT LIKE 'reeve-%'",
        world.id("cho-ray")?
    );
    until("a login over TLS", TIMEOUT, async || {
        let logins = world.fleet.postgres("vn-1")?.ask("postgres", &sessions).await?;
        let is_one = logins.lines().count() == 1 && logins.trim() != former;
        Ok(is_one.then(|| logins.trim().to_owned()))
    })
    .await
}
