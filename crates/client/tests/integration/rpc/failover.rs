//! A call fails over to a working node and is never applied twice by accident.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use prost::Message;
use reeve_client::{
    Error,
    grpc::{AnsweredBy, Api},
    v1,
};
use tokio::net::{TcpListener, TcpStream};
use tonic::{Request, Status};

use crate::support::*;

fn whoami() -> Handler {
    table([("WhoAmI", v1::WhoAmIResponse { actions: vec!["tenant.get".into()], ..Default::default() })])
}

fn api(cluster: &Cluster, nodes: &[String]) -> Api {
    Api::connect(nodes, &cluster.client()).unwrap()
}

#[tokio::test]
async fn dead_node_is_skipped() {
    let cluster = Cluster::new();
    let alive = cluster.node(1, whoami()).await;
    // Each client picks a random node to call first. Use several clients, so that some are likely to pick a dead node.
    for _ in 0..6 {
        let api = api(&cluster, &[dead().await, alive.addr(), dead().await]);
        for _ in 0..5 {
            let answer = api.access().who_am_i(v1::WhoAmIRequest {}).await.unwrap();
            let by = *answer.extensions().get::<AnsweredBy>().unwrap();
            assert_eq!(api.channel().addr(by), alive.addr());
        }
    }
}

#[tokio::test]
async fn later_reads_avoid_a_node_that_timed_out() {
    let cluster = Cluster::new();
    let (alive, frozen) = (cluster.node(1, whoami()).await, cluster.node(2, frozen()).await);
    // Each client picks a random node to call first. Create new clients until one of them picks the frozen node.
    while frozen.calls() == 0 {
        let api = api(&cluster, &[alive.addr(), frozen.addr()]);
        for _ in 0..6 {
            api.access().who_am_i(v1::WhoAmIRequest {}).await.unwrap();
        }
    }
    assert_eq!(frozen.calls(), 1);
}

#[tokio::test]
async fn slow_node_gets_a_longer_timeout_in_the_next_round() {
    let cluster = Cluster::new();
    let slow: Handler = Arc::new(|path, message| {
        let answer = whoami()(path, message);
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(2_200)).await;
            answer.await
        })
    });
    let node = cluster.node(1, slow).await;
    let api = api(&cluster, &[node.addr()]);
    api.access().who_am_i(v1::WhoAmIRequest {}).await.unwrap();
}

#[tokio::test]
async fn a_node_that_is_slower_than_the_connect_timeout_is_reached() {
    let cluster = Cluster::new();
    let node = cluster.node(1, whoami()).await;
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (distant, target) = (relay.local_addr().unwrap().to_string(), node.addr);
    tokio::spawn(async move {
        while let Ok((mut near, _)) = relay.accept().await {
            tokio::spawn(async move {
                // Delay the TLS handshake beyond the connect timeout, as on a very slow link.
                tokio::time::sleep(Duration::from_millis(2_200)).await;
                let mut far = TcpStream::connect(target).await?;
                tokio::io::copy_bidirectional(&mut near, &mut far).await
            });
        }
    });
    let mut request = Request::new(v1::WhoAmIRequest {});
    request.set_timeout(Duration::from_secs(30));
    api(&cluster, &[distant]).access().who_am_i(request).await.unwrap();
}

#[tokio::test]
async fn truncated_response_is_retried_on_another_node() {
    let cluster = Cluster::new();
    let (alive, dying) = (cluster.node(1, whoami()).await, cluster.node(2, dies_half_way()).await);
    while dying.calls() == 0 {
        let api = api(&cluster, &[alive.addr(), dying.addr()]);
        api.access().who_am_i(v1::WhoAmIRequest {}).await.unwrap();
    }
}

/// A node that records every request and returns UNAVAILABLE.
async fn unwilling(cluster: &Cluster, number: u64, received: &Arc<Mutex<Vec<Vec<u8>>>>) -> Node {
    let received = received.clone();
    let handler: Handler = Arc::new(move |_, message| {
        received.lock().unwrap().push(message.to_vec());
        Box::pin(async { Err(Status::unavailable("no leader")) })
    });
    cluster.node(number, handler).await
}

#[tokio::test]
async fn write_is_retried_only_with_a_request_id() {
    let cluster = Cluster::new();
    let received = Arc::default();
    let one = unwilling(&cluster, 1, &received).await;
    let two = unwilling(&cluster, 2, &received).await;
    let api = api(&cluster, &[one.addr(), two.addr()]);

    let anonymous = v1::CreateTenantRequest { slug: "cho-ray".into(), ..Default::default() };
    let error = api.tenants().create_tenant(anonymous.clone()).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::Unavailable);
    assert_eq!(received.lock().unwrap().len(), 1, "a write without a request id must not be retried");

    received.lock().unwrap().clear();
    let named = v1::CreateTenantRequest { request_id: "r-1".into(), ..anonymous };
    let mut request = Request::new(named.clone());
    request.set_timeout(Duration::from_millis(500));
    assert!(api.tenants().create_tenant(request).await.is_err());
    let received = received.lock().unwrap();
    assert!(received.len() > 1 && one.calls() > 0 && two.calls() > 0);
    assert!(received.iter().all(|message| *message == named.encode_to_vec()));
}

#[tokio::test]
async fn unsent_write_is_sent_to_the_next_node() {
    let cluster = Cluster::new();
    let answer = v1::TransferLeaderResponse::default();
    let alive = cluster.node(1, table([("TransferLeader", answer)])).await;
    for _ in 0..6 {
        let api = api(&cluster, &[dead().await, dead().await, alive.addr()]);
        api.cluster().transfer_leader(v1::TransferLeaderRequest::default()).await.unwrap();
    }
    assert_eq!(alive.calls(), 6);
}

#[tokio::test]
async fn retries_stop_at_the_callers_deadline() {
    let cluster = Cluster::new();
    let frozen = cluster.node(1, frozen()).await;
    let api = api(&cluster, &[dead().await, frozen.addr()]);
    let mut request = Request::new(v1::WhoAmIRequest {});
    request.set_timeout(Duration::from_millis(700));
    let error = Error::from(api.access().who_am_i(request).await.unwrap_err());
    assert!(matches!(error, Error::Retry(_)), "{error:?}");
}

#[tokio::test]
async fn permission_denied_is_not_retried() {
    let cluster = Cluster::new();
    let refusing = cluster.node(1, fails(|| Status::permission_denied("not you"))).await;
    let api = api(&cluster, &[refusing.addr()]);
    let error = Error::from(api.access().who_am_i(v1::WhoAmIRequest {}).await.unwrap_err());
    assert!(matches!(error, Error::Denied(_)), "{error:?}");
    assert_eq!(refusing.calls(), 1);
}
