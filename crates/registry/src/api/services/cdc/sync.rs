//! Records the stream reports from a primary's agent, and responds with the streams that the agent should run.

use reeve_convert as convert;
use reeve_domain::group::Group;
use reeve_domain::ids::StreamId;
use reeve_domain::stream::cdc::report::{self, Observations, Observed};
use reeve_domain::stream::cdc::status::Phase;
use reeve_domain::stream::cdc::{CdcCommand, Position, last_event};
use reeve_domain::values::Name;
use reeve_domain::{Command, Epoch, Refusal, State};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1::{self, StreamState};
use tonic::Status;

use super::{is_for_leader, orders};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::controllers;
use crate::policy::{self, Intent};

pub(crate) async fn sync(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::SyncStreamsRequest,
) -> Result<v1::SyncStreamsResponse, Status> {
    if is_for_leader(ctx, call)? {
        return ctx.at_leader_once(call, wire).await;
    }
    let denied = || error::status(Reason::PermissionDenied, "only an agent makes this call", &[]);
    let agent = call.caller.agent().ok_or_else(denied)?;
    // Read linearizably. A stale State could still list a removed stream, and the agent would then run that stream.
    let mut state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let permit = policy::decide(&state, &call.caller, call.action(), None)?;
    led_by(&state, &agent)?;

    let reports = wire.reports.iter();
    let observed: Observations = reports
        .filter_map(|report| Some((StreamId::parse(&report.stream_id).ok()?, report)))
        .filter(|(id, _)| {
            report::run_by(&state, &agent, id).is_some() || last_event::run_by(&state, &agent, id).is_some()
        })
        .map(|(id, report)| (id, observed(&agent, Epoch(wire.epoch), report)))
        .collect();
    let planned = report::plan(&state, &agent, &observed, controllers::now(&state));
    // Save the reports in memory before proposing. The proposal marks a new stream as accepted by the agent. A client
    // that sees this mark then checks whether PostgreSQL must restart for the stream, and only the in-memory report
    // has that information.
    {
        let mut all = ctx.node.streams.lock();
        // An agent reports every stream that it runs, so these reports replace all of its earlier ones.
        all.retain(|_, seen| seen.agent != agent);
        all.extend(observed);
        all.retain(|id, _| state.cdc.streams.contains_key(id));
    }
    if let Some(planned) = planned {
        let intent = Intent::new(Command::Cdc(CdcCommand::Report(planned)));
        state = ctx.propose(call, permit, intent).await?.state;
    }

    let (group, now) = (led_by(&state, &agent)?, controllers::now(&state));
    Ok(v1::SyncStreamsResponse {
        streams: orders::of_group(&ctx.node.authority, &state, group, &wire.reports, now)?,
        allowed_hosts: state.allowed_hosts.rules(),
        arriving: convert::handover::arriving(&state, &group.name),
    })
}

/// Returns the agent's group, or an error if the agent is not that group's primary.
fn led_by<'a>(state: &'a State, agent: &Name) -> Result<&'a Group, Status> {
    let group = state.group_of_agent(agent);
    let group = group.filter(|group| state.is_primary(group, agent));
    group.ok_or_else(|| convert::refusal(&Refusal::Fenced(format!("agent {agent} is not a primary"))))
}

fn observed(agent: &Name, epoch: Epoch, wire: &v1::StreamReport) -> Observed {
    Observed {
        agent: agent.clone(),
        received: controllers::wall(),
        generation: wire.generation,
        phase: match wire.state() {
            StreamState::Pending => Phase::Pending,
            StreamState::AwaitingRestart => Phase::AwaitingRestart,
            StreamState::Snapshot => Phase::Snapshot,
            StreamState::Streaming => Phase::Streaming,
            StreamState::Paused => Phase::Paused,
            StreamState::Failing => Phase::Failing,
            StreamState::Refused => Phase::Refused,
            StreamState::Unspecified | StreamState::Stopped | StreamState::Unknown => Phase::Unknown,
        },
        position: (wire.position != 0).then_some(Position { lsn: wire.position, epoch }),
        accepted: wire.accepted,
        lag_bytes: wire.lag_bytes,
        lag_seconds: wire.lag_seconds,
        error: report::printable(&wire.error),
        gap: report::printable(&wire.gap),
        waiting: report::printable(&wire.waiting),
        resending: report::printable(&wire.resending),
        applied_edit: wire.applied_edit,
        checked_proposal: wire.checked_proposal,
        proposal_error: report::printable(&wire.proposal_error),
        ended: wire.ended,
    }
}
