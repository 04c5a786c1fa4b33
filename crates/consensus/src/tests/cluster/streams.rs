//! Tests a replication stream over a real HTTP/2 connection.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Cluster, PlaintextDialer};
use crate::network::channels::{ChannelKind, PeerChannels};
use crate::network::pipeline;
use crate::types::Vote;

#[tokio::test]
async fn a_stream_stops_taking_requests_when_its_responses_are_dropped() {
    let cluster = Cluster::founded(1_000).await;
    let links = PeerChannels::new(2, "test", Arc::new(PlaintextDialer));
    let client = links.client(1, &cluster.address(1).to_string(), ChannelKind::Append);
    let (requests, taken) = mpsc::channel(4);
    // Send an empty request as a newer leader. The request succeeds and leaves the stream open.
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(9, 2),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    requests.send(request).await.unwrap();
    let stream = pipeline::open(links, 1, client, ReceiverStream::new(taken));
    let mut answers = stream.await.unwrap();
    let answer = answers.next().await.expect("an answer").expect("a successful call");
    assert!(answer.is_ok(), "{answer:?}");
    assert!(!requests.is_closed(), "the stream is open");
    drop(answers);
    let ended = tokio::time::timeout(Duration::from_secs(20), requests.closed());
    ended.await.expect("the stream must stop taking requests");
}
