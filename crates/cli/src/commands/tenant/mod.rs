//! `reeve tenant`: creates, lists, changes and deletes tenants.

mod activity;
mod adoption;
mod advice;
mod allowlist;
pub(crate) mod apply;
mod clone;
pub(crate) mod copies;
pub(crate) mod create;
mod databases;
pub(crate) mod default_channel;
mod delete;
mod errors;
pub(crate) mod export;
mod import;
pub(crate) mod ls;
mod migrate;
pub(crate) mod moves;
mod reclaim;
pub(crate) mod set;
mod set_channel;
mod suspend;
pub(crate) mod views;

use clap::{Args, Subcommand};
use reeve_client::v1::{self, operation, tenant};

use self::adoption::old_logins::Adoption;
use self::views::health::Health;
use self::views::{Growth, Status, Tenant as Shown};
use crate::args::dry_run::DryRunArgs;
use crate::commands::{group, op};
use crate::failure::Failure;
use crate::output::Freshness;
use crate::output::operation::Operation;
use crate::session::Session;

#[derive(Debug, Args)]
pub struct Tenant {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Create(create::Create),
    Apply(apply::Apply),
    Ls(ls::Ls),
    /// Show everything about one tenant
    #[command(
        after_help = "Examples:\n  reeve tenant get cho-ray\n  reeve tenant get t_0123456789ab -o json"
    )]
    Get(TenantArg),
    /// Show a tenant's health, hosts and last operation
    #[command(after_help = "Examples:\n  reeve tenant status cho-ray")]
    Status(TenantArg),
    Activity(activity::Activity),
    Advice(advice::Advise),
    Errors(errors::Errors),
    Set(set::Set),
    Allowlist(allowlist::Allowlist),
    Migrate(migrate::Migrate),
    Pin(migrate::Pin),
    Unpin(migrate::Unpin),
    SetChannel(set_channel::SetChannel),
    Suspend(suspend::Suspend),
    Resume(suspend::Resume),
    Delete(delete::Delete),
    Undelete(delete::undelete::Undelete),
    Reclaim(reclaim::Reclaim),
    Erase(delete::erase::Erase),
    Erasure(delete::erase::Erasure),
    Move(moves::Move),
    Switch(moves::switch::Switch),
    MoveBack(moves::move_back::MoveBack),
    /// Put a tenant under a legal hold: it cannot be deleted, and none of its backups expires
    #[command(after_help = "Examples:\n  reeve tenant hold cho-ray --reason 'case 2026/114'")]
    Hold(delete::hold::Hold),
    /// Lift a tenant's legal hold; backups that are past their retention then expire
    #[command(after_help = "Examples:\n  reeve tenant unhold cho-ray --reason 'case closed'")]
    Unhold(delete::hold::Hold),
    Export(export::Export),
    Import(Box<import::Import>),
    Adopt(adoption::adopt::Adopt),
    Seal(adoption::seal::Seal),
    Release(adoption::release::Release),
    Clone(Box<clone::CloneTenant>),
    /// List the copies of tenants, with their masking and expiry
    #[command(after_help = "Examples:\n  reeve tenant copies")]
    Copies,
    Expire(copies::Expire),
    GoLive(copies::GoLive),
}

#[derive(Debug, Args)]
struct TenantArg {
    /// The tenant's id or slug
    tenant: String,
}

pub async fn run(tenant: Tenant, session: &Session) -> Result<(), Failure> {
    match tenant.verb {
        Verb::Create(args) => create::run(args, session).await,
        Verb::Apply(args) => apply::run(args, session).await,
        Verb::Ls(args) => ls::run(args, session).await,
        Verb::Get(named) => {
            let (tenant, _) = get(session, &named.tenant).await?;
            session.print(&with_old_logins(tenant, session).await)
        }
        Verb::Status(named) => status(&named.tenant, session).await,
        Verb::Activity(args) => activity::run(args, session).await,
        Verb::Advice(args) => advice::run(args, session).await,
        Verb::Errors(args) => errors::run(args, session).await,
        Verb::Set(args) => set::run(args, session).await,
        Verb::Allowlist(args) => allowlist::run(args, session).await,
        Verb::Migrate(args) => migrate::migrate(args, session).await,
        Verb::Pin(args) => migrate::pin(args, session).await,
        Verb::Unpin(args) => migrate::unpin(args, session).await,
        Verb::SetChannel(args) => set_channel::run(args, session).await,
        Verb::Suspend(args) => suspend::suspend(args, session).await,
        Verb::Resume(args) => suspend::resume(args, session).await,
        Verb::Delete(args) => delete::run(args, session).await,
        Verb::Erase(args) => delete::erase::erase(args, session).await,
        Verb::Erasure(args) => delete::erase::erasure(args, session).await,
        Verb::Move(args) => moves::run(args, session).await,
        Verb::Switch(args) => moves::switch::run(args, session).await,
        Verb::MoveBack(args) => moves::move_back::run(args, session).await,
        Verb::Undelete(args) => delete::undelete::run(args, session).await,
        Verb::Reclaim(args) => reclaim::run(args, session).await,
        Verb::Hold(args) => delete::hold::run(args, true, session).await,
        Verb::Unhold(args) => delete::hold::run(args, false, session).await,
        Verb::Export(args) => export::run(args, session).await,
        Verb::Import(args) => import::run(*args, session).await,
        Verb::Adopt(args) => adoption::adopt::run(args, session).await,
        Verb::Seal(args) => adoption::seal::run(args, session).await,
        Verb::Release(args) => adoption::release::run(args, session).await,
        Verb::Clone(args) => clone::run(*args, session).await,
        Verb::Copies => copies::list(session).await,
        Verb::Expire(args) => copies::expire(args, session).await,
        Verb::GoLive(args) => copies::go_live(args, session).await,
    }
}

/// Fetches one tenant.
pub async fn get(session: &Session, named: &str) -> Result<(v1::Tenant, Freshness), Failure> {
    let request = v1::GetTenantRequest { tenant: named.to_owned(), ..Default::default() };
    let answer = session.api()?.tenants().get_tenant(session.ask(request)).await?.into_inner();
    let freshness = Freshness::of(answer.freshness);
    let tenant = answer.tenant.map(|tenant| (tenant, freshness));
    tenant.ok_or_else(|| Failure::error(format!("{named} was not shown"), "the registry's answer is empty"))
}

async fn with_old_logins(tenant: v1::Tenant, session: &Session) -> Shown {
    let adoption = Adoption::fetch(&tenant, session).await;
    let suspended = adoption.iter().filter(|_| tenant.state() == tenant::State::Suspended);
    let warnings: Vec<String> = suspended.flat_map(Adoption::still_connecting).collect();
    let mut shown = Shown { adoption, ..Shown::from(tenant) };
    shown.notices.extend(warnings);
    shown
}

/// Prints a tenant after a change. In a dry run, prints how the tenant would look after the change.
fn print(
    tenant: Option<v1::Tenant>,
    would: String,
    trial: DryRunArgs,
    session: &Session,
) -> Result<(), Failure> {
    match tenant {
        Some(tenant) => trial.print(session, would, Shown::from(tenant)),
        None => Ok(()),
    }
}

/// Fetches all pages of tenants, optionally filtered by region and state.
pub async fn list(
    session: &Session,
    region: &str,
    state: tenant::State,
) -> Result<(Vec<v1::Tenant>, Freshness), Failure> {
    let request =
        v1::ListTenantsRequest { region: region.to_owned(), state: state.into(), ..Default::default() };
    let listed = ls::fetch(session, request, usize::MAX).await?;
    Ok((listed.tenants, Freshness::of(listed.freshness)))
}

async fn status(named: &str, session: &Session) -> Result<(), Failure> {
    let (tenant, freshness) = get(session, named).await?;
    let group = match tenant.placement.as_ref().filter(|placement| !placement.group.is_empty()) {
        Some(placement) => group::get_if_allowed(&placement.group, session).await?,
        None => None,
    };
    let state = operation::State::Unspecified;
    let (operations, _) = op::list(session, &tenant.id, state, 1).await?;
    let operation = match running_move(&tenant, session).await {
        Some(running) => Some(running),
        None => operations.into_iter().next(),
    };
    let health = Some(health(&tenant, session).await?);
    session.print(&Status {
        health,
        growth: growth(&tenant, session).await,
        tenant: with_old_logins(tenant, session).await,
        group,
        operation: operation.map(Operation::from),
        freshness,
    })
}

/// Fetches the move that is in progress for the tenant, if any. A move can run for days, so it may not be the tenant's
/// latest operation.
async fn running_move(tenant: &v1::Tenant, session: &Session) -> Option<v1::Operation> {
    if tenant.current_operation.is_empty() {
        return None;
    }
    let operation = op::get(session, &tenant.current_operation).await.ok()?;
    operation.move_status.is_some().then_some(operation)
}

/// Whether the tenant's quota blocks its growth now. `None` if the tenant has no blocking quota.
async fn growth(tenant: &v1::Tenant, session: &Session) -> Option<Growth> {
    tenant.quota.filter(|quota| quota.block_growth)?;
    let request = v1::ListTenantLoadRequest {
        order: v1::list_tenant_load_request::Order::Size as i32,
        limit: 1_000,
        group: tenant.placement.as_ref()?.group.clone(),
        ..Default::default()
    };
    let ranking = crate::commands::top::fetch(session, &request).await.ok();
    let mut loads = ranking.into_iter().flat_map(|ranking| ranking.tenants);
    Some(match loads.find(|load| load.id == tenant.id) {
        Some(load) if load.growth_blocked => Growth::Blocked,
        Some(_) => Growth::Allowed,
        None => Growth::NotChecked,
    })
}

/// Fetches the tenant's health.
async fn health(tenant: &v1::Tenant, session: &Session) -> Result<Health, Failure> {
    let request = v1::GetHealthRequest { tenant: tenant.id.clone(), ..Default::default() };
    Ok(Health::of(tenant, session.api()?.databases().get_health(session.ask(request)).await?.into_inner()))
}
