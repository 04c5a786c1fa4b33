//! Fences, suspensions, passwords and settings take effect in PostgreSQL on every member of a group.

use anyhow::{Result, ensure};
use reeve_chaos::workloads::write_sampler::login;
use reeve_client::request_id;
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_client::v1::{
    Claim, FenceGroupRequest, ListFindingsRequest, ManageReplicationRequest, ResolveRequest,
    ResumeTenantRequest, ScanIsolationRequest, SuspendTenantRequest, UnfenceGroupRequest, claim,
};
use reeve_local::{Agent, Fleet, http, until};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection, PgConnection};

use crate::failover::fixture::{GROUP, TIMEOUT, builder, create_tenant, domain, wait_done};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_and_a_fence_refuse_a_client_that_kept_its_password() -> Result<()> {
    let fleet = builder().members(1).start().await?;
    let agent = fleet.agent(GROUP)?;
    let (kept, other) = (onboard(&fleet, "kept").await?, onboard(&fleet, "other").await?);
    let (session, mut others) = (connect(agent, &kept).await?, connect(agent, &other).await?);
    http::get(&agent.http()?, "/primary").await?;

    suspend(&fleet, "kept").await?;
    wait_ended(session).await?;
    wait_refused(agent, &kept).await?;
    scan(&fleet, "kept").await?;
    others.ping().await?;
    let resume =
        ResumeTenantRequest { request_id: request_id(), tenant: "kept".to_owned(), ..Default::default() };
    fleet.api().tenants().resume_tenant(resume).await?;
    connect_once_named(&fleet, agent, "kept", &kept).await?;

    let fence = FenceGroupRequest {
        request_id: request_id(),
        group: GROUP.to_owned(),
        confirm: GROUP.to_owned(),
        ..Default::default()
    };
    fleet.api().groups().fence_group(fence).await?;
    wait_ended(others).await?;
    ensure!(http::get(&agent.http()?, "/primary").await.is_err());
    fleet.cut_from_registry(GROUP);
    agent.stop().await?;
    agent.start()?;
    until("the agent", TIMEOUT, async || http::get(&agent.http()?, "/livez").await.map(Some)).await?;
    wait_refused(agent, &other).await?;

    fleet.restore_host(GROUP)?;
    let unfence =
        UnfenceGroupRequest { request_id: request_id(), group: GROUP.to_owned(), ..Default::default() };
    fleet.api().groups().unfence_group(unfence).await?;
    connect_once_named(&fleet, agent, "other", &other).await?;
    ensure_no_finding_ever(&fleet).await?;
    fleet.shutdown().await
}

/// Requests a switchover to `to`. Returns once `to` is the primary and the other members replicate from it.
pub async fn switch_over(fleet: &Fleet, to: &Agent) -> Result<()> {
    fleet.wait_replicated(GROUP).await?;
    let request = ManageReplicationRequest {
        request_id: request_id(),
        group: GROUP.to_owned(),
        action: Some(Action::Switchover(Switchover { to: to.name().to_owned() })),
        ..Default::default()
    };
    fleet.api().groups().manage_replication(request).await?;
    let primary = fleet.wait_replicated(GROUP).await?.name();
    ensure!(primary == to.name(), "{primary} is the primary, not {}", to.name());
    Ok(())
}

pub async fn onboard(fleet: &Fleet, slug: &str) -> Result<PgConnectOptions> {
    wait_done(fleet, &create_tenant(fleet, slug, &["vn"]).await?).await?;
    let service = fleet.service_client(slug, &[]).await?;
    let login = login(&service, &domain(slug)).await;
    service.close().await;
    login
}

pub async fn suspend(fleet: &Fleet, slug: &str) -> Result<()> {
    let request =
        SuspendTenantRequest { request_id: request_id(), tenant: slug.to_owned(), ..Default::default() };
    Ok(fleet.api().tenants().suspend_tenant(request).await.map(drop)?)
}

pub async fn scan(fleet: &Fleet, slug: &str) -> Result<()> {
    let request =
        ScanIsolationRequest { request_id: request_id(), tenant: slug.to_owned(), ..Default::default() };
    let response = fleet.api().databases().scan_isolation(request).await?;
    wait_done(fleet, &response.into_inner().operation.unwrap()).await
}

pub(super) async fn ensure_no_finding_ever(fleet: &Fleet) -> Result<()> {
    let request = ListFindingsRequest { include_closed: true, ..Default::default() };
    let findings = fleet.api().databases().list_findings(request).await?.into_inner().findings;
    ensure!(findings.is_empty(), "{findings:?}");
    Ok(())
}

pub async fn connect(member: &Agent, login: &PgConnectOptions) -> sqlx::Result<PgConnection> {
    PgConnection::connect_with(&login.clone().port(member.postgres().port())).await
}

/// Waits until the registry resolves the tenant, and then connects. The very first login attempt must succeed.
async fn connect_once_named(
    fleet: &Fleet,
    member: &Agent,
    slug: &str,
    login: &PgConnectOptions,
) -> Result<()> {
    let resolve = ResolveRequest {
        claim: Some(Claim { kind: claim::Kind::Slug as i32, key: slug.to_owned() }),
        ..Default::default()
    };
    until("the tenant to resolve", TIMEOUT, async || {
        Ok(Some(fleet.api().resolver().resolve(resolve.clone()).await?))
    })
    .await?;
    Ok(connect(member, login).await.map(drop)?)
}

pub async fn open(member: &Agent, login: &PgConnectOptions) -> Result<PgConnection> {
    until("a login", TIMEOUT, async || Ok(Some(connect(member, login).await?))).await
}

pub async fn wait_refused(member: &Agent, login: &PgConnectOptions) -> Result<()> {
    until("a refusal", TIMEOUT, async || match connect(member, login).await {
        Ok(_) => Ok(None),
        Err(sqlx::Error::Database(error)) if error.code().is_some_and(|code| code.starts_with("28")) => {
            Ok(Some(()))
        }
        Err(error) => Err(error.into()),
    })
    .await
}

pub(super) async fn wait_ended(mut session: PgConnection) -> Result<()> {
    until("the end of a session", TIMEOUT, async || Ok(session.ping().await.is_err().then_some(()))).await
}
