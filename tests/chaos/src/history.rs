//! Records calls and responses in the order in which the clients observed them.

use std::sync::Mutex;
use std::sync::PoisonError;

/// The clients' logical clock. If a response arrived before a call started, the response has the smaller time.
pub type LogicalTime = u64;

/// Everything that the clients observed.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub calls: Vec<Call>,
    pub answers: Vec<ResolveRecord>,
    pub fences: Vec<Fence>,
    pub(crate) now: LogicalTime,
}

/// A requested change.
#[derive(Clone, Debug)]
pub struct Call {
    pub wanted: TenantAction,
    pub slug: String,
    pub request_id: String,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TenantAction {
    Create,
    Suspend,
    Resume,
    Delete,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The registry acknowledged the call, so the tenant and the operation must never be lost.
    Acked { tenant: String, operation: String },
    /// The registry refused the call, so the call must have had no effect.
    Refused(String),
    /// The outcome is unknown.
    Unknown,
}

/// The requested read level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Linearizable,
    Bounded,
    Stale,
}

/// One `Resolve` call and its response.
#[derive(Clone, Debug)]
pub struct ResolveRecord {
    pub node: u64,
    pub level: Level,
    pub requested_at: LogicalTime,
    pub answered: LogicalTime,
    /// The response's revision, or `None` if the node refused the request. A refusal contains no hosts.
    pub revision: Option<u64>,
    pub group: String,
    /// The write endpoints in the response.
    pub hosts: Vec<String>,
}

/// The period in which a group was fenced. It starts when the fence is acknowledged, and ends when a client asks to
/// remove the fence.
#[derive(Clone, Debug)]
pub struct Fence {
    pub group: String,
    pub raised: LogicalTime,
    pub raised_at_revision: u64,
    pub lowered: Option<LogicalTime>,
    pub lowered_at_revision: Option<u64>,
}

/// Records the history of concurrent clients.
#[derive(Default)]
pub struct Recorder(Mutex<History>);

impl Recorder {
    /// Advances the logical clock, and returns its value.
    pub fn now(&self) -> LogicalTime {
        self.with(|history| {
            history.now += 1;
            history.now
        })
    }

    pub fn with<T>(&self, note: impl FnOnce(&mut History) -> T) -> T {
        // Ignore poisoning: a client's panic fails the test anyway, and the other records stay valid.
        note(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The history so far.
    pub fn history(&self) -> History {
        self.with(|history| history.clone())
    }
}

impl History {
    /// Changes that were acknowledged.
    pub fn acked(&self) -> impl Iterator<Item = (&Call, &str, &str)> {
        self.calls.iter().filter_map(|call| match &call.outcome {
            Outcome::Acked { tenant, operation } => Some((call, tenant.as_str(), operation.as_str())),
            _ => None,
        })
    }

    /// The last acknowledged action on a tenant.
    pub fn last_wish(&self, slug: &str) -> Option<TenantAction> {
        self.acked().filter(|(call, ..)| call.slug == slug).last().map(|(call, ..)| call.wanted)
    }
}
