//! Removing a node, and reading a node's status.

use reeve_proto::v1;
use reeve_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::api::tests::*;

fn remove(node_id: u64, confirm: &str, force: bool) -> v1::RemoveNodeRequest {
    v1::RemoveNodeRequest { request_id: id(), node_id, confirm: confirm.into(), force, ..Default::default() }
}

#[tokio::test]
async fn removing_a_node_needs_confirmation_and_the_last_voter_cannot_be_removed() {
    let world = TestNode::founded().await;
    let mut cluster = ClusterServiceClient::new(world.channel_as(ADMIN));
    for confirm in ["", "1", "clinic/1", "hospital/2"] {
        let refused = cluster.remove_node(remove(1, confirm, true)).await.unwrap_err();
        assert_eq!(reason(&refused), "CONFIRMATION_MISSING", "{confirm}");
        assert!(refused.message().contains("hospital/1"), "{refused}");
    }
    let refused = cluster.remove_node(remove(9, "hospital/9", false)).await.unwrap_err();
    assert_eq!(reason(&refused), "NODE_NOT_FOUND");
    for force in [false, true] {
        let refused = cluster.remove_node(remove(1, "hospital/1", force)).await.unwrap_err();
        assert_eq!(reason(&refused), "WRONG_STATE");
        assert!(refused.message().contains("last voter"), "{refused}");
    }
    assert_eq!(world.state().nodes.len(), 1);
}

#[tokio::test]
async fn a_node_reports_its_status() {
    let world = TestNode::founded().await;
    let mut cluster = ClusterServiceClient::new(world.channel_as(ADMIN));
    let request = v1::GetClusterRequest::default();
    let response = cluster.get_cluster(request).await.unwrap().into_inner();
    assert_eq!(response.state_hash, "", "the hash was not requested");
    let request = v1::GetClusterRequest { with_state_hash: true, ..Default::default() };
    let hashed = cluster.get_cluster(request).await.unwrap().into_inner();
    assert_eq!(hashed.state_hash, hex::encode(world.state().hash()));
    let stats = response.vitals.unwrap();
    assert_eq!(stats.program_version, env!("CARGO_PKG_VERSION"));
    assert!(stats.hears_quorum && stats.archive_whole && stats.audit_chains_whole);
    assert!(stats.last_index > 0 && stats.fsync_p99.is_some());
    assert!(stats.now.is_some() && stats.backup_every.is_none() && !stats.disk_full);
}
