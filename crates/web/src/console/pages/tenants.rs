//! The list of tenants. The registry searches, filters and sorts; this page shows one page of its answer.

use reeve_domain::policy::Action;
use reeve_proto::v1;
use reeve_proto::v1::list_tenants_request::Order;
use reeve_proto::v1::tenant::State;
use reeve_proto::v1::tenant_service_client::TenantServiceClient;
use tonic::Status;

use super::{groups, tenant};
use crate::console::form::{self, Field};
use crate::console::format::path;
use crate::console::markup::{self, Emphasis, Markup, join, link, table, text};
use crate::console::page::{self, Page};
use crate::console::visit::{Visit, local, read};

const PAGE_SIZE: u32 = 50;
const STATES: [(&str, State); 5] = [
    ("active", State::Active),
    ("provisioning", State::Provisioning),
    ("suspended", State::Suspended),
    ("deleting", State::Deleting),
    ("failed", State::Failed),
];

pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    let regions = groups::region_choices(visit).await.unwrap_or_default();
    let list = list(visit).await.unwrap_or_else(|status| page::refusal(&status));
    let mut page = Page::live(
        visit.t("Tenants"),
        vec![filters(visit, regions), markup::block("card tenants", list)],
    );
    page.refresh_ms = 5_000;
    if visit.may(Action::CreateTenant) && visit.sees_fleet() {
        page.buttons = markup::button(Emphasis::Primary, "/new-tenant", visit.t("New tenant"));
    }
    Ok(page)
}

fn filters(visit: &Visit, mut regions: Vec<(String, String)>) -> Markup {
    regions.insert(0, (String::new(), visit.t("All")));
    let mut states = vec![(String::new(), visit.t("All"))];
    states.extend(STATES.map(|(name, _)| (name.to_owned(), visit.t(name))));
    let orders = vec![
        (String::new(), visit.t("Slug")),
        ("name".to_owned(), visit.t("Display name")),
        ("newest".to_owned(), visit.t("Newest first")),
        ("oldest".to_owned(), visit.t("Oldest first")),
    ];
    let mut fields = vec![
        Field::text("q", visit.t("Search names, domains and labels"), visit.field("q")),
        Field::select("state", visit.t("State"), visit.field("state"), states),
        Field::select("region", visit.t("Region"), visit.field("region"), regions),
        Field::select("sort", visit.t("Sort by"), visit.field("sort"), orders),
    ];
    if !visit.field("group").is_empty() {
        fields.push(Field::text("group", visit.t("Group"), visit.field("group")));
    }
    form::filters("/tenants", &fields, &visit.t("Search"))
}

async fn list(visit: &Visit) -> Result<Markup, Status> {
    let state = STATES.into_iter().find(|(name, _)| *name == visit.field("state"));
    let order = match visit.field("sort") {
        "name" => Order::DisplayName,
        "newest" => Order::Newest,
        "oldest" => Order::Oldest,
        _ => Order::Slug,
    };
    let request = v1::ListTenantsRequest {
        page_size: PAGE_SIZE,
        page_token: visit.field("page").to_owned(),
        region: visit.field("region").to_owned(),
        state: state.map_or(State::Unspecified, |(_, state)| state).into(),
        read: local(),
        search: visit.field("q").to_owned(),
        order: order.into(),
        group: visit.field("group").to_owned(),
    };
    let page = TenantServiceClient::new(visit.channel())
        .list_tenants(read(request))
        .await?
        .into_inner();
    let row = |tenant: &v1::Tenant| {
        let placement = tenant.placement.clone().unwrap_or_default();
        [
            link(path(&["tenants", &tenant.slug]), &tenant.slug),
            text(&tenant.display_name),
            tenant::state_badge(visit, tenant),
            text(&placement.region),
            text(&placement.group),
            text(tenant::schema_version(tenant)),
            visit.relative(tenant.create_time),
        ]
    };
    let headings = [
        visit.t("Slug"),
        visit.t("Display name"),
        visit.t("State"),
        visit.t("Region"),
        visit.t("Group"),
        visit.t("Schema version"),
        visit.t("Created"),
    ];
    let rows = table(
        headings,
        page.tenants.iter().map(row),
        visit.t("No tenant was found."),
    );
    Ok(join([rows, visit.pager(&page.next_page_token)]))
}
