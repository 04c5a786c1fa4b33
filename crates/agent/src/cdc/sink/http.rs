//! Posts events as signed JSON arrays, and splits a batch that is too large for the receiver.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use reeve_database::cdc::envelope::{EventId, Origin, Payload};
use reeve_storage::http_client::RequestError;
use reeve_storage::webhook::{Endpoint, Failure};
use serde::Deserialize;
use zeroize::Zeroizing;

use super::batch_size::BatchSize;

const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
/// When a request with a single event fails, the cause may be unclear. The error message then suggests a size limit as
/// the cause only if the request is at least this large.
const LARGE_EVENT_BYTES: usize = 64 << 10;

type Events = [(EventId, Range<usize>)];

pub(in crate::cdc) struct Http {
    endpoint: Endpoint,
    /// The signing keys. Every request is signed with each of them.
    keys: Vec<Zeroizing<Vec<u8>>>,
    size: BatchSize,
    /// The last acknowledged event of a payload that is only partly delivered.
    stored: Option<EventId>,
    pub(super) retry_after: Option<Duration>,
}

impl Http {
    pub(super) fn new(endpoint: Endpoint, keys: Vec<Zeroizing<Vec<u8>>>) -> Http {
        Http { endpoint, keys, size: BatchSize::new(), stored: None, retry_after: None }
    }

    pub(super) async fn store(&mut self, origin: &Origin, payload: &Payload) -> Result<(), String> {
        self.retry_after = None;
        loop {
            let done = payload.events.partition_point(|(id, _)| Some(*id) <= self.stored);
            if done == payload.events.len() {
                self.stored = None;
                return Ok(());
            }
            self.post(origin, payload, &payload.events[done..]).await?;
        }
    }

    /// Sends as many events from the start of `rest` as fit into one request. Returns `Ok` on success, and also if the
    /// request failed and should be retried at once with fewer events.
    async fn post(&mut self, origin: &Origin, payload: &Payload, rest: &Events) -> Result<(), String> {
        let events = fitting(rest, self.size.limit());
        let body = array(payload, events);
        let (bytes, first, last) = (body.len(), events[0].0, events[events.len() - 1].0);
        // Two requests have the same id only if they hold the same events, so a receiver can use the id to drop
        // duplicates.
        let id = format!("{}-{:x}-{:x}-{}", origin.id(first), last.lsn, last.number, events.len());
        let keys: Vec<&[u8]> = self.keys.iter().map(|key| key.as_slice()).collect();
        let Err(error) = self.endpoint.post(&keys, &id, "application/json", body).await else {
            self.size.stored(bytes, events.len() < rest.len());
            self.stored = Some(last);
            return Ok(());
        };
        self.retry_after = error.retry_after.map(|pause| pause.min(RETRY_AFTER_MAX));
        let (is_too_large, may_be_too_large) = match &error.failure {
            // 413 is the proper status for a body that is too large. Some proxies and frameworks return one of the
            // other statuses when a body is too large or arrives too slowly.
            Failure::Status(status) => {
                (*status == 413, matches!(status.as_u16(), 400 | 408 | 500 | 502 | 504))
            }
            Failure::Request(RequestError::Interrupted { .. } | RequestError::Timeout { .. }) => {
                (false, true)
            }
            Failure::Request(_) => (false, false),
        };
        if let [(_, event)] = events {
            if !(is_too_large || may_be_too_large && bytes >= LARGE_EVENT_BYTES) {
                return Err(error.to_string());
            }
            return Err(format!(
                "{error}; one event{} needs a request of {bytes} bytes: raise the receiver's limit on request bodies",
                of_table(&payload.body[event.clone()])
            ));
        }
        if is_too_large || may_be_too_large && self.size.is_trial(bytes) {
            self.size.too_large(bytes);
            if self.retry_after.is_none() {
                return Ok(());
            }
        } else if may_be_too_large {
            self.size.failed(bytes);
        }
        Err(error.to_string())
    }
}

/// The leading events that fit into a JSON array of `limit` bytes. At least one event is always returned.
fn fitting(events: &Events, limit: usize) -> &Events {
    let mut bytes = 1;
    let fit = events.iter().take_while(|(_, event)| {
        bytes += event.len() + 1;
        bytes <= limit
    });
    &events[..fit.count().max(1)]
}

fn array(payload: &Payload, events: &Events) -> Bytes {
    if events.len() == payload.events.len() {
        return payload.body.clone();
    }
    let mut body = Vec::new();
    for (_, event) in events {
        body.push(if body.is_empty() { b'[' } else { b',' });
        body.extend_from_slice(&payload.body[event.clone()]);
    }
    body.push(b']');
    body.into()
}

/// Returns " of table SCHEMA.TABLE" for use in an error message, or an empty string if the event has no table.
fn of_table(event: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Event {
        source: Source,
    }
    #[derive(Deserialize)]
    struct Source {
        schema: String,
        table: String,
    }
    let name = |Event { source }| format!(" of table {}.{}", source.schema, source.table);
    serde_json::from_slice(event).map(name).unwrap_or_default()
}
