//! `reeve tenant ls`: lists, filters and sorts tenants.

use clap::{Args, ValueEnum};
use reeve_client::v1::list_tenants_request::Order;
use reeve_client::v1::{self, tenant, tenant_overview};
use reeve_proto::paging;

use super::views::overview::Overviews;
use super::views::{Tenant, Tenants};
use crate::failure::Failure;
use crate::output::Freshness;
use crate::session::Session;

const PAGE_SIZE: usize = 1000;

const HELP: &str = "Examples:
  reeve tenant ls
  reeve tenant ls --region vn --state active -o json
  reeve tenant ls --health bad,warning
  reeve tenant ls --sort load --limit 10

With --health, or when sorted by load, connections, lock waits or size, the list also shows health and load.";

/// List the tenants that you may see
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Ls {
    /// Only tenants that are in this region
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Only tenants of this group
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Only tenants in this state
    #[arg(long, value_enum)]
    state: Option<State>,
    /// Only tenants with one of these health grades
    ///
    /// `unknown` means that something about the tenant was not checked.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "GRADES")]
    health: Vec<Health>,
    /// Only tenants that match all of these words
    ///
    /// The search covers the id, slug, display name, domains and labels.
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// What to sort by; `load` is the time spent in statements
    #[arg(long, value_enum)]
    sort: Option<Sort>,
    /// List at most this many tenants
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    limit: Option<u32>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum State {
    Provisioning,
    Active,
    Suspended,
    Deleting,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Health {
    Good,
    Unknown,
    Warning,
    Bad,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Sort {
    Slug,
    Name,
    Newest,
    Oldest,
    #[value(alias = "query-time")]
    Load,
    Connections,
    LockWaits,
    Size,
}

impl From<State> for tenant::State {
    fn from(state: State) -> tenant::State {
        match state {
            State::Provisioning => tenant::State::Provisioning,
            State::Active => tenant::State::Active,
            State::Suspended => tenant::State::Suspended,
            State::Deleting => tenant::State::Deleting,
            State::Failed => tenant::State::Failed,
        }
    }
}

impl From<Health> for tenant_overview::Health {
    fn from(health: Health) -> tenant_overview::Health {
        match health {
            Health::Good => tenant_overview::Health::Good,
            Health::Unknown => tenant_overview::Health::Unknown,
            Health::Warning => tenant_overview::Health::Warning,
            Health::Bad => tenant_overview::Health::Bad,
        }
    }
}

impl From<Sort> for Order {
    fn from(sort: Sort) -> Order {
        match sort {
            Sort::Slug => Order::Slug,
            Sort::Name => Order::DisplayName,
            Sort::Newest => Order::Newest,
            Sort::Oldest => Order::Oldest,
            Sort::Load => Order::Load,
            Sort::Connections => Order::Connections,
            Sort::LockWaits => Order::LockWaits,
            Sort::Size => Order::Size,
        }
    }
}

pub async fn run(mut args: Ls, session: &Session) -> Result<(), Failure> {
    args.health.sort_unstable();
    args.health.dedup();
    let is_by_load = matches!(args.sort, Some(Sort::Load | Sort::Connections | Sort::LockWaits | Sort::Size));
    let with_overviews = is_by_load || !args.health.is_empty();
    let health = args.health.into_iter().map(tenant_overview::Health::from);
    let request = v1::ListTenantsRequest {
        region: args.region.unwrap_or_default(),
        group: args.group.unwrap_or_default(),
        state: args.state.map_or(tenant::State::Unspecified, Into::into).into(),
        health: health.map(i32::from).collect(),
        search: args.search.unwrap_or_default(),
        order: args.sort.map_or(Order::Unspecified, Into::into).into(),
        with_overviews,
        ..Default::default()
    };
    let limit = args.limit.map_or(usize::MAX, |limit| limit as usize);
    let group = request.group.clone();
    let listed = fetch(session, request, limit).await?;
    if listed.tenants.is_empty() && !group.is_empty() {
        let found = crate::commands::group::get(&group, session).await;
        if found.is_err_and(|failure| failure.reason == Some(v1::ErrorReason::GroupNotFound)) {
            session.print_note(&format!(
                "warning: there is no group {group}; `reeve group ls` lists the groups"
            ));
        }
    }
    if !listed.next_page_token.is_empty() {
        session.print_note("there are more tenants; a higher --limit lists them");
    }
    match with_overviews {
        true => session.print(&Overviews::from(listed)),
        false => session.print(&Tenants {
            tenants: listed.tenants.into_iter().map(Tenant::from).collect(),
            freshness: Freshness::of(listed.freshness),
        }),
    }
}

/// Fetches up to `limit` tenants, page by page. The result has a page token if there are more tenants.
pub async fn fetch(
    session: &Session,
    request: v1::ListTenantsRequest,
    limit: usize,
) -> Result<v1::ListTenantsResponse, Failure> {
    let (api, request) = (session.api()?, &request);
    let all = paging::at_least(limit, |page_token, missing| async move {
        let page_size = missing.min(PAGE_SIZE) as u32;
        let request = v1::ListTenantsRequest { page_size, page_token, ..request.clone() };
        api.tenants().list_tenants(session.ask(request)).await
    })
    .await?;
    Ok(all)
}
