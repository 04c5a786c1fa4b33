//! Connects to the registry nodes that the load test calls, and lists their tenants.

use reeve_client::v1::tenant::State;
use reeve_client::{
    Credentials, Error,
    grpc::{Api, reason},
    v1,
};
use reeve_pki::{Connector, ExpectedNode, Tuning, channel, connector};
use reeve_proto::error::reason_name;
use reeve_proto::paging;
use tonic::Status;
use tonic::transport::Channel;

/// The maximum number of tenants that a load cycles through.
const TENANTS_MAX: usize = 10_000;
const PAGE: u32 = 1_000;

/// A cluster, and the identity with which to call it.
pub struct Target {
    nodes: Vec<String>,
    connector: Connector,
    api: Api,
}

impl Target {
    /// Creates a target without connecting.
    pub fn new(nodes: Vec<String>, credentials: Credentials) -> Result<Target, Error> {
        let connector = connector(&credentials, ExpectedNode::AnyNode)
            .map_err(|error| Error::Invalid { what: "credentials", why: error.to_string() })?;
        Ok(Target { api: Api::over(&nodes, &connector, &Tuning::default())?, nodes, connector })
    }

    pub fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// A client that fails over between nodes, for calls that are not measured.
    pub fn api(&self) -> &Api {
        &self.api
    }

    /// Creates `count` gRPC channels, assigned to the nodes in round-robin order. A channel deliberately does not fail
    /// over to another node.
    pub fn channels(&self, count: usize) -> Result<Vec<Channel>, Error> {
        let nodes = self.nodes.iter().cycle().take(count);
        let dial = |node: &String| {
            channel(node, self.connector.clone(), &Tuning::default())
                .map_err(|_| Error::Invalid { what: "nodes", why: format!("{node:?} is not host:port") })
        };
        nodes.map(dial).collect()
    }

    /// The active tenants that this identity may see.
    pub async fn tenants(&self) -> Result<Vec<v1::Tenant>, Error> {
        let mut listed = paging::at_least(TENANTS_MAX, |page_token, _| async move {
            let request = v1::ListTenantsRequest {
                page_size: PAGE,
                page_token,
                state: State::Active.into(),
                ..Default::default()
            };
            self.api.tenants().list_tenants(request).await
        })
        .await?;
        listed.tenants.truncate(TENANTS_MAX);
        Ok(listed.tenants)
    }
}

/// The key under which a failed call is counted. It is Reeve's error reason, such as `NO_LEADER`. If the status has no
/// reason, the key is the gRPC status code.
pub fn reason_of(status: &Status) -> String {
    match reason(status) {
        Some(reason) => reason_name(reason).to_owned(),
        None => format!("{:?}", status.code()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use reeve_proto::error;

    #[test]
    fn a_failure_is_counted_under_its_reason_or_its_code() {
        let known = error::status(v1::ErrorReason::NoLeader, "no leader", &[]);
        assert_eq!(reason_of(&known), "NO_LEADER");
        assert_eq!(reason_of(&Status::unavailable("connection refused")), "Unavailable");
    }
}
