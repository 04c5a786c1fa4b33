//! The page that shows the compliance report for the fleet or for one tenant. The page does not refresh itself, so
//! that it can be printed.

use reeve_proto::v1;
use reeve_proto::v1::compliance_check::Outcome;
use reeve_proto::v1::compliance_service_client::ComplianceServiceClient;
use tonic::Status;

use crate::console::form::{self, Field};
use crate::console::format::{self};
use crate::console::markup::{self, Markup, Tone, badge, code, join, nothing, table, text};
use crate::console::page::{self as layout, Page};
use crate::console::visit::{Visit, local, read};

const PAGE_SIZE: u32 = 20;

pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    let fields = [Field::text("tenant", visit.t("Tenant's slug or id"), visit.field("tenant"))];
    let mut page = Page {
        title: visit.t("Compliance"),
        body: vec![form::filters("/compliance", &fields, &visit.t("Show"))],
        ..Page::default()
    };
    let request = v1::GetComplianceReportRequest {
        tenant: visit.field("tenant").to_owned(),
        page_size: PAGE_SIZE,
        page_token: visit.field("page").to_owned(),
        read: local(),
        ..Default::default()
    };
    let mut client = ComplianceServiceClient::new(visit.channel());
    match client.get_compliance_report(read(request)).await {
        Ok(response) => {
            let report = response.into_inner();
            page.subtitle = format::date(report.check_time);
            let fleet = checks(visit, &report.fleet_checks);
            page.body.push(markup::section(visit.t("Fleet"), nothing(), fleet));
            page.body.extend(report.tenants.iter().map(|one| tenant(visit, one)));
            page.body.push(visit.pager(&report.next_page_token));
        }
        Err(status) => page.body.push(layout::refusal(&status)),
    }
    Ok(page)
}

fn checks(visit: &Visit, checks: &[v1::ComplianceCheck]) -> Markup {
    let row = |check: &v1::ComplianceCheck| {
        let result = match check.result() {
            Outcome::Passed => badge(Tone::Good, visit.t("passed")),
            Outcome::Failed => badge(Tone::Bad, visit.t("failed")),
            _ => badge(Tone::Warning, visit.t("not checked")),
        };
        [code(&check.name), result, markup::message(&check.evidence)]
    };
    let headings = [visit.t("Name"), visit.t("Result"), visit.t("Evidence")];
    table(headings, checks.iter().map(row), "")
}

fn tenant(visit: &Visit, tenant: &v1::TenantCompliance) -> Markup {
    let locations = tenant
        .locations
        .iter()
        .map(|place| [&place.kind, &place.name, &place.region, &place.detail].map(text));
    let accesses = tenant.accesses.iter().map(|access| {
        [
            text(visit.kind_and_name(&access.actor)),
            code(&access.action),
            text(visit.count(access.count)),
            format::date(access.last_time),
        ]
    });
    let authorized =
        tenant.authorized.iter().map(|one| [text(visit.kind_and_name(&one.actor)), text(visit.t(&one.role))]);
    let body = join([
        checks(visit, &tenant.checks),
        markup::subheading(text(visit.t("Where its data is"))),
        table([visit.t("Kind"), visit.t("Name"), visit.t("Region"), visit.t("Details")], locations, ""),
        markup::subheading(text(visit.t("Who had access in the last 90 days"))),
        table(
            [visit.t("By"), visit.t("Action"), visit.t("Times"), visit.t("Last time")],
            accesses,
            visit.t("No record was found."),
        ),
        markup::subheading(text(visit.t("Who may have access now"))),
        table([visit.t("Name"), visit.t("Role")], authorized, ""),
    ]);
    let link = markup::link(format::path(&["tenants", &tenant.slug]), &tenant.slug);
    markup::section(&tenant.display_name, link, body)
}
