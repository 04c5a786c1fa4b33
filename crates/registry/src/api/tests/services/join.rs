//! Joining with a token, and rejoining with a node's previous certificate.

use std::path::{Path, PathBuf};

use reeve_proto::v1;
use reeve_proto::v1::access_service_client::AccessServiceClient;
use reeve_proto::v1::cluster_service_client::ClusterServiceClient;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::api::tests::*;
use crate::bootstrap::{join, rejoin};
use crate::config::{Config, Identity, Seeds};
use reeve_consensus::Consensus;

#[tokio::test]
async fn without_a_certificate_only_joining_and_health_are_open() {
    let world = TestNode::founded().await;
    let nobody = world.channel_as_nobody();
    let refused = AccessServiceClient::new(nobody.clone()).who_am_i(v1::WhoAmIRequest {}).await.unwrap_err();
    assert_eq!((refused.code(), reason(&refused)), (Code::Unauthenticated, "UNAUTHENTICATED"));
    let refused = ResolverServiceClient::new(nobody.clone()).resolve(v1::ResolveRequest::default()).await;
    assert_eq!(reason(&refused.unwrap_err()), "UNAUTHENTICATED");

    let healthy = HealthClient::new(nobody).check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(healthy.into_inner().status, 1);
}

#[tokio::test]
async fn a_certificate_of_an_unknown_principal_is_refused() {
    let world = TestNode::founded().await;
    let stranger = world.channel_as("spiffe://hospital/svc/stranger");
    let refused = AccessServiceClient::new(stranger).who_am_i(v1::WhoAmIRequest {}).await.unwrap_err();
    assert_eq!(reason(&refused), "UNAUTHENTICATED");
}

#[tokio::test]
async fn a_token_admits_one_request_which_may_be_repeated() {
    let world = TestNode::founded().await;
    let wanted = v1::CreateJoinTokenRequest {
        role: v1::Role::Operator as i32,
        name: "lan".into(),
        ..Default::default()
    };
    let (token_id, token_secret) = token(&world, wanted).await;
    let ask = |csr_pem: String| v1::EnrollRequest {
        oidc_token: String::new(),
        token_id: token_id.clone(),
        token_secret: token_secret.clone(),
        csr_pem,
    };
    let mut nobody = AccessServiceClient::new(world.channel_as_nobody());
    let (first, second) = (request().csr_pem, request().csr_pem);
    let enrolled = nobody.enroll(ask(first.clone())).await.unwrap().into_inner();
    assert_eq!(enrolled.principal_id, "spiffe://hospital/person/lan");
    assert_eq!(enrolled.api_addresses, ["127.0.0.1:7400"]);
    assert!(nobody.enroll(ask(first)).await.is_ok());
    let refused = nobody.enroll(ask(second)).await.unwrap_err();
    assert_eq!(reason(&refused), "TOKEN_USED");

    let mut lan = AccessServiceClient::new(world.channel_as(&enrolled.principal_id));
    let me = lan.who_am_i(v1::WhoAmIRequest {}).await.unwrap().into_inner();
    assert!(me.actions.contains(&"tenant.create".to_owned()));
    assert!(!me.actions.contains(&"credential.read".to_owned()));
    let fresh = me.freshness.unwrap();
    assert_eq!((fresh.node_id, fresh.stale), (1, false));
    assert!(fresh.revision >= me.principal.unwrap().mod_revision);
    let refused = lan.list_principals(v1::ListPrincipalsRequest::default()).await.unwrap_err();
    assert_eq!((refused.code(), reason(&refused)), (Code::PermissionDenied, "PERMISSION_DENIED"));
    let page = world.node.metrics.page().unwrap();
    for reason in ["TOKEN_USED", "PERMISSION_DENIED"] {
        let counted = format!("reeve_auth_failures_total{{reason=\"{reason}\"}} 1\n");
        assert!(page.contains(&counted), "{counted} is missing in\n{page}");
    }
}

/// The configuration of a joining node that keeps all its files in `folder`.
fn second_node(world: &TestNode, folder: &Path) -> Config {
    let data_dir = folder.join("data");
    std::fs::create_dir(&data_dir).unwrap();
    Config {
        cluster: "hospital".into(),
        data_dir,
        identity: Identity {
            cert: folder.join("node.crt"),
            key: folder.join("node.pem"),
            ca: folder.join("ca.crt"),
        },
        seeds: Seeds { api: vec![world.address.to_string()] },
        ..Config::default()
    }
}

async fn node_token(world: &TestNode, file: PathBuf) -> PathBuf {
    let wanted = v1::CreateJoinTokenRequest { role: v1::Role::Node as i32, ..Default::default() };
    let mut admin = AccessServiceClient::new(world.channel_as(ADMIN));
    let token = admin.create_join_token(wanted).await.unwrap().into_inner().token;
    std::fs::write(&file, token).unwrap();
    file
}

/// A node can rejoin with its old certificate instead of a join token. Each certificate works only once for this: the
/// rejoin removes the node's old id, and the certificate is valid only for that id.
#[tokio::test]
async fn a_node_rejoins_with_its_certificate_and_its_old_id_is_removed() {
    let world = TestNode::founded().await;
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let config = second_node(&world, folder.path());
    let members = || world.state().nodes.keys().map(|id| id.0).collect::<Vec<_>>();
    let token = node_token(&world, path("token")).await;
    assert_eq!(join::join(&config, &token).await.unwrap().id, 2);
    assert_eq!(members(), [1, 2]);
    let stolen = ["node.crt", "node.pem"].map(|name| std::fs::read(path(name)).unwrap());

    // If no node responds, the rejoin keeps the data directory, because it may hold the last copy of the cluster's
    // data.
    let mut single_node = config.clone();
    single_node.seeds.api = vec!["127.0.0.1:1".into()];
    rejoin::rejoin(&single_node, None).await.unwrap_err();
    rejoin::check(&config.data_dir).unwrap();
    assert_eq!(Consensus::owner_of(&config.data_dir).unwrap(), 2);

    // Make the rejoin fail after it has received its new id, but before it saves the certificate. Repeating the
    // rejoin must not create another id.
    std::fs::create_dir(path("ca.crt.tmp")).unwrap();
    rejoin::rejoin(&config, None).await.unwrap_err();
    assert_eq!(members(), [1, 3]);
    std::fs::remove_dir(path("ca.crt.tmp")).unwrap();
    let done = rejoin::rejoin(&config, None).await.unwrap();
    assert_eq!((done.id, done.was, done.listed), (3, Some(2), vec![]));
    assert_eq!(Consensus::owner_of(&done.quarantine).unwrap(), 2);
    assert_eq!(members(), [1, 3]);
    let left = [config.data_dir.join("rejoin.token"), done.quarantine.join("identity.key")];
    assert!(left.iter().all(|secret| !secret.exists()), "{left:?}");

    // The old certificate cannot enroll another node.
    for (name, bytes) in ["node.crt", "node.pem"].into_iter().zip(stolen) {
        std::fs::write(path(name), bytes).unwrap();
    }
    let refused = format!("{:#}", rejoin::rejoin(&config, None).await.unwrap_err());
    assert!(refused.contains("--token-file"), "{refused}");
    assert_eq!(members(), [1, 3]);
}

/// A join request with a token that the node generated itself.
fn comeback() -> v1::JoinNodeRequest {
    let token = reeve_pki::JoinToken::mint([0; 32]).unwrap();
    v1::JoinNodeRequest {
        token_id: token.id().to_owned(),
        token_secret: token.secret_text().to_string(),
        csr_pem: request().csr_pem,
        api_address: "127.0.0.1:1".into(),
        peer_address: "127.0.0.1:2".into(),
        version_min: 1,
        version_max: u32::MAX,
    }
}

#[tokio::test]
async fn a_node_whose_vote_is_still_needed_admits_only_one_successor() {
    let world = TestNode::founded().await;
    let mut thief = ClusterServiceClient::new(world.channel_as("spiffe://hospital/node/1"));
    let first = comeback();
    for _ in 0..2 {
        let joined = thief.join_node(first.clone()).await.unwrap();
        assert_eq!(joined.into_inner().node_id, 2);
    }
    let successor = ClusterServiceClient::new(world.channel_as("spiffe://hospital/node/2"));
    for mut thief in [thief, successor] {
        let refused = thief.join_node(comeback()).await.unwrap_err();
        assert_eq!(reason(&refused), "TOKEN_USED");
    }
    assert_eq!(world.state().nodes.len(), 2);
}

#[tokio::test]
async fn a_removed_node_cannot_rejoin_with_tokens_it_registered_earlier() {
    const STOLEN: &str = "spiffe://hospital/node/2";
    let world = TestNode::founded().await;
    let folder = tempfile::tempdir().unwrap();
    let token = node_token(&world, folder.path().join("token")).await;
    join::join(&second_node(&world, folder.path()), &token).await.unwrap();

    // A rejoin with an incompatible version fails, and leaves its token registered but not redeemed.
    let mut thief = ClusterServiceClient::new(world.channel_as(STOLEN));
    let stock = [comeback(), comeback(), comeback()];
    for mut unfit in stock.clone() {
        unfit.version_max = 1;
        let refused = thief.join_node(unfit).await.unwrap_err();
        assert_eq!(reason(&refused), "PROGRAM_VERSION_UNFIT");
    }
    let state = world.state();
    assert_eq!(state.tokens.values().filter(|token| token.spent.is_none()).count(), 1);

    // The registry refuses to revoke a node's principal, because the node would keep its Raft vote and its access to
    // the peer port. The node must be removed instead.
    let revoke = v1::RevokePrincipalRequest {
        request_id: "revoke".into(),
        principal_id: STOLEN.into(),
        confirm: STOLEN.into(),
        ..Default::default()
    };
    let mut admin = AccessServiceClient::new(world.channel_as(ADMIN));
    let refused = admin.revoke_principal(revoke).await.unwrap_err();
    assert!(refused.message().contains("remove-node 2"), "{refused}");
    let remove = v1::RemoveNodeRequest {
        request_id: "remove".into(),
        node_id: 2,
        confirm: "hospital/2".into(),
        ..Default::default()
    };
    let mut admin = ClusterServiceClient::new(world.channel_as(ADMIN));
    admin.remove_node(remove).await.unwrap();

    let mut nobody = ClusterServiceClient::new(world.channel_as_nobody());
    for kept in stock {
        assert_eq!(reason(&nobody.join_node(kept).await.unwrap_err()), "TOKEN_INVALID");
    }
    assert_eq!(world.state().nodes.len(), 1);
}

/// A node's first join may leave its request files on disk, and a later rejoin may send the same request again. The
/// registry treats that request as a retry, and responds with the node's old id. The rejoin must not accept the old id
/// as its new id.
#[tokio::test]
async fn a_rejoin_never_reuses_an_earlier_id_of_the_node() {
    let world = TestNode::founded().await;
    let folder = tempfile::tempdir().unwrap();
    let config = second_node(&world, folder.path());
    let data = config.data_dir.clone();
    let mint = async |name: &str| node_token(&world, folder.path().join(name)).await;
    let shown = request();
    let leave_request = || {
        std::fs::write(data.join("join.key"), shown.key_pem.as_bytes()).unwrap();
        std::fs::write(data.join("join.csr"), &shown.csr_pem).unwrap();
    };
    let first = mint("first.token").await;
    leave_request();
    assert_eq!(join::join(&config, &first).await.unwrap().id, 2);

    // Simulate a join that was interrupted before it deleted its request files.
    leave_request();
    let refused = rejoin::rejoin(&config, Some(&first)).await.unwrap_err();
    assert!(!data.join("owner.json").exists(), "{refused:#}");
    // Simulate an interrupted rejoin by an earlier release, which did not delete the request files.
    leave_request();
    let refused = format!("{:#}", rejoin::rejoin(&config, Some(&first)).await.unwrap_err());
    assert!(refused.contains("its old id 2"), "{refused}");
    assert!(!data.join("owner.json").exists() && !data.join("join.key").exists());

    let second = mint("second.token").await;
    let done = rejoin::rejoin(&config, Some(&second)).await.unwrap();
    assert_eq!((done.id, done.was), (3, Some(2)));
    assert_eq!(rejoin::former(&data).unwrap(), [2].into());

    // A rejoin that was interrupted after it received the new id sends no further request.
    let note = r#"{"was":2,"quarantine":"quarantine-1","former":[],"joined":3}"#;
    std::fs::write(data.join("rejoin.json"), note).unwrap();
    leave_request();
    let done = rejoin::rejoin(&config, Some(&second)).await.unwrap();
    assert_eq!((done.id, done.was, done.listed), (3, Some(2), vec![2]));
    assert!(!data.join("join.key").exists() && !data.join("rejoin.json").exists());
    assert!(data.join("owner.json").exists());
}

#[tokio::test]
async fn a_token_works_only_for_the_kind_of_join_it_was_created_for() {
    let world = TestNode::founded().await;
    let wanted = v1::CreateJoinTokenRequest {
        role: v1::Role::Admin as i32,
        name: "second".into(),
        ..Default::default()
    };
    let (token_id, token_secret) = token(&world, wanted).await;
    let mut nobody = ClusterServiceClient::new(world.channel_as_nobody());
    let refused = nobody.join_node(v1::JoinNodeRequest {
        token_id,
        token_secret,
        csr_pem: request().csr_pem,
        api_address: "127.0.0.1:1".into(),
        peer_address: "127.0.0.1:2".into(),
        version_min: 1,
        version_max: 1,
    });
    assert_eq!(reason(&refused.await.unwrap_err()), "TOKEN_INVALID");
}

#[tokio::test]
async fn every_issued_certificate_is_in_the_audit_log_with_its_serial_number() {
    let world = TestNode::founded().await;
    enrol(&world, v1::Role::Auditor, "minh", &[]).await;
    let records = world.node.archive.records("fleet", 1, 100).unwrap();
    let shown: Vec<_> = records.iter().map(|r| reeve_domain::audit::decode(&r.canonical).unwrap()).collect();
    let issued = shown.iter().find(|s| s.action == "certificate.issue").unwrap();
    assert_eq!(issued.resource, "principal/spiffe://hospital/person/minh");
    assert!(issued.reason.starts_with("serial ") && issued.reason.ends_with(" client"), "{}", issued.reason);
    assert!(!issued.personal.is_empty(), "the source address is stored encrypted in the record");
}
