//! Converts regions, groups, members and endpoints.

use reeve_domain::group::external::features::{self, FeatureSupport, Level};
use reeve_domain::group::external::handover;
use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::group::replication::LEASE_MS;
use reeve_domain::group::{Endpoint, Group, Member, MemberStatus, Region, policy, silence, updates};
use reeve_domain::{Stamp, State};

use crate::time;
use reeve_proto::v1;

pub fn region(region: &Region) -> v1::Region {
    v1::Region { name: region.name.to_string(), display_name: region.display_name.clone() }
}

pub fn endpoint(endpoint: &Endpoint) -> v1::Endpoint {
    v1::Endpoint {
        network: endpoint.network.clone(),
        host: endpoint.host.clone(),
        port: u32::from(endpoint.port),
    }
}

/// A member's state. All members of a fenced group are fenced, whatever they report.
fn member_state(state: &State, group: &Group, member: &Member, is_current: bool) -> v1::member::State {
    match member.status {
        _ if group.fenced => v1::member::State::Fenced,
        MemberStatus::Joining => v1::member::State::Joining,
        _ if !is_current => v1::member::State::Unknown,
        MemberStatus::Ready if member.name == group.primary && state.is_reverted(&group.name) => {
            v1::member::State::Closed
        }
        MemberStatus::Ready => v1::member::State::Ready,
        MemberStatus::Down => v1::member::State::Down,
    }
}

/// Why an agent of an external group cannot use the server, or else why it could not take over as a spare.
fn member_problem(state: &State, group: &Group, member: &Member, is_current: bool) -> String {
    let reported = member.facts.external.as_ref().map_or("", |server| server.problem.as_str());
    if is_current && !reported.is_empty() {
        return reported.to_owned();
    }
    let is_known = is_current || member.status == MemberStatus::Joining || state.is_silent(&member.name);
    let obstacle = handover::stored_obstacle(state, group, member);
    let obstacle = obstacle.filter(|_| is_known && member.name != group.primary);
    obstacle.map(|why| format!("it {why}")).unwrap_or_default()
}

fn feature(row: FeatureSupport) -> v1::FeatureSupport {
    let level = match row.level {
        Level::Works => v1::feature_support::Level::Works,
        Level::Limited => v1::feature_support::Level::Limited,
        Level::Unavailable => v1::feature_support::Level::Unavailable,
        Level::Providers => v1::feature_support::Level::Providers,
    };
    v1::FeatureSupport {
        name: row.feature.name().to_owned(),
        title: row.feature.to_string(),
        level: level.into(),
        reason: row.reason,
    }
}

/// A group, with its members' liveness.
pub fn group(state: &State, group: &Group, liveness: &AgentLiveness, now: Stamp) -> v1::Group {
    let members = group.members.iter().map(|member| {
        let seen = liveness.agents.get(&member.name);
        let is_current = silence::is_current(state, liveness, &member.name, now);
        v1::Member {
            name: member.name.to_string(),
            state: member_state(state, group, member, is_current) as i32,
            endpoints: member.facts.endpoints.iter().map(endpoint).collect(),
            postgres_version: member.facts.postgres_version.clone(),
            last_seen: seen.map(|s| time::millis(now.millis_since(s.seen))),
            lag_bytes: seen.filter(|_| is_current).map_or(0, |s| s.lag_bytes),
            zone: member.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
            priority: member.priority.map(u32::from),
            programs_replaced: updates::is_outdated(member),
            silent: state.is_silent(&member.name),
            problem: member_problem(state, group, member, is_current),
        }
    });
    let maintenance = state.group_configs.get(&group.name).map(|config| &config.maintenance);
    let site = state.offline_sites.get(&group.name);
    let replication = state.replication.get(&group.name);
    let durability = replication.and_then(|one| one.durability).map(crate::replication::durability);
    v1::Group {
        name: group.name.to_string(),
        region: group.region.to_string(),
        class: super::tenant::class(group.class) as i32,
        epoch: group.epoch.0,
        fenced: group.fenced,
        cordoned: state.cordoned.contains(&group.name),
        offline_limit: site.map(|site| time::millis(site.limit_ms)),
        offline_services: site.iter().flat_map(|site| &site.services).map(ToString::to_string).collect(),
        primary: group.primary.to_string(),
        members: members.collect(),
        databases: state.databases_in(&group.name) as u32,
        capacity: group.capacity,
        mod_revision: group.modified.0,
        external: state.is_external(&group.name).then(|| {
            let server = state.external_server(group);
            server.map(super::external::to_wire).unwrap_or_default()
        }),
        taken_over: super::taken_over::to_wire(state, &group.name),
        features: features::of_group(state, group).into_iter().map(feature).collect(),
        only_zone: policy::only_zone(state, group).map(ToString::to_string).unwrap_or_default(),
        slow_statement_threshold: state.slow_statement_ms(&group.name).map(|ms| time::millis(ms.into())),
        chosen_durability: durability.unwrap_or_default() as i32,
        lease: replication.map(|one| one.lease.wanted_ms).filter(|ms| *ms != LEASE_MS).map(time::millis),
        automatic_restarts_off: maintenance.is_some_and(|maintenance| maintenance.restarts_off),
        maintenance_window: maintenance
            .and_then(|maintenance| maintenance.window)
            .map(|window| window.to_string())
            .unwrap_or_default(),
    }
}
