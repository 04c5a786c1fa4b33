//! A scripted registry with two tenants, for middleware tests.

use std::{sync::Arc, time::Duration};

use prost::Message;
use reeve_client::{
    Fleet, Selector,
    select::{InvalidToken, Verified, Verify},
    v1::{self, tenant::State},
};
use reeve_proto::error;
use serde_json::{Map, json};
use tonic::Status;

use super::{Cluster, Handler, Node, frame, one};

pub const CHO_RAY: &str = "t_000000000001";
pub const CHARITE: &str = "t_000000000002";

/// A registry with two active tenants, which can be selected by domain, header or slug. In addition, `asleep.example`
/// resolves to a suspended tenant, and the lookup of `down.example` fails.
fn registry() -> Handler {
    Arc::new(|path, message| {
        let path = path.to_owned();
        Box::pin(async move {
            if !path.ends_with("/Resolve") {
                return Err(Status::unimplemented(path));
            }
            let key = v1::ResolveRequest::decode(message).unwrap().claim.unwrap().key;
            let active = |tenant| Ok(one(frame(&answer(tenant, State::Active))));
            match key.as_str() {
                "cho-ray.example" | "x-tenant: cho-ray" | "cho-ray" => active(CHO_RAY),
                "charite.example" | "x-tenant: charite" | "charite" => active(CHARITE),
                "asleep.example" => Ok(one(frame(&answer("t_000000000003", State::Suspended)))),
                "down.example" => Err(Status::unavailable("no node is there")),
                _ => Err(error::status(v1::ErrorReason::TenantNotFound, "no such tenant", &[])),
            }
        })
    })
}

fn answer(tenant: &str, state: State) -> v1::ResolveResponse {
    let resolution = v1::Resolution {
        tenant_id: tenant.into(),
        state: state.into(),
        database: tenant.into(),
        write: Some(v1::Endpoint { network: "default".into(), host: "db".into(), port: 5432 }),
        ..Default::default()
    };
    let freshness =
        v1::Freshness { revision: 9, staleness: Duration::ZERO.try_into().ok(), ..Default::default() };
    v1::ResolveResponse { resolution: Some(resolution), freshness: Some(freshness), explanation: Vec::new() }
}

/// Treats a token as a tenant's slug, and accepts any valid slug.
pub struct SlugVerifier;

impl Verify for SlugVerifier {
    fn verify(&self, token: &str) -> Result<Verified, InvalidToken> {
        Ok(Verified {
            tenant: Selector::slug(token).map_err(|_| InvalidToken::Malformed)?,
            claims: Map::from_iter([("sub".to_owned(), json!("dr-lan"))]),
        })
    }
}

/// A `Fleet` client that uses the scripted registry. Its watch stream is off, so its cache starts empty and fills only
/// through lookups.
pub struct TwoTenants {
    pub fleet: Fleet,
    _node: Node,
}

impl TwoTenants {
    pub async fn open() -> TwoTenants {
        let cluster = Cluster::new();
        let node = cluster.node(1, registry()).await;
        let fleet =
            Fleet::builder().nodes([node.addr()]).credentials(cluster.client()).watch(false).build().unwrap();
        TwoTenants { fleet, _node: node }
    }
}
