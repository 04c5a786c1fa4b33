//! Answers a ListTenants request that has search words, a sort order or a group filter, or that asks for health and
//! load.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use reeve_convert::{self as convert, BadField};
use reeve_domain::monitoring::top_tenants::By;
use reeve_domain::tenant::Status as TenantStatus;
use reeve_domain::values::Name;
use reeve_domain::{State, Tenant, TenantId};
use reeve_proto::v1;
use reeve_proto::v1::list_tenants_request::Order;
use reeve_proto::v1::tenant_overview::Health;
use tonic::Status;

use super::tenant::region_of;
use super::tenant_overview::Overviews;
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::pagination::Page;
use crate::api::request::parse;
use crate::api::request::read_level::ReadConsistency;
use crate::api::status;
use crate::policy;
use crate::tenant_index::rankings::Ranking;
use crate::tenant_index::{SortOrder, TenantIndex, fold};

const SEARCH_BYTES_MAX: usize = 200;
const GRADES_MAX: usize = 4;

pub(super) struct TenantSearch {
    words: Vec<String>,
    sort: Sort,
    region: Option<Name>,
    group: Option<Name>,
    status: Option<TenantStatus>,
    /// The health grades to list. An empty list matches every grade.
    health: Vec<Health>,
    with_overviews: bool,
    page: Page,
}

#[derive(Clone, Copy)]
enum Sort {
    Indexed(SortOrder),
    Load(By),
}

/// The tenants of one page, and the next page's token. Each tenant has an overview if the request asks for overviews.
type Listed = (Vec<(v1::Tenant, Option<v1::TenantOverview>)>, String);

impl TenantSearch {
    /// Parses the search. Returns `None` if the request asks only for the plain list, sorted by id, which the caller
    /// can build without the search index.
    pub(super) fn parse(
        wire: &v1::ListTenantsRequest,
        region: Option<Name>,
        status: Option<TenantStatus>,
    ) -> Result<Option<TenantSearch>, BadField> {
        let order =
            Order::try_from(wire.order).map_err(|_| BadField::new("order", "is not a known order"))?;
        let sort = match order {
            Order::Unspecified | Order::Slug => Sort::Indexed(SortOrder::Slug),
            Order::DisplayName => Sort::Indexed(SortOrder::DisplayName),
            Order::Newest => Sort::Indexed(SortOrder::Newest),
            Order::Oldest => Sort::Indexed(SortOrder::Oldest),
            Order::Load => Sort::Load(By::QueryTime),
            Order::Connections => Sort::Load(By::Connections),
            Order::LockWaits => Sort::Load(By::LockWaits),
            Order::Size => Sort::Load(By::Size),
        };
        let group = parse::name_or_none("group", &wire.group)?;
        let health = parse_health(&wire.health)?;
        let with_overviews = wire.with_overviews || !health.is_empty() || matches!(sort, Sort::Load(_));
        if wire.search.is_empty() && order == Order::Unspecified && group.is_none() && !with_overviews {
            return Ok(None);
        }
        convert::line("search", &wire.search, SEARCH_BYTES_MAX)?;
        let mut query = format!(
            "tenants region={} state={} group={} order={} search={}",
            wire.region, wire.state, wire.group, wire.order, wire.search
        );
        if !health.is_empty() {
            query += &format!("\nhealth={:?}", wire.health);
        }
        Ok(Some(TenantSearch {
            words: fold(&wire.search).split_whitespace().map(str::to_owned).collect(),
            sort,
            region,
            group,
            status,
            health,
            with_overviews,
            page: Page::parse(wire.page_size, &wire.page_token, query)?,
        }))
    }

    /// Runs the search on a blocking thread, because it can be slow. The first search builds the index, and a filter
    /// with few matches has to read every tenant.
    pub(super) async fn list(
        self,
        ctx: &HandlerContext,
        call: &AdmittedCall,
        wire: &v1::ListTenantsRequest,
        level: ReadConsistency,
    ) -> Result<v1::ListTenantsResponse, Status> {
        let reading = ctx.read(call, level).await?;
        let mut overviews = None;
        if self.with_overviews {
            policy::authorize_role(&reading.state, &call.caller, call.action())?;
            if !ctx.node.consensus.is_leader() {
                return ctx.at_leader(call, wire, |_| false).await;
            }
            overviews = Some(Overviews::read(ctx).await);
        }
        let (index, caller, action) = (ctx.node.tenant_index.clone(), call.caller.clone(), call.action());
        let search = move || -> Result<v1::ListTenantsResponse, Status> {
            let state = &reading.state;
            let grant = policy::authorize_role(state, &caller, action)?;
            let can_see = |tenant: &Tenant| grant.can_see(state, tenant);
            let (listed, next_page_token) = self.find(state, &index, overviews.as_ref(), &can_see)?;
            let (tenants, overviews): (Vec<_>, Vec<_>) = listed.into_iter().unzip();
            Ok(v1::ListTenantsResponse {
                tenants,
                next_page_token,
                freshness: Some(reading.freshness),
                overviews: overviews.into_iter().flatten().collect(),
            })
        };
        let found = tokio::task::spawn_blocking(search).await;
        found.map_err(|error| status::internal("searching tenants", &error))?
    }

    fn find(
        &self,
        state: &State,
        index: &TenantIndex,
        overviews: Option<&Overviews>,
        can_see: &dyn Fn(&Tenant) -> bool,
    ) -> Result<Listed, BadField> {
        let by = match self.sort {
            Sort::Load(by) => by,
            Sort::Indexed(order) => {
                let found = index.find(&state.tenants, &self.words, order, self.page.after.as_ref());
                return Ok(self.cut(state, found.tenants(), overviews, can_see, |tenant| order.key(tenant)));
            }
        };
        let (ranking, start) = match &self.page.after {
            Some(after) => continue_ranking(index, after)?,
            None => {
                let rank = || overviews.map(|all| all.rank(state, by)).unwrap_or_default();
                (index.rankings().current(by, Instant::now(), rank), 0)
            }
        };
        let matching: Option<HashSet<TenantId>> = (!self.words.is_empty()).then(|| {
            let found = index.find(&state.tenants, &self.words, SortOrder::Slug, None);
            found.tenants().map(|tenant| tenant.id.clone()).collect()
        });
        let tenants = ranking.tenants[start..]
            .iter()
            .filter(|id| matching.as_ref().is_none_or(|matching| matching.contains(*id)))
            .filter_map(|id| state.tenants.get(id).map(Arc::as_ref));
        // The page token holds the tenant's id, not its position in the ranking. A caller may be allowed to see only
        // some tenants, and the position would reveal how many others exist.
        let key = |tenant: &Tenant| format!("{} {}", ranking.id, tenant.id);
        Ok(self.cut(state, tenants, overviews, can_see, key))
    }

    /// Filters the already sorted tenants, and stops once the page is full.
    fn cut<'a>(
        &self,
        state: &State,
        tenants: impl Iterator<Item = &'a Tenant>,
        overviews: Option<&Overviews>,
        can_see: &dyn Fn(&Tenant) -> bool,
        key: impl Fn(&Tenant) -> String,
    ) -> Listed {
        let (region, group) = (self.region.as_ref(), self.group.as_ref());
        let has_health = |overview: &v1::TenantOverview| self.health.contains(&overview.health());
        let entries = tenants
            .filter(|tenant| self.status.is_none_or(|status| tenant.status == status))
            .filter(|tenant| group.is_none_or(|group| tenant.placement.group == *group))
            .filter(|tenant| region.is_none_or(|region| region_of(state, tenant) == Some(region)))
            .filter(|tenant| can_see(tenant))
            .map(|tenant| (tenant, overviews.map(|all| all.of(state, tenant))))
            .filter(|(_, overview)| self.health.is_empty() || overview.as_ref().is_some_and(has_health));
        let (shown, next_page_token) = self.page.cut(entries, |(tenant, _)| key(tenant));
        let shown = shown.into_iter().map(|(tenant, overview)| (convert::tenant(state, tenant), overview));
        (shown.collect(), next_page_token)
    }
}

fn parse_health(wire: &[i32]) -> Result<Vec<Health>, BadField> {
    if wire.len() > GRADES_MAX {
        return Err(BadField::new("health", format!("has more than {GRADES_MAX} values")));
    }
    let parse = |(position, number): (usize, &i32)| match Health::try_from(*number) {
        Ok(Health::Unspecified) | Err(_) => {
            Err(BadField::new(format!("health[{position}]"), "must be good, unknown, warning or bad"))
        }
        Ok(health) => Ok(health),
    };
    wire.iter().enumerate().map(parse).collect()
}

/// Returns the ranking that a page token refers to, and the position in that ranking where the next page starts.
fn continue_ranking(index: &TenantIndex, after: &str) -> Result<(Arc<Ranking>, usize), BadField> {
    let found = after.split_once(' ').and_then(|(ranking, last)| {
        let ranking = index.rankings().get(ranking.parse().ok()?, Instant::now())?;
        let position = ranking.tenants.iter().position(|id| id.as_str() == last)?;
        Some((ranking, position + 1))
    });
    let why = "has expired, or the leader has changed; start again at the first page";
    found.ok_or_else(|| BadField::new("page_token", why))
}
