//! Tests of external groups, whose PostgreSQL server is run by a provider such as RDS. The tests use fake agents. They
//! cover joining, handovers between agents, and sending the provider's CA to clients.

use reeve_domain::digest;
use reeve_domain::values::Name;
use reeve_proto::v1::MemberRole;
use reeve_proto::v1::group_service_client::GroupServiceClient;
use reeve_proto::v1::manage_replication_request::{Action, Switchover};
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use reeve_proto::v1::session_request::{Beat, Message as Up};
use reeve_proto::v1::tenant_service_client::TenantServiceClient;
use reeve_proto::v1::watch_response::Event;
use tokio::task::JoinHandle;
use tonic::Streaming;

use crate::api::tests::fake_agent::{FakeAgent, ONBOARD, resolve, session_request, wait_for};
use crate::api::tests::*;

/// Returns a CA bundle of about 200 KB that repeats one Base64 digit. If the digit is "A", the certificate decodes to
/// `CA_DER_BYTES` zero bytes.
fn bundle(digit: &str) -> String {
    let lines = format!("{}\n", digit.repeat(64)).repeat(CA_DER_BYTES / 48);
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}
const CA_DER_BYTES: usize = 144_000;

fn endpoint(host: &str) -> v1::Endpoint {
    v1::Endpoint { network: "default".into(), host: host.into(), port: 5432 }
}

/// The facts that an agent reports when its external server is up and usable.
pub(in crate::api::tests) fn facts(server_ca_pem: String) -> v1::MemberFacts {
    v1::MemberFacts {
        endpoints: vec![endpoint("writer.example")],
        postgres_version: "16.4".into(),
        postgres_up: true,
        system_identifier: "7".into(),
        external: Some(v1::ExternalServer {
            server_ca_pem,
            readers: vec![endpoint("reader.example")],
            account: "reeve".into(),
            incarnation: "1".into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn invitation(name: &str, group: &str, external: bool) -> v1::CreateJoinTokenRequest {
    v1::CreateJoinTokenRequest {
        role: v1::Role::Agent as i32,
        name: name.into(),
        region: "vn".into(),
        group: group.into(),
        external,
        ..Default::default()
    }
}

async fn join(node: &TestNode, token: &(String, String), host: &str, external: bool) -> Result<(), Status> {
    let join = v1::JoinRequest {
        token_id: token.0.clone(),
        token_secret: token.1.clone(),
        csr_pem: request().csr_pem,
        postgres_csr_pem: request().csr_pem,
        postgres_hosts: vec![host.into()],
        external,
        take_over: None,
    };
    let mut agents = AgentServiceClient::new(node.channel_as_nobody());
    agents.join(join).await.map(drop)
}

fn channel_of(node: &TestNode, agent: &str) -> Channel {
    node.channel_as(&format!("spiffe://hospital/agent/{agent}"))
}

/// Adds an agent to the external group `rds`, and waits until the registry has stored the agent's `MemberFacts`.
pub(in crate::api::tests) async fn join_external(node: &TestNode, name: &str) -> FakeAgent {
    let token = token(node, invitation(name, "rds", true)).await;
    join(node, &token, "127.0.0.1", true).await.unwrap();
    let dialed = FakeAgent::dial_as(channel_of(node, name), facts(bundle("A"))).await;
    wait_for(node, |state| {
        let mut members = state.groups.values().flat_map(|group| &group.members);
        members.any(|member| member.name.as_str() == name && member.facts.postgres_up)
    })
    .await;
    dialed.unwrap().0
}

fn heartbeat(facts: v1::MemberFacts) -> v1::SessionRequest {
    session_request(Up::Beat(Beat { facts: Some(facts), ..Default::default() }))
}

async fn beat(agent: &FakeAgent, facts: v1::MemberFacts) {
    agent.up.send(heartbeat(facts)).await.unwrap();
}

/// Sends heartbeats until the task is aborted or the session ends.
fn keep_alive(agent: &FakeAgent) -> JoinHandle<()> {
    let up = agent.up.clone();
    tokio::spawn(async move {
        while up.send(heartbeat(facts(String::new()))).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    })
}

async fn sync(node: &TestNode, agent: &str, role: MemberRole) -> v1::SyncReplicationResponse {
    let report = Some(v1::ReplicationReport { role: role as i32, ..Default::default() });
    let mut agents = AgentServiceClient::new(channel_of(node, agent));
    let answer = agents.sync_replication(v1::SyncReplicationRequest { report }).await;
    answer.unwrap().into_inner()
}

async fn manage(node: &TestNode, request_id: &str, action: Action) -> Result<v1::ReplicationStatus, Status> {
    let request = v1::ManageReplicationRequest {
        request_id: request_id.into(),
        group: "rds".into(),
        action: Some(action),
        ..Default::default()
    };
    let mut groups = GroupServiceClient::new(node.channel_as(ADMIN));
    Ok(groups.manage_replication(request).await?.into_inner().status.unwrap())
}

async fn create(node: &TestNode, slug: &str) {
    let mut tenants = TenantServiceClient::new(node.channel_as(ADMIN));
    tenants.create_tenant(wanted(slug)).await.unwrap();
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Status>, words: &str) {
    let Err(status) = result else { panic!("the call was not refused") };
    assert!(status.message().contains(words), "{status:?}");
}

#[tokio::test]
async fn an_agent_is_refused_if_it_is_of_the_wrong_kind_or_claims_a_providers_host_name() {
    let node = TestNode::founded().await;
    let _acting = join_external(&node, "rds-1").await;
    let mut access = AccessServiceClient::new(node.channel_as(ADMIN));
    let own = access.create_join_token(invitation("rds-2", "rds", false)).await;
    assert_refused(own, "rds is external");
    let service = v1::CreateJoinTokenRequest {
        role: v1::Role::Service as i32,
        name: "portal".into(),
        external: true,
        ..Default::default()
    };
    assert_refused(access.create_join_token(service).await, "agents only");

    let other = token(&node, invitation("vn-1", "vn-1", false)).await;
    for host in ["writer.example", "Reader.example"] {
        assert_refused(join(&node, &other, host, false).await, "another agent's PostgreSQL");
    }
    assert_refused(join(&node, &other, "vn-1.example", true).await, "--external");
    join(&node, &other, "vn-1.example", false).await.unwrap();
    // An agent of the external group may use the host name of that group's server.
    let spare = token(&node, invitation("rds-2", "rds", true)).await;
    join(&node, &spare, "writer.example", true).await.unwrap();

    for (agent, facts, why) in [
        ("vn-1", facts(bundle("A")), "vn-1 runs its own"),
        ("rds-2", v1::MemberFacts::default(), "rds is external"),
        ("rds-2", facts("a password".into()), "no certificate"),
    ] {
        assert_refused(FakeAgent::dial_as(channel_of(&node, agent), facts).await, why);
    }
}

#[tokio::test]
async fn a_spare_finishes_the_operation_of_a_silent_agent_and_can_hand_the_group_back() {
    let node = TestNode::founded().await;
    crate::controllers::spawn(&node.node, Default::default());
    let mut first = join_external(&node, "rds-1").await;
    let first_beats = keep_alive(&first);
    let switchover = || Action::Switchover(Switchover::default());
    assert_refused(manage(&node, &id(), switchover()).await, "has no spare agent");
    let mut second = join_external(&node, "rds-2").await;
    keep_alive(&second);
    create(&node, "cho-ray").await;
    first.carry_out(&ONBOARD[..2]).await;
    let answer = sync(&node, "rds-2", MemberRole::Standby).await;
    assert_eq!(answer.cluster_id, node.state().cluster.id);
    assert_eq!(answer.topology.unwrap().leader, "rds-1");
    first_beats.abort();
    drop(first);

    let taking_over = async {
        loop {
            let topology = sync(&node, "rds-2", MemberRole::Standby).await.topology.unwrap();
            if topology.leader == "rds-2" {
                return topology.epoch;
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    };
    assert_eq!(tokio::time::timeout(TIMEOUT, taking_over).await.unwrap(), 2);
    second.carry_out(&ONBOARD[2..]).await;
    assert_refused(manage(&node, &id(), switchover()).await, "rds-1 sends no heartbeats");

    let dialed = FakeAgent::dial_as(channel_of(&node, "rds-1"), facts(bundle("A"))).await;
    let (first, name) = (dialed.unwrap().0, Name::parse("rds-1").unwrap());
    keep_alive(&first);
    wait_for(&node, |state| !state.is_silent(&name)).await;
    sync(&node, "rds-2", MemberRole::Primary).await;
    sync(&node, "rds-1", MemberRole::Standby).await;
    let request_id = id();
    for _ in 0..2 {
        let status = manage(&node, &request_id, switchover()).await.unwrap();
        assert_eq!((status.external, status.epoch), (true, 3));
        assert_eq!(status.phase(), v1::ReplicationPhase::Switchover);
        assert_eq!(status.next_primary, "rds-1");
        let actors: Vec<&str> = status.history.iter().map(|one| one.actor.as_str()).collect();
        assert_eq!(actors, [ADMIN, "registry"]);
    }
    sync(&node, "rds-1", MemberRole::Primary).await;
    assert_refused(manage(&node, &id(), Action::Reinit("rds-2".into())).await, "provider");
    let status = manage(&node, &id(), Action::RemoveMember("rds-2".into())).await.unwrap();
    assert_eq!(status.phase(), v1::ReplicationPhase::Steady);
    assert_eq!((status.members.len(), status.can_fail_over), (1, false));
}

async fn news(watch: &mut Streaming<v1::WatchResponse>) -> Event {
    loop {
        let message = tokio::time::timeout(TIMEOUT, watch.message()).await.unwrap();
        match message.unwrap().unwrap().event.unwrap() {
            Event::Bookmark(_) => {}
            event => return event,
        }
    }
}

/// Starts a watch and reads its initial listing. Returns the stream, and how many resolutions included the CA bundle.
async fn list(node: &TestNode, external_ca_once: bool) -> (Streaming<v1::WatchResponse>, usize) {
    let request = v1::WatchRequest { external_ca_once, ..Default::default() };
    let mut resolver = ResolverServiceClient::new(node.channel_as(ADMIN));
    let (mut watch, mut with_ca) = (resolver.watch(request).await.unwrap().into_inner(), 0);
    while let Event::Initial(resolution) = news(&mut watch).await {
        assert!(resolution.external && resolution.external_ca_sha256.len() == 32);
        with_ca += usize::from(!resolution.server_ca_pem.is_empty());
    }
    (watch, with_ca)
}

#[tokio::test]
async fn no_backup_or_move_is_offered_where_the_agent_cannot_dump() {
    let node = TestNode::founded().await;
    let mut agent = join_external(&node, "rds-1").await;
    create(&node, "cho-ray").await;
    agent.carry_out(&ONBOARD).await;
    wait_for(&node, |state| state.open.is_empty()).await;
    let methods = ["BackupService/CreateBackup", "BackupService/MoveTenant", "TenantService/SuspendTenant"];
    let questions = methods.map(|method| v1::PermissionQuestion {
        method: format!("/reeve.v1.{method}"),
        action: String::new(),
        kind: v1::permission_question::Kind::Tenant.into(),
        name: "cho-ray".into(),
    });
    let request = v1::GetPermissionsRequest { questions: questions.into() };
    let answered = AccessServiceClient::new(node.channel_as(ADMIN)).get_permissions(request).await.unwrap();
    let allowed: Vec<bool> = answered.get_ref().answers.iter().map(|answer| answer.allowed).collect();
    assert_eq!(allowed, [false, false, true]);
}

#[tokio::test]
async fn clients_get_the_providers_ca_with_a_limited_number_of_copies_per_message() {
    const TENANTS: usize = 12;
    let node = TestNode::founded().await;
    let mut agent = join_external(&node, "rds-1").await;
    for number in 0..TENANTS {
        create(&node, &format!("clinic-{number}")).await;
        agent.carry_out(&ONBOARD).await;
    }
    let mut resolver = ResolverServiceClient::new(node.channel_as(ADMIN));
    let sha256 = |text: &str| digest::of_bytes(&[text.as_bytes()]).to_vec();
    let (old, new) = (bundle("A"), bundle("B"));
    let mut tenant_id = String::new();
    for (known, sent) in [
        (Vec::new(), old.as_str()),
        (sha256(&node.state().cluster.root_ca_pem), old.as_str()),
        (sha256(&old), ""),
    ] {
        let request = v1::ResolveRequest { known_ca_pem_sha256: known, ..resolve("clinic-0") };
        let found = resolver.resolve(request).await.unwrap().into_inner().resolution.unwrap();
        assert!(found.server_ca_pem == sent && found.external_ca_sha256 == sha256(&old));
        assert_eq!(found.write, Some(endpoint("writer.example")));
        assert_eq!((found.read, found.members), (vec![endpoint("reader.example")], vec![]));
        tenant_id = found.tenant_id;
    }
    let request = v1::GetCredentialRequest { tenant_id, ..Default::default() };
    let mut service = ResolverServiceClient::new(enrol(&node, v1::Role::Service, "portal", &[]).await);
    let credential = service.get_credential(request).await.unwrap().into_inner();
    assert_eq!(credential.server_ca_sha256, digest::of_bytes(&[&vec![0; CA_DER_BYTES]]));

    let batch = |claims: usize, external_ca_once| v1::BatchResolveRequest {
        claims: vec![slug("clinic-0").unwrap(); claims],
        external_ca_once,
        ..Default::default()
    };
    for (claims, is_once, expected) in [(3, false, 3), (1_000, true, 1)] {
        let items = resolver.batch_resolve(batch(claims, is_once)).await.unwrap().into_inner().items;
        let found = items.into_iter().filter_map(|item| item.resolution);
        assert_eq!(found.filter(|one| one.server_ca_pem == old).count(), expected);
    }
    assert_refused(resolver.batch_resolve(batch(100, false)).await, "external_ca_once");

    let ((mut released, each), (mut current, once)) = (list(&node, false).await, list(&node, true).await);
    assert_eq!((each, once), (TENANTS, 1));
    // The first heartbeat reports a new CA. The second heartbeat omits the CA, and must not erase the stored CA.
    beat(&agent, facts(new.clone())).await;
    beat(&agent, facts(String::new())).await;
    let Event::Delta(delta) = news(&mut current).await else { panic!("no delta") };
    assert_eq!(delta.changed.len(), TENANTS);
    for (index, one) in delta.changed.iter().enumerate() {
        assert_eq!((one.epoch, &one.external_ca_sha256), (2, &sha256(&new)));
        assert!(one.server_ca_pem == if index == 0 { new.as_str() } else { "" });
    }
    assert!(matches!(news(&mut released).await, Event::Compacted(_)));
    assert_eq!(list(&node, false).await.1, TENANTS);

    let mut groups = GroupServiceClient::new(node.channel_as(ADMIN));
    let request = v1::GetGroupRequest { group: "rds".into(), ..Default::default() };
    let group = groups.get_group(request).await.unwrap().into_inner().group.unwrap();
    assert!(group.external.unwrap().server_ca_pem == new);
}

#[tokio::test]
async fn a_takeover_converts_the_group_and_its_first_standby_has_consequences() {
    let node = TestNode::founded().await;
    let _acting = join_external(&node, "rds-1").await;
    let mut access = AccessServiceClient::new(node.channel_as(ADMIN));
    let taking_over =
        |external| v1::CreateJoinTokenRequest { take_over: true, ..invitation("db", "rds", external) };
    assert_refused(access.create_join_token(taking_over(true)).await, "cannot be combined");

    let ca = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let server =
        v1::TakenOverServer { system_identifier: "7".into(), server_ca_pem: ca.into(), agent: "db".into() };
    let (token_id, token_secret) = token(&node, taking_over(false)).await;
    let join = v1::JoinRequest {
        token_id,
        token_secret,
        csr_pem: request().csr_pem,
        postgres_csr_pem: request().csr_pem,
        postgres_hosts: vec!["writer.example".into()],
        external: false,
        take_over: Some(server.clone()),
    };
    AgentServiceClient::new(node.channel_as_nobody()).join(join).await.unwrap();

    let mut groups = GroupServiceClient::new(node.channel_as(ADMIN));
    let shown = groups.get_group(v1::GetGroupRequest { group: "rds".into(), ..Default::default() }).await;
    let shown = shown.unwrap().into_inner().group.unwrap();
    assert_eq!((shown.external, shown.taken_over), (None, Some(server)));
    let topology = sync(&node, "db", MemberRole::Primary).await.topology.unwrap();
    assert!(topology.keeps_certificate && !topology.shared_cluster_id.is_empty());

    let own = v1::MemberFacts { external: None, replication: true, ..facts(String::new()) };
    let _agent = FakeAgent::dial_as(channel_of(&node, "db"), own).await.unwrap();
    wait_for(&node, |state| state.groups.values().any(|group| group.members[0].facts.replication)).await;
    let standby = || invitation("db-2", "rds", false);
    let refused = access.create_join_token(standby()).await.unwrap_err();
    assert_eq!(
        reeve_proto::error::info(&refused).reason,
        reeve_proto::error::Reason::ConsequencesNotAccepted
    );
    let accepted = reeve_proto::review::Accepted::parse("old_urls,server_certificate");
    let accepting = reeve_proto::review::accepting(tonic::Request::new(standby()), &accepted);
    access.create_join_token(accepting).await.unwrap();
}
