//! Publishes each event as one message to NATS JetStream, in order, and waits for JetStream's acknowledgements.
//!
//! Several messages are in flight at once. Every message except the first carries its predecessor's ID in the header
//! `Nats-Expected-Last-Msg-Id`. So if JetStream fails to store one message, it also rejects all the messages after it.

use std::ops::Range;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, HeaderMap, Message, StatusCode, Subscriber};
use futures::StreamExt;
use reeve_database::cdc::envelope::{EventId, Origin, Payload};
use serde::Deserialize;
use tokio::time::timeout;

use super::nats_servers::Servers;

const IN_FLIGHT_MAX: usize = 256;
/// How long JetStream has to acknowledge the messages that are in flight.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Space reserved for headers, which count towards the server's `max_payload`.
const HEADER_BYTES: usize = 256;
/// JetStream's error code when `Nats-Expected-Last-Msg-Id` does not match the last stored message.
const WRONG_LAST_ID: u32 = 10_070;

pub(in crate::cdc) struct Nats {
    servers: Servers,
    session: Option<Session>,
    /// The last event that JetStream acknowledged.
    stored: Option<EventId>,
    in_flight: usize,
}

struct Session {
    client: Client,
    inbox: String,
    replies: Subscriber,
    /// Counts published messages. Each message's number is part of its reply subject.
    published: usize,
    in_flight_max: usize,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Acknowledgement {
    stream: String,
    seq: u64,
    error: Option<Rejection>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rejection {
    err_code: u32,
    description: String,
}

impl Nats {
    pub(super) fn new(servers: Servers) -> Nats {
        Nats { servers, session: None, stored: None, in_flight: 1 }
    }

    pub(super) async fn store(&mut self, origin: &Origin, payload: &Payload) -> Result<(), String> {
        loop {
            let done = payload.events.partition_point(|(id, _)| Some(*id) <= self.stored);
            if done == payload.events.len() {
                return Ok(());
            }
            let session = match self.session.take() {
                Some(session) if session.client.connection_state() == State::Connected => session,
                _ => self.connect().await?,
            };
            let published = timeout(TIMEOUT, self.publish(session, origin, payload, done)).await;
            let published = published.unwrap_or_else(|_| Err("it did not acknowledge in time".to_owned()));
            published.map_err(|why| self.servers.failed(&why))?;
        }
    }

    /// Publishes one or more events, starting at index `first`. After an error the connection is closed.
    async fn publish(
        &mut self,
        mut session: Session,
        origin: &Origin,
        payload: &Payload,
        first: usize,
    ) -> Result<(), String> {
        let limit = session.client.max_payload();
        let rest = &payload.events[first..];
        let candidates = &rest[..rest.len().min(self.in_flight).min(session.in_flight_max)];
        let too_large = candidates.iter().position(|(_, range)| range.len() + HEADER_BYTES > limit);
        let events: &[(EventId, Range<usize>)] = &candidates[..too_large.unwrap_or(candidates.len())];
        if events.is_empty() {
            let bytes = rest[0].1.len() + HEADER_BYTES;
            return Err(format!(
                "an event needs {bytes} bytes, and max_payload is {limit}; raise it on the NATS server"
            ));
        }

        let (subject, base) = (self.servers.subject().to_owned(), session.published);
        let mut previous = None::<String>;
        for (id, range) in events {
            let (id, mut headers) = (origin.id(*id), HeaderMap::new());
            headers.insert("Nats-Msg-Id", id.as_str());
            if let Some(previous) = previous.replace(id) {
                headers.insert("Nats-Expected-Last-Msg-Id", previous);
            }
            let reply = format!("{}.{}", session.inbox, session.published);
            session.published += 1;
            let body = payload.body.slice(range.clone());
            let queued = session.client.publish_with_reply_and_headers(subject.clone(), reply, headers, body);
            queued.await.map_err(|error| error.to_string())?;
        }

        let mut outcomes: Vec<Option<Result<(), Rejection>>> = events.iter().map(|_| None).collect();
        while outcomes.iter().any(Option::is_none) {
            let reply = session.replies.next().await.ok_or("the connection was closed")?;
            let number = reply.subject.rsplit('.').next().and_then(|text| text.parse::<usize>().ok());
            let position = number.and_then(|number| number.checked_sub(base));
            if let Some(outcome) = position.and_then(|position| outcomes.get_mut(position)) {
                *outcome = outcome.take().or(outcome_of(&reply, &subject));
            }
        }

        self.in_flight = (events.len() * 2).max(self.in_flight).min(IN_FLIGHT_MAX);
        for (position, outcome) in outcomes.into_iter().flatten().enumerate() {
            match outcome {
                Ok(()) => self.stored = Some(events[position].0),
                // The predecessor is not the last stored message: either another publisher wrote in between, or
                // JetStream dropped the predecessor as a duplicate.
                Err(rejection) if rejection.err_code == WRONG_LAST_ID && position > 0 => {
                    self.in_flight = position;
                    break;
                }
                Err(rejection) => return Err(rejection.description),
            }
        }
        self.session = Some(session);
        Ok(())
    }

    async fn connect(&mut self) -> Result<Session, String> {
        let client = self.servers.connect().await?;
        let inbox = client.new_inbox();
        let replies = client.subscribe(format!("{inbox}.*")).await;
        // Send one message at a time to a NATS cluster. Such a cluster may remember the ID of a pipelined message
        // that it rejected, and then mistake the retry for a duplicate.
        let is_cluster = client.server_info().cluster.is_some();
        Ok(Session {
            replies: replies.map_err(|error| error.to_string())?,
            in_flight_max: if is_cluster { 1 } else { IN_FLIGHT_MAX },
            client,
            inbox,
            published: 0,
        })
    }
}

/// Parses JetStream's reply to a message. Returns `None` if the reply came from an ordinary subscriber instead.
fn outcome_of(reply: &Message, subject: &str) -> Option<Result<(), Rejection>> {
    if reply.status == Some(StatusCode::NO_RESPONDERS) {
        return Some(Err(Rejection {
            err_code: 0,
            description: format!("no JetStream stream has the subject {subject}; create one"),
        }));
    }
    let acknowledgement: Acknowledgement = serde_json::from_slice(&reply.payload).ok()?;
    match acknowledgement.error {
        Some(rejection) => Some(Err(rejection)),
        None => (!acknowledgement.stream.is_empty() && acknowledgement.seq > 0).then_some(Ok(())),
    }
}
