//! Writes an event as a CloudEvent in structured JSON, and posts it.

use std::time::Duration;

use reeve_convert::time;
use reeve_domain::secret::Sealed;
use reeve_domain::stream::webhook::delivery::Outcome;
use reeve_domain::stream::webhook::event::{Data, Event};
use reeve_domain::stream::webhook::{self, Webhook};
use reeve_domain::{Revision, Stamp, State};
use reeve_storage::webhook::{Credentials, Endpoint, Failure};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::NodeContext;
use crate::controllers::wall;

const CONTENT_TYPE: &str = "application/cloudevents+json";
/// The timeout of a test delivery. The API client that requested the test waits for the result, so this timeout must
/// be shorter than the client's timeout for a call to one node.
const TEST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize)]
struct CloudEvent<'a> {
    specversion: &'static str,
    id: String,
    source: String,
    #[serde(rename = "type")]
    event_type: String,
    subject: &'a str,
    time: String,
    /// The CloudEvents `sequence` extension. Sorting it as text gives the order of the events.
    sequence: String,
    datacontenttype: &'static str,
    data: &'a Data,
}

impl<'a> CloudEvent<'a> {
    /// The event's id is built from `revision` and `position`. The id is unique, because a revision is never used
    /// twice, even after a restore of the registry.
    fn new(
        state: &State,
        name: &str,
        (revision, position): (Revision, u64),
        at: Stamp,
        subject: &'a str,
        data: &'a Data,
    ) -> Self {
        CloudEvent {
            specversion: "1.0",
            id: format!("evt_{}_{position}", revision.0),
            source: format!("/reeve/{}", state.cluster.name),
            event_type: format!("reeve.{name}"),
            subject,
            time: time::timestamp(at).to_string(),
            sequence: format!("{:020}-{position:020}", revision.0),
            datacontenttype: "application/json",
            data,
        }
    }
}

/// A webhook's endpoint and signing keys.
pub(super) struct Sender {
    endpoint: Endpoint,
    key: Zeroizing<Vec<u8>>,
    /// The previous key after a rotation, and the time until which requests are also signed with that key.
    former: Option<(Zeroizing<Vec<u8>>, Stamp)>,
}

/// Checks that the webhook's host is still allowed. Call this before every request, because an admin may have removed
/// the host from the allowed hosts.
pub(super) fn check_host(state: &State, hook: &Webhook) -> Result<(), String> {
    state.allowed_hosts.check(&hook.spec.origin).map(drop)
}

impl Sender {
    pub(super) fn open(
        node: &NodeContext,
        state: &State,
        hook: &Webhook,
        timeout: Duration,
    ) -> Result<Sender, String> {
        let open = |sealed: &Sealed, part: &str| {
            let opened = node.authority.open(sealed, &webhook::aad(&hook.spec.name, part));
            opened.map_err(|error| format!("its {part} cannot be decrypted: {error}"))
        };
        let url = open(&hook.spec.url, "url")?;
        let to = state.allowed_hosts.check(&String::from_utf8_lossy(&url))?;
        let optional = |sealed: &Option<Sealed>, part: &str| match sealed {
            Some(sealed) => open(sealed, part),
            None => Ok(Zeroizing::default()),
        };
        let identity = optional(&hook.spec.client_certificate, "client-certificate")?;
        let token = optional(&hook.spec.bearer_token, "bearer-token")?;
        let credentials = Credentials {
            ca_pem: &hook.spec.ca_pem,
            identity_pem: &String::from_utf8_lossy(&identity),
            bearer_token: &String::from_utf8_lossy(&token),
        };
        Ok(Sender {
            endpoint: Endpoint::new(&to.url(), credentials, timeout)?,
            former: match hook.overlap(wall()) {
                Some(rotation) => Some((open(&rotation.former_secret, "secret")?, rotation.overlap_end)),
                None => None,
            },
            key: open(&hook.spec.secret, "secret")?,
        })
    }

    pub(super) async fn send(&self, state: &State, position: u64, event: &Event) -> Outcome {
        let (name, place) = (event.event_type.as_str(), (event.revision, position));
        let message = CloudEvent::new(state, name, place, event.at, event.subject(), &event.data);
        self.post(&message).await
    }

    async fn post(&self, message: &CloudEvent<'_>) -> Outcome {
        // Serializing cannot fail: the event holds only text and numbers.
        let body = serde_json::to_vec(message).unwrap_or_default();
        let former = self.former.as_ref().filter(|(_, end)| wall() < *end);
        let mut keys = vec![self.key.as_slice()];
        keys.extend(former.map(|(key, _)| key.as_slice()));
        let Err(failed) = self.endpoint.post(&keys, &message.id, CONTENT_TYPE, body.into()).await else {
            return Outcome::Delivered;
        };
        let error = failed.to_string();
        match failed.failure {
            Failure::Status(status) if !matches!(status.as_u16(), 429 | 502..=504) => {
                Outcome::Rejected(error)
            }
            _ => Outcome::Unavailable {
                error,
                retry_after_ms: failed.retry_after.map_or(0, |after| after.as_millis() as u64),
            },
        }
    }
}

/// Sends one test event. The event's id is built from `revision`, which is the revision of the test's audit record.
/// Returns the event's id, and the error if the delivery failed.
pub async fn send_test(
    node: &NodeContext,
    state: &State,
    hook: &Webhook,
    revision: Revision,
) -> (String, Option<String>) {
    let data = Data::default();
    let message =
        CloudEvent::new(state, "webhook.test", (revision, 0), wall(), hook.spec.name.as_str(), &data);
    let opened = hook.principal(state, wall()).and_then(|_| Sender::open(node, state, hook, TEST_TIMEOUT));
    let outcome = match opened {
        Ok(sender) => sender.post(&message).await,
        Err(error) => Outcome::Rejected(error),
    };
    match outcome {
        Outcome::Delivered => (message.id, None),
        Outcome::Rejected(error) | Outcome::Unavailable { error, .. } => (message.id, Some(error)),
    }
}
