//! Records a primary's reports on its streams, and gives it the streams to run.

use prost::Message;
use reeve_domain::cdc::Order;
use reeve_domain::cdc::Position;
use reeve_domain::cdc::report::{self, Observations, Observed};
use reeve_domain::cdc::status::{self, Phase, View};
use reeve_domain::group::Group;
use reeve_domain::ids::StreamId;
use reeve_domain::values::Name;
use reeve_domain::{Command, Epoch, Refusal, State};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1::{self, StreamState};
use tonic::Status;

use super::is_for_leader;
use super::secrets::Secrets;
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::authority::Authority;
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
    // With an older State, the agent would run a stream that was removed.
    let mut state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let permit = policy::decide(&state, &call.caller, call.action(), None)?;
    led_by(&state, &agent)?;

    let reports = wire.reports.iter();
    let observed: Observations = reports
        .filter_map(|report| Some((StreamId::parse(&report.stream_id).ok()?, report)))
        .filter(|(id, _)| report::run_by(&state, &agent, id).is_some())
        .map(|(id, report)| (id, observed(&agent, Epoch(wire.epoch), report)))
        .collect();
    let news = report::plan(&state, &agent, &observed, controllers::now(&state));
    // Before the commit, so that a caller who finds its stream accepted also finds whether it waits for a restart.
    {
        let mut all = ctx.node.streams.lock();
        all.extend(observed);
        all.retain(|id, _| state.cdc.streams.contains_key(id));
    }
    if let Some(news) = news {
        let intent = Intent::new(Command::Cdc(Order::Report(news)));
        state = ctx.propose(call, permit, intent).await?.state;
    }

    let views = status::views(&state, Some(&led_by(&state, &agent)?.name));
    let ordered = views.iter().filter(|view| view.is_ordered());
    Ok(v1::SyncStreamsResponse {
        streams: ordered
            .map(|view| order(&ctx.node.authority, view))
            .collect::<Result<_, _>>()?,
        allowed_hosts: state.allowed_hosts.rules(),
    })
}

/// The group whose primary the agent is.
fn led_by<'a>(state: &'a State, agent: &Name) -> Result<&'a Group, Status> {
    let group = state.group_of_agent(agent);
    let group = group.filter(|group| state.is_primary(group, agent));
    group.ok_or_else(|| error::refusal(&Refusal::Fenced(format!("agent {agent} is not a primary"))))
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
        position: (wire.position != 0).then_some(Position {
            lsn: wire.position,
            epoch,
        }),
        accepted: wire.accepted,
        lag_bytes: wire.lag_bytes,
        lag_seconds: wire.lag_seconds,
        error: report::printable(&wire.error),
        gap: report::printable(&wire.gap),
    }
}

fn order(authority: &Authority, view: &View<'_>) -> Result<v1::StreamOrder, Status> {
    let (stream, spec) = (view.stream, &view.definition.spec);
    let secrets = Secrets::open(authority, spec)?;
    let mask = spec.mask.as_deref().map(v1::MaskRules::decode).transpose();
    Ok(v1::StreamOrder {
        stream_id: stream.id.to_string(),
        tenant_id: stream.tenant.to_string(),
        tenant_slug: view.tenant.slug.to_string(),
        mask_key: secrets.mask_key(&stream.tenant),
        sink_url: secrets.url,
        signing_secret: secrets.signing_secret,
        tables: spec.tables.clone(),
        mask: mask.map_err(|error| crate::api::status::internal("decoding masking rules", &error))?,
        generation: stream.generation,
        gap: stream.gap.clone(),
        position: stream.position.map_or(0, |position| position.lsn),
        paused: view.hold.is_some(),
        accepted: stream.accepted,
    })
}
