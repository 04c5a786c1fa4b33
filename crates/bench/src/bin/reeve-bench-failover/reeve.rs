//! Runs one Reeve group (a primary and its standbys). Only the length of the primary's lease may differ from the
//! default settings.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::request_id;
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_client::v1::{GetCredentialRequest, ManageReplicationRequest, operation};
use reeve_local::{Builder, EXAMPLE_CHANNELS, Fleet, ProxyMode, tenants, until};
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use crate::writer::CREATE_TABLE;
use crate::{Cluster, Fault, MEMBERS, TIMEOUT};

const REGION: &str = "vn";
const GROUP: &str = "vn-1";
const DOMAIN: &str = "bench.example";
/// This timeout is long because a crashed primary with many tenants must sync and rewind many files before it rejoins.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(1_800);

pub struct Reeve {
    fleet: Fleet,
    login: PgConnectOptions,
}

impl Reeve {
    pub async fn start(builder: Builder, tenant_count: u32) -> Result<Reeve> {
        let builder = builder.regions([REGION]).members(MEMBERS);
        let fleet = builder.builtin_examples().start().await?;
        onboard(&fleet, "bench", DOMAIN).await?;

        let service = fleet.service_client("bench", &[]).await?;
        let tenant = tenants::wait_resolved(&service, DOMAIN).await?;
        let primary = fleet.primary(GROUP).await?;
        primary.postgres().ask(tenant.database(), CREATE_TABLE).await?;
        let request = GetCredentialRequest { tenant_id: tenant.tenant.to_string(), ..Default::default() };
        let credential = service.api().resolver().get_credential(request).await?.into_inner();
        let login = PgConnectOptions::new_without_pgpass()
            .host("127.0.0.1")
            .database(tenant.database())
            .username(&credential.role)
            .password(&credential.password)
            .ssl_mode(PgSslMode::Require);
        let reeve = Reeve { fleet, login };
        reeve.add_tenants(1..tenant_count).await?;
        Ok(reeve)
    }

    pub async fn add_tenants(&self, numbers: Range<u32>) -> Result<()> {
        for slug in numbers.map(|number| format!("idle-{number}")) {
            onboard(&self.fleet, &slug, &format!("{slug}.example")).await?;
        }
        Ok(())
    }

    /// Delays the traffic between every agent and the registry, by `delay` in each direction.
    pub fn delay_registry(&self, delay: Duration) {
        for agent in self.fleet.agents() {
            let party = format!("agent {}", agent.name());
            self.fleet.hops().set_around(&party, ProxyMode::Delay(delay));
        }
    }

    /// Sets the group's lease to 1 s or to the default.
    pub async fn choose_lease(&self, is_short: bool) -> Result<()> {
        let length = Duration::from_secs(if is_short { 1 } else { 3 });
        self.manage(Action::SetLease(length.try_into()?)).await
    }

    async fn manage(&self, action: Action) -> Result<()> {
        let request = ManageReplicationRequest {
            request_id: request_id(),
            group: GROUP.to_owned(),
            action: Some(action),
            ..Default::default()
        };
        self.fleet.api().groups().manage_replication(request).await?;
        Ok(())
    }

    /// Returns the folder of the PostgreSQL binaries that the agents run. Patroni uses the same folder, so that both
    /// systems run the same version.
    pub fn postgres_bin_dir(&self) -> Result<PathBuf> {
        let pid = self.fleet.postgres(GROUP)?.pid().context("PostgreSQL is down")?;
        let mut program = std::fs::read_link(format!("/proc/{pid}/exe"))?;
        program.pop();
        Ok(program)
    }

    /// The group's epoch, which each election increments.
    pub async fn epoch(&self) -> Result<u64> {
        Ok(self.fleet.replication(GROUP).await?.epoch)
    }

    pub async fn stop(self) -> Result<()> {
        for agent in self.fleet.agents() {
            self.fleet.restore_host(agent.name())?;
        }
        self.fleet.shutdown().await
    }
}

async fn onboard(fleet: &Fleet, slug: &str, domain: &str) -> Result<()> {
    let order = tenants::order(slug, domain, REGION, EXAMPLE_CHANNELS[0]);
    let onboarding = tenants::create(fleet.api(), order).await?;
    let ended = tenants::ended(fleet.api(), &onboarding.id, TIMEOUT).await?;
    ensure!(ended.state() == operation::State::Done, "onboarding failed: {ended:?}");
    Ok(())
}

impl Cluster for Reeve {
    fn logins(&self) -> Vec<PgConnectOptions> {
        let ports = self.fleet.agents().iter().map(|agent| agent.postgres().port());
        ports.map(|port| self.login.clone().port(port)).collect()
    }

    async fn wait_healthy(&self) -> Result<usize> {
        let primary = until("a healthy group", REJOIN_TIMEOUT, async || {
            let primary = self.fleet.wait_replicated(GROUP).await?.name();
            let status = self.fleet.replication(GROUP).await?;
            Ok((status.lease_in_force_ms == status.lease_ms).then_some(primary))
        })
        .await?;
        let mut agents = self.fleet.agents().iter();
        agents.position(|agent| agent.name() == primary).context("the primary is not a member")
    }

    async fn inject(&self, fault: Fault, primary: usize) -> Result<()> {
        let agent = &self.fleet.agents()[primary];
        match fault {
            Fault::HostLost | Fault::HostLostShortLease => self.fleet.freeze_host(agent.name()),
            Fault::PostgresKilled => agent.postgres().kill9(),
            Fault::Switchover => self.manage(Action::Switchover(Switchover::default())).await,
        }
    }

    async fn reboot(&self, member: usize) -> Result<()> {
        let name = self.fleet.agents()[member].name();
        self.fleet.lose_host(name)?;
        self.fleet.restore_host(name)
    }
}
