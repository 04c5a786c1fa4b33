//! `reeve group`: shows and manages groups of PostgreSQL instances.

pub(crate) mod config;
mod cordon;
mod dismiss_wal;
pub(crate) mod evacuation;
pub(crate) mod lease;
pub(crate) mod manage;
mod offline;
mod policy;
mod promote;
mod restart;
mod slow_statements;
pub(crate) mod status;
pub(crate) mod views;
pub(crate) mod wait;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_domain::group::external::features::Feature;
use reeve_proto::paging;

use self::views::{Group as Shown, Groups};
use crate::args::confirm::{Confirmation, confirmed};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::Freshness;
use crate::session::{Session, if_allowed};

#[derive(Debug, Args)]
pub struct Group {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the groups of PostgreSQL instances
    #[command(after_help = "Examples:\n  reeve group ls\n  reeve group ls --region vn -o json")]
    Ls {
        /// Only the groups in this region
        #[arg(long, value_name = "REGION")]
        region: Option<String>,
    },
    /// Show one group and its members
    ///
    /// For an external group, this shows the server and the features that it supports.
    #[command(after_help = "Examples:\n  reeve group get vn-1\n  reeve group get vn-1 -o json")]
    Get {
        /// The group's name
        group: String,
    },
    Fence(Fence),
    Unfence(Unfence),
    Config(config::Config),
    Restart(restart::Restart),
    Switchover(promote::Switchover),
    Failover(promote::Failover),
    Pause(manage::Pause),
    Resume(manage::Resume),
    /// List a group's last changes of primary, newest first
    #[command(after_help = "Examples:\n  reeve group history vn-1\n  reeve group history vn-1 -o jsonl")]
    History {
        /// The group's name
        group: String,
    },
    Durability(manage::Durability),
    Lease(lease::Lease),
    RemoveMember(manage::RemoveMember),
    Reinit(manage::Reinit),
    DismissWal(dismiss_wal::DismissWal),
    SetMember(policy::SetMember),
    Maintenance(policy::Maintenance),
    SlowStatements(slow_statements::SlowStatements),
    /// Stop placing and moving tenants onto a group; its current tenants are unaffected
    #[command(after_help = "Examples:\n  reeve group cordon vn-1 --reason 'to be replaced'")]
    Cordon(cordon::Cordon),
    /// Let a cordoned group take new tenants again
    #[command(after_help = "Examples:\n  reeve group uncordon vn-1")]
    Uncordon(cordon::Cordon),
    Offline(offline::Offline),
    Upgrade(evacuation::upgrade::Upgrade),
    Drain(evacuation::drain::Drain),
    Recover(evacuation::recover::Recover),
    Progress(evacuation::Progress),
    Cancel(evacuation::Cancel),
}

/// Disconnect and refuse all clients of a group, regardless of its state
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group fence vn-1 --reason 'failing disk'\n  reeve group fence vn-1 --confirm vn-1\n\nThe group's tenants no longer resolve, and PostgreSQL refuses their logins. The group's epoch is incremented. `reeve group unfence` removes the fence."
)]
struct Fence {
    /// The group's name
    group: String,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    /// The group's name, to confirm; prompted for on a terminal
    #[arg(long, value_name = "GROUP")]
    confirm: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Admit a fenced group's clients again
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve group unfence vn-1 --reason 'new disk, checked'")]
struct Unfence {
    /// The group's name
    group: String,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(group: Group, session: &Session) -> Result<(), Failure> {
    match group.verb {
        Verb::Ls { region } => session.print(&all(session, &region.unwrap_or_default()).await?),
        Verb::Get { group } => status::show(&group, session).await,
        Verb::Fence(args) => fence(args, session).await,
        Verb::Unfence(args) => unfence(args, session).await,
        Verb::Config(args) => config::run(args, session).await,
        Verb::Restart(args) => restart::run(args, session).await,
        Verb::Switchover(args) => promote::switchover(args, session).await,
        Verb::Failover(args) => promote::failover(args, session).await,
        Verb::Pause(args) => manage::pause(args, session).await,
        Verb::Resume(args) => manage::resume(args, session).await,
        Verb::History { group } => status::history(&group, session).await,
        Verb::Durability(args) => manage::durability(args, session).await,
        Verb::Lease(args) => lease::run(args, session).await,
        Verb::RemoveMember(args) => manage::remove_member(args, session).await,
        Verb::Reinit(args) => manage::reinit(args, session).await,
        Verb::DismissWal(args) => dismiss_wal::run(args, session).await,
        Verb::SetMember(args) => policy::set_member(args, session).await,
        Verb::Maintenance(args) => policy::maintenance(args, session).await,
        Verb::SlowStatements(args) => slow_statements::run(args, session).await,
        Verb::Cordon(args) => cordon::run(args, true, session).await,
        Verb::Uncordon(args) => cordon::run(args, false, session).await,
        Verb::Offline(args) => offline::run(args, session).await,
        Verb::Upgrade(args) => evacuation::upgrade::run(args, session).await,
        Verb::Drain(args) => evacuation::drain::run(args, session).await,
        Verb::Recover(args) => evacuation::recover::run(args, session).await,
        Verb::Progress(args) => evacuation::progress(args, session).await,
        Verb::Cancel(args) => evacuation::cancel(args, session).await,
    }
}

/// Fetches one group.
pub async fn get(name: &str, session: &Session) -> Result<Option<Shown>, Failure> {
    let request = v1::GetGroupRequest { group: name.to_owned(), ..Default::default() };
    let answer = session.api()?.groups().get_group(session.ask(request)).await?;
    Ok(answer.into_inner().group.map(Shown::from))
}

/// Like [`get`], but returns `None` if the caller may not read groups.
pub async fn get_if_allowed(name: &str, session: &Session) -> Result<Option<Shown>, Failure> {
    Ok(if_allowed(get(name, session).await)?.flatten())
}

/// Fails if the group lacks the feature. The registry checks this too, but checking here first avoids asking the user
/// to confirm a request that would be refused.
async fn require(name: &str, feature: Feature, session: &Session) -> Result<(), Failure> {
    let external = get(name, session).await?.and_then(|group| group.external);
    let mut features = external.iter().flat_map(|external| &external.features);
    match features.find(|row| row.name == feature.name() && !row.is_usable) {
        Some(row) => Err(Failure::usage(
            format!("Reeve does not offer {feature} on the external group {name}"),
            row.reason.clone(),
        )),
        None => Ok(()),
    }
}

async fn fence(args: Fence, session: &Session) -> Result<(), Failure> {
    let group = args.group;
    let held = get(&group, session).await?.map_or(0, |group| group.databases);
    let stake = Confirmation {
        expected: &group,
        stays: format!("{group} was not fenced"),
        warning: format!("all clients of {group} would be disconnected and refused (databases: {held})"),
    };
    let request = v1::FenceGroupRequest {
        request_id: session.request_id(),
        group: group.clone(),
        reason: args.reason,
        confirm: confirmed(args.confirm, &stake, args.trial)?,
        validate_only: args.trial.dry_run,
    };
    let answer = session.api()?.groups().fence_group(session.ask(request)).await;
    let answer = answer.map_err(|status| Failure::from(status).doing(stake.stays))?;
    let would = format!("all clients of {group} would be disconnected and refused (databases: {held})");
    print(answer.into_inner().group, would, args.trial, session)
}

async fn unfence(args: Unfence, session: &Session) -> Result<(), Failure> {
    let stays = format!("{} was not unfenced", args.group);
    let would = format!("clients would be routed to {} again", args.group);
    let request = v1::UnfenceGroupRequest {
        request_id: session.request_id(),
        group: args.group,
        reason: args.reason,
        validate_only: args.trial.dry_run,
    };
    let answer = session.api()?.groups().unfence_group(session.ask(request)).await;
    let answer = answer.map_err(|status| Failure::from(status).doing(stays))?;
    print(answer.into_inner().group, would, args.trial, session)
}

fn print(
    group: Option<v1::Group>,
    would: String,
    trial: DryRunArgs,
    session: &Session,
) -> Result<(), Failure> {
    match group {
        Some(group) => trial.print(session, would, Shown::from(group)),
        None => Ok(()),
    }
}

/// Fetches the groups of a region, or of all regions.
pub async fn all(session: &Session, region: &str) -> Result<Groups, Failure> {
    list(session, region, None).await
}

/// Like [`all`], but lets the caller choose the read level, such as linearizable or stale.
pub async fn list(session: &Session, region: &str, read: Option<v1::ReadLevel>) -> Result<Groups, Failure> {
    let listed = fetch_all(session, region, read).await?;
    let groups = listed.groups.into_iter().map(Into::into).collect();
    Ok(Groups { groups, freshness: Freshness::of(listed.freshness) })
}

/// Like [`list`], but returns the API's messages.
pub async fn fetch_all(
    session: &Session,
    region: &str,
    read: Option<v1::ReadLevel>,
) -> Result<v1::ListGroupsResponse, Failure> {
    let api = session.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListGroupsRequest { page_size: 1000, page_token, region: region.to_owned(), read };
        api.groups().list_groups(session.ask(request)).await
    })
    .await?;
    Ok(listed)
}
