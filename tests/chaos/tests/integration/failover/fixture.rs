//! One group under write load, with the checks and waits that all failover tests share.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use reeve_chaos::cluster::{self, CHANNEL};
use reeve_chaos::invariants::{acked_rows_survive, one_writer_per_group};
use reeve_chaos::workloads::row_writers::RowWriters;
use reeve_chaos::workloads::write_sampler::{WriteSampler, login};
use reeve_client::request_id;
use reeve_client::v1::manage_replication_request::{Action, Failover};
use reeve_client::v1::{
    ManageReplicationRequest, MemberReplication, Operation, ReplicationStatus, operation,
};
use reeve_domain::group::replication::LEASE_MS;
use reeve_local::{Agent, Builder, Fleet, tenants, until};
use tempfile::TempDir;

pub const GROUP: &str = "vn-1";
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// The tenant that `RowWriters` writes to. `WriteSampler` uses a separate tenant, which no test changes.
pub const TENANT: &str = "writers";
/// Long enough for every lease from before a fault to expire, and for a failover to begin.
pub const BEYOND_LEASE: Duration = Duration::from_millis(LEASE_MS * 3 / 2);

pub struct LoadedGroup {
    pub writers: RowWriters,
    pub sampler: WriteSampler,
    pub service: reeve_client::Fleet,
    pub fleet: Fleet,
    /// The database of the writers' tenant.
    pub database: String,
    /// The folder through which the test pauses agents at a failpoint. The agents get its path in `REEVE_HOLD`.
    failpoints: TempDir,
}

/// A group's primary, as recorded when the group was healthy.
pub struct Primary {
    pub agent: Arc<Agent>,
    pub standbys: Vec<Arc<Agent>>,
    postmaster: Option<i32>,
    timeline: i32,
}

impl Primary {
    pub fn name(&self) -> &str {
        self.agent.name()
    }

    /// Whether the postmaster that was recorded for this primary is still running.
    pub fn is_running(&self) -> bool {
        self.agent.postgres().pid() == self.postmaster
    }
}

/// One registry node, and one group of three members.
pub fn builder() -> Builder {
    cluster::builder().nodes(1).regions(["vn"]).members(3)
}

pub fn domain(slug: &str) -> String {
    format!("{slug}.example")
}

/// The request for a failover that may lose data.
pub fn forced_failover(to: &str) -> Action {
    Action::Failover(Failover { to: to.to_owned(), accept_data_loss: true, confirm: GROUP.to_owned() })
}

/// Starts onboarding a tenant that allows these regions.
pub async fn create_tenant(fleet: &Fleet, slug: &str, regions: &[&str]) -> Result<Operation> {
    let mut order = tenants::order(slug, &domain(slug), "vn", CHANNEL);
    order.region_policy.as_mut().unwrap().allowed = regions.iter().map(|name| (*name).to_owned()).collect();
    tenants::create(fleet.api(), order).await
}

pub async fn wait_done(fleet: &Fleet, operation: &Operation) -> Result<()> {
    let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    ensure!(ended.state() == operation::State::Done, "{ended:?}");
    Ok(())
}

/// Onboards the tenants of the writers and the sampler.
pub async fn onboard_load_tenants(fleet: &Fleet, regions: &[&str]) -> Result<()> {
    for slug in [TENANT, "sampler"] {
        wait_done(fleet, &create_tenant(fleet, slug, regions).await?).await?;
    }
    Ok(())
}

impl LoadedGroup {
    pub async fn start(builder: Builder) -> Result<LoadedGroup> {
        let failpoints = tempfile::tempdir()?;
        let builder = builder.agent_env("REEVE_HOLD", &failpoints.path().to_string_lossy());
        let fleet = builder.start().await?;
        onboard_load_tenants(&fleet, &["vn"]).await?;
        Ok(LoadedGroup { failpoints, ..LoadedGroup::load(fleet).await? })
    }

    /// Starts the writers and the sampler. Their tenants must already be onboarded.
    pub async fn load(fleet: Fleet) -> Result<LoadedGroup> {
        let service = fleet.service_client("load", &[]).await?;
        let mut sampler = WriteSampler::new(login(&service, &domain("sampler")).await?);
        fleet.agents().iter().for_each(|agent| sampler.add(agent));
        let database = tenants::wait_resolved(&service, &domain(TENANT)).await?.database().to_owned();
        Ok(LoadedGroup {
            writers: RowWriters::start(&service, &domain(TENANT))?,
            sampler,
            service,
            fleet,
            database,
            failpoints: tempfile::tempdir()?,
        })
    }

    pub async fn add_member(&mut self, region: &str) -> Result<Arc<Agent>> {
        let agent = self.fleet.add_member(GROUP, region).await?;
        self.sampler.add(&agent);
        Ok(agent)
    }

    pub async fn manage(&self, action: Action) -> Result<(), tonic::Status> {
        let request = ManageReplicationRequest {
            request_id: request_id(),
            group: GROUP.to_owned(),
            reason: "a test".to_owned(),
            action: Some(action),
            ..Default::default()
        };
        self.fleet.api().groups().manage_replication(request).await.map(drop)
    }

    /// Ends all faults and waits until the group is healthy. Then checks the invariants `one_writer_per_group` and
    /// `acked_rows_survive`.
    pub async fn recover(&self) -> Result<Primary> {
        for node in self.fleet.nodes().iter().filter(|node| !node.is_running()) {
            node.start()?;
        }
        for member in self.wait_status("the members", |_| true).await?.members {
            self.fleet.restore_host(&member.name)?;
        }
        // The registry may still show the members' reports from before the fault, so each attempt also queries
        // PostgreSQL directly.
        let (primary, acked, present) = until("a healthy group", 2 * TIMEOUT, async || {
            let name = self.fleet.wait_replicated(GROUP).await?.name();
            let members = self.fleet.replication(GROUP).await?.members;
            let mut agents = self.fleet.members(GROUP);
            agents.retain(|agent| members.iter().any(|member| member.name == agent.name()));
            let (mut primary, standbys): (Vec<_>, Vec<_>) =
                agents.into_iter().partition(|agent| agent.name() == name);
            let agent = primary.pop().context("the primary is not a member")?;
            let postmaster = agent.postgres().pid();
            let timeline = self.wait_write().await?;
            let acked = self.writers.acked();
            let present = acked_rows_survive::observe(agent.postgres(), &self.database).await?;
            let streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
            let streaming = agent.postgres().ask("postgres", streaming).await?;
            ensure!(streaming.parse::<usize>()? >= standbys.len(), "{streaming} standbys stream from {name}");
            let primary = Primary { agent, standbys, postmaster, timeline };
            ensure!(primary.is_running(), "{name} has stopped");
            Ok(Some((primary, acked, present)))
        })
        .await?;
        one_writer_per_group::verify(&self.sampler.samples())?;
        acked_rows_survive::verify(&acked, &present)?;
        for standby in &primary.standbys {
            until(&format!("all rows on {}", standby.name()), TIMEOUT, async || {
                let present = acked_rows_survive::observe(standby.postgres(), &self.database).await?;
                acked_rows_survive::verify(&acked, &present).map(Some)
            })
            .await?;
        }
        Ok(primary)
    }

    /// Recovers, checks the invariants, and stops the fleet.
    pub async fn finish(self) -> Result<()> {
        self.recover().await?;
        self.shutdown().await
    }

    pub async fn shutdown(mut self) -> Result<()> {
        self.writers.stop().await;
        self.sampler.stop().await;
        self.fleet.shutdown().await
    }

    /// Waits until a write that began after this call is acknowledged, and returns the timeline of that write.
    pub async fn wait_write(&self) -> Result<i32> {
        let now = Instant::now();
        until("an acknowledged write", TIMEOUT, async || {
            let row = self.writers.last_acked().filter(|row| row.began > now);
            row.map(|row| Some(row.timeline)).ok_or_else(|| self.last_error())
        })
        .await
    }

    /// Waits until the writers and the sampler have written on a newer timeline than `old` had. Returns the name of
    /// the new primary.
    pub async fn wait_failover(&self, old: &Primary) -> Result<String> {
        let what = format!("a successor to {}", old.name());
        let waited = until(&what, TIMEOUT, async || {
            let row = self.writers.last_acked().filter(|row| row.timeline > old.timeline);
            row.ok_or_else(|| self.last_error())?;
            let mut samples = self.sampler.samples().into_iter();
            Ok(samples.find(|sample| sample.timeline > old.timeline).map(|sample| sample.member))
        });
        match waited.await {
            Ok(name) => Ok(name),
            Err(error) => Err(error.context(format!("{:?}", self.fleet.replication(GROUP).await))),
        }
    }

    /// Waits for longer than a lease lasts, and then checks that this primary still acknowledges writes.
    pub async fn keeps_writing(&self, primary: &Primary) -> Result<()> {
        tokio::time::sleep(BEYOND_LEASE).await;
        let stopped =
            until("the primary to stop", 2 * TIMEOUT, async || Ok((!primary.is_running()).then_some(())));
        tokio::select! {
            timeline = self.wait_write() => ensure!(timeline? == primary.timeline, "{} was replaced", primary.name()),
            _ = stopped => anyhow::bail!("{} was stopped", primary.name()),
        }
        Ok(())
    }

    /// Waits for longer than a lease lasts, and checks that no write that began during the wait was acknowledged.
    pub async fn acknowledges_nothing(&self) -> Result<()> {
        let now = Instant::now();
        tokio::time::sleep(BEYOND_LEASE).await;
        let row = self.writers.acked().into_iter().find(|row| row.began > now);
        ensure!(row.is_none(), "{row:?} was acknowledged");
        Ok(())
    }

    pub async fn wait_status(
        &self,
        what: &str,
        holds: impl Fn(&ReplicationStatus) -> bool,
    ) -> Result<ReplicationStatus> {
        until(what, TIMEOUT, async || {
            let status = self.fleet.replication(GROUP).await?;
            ensure!(holds(&status), "{status:?}");
            Ok(Some(status))
        })
        .await
    }

    pub async fn wait_member(
        &self,
        name: &str,
        what: &str,
        holds: impl Fn(&MemberReplication) -> bool,
    ) -> Result<MemberReplication> {
        let is_it = |member: &MemberReplication| member.name == name && holds(member);
        let what = format!("{name} {what}");
        let status = self.wait_status(&what, |status| status.members.iter().any(is_it)).await?;
        Ok(status.members.into_iter().find(is_it).unwrap())
    }

    /// Makes every agent pause when it reaches this failpoint, such as `promote forward after`.
    pub fn hold_at(&self, failpoint: &str) -> Result<()> {
        Ok(std::fs::write(self.failpoints.path().join("at"), failpoint)?)
    }

    pub async fn wait_held(&self) -> Result<()> {
        until("an agent to reach the failpoint", TIMEOUT, async || {
            Ok(self.failpoints.path().join("here").exists().then_some(()))
        })
        .await
    }

    pub fn release(&self) -> Result<()> {
        std::fs::remove_file(self.failpoints.path().join("at"))?;
        Ok(std::fs::remove_file(self.failpoints.path().join("here"))?)
    }

    fn last_error(&self) -> anyhow::Error {
        anyhow!("the writers' last error: {:?}", self.writers.errors().pop())
    }
}
