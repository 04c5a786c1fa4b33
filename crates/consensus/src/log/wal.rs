//! The record types of the write-ahead log. Ids are stored in plain text, and payloads are encrypted.

use std::sync::Arc;
use std::time::Instant;

use raft_log::Types;

use super::Shared;
use super::watermark::LogEnd;
use crate::types::{C, LogId, Vote, log_id};
use crate::{LatencyObserver, TimedEvent};

/// ((term, node), index). It sorts in the same order as `LogId`.
pub(crate) type WalLogId = ((u64, u64), u64);
/// ((term, node), committed).
pub(crate) type WalVote = ((u64, u64), u64);

/// Type choices for the write-ahead log.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Wal;

impl Types for Wal {
    type LogId = WalLogId;
    type LogPayload = Vec<u8>;
    type Vote = WalVote;
    type Callback = FlushCallback;
    type UserData = String;

    fn log_index(log_id: &WalLogId) -> u64 {
        log_id.1
    }

    fn payload_size(payload: &Vec<u8>) -> u64 {
        payload.len() as u64
    }
}

/// The action to run when a flush has succeeded or failed.
pub(crate) enum FlushCallback {
    /// Notifies the appends that waited for this flush. Then starts a new flush for the appends that arrived meanwhile.
    Group(FlushGuard, Vec<openraft::storage::IOFlushed<C>>, LogEnd),
    /// Notifies one waiter.
    One(tokio::sync::oneshot::Sender<std::io::Result<()>>),
    /// Reports the time since the flush began to an observer, then runs the inner callback.
    Timed(Instant, LatencyObserver, Box<FlushCallback>),
}

impl raft_log::Callback for FlushCallback {
    fn send(self, result: std::io::Result<()>) {
        match self {
            FlushCallback::Group(mut pending, waiters, end) => {
                if let Some(log) = pending.0.take() {
                    log.flushed(result, waiters, end);
                }
            }
            // Sending fails if the waiter was cancelled, which is harmless.
            FlushCallback::One(waiter) => drop(waiter.send(result)),
            FlushCallback::Timed(began, timer, then) => {
                timer(TimedEvent::LogFlush, began.elapsed());
                then.send(result);
            }
        }
    }
}

/// A guard that ends the process if the guard is dropped before its flush has a result.
///
/// That happens only when the writer thread has exited, for example because it could not remove an old file. Without
/// the writer, no later flush would ever complete.
pub(crate) struct FlushGuard(Option<Arc<Shared>>);

impl FlushGuard {
    pub(crate) fn of(log: Arc<Shared>) -> FlushGuard {
        FlushGuard(Some(log))
    }
}

impl Drop for FlushGuard {
    fn drop(&mut self) {
        if let Some(log) = self.0.take() {
            log.lost_writer();
        }
    }
}

pub(crate) fn to_wal(id: &LogId) -> WalLogId {
    let leader = id.committed_leader_id();
    ((leader.term, leader.node_id), id.index)
}

pub(crate) fn from_wal(((term, node), index): WalLogId) -> LogId {
    log_id(term, node, index)
}

pub(crate) fn vote_to_wal(vote: &Vote) -> WalVote {
    ((vote.leader_id.term, vote.leader_id.node_id), u64::from(vote.committed))
}

pub(crate) fn vote_from_wal(((term, node_id), committed): WalVote) -> Vote {
    Vote { leader_id: openraft::impls::leader_id_adv::LeaderId { term, node_id }, committed: committed != 0 }
}
