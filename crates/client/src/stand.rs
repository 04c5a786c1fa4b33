//! A `Fleet` that gets its watch events from a test, instead of from a registry.
//!
//! Its pools connect to the endpoints in those events.
//!
//! This module is not part of the API. It is for this crate's tests, and may change at any time.

use std::time::Instant;

use futures::FutureExt;
use reeve_proto::v1::{
    Endpoint, Freshness, Resolution, WatchResponse,
    claim::Kind,
    tenant::State,
    watch_response::{Bookmark, Delta, Event, InitialDone},
};

use crate::{Fleet, Limits, watch::Watch};

/// Feeds watch events to a `Fleet`, as a registry node normally would.
pub struct Feed(Watch);

/// Creates a `Fleet` that gets its tenants only from the returned `Feed`.
pub fn fleet() -> (Fleet, Feed) {
    with_pools(Limits::default(), String::new())
}

/// Like [`fleet`], with these pool limits and one password for every role.
pub fn with_pools(limits: Limits, password: String) -> (Fleet, Feed) {
    let (fleet, watch) = Fleet::offline(limits, password);
    (fleet, Feed(watch))
}

impl Feed {
    /// Sends the watch's initial listing, which contains these tenants as of `revision`.
    pub fn list(&self, tenants: impl IntoIterator<Item = Resolution>, revision: u64) {
        self.0.cache.listing_begins();
        for tenant in tenants {
            self.say(Event::Initial(tenant));
        }
        self.say(Event::InitialDone(InitialDone { revision }));
    }

    /// Reports that a tenant has changed at `revision`.
    pub fn change(&self, tenant: Resolution, revision: u64) {
        self.say(Event::Delta(Delta { revision, changed: vec![tenant], removed_tenant_ids: Vec::new() }));
    }

    /// Reports that nothing else has changed up to `revision`.
    pub fn bookmark(&self, revision: u64) {
        let freshness =
            Freshness { revision, staleness: Some(prost_types::Duration::default()), ..Default::default() };
        self.say(Event::Bookmark(Bookmark { freshness: Some(freshness) }));
    }

    /// Discards all pending final reports, as if the registry had received them. A final report states that the
    /// process no longer holds any credential of a tenant.
    pub fn drain_final_reports(&self) {
        while self.0.pools.held().final_report().now_or_never().is_some() {}
    }

    fn say(&self, event: Event) {
        let message = WatchResponse { event: Some(event) };
        // The result can be ignored, because the feed never sends an event that ends the stream.
        let _ = self.0.take(message, Instant::now());
    }
}

/// The resolution of a sample tenant, a hospital. It has a slug and a domain, and is in one of fifty groups.
pub fn hospital(number: u64, changed: u64) -> Resolution {
    let tenant = format!("t_{number:012x}");
    let group = format!("vn-{}", number % 50);
    let endpoint = |role: &str| Endpoint {
        network: "default".into(),
        host: format!("{role}.{group}.db.example"),
        port: 5432,
    };
    let claim = |kind: Kind, key| reeve_proto::v1::Claim { kind: kind.into(), key };
    Resolution {
        slug: slug(number),
        state: State::Active.into(),
        region: "vn".into(),
        epoch: 3,
        placement_number: 2,
        database: tenant.clone(),
        role: format!("{tenant}_a"),
        credential_version: 4,
        write: Some(endpoint("a")),
        read: vec![endpoint("b"), endpoint("c")],
        // About the size of an ECDSA root certificate.
        server_ca_pem: format!("-----BEGIN CERTIFICATE-----\n{group:A>600}\n-----END CERTIFICATE-----\n"),
        schema_version: 7,
        claims: vec![claim(Kind::Slug, slug(number)), claim(Kind::Domain, domain(number))],
        mod_revision: changed,
        tenant_id: tenant,
        group,
        ..Default::default()
    }
}

/// The slug of the sample tenant with this number.
pub fn slug(number: u64) -> String {
    format!("hospital-{number:06}")
}

/// The domain of the sample tenant with this number.
pub fn domain(number: u64) -> String {
    format!("hospital-{number:06}.example.vn")
}
