//! A tenant that moves between two groups while clients write, and the checks that run after each move.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reeve_chaos::cluster;
use reeve_chaos::workloads::bank::{self, Bank};
use reeve_chaos::workloads::write_sampler::login;
use reeve_client::v1::operation::State;
use reeve_client::v1::{
    CancelOperationRequest, ListOperationsRequest, MoveOptions, MoveTenantRequest, Operation, Role,
};
use reeve_client::{Limits, request_id};
use reeve_local::{Agent, Builder, Fleet, tenants, until};
use tempfile::TempDir;

const CHANNEL: &str = "bank";
const TIMEOUT: Duration = Duration::from_secs(180);
/// How long a writer waits for a connection. The writers query their pools directly, so a query fails when this
/// timeout expires. The timeout must therefore be longer than the move's write pause, as the manual advises.
const POOL_TIMEOUT: Duration = Duration::from_secs(15);
/// The acceptable reasons for rolling back a move. A rollback is acceptable after a fault that can destroy the move's
/// replication slot or its copy of the database.
const MAY_END_A_MOVE: [&str; 3] = ["MOVE_GAP", "SWITCH_FAILED", "CANCELLED"];

const LEFT_ON_THE_SERVER: &str = "SELECT concat_ws(' ', \
    (SELECT string_agg('slot ' || slot_name, ' ') FROM pg_replication_slots WHERE slot_type = 'logical'), \
    (SELECT string_agg('role ' || rolname, ' ') FROM pg_roles WHERE rolname ~ '_new_'), \
    (SELECT string_agg('database ' || datname, ' ') FROM pg_database WHERE datname ~ '_new_'))";
const LEFT_IN_THE_DATABASE: &str = "SELECT concat_ws(' ', (SELECT string_agg('publication ' || pubname, ' ') FROM pg_publication), \
    (SELECT string_agg('schema ' || nspname, ' ') FROM pg_namespace WHERE nspname ~ '^_reeve_move'), \
    (SELECT string_agg('identity of ' || relname, ' ') FROM pg_class WHERE oid >= 16384 AND relreplident = 'f'), \
    (SELECT 'trigger ' || tgname FROM pg_trigger WHERE tgname = 'book' AND tgenabled <> 'A'))";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

/// A fault during a move. The first three variants affect a group's primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Agent(Side),
    Postgres(Side),
    Failover(Side),
    Leader,
    Cancel,
    /// The target stays down until the tenant writes on the source again.
    TargetStaysDown,
}

pub fn builder() -> Builder {
    cluster::builder().schema(CHANNEL, bank::schema())
}

pub struct MovingTenant {
    bank: Bank,
    service: reeve_client::Fleet,
    fleet: Fleet,
    /// The folder through which the test pauses agents at a failpoint. The agents get its path in `REEVE_HOLD`.
    failpoints: TempDir,
    number: u32,
    database: String,
    source: &'static str,
    target: &'static str,
}

fn domain(number: u32) -> String {
    format!("bank-{number}.example")
}

impl MovingTenant {
    pub async fn start(builder: Builder) -> Result<MovingTenant> {
        let failpoints = tempfile::tempdir()?;
        let builder = builder.agent_env("REEVE_HOLD", &failpoints.path().to_string_lossy());
        let fleet = builder.start().await?;
        fleet.add_backup_stores(0).await?;
        let service = reeve_client::Fleet::builder()
            .nodes(fleet.addresses())
            .credentials(fleet.enroll(Role::Service, "bank", &[]).await?)
            .limits(Limits { patience: POOL_TIMEOUT, ..Limits::default() })
            .build()?;
        MovingTenant::onboard(fleet, service, failpoints, 1).await
    }

    /// Continues with a new tenant on the first group.
    pub async fn replace(self) -> Result<MovingTenant> {
        drop(self.bank);
        MovingTenant::onboard(self.fleet, self.service, self.failpoints, self.number + 1).await
    }

    async fn onboard(
        fleet: Fleet,
        service: reeve_client::Fleet,
        failpoints: TempDir,
        number: u32,
    ) -> Result<MovingTenant> {
        let mut order = tenants::order(&format!("bank-{number}"), &domain(number), "vn", CHANNEL);
        order.region_policy.as_mut().context("no policy")?.allowed =
            cluster::REGIONS.map(str::to_owned).into();
        let created = tenants::create(fleet.api(), order).await?;
        let created = tenants::ended(fleet.api(), &created.id, TIMEOUT).await?;
        ensure!(created.state() == State::Done, "{created:?}");
        tenants::wait_resolved(&service, &domain(number)).await?;
        Ok(MovingTenant {
            bank: Bank::start(&service, &domain(number))?,
            service,
            fleet,
            failpoints,
            number,
            database: created.tenant_id,
            source: "vn-1",
            target: "eu-1",
        })
    }

    pub async fn stop(self) -> Result<()> {
        drop(self.bank);
        self.fleet.shutdown().await
    }

    pub async fn move_without_errors(&mut self) -> Result<()> {
        self.prepare().await?;
        self.bank.take_errors();
        let operation = self.begin().await?;
        let ended = self.finish(&operation).await?;
        ensure!(ended.state() == State::Done, "{ended:?}");
        let errors = self.bank.take_errors();
        let paused_ms = ended.move_status.and_then(|status| status.paused_ms);
        ensure!(
            errors.is_empty(),
            "writes failed in a move without faults, which paused for {paused_ms:?} ms: {errors:?}"
        );
        Ok(())
    }

    /// Runs a move and injects `fault` at the failpoint `moment`. Returns whether the tenant has moved.
    pub async fn move_with(&mut self, moment: &str, fault: Fault) -> Result<bool> {
        let began = Instant::now();
        let ended = self.try_move(moment, fault).await;
        let (ended, has_failed_over) = ended.with_context(|| format!("{fault:?} at {moment}"))?;
        let (state, seconds) = (ended.state(), began.elapsed().as_secs());
        println!("{fault:?} at {moment}: {state:?} {} after {seconds} s", ended.reason);
        let must_resume = !has_failed_over && !matches!(fault, Fault::Cancel | Fault::TargetStaysDown);
        let may_end = MAY_END_A_MOVE.contains(&ended.reason.as_str()) && !must_resume;
        ensure!(state == State::Done || may_end, "{fault:?} at {moment}: {ended:?}");
        Ok(state == State::Done)
    }

    /// Runs one move with a fault. Returns the ended operation, and whether either group failed over.
    /// `Fault::Postgres` can also cause a failover.
    async fn try_move(&mut self, moment: &str, fault: Fault) -> Result<(Operation, bool)> {
        let (source, target) = self.prepare().await?;
        let primary = |side| if side == Side::Source { &source } else { &target };
        let [at, here] = ["at", "here"].map(|name| self.failpoints.path().join(name));
        std::fs::write(&at, moment)?;
        let operation = self.begin().await?;
        until(moment, TIMEOUT, async || Ok(here.exists().then_some(()))).await?;
        let release = || std::fs::remove_file(&at).and_then(|()| std::fs::remove_file(&here));
        match fault {
            Fault::Agent(side) => {
                primary(side).kill9()?;
                release()?;
            }
            Fault::Postgres(side) => {
                primary(side).postgres().kill9()?;
                release()?;
            }
            Fault::Failover(side) => {
                let lost = primary(side);
                self.fleet.lose_host(lost.name())?;
                release()?;
                until("another primary", TIMEOUT, async || {
                    Ok((self.fleet.primary(lost.group()).await?.name() != lost.name()).then_some(()))
                })
                .await?;
                self.fleet.restore_host(lost.name())?;
            }
            Fault::Leader => {
                let leader = self.fleet.leader().await?;
                leader.kill9()?;
                release()?;
                leader.start()?;
            }
            Fault::Cancel => {
                self.cancel(&operation).await?;
                release()?;
            }
            Fault::TargetStaysDown => {
                self.fleet.lose_host(target.name())?;
                release()?;
                self.wait_for_writes().await?;
                self.bank.check(source.postgres(), &self.database).await?;
                self.fleet.restore_host(target.name())?;
            }
        }
        let (ended, mut has_failed_over) = (self.finish(&operation).await?, false);
        for former in [source, target] {
            has_failed_over |= self.fleet.primary(former.group()).await?.name() != former.name();
        }
        Ok((ended, has_failed_over))
    }

    /// Waits until both groups are able to fail over and all operations have ended. Returns the primaries of the
    /// source and the target.
    async fn prepare(&mut self) -> Result<(Arc<Agent>, Arc<Agent>)> {
        let mut primaries = Vec::new();
        for group in [self.source, self.target] {
            let members = self.fleet.members(group);
            let primary = match members.len() {
                1 => self.fleet.primary(group).await?,
                _ => self.fleet.wait_replicated(group).await?,
            };
            primaries.extend(members.into_iter().filter(|one| one.name() == primary.name()));
        }
        until("the operations to end", TIMEOUT, async || {
            let request = ListOperationsRequest::default();
            let listed = self.fleet.api().operations().list_operations(request).await?;
            Ok(listed.get_ref().operations.iter().all(tenants::has_ended).then_some(()))
        })
        .await?;
        let login = login(&self.service, &domain(self.number)).await?;
        let members = self.fleet.members(self.source);
        let logins = members.iter().map(|one| login.clone().port(one.postgres().port()));
        self.bank.write_directly(logins.collect()).await;
        self.wait_for_writes().await?;
        Ok((primaries.remove(0), primaries.remove(0)))
    }

    async fn begin(&self) -> Result<Operation> {
        let request = MoveTenantRequest {
            request_id: request_id(),
            tenant: self.database.clone(),
            to: self.target.to_owned(),
            options: Some(MoveOptions { allow_major_upgrade: true, ..Default::default() }),
            ..Default::default()
        };
        // Retry, because the registry may not know yet that the target is back from the last fault.
        until("the move to be accepted", TIMEOUT, async || {
            let response = self.fleet.api().backups().move_tenant(request.clone()).await?;
            Ok(response.into_inner().operation)
        })
        .await
    }

    async fn cancel(&self, operation: &Operation) -> Result<()> {
        let request = CancelOperationRequest {
            request_id: request_id(),
            operation: operation.id.clone(),
            ..Default::default()
        };
        self.fleet.api().operations().cancel_operation(request).await?;
        Ok(())
    }

    /// Waits for the move to end. Checks that the tenant works in the reported group, and that nothing is left behind.
    async fn finish(&mut self, operation: &Operation) -> Result<Operation> {
        let ended = tenants::ended(self.fleet.api(), &operation.id, TIMEOUT).await?;
        let is_online = ended.move_status.as_ref().is_some_and(|status| status.online);
        ensure!(is_online && ended.state() != State::Stuck, "{ended:?}");
        if ended.state() == State::Done {
            (self.source, self.target) = (self.target, self.source);
        }
        self.fleet.wait_all_ready().await?;
        self.wait_for_writes().await?;
        let resolved = tenants::wait_resolved(&self.service, &domain(self.number)).await?;
        ensure!(resolved.group() == self.source, "{resolved:?} after {ended:?}");
        let primary = self.fleet.primary(self.source).await?.postgres();
        self.bank.check(primary, &self.database).await?;
        let left = primary.ask(&self.database, LEFT_IN_THE_DATABASE).await?;
        ensure!(left.is_empty(), "{left} after {ended:?}");
        // A member that was down removes its leftovers when it returns.
        for agent in self.fleet.agents() {
            until(&format!("{} to have no leftovers", agent.name()), TIMEOUT, async || {
                let left = agent.postgres().ask("postgres", LEFT_ON_THE_SERVER).await?;
                ensure!(left.is_empty(), "{left}");
                Ok(Some(()))
            })
            .await?;
        }
        Ok(ended)
    }

    async fn wait_for_writes(&self) -> Result<()> {
        let enough = self.bank.acked_by_services() + 20;
        until("acknowledged transfers", TIMEOUT, async || {
            Ok((self.bank.acked_by_services() >= enough).then_some(()))
        })
        .await
    }
}
