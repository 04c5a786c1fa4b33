//! Tests leases and rolling restarts on a registry of three nodes. The group's members are fakes, so the test controls
//! what they report.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::StreamExt;
use reeve_client::grpc::Api;
use reeve_client::v1::session_request::{Beat, Hello, Message as Up};
use reeve_client::v1::session_response::Message as Down;
use reeve_client::v1::{self, MemberRole, ReplicationPhase, ReplicationReport, replication_report};
use reeve_client::{JoinToken, KeyRequest, join, request_id};
use reeve_domain::group::replication::LEASE_MS;
use reeve_local::{Fleet, until};
use reeve_pki::Credentials;

const TIMEOUT: Duration = Duration::from_secs(120);
const GROUP: &str = "vn-1";

/// Adds a fake member to the group. Returns its credentials, and a client that sends the member's calls only to `node`.
async fn join_member(fleet: &Fleet, name: &str, node: &str) -> Result<(Api, Credentials)> {
    let request = v1::CreateJoinTokenRequest {
        request_id: request_id(),
        role: v1::Role::Agent.into(),
        name: name.into(),
        region: "vn".into(),
        group: GROUP.into(),
        ..Default::default()
    };
    let token = fleet.api().access().create_join_token(request).await?;
    let token = JoinToken::parse(&token.into_inner().token)?;
    let (own, postgres) = (KeyRequest::generate()?, KeyRequest::generate()?);
    let hosts = ["127.0.0.1".to_owned()];
    let joined = join::join_agent(&fleet.addresses(), &token, &own, &postgres, &hosts).await?;
    let api = Api::connect(&[node.to_owned()], &joined.identity.credentials)?;
    until("the member to be ready", TIMEOUT, async || {
        heartbeat(&api, 0).await?;
        let request = v1::GetGroupRequest { group: GROUP.into(), ..Default::default() };
        let group = fleet.api().groups().get_group(request).await?.into_inner().group;
        let members = group.context("no group")?.members;
        Ok(members.iter().all(|m| m.state() == v1::member::State::Ready).then_some(()))
    })
    .await?;
    Ok((api, joined.identity.credentials))
}

/// Sends a heartbeat with the revision of the member's last restart. If the registry requests a restart, returns the
/// revision of that request.
async fn heartbeat(member: &Api, restart_revision: u64) -> Result<Option<u64>> {
    let facts = Some(v1::MemberFacts {
        postgres_up: true,
        replication: true,
        config: Some(v1::ConfigStatus { restart_revision, ..Default::default() }),
        ..Default::default()
    });
    let hello = Up::Hello(Hello { facts: facts.clone(), ..Default::default() });
    let beat = Up::Beat(Beat { facts, ..Default::default() });
    let messages = [hello, beat].map(|message| v1::SessionRequest { message: Some(message) });
    let outbound = futures::stream::iter(messages).chain(futures::stream::pending());
    let mut inbound = member.agents().session(outbound).await?.into_inner();
    while let Some(response) = inbound.message().await? {
        if let Some(Down::BeatAck(ack)) = response.message {
            return Ok(ack.config.map(|config| config.restart_revision));
        }
    }
    bail!("the session ended")
}

async fn sync(member: &Api, report: &ReplicationReport) -> Result<(v1::Topology, bool)> {
    let report = Some(report.clone());
    let answer = member.agents().sync_replication(v1::SyncReplicationRequest { report }).await?;
    let answer = answer.into_inner();
    Ok((answer.topology.context("no topology")?, answer.lease_granted))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_waits_until_the_lease_granted_by_the_old_leader_expires() -> Result<()> {
    let fleet = Fleet::builder().regions::<String>([]).direct().start().await?;
    reeve_local::fake_agent::region(&fleet, "vn", 0).await?;
    let leader = fleet.leader().await?;
    let follower = fleet.nodes().iter().find(|node| node.id() != leader.id());
    let follower = follower.context("no follower")?.address();
    let (one, _) = join_member(&fleet, "vn-1", follower).await?;
    let (two, two_credentials) = join_member(&fleet, "vn-2", follower).await?;

    let report = |role: MemberRole| ReplicationReport { epoch: 1, role: role.into(), ..Default::default() };
    let (mut primary, mut standby) = (report(MemberRole::Primary), report(MemberRole::Standby));
    primary.standbys.push(replication_report::Standby {
        name: "vn-2".into(),
        streaming: true,
        ..Default::default()
    });
    let quorum = until("a quorum", TIMEOUT, async || {
        Ok(sync(&one, &primary).await?.0.quorum.filter(|quorum| quorum.synchronous))
    });
    primary.quorum_revision = Some(quorum.await?.revision);
    let both_report = async || anyhow::Ok((sync(&two, &standby).await?, sync(&one, &primary).await?));
    until("a safe standby", TIMEOUT, async || {
        both_report().await?;
        Ok(fleet.replication(GROUP).await?.can_fail_over.then_some(()))
    })
    .await?;

    // Request a rolling restart. The members send their heartbeats to a Raft follower, so the follower must ask the
    // leader which member restarts next.
    let restart =
        v1::RestartGroupRequest { request_id: request_id(), group: GROUP.into(), ..Default::default() };
    fleet.api().groups().restart_group(restart).await?;
    let scheduling_of = async |member| {
        until("a restart request", TIMEOUT, async || {
            both_report().await?;
            heartbeat(member, 0).await
        })
        .await
    };
    let wanted = scheduling_of(&two).await?;
    let early = until("a heartbeat", TIMEOUT, async || heartbeat(&one, 0).await.map(Some));
    ensure!(early.await?.is_none(), "the primary was asked to restart before its standby");
    until("a heartbeat", TIMEOUT, async || heartbeat(&two, wanted).await.map(Some)).await?;
    ensure!(scheduling_of(&one).await? == wanted);

    let granted = until("a lease", TIMEOUT, async || {
        let sent = Instant::now();
        Ok(sync(&one, &primary).await?.1.then_some(sent))
    })
    .await?;
    fleet.leader().await?.kill9()?;
    let two = Api::connect(&fleet.addresses(), &two_credentials)?;
    standby.quiet_ms = 60_000;
    until("an election", TIMEOUT, async || {
        let (topology, _) = sync(&two, &standby).await?;
        Ok((topology.phase() == ReplicationPhase::Electing).then_some(()))
    })
    .await?;
    let waited = granted.elapsed();
    ensure!(
        waited >= Duration::from_millis(LEASE_MS),
        "an election began only {waited:?} after a lease was granted"
    );
    fleet.shutdown().await
}
