//! Runs on the leader. Receives a group member's status report and segments (signed batches of audit records), and
//! acknowledges the segments that have reached the audit store.

use std::sync::Arc;
use std::time::Duration;

use reeve_domain::State;
use reeve_domain::audit::store::reports::EMERGENCY_ACCESS;
use reeve_domain::values::Name;
use reeve_proto::{audit_segment, v1};
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::segment::Segment;
use super::{chain, memory};
use crate::{NodeContext, controllers};

/// How long a call waits for its segments to reach the audit store. If the write takes longer, it continues in the
/// background, and the response to the member's next call acknowledges the segments.
const STORE_WAIT: Duration = Duration::from_secs(2);
const SEGMENTS_MAX: usize = 64;
const PROBLEMS_MAX: usize = 8;
const DETAIL_CHARS_MAX: usize = 200;

/// Returns the sequence number up to which the request's segments are stored, or the reason why the segments are
/// refused.
pub(crate) async fn receive(
    node: &NodeContext,
    member: Name,
    wire: v1::SyncAuditLogRequest,
) -> Result<u64, String> {
    let task = node.audit_log.runtime.spawn(receive_here(node.clone(), member, wire));
    task.await.map_err(|error| error.to_string())?
}

async fn receive_here(node: NodeContext, member: Name, wire: v1::SyncAuditLogRequest) -> Result<u64, String> {
    note_report(&node, &member, &wire);
    let (own, name) = (node.clone(), member.clone());
    let verified = tokio::task::spawn_blocking(move || {
        let published = own.consensus.published();
        let oldest = verify(&published.state, &name, wire.segments)?;
        Ok::<_, String>((oldest, verify(&published.state, &name, wire.newest_segments)?))
    });
    let verified = verified.await.map_err(|error| error.to_string())?;
    let (oldest, newest) = verified.inspect_err(|why| note_error(&node, &member, why))?;
    memory(&node).hold(&member, oldest.iter().cloned().chain(newest));
    if oldest.is_empty() {
        return Ok(0);
    }

    let until = Instant::now() + STORE_WAIT;
    let writing = memory(&node).member(&member).writing.clone();
    if let Ok(held) = timeout_at(until, writing.lock_owned()).await {
        let (own, name, segments) = (node.clone(), member.clone(), oldest.clone());
        let task = tokio::spawn(async move {
            if let Err(why) = chain::append(&own, &name, &segments).await {
                note_error(&own, &name, &why);
            }
            drop(held);
        });
        // Acknowledge whatever is stored when the wait ends.
        let _ = timeout_at(until, task).await;
    }
    Ok(acknowledge(&node, &member, &oldest))
}

fn verify(
    state: &State,
    member: &Name,
    segments: Vec<v1::AuditSegment>,
) -> Result<Vec<Arc<Segment>>, String> {
    if segments.len() > SEGMENTS_MAX {
        return Err(format!("there are more than {SEGMENTS_MAX} segments"));
    }
    let mut verified: Vec<Arc<Segment>> = Vec::new();
    for segment in segments {
        let checked = audit_segment::check(&segment, Some(state.cluster.root_ca_pem.as_str()));
        let header = checked.map_err(|why| format!("a segment is refused: {why}"))?.header;
        if header.member != member.as_str() {
            return Err("a segment belongs to another member".to_owned());
        }
        let follows = |last: &Arc<Segment>| {
            header.chain_id == last.header.chain_id && header.sequence > last.header.sequence
        };
        if !verified.last().is_none_or(follows) {
            return Err("the segments must belong to one chain, and be sent oldest first".to_owned());
        }
        verified.push(Arc::new(Segment::new(state, member, header, segment)?));
    }
    Ok(verified)
}

fn note_report(node: &NodeContext, member: &Name, wire: &v1::SyncAuditLogRequest) {
    let now = controllers::wall();
    let plain =
        |text: &str| -> String { text.chars().filter(|c| !c.is_control()).take(DETAIL_CHARS_MAX).collect() };
    let (accesses, problems): (Vec<_>, Vec<_>) =
        wire.problems.iter().take(PROBLEMS_MAX).partition(|problem| problem.kind == EMERGENCY_ACCESS);
    let details = |is_gap: bool| {
        let wanted = problems
            .iter()
            .filter(|problem| matches!(problem.kind.as_str(), "LOG_LOST" | "SPOOL_FULL") == is_gap);
        wanted.map(|problem| plain(&format!("{}: {}", problem.kind, problem.detail))).collect::<Vec<String>>()
    };
    let mut memory = memory(node);
    let report = memory.reports.members.entry(member.clone()).or_default();
    report.received = now;
    report.gaps = details(true);
    report.tampering = details(false);
    report.emergency_access = accesses.first().map(|access| plain(&access.detail));
    report.has_backlog = wire.spooled_segments > wire.segments.len() as u64;
    let has_segments = wire.spooled_segments > 0 || !wire.segments.is_empty();
    report.stalled_since = has_segments.then(|| report.stalled_since.unwrap_or(now));
}

fn note_error(node: &NodeContext, member: &Name, why: &str) {
    let mut memory = memory(node);
    let report = memory.reports.members.entry(member.clone()).or_default();
    if report.error != why {
        warn!(%member, why, "a member's audit records are not stored; the member keeps them");
        why.clone_into(&mut report.error);
    }
}

fn acknowledge(node: &NodeContext, member: &Name, segments: &[Arc<Segment>]) -> u64 {
    let mut memory = memory(node);
    let known = memory.member(member);
    let stored = segments.iter().take_while(|segment| known.is_stored(segment));
    let Some(sequence) = stored.last().map(|segment| segment.header.sequence) else {
        return 0;
    };
    let report = memory.reports.members.entry(member.clone()).or_default();
    report.stalled_since = None;
    report.error.clear();
    sequence
}
