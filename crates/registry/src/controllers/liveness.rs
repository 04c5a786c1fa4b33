//! Each agent's last heartbeat. It is held in the leader's memory only, and lost when the leader changes.

use std::time::Duration;

use reeve_domain::Stamp;
use reeve_domain::operation::Progress;
use reeve_domain::plan::{AgentLiveness, HeartbeatSample};
use reeve_domain::values::Name;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Shared, wall};
use crate::node::peer_rpc::{LeaderHeartbeats, LeaderRequest, LeaderResponse, ask_leader};
use reeve_consensus::Consensus;

/// What a heartbeat says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentHeartbeat {
    pub agent: Name,
    pub lag_bytes: u64,
    pub connections: u32,
    /// Since its isolation audit last came to the end of a round.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_audit_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub progress: Vec<Progress>,
}

/// How old a follower's copy may be.
const COPY_AGE_MAX: Duration = Duration::from_millis(900);
/// How long after somebody last asked a follower keeps its copy fresh.
const WANTED_FOR: Duration = Duration::from_secs(30);
const REFRESH_EVERY: Duration = Duration::from_millis(500);
/// A leader that takes longer to answer has other worries.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A cloneable handle on the board of one node.
#[derive(Clone)]
pub struct LivenessTracker {
    consensus: Consensus,
    own: Shared<TermHeartbeats>,
    copy: Shared<FollowerCopy>,
    wanted: std::sync::Arc<Notify>,
}

/// What this node heard while it led in this term.
#[derive(Default)]
struct TermHeartbeats {
    term: u64,
    liveness: AgentLiveness,
}

/// What the leader last told a follower.
#[derive(Default)]
struct FollowerCopy {
    liveness: AgentLiveness,
    at: Option<Instant>,
    wanted: Option<Instant>,
}

impl LivenessTracker {
    pub fn new(consensus: Consensus) -> LivenessTracker {
        LivenessTracker {
            consensus,
            own: Shared::default(),
            copy: Shared::default(),
            wanted: Default::default(),
        }
    }

    /// Passes a heartbeat on to the leader; false when no leader heard it.
    pub async fn report(&self, beat: AgentHeartbeat) -> bool {
        if self.consensus.is_leader() {
            self.note(beat);
            return true;
        }
        let response =
            tokio::time::timeout(TIMEOUT, ask_leader(&self.consensus, &LeaderRequest::Sight(beat))).await;
        matches!(response, Ok(Ok(LeaderResponse::Heard)))
    }

    /// Who was heard: the leader's memory, or on a follower a copy of it.
    pub async fn read(&self) -> AgentLiveness {
        if self.consensus.is_leader() {
            return self.own();
        }
        let is_fresh = self.copy.lock().at.is_some_and(|at| at.elapsed() < COPY_AGE_MAX);
        if !is_fresh {
            self.fetch().await;
        }
        self.copy.lock().liveness.clone()
    }

    /// The same without waiting: on a follower the last copy, which is kept fresh while somebody asks.
    pub fn snapshot(&self) -> AgentLiveness {
        if self.consensus.is_leader() {
            return self.own();
        }
        let mut copy = self.copy.lock();
        copy.wanted = Some(Instant::now());
        self.wanted.notify_one();
        copy.liveness.clone()
    }

    /// What this node itself heard as the leader of the present term.
    pub fn own(&self) -> AgentLiveness {
        self.this_term(|own| own.liveness.clone())
    }

    /// Writes a heartbeat down in this node's own memory.
    pub fn note(&self, beat: AgentHeartbeat) {
        let AgentHeartbeat { agent, lag_bytes, connections, last_audit_ms, progress } = beat;
        let seen = wall();
        let heartbeat = HeartbeatSample {
            seen,
            lag_bytes,
            connections,
            audited: last_audit_ms.map(|ago| Stamp(seen.0.saturating_sub(ago))),
            progress,
        };
        self.this_term(|own| own.liveness.agents.insert(agent, heartbeat));
    }

    /// What was heard in an earlier term is forgotten: who was silent since cannot be told.
    fn this_term<T>(&self, f: impl FnOnce(&mut TermHeartbeats) -> T) -> T {
        let term = self.consensus.term();
        let mut own = self.own.lock();
        if own.term != term {
            *own = TermHeartbeats { term, liveness: AgentLiveness::default() };
        }
        f(&mut own)
    }

    async fn fetch(&self) {
        let response =
            tokio::time::timeout(TIMEOUT, ask_leader(&self.consensus, &LeaderRequest::Sightings)).await;
        if let Ok(Ok(LeaderResponse::Sightings(seen))) = response {
            let LeaderHeartbeats(liveness) = seen.into_iter().collect();
            let mut copy = self.copy.lock();
            (copy.liveness, copy.at) = (liveness, Some(Instant::now()));
        }
    }

    fn is_wanted(&self) -> bool {
        self.copy.lock().wanted.is_some_and(|at| at.elapsed() < WANTED_FOR)
    }
}

/// Keeps a follower's copy fresh while somebody asks for it.
pub(super) async fn refresh(board: LivenessTracker, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = board.wanted.notified() => {}
        }
        while board.is_wanted() && !stop.is_cancelled() {
            if !board.consensus.is_leader() {
                board.fetch().await;
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(REFRESH_EVERY) => {}
            }
        }
    }
}
