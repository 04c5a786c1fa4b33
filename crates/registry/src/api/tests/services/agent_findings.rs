//! How the registry acknowledges the findings that an agent reports.

use reeve_proto::v1::session_request::{Findings, Message as Up};
use reeve_proto::v1::session_response::{FindingsAck, Message as Down};

use crate::api::tests::fake_agent::{FakeAgent, session_request};
use crate::api::tests::*;

/// Makes the agent report one finding about `subject` in round `round`. Returns the registry's acknowledgement.
async fn found(hand: &mut FakeAgent, round: u64, subject: String) -> FindingsAck {
    let found = v1::FoundFinding { rule: "F5".into(), subject, ..Default::default() };
    let findings = Findings { round, found: vec![found], scope: None };
    hand.up.send(session_request(Up::Findings(findings))).await.unwrap();
    loop {
        if let Down::FindingsAck(ack) = hand.next().await {
            return ack;
        }
    }
}

#[tokio::test]
async fn the_acknowledgement_of_rejected_findings_gives_the_reason() {
    let world = TestNode::founded().await;
    let mut hand = FakeAgent::dial(join_agent(&world, "vn-1").await).await;
    let taken = found(&mut hand, 1, "unknown role intruder".into()).await;
    assert_eq!((taken.round, taken.refused.as_str()), (1, ""));
    assert_eq!(world.state().findings.len(), 1);
    let refused = found(&mut hand, 2, "x".repeat(1_000)).await;
    assert_eq!(refused.round, 2);
    assert!(!refused.refused.is_empty(), "the acknowledgement gives no reason for the rejection");
    assert_eq!(world.state().findings.len(), 1);
}
