//! Tests of primary leases, failovers, and manual commands such as a switchover. The group's members are fakes, and
//! the tests write their replication reports.

use std::time::Instant;

use reeve_convert as convert;
use reeve_domain::group::replication::{LEASE_MS, Lsn, Position, Report, Role, StandbyStatus};
use reeve_domain::values::Name;
use reeve_domain::{Epoch, Revision};
use reeve_proto::review::{self, Accepted};
use reeve_proto::v1::ReplicationPhase as Phase;
use reeve_proto::v1::group_service_client::GroupServiceClient;
use reeve_proto::v1::manage_replication_request::{Action, Failover, Switchover};
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;

use crate::api::tests::fake_agent::{ONBOARD, onboarding_in, resolve, wait_for};
use crate::api::tests::metrics::shows;
use crate::api::tests::*;
use crate::config::{Rate, Rates};

fn standby_token(name: &str, region: &str) -> v1::CreateJoinTokenRequest {
    v1::CreateJoinTokenRequest {
        role: v1::Role::Agent as i32,
        name: name.into(),
        region: region.into(),
        group: "vn-1".into(),
        ..Default::default()
    }
}

/// Adds a member to the group vn-1.
pub(in crate::api::tests) async fn join_standby(node: &TestNode, name: &str) {
    let (token_id, token_secret) = token(node, standby_token(name, "vn")).await;
    let join = v1::JoinRequest {
        token_id,
        token_secret,
        csr_pem: request().csr_pem,
        postgres_csr_pem: request().csr_pem,
        postgres_hosts: vec!["127.0.0.1".into()],
        external: false,
        take_over: None,
    };
    AgentServiceClient::new(node.channel_as_nobody()).join(join).await.unwrap();
}

struct Member(AgentServiceClient<Channel>);

impl Member {
    fn of(node: &TestNode, name: &str) -> Member {
        Member(AgentServiceClient::new(node.channel_as(&format!("spiffe://hospital/agent/{name}"))))
    }

    async fn send(&self, report: v1::ReplicationReport) -> Result<v1::SyncReplicationResponse, Status> {
        let request = v1::SyncReplicationRequest { report: Some(report) };
        Ok(self.0.clone().sync_replication(request).await?.into_inner())
    }

    /// Sends the report. Returns the topology, and whether the registry granted a lease.
    async fn sync(&self, report: &Report) -> (v1::Topology, bool) {
        let answer = self.send(convert::replication::report(report)).await.unwrap();
        (answer.topology.unwrap(), answer.lease_granted)
    }
}

fn primary(epoch: u64, standby: &str) -> Report {
    let streaming = StandbyStatus { streaming: true, ..Default::default() };
    Report {
        epoch: Epoch(epoch),
        role: Role::Primary,
        timeline: epoch as u32,
        standbys: [(Name::parse(standby).unwrap(), streaming)].into(),
        unlogged: Some(Default::default()),
        ..Default::default()
    }
}

fn standby(epoch: u64, quiet_ms: u64) -> Report {
    Report {
        epoch: Epoch(epoch),
        role: Role::Standby,
        quiet_ms,
        position: Some(Position { wal_epoch: Epoch(1), lsn: Lsn(500) }),
        ..Default::default()
    }
}

/// Repeats `step` until it returns `Some`.
async fn until<T>(mut step: impl AsyncFnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = step().await {
            return found;
        }
        assert!(begun.elapsed() < TIMEOUT, "the condition was not met in time");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Sets up a group with one tenant, the primary vn-1 and the synchronous standby vn-2.
async fn pair() -> (TestNode, Member, Member) {
    let (node, mut agent, _) = onboarding_in(TestNode::founded().await, "cho-ray").await;
    agent.carry_out(&ONBOARD).await;
    join_standby(&node, "vn-2").await;
    let (one, two) = (Member::of(&node, "vn-1"), Member::of(&node, "vn-2"));
    let mut report = primary(1, "vn-2");
    until(async || {
        two.sync(&standby(1, 0)).await;
        let quorum = one.sync(&report).await.0.quorum.unwrap();
        report.quorum_revision = Some(Revision(quorum.revision));
        status(&node).await.can_fail_over.then_some(())
    })
    .await;
    (node, one, two)
}

async fn status(node: &TestNode) -> v1::ReplicationStatus {
    let request = v1::GetReplicationRequest { group: "vn-1".into() };
    let answer = GroupServiceClient::new(node.channel_as(ADMIN)).get_replication(request).await;
    answer.unwrap().into_inner().status.unwrap()
}

async fn manage(node: &TestNode, request_id: &str, action: Action) -> Result<v1::ReplicationStatus, Status> {
    let request = v1::ManageReplicationRequest {
        request_id: request_id.into(),
        group: "vn-1".into(),
        action: Some(action),
        ..Default::default()
    };
    let answer = GroupServiceClient::new(node.channel_as(ADMIN)).manage_replication(request).await;
    Ok(answer?.into_inner().status.unwrap())
}

/// Sends the candidate's report repeatedly, until the registry completes the promotion. The report states that the
/// candidate is a primary and has applied the quorum settings in `topology`. Returns whether the registry's last
/// response grants a lease.
async fn promote(candidate: &Member, topology: v1::Topology) -> bool {
    let report = Report {
        quorum_revision: topology.quorum.map(|quorum| Revision(quorum.revision)),
        standbys: Default::default(),
        ..primary(topology.epoch, "vn-1")
    };
    until(async || {
        let (topology, lease) = candidate.sync(&report).await;
        assert!(!lease || topology.phase() == Phase::Steady);
        (topology.phase() == Phase::Steady).then_some(lease)
    })
    .await
}

#[tokio::test]
async fn a_lost_primary_is_replaced_only_after_its_lease_has_expired() {
    let (node, one, two) = pair().await;
    node.watch_gauges();
    let sent = Instant::now();
    assert!(one.sync(&primary(1, "vn-2")).await.1);
    let elected = until(async || {
        let (topology, lease) = two.sync(&standby(1, 60_000)).await;
        assert!(!lease);
        (topology.phase() == Phase::Electing).then_some(topology)
    })
    .await;
    assert!(sent.elapsed() >= Duration::from_millis(LEASE_MS));
    assert_eq!((elected.epoch, elected.leader.as_str()), (2, ""));

    let mut resolver = ResolverServiceClient::new(node.channel_as(ADMIN));
    let refused = resolver.resolve(resolve("cho-ray")).await.unwrap_err();
    assert_eq!(reeve_proto::error::info(&refused).metadata["changing_primary"], "true");
    shows(&node, &["reeve_group_has_primary{group=\"vn-1\"} 0\n"]).await;

    // Simulate an old primary that cannot stop PostgreSQL. It must get no lease, and must not delay the election.
    let promoting = until(async || {
        assert!(!one.sync(&primary(2, "vn-2")).await.1);
        let (topology, _) = two.sync(&standby(2, 60_000)).await;
        (topology.phase() == Phase::Promoting).then_some(topology)
    })
    .await;
    assert!(promote(&two, promoting).await);
    let history = status(&node).await.history;
    assert_eq!((history[0].cause(), history[0].to.as_str()), (v1::promotion::Cause::PrimaryLost, "vn-2"));
    shows(&node, &["reeve_failovers_total{cause=\"primary_lost\"} 1\n"]).await;

    // Late reports from the old epoch change nothing, and get no lease.
    let stopped = Report { epoch: Epoch(1), ..Default::default() };
    for (member, late) in [(&one, primary(1, "vn-2")), (&two, stopped)] {
        let (topology, lease) = member.sync(&late).await;
        assert_eq!(
            (topology.epoch, topology.phase(), topology.leader.as_str(), lease),
            (2, Phase::Steady, "vn-2", false)
        );
    }
}

#[tokio::test]
async fn a_switchover_is_carried_out_once_and_the_old_primary_can_be_removed() {
    let (node, one, two) = pair().await;
    let switchover = || Action::Switchover(Switchover::default());
    // On a slow machine the primary's report may have expired, and the registry then refuses the switchover. A
    // refused request does not use up its request id, so retry with the same id.
    let begun = until(async || {
        one.sync(&primary(1, "vn-2")).await;
        manage(&node, "s-1", switchover()).await.ok()
    })
    .await;
    assert_eq!((begun.phase(), begun.next_primary.as_str()), (Phase::Switchover, "vn-2"));
    assert_eq!(reason(&manage(&node, "s-2", switchover()).await.unwrap_err()), "FENCED");

    let mut stopped = Report { epoch: Epoch(1), shutdown_lsn: Some(Lsn(400)), ..Default::default() };
    let promoting = until(async || {
        stopped.epoch = Epoch(one.sync(&stopped).await.0.epoch);
        let (topology, _) = two.sync(&standby(stopped.epoch.0, 0)).await;
        (topology.phase() == Phase::Promoting).then_some(topology)
    })
    .await;
    assert!(promote(&two, promoting).await);
    let repeated = manage(&node, "s-1", switchover()).await.unwrap();
    assert_eq!((repeated.phase(), repeated.history.len()), (Phase::Steady, 1));

    let unconfirmed = Action::Failover(Failover { accept_data_loss: true, ..Default::default() });
    assert_eq!(reason(&manage(&node, "f-1", unconfirmed).await.unwrap_err()), "CONFIRMATION_MISSING");
    let paused = Action::Pause(convert::time::duration(Duration::from_secs(600)));
    assert!(manage(&node, "p-1", paused).await.unwrap().paused_until.is_some());
    let resumed = manage(&node, "p-2", Action::Resume(Default::default())).await;
    assert!(resumed.unwrap().paused_until.is_none());
    let cloning = manage(&node, "c-1", Action::Reinit("vn-1".into())).await.unwrap();
    assert!(cloning.members[0].reinit_pending);
    assert!(one.sync(&stopped).await.0.reinit_revision > 0);

    let removed = manage(&node, "r-1", Action::RemoveMember("vn-1".into())).await;
    assert_eq!(removed.unwrap().members.len(), 1);
    let refused = one.send(convert::replication::report(&stopped)).await.unwrap_err();
    assert_eq!(reason(&refused), "PRINCIPAL_REVOKED");
}

#[tokio::test]
async fn a_failover_that_accepts_data_loss_in_the_metadata_needs_the_typed_name_too() {
    let (node, ..) = pair().await;
    let asynchronous = Action::SetDurability(v1::Durability::Async as i32);
    let send = async |request_id: &str, action: Action, accepted: &str| {
        let request = v1::ManageReplicationRequest {
            request_id: request_id.into(),
            group: "vn-1".into(),
            action: Some(action),
            ..Default::default()
        };
        let request = review::accepting(tonic::Request::new(request), &Accepted::parse(accepted));
        GroupServiceClient::new(node.channel_as(ADMIN)).manage_replication(request).await
    };
    send("d-1", asynchronous, "data_loss").await.unwrap();
    let one = Member::of(&node, "vn-1");
    until(async || {
        let quorum = one.sync(&primary(1, "vn-2")).await.0.quorum.unwrap();
        (!quorum.synchronous).then_some(())
    })
    .await;

    let failover =
        |confirm: &str| Action::Failover(Failover { confirm: confirm.into(), ..Default::default() });
    assert_eq!(reason(&send("f-1", failover("vn-1"), "").await.unwrap_err()), "CONSEQUENCES_NOT_ACCEPTED");
    assert_eq!(reason(&send("f-1", failover(""), "data_loss").await.unwrap_err()), "CONFIRMATION_MISSING");
    let begun = send("f-1", failover("vn-1"), "data_loss").await.unwrap().into_inner();
    assert_eq!(begun.status.unwrap().phase(), Phase::Electing);
}

#[tokio::test]
async fn the_status_shows_lag_errors_and_lost_slots() {
    let (node, one, two) = pair().await;
    let mut upstream = convert::replication::report(&primary(1, "vn-2"));
    upstream.lsn = 900;
    (upstream.standbys[0].streaming, upstream.standbys[0].slot_lost) = (false, true);
    // The primary also reports vn-9, which is not a member of the group. The status must leave vn-9 out.
    upstream.standbys.extend(convert::replication::report(&primary(1, "vn-9")).standbys);
    let behind = v1::ReplicationReport {
        lsn: 500,
        error: "cannot\u{1b}[2J follow".into(),
        diverged: Some(Default::default()),
        ..convert::replication::report(&standby(1, 0))
    };
    node.watch_gauges();
    let shown = until(async || {
        one.send(upstream.clone()).await.unwrap();
        two.send(behind.clone()).await.unwrap();
        let mut shown = status(&node).await;
        let page = node.node.metrics.page().unwrap();
        let is_exported = page.contains("reeve_standby_slot_lost{group=\"vn-1\",agent=\"vn-2\"} 1\n");
        assert!(!shown.quorum.unwrap().standbys.contains(&"vn-9".to_owned()));
        shown.members.pop().filter(|m| is_exported && m.slot_lost && m.lag_bytes.is_some())
    })
    .await;
    assert_eq!((shown.lag_bytes, shown.error.as_str()), (Some(400), "cannot?[2J follow"));
    assert!(!shown.streaming && shown.diverged.is_some());

    let dismiss = || Action::DismissWal("vn-2".into());
    let dismissed = until(async || {
        two.send(behind.clone()).await.unwrap();
        manage(&node, "d-1", dismiss()).await.ok()
    })
    .await;
    assert!(dismissed.members[1].diverged.is_none());
    assert!(manage(&node, "d-1", dismiss()).await.is_ok());
    assert_eq!(reason(&manage(&node, "d-2", dismiss()).await.unwrap_err()), "BAD_FIELD");
    // `DismissWal` hides only the diverged WAL that the standby has reported so far. If the standby later reports
    // different diverged WAL, the status shows the new report.
    let mut again = behind.clone();
    again.diverged.as_mut().unwrap().bytes = 8;
    until(async || {
        two.send(again.clone()).await.unwrap();
        status(&node).await.members.pop()?.diverged
    })
    .await;
}

#[tokio::test]
async fn a_groups_only_member_gets_its_admission_list_and_renews_its_lease_without_a_rate_limit() {
    let rates = Rates { write: Rate::new(1, 10), ..Rates::default() };
    let (node, mut agent, created) = onboarding_in(TestNode::with_rates(rates).await, "cho-ray").await;
    let one = Member::of(&node, "vn-1");
    let report = convert::replication::report(&primary(1, "vn-2"));
    let before = one.send(report.clone()).await.unwrap().admission_version;
    agent.carry_out(&ONBOARD).await;
    wait_for(&node, |state| state.open.is_empty()).await;
    let admission = one.0.clone().get_admission(v1::GetAdmissionRequest::default()).await;
    let admission = admission.unwrap().into_inner();
    assert_eq!(admission.tenants[0].tenant_id, created.tenant.unwrap().id);
    assert_ne!(admission.admission_version, before);
    for _ in 0..50 {
        let answer = one.send(report.clone()).await.unwrap();
        assert!(answer.lease_granted && answer.topology.unwrap().quorum.unwrap().standbys.is_empty());
        assert_eq!(answer.admission_version, admission.admission_version);
    }
    assert!(node.state().replication.is_empty());
    let shown = status(&node).await;
    assert!(!shown.can_fail_over && shown.blocker.is_empty());
    let refused = manage(&node, "s-1", Action::Switchover(Switchover::default())).await;
    assert!(refused.unwrap_err().message().contains("has no standby"));
}

#[tokio::test]
async fn a_join_token_is_refused_for_a_standby_that_could_not_join() {
    let node = TestNode::founded().await;
    join_agent(&node, "vn-1").await;
    let mut access = AccessServiceClient::new(node.channel_as(ADMIN));
    for (name, why) in [("vn-2".to_owned(), "supports standbys"), ("n".repeat(57), "at most 56")] {
        let refused = access.create_join_token(standby_token(&name, "vn")).await.unwrap_err();
        assert!(refused.message().contains(why), "{refused}");
    }
    // An existing member of the group may always join again.
    access.create_join_token(standby_token("vn-1", "vn")).await.unwrap();
}
