//! Resolves the tenants' domains in round-robin order.

use std::sync::Arc;

use clap::ValueEnum;
use reeve_client::grpc::v1::resolver_service_client::ResolverServiceClient;
use reeve_client::v1;
use reeve_client::v1::read_level::Level as Wire;
use reeve_proto::server_ca::ServerCaCache;
use tonic::transport::Channel;

use crate::driver::{Load, drive};
use crate::tally::Tally;
use crate::target::reason_of;

/// How fresh each answer must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Level {
    /// At most 10 s out of date; the client's default
    #[default]
    Bounded,
    /// Includes everything that was acknowledged before the call
    Linearizable,
    /// Read from the node's local state, however old it is
    Stale,
}

impl Level {
    pub fn as_str(self) -> &'static str {
        match self {
            Level::Bounded => "bounded",
            Level::Linearizable => "linearizable",
            Level::Stale => "stale",
        }
    }

    /// The level to send in a request. For `Bounded`, real clients send no level and get the registry's default, so
    /// this method returns `None`.
    fn wire(self) -> Option<v1::ReadLevel> {
        let level = match self {
            Level::Bounded => return None,
            Level::Linearizable => Wire::Linearizable(Default::default()),
            Level::Stale => Wire::Stale(Default::default()),
        };
        Some(v1::ReadLevel { level: Some(level) })
    }
}

/// Returns one claim per tenant: one of the tenant's domains, or its slug if it has no domain.
pub fn claims(tenants: &[v1::Tenant]) -> Arc<[v1::Claim]> {
    let claim = |tenant: &v1::Tenant| {
        let mut claims = tenant.claims.iter();
        let domain = claims.find(|claim| claim.kind() == v1::claim::Kind::Domain);
        domain
            .cloned()
            .unwrap_or_else(|| v1::Claim { kind: v1::claim::Kind::Slug.into(), key: tenant.slug.clone() })
    };
    tenants.iter().map(claim).collect()
}

/// Runs the load with `Resolve` calls. `claims` must not be empty.
/// As with a real client, each request includes the hash of the cached server CA.
pub async fn measure(channels: &[Channel], claims: Arc<[v1::Claim]>, level: Level, load: &Load) -> Tally {
    let server_ca = Arc::new(ServerCaCache::default());
    drive(load, |worker| {
        let client = ResolverServiceClient::new(channels[worker % channels.len()].clone());
        let (claims, server_ca) = (claims.clone(), server_ca.clone());
        move |number| {
            let (mut client, server_ca) = (client.clone(), server_ca.clone());
            let ca = server_ca.known();
            let request = v1::ResolveRequest {
                claim: claims.get(number as usize % claims.len()).cloned(),
                read: level.wire(),
                known_ca_pem_sha256: ca.sha256(),
                ..Default::default()
            };
            async move {
                let answer = client.resolve(request).await.map_err(|status| reason_of(&status))?;
                if let Some(resolution) = &mut answer.into_inner().resolution {
                    server_ca.complete(resolution, &ca);
                }
                Ok(())
            }
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_is_resolved_by_its_domain_or_else_by_its_slug() {
        let claim = |kind: v1::claim::Kind, key: &str| v1::Claim { kind: kind.into(), key: key.into() };
        let tenant = |claims| v1::Tenant { slug: "a".into(), claims, ..Default::default() };
        let slug = claim(v1::claim::Kind::Slug, "a");
        let domain = claim(v1::claim::Kind::Domain, "a.example");
        let found = claims(&[tenant(vec![slug.clone(), domain.clone()]), tenant(vec![])]);
        assert_eq!(*found, [domain, slug]);
    }

    #[test]
    fn bounded_is_the_default_and_is_not_sent() {
        assert_eq!(Level::default().wire(), None);
        let level = Level::Linearizable.wire().and_then(|read| read.level);
        assert!(matches!(level, Some(Wire::Linearizable(_))));
    }
}
