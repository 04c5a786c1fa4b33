//! Asks agents which tenants have traffic, for a rollout that is about to start.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use reeve_convert::traffic::tenant_from_wire;
use reeve_domain::group::Member;
use reeve_domain::schema::migration::rollout::{Busy, Watch};
use reeve_domain::tenant::traffic::Traffic;
use reeve_domain::values::Name;
use reeve_domain::{State, Tenant};
use reeve_proto::v1;
use tokio::time::Instant;

use super::error_counts::ask;
use super::wall;
use crate::NodeContext;

/// Decides how to watch these tenants. A tenant whose primary does not answer by `deadline` may have traffic, and is
/// watched too. Only the leader can ask agents.
pub async fn plan_watch(
    node: &NodeContext,
    state: &State,
    tenants: &[&Tenant],
    watch_ms: u64,
    deadline: Instant,
) -> Option<Watch> {
    let members = servers(state, tenants);
    let mut questions = Vec::new();
    for member in &members {
        let question = v1::ActivityQuestion { traffic: true, ..Default::default() };
        questions.push(ask(node, state, member, question, deadline));
    }
    let answers = join_all(questions).await;
    let mut reports: BTreeMap<&Name, v1::MemberTraffic> = BTreeMap::new();
    for (member, answer) in members.into_iter().zip(answers) {
        reports.extend(answer.ok().and_then(|answer| answer.traffic).map(|report| (&member.name, report)));
    }

    let (mut busy, mut not_checked) = (Vec::new(), Vec::new());
    for tenant in tenants {
        let Some(group) = state.groups.get(&tenant.placement.group) else {
            continue;
        };
        let of_group = group.servers(state).filter_map(|member| reports.get(&member.name));
        match of_group.filter_map(|report| tenant_from_wire(report, &tenant.id)).reduce(Traffic::and) {
            Some(traffic) => {
                let size = node.usage.with_reports(|usage| usage.size_of(state, &tenant.id, wall()));
                busy.push(Busy { tenant: tenant.id.clone(), traffic, size_bytes: size.unwrap_or_default() });
            }
            None if reports.contains_key(&group.primary) => {}
            None => not_checked.push(tenant.id.clone()),
        }
    }
    Watch::of(watch_ms, busy, not_checked)
}

/// The primaries and standbys of the tenants' groups. An application may read only from a standby.
fn servers<'a>(state: &'a State, tenants: &[&Tenant]) -> Vec<&'a Member> {
    let names: BTreeSet<&Name> = tenants.iter().map(|tenant| &tenant.placement.group).collect();
    let groups = names.into_iter().filter_map(|name| state.groups.get(name));
    groups.flat_map(|group| group.servers(state)).collect()
}
