//! How much a node takes at once: calls under way and their bytes, open streams, agents' sessions.
//!
//! ```text
//! door ─► which kind? ─► a seat for its principal ─► handler ─► answer ─► its last byte is on the wire: the seat is free
//!            └ a call: its bytes are counted as they come in       full ─► RESOURCE_EXHAUSTED, and when to come back
//! ```
//! So nobody has more answers lying here than seats. What a large one takes is counted beside it (`answer`).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use reeve_pki::Peer;
use reeve_pki::keyed_semaphore::{KeyedPermit, KeyedSemaphore, LimitReached, PermitLimit};
use reeve_proto::Rpc;
use reeve_proto::error::{self, Reason};
use tonic::Status;

use crate::config::Limits;
use crate::edge::answer::{Answer, SMALL_BYTES_MAX, tie};
use crate::edge::weigh::{Terms, Weight};

/// Calls end soon, so a place is free soon.
pub(super) const CALL_PAUSE: Duration = Duration::from_millis(100);
/// Streams and connections stay.
const STREAM_PAUSE: Duration = Duration::from_secs(2);
/// The largest schema push.
const PUSH_BYTES: PermitLimit = PermitLimit {
    setting: "the limit of a schema push",
    most: reeve_pki::connector::MESSAGE_BYTES_MAX,
};

/// What a call takes while it is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Call,
    /// A call whose answer may be large.
    Page,
    /// A schema push, whose list of files may be larger than other requests.
    Push,
    /// Shows a join token, and perhaps no certificate.
    Join,
    /// Asks for health, by anybody's probe.
    Health,
    /// Asks what can be called, or for what cannot be.
    Reflection,
    /// Keeps an agent or a node among those who are let in.
    Renewal,
    /// Open for as long as its caller likes.
    Stream,
    Session,
}

impl Kind {
    pub(super) fn of(rpc: Rpc) -> Kind {
        match rpc {
            Rpc::AgentSession => Kind::Session,
            Rpc::ResolverWatch
            | Rpc::OperationWatchOperation
            | Rpc::OperationWaitOperation
            | Rpc::ClusterSaveSnapshot
            | Rpc::AuditTailRecords => Kind::Stream,
            Rpc::AgentJoin | Rpc::ClusterJoinNode | Rpc::AccessEnroll => Kind::Join,
            Rpc::AgentRenew | Rpc::ClusterRenewNode => Kind::Renewal,
            Rpc::ResolverBatchResolve
            | Rpc::AccessListPrincipals
            | Rpc::AlertListAlerts
            | Rpc::AuditListShards
            | Rpc::DatabaseListCredentials
            | Rpc::DatabaseListFindings
            | Rpc::GroupListGroups
            | Rpc::GroupListRegions
            | Rpc::OperationListOperations
            | Rpc::SchemaGetSchema
            | Rpc::SchemaGetSchemaChunks
            | Rpc::SchemaListSchemas
            | Rpc::TenantListTenants => Kind::Page,
            Rpc::SchemaPushSchema => Kind::Push,
            _ => Kind::Call,
        }
    }

    /// Whether it may go on for as long as its caller likes.
    fn stays(self) -> bool {
        match self {
            Kind::Call | Kind::Page | Kind::Push | Kind::Join | Kind::Renewal => false,
            // Health can be watched, and reflection is asked question by question.
            Kind::Health | Kind::Reflection | Kind::Stream | Kind::Session => true,
        }
    }
}

/// All seats of one node.
pub(super) struct Room {
    calls: KeyedSemaphore<Arc<str>>,
    joins: KeyedSemaphore<Arc<str>>,
    probes: KeyedSemaphore<Arc<str>>,
    renewals: KeyedSemaphore<Arc<str>>,
    streams: KeyedSemaphore<Arc<str>>,
    sessions: KeyedSemaphore<Arc<str>>,
    /// Of requests on their way in.
    bytes: KeyedSemaphore<Arc<str>>,
    /// The same of agents and nodes: no flood of other callers' requests takes them.
    bytes_of_agents: KeyedSemaphore<Arc<str>>,
    /// Of large answers on their way out.
    answers: KeyedSemaphore<Arc<str>>,
    answer_patience: Duration,
    bytes_each: PermitLimit,
    bytes_joiner: PermitLimit,
    patience: PermitLimit,
}

/// A place in the room, until it is dropped.
pub(super) struct Place {
    kind: Kind,
    terms: Terms,
    /// Of a call that has one answer.
    answer: Option<Answer>,
    seat: KeyedPermit<Arc<str>>,
}

impl Room {
    pub(super) fn new(limits: &Limits) -> Room {
        let bound = |setting, most| PermitLimit { setting, most };
        let seats = |all, all_most, each, each_most| {
            KeyedSemaphore::new(bound(all, all_most), bound(each, each_most))
        };
        Room {
            calls: seats(
                "limits.calls",
                limits.calls,
                "limits.calls_per_principal",
                limits.calls_per_principal,
            ),
            joins: seats(
                "limits.joins",
                limits.joins,
                "limits.joins_per_address",
                limits.joins_per_address,
            ),
            probes: seats(
                "limits.probes",
                limits.probes,
                "limits.probes_per_caller",
                limits.probes_per_caller,
            ),
            renewals: seats(
                "limits.renewals",
                limits.renewals,
                "limits.renewals_per_principal",
                limits.renewals_per_principal,
            ),
            streams: seats(
                "limits.streams",
                limits.streams,
                "limits.streams_per_principal",
                limits.streams_per_principal,
            ),
            sessions: seats(
                "limits.sessions",
                limits.sessions,
                "limits.sessions_per_agent",
                limits.sessions_per_agent,
            ),
            bytes: seats(
                "limits.request_bytes_total",
                limits.request_bytes_total,
                "limits.request_bytes_per_principal",
                limits.request_bytes_per_principal,
            ),
            bytes_of_agents: seats(
                "limits.request_bytes_agents",
                limits.request_bytes_agents,
                "limits.request_bytes_per_principal",
                limits.request_bytes_per_principal,
            ),
            answers: seats(
                "limits.answer_bytes_total",
                limits.answer_bytes_total,
                "limits.answer_bytes_per_principal",
                limits.answer_bytes_per_principal,
            ),
            answer_patience: Duration::from_millis(limits.answer_ms),
            bytes_each: bound("limits.request_bytes", limits.request_bytes),
            bytes_joiner: bound("limits.request_bytes_joiner", limits.request_bytes_joiner),
            patience: bound("limits.request_ms", limits.request_ms as usize),
        }
    }

    /// A place for a caller's call: a principal's, or that of the address of one who has no name.
    pub(super) fn enter(&self, kind: Kind, who: &Arc<str>) -> Result<Place, Status> {
        let seats = match kind {
            Kind::Call | Kind::Page | Kind::Push => &self.calls,
            Kind::Join => &self.joins,
            Kind::Health | Kind::Reflection => &self.probes,
            Kind::Renewal => &self.renewals,
            Kind::Stream => &self.streams,
            Kind::Session => &self.sessions,
        };
        let pause = match kind.stays() {
            false => CALL_PAUSE,
            true => STREAM_PAUSE,
        };
        let seat = seats.take(who.clone()).map_err(|full| refuse(full, pause))?;
        let answer = self.answer(kind, who).map_err(|full| refuse(full, pause))?;
        Ok(Place {
            kind,
            terms: self.terms(kind, who),
            answer,
            seat,
        })
    }

    fn answer(&self, kind: Kind, who: &Arc<str>) -> Result<Option<Answer>, LimitReached> {
        let bytes = match kind {
            Kind::Page | Kind::Push => SMALL_BYTES_MAX,
            Kind::Call | Kind::Join | Kind::Renewal => 0,
            Kind::Health | Kind::Reflection | Kind::Stream | Kind::Session => return Ok(None),
        };
        Answer::begin(&self.answers, who, bytes, self.answer_patience).map(Some)
    }

    fn terms(&self, kind: Kind, who: &Arc<str>) -> Terms {
        let counted =
            |bytes: &KeyedSemaphore<Arc<str>>| Some(Weight::new(Mutex::new(bytes.none(who.clone()))));
        let (message, weight) = match kind {
            // So few are let in, and none may be long.
            Kind::Join | Kind::Health | Kind::Reflection => (self.bytes_joiner, None),
            Kind::Renewal | Kind::Session => (self.bytes_each, counted(&self.bytes_of_agents)),
            Kind::Call | Kind::Page | Kind::Stream => (self.bytes_each, counted(&self.bytes)),
            Kind::Push => (PUSH_BYTES, counted(&self.bytes)),
        };
        let patience = match kind {
            Kind::Call
            | Kind::Page
            | Kind::Push
            | Kind::Join
            | Kind::Health
            | Kind::Renewal
            | Kind::Stream => Some(self.patience),
            // A session bounds the time between two messages itself; reflection waits for the next question.
            Kind::Reflection | Kind::Session => None,
        };
        Terms {
            message,
            patience,
            weight,
        }
    }
}

/// Too many at once; what stands against it, and when to come back. Not all come back at the same moment.
pub(super) fn refuse(full: LimitReached, pause: Duration) -> Status {
    let after = pause.mul_f64(0.5 + rand::random::<f64>());
    let message = format!(
        "{} is {}, and all are taken; end some, or come back later",
        full.setting, full.most
    );
    let most = full.most.to_string();
    let metadata = [("limit", full.setting), ("most", most.as_str())];
    error::retry_with(Reason::RateLimited, message, after, &metadata)
}

/// The same for a connection that found the door full.
pub(super) fn refuse_connection(full: LimitReached) -> Status {
    refuse(full, STREAM_PAUSE)
}

impl Place {
    /// Lets a request in on the terms of its kind. What it weighs is given back once it was answered, or, where that may
    /// go on, as soon as it was read.
    pub(super) fn let_in(&mut self, request: Request) -> Request {
        if let Some(answer) = &mut self.answer {
            answer.leaves_by(request.extensions().get::<Peer>());
        }
        let terms = match self.kind.stays() {
            true => Terms {
                weight: self.terms.weight.take(),
                ..self.terms.clone()
            },
            false => self.terms.clone(),
        };
        request.map(|body| terms.hold(body))
    }

    /// Keeps the place, and nothing else of it, until the last byte of the answer was sent or its caller is gone.
    pub(super) fn hold(self, response: Response) -> Response {
        // A refusal is all head.
        if response.body().is_end_stream() {
            return response;
        }
        let Place { answer, seat, .. } = self;
        response.map(|body| match answer {
            Some(answer) => answer.count(body, seat),
            None => axum::body::Body::new(Held {
                body,
                seat: Arc::new(seat),
            }),
        })
    }
}

/// What goes on for as long as its caller likes. HTTP/2 may hold its last words when it is over.
struct Held {
    body: axum::body::Body,
    seat: Arc<KeyedPermit<Arc<str>>>,
}

impl Body for Held {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let hold = |frame: Frame<Bytes>| frame.map_data(|bytes| tie(bytes, self.seat.clone()));
        Poll::Ready(frame.map(|frame| frame.map(hold)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listing_may_be_large_and_resolving_one_is_not() {
        let is_page = |rpc: Rpc| Kind::of(rpc) == Kind::Page;
        for &rpc in Rpc::ALL {
            let large = [
                Rpc::ResolverBatchResolve,
                Rpc::SchemaGetSchema,
                Rpc::SchemaGetSchemaChunks,
            ];
            let lists = rpc.path().contains("/List") || large.contains(&rpc);
            assert_eq!(is_page(rpc), lists, "{rpc:?}");
        }
        assert_eq!(Kind::of(Rpc::ResolverResolve), Kind::Call);
    }
}
