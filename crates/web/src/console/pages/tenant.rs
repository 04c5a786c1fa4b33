//! The page of one tenant: its health, load, sessions, domains, schema version, backups, operations and audit records.
//!
//! The page omits the tenant's settings, because services may keep secrets in them.

use reeve_domain::access::role::Action;
use reeve_domain::group::external::features::Feature;
use reeve_proto::v1;
use reeve_proto::v1::database_service_client::DatabaseServiceClient;
use reeve_proto::v1::tenant::{AccessMode, State};
use reeve_proto::v1::tenant_service_client::TenantServiceClient;
use reeve_proto::v1::usage_service_client::UsageServiceClient;
use tonic::Status;

use super::{activity, audit, backups, connect, external_server, groups, moves, operations};
use crate::console::format::{self, path, with_query};
use crate::console::markup::{
    self, Emphasis, Markup, Tone, badge, code, join, lines, link, message, nothing, text,
};
use crate::console::page::Page;
use crate::console::visit::{Visit, local, read};

/// Fetches the tenant that is named in the URL path.
pub async fn get(visit: &Visit) -> Result<v1::Tenant, Status> {
    let request = v1::GetTenantRequest { tenant: visit.target().to_owned(), read: local() };
    let response = TenantServiceClient::new(visit.channel()).get_tenant(read(request)).await?;
    Ok(response.into_inner().tenant.unwrap_or_default())
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    let tenant = get(visit).await?;
    let (group, health, load, activity, charts, backups) = tokio::join!(
        groups::of_tenant(visit, &tenant),
        health(visit, &tenant),
        load(visit, &tenant),
        activity::sections(visit, &tenant),
        super::charts::of_tenant(visit, &tenant),
        backups::list(visit, &tenant.id)
    );
    let mut body = notices(visit, &tenant);
    body.push(super::alerts::of_tenant(visit, &tenant).await);
    if !tenant.current_operation.is_empty() && visit.may(Action::ReadOperation) {
        let running = operations::get(visit, &tenant.current_operation).await;
        body.extend(running.map(|operation| moves::section(visit, &operation)));
    }
    body.extend([
        markup::section(visit.t("Load"), nothing(), visit.checked(load)),
        activity.sessions,
        charts,
        markup::half_section(visit.t("Health"), nothing(), visit.checked(health)),
        markup::half_section(visit.t("Details"), nothing(), details(visit, &tenant, &group)),
        activity.statements,
        activity.slow_log,
        activity.tables,
        connect::section(visit, &tenant),
        markup::section(
            visit.t("What can be restored"),
            backups.as_ref().map_or_else(|_| nothing(), |list| backups::undo_button(visit, &tenant, list)),
            visit.checked(backups.map(|list| backups::restorable(visit, &list))),
        ),
    ]);
    body.push(super::maintenance::of_tenant(visit, &tenant).await);
    let streams = super::streams::list(visit, &tenant.id, "").await;
    body.push(markup::section(visit.t("Change streams"), nothing(), visit.checked(streams)));
    let all = |page: &str| link(with_query(page, &[("tenant", &tenant.slug)]), visit.t("Show all"));
    if visit.may(Action::ReadOperation) {
        let recent = operations::list(visit, &tenant.id, v1::operation::State::Unspecified, 5, "").await;
        let rows =
            recent.map(|page| operations::rows(visit, &page.operations, visit.t("No operation was found.")));
        body.push(markup::section(visit.t("Operations"), all("/operations"), visit.checked(rows)));
    }
    if visit.may(Action::ReadAudit) {
        let rows = audit::newest(visit, &tenant.id, 8).await;
        body.push(markup::section(visit.t("Audit log"), all("/audit"), visit.checked(rows)));
    }
    Ok(Page {
        parent: link("/tenants", visit.t("Tenants")),
        subtitle: join([code(&tenant.slug), state_badge(visit, &tenant)]),
        buttons: buttons(visit, &tenant, &group),
        // Refresh less often than other pages, because each refresh queries the group's agents.
        refresh_ms: if tenant.current_operation.is_empty() { 5_000 } else { 2_000 },
        ..Page::live(tenant.display_name.clone(), body)
    })
}

pub fn state_badge(visit: &Visit, tenant: &v1::Tenant) -> Markup {
    let (tone, label) = match (tenant.state(), tenant.access_mode()) {
        (State::Active, AccessMode::Fenced) => (Tone::Bad, visit.t("fenced")),
        (State::Active, _) if tenant.group_silent => (Tone::Warning, visit.t("unknown")),
        (State::Active, _) if tenant.not_ready.is_some() => (Tone::Bad, visit.t("not ready")),
        (State::Active, AccessMode::ReadOnly) => (Tone::Warning, visit.t("read-only")),
        (state, _) => {
            let tone = match state {
                State::Active => Tone::Good,
                State::Provisioning | State::Deleting => Tone::Busy,
                State::Failed => Tone::Bad,
                State::Suspended | State::Deleted | State::Unspecified => Tone::Warning,
            };
            (tone, visit.word(state.as_str_name()))
        }
    };
    badge(tone, label)
}

pub fn schema_version(tenant: &v1::Tenant) -> String {
    match tenant.applied_version_name.as_str() {
        "" => tenant.schema.as_ref().map_or(0, |schema| schema.applied_version).to_string(),
        name => name.to_owned(),
    }
}

pub fn domains(tenant: &v1::Tenant) -> Vec<String> {
    let claims = tenant.claims.iter().filter(|claim| claim.kind() == v1::claim::Kind::Domain);
    claims.map(|claim| claim.key.clone()).collect()
}

/// A tenant's labels as `name=value`, sorted.
pub fn labels(tenant: &v1::Tenant) -> Vec<String> {
    let mut labels: Vec<String> =
        tenant.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    labels.sort();
    labels
}

fn buttons(visit: &Visit, tenant: &v1::Tenant, group: &v1::Group) -> Markup {
    let is_stopped = tenant.state() == State::Suspended || !tenant.fenced_because.is_empty();
    let (pause, pause_label) =
        if is_stopped { ("resume", visit.t("Resume")) } else { ("suspend", visit.t("Suspend")) };
    let offered = [
        ("edit", visit.t("Edit"), Action::ChangeTenant),
        ("back-up", visit.t("Back up"), Action::ChangeTenant),
        ("restore", visit.t("Restore"), Action::DeleteTenant),
        ("move", visit.t("Move"), Action::ChangeTenant),
        (pause, pause_label, Action::ChangeTenant),
        ("delete", visit.t("Delete"), Action::DeleteTenant),
    ];
    let can_dump = external_server::obstacle(group, Feature::Backups).is_none();
    let works = |verb: &str| can_dump || !matches!(verb, "back-up" | "move");
    let allowed = offered.into_iter().filter(|(verb, _, needs)| visit.may(*needs) && works(verb));
    join(allowed.map(|(verb, label, _)| {
        let emphasis = if verb == "delete" { Emphasis::Danger } else { Emphasis::Plain };
        let action = path(&["tenants", &tenant.slug, verb]);
        markup::button(emphasis, with_query(&action, &[("subject", tenant.id.as_str())]), label)
    }))
}

fn notices(visit: &Visit, tenant: &v1::Tenant) -> Vec<Markup> {
    let problems =
        tenant.fenced_because.iter().chain(tenant.not_ready.iter().map(|not_ready| &not_ready.detail));
    let mut notices: Vec<Markup> =
        problems.map(|problem| markup::notice(Tone::Bad, message(problem))).collect();
    if !tenant.current_operation.is_empty() {
        let steps = link(path(&["operations", &tenant.current_operation]), visit.t("Show its steps"));
        notices.push(markup::notice(
            Tone::Busy,
            join([text(visit.t("An operation is running on this tenant.")), steps]),
        ));
    }
    if tenant.legal_hold {
        let hold = visit
            .t("This tenant is under a legal hold. It cannot be deleted, and none of its backups expires.");
        notices.push(markup::notice(Tone::Neutral, text(hold)));
    }
    notices
}

fn details(visit: &Visit, tenant: &v1::Tenant, group: &v1::Group) -> Markup {
    let kind = match group.external {
        Some(_) => badge(Tone::Neutral, visit.t("external")),
        None => nothing(),
    };
    let placement = tenant.placement.clone().unwrap_or_default();
    let or_none = |values: Markup| {
        if values.is_empty() { markup::muted(visit.t("none")) } else { values }
    };
    markup::facts(vec![
        (visit.t("Id"), code(&tenant.id)),
        (visit.t("Domains"), or_none(lines(domains(tenant).iter().map(text)))),
        (visit.t("Region"), text(&placement.region)),
        (visit.t("Group"), join([link(path(&["groups", &placement.group]), &placement.group), kind])),
        (visit.t("Class"), text(visit.word(tenant.class().as_str_name()))),
        (
            visit.t("Schema channel"),
            text(tenant.schema.as_ref().map_or("", |schema| schema.channel.as_str())),
        ),
        (visit.t("Schema version"), text(schema_version(tenant))),
        (
            visit.t("Quota"),
            or_none(text(tenant.quota.map(|quota| format::bytes(quota.size_bytes)).unwrap_or_default())),
        ),
        (visit.t("Labels"), or_none(lines(labels(tenant).iter().map(code)))),
        (visit.t("Created"), format::date(tenant.create_time)),
    ])
}

async fn health(visit: &Visit, tenant: &v1::Tenant) -> Result<Markup, Status> {
    // Only the leader knows when an agent last reported. Without a leader, this node would show every agent as not
    // reporting.
    visit.require_leader()?;
    let request = v1::GetHealthRequest { tenant: tenant.id.clone(), read: local() };
    let health = DatabaseServiceClient::new(visit.channel()).get_health(read(request)).await?.into_inner();
    let fact = |condition: &v1::Condition| {
        let tone = match condition.grade() {
            v1::Grade::Good => Tone::Good,
            v1::Grade::Warning => Tone::Warning,
            v1::Grade::Bad => Tone::Bad,
            v1::Grade::Unknown | v1::Grade::Unspecified => Tone::Neutral,
        };
        let grade = badge(tone, visit.word(condition.grade().as_str_name()));
        (visit.t(&condition.name), markup::block("graded", join([grade, message(&condition.told)])))
    };
    Ok(markup::block("health", markup::facts(health.conditions.iter().map(fact).collect())))
}

async fn load(visit: &Visit, tenant: &v1::Tenant) -> Result<Markup, Status> {
    visit.require_leader()?;
    let request = v1::ListTenantLoadRequest {
        limit: 1000,
        group: tenant.placement.clone().unwrap_or_default().group,
        ..Default::default()
    };
    let list = UsageServiceClient::new(visit.channel()).list_tenant_load(read(request)).await?.into_inner();
    let Some(own) = list.tenants.into_iter().find(|load| load.tenant_id == tenant.id) else {
        return Ok(markup::empty(visit.t("No recent figures were found for this tenant.")));
    };
    let load = own.load.unwrap_or_default();
    let figures = markup::figures(vec![
        (visit.t("Size"), text(load.size_bytes.map_or_else(|| "?".to_owned(), format::bytes))),
        (visit.t("Connections"), text(format!("{} / {}", load.connections, own.connection_limit))),
        (visit.t("Transactions a second"), text(visit.count(load.transactions_per_second.round() as u64))),
        (visit.t("Rows written a second"), text(visit.count(load.rows_written_per_second.round() as u64))),
        (visit.t("Waiting for a lock"), text(visit.count(load.lock_waits))),
    ]);
    let missing = match list.members_not_checked.join(", ").as_str() {
        "" => nothing(),
        members => markup::empty(visit.fill("The load on {} was not checked.", &[members])),
    };
    Ok(join([figures, missing]))
}

#[cfg(test)]
mod tests {
    use reeve_domain::access::role::Role;

    use super::*;

    #[test]
    fn an_active_tenant_that_cannot_serve_is_not_shown_as_active() {
        let visit = Visit::with_role(Role::Operator, "");
        let mut tenant = v1::Tenant {
            state: State::Active.into(),
            access_mode: AccessMode::ReadOnly.into(),
            ..Default::default()
        };
        assert_eq!(state_badge(&visit, &tenant), badge(Tone::Warning, "read-only"));
        tenant.not_ready = Some(v1::NotReady::default());
        assert_eq!(state_badge(&visit, &tenant), badge(Tone::Bad, "not ready"));
        tenant.set_access_mode(AccessMode::Fenced);
        tenant.fenced_because = vec!["a conflict".to_owned()];
        tenant.current_operation = "op_1".to_owned();
        tenant.legal_hold = true;
        assert_eq!(state_badge(&visit, &tenant), badge(Tone::Bad, "fenced"));
        assert_eq!(notices(&visit, &tenant).len(), 4);
        let mut group = v1::Group::default();
        let shown = buttons(&visit, &tenant, &group).to_string();
        assert!(shown.contains("/resume") && shown.contains("/back-up"), "{shown}");
        assert!(buttons(&Visit::with_role(Role::Auditor, ""), &tenant, &group).is_empty());

        group.features.push(v1::FeatureSupport {
            name: Feature::Backups.name().to_owned(),
            level: v1::feature_support::Level::Unavailable.into(),
            ..Default::default()
        });
        let shown = buttons(&visit, &tenant, &group).to_string();
        assert!(!shown.contains("/back-up") && !shown.contains("/move"), "{shown}");
    }
}
