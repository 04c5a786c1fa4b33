//! A sink receives a change stream's events. It is either NATS JetStream or an HTTP endpoint that gets signed batches.
//! Errors never include a URL's path or a credential.

mod batch_size;
mod http;
mod nats;
mod nats_servers;

use std::time::Duration;

use reeve_database::Error;
use reeve_database::cdc::envelope::{Origin, Payload};
use reeve_domain::stream::allowed_hosts::AllowedHosts;
use reeve_proto::v1::StreamOrder;
use reeve_storage::webhook::{self, Credentials, Endpoint};
use url::Url;
use zeroize::Zeroizing;

use self::http::Http;
use self::nats::Nats;
use self::nats_servers::Servers;

/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) enum Sink {
    Http(Box<Http>),
    Nats(Box<Nats>),
}

impl Sink {
    /// Creates the sink without connecting to it. Fails unless every host in the sink's URL is allowed.
    pub(super) fn new(order: &StreamOrder, allowed_hosts: &[String]) -> Result<Sink, Error> {
        let sink = Sink::open(order, &AllowedHosts::from_rules(allowed_hosts));
        sink.map_err(|why| Error::permanent("SINK", format!("the sink cannot be used: {why}")))
    }

    fn open(order: &StreamOrder, allowed_hosts: &AllowedHosts) -> Result<Sink, String> {
        let (scheme, rest) = order.sink_url.split_once("://").unwrap_or_default();
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = match login.split_once(':') {
            Some((user, password)) => (user, Some(password).filter(|password| !password.is_empty())),
            None => (login, None),
        };
        let servers = allowed_hosts.check_all(&format!("{scheme}://{rest}"))?;
        let given = order.credentials.clone().unwrap_or_default();
        let identity = Zeroizing::new([given.client_cert_pem.as_str(), &given.client_key_pem].concat());
        if !servers[0].is_http() {
            let servers = Servers::new(servers, user, password, &given, &identity)?;
            return Ok(Sink::Nats(Box::new(Nats::new(servers))));
        }
        // The HTTP client turns the URL's user and password into basic authentication.
        let mut url = Url::parse(&servers[0].url()).map_err(|_| "its URL is not valid")?;
        let _ = (url.set_username(user), url.set_password(password));
        let mut keys = vec![webhook::secret_key(&order.signing_secret).ok_or("it has no signing secret")?];
        keys.extend(webhook::secret_key(&order.previous_signing_secret));
        let credentials =
            Credentials { ca_pem: &given.ca_pem, identity_pem: &identity, bearer_token: &given.bearer_token };
        let endpoint = Endpoint::new(url.as_str(), credentials, TIMEOUT)?;
        Ok(Sink::Http(Box::new(Http::new(endpoint, keys))))
    }

    /// Returns once the sink has confirmed that it stored every event. After an error, call this again with the same
    /// payload. The new call skips the events that were already confirmed.
    pub(super) async fn store(&mut self, origin: &Origin, payload: &Payload) -> Result<(), Error> {
        let stored = match self {
            Sink::Http(http) => http.store(origin, payload).await,
            Sink::Nats(nats) => nats.store(origin, payload).await,
        };
        stored.map_err(|why| Error::retry("SINK", format!("the sink failed: {why}")))
    }

    /// The `Retry-After` of the last failure, at most 5 minutes.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Sink::Http(http) => http.retry_after,
            Sink::Nats(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sink_needs_an_allowed_host_and_its_errors_hold_no_credential() {
        for (url, why) in [
            ("https://me:hidden@billing.example.com/hidden", "not an allowed host"),
            ("nats://hidden@broker.example.com/ehr", "not an allowed host"),
            ("tls://u:hidden@127.0.0.1:9,broker.example.com/ehr", "not an allowed host"),
            ("http://127.0.0.1:9/hidden", "no signing secret"),
            ("hidden", "expected a URL"),
        ] {
            let order = StreamOrder { sink_url: url.into(), ..StreamOrder::default() };
            let error = Sink::new(&order, &["loopback".to_owned()]).err().unwrap().to_string();
            assert!(error.contains(why) && !error.contains("hidden"), "{url}: {error}");
        }
    }
}
