//! Asks the agents what of the tenants' profiles their targets cannot take. A dry run lists that, and so does a real call
//! that may stop a tenant's writes. Every load checks again before it copies a row.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use prost::Message;
use reeve_domain::State;
use reeve_domain::consequence::Consequence;
use reeve_domain::tenant::profile::route::{self, Route};
use reeve_domain::values::Name;
use reeve_proto::v1;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::node::peer_rpc::{LeaderRequest, LeaderResponse, ask_leader};

/// For the source's answer and the target's together.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// The wait for the agents ends this long before the call's deadline, which leaves time to respond.
const MARGIN: Duration = Duration::from_millis(400);
const OBSTACLES_MAX: usize = 20;
const OBSTACLE_CHARS_MAX: usize = 300;

/// The obstacles by tenant id. A tenant that was not checked has no entry.
type ObstaclesByTenant = BTreeMap<String, BTreeSet<String>>;

/// Adds the consequences to the response of a dry run. `state` is the dry run's result.
pub(super) async fn review(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    state: &State,
    routes: Vec<Route>,
) -> Result<(), Status> {
    call.check_consequences(&find(ctx, state, routes, call.deadline - MARGIN).await, true)
}

/// The consequences that a real call must accept. A silent agent adds none.
pub(super) async fn certain(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    state: &State,
    routes: Vec<Route>,
) -> Vec<Consequence> {
    // The proposal needs the other half of the time.
    let now = Instant::now();
    let mut found = find(ctx, state, routes, now + call.deadline.saturating_duration_since(now) / 2).await;
    found.retain(|one| !one.is_advisory);
    found
}

async fn find(
    ctx: &HandlerContext,
    state: &State,
    routes: Vec<Route>,
    deadline: Instant,
) -> Vec<Consequence> {
    let until = (Instant::now() + ANSWER_TIMEOUT).min(deadline);
    let mut asked = Vec::new();
    for route in &routes {
        asked.push(check(ctx, state, route, until));
    }
    let answers = join_all(asked).await;
    let mut found = Vec::new();
    for (route, obstacles) in routes.iter().zip(&answers) {
        found.extend(route::consequences(state, route, obstacles));
    }
    found
}

async fn check(ctx: &HandlerContext, state: &State, route: &Route, until: Instant) -> ObstaclesByTenant {
    let mut found = ObstaclesByTenant::new();
    let (Some(from), Some(to)) = (state.groups.get(&route.from), state.groups.get(&route.to)) else {
        return found;
    };
    let tenant_ids = route.tenants.iter().map(ToString::to_string).collect();
    let question = v1::ProfileQuestion { tenant_ids, in_place: route.is_in_place, profiles: Vec::new() };
    let profiles = ask(ctx, state, &from.primary, &question, until).await;
    let mut answers = Vec::new();
    if route.is_in_place {
        answers.push((&from.primary, profiles));
    } else if !profiles.is_empty() {
        // A standby needs the locale too.
        let question = v1::ProfileQuestion { profiles, ..Default::default() };
        let mut asked = Vec::new();
        for member in &to.members {
            asked.push(ask(ctx, state, &member.name, &question, until));
        }
        let all = join_all(asked).await;
        answers.extend(to.members.iter().map(|member| &member.name).zip(all));
    }
    for (member, profiles) in answers {
        for shared in profiles.iter().filter(|shared| *member == to.primary || !shared.obstacles.is_empty()) {
            let first = shared.obstacles.iter().take(OBSTACLES_MAX);
            let obstacles: Vec<String> = first
                .map(|one| one.chars().filter(|c| !c.is_control()).take(OBSTACLE_CHARS_MAX).collect())
                .collect();
            for id in &shared.tenant_ids {
                found.entry(id.clone()).or_default().extend(obstacles.iter().cloned());
            }
        }
    }
    found
}

/// Empty if the agent does not answer in time.
async fn ask(
    ctx: &HandlerContext,
    state: &State,
    agent: &Name,
    question: &v1::ProfileQuestion,
    until: Instant,
) -> Vec<v1::SharedProfile> {
    if state.is_silent(agent) {
        return Vec::new();
    }
    let request = LeaderRequest::Profiles { agent: agent.clone(), question: question.encode_to_vec() };
    match timeout_at(until, ask_leader(&ctx.node.consensus, &request)).await {
        Ok(Ok(LeaderResponse::Payload(bytes))) => {
            v1::ProfileAnswer::decode(bytes.as_slice()).unwrap_or_default().profiles
        }
        _ => Vec::new(),
    }
}
