//! The pages that show groups. They arrange a group's members by region and zone, and show each member's role, lag and
//! disks.

use std::collections::BTreeMap;

use futures::future::join_all;
use reeve_describe::{Finding, group as describe, group_risk};
use reeve_domain::monitoring::alert::Kind;
use reeve_proto::paging;
use reeve_proto::v1::group_service_client::GroupServiceClient;
use reeve_proto::v1::usage_service_client::UsageServiceClient;
use reeve_proto::v1::{self, MemberRole, ReplicationPhase, disk, member};
use tonic::Status;

use super::{external_server, runbooks};
use crate::console::form::{self, Field};
use crate::console::format::{self, path, with_query};
use crate::console::markup::{
    self, Emphasis, Markup, Tone, badge, block, join, lines, link, message, muted, nothing, text,
};
use crate::console::page::Page;
use crate::console::visit::{Visit, local, read};

/// The number of groups per page. It is small, because showing a group takes two calls to the Raft leader.
const PAGE_SIZE: u32 = 12;
/// How many groups are checked for risks at the same time.
const CALLS_AT_ONCE: usize = 8;

/// A group with its replication status and usage, which only the leader can report.
struct Observed {
    group: v1::Group,
    replication: Result<v1::ReplicationStatus, Status>,
    usage: Option<v1::GetGroupUsageResponse>,
}

/// Fetches the group that is named in the URL path.
pub async fn get(visit: &Visit) -> Result<v1::Group, Status> {
    named(visit, visit.target()).await
}

/// Fetches the group that a tenant is on. Returns an empty `Group` if the person may not read groups.
pub async fn of_tenant(visit: &Visit, tenant: &v1::Tenant) -> v1::Group {
    let name = tenant.placement.as_ref().map_or("", |placement| placement.group.as_str());
    named(visit, name).await.unwrap_or_default()
}

async fn named(visit: &Visit, name: &str) -> Result<v1::Group, Status> {
    let request = v1::GetGroupRequest { group: name.to_owned(), read: local() };
    let response = GroupServiceClient::new(visit.channel()).get_group(read(request)).await?;
    Ok(response.into_inner().group.unwrap_or_default())
}

async fn list(
    visit: &Visit,
    region: &str,
    page_size: u32,
    token: &str,
) -> Result<v1::ListGroupsResponse, Status> {
    let request = v1::ListGroupsRequest {
        page_size,
        page_token: token.to_owned(),
        region: region.to_owned(),
        read: local(),
    };
    Ok(GroupServiceClient::new(visit.channel()).list_groups(read(request)).await?.into_inner())
}

pub async fn list_all(visit: &Visit) -> Result<Vec<v1::Group>, Status> {
    let listed =
        paging::all(|token| async move { list(visit, "", 1000, &token).await.map(tonic::Response::new) });
    Ok(listed.await?.groups)
}

/// The regions, for a select field.
pub async fn region_choices(visit: &Visit) -> Result<Vec<(String, String)>, Status> {
    let request = v1::ListRegionsRequest { read: local() };
    let response = GroupServiceClient::new(visit.channel()).list_regions(read(request)).await?.into_inner();
    Ok(response.regions.into_iter().map(|region| (region.name.clone(), region.name)).collect())
}

pub(super) async fn list_page(visit: &Visit) -> Result<Page, Status> {
    let page = list(visit, visit.field("region"), PAGE_SIZE, visit.field("page")).await?;
    let mut choices = region_choices(visit).await?;
    choices.insert(0, (String::new(), visit.t("All")));
    let mut observing = Vec::new();
    for group in page.groups {
        observing.push(observe(visit, group));
    }
    let mut regions: BTreeMap<String, Vec<Markup>> = BTreeMap::new();
    for observed in join_all(observing).await {
        let group = &observed.group;
        let name = markup::subheading(link(path(&["groups", &group.name]), &group.name));
        let title = block("group-title", join([name, summary(visit, &observed)]));
        regions
            .entry(group.region.clone())
            .or_default()
            .push(block("group", join([title, picture(visit, &observed)])));
    }
    let filter = Field::select("region", visit.t("Region"), visit.field("region"), choices);
    let mut body = vec![form::filters("/groups", &[filter], &visit.t("Show"))];
    if regions.is_empty() {
        body.push(block("card", markup::empty(visit.t("No group was found."))));
    }
    for (region, groups) in regions {
        body.push(markup::section(visit.fill("Region {}", &[&region]), nothing(), join(groups)));
    }
    body.push(visit.pager(&page.next_page_token));
    Ok(Page { buttons: super::rebalance::button(visit), ..Page::live(visit.t("Groups"), body) })
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    let group = get(visit).await?;
    let (observed, charts) =
        tokio::join!(observe(visit, group.clone()), super::charts::of_group(visit, &group));
    let group = &observed.group;
    let replication = |show: fn(&Visit, &v1::Group, &v1::ReplicationStatus) -> Markup| {
        let shown = observed.replication.as_ref().map(|status| show(visit, group, status));
        visit.checked(shown.map_err(Status::clone))
    };
    let mut body = if group.external.is_some() {
        vec![
            markup::section(visit.t("External server"), nothing(), picture(visit, &observed)),
            charts,
            markup::section(
                visit.t("What this server supports"),
                nothing(),
                external_server::features(visit, group),
            ),
        ]
    } else {
        let integrity = super::integrity::of_group(visit, &group.name).await;
        let base_backups = super::base_backups::of_group(visit, &group.name).await;
        vec![
            markup::section(visit.t("Members"), nothing(), picture(visit, &observed)),
            charts,
            markup::section(visit.t("Failover"), nothing(), replication(failover)),
            markup::section(visit.t("Integrity"), nothing(), visit.checked(integrity)),
            markup::section(visit.t("Base backups"), nothing(), visit.checked(base_backups)),
            markup::section(
                visit.t("Changes of primary"),
                nothing(),
                replication(|visit, _, status| history(visit, status)),
            ),
        ]
    };
    if let Ok(status) = &observed.replication {
        body.insert(0, after_revert(visit, status));
        body.insert(0, next_steps(visit, group, status));
    }
    body.insert(0, super::alerts::of_group(visit, group).await);
    let tenants = with_query("/tenants", &[("group", &group.name)]);
    let mut buttons = vec![markup::button(Emphasis::Plain, tenants, visit.t("Show its tenants"))];
    if group.members.len() > 1 {
        let switchover = path(&["groups", &group.name, "switchover"]);
        buttons.push(markup::button(Emphasis::Primary, switchover, visit.t("Switch over")));
    }
    Ok(Page {
        parent: link("/groups", visit.t("Groups")),
        subtitle: summary(visit, &observed),
        buttons: join(buttons),
        refresh_ms: 1_000,
        ..Page::live(group.name.clone(), body)
    })
}

async fn observe(visit: &Visit, group: v1::Group) -> Observed {
    if let Err(status) = visit.require_leader() {
        return Observed { group, replication: Err(status), usage: None };
    }
    let mut usage = UsageServiceClient::new(visit.channel());
    let (replication, usage) = tokio::join!(
        replication_of(visit, &group.name),
        usage.get_group_usage(read(v1::GetGroupUsageRequest { group: group.name.clone() })),
    );
    Observed { group, replication, usage: usage.ok().map(tonic::Response::into_inner) }
}

/// The groups that are at risk or were not checked, each with the address of its page.
pub(super) async fn risks(visit: &Visit) -> Result<Vec<(Finding, String)>, Status> {
    // Only the leader knows when an agent last reported.
    visit.require_leader()?;
    let all = list_all(visit).await?;
    let mut found = Vec::new();
    for some in all.chunks(CALLS_AT_ONCE) {
        let mut checks = Vec::new();
        for group in some {
            checks.push(risk(visit, group));
        }
        let checked = join_all(checks).await;
        found.extend(checked.into_iter().flatten());
    }
    Ok(found)
}

async fn risk(visit: &Visit, group: &v1::Group) -> Option<(Finding, String)> {
    let found = match group_risk::needs_replication(group) {
        true => {
            let status = replication_of(visit, &group.name).await;
            group_risk::of_replication(&group.name, status.map_err(|error| error.message().to_owned()))
        }
        false => group_risk::of_members(group),
    };
    Some((found?.finding, path(&["groups", &group.name])))
}

async fn replication_of(visit: &Visit, group: &str) -> Result<v1::ReplicationStatus, Status> {
    let request = v1::GetReplicationRequest { group: group.to_owned() };
    let response = GroupServiceClient::new(visit.channel()).get_replication(read(request)).await?;
    Ok(response.into_inner().status.unwrap_or_default())
}

pub(super) fn problem(visit: &Visit, member: &v1::Member) -> Option<String> {
    if member.silent {
        return Some(visit.t("agent not reporting"));
    }
    (member.state() != member::State::Ready).then(|| visit.word(member.state().as_str_name()))
}

fn summary(visit: &Visit, observed: &Observed) -> Markup {
    let group = &observed.group;
    let mut parts = vec![muted(
        visit.fill("Tenants: {} of {}", &[&visit.count(group.databases), &visit.count(group.capacity)]),
    )];
    let phase = observed.replication.as_ref().map(|status| (status.phase(), status));
    parts.push(match phase {
        _ if group.fenced => badge(Tone::Bad, visit.t("fenced")),
        _ if observed.replication.as_ref().is_ok_and(|status| status.reverted) => {
            badge(Tone::Bad, visit.t("went back in time"))
        }
        _ if group.external.is_some() => badge(Tone::Neutral, visit.t("external")),
        _ if group.members.len() < 2 => badge(Tone::Neutral, visit.t("no standby")),
        Ok((ReplicationPhase::Switchover, _)) => badge(Tone::Busy, visit.t("switching over")),
        Ok((ReplicationPhase::Electing | ReplicationPhase::Promoting, _)) => {
            badge(Tone::Busy, visit.t("promoting a standby"))
        }
        Ok((_, status)) => match describe::problem(status) {
            None => badge(Tone::Good, visit.t("can fail over")),
            Some(_) => join([
                badge(Tone::Warning, visit.t("cannot fail over")),
                muted(visit.text(&describe::failover(status, describe::promotes_no_standby(group)))),
            ]),
        },
        Err(_) => badge(Tone::Neutral, visit.t("not checked")),
    });
    if let Some(server) = &group.taken_over {
        let label = match server.server_ca_pem.is_empty() {
            true => visit.t("taken over, with Reeve's certificate"),
            false => visit.t("taken over, with its own certificate"),
        };
        parts.push(badge(Tone::Neutral, label));
    }
    if group.cordoned {
        parts.push(badge(Tone::Neutral, visit.t("takes no new tenants")));
    }
    join(parts)
}

/// Draws a box for each zone, and places each member in the box of its zone.
fn picture(visit: &Visit, observed: &Observed) -> Markup {
    if let Some(server) = &observed.group.external {
        return external_server::picture(visit, &observed.group, server);
    }
    let status = observed.replication.as_ref().ok();
    let mut zones: BTreeMap<(&str, &str), Vec<Markup>> = BTreeMap::new();
    for member in &observed.group.members {
        let replication =
            status.and_then(|status| status.members.iter().find(|other| other.name == member.name));
        let region = replication.map_or(&observed.group.region, |replication| &replication.region);
        zones.entry((region.as_str(), member.zone.as_str())).or_default().push(tile(
            visit,
            observed,
            member,
            replication,
        ));
    }
    let boxes = zones.into_iter().map(|((region, zone), members)| {
        let zone = if zone.is_empty() { visit.t("no zone") } else { zone.to_owned() };
        block(
            "zone",
            join([block("zone-name", text(format!("{region} · {zone}"))), block("members", join(members))]),
        )
    });
    let shortage = observed.usage.as_ref().map_or("", |usage| usage.shortage.as_str());
    // A primary that went back in time has a section of its own.
    let blocker = status.filter(|status| !status.reverted).map_or("", |status| status.blocker.as_str());
    let problems = [blocker, shortage];
    let notices = problems.into_iter().filter(|problem| !problem.is_empty());
    join(
        notices
            .map(|problem| markup::notice(Tone::Warning, message(problem)))
            .chain([block("zones", join(boxes))]),
    )
}

fn tile(
    visit: &Visit,
    observed: &Observed,
    member: &v1::Member,
    replication: Option<&v1::MemberReplication>,
) -> Markup {
    let is_primary = member.name == observed.group.primary;
    let role = match replication.map(|replication| replication.role()) {
        Some(MemberRole::Stopped) => badge(Tone::Bad, visit.t("stopped")),
        Some(MemberRole::Cloning | MemberRole::Rewinding) => {
            badge(Tone::Warning, visit.t("copying the primary"))
        }
        _ if is_primary => badge(Tone::Busy, visit.t("primary")),
        _ => badge(Tone::Neutral, visit.t("standby")),
    };
    let problem = badge(Tone::Bad, problem(visit, member).unwrap_or_default());
    let mut facts = vec![("PostgreSQL".to_owned(), text(&member.postgres_version))];
    let usage =
        observed.usage.iter().flat_map(|usage| &usage.members).find(|usage| usage.member == member.name);
    let disks = usage.map(|usage| usage.disks.as_slice()).unwrap_or_default();
    facts.extend(disks.iter().map(|one| disk_fact(visit, one)));
    if disks.is_empty() {
        facts.push((visit.t("Disks"), text(visit.t("not checked"))));
    }
    if !is_primary {
        // The lag is measured against the primary's last reported WAL position. That position is outdated if no
        // member currently reports that it is the primary, so the lag is hidden in that case.
        let mut all = observed.replication.iter().flat_map(|status| &status.members);
        let has_primary = all.any(|other| other.role() == MemberRole::Primary);
        let lag = replication
            .filter(|replication| has_primary && describe::has_current_lag(replication))
            .and_then(|replication| replication.lag_bytes);
        facts.push((
            visit.t("Lag"),
            text(lag.map_or_else(|| visit.t("not checked"), |size| visit.bytes(size))),
        ));
    }
    let error = message(replication.map_or("", |replication| replication.error.as_str()));
    let state = replication.filter(|_| observed.group.members.len() > 1).and_then(describe::member_state);
    let state = state.map_or_else(nothing, |state| badge(state.tone, visit.text(&state.words)));
    let title = block("member-title", join([markup::strong(&member.name), role, state, problem]));
    block(if is_primary { "member primary" } else { "member" }, join([title, markup::facts(facts), error]))
}

fn disk_fact(visit: &Visit, disk: &v1::Disk) -> (String, Markup) {
    let label = match disk.kind() {
        disk::Kind::Wal => visit.t("WAL disk"),
        disk::Kind::Store => visit.fill("Store {}", &[&disk.store]),
        disk::Kind::Data | disk::Kind::Unspecified => visit.t("Data disk"),
    };
    let (tone, warning) = match disk.state() {
        disk::State::Ok => (Tone::Good, String::new()),
        disk::State::Low => (Tone::Warning, visit.t("low")),
        disk::State::Critical => (Tone::Bad, visit.t("critical")),
        disk::State::NotChecked | disk::State::Unspecified => return (label, text(visit.t("not checked"))),
    };
    let used = markup::bar(
        tone,
        disk.size_bytes.saturating_sub(disk.free_bytes) >> 20,
        disk.size_bytes >> 20,
        &label,
    );
    let free = text(visit.fill("{} free", &[&visit.bytes(disk.free_bytes)]));
    (label, lines([join([free, badge(tone, warning)]), used]))
}

/// What the registry says about a primary that went back in time, with the commands that continue. Each may lose
/// commits, so the console leaves them to the CLI.
fn after_revert(visit: &Visit, status: &v1::ReplicationStatus) -> Markup {
    if !status.reverted {
        return nothing();
    }
    let runbook = link(runbooks::section_href(Kind::ServerReverted.declaration()), visit.t("Runbook"));
    let explanation = markup::notice(Tone::Bad, message(&status.blocker));
    markup::section(visit.t("The primary went back in time"), runbook, explanation)
}

fn next_steps(visit: &Visit, group: &v1::Group, status: &v1::ReplicationStatus) -> Markup {
    // The CLI, too, says nothing about the replication of such groups.
    if group.external.is_some() || group.members.len() < 2 {
        return nothing();
    }
    join(describe::next_steps(&group.name, status, format::now()).into_iter().map(|step| {
        let command = markup::snippet(&step.command.unwrap_or_default());
        markup::notice(Tone::Warning, join([text(visit.text(&step.advice)), command]))
    }))
}

fn failover(visit: &Visit, group: &v1::Group, status: &v1::ReplicationStatus) -> Markup {
    let standbys = status.quorum.as_ref().map(|quorum| quorum.standbys.join(", ")).unwrap_or_default();
    let failover = match group.members.len() {
        ..2 => visit.t("no standby"),
        _ => visit.text(&describe::failover(status, describe::promotes_no_standby(group))),
    };
    markup::facts(vec![
        (visit.t("Failover"), text(failover)),
        (visit.t("Durability"), text(visit.word(status.durability().as_str_name()))),
        (visit.t("Standbys in the quorum"), text(standbys)),
        (visit.t("Epoch"), text(status.epoch.to_string())),
        (
            visit.t("Failover paused until"),
            join([format::date(status.paused_until), muted(&status.pause_reason)]),
        ),
    ])
}

fn history(visit: &Visit, status: &v1::ReplicationStatus) -> Markup {
    let row = |attempt: describe::Attempt<'_>| {
        let primary =
            attempt.to.map_or_else(|| attempt.from.to_owned(), |to| format!("{} → {to}", attempt.from));
        [
            format::date(attempt.time),
            text(primary),
            text(visit.text(&attempt.cause)),
            text(visit.name(attempt.actor)),
            text(attempt.reason),
            attempt.failure.map_or_else(nothing, |why| text(visit.text(&why))),
        ]
    };
    let headings = [
        visit.t("Time"),
        visit.t("Primary"),
        visit.t("Cause"),
        visit.t("By"),
        visit.t("Reason"),
        visit.t("Problem"),
    ];
    let rows = describe::history(status).into_iter().map(row);
    markup::table(headings, rows, visit.t("The primary has never changed."))
}

#[cfg(test)]
mod tests {
    use reeve_domain::access::role::Role;

    use super::*;

    fn group() -> v1::Group {
        let member = |name: &str, zone: &str, state: member::State, silent: bool| v1::Member {
            name: name.to_owned(),
            zone: zone.to_owned(),
            state: state.into(),
            silent,
            ..Default::default()
        };
        v1::Group {
            name: "g".to_owned(),
            region: "vn".to_owned(),
            primary: "a".to_owned(),
            members: vec![
                member("a", "hanoi", member::State::Ready, false),
                member("b", "hanoi", member::State::Down, false),
                member("c", "", member::State::Unknown, true),
            ],
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn a_group_with_standbys_is_not_checked_without_its_replication_status() {
        let visit = Visit::with_role(Role::Auditor, "");
        let (found, href) = risk(&visit, &group()).await.unwrap();
        assert_eq!((found.tone, href.as_str()), (Tone::Neutral, "/groups/g"));
        assert_eq!(risk(&visit, &v1::Group { fenced: true, ..group() }).await, None);
    }

    #[test]
    fn a_members_state_is_the_one_that_the_registry_reports() {
        let visit = Visit::with_role(Role::Auditor, "");
        let shown: Vec<String> =
            group().members.iter().map(|member| problem(&visit, member).unwrap_or_default()).collect();
        assert_eq!(shown, ["", "down", "agent not reporting"]);
    }

    #[test]
    fn a_cancelled_switchover_has_a_notice_and_a_row_and_a_restart_is_no_switchover() {
        let visit = Visit::with_role(Role::Auditor, "");
        let status = v1::ReplicationStatus {
            phase: ReplicationPhase::Steady.into(),
            history: vec![v1::Promotion {
                cause: v1::promotion::Cause::Switchover.into(),
                from: "a".to_owned(),
                to: "a".to_owned(),
                timeline: Some(2),
                ..Default::default()
            }],
            cancelled_switchovers: vec![v1::CancelledSwitchover {
                primary: "a".to_owned(),
                target: "b".to_owned(),
                cancel_time: Some(prost_types::Timestamp { seconds: format::now(), nanos: 0 }),
                ..Default::default()
            }],
            ..Default::default()
        };
        let why = "b stopped streaming, so a stays the primary";
        assert!(next_steps(&visit, &group(), &status).to_string().contains(why));
        let rows = history(&visit, &status).to_string();
        assert!(rows.contains(why) && rows.contains("restart") && !rows.contains('→'), "{rows}");
        let observed = Observed { group: group(), replication: Ok(status), usage: None };
        assert!(summary(&visit, &observed).to_string().contains("has caught up"));
    }

    #[test]
    fn a_reverted_group_shows_the_next_step_that_the_registry_names() {
        let visit = Visit::with_role(Role::Auditor, "");
        let blocker = "a went back in time and is closed. Its agent is replaying the archive".to_owned();
        let mut status = v1::ReplicationStatus { blocker, ..Default::default() };
        assert!(after_revert(&visit, &status).is_empty());
        status.reverted = true;
        let shown = after_revert(&visit, &status).to_string();
        assert!(shown.contains("is replaying the archive") && !shown.contains("reeve group"), "{shown}");
    }

    #[test]
    fn the_picture_places_members_by_region_and_zone_and_marks_unknown_values() {
        let visit = Visit::with_role(Role::Auditor, "");
        let far = v1::MemberReplication {
            name: "c".to_owned(),
            region: "eu".to_owned(),
            role: MemberRole::Standby.into(),
            lag_bytes: Some(2048),
            ..Default::default()
        };
        let primary = v1::MemberReplication {
            name: "a".to_owned(),
            region: "vn".to_owned(),
            role: MemberRole::Primary.into(),
            ..Default::default()
        };
        let status = v1::ReplicationStatus {
            members: vec![far, primary],
            blocker: "no standby has all commits".to_owned(),
            ..Default::default()
        };
        let mut observed =
            Observed { group: v1::Group { cordoned: true, ..group() }, replication: Ok(status), usage: None };
        let shown = join([picture(&visit, &observed), summary(&visit, &observed)]).to_string();
        for expected in [
            "vn · hanoi",
            "eu · no zone",
            "2.0 KiB",
            "not checked",
            "all commits",
            "cannot fail over",
            "no new",
        ] {
            assert!(shown.contains(expected), "{expected}: {shown}");
        }
        observed.replication.as_mut().unwrap().members[0].set_role(MemberRole::Unspecified);
        assert!(!picture(&visit, &observed).to_string().contains("2.0 KiB"));
        observed.replication.as_mut().unwrap().members[0].set_role(MemberRole::Standby);
        observed.replication.as_mut().unwrap().members.pop();
        assert!(!picture(&visit, &observed).to_string().contains("2.0 KiB"));
        observed.replication = Err(Status::unavailable(""));
        assert!(summary(&visit, &observed).to_string().contains("not checked"));
        observed.group.fenced = true;
        assert!(summary(&visit, &observed).to_string().contains("fenced"));
    }
}
