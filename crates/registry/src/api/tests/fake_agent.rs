//! A fake agent that reports every step as done, and helpers that onboard a tenant with it.

use std::collections::VecDeque;

use reeve_proto::v1::session_request::{Hello, Message as Up};
use reeve_proto::v1::session_response::{Message as Down, Welcome};
use reeve_proto::v1::step_report::Outcome;
use reeve_proto::v1::tenant_service_client::TenantServiceClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::*;

/// An agent that reports every step as done.
pub(super) struct FakeAgent {
    pub up: mpsc::Sender<v1::SessionRequest>,
    down: Streaming<v1::SessionResponse>,
    /// Orders that arrived while the test waited for something else.
    waiting: VecDeque<v1::StepOrder>,
}

impl FakeAgent {
    pub(super) async fn dial(channel: Channel) -> FakeAgent {
        FakeAgent::dial_with(channel, Vec::new()).await
    }

    /// Opens a session as an agent that announces support for these steps.
    pub(super) async fn dial_with(channel: Channel, steps: Vec<String>) -> FakeAgent {
        let facts = v1::MemberFacts {
            endpoints: vec![v1::Endpoint {
                network: "default".into(),
                host: "127.0.0.1".into(),
                port: 54321,
            }],
            postgres_version: "16.4".into(),
            postgres_up: true,
            system_identifier: "7".into(),
            config: Some(Default::default()),
            replication: true,
            steps,
            ..Default::default()
        };
        let (hand, welcome) = FakeAgent::dial_as(channel, facts).await.unwrap();
        assert_eq!((welcome.agent.as_str(), welcome.epoch), ("vn-1", 1));
        hand
    }

    /// Opens a session with these facts. The channel's client certificate determines which agent this is.
    pub(super) async fn dial_as(
        channel: Channel,
        facts: v1::MemberFacts,
    ) -> Result<(FakeAgent, Welcome), Status> {
        let (up, requests) = mpsc::channel(16);
        let hello = Hello { boot_id: id(), facts: Some(facts), ..Default::default() };
        up.send(session_request(Up::Hello(hello))).await.unwrap();
        let mut agent = AgentServiceClient::new(channel);
        let mut down = agent.session(ReceiverStream::new(requests)).await?.into_inner();
        let first = tokio::time::timeout(TIMEOUT, down.message()).await;
        let Some(Down::Welcome(welcome)) =
            first.expect("the registry sent no message in time")?.unwrap().message
        else {
            panic!("the session's first message is not a Welcome")
        };
        let waiting = VecDeque::new();
        Ok((FakeAgent { up, down, waiting }, welcome))
    }

    pub(super) async fn next(&mut self) -> Down {
        let next = tokio::time::timeout(TIMEOUT, self.down.message())
            .await
            .expect("the registry sent no message in time");
        next.unwrap().unwrap().message.unwrap()
    }

    pub(super) async fn order(&mut self) -> v1::StepOrder {
        if let Some(order) = self.waiting.pop_front() {
            return order;
        }
        loop {
            if let Down::Order(order) = self.next().await {
                return order;
            }
        }
    }

    pub(super) async fn report(&mut self, order: &v1::StepOrder, outcome: Outcome, epoch: u64) -> String {
        self.report_with(order, outcome, epoch, None).await
    }

    pub(super) async fn report_with(
        &mut self,
        order: &v1::StepOrder,
        outcome: Outcome,
        epoch: u64,
        result: Option<v1::step_report::Result>,
    ) -> String {
        let report = v1::StepReport {
            key: order.key.clone(),
            outcome: outcome as i32,
            epoch,
            schema_version: 3,
            result,
            ..Default::default()
        };
        self.up.send(session_request(Up::Report(report))).await.unwrap();
        loop {
            match self.next().await {
                Down::ReportAck(ack) => {
                    assert_eq!(ack.key, order.key);
                    return ack.refused;
                }
                Down::Order(next) => self.waiting.push_back(next),
                Down::Welcome(_) | Down::BeatAck(_) | Down::Records(_) | Down::FindingsAck(_) => {}
            }
        }
    }

    pub(super) async fn carry_out(&mut self, steps: &[&str]) {
        for step in steps {
            let order = self.order().await;
            assert_eq!(order.name, *step);
            assert_eq!(self.report(&order, Outcome::Done, order.epoch).await, "");
        }
    }
}

pub(super) fn session_request(message: Up) -> v1::SessionRequest {
    v1::SessionRequest { message: Some(message) }
}

pub(super) const ONBOARD: [&str; 7] =
    ["create_roles", "create_database", "open_doors", "migrate", "seed", "probe", "audit"];

/// A node with a connected agent and one tenant being onboarded.
pub(super) async fn onboarding(slug: &str) -> (TestNode, FakeAgent, v1::CreateTenantResponse) {
    onboarding_in(TestNode::founded().await, slug).await
}

/// Like `onboarding`, on a given node.
pub(super) async fn onboarding_in(
    world: TestNode,
    slug: &str,
) -> (TestNode, FakeAgent, v1::CreateTenantResponse) {
    let channel = join_agent(&world, "vn-1").await;
    let hand = FakeAgent::dial(channel).await;
    wait_for(&world, |state| {
        let mut members = state.groups.values().flat_map(|group| &group.members);
        members.any(|member| member.facts.postgres_up)
    })
    .await;
    let mut tenants = TenantServiceClient::new(world.channel_as(ADMIN));
    let created = tenants.create_tenant(wanted(slug)).await.unwrap().into_inner();
    (world, hand, created)
}

pub(super) async fn wait_for(world: &TestNode, holds: impl Fn(&reeve_domain::State) -> bool) {
    let comes_true = async {
        loop {
            let state = world.state();
            if holds(&state) {
                return;
            }
            let newer = world.node.consensus.wait_for_revision(state.revision.next());
            newer.await;
        }
    };
    tokio::time::timeout(TIMEOUT, comes_true).await.expect("the condition was not met in time");
}

pub(super) fn resolve(key: &str) -> v1::ResolveRequest {
    v1::ResolveRequest { claim: slug(key), ..Default::default() }
}
