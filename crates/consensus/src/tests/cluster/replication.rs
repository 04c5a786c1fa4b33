//! Tests replication among three nodes: forwarding, reads, leader loss, exactly-once writes, and catching up from a
//! snapshot.

use std::time::Duration;

use reeve_domain::{Actor, Answer, Command, Refusal};
use reeve_proto::internal::v1 as wire;

use super::{Cluster, entry, name, soon};
use crate::{Dialer, DiskHealth, ReadConsistency, Unavailable, may_leave};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_takes_a_write_and_reads_it_back() {
    let cluster = Cluster::of_three(1000).await;
    for (via, region) in [(1, "vn"), (2, "eu"), (3, "us")] {
        let response = cluster.region(via, region, None).await;
        assert_eq!(response.outcome, Ok(Answer::Region(name(region))));
        let own = &cluster.nodes[&via].consensus;
        assert!(
            own.published().state.regions.contains_key(&name(region)),
            "the node cannot read its own write"
        );
        for node in cluster.nodes.values() {
            let view = node.consensus.read(ReadConsistency::Linearizable, soon()).await.unwrap();
            assert!(view.state().regions.contains_key(&name(region)), "a linearizable read missed a write");
        }
    }
    let hashes: Vec<_> = cluster.nodes.values().map(|n| n.consensus.published().state.hash()).collect();
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "replicas differ");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_checks_policy_again() {
    let cluster = Cluster::of_three(1000).await;
    let follower = if cluster.leader().await == 1 { 2 } else { 1 };
    let region = reeve_domain::group::Region { name: name("vn"), display_name: String::new() };
    let mut proposal = entry(Actor::Controller, None, Command::CreateRegion(region));
    proposal.caller = b"nobody".to_vec();
    let response = cluster.say(follower, proposal).await;
    assert_eq!(response.outcome, Err(Refusal::Unauthenticated("nobody".into())));
    assert!(cluster.nodes[&1].consensus.published().state.regions.is_empty());
    let received = cluster.nodes[&follower].consensus.ask(b"you".as_slice().into()).await.unwrap();
    assert_eq!(received.as_ref(), b"heard you");
    let pieces = cluster.nodes[&follower].consensus.fetch_archive(3, b"r".as_slice().into()).await.unwrap();
    assert_eq!(pieces.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledged_write_is_applied_exactly_once_despite_leader_loss() {
    let mut cluster = Cluster::of_three(1000).await;
    let first = cluster.leader().await;
    let other = if first == 1 { 2 } else { 1 };
    let before = cluster.region(other, "vn", Some("r-1")).await;

    cluster.kill(first).await;
    let again = cluster.region(other, "vn", Some("r-1")).await;
    assert_eq!(
        (again.revision, again.outcome),
        (before.revision, before.outcome),
        "the request was executed twice"
    );
    let fresh = cluster.region(other, "vn", Some("r-2")).await;
    assert!(matches!(fresh.outcome, Err(Refusal::AlreadyExists(_))));
    assert_eq!(cluster.region(other, "eu", None).await.outcome, Ok(Answer::Region(name("eu"))));

    cluster.start(first).await;
    cluster.wait_until(first, |node| node.published().state.regions.contains_key(&name("eu"))).await;
    let view = cluster.nodes[&first].consensus.read(ReadConsistency::Linearizable, soon()).await.unwrap();
    assert!(view.state().regions.contains_key(&name("vn")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_reads_are_flagged_stale_and_writes_fail() {
    let mut cluster = Cluster::of_three(1000).await;
    cluster.region(1, "vn", None).await;
    let bounded = ReadConsistency::Bounded(Duration::from_secs(10));
    cluster.leader().await;
    let has_it = |node: &crate::Consensus| {
        node.staleness().is_some() && node.published().state.regions.contains_key(&name("vn"))
    };
    cluster.wait_until(3, has_it).await;
    let view = cluster.nodes[&3].consensus.read(bounded, soon()).await.unwrap();
    assert!(!view.stale, "{view:?}");

    let has_it = |node: &crate::Consensus| node.published().state.regions.contains_key(&name("vn"));
    cluster.wait_until(3, has_it).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    let node = &cluster.nodes[&3].consensus;
    let deadline = tokio::time::Instant::now() + Duration::from_millis(700);
    let region = reeve_domain::group::Region { name: name("eu"), display_name: String::new() };
    let refused = node.propose(entry(Actor::Controller, None, Command::CreateRegion(region)), deadline).await;
    assert_eq!(refused, Err(Unavailable::NoLeader));
    let linear = node.read(ReadConsistency::Linearizable, deadline + Duration::from_millis(100)).await;
    assert_eq!(linear.err(), Some(Unavailable::NoLeader));
    let view = node.read(ReadConsistency::Bounded(Duration::from_millis(1)), soon()).await.unwrap();
    assert!(view.stale && view.state().regions.contains_key(&name("vn")));
    assert!(view.staleness.is_none_or(|age| age >= Duration::from_millis(700)), "{:?}", view.staleness);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_needs_purged_entries_catches_up_from_a_snapshot() {
    let mut cluster = Cluster::of_three(20).await;
    let leader = cluster.leader().await;
    let away = if leader == 3 { 2 } else { 3 };
    cluster.kill(away).await;
    for n in 0..60 {
        cluster.region(leader, &format!("r{n}"), None).await;
    }
    cluster.start(away).await;
    cluster.wait_until(away, |node| node.published().state.regions.len() == 60).await;
    let hash = |id: u64| cluster.nodes[&id].consensus.published().state.hash();
    assert_eq!(hash(away), hash(leader));

    // The received snapshot survives a restart.
    cluster.kill(away).await;
    cluster.start(away).await;
    cluster.wait_until(away, |node| node.published().state.regions.len() == 60).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_graceful_stop_hands_leadership_over() {
    let mut cluster = Cluster::of_three(1000).await;
    let first = cluster.leader().await;
    let term = cluster.nodes[&first].consensus.status().term;
    cluster.stop(first).await;
    let next = cluster.leader().await;
    assert_ne!(next, first);
    assert!(cluster.nodes[&next].consensus.status().term > term);
    assert!(cluster.region(next, "vn", None).await.outcome.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_graceful_stop_waits_for_an_eligible_transfer_target() {
    let cluster = Cluster::of_three(1000).await;
    let node = &cluster.nodes[&cluster.leader().await].consensus;
    // Mark all disks as full. No peer is then eligible until it reports its health again.
    for id in node.voters() {
        let (full, slow) = (true, false);
        node.disk().record_health(id, DiskHealth { full, slow });
    }
    node.leave().await;
    assert!(!node.is_leader());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_removals_leave_at_least_one_node() {
    let cluster = Cluster::of_three(1000).await;
    let node = &cluster.nodes[&cluster.leader().await].consensus;
    let leave = |id: u64| async move {
        let permit = node.removal_permit(soon()).await.ok()?;
        may_leave(&node.voters_now(), id, true).ok()?;
        let node_id = reeve_domain::NodeId(id);
        let order = entry(Actor::Controller, None, Command::RemoveNode { node: node_id });
        let left = node.propose_with_permit(&permit, order, soon()).await.ok()?;
        left.outcome.ok()
    };
    let left = tokio::join!(leave(2), leave(1), leave(3));
    let roll = &node.published().state.nodes;
    assert!(!roll.is_empty(), "all nodes were removed: {left:?}");
    assert!(roll.len() < 3, "no node was removed: {left:?}");
}

/// A removal first takes the node out of State, and then changes the Raft membership. An operator may stop the node
/// between the two steps. If two removals overlapped and both nodes were stopped, the remaining node would lack a
/// quorum for either membership change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_permit_waits_until_the_previous_removal_has_finished() {
    let cluster = Cluster::of_three(1000).await;
    let leader = cluster.leader().await;
    let node = &cluster.nodes[&leader].consensus;
    let gone = [1, 2].into_iter().find(|id| *id != leader).unwrap();
    let permit = node.removal_permit(soon()).await.unwrap();
    let command = Command::RemoveNode { node: reeve_domain::NodeId(gone) };
    let struck = node.propose_with_permit(&permit, entry(Actor::Controller, None, command), soon());
    struck.await.unwrap().outcome.unwrap();
    drop(permit);
    let _permit = node.removal_permit(soon()).await.unwrap();
    let voters = node.voters_now();
    assert!(voters.being_removed.is_empty(), "{voters:?}");
    assert!(!node.voters().contains(&gone));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_permit_is_invalid_after_a_leader_change() {
    let cluster = Cluster::of_three(1000).await;
    let first = cluster.leader().await;
    let node = &cluster.nodes[&first].consensus;
    let permit = node.removal_permit(soon()).await.unwrap();
    node.transfer_leader(node.transfer_target().unwrap()).await.unwrap();
    cluster.wait_until(first, |node| !node.is_leader()).await;
    let command = Command::RemoveNode { node: reeve_domain::NodeId(first) };
    let refused = node.propose_with_permit(&permit, entry(Actor::Controller, None, command), soon());
    assert_eq!(refused.await, Err(Unavailable::NoLeader));
    assert_eq!(
        node.removal_permit(tokio::time::Instant::now() + Duration::from_millis(500)).await.err(),
        Some(Unavailable::NoLeader),
        "a former leader gives no second permit"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_reports_are_accepted_only_from_the_leader() {
    let cluster = Cluster::of_three(1000).await;
    let leader = cluster.leader().await;
    let (hearer, other) = match leader {
        1 => (2, 3),
        _ => (1, 5 - leader),
    };
    let node = cluster.nodes[&hearer].consensus.clone();
    let term = node.term();
    let heartbeat = |from: u64, term: u64, clock_ms: u64| wire::LeadRequest {
        envelope: Some(wire::Envelope { cluster: "test".into(), from, ..Default::default() }),
        term,
        clock_ms,
        known: vec![wire::Known { node: other, program: "another".into(), ..Default::default() }],
        ..Default::default()
    };
    let mut client = wire::peer_service_client::PeerServiceClient::new(
        super::PlaintextDialer.channel(hearer, &cluster.address(hearer).to_string()),
    );
    let clock = client.lead(heartbeat(other, 0, 0)).await.unwrap().into_inner().clock_ms;
    // The real leader's messages can overwrite the fake report before this test sees it. So send the report several
    // times before concluding that the node ignores it.
    let mut is_accepted = async |heartbeat: wire::LeadRequest| {
        for _ in 0..20 {
            client.lead(heartbeat.clone()).await.unwrap();
            if node.versions().get(&other).is_some_and(|one| one.version == "another") {
                return true;
            }
        }
        false
    };
    assert!(!is_accepted(heartbeat(other, term, clock)).await, "a non-leader's report is ignored");
    assert!(!is_accepted(heartbeat(leader, term - 1, clock)).await, "a report from an old term is ignored");
    assert!(!is_accepted(heartbeat(leader, term, 0)).await, "a report with no clock reading is ignored");
    assert!(
        !is_accepted(heartbeat(leader, term, u64::MAX)).await,
        "a report with a clock reading from another process is ignored"
    );
    let now = node.freshness().clock_ms();
    assert!(is_accepted(heartbeat(leader, term, now)).await, "the leader's report is accepted");
}

/// Some fields of the leader's status can stop a node permanently. This test sends two invalid status messages with
/// such fields. The first is not from the leader. The second is from the leader, but has an impossible index.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_status_message_does_not_stop_a_node() {
    let cluster = Cluster::of_three(1000).await;
    let leader = cluster.leader().await;
    let (hearer, other) = match leader {
        1 => (2, 3),
        _ => (1, 5 - leader),
    };
    let node = &cluster.nodes[&hearer].consensus;
    let heartbeat = |from: u64, index: u64, odd_index: u64| wire::LeadRequest {
        envelope: Some(wire::Envelope { cluster: "test".into(), from, ..Default::default() }),
        term: node.term(),
        clock_ms: node.freshness().clock_ms(),
        committed_index: 1_000,
        held: vec![wire::Held { node: other, index }],
        differed_age_ms: Some(90_000),
        odd_index,
        ..Default::default()
    };
    let mut client = wire::peer_service_client::PeerServiceClient::new(
        super::PlaintextDialer.channel(hearer, &cluster.address(hearer).to_string()),
    );
    client.lead(heartbeat(other, 900, 7)).await.unwrap();
    assert!(node.others().held_by(other) < 900, "an index that a non-leader reports is ignored");
    assert_eq!(node.differed(), None, "a non-leader's divergence report is ignored");
    client.lead(heartbeat(leader, u64::MAX, 0)).await.unwrap();
    assert!(node.others().held_by(other) < 900, "an index above the commit index is ignored");
    assert!(cluster.ended.lock().is_empty(), "{:?}", cluster.ended.lock());
    client.lead(heartbeat(leader, 900, 0)).await.unwrap();
    assert_eq!(node.others().held_by(other), 900, "the leader's report is accepted");
    let ago = node.differed().unwrap();
    assert!(ago >= Duration::from_secs(90), "{ago:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_bookkeeping_write_stops_the_node_only_on_a_disk_failure() {
    let cluster = Cluster::founded(1000).await;
    let node = &cluster.nodes[&1].consensus;
    let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
    assert!(!node.is_written("others.json", Err(full), true));
    assert!(cluster.ended.lock().is_empty(), "a full disk is not fatal");
    let failed = std::io::Error::from_raw_os_error(5);
    assert!(!node.is_written("others.json", Err(failed), false));
    let why = cluster.end_of(1).await;
    assert!(why.contains("others.json cannot be written"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_not_a_transfer_target() {
    let mut cluster = Cluster::of_three(1000).await;
    let leader = cluster.leader().await;
    let mut others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    // Kill the follower that the leader would choose. Both followers have the complete log, so the leader would
    // choose the higher id.
    let dead = others.pop().unwrap();
    cluster.kill(dead).await;
    cluster.wait_until(leader, |node| node.transfer_target() == Some(others[0])).await;
    cluster.kill(others[0]).await;
    cluster.wait_until(leader, |node| node.transfer_target().is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_voter_is_never_stale() {
    let cluster = Cluster::founded(1000).await;
    tokio::time::sleep(Duration::from_millis(600)).await;
    let bounded = ReadConsistency::Bounded(Duration::from_millis(500));
    let view = cluster.nodes[&1].consensus.read(bounded, soon()).await.unwrap();
    assert!(!view.stale, "{:?}", view.staleness);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_size_limit_applies_to_each_entry_and_not_to_a_batch() {
    let cluster = Cluster::of_three(1000).await;
    let follower = if cluster.leader().await == 1 { 2 } else { 1 };
    let region = |text: &str, bytes: usize| {
        let region = reeve_domain::group::Region { name: name(text), display_name: "x".repeat(bytes) };
        entry(Actor::Controller, None, Command::CreateRegion(region))
    };
    let refused = cluster.say(follower, region("huge", 2 << 20)).await;
    assert!(matches!(refused.outcome, Err(Refusal::BadField { .. })), "{refused:?}");
    let names: Vec<String> = (0..60).map(|n| format!("r{n}")).collect();
    let all = names.iter().map(|text| cluster.say(follower, region(text, 900 << 10)));
    for response in futures::future::join_all(all).await {
        // Each entry is below the size limit, although together they exceed it. An entry that is too large would be
        // refused with `BadField`, as above.
        assert!(
            !matches!(response.outcome, Err(Refusal::BadField { .. } | Refusal::Unauthenticated(_))),
            "{response:?}"
        );
    }
    let revision = cluster.nodes[&follower].consensus.published().state.revision;
    for id in 1..=3 {
        cluster.wait_until(id, |node| node.published().state.revision >= revision).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_leader_does_not_block_requests() {
    let cluster = Cluster::of_three(1000).await;
    let frozen = cluster.leader().await;
    let other = if frozen == 1 { 2 } else { 1 };
    let node = &cluster.nodes[&other].consensus;
    // Open the channels to the leader first.
    cluster.region(other, "vn", None).await;
    node.read(ReadConsistency::Linearizable, soon()).await.unwrap();

    let thaws = cluster.freeze(frozen, Duration::from_secs(8));
    let (written, read, queried) = tokio::join!(
        cluster.region(other, "eu", Some("r-1")),
        node.read(ReadConsistency::Linearizable, soon()),
        node.ask(b"you".as_slice().into()),
    );
    assert!(thaws.try_recv().is_err(), "the requests waited until the leader thawed");
    assert!(written.outcome.is_ok(), "{written:?}");
    assert!(read.unwrap().state().regions.contains_key(&name("vn")));
    assert_eq!(queried, Err(Unavailable::NoLeader));

    // After thawing, the old leader catches up with the others.
    cluster.wait_until(frozen, |node| node.published().state.regions.contains_key(&name("eu"))).await;
    let old = &cluster.nodes[&frozen].consensus;
    let view = old.read(ReadConsistency::Linearizable, soon()).await.unwrap();
    assert_eq!(view.state().hash(), node.published().state.hash());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_pauses_between_attempts_to_reach_a_dead_node() {
    let mut cluster = Cluster::of_three(1000).await;
    let leader = cluster.leader().await;
    let dead = if leader == 3 { 2 } else { 3 };
    cluster.kill(dead).await;
    let listener = tokio::net::TcpListener::bind(cluster.address(dead)).await.unwrap();
    let begun = std::time::Instant::now();
    let (mut dials, mut writes) = (0, 0);
    while writes < 150 {
        let region = format!("r{writes}");
        let written = cluster.region(leader, &region, None);
        tokio::pin!(written);
        loop {
            tokio::select! {
                response = &mut written => {
                    assert!(response.outcome.is_ok());
                    break;
                }
                dial = listener.accept() => {
                    drop(dial);
                    dials += 1;
                }
            }
        }
        writes += 1;
    }
    // Heartbeats, status messages and replication each dial a few times a second.
    let most = 20 + begun.elapsed().as_millis() / 20;
    assert!(dials <= most, "{dials} dials in {:?}", begun.elapsed());
}
