//! A response that the caller does not read counts only against that caller's limits, and only until a timeout.

use std::time::Instant;

use axum::http::uri::PathAndQuery;
use prost::Message;
use reeve_proto::error::info;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use tonic::{Code, Streaming};
use tonic_prost::ProstCodec;

use crate::api::tests::*;
use crate::config::Limits;

const BATCH: &str = "/reeve.v1.ResolverService/BatchResolve";
const WHO: &str = "/reeve.v1.AccessService/WhoAmI";
const TAIL: &str = "/reeve.v1.AuditService/TailRecords";
const EACH: &str = "limits.answer_bytes_per_principal";
/// The number of claims in one batch. `ONE` is the approximate size in bytes of the batch's response.
const REQUESTS: usize = 1_000;
const ONE: usize = 42 * REQUESTS;

fn batch() -> v1::BatchResolveRequest {
    let claims =
        (0..REQUESTS).map(|number| slug(&format!("a-hospital-with-a-long-name-{number:04}")).unwrap());
    v1::BatchResolveRequest { claims: claims.collect(), ..Default::default() }
}

/// Sends a request and leaves the response unread. Only the response's first bytes fit in the HTTP/2 window.
async fn leave<Q, A>(channel: &Channel, path: &'static str, question: Q) -> Result<Streaming<A>, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let codec: ProstCodec<Q, A> = ProstCodec::default();
    let path = PathAndQuery::from_static(path);
    let answer = client.server_streaming(tonic::Request::new(question), path, codec);
    Ok(answer.await?.into_inner())
}

/// Leaves a large response unread.
async fn ask(channel: &Channel) -> Result<Streaming<v1::BatchResolveResponse>, Status> {
    leave(channel, BATCH, batch()).await
}

/// Leaves a response of a few hundred bytes unread.
async fn ask_little(channel: &Channel) -> Result<Streaming<v1::WhoAmIResponse>, Status> {
    leave(channel, WHO, v1::WhoAmIRequest {}).await
}

/// Leaves a stream of one record unread.
async fn ask_record(channel: &Channel) -> Result<Streaming<v1::TailRecordsResponse>, Status> {
    let tail = v1::TailRecordsRequest { limit: 1, ..Default::default() };
    leave(channel, TAIL, tail).await
}

async fn read(channel: Channel) -> Result<usize, Status> {
    let answer = ResolverServiceClient::new(channel).batch_resolve(batch()).await?;
    Ok(answer.into_inner().items.len())
}

/// The per-caller limit on unread bytes allows two responses. Depending on the exact limit, the node rejects the third
/// call either before it builds the response or as soon as it knows the response's size.
#[tokio::test]
async fn unread_responses_use_their_callers_share_until_read_or_dropped() {
    for share in [2 * ONE + 5_000, 2 * ONE + 25_000] {
        let limits = Limits { answer_bytes_per_principal: share, ..Limits::default() };
        let world = TestNode::with_limits(limits).await;
        let other = enrol(&world, v1::Role::Service, "other", &[]).await;
        let stuck = world.narrow_channel_as(ADMIN);
        let mut unread = vec![ask(&stuck).await.unwrap(), ask(&stuck).await.unwrap()];
        let refused = match ask(&stuck).await {
            Ok(mut answer) => answer.message().await.map(drop),
            Err(refused) => Err(refused),
        };
        is_refused(&refused.expect_err("unread responses were not counted"), EACH);
        assert_eq!(read(other).await.unwrap(), REQUESTS, "another principal has its own share");

        // A response's bytes are freed when the client reads the response or ends the call.
        let first = unread.remove(0).message().await.unwrap().unwrap();
        assert_eq!(first.items.len(), REQUESTS);
        wait_for_capacity(&stuck).await;
        let again = ask(&stuck).await.unwrap();
        drop((unread, again));
        wait_for_capacity(&world.channel_as(ADMIN)).await;
    }
}

/// The limit on concurrent calls also limits how many small responses a caller can leave unread.
#[tokio::test]
async fn a_small_response_holds_its_permit_until_it_is_read() {
    let limits = Limits { calls_per_principal: 2, ..Limits::default() };
    let world = TestNode::with_limits(limits).await;
    let other = enrol(&world, v1::Role::Service, "other", &[]).await;
    let stuck = world.narrow_channel_as(ADMIN);
    let mut unread = vec![ask_little(&stuck).await.unwrap(), ask_little(&stuck).await.unwrap()];
    let refused = ask_little(&stuck).await.map(drop);
    is_refused(&refused.expect_err("unread responses were not counted"), "limits.calls_per_principal");
    assert_eq!(read(other).await.unwrap(), REQUESTS, "another principal has its own permits");

    let first = unread.remove(0).message().await.unwrap().unwrap();
    assert_eq!(first.principal.unwrap().id, ADMIN);
    wait_for_capacity(&stuck).await;
    drop(unread);
    wait_for_capacity(&world.channel_as(ADMIN)).await;
}

#[tokio::test]
async fn a_finished_stream_holds_its_permit_until_its_last_message_is_read() {
    let limits = Limits { streams_per_principal: 1, ..Limits::default() };
    let world = TestNode::with_limits(limits).await;
    let stuck = world.narrow_channel_as(ADMIN);
    let mut unread = ask_record(&stuck).await.unwrap();
    // Give the node time to write the whole stream.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let refused = ask_record(&stuck).await.map(drop);
    is_refused(&refused.expect_err("the unread stream was not counted"), "limits.streams_per_principal");

    assert!(unread.message().await.unwrap().is_some());
    assert!(unread.message().await.unwrap().is_none());
    let begun = Instant::now();
    while let Err(refused) = ask_record(&stuck).await {
        is_refused(&refused, "limits.streams_per_principal");
        assert!(begun.elapsed() < TIMEOUT, "the permit was not freed after the stream was read");
    }
}

fn is_refused(refused: &Status, limit: &str) {
    let details = info(refused);
    assert_eq!(
        (refused.code(), reason(refused), details.metadata["limit"].as_str()),
        (Code::ResourceExhausted, "RATE_LIMITED", limit),
        "{refused}"
    );
    assert!(details.retry_after.is_some_and(|after| !after.is_zero()));
}

/// Retries until a read succeeds. The node frees capacity only a moment after the client has read or dropped a
/// response.
async fn wait_for_capacity(channel: &Channel) {
    let begun = Instant::now();
    while let Err(refused) = read(channel.clone()).await {
        assert_eq!(reason(&refused), "RATE_LIMITED", "{refused}");
        assert!(begun.elapsed() < TIMEOUT, "the capacity was not freed");
    }
}

#[tokio::test]
async fn a_connection_with_an_unread_response_is_closed_and_others_keep_working() {
    let limits = Limits { answer_ms: 500, ..Limits::default() };
    let world = TestNode::with_limits(limits).await;
    let reads = world.channel_as(ADMIN);
    assert_eq!(read(reads.clone()).await.unwrap(), REQUESTS);

    let (stuck, also_stuck) = (world.narrow_channel_as(ADMIN), world.narrow_channel_as(ADMIN));
    is_closed(&stuck, ask(&stuck).await.unwrap()).await;
    is_closed(&also_stuck, ask_little(&also_stuck).await.unwrap()).await;
    assert_eq!(read(reads).await.unwrap(), REQUESTS);
}

/// Asserts that the node closes the connection. To detect this, opens a watch on the same connection and waits for the
/// watch to end.
async fn is_closed<A>(stuck: &Channel, mut unread: Streaming<A>) {
    let mut beside = ResolverServiceClient::new(stuck.clone())
        .watch(v1::WatchRequest::default())
        .await
        .unwrap()
        .into_inner();
    let ended = async { while let Ok(Some(_)) = beside.message().await {} };
    tokio::time::timeout(TIMEOUT, ended).await.expect("the connection was not closed");
    assert!(unread.message().await.is_err(), "the unread response must fail");
}
