//! Signs spooled segments, sends them to the registry, and deletes them once the registry has stored them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prost::Message;
use reeve_client::grpc::Api;
use reeve_pki::Credentials;
use reeve_proto::audit_segment;
use reeve_proto::v1::{AuditSegment, SyncAuditLogRequest};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::spool::Spool;
use super::{Auditing, Problem, now};

const POLL: Duration = Duration::from_millis(200);
/// The interval between calls while there are no segments to send.
const SYNC_EVERY: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
const SEGMENTS_MAX: usize = 64;
/// The agent stops adding segments to a request once the request has reached this size.
const REQUEST_BYTES: usize = 256 << 10;
/// The size limit for a request's `newest_segments`. It keeps the request below the registry's default limit of 1 MiB.
const NEWEST_BYTES: usize = 384 << 10;

/// Runs as long as the agent does.
pub async fn run(auditing: Arc<Auditing>, spool: Spool, api: Api, credentials: Credentials) {
    let mut is_stalled = false;
    loop {
        let (auditing, from, credentials) = (auditing.clone(), spool.clone(), credentials.clone());
        let next = move || {
            let (mut request, sent) = request(&auditing, &from, &credentials);
            if let Some(last) = sent.last().filter(|_| is_stalled) {
                request.newest_segments = newest_after(*last, &from, &credentials);
            }
            (request, sent)
        };
        let Ok((request, sent)) = spawn_blocking(next).await else {
            return;
        };
        let mut agents = api.agents();
        let stored = match timeout(SYNC_TIMEOUT, agents.sync_audit_log(request)).await {
            Ok(Ok(response)) => response.into_inner().stored_sequence,
            failed => {
                debug!(error = ?failed.map(Result::err), "SyncAuditLog failed");
                0
            }
        };
        for sequence in sent.iter().filter(|sequence| **sequence <= stored) {
            spool.remove(*sequence);
        }
        is_stalled = sent.first().is_some_and(|first| *first > stored);
        if is_stalled {
            sleep(RETRY_PAUSE).await;
        }
        let began = Instant::now();
        while spool.count() == 0 && began.elapsed() < SYNC_EVERY {
            sleep(POLL).await;
        }
    }
}

/// The next request, and the sequence numbers of its segments.
pub(super) fn request(
    auditing: &Auditing,
    spool: &Spool,
    agent: &Credentials,
) -> (SyncAuditLogRequest, Vec<u64>) {
    let (mut request, mut sent) = (SyncAuditLogRequest::default(), Vec::new());
    if let Err(error) = add_segments(&mut request, &mut sent, auditing, spool, agent) {
        auditing.renew(Problem::SpoolFull.name(), &format!("the spool cannot be sent: {error}"));
    }
    let mode = match auditing.has_pgaudit.load(Ordering::Relaxed) {
        true => "pgaudit",
        false => "postgres",
    };
    request.mode = mode.to_owned();
    request.problems = auditing.problems();
    request.spooled_segments = spool.count();
    (request, sent)
}

/// Returns the newest segments after sequence number `sent`, in ascending order. When the registry fails to store the
/// oldest segments, the agent adds the newest ones to its requests. Searches of the audit log then still show recent
/// records.
pub(super) fn newest_after(sent: u64, spool: &Spool, agent: &Credentials) -> Vec<AuditSegment> {
    let signed = |sequence: u64| {
        let mut segment = spool.read(sequence).ok()??;
        audit_segment::sign(&mut segment, agent, now()).ok()?;
        let checked = audit_segment::check(&segment, None).ok()?;
        (checked.is_complete() && checked.header.sequence == sequence).then_some(segment)
    };
    let unsent = spool.latest(SEGMENTS_MAX).into_iter().filter(|sequence| *sequence > sent);
    let mut bytes = 0;
    let fits = |segment: &AuditSegment| {
        bytes += segment.encoded_len();
        bytes <= NEWEST_BYTES
    };
    let mut newest: Vec<AuditSegment> = unsent.filter_map(signed).take_while(fits).collect();
    newest.reverse();
    newest
}

fn add_segments(
    request: &mut SyncAuditLogRequest,
    sent: &mut Vec<u64>,
    auditing: &Auditing,
    spool: &Spool,
    agent: &Credentials,
) -> io::Result<()> {
    for sequence in spool.oldest(SEGMENTS_MAX) {
        if sent.last().is_some_and(|last| last + 1 != sequence) || request.encoded_len() >= REQUEST_BYTES {
            break;
        }
        let mut segment = spool.read(sequence)?.unwrap_or_default();
        audit_segment::sign(&mut segment, agent, now()).map_err(io::Error::other)?;
        match audit_segment::check(&segment, None) {
            Ok(checked) if checked.is_complete() && checked.header.sequence == sequence => {
                request.oldest_seal_time = request.oldest_seal_time.or(checked.header.seal_time);
                request.segments.push(segment);
                sent.push(sequence);
            }
            // Drop a damaged segment. The registry would always refuse it, and all later segments would be stuck.
            _ => {
                let detail = format!("segment {sequence} is missing from the spool, or damaged");
                auditing.report(Problem::LogLost.record(detail));
                spool.remove(sequence);
            }
        }
    }
    Ok(())
}
