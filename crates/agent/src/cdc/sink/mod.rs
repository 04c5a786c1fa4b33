//! The sinks: an HTTP endpoint, which gets signed batches, and NATS JetStream. No error repeats a path or a credential.

mod nats;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use reeve_domain::allowed_hosts::AllowedHosts;
use reeve_proto::v1::StreamOrder;
use reeve_storage::webhook::{self, Endpoint};
use url::Url;
use zeroize::Zeroizing;

use self::nats::Nats;
use super::envelope::{EventId, Origin};
use crate::postgres::Error;

/// For one request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A JSON array of at least one event, and where in it each is.
pub(super) struct Payload {
    pub body: Bytes,
    pub events: Vec<(EventId, Range<usize>)>,
}

pub(super) enum Sink {
    Http {
        endpoint: Endpoint,
        key: Zeroizing<Vec<u8>>,
    },
    Nats(Box<Nats>),
}

impl Sink {
    /// Fails unless the host is allowed. Connects to nothing yet.
    pub(super) fn new(order: &StreamOrder, allowed_hosts: &[String]) -> Result<Sink, Error> {
        let invalid = |why: &str| Error::permanent("SINK", format!("the sink cannot be used: {why}"));
        let mut url = Url::parse(&order.sink_url).map_err(|_| invalid("its URL is not valid"))?;
        let (user, password) = (url.username().to_owned(), url.password().map(str::to_owned));
        // They fail only for a URL without a host, which the check refuses.
        let _ = (url.set_password(None), url.set_username(""));
        let to = AllowedHosts::from_rules(allowed_hosts).check(url.as_str());
        let to = to.map_err(|why| invalid(&why))?;
        if !to.is_http() {
            let password = password.as_deref().map(percent_decode);
            return Ok(Sink::Nats(Box::new(Nats::new(
                to,
                percent_decode(&user),
                password,
            ))));
        }
        // The client turns them into basic authentication.
        let mut url = Url::parse(&to.url()).map_err(|_| invalid("its URL is not valid"))?;
        let _ = (url.set_username(&user), url.set_password(password.as_deref()));
        Ok(Sink::Http {
            endpoint: Endpoint::new(url.as_str(), "", TIMEOUT).map_err(|why| invalid(&why))?,
            key: webhook::secret_key(&order.signing_secret)
                .ok_or_else(|| invalid("it has no signing secret"))?,
        })
    }

    /// Returns once the sink has confirmed that it stored every event. Repeat it after an error.
    pub(super) async fn store(&mut self, origin: &Origin, payload: &Payload) -> Result<(), Error> {
        let stored = match self {
            Sink::Http { endpoint, key } => {
                // Equal only for equal batches, so that a receiver may drop duplicates by it.
                let (first, last) = (payload.events[0].0, payload.events[payload.events.len() - 1].0);
                let id = format!(
                    "{}-{:x}-{:x}-{}",
                    origin.id(first),
                    last.lsn,
                    last.number,
                    payload.events.len()
                );
                let posted = endpoint
                    .post(key, &id, "application/json", payload.body.clone())
                    .await;
                posted.map_err(|error| error.to_string())
            }
            Sink::Nats(nats) => nats.store(origin, payload).await,
        };
        stored.map_err(|why| Error::retry("SINK", format!("the sink failed: {why}")))
    }
}

fn percent_decode(text: &str) -> String {
    let escaped = text.replace('+', "%2B").replace('&', "%26").replace('=', "%3D");
    url::form_urlencoded::parse(escaped.as_bytes())
        .map(|(text, _)| text.into_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sink_needs_an_allowed_host_and_its_errors_hold_no_credential() {
        for (url, why) in [
            (
                "https://me:hidden@billing.example.com/hidden",
                "not an allowed host",
            ),
            ("nats://hidden@broker.example.com/ehr", "not an allowed host"),
            ("http://127.0.0.1:9/hidden", "no signing secret"),
            ("hidden", "not valid"),
        ] {
            let order = StreamOrder {
                sink_url: url.into(),
                ..StreamOrder::default()
            };
            let error = Sink::new(&order, &["loopback".to_owned()])
                .err()
                .unwrap()
                .to_string();
            assert!(error.contains(why) && !error.contains("hidden"), "{url}: {error}");
        }
        assert_eq!(percent_decode("a+b=c&d%40%2F"), "a+b=c&d@/");
    }
}
