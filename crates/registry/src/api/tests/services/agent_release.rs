//! Which releases of the agent may open a session.

use reeve_proto::v1::session_request::{Hello, Message as Up};
use reeve_proto::v1::session_response::Message as Down;

use crate::api::tests::fake_agent::session_request;
use crate::api::tests::*;

#[tokio::test]
async fn an_agent_older_than_the_last_release_is_told_to_upgrade_to_that_release_first() {
    let world = TestNode::founded().await;
    let channel = join_agent(&world, "vn-1").await;
    let greet = async |version: &str| {
        let hello = Hello { boot_id: id(), version: version.to_owned(), ..Default::default() };
        let requests = tokio_stream::iter([session_request(Up::Hello(hello))]);
        let mut down = AgentServiceClient::new(channel.clone()).session(requests).await?.into_inner();
        down.message().await
    };
    let refused = greet("0.3.0").await.unwrap_err();
    assert_eq!(reason(&refused), "PROGRAM_VERSION_UNFIT");
    let why = refused.message();
    assert!(why.contains("agent vn-1 runs release 0.3.0") && why.contains("to 0.4 first"), "{why}");
    let first = greet("0.4.0").await.unwrap().unwrap().message;
    assert!(matches!(first, Some(Down::Welcome(_))), "{first:?}");
}
