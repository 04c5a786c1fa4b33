//! Answers a ListTenants request that searches, sorts or names a group.

use reeve_domain::tenant::Status as TenantStatus;
use reeve_domain::values::Name;
use reeve_proto::convert::{self, BadField};
use reeve_proto::v1;
use reeve_proto::v1::list_tenants_request::Order;
use tonic::Status;

use super::tenant::region_of;
use crate::api::context::HandlerContext;
use crate::api::context::tenant_index::fold;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::pagination::Page;
use crate::api::request::parse;
use crate::api::request::read_level::ReadConsistency;
use crate::api::status;
use crate::policy;

const SEARCH_BYTES_MAX: usize = 200;

pub(super) struct TenantSearch {
    words: Vec<String>,
    order: Order,
    region: Option<Name>,
    group: Option<Name>,
    status: Option<TenantStatus>,
    page: Page,
}

impl TenantSearch {
    /// `None` if the request is for the plain list by id, which needs no index.
    pub(super) fn parse(
        wire: &v1::ListTenantsRequest,
        region: Option<Name>,
        status: Option<TenantStatus>,
    ) -> Result<Option<TenantSearch>, BadField> {
        let order =
            Order::try_from(wire.order).map_err(|_| BadField::new("order", "is not a known order"))?;
        let group = parse::name_or_none("group", &wire.group)?;
        if wire.search.is_empty() && order == Order::Unspecified && group.is_none() {
            return Ok(None);
        }
        convert::line("search", &wire.search, SEARCH_BYTES_MAX)?;
        let query = format!(
            "tenants region={} state={} group={} order={} search={}",
            wire.region, wire.state, wire.group, wire.order, wire.search
        );
        Ok(Some(TenantSearch {
            words: fold(&wire.search).split_whitespace().map(str::to_owned).collect(),
            order,
            region,
            group,
            status,
            page: Page::parse(wire.page_size, &wire.page_token, query)?,
        }))
    }

    /// Runs on a blocking thread: the first call builds the index, and a search with few results reads all of it.
    pub(super) async fn list(
        self,
        ctx: &HandlerContext,
        call: &AdmittedCall,
        level: ReadConsistency,
    ) -> Result<v1::ListTenantsResponse, Status> {
        let reading = ctx.read(call, level).await?;
        let (index, caller, action) = (ctx.tenant_index.clone(), call.caller.clone(), call.action());
        let search = move || -> Result<v1::ListTenantsResponse, Status> {
            let state = &reading.state;
            let grant = policy::authorize_role(state, &caller, action)?;
            let sorted = index.of(&state.tenants);
            let entries = sorted
                .after(self.order, self.page.after.as_ref())
                .filter(|(_, entry)| {
                    let tenant = entry.tenant.as_ref();
                    self.words.iter().all(|word| entry.text.contains(word.as_str()))
                        && self.status.is_none_or(|status| tenant.status == status)
                        && self
                            .group
                            .as_ref()
                            .is_none_or(|group| tenant.placement.group == *group)
                        && self
                            .region
                            .as_ref()
                            .is_none_or(|region| region_of(state, tenant) == Some(region))
                        && grant.sees(state, tenant)
                });
            let (shown, next_page_token) = self.page.cut(entries, |(key, _)| String::clone(key));
            let tenants = shown
                .iter()
                .map(|(_, entry)| convert::tenant(state, &entry.tenant));
            Ok(v1::ListTenantsResponse {
                tenants: tenants.collect(),
                next_page_token,
                freshness: Some(reading.freshness),
            })
        };
        let found = tokio::task::spawn_blocking(search).await;
        found.map_err(|error| status::internal("searching tenants", &error))?
    }
}
