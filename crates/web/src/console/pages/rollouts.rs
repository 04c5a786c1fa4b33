//! The list of rollouts, and the page for a single rollout. That page shows the waves, and the error of each tenant
//! that failed to migrate.

use std::time::Duration;

use reeve_domain::access::role::Action;
use reeve_proto::v1;
use reeve_proto::v1::migration_service_client::MigrationServiceClient;
use reeve_proto::v1::rollout::State;
use reeve_proto::v1::schema_service_client::SchemaServiceClient;
use reeve_proto::v1::usage_service_client::UsageServiceClient;
use tonic::{Request, Status};

use crate::console::format::{self, path};
use crate::console::markup::{
    self, Emphasis, Markup, Tone, badge, code, join, lines, link, message, nothing, table, text,
};
use crate::console::page::Page;
use crate::console::visit::{Visit, local, read};

/// How long the page waits for the counts of errors. Agents poll for such questions every second.
const ERRORS_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Fetches the rollout that is named in the URL path.
pub async fn get(visit: &Visit) -> Result<v1::Rollout, Status> {
    let request = v1::GetRolloutRequest { rollout: visit.target().to_owned(), read: local() };
    let response = MigrationServiceClient::new(visit.channel()).get_rollout(read(request)).await?;
    Ok(response.into_inner().rollout.unwrap_or_default())
}

pub(super) async fn list_page(visit: &Visit) -> Result<Page, Status> {
    let request = v1::ListRolloutsRequest { channel: String::new(), read: local() };
    let list = MigrationServiceClient::new(visit.channel()).list_rollouts(read(request)).await?.into_inner();
    let row = |rollout: &v1::Rollout| {
        [
            link(path(&["rollouts", &rollout.id]), &rollout.channel),
            versions(rollout),
            lines([state_badge(visit, rollout), message(&rollout.detail)]),
            progress(visit, &rollout.waves),
            visit.relative(rollout.create_time),
        ]
    };
    let headings = [
        visit.t("Schema channel"),
        visit.t("Version"),
        visit.t("State"),
        visit.t("Progress"),
        visit.t("Started"),
    ];
    let none = visit.t("There has been no rollout. Start one with reeve rollout start.");
    let rows = table(headings, list.rollouts.iter().map(row), none);
    let body = [markup::block("card", rows)].into_iter().chain(held_back(visit).await);
    let buttons = super::channel_advice::button(visit);
    Ok(Page { buttons, ..Page::live(visit.t("Rollouts"), body.collect()) })
}

/// Lists the channels in which new tenants start at an earlier schema version than the newest. Returns `None` if there
/// are no such channels, or if the user may not list channels.
async fn held_back(visit: &Visit) -> Option<Markup> {
    let request = v1::ListSchemasRequest { page_size: 1000, read: local(), ..Default::default() };
    let list = SchemaServiceClient::new(visit.channel()).list_schemas(read(request)).await.ok()?.into_inner();
    let row = |schema: &v1::SchemaSummary| {
        let version = schema.new_tenant_version.filter(|version| *version < schema.newest_version)?;
        Some([text(&schema.name), text(format!("{version} / {}", schema.newest_version))])
    };
    let rows: Vec<_> = list.schemas.iter().filter_map(row).collect();
    let headings = [visit.t("Schema channel"), visit.t("Version")];
    (!rows.is_empty()).then(|| {
        markup::section(visit.t("New tenants get an earlier version"), nothing(), table(headings, rows, ""))
    })
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    let rollout = get(visit).await?;
    let errors = match fetch_errors(visit, &rollout.id).await {
        Ok(tenants) if tenants.is_empty() => None,
        found => Some(visit.checked(found.map(|tenants| errors_table(visit, &tenants)))),
    };
    Ok(describe(visit, &rollout, errors))
}

async fn fetch_errors(visit: &Visit, rollout: &str) -> Result<Vec<v1::RolloutErrors>, Status> {
    visit.require_leader()?;
    let mut request = Request::new(v1::GetRolloutErrorsRequest { rollout: rollout.to_owned() });
    request.set_timeout(ERRORS_TIMEOUT);
    Ok(UsageServiceClient::new(visit.channel()).get_rollout_errors(request).await?.into_inner().tenants)
}

/// A table of the canaries' errors before and since their migration.
fn errors_table(visit: &Visit, tenants: &[v1::RolloutErrors]) -> Markup {
    let rows = tenants.iter().map(|one| {
        // Incomplete counts still prove the errors that they contain, but a zero proves nothing.
        let is_known = one.not_checked.is_empty() || one.count_since > 0;
        let figure = |count: u64| text(if is_known { visit.count(count) } else { "?".to_owned() });
        let not_checked = match one.not_checked.as_str() {
            "" => nothing(),
            why => join([badge(Tone::Neutral, visit.t("not checked")), message(why)]),
        };
        [
            link(path(&["tenants", &one.slug]), &one.slug),
            figure(one.count_before),
            figure(one.count_since),
            match one.new_count {
                0 => figure(0),
                new => badge(Tone::Bad, visit.count(new)),
            },
            lines([message(&one.top_error), not_checked]),
        ]
    });
    let headings = [
        visit.t("Tenant"),
        visit.t("Before the migration"),
        visit.t("Since the migration"),
        visit.t("New errors"),
        visit.t("Details"),
    ];
    table(headings, rows, "")
}

fn describe(visit: &Visit, rollout: &v1::Rollout, errors: Option<Markup>) -> Page {
    let mut body = Vec::new();
    if !rollout.detail.is_empty() {
        let tone = if rollout.state() == State::Paused { Tone::Warning } else { Tone::Neutral };
        body.push(markup::notice(tone, message(&rollout.detail)));
    }
    if !rollout.drops_data.is_empty() {
        let title = markup::strong(visit.t("The migrations of this rollout drop data."));
        body.push(markup::notice(
            Tone::Warning,
            join([title, markup::lines(rollout.drops_data.iter().map(code))]),
        ));
    }
    let (failed, running): (Vec<_>, Vec<_>) = rollout.tenants.iter().partition(|tenant| tenant.failed);
    if let Some(first) = failed.first() {
        let in_full = code(format!("reeve tenant errors {} --reason TEXT", first.slug));
        body.push(markup::section(visit.t("Failed tenants"), in_full, tenants(visit, &failed)));
    }
    if let Some(errors) = errors {
        body.push(markup::section(visit.t("Errors of migrated tenants"), nothing(), errors));
    }
    body.push(markup::section(visit.t("Waves"), nothing(), waves(visit, rollout)));
    if !running.is_empty() {
        body.push(markup::section(visit.t("Migrating now"), nothing(), tenants(visit, &running)));
    }
    let details = markup::facts(vec![
        (visit.t("Id"), code(&rollout.id)),
        (visit.t("By"), text(visit.name(&rollout.actor))),
        (visit.t("Started"), format::date(rollout.create_time)),
        (visit.t("Ended"), format::date(rollout.end_time)),
        (visit.t("Failures allowed"), text(visit.count(rollout.max_failures))),
        (
            visit.t("New errors allowed"),
            rollout.max_errors.map_or_else(nothing, |max| text(visit.count(max))),
        ),
        (visit.t("Pinned tenants skipped"), text(visit.count(rollout.pinned_count))),
    ]);
    body.push(markup::section(visit.t("Details"), nothing(), details));
    Page {
        parent: link("/rollouts", visit.t("Rollouts")),
        subtitle: join([versions(rollout), state_badge(visit, rollout)]),
        buttons: buttons(visit, rollout),
        refresh_ms: 1_000,
        ..Page::live(visit.fill("Rollout of {}", &[&rollout.channel]), body)
    }
}

pub fn versions(rollout: &v1::Rollout) -> Markup {
    let name = |name: &str, number: u32| {
        if name.is_empty() { number.to_string() } else { name.to_owned() }
    };
    let from = name(&rollout.from_version_name, rollout.from_version);
    text(format!("{from} → {}", name(&rollout.to_version_name, rollout.to_version)))
}

pub fn state_badge(visit: &Visit, rollout: &v1::Rollout) -> Markup {
    let tone = match rollout.state() {
        State::Running if rollout.rolling_back => return badge(Tone::Busy, visit.t("rolling back")),
        State::Running => Tone::Busy,
        State::Paused => Tone::Warning,
        State::Done => Tone::Good,
        State::Aborted | State::RolledBack | State::Unspecified => Tone::Neutral,
    };
    badge(tone, visit.word(rollout.state().as_str_name()))
}

/// Counts the tenants of these waves, as (done, all, failed).
pub fn totals(waves: &[v1::RolloutWave]) -> (u32, u32, u32) {
    waves.iter().fold((0, 0, 0), |(done, all, failed), wave| {
        let size = wave.waiting_count + wave.running_count + wave.done_count + wave.failed_count;
        (done + wave.done_count, all + size, failed + wave.failed_count)
    })
}

fn progress(visit: &Visit, waves: &[v1::RolloutWave]) -> Markup {
    let (done, all, failed) = totals(waves);
    let label = visit.fill("{} of {} done", &[&visit.count(done), &visit.count(all)]);
    let failures = match failed {
        0 => nothing(),
        failed => badge(Tone::Bad, visit.fill("{} failed", &[&visit.count(failed)])),
    };
    lines([join([text(&label), failures]), markup::bar(Tone::Good, done.into(), all.into(), &label)])
}

fn buttons(visit: &Visit, rollout: &v1::Rollout) -> Markup {
    if !visit.may(Action::ChangeTenant) || !visit.sees_fleet() {
        return nothing();
    }
    let button = |emphasis, verb: &str, label: String| {
        markup::button(emphasis, path(&["rollouts", &rollout.id, verb]), label)
    };
    let first = match rollout.state() {
        State::Running => button(Emphasis::Plain, "pause", visit.t("Pause")),
        // In an `exec` rollout, the operator's CLI runs an external migration command, so the console cannot resume
        // the rollout. An `exec` rollout also has no down scripts, so it gets no rollback button below.
        State::Paused if !rollout.exec => button(Emphasis::Primary, "resume", visit.t("Resume")),
        _ => nothing(),
    };
    match rollout.exec || rollout.rolling_back {
        true => first,
        false => join([first, button(Emphasis::Danger, "rollback", visit.t("Roll back"))]),
    }
}

fn waves(visit: &Visit, rollout: &v1::Rollout) -> Markup {
    let is_open = matches!(rollout.state(), State::Running | State::Paused);
    let row = |(index, wave): (usize, &v1::RolloutWave)| {
        let is_current = is_open && index == rollout.current_wave as usize;
        [
            join([
                markup::strong(&wave.name),
                if is_current { badge(Tone::Busy, visit.t("current")) } else { nothing() },
            ]),
            progress(visit, std::slice::from_ref(wave)),
            text(visit.count(wave.running_count)),
            text(visit.count(wave.waiting_count)),
        ]
    };
    let headings = [visit.t("Wave"), visit.t("Progress"), visit.t("Running"), visit.t("Waiting")];
    table(headings, rollout.waves.iter().enumerate().map(row), visit.t("No tenant needs this version."))
}

/// A table of a rollout's tenants. For a failed tenant, `detail` begins with the migration's file and line.
fn tenants(visit: &Visit, tenants: &[&v1::RolloutTenant]) -> Markup {
    let rows = tenants.iter().map(|tenant| {
        [
            link(path(&["tenants", &tenant.slug]), &tenant.slug),
            text(&tenant.version_name),
            lines([
                message(&tenant.detail),
                if tenant.detail.contains(&tenant.code) { nothing() } else { code(&tenant.code) },
            ]),
            link(path(&["operations", &tenant.operation_id]), &tenant.operation_id),
        ]
    });
    table([visit.t("Tenant"), visit.t("Version"), visit.t("Details"), visit.t("Operation")], rows, "")
}

#[cfg(test)]
mod tests {
    use reeve_domain::access::role::Role;

    use super::*;

    #[test]
    fn the_buttons_depend_on_the_state_and_the_role() {
        for (role, state, exec, rolling_back, expected) in [
            (Role::Operator, State::Running, false, false, "pause rollback"),
            (Role::Operator, State::Running, false, true, "pause"),
            (Role::Operator, State::Paused, false, false, "resume rollback"),
            (Role::Operator, State::Paused, true, false, ""),
            (Role::Operator, State::Done, false, false, "rollback"),
            (Role::Auditor, State::Running, false, false, ""),
        ] {
            let rollout = v1::Rollout {
                state: state.into(),
                exec,
                rolling_back,
                waves: vec![v1::RolloutWave::default(); 2],
                tenants: vec![v1::RolloutTenant::default()],
                ..Default::default()
            };
            let shown = describe(&Visit::with_role(role, ""), &rollout, None).buttons.to_string();
            let offered: Vec<_> = ["pause", "resume", "rollback"]
                .into_iter()
                .filter(|verb| shown.contains(&format!("/{verb}\"")))
                .collect();
            assert_eq!(offered.join(" "), expected, "{role:?} {state:?}");
        }
    }
}
