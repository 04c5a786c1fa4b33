//! A fake agent that runs no PostgreSQL. It reports every step of an operation as done without running it. New tenants
//! therefore become active, and clients can resolve them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::v1::session_request::{Beat, Hello, Message as Up};
use reeve_client::v1::session_response::Message as Down;
use reeve_client::v1::step_report::Outcome;
use reeve_client::v1::{
    CreateRegionRequest, Endpoint, HeldRecord, ListGroupsRequest, MemberFacts, Region, Role, SessionRequest,
    StepOrder, StepReport, member,
};
use reeve_client::{KeyRequest, grpc::Api, join};
use reeve_convert::signed_record;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::fleet::Fleet;
use crate::poll::until;

const BEAT: Duration = Duration::from_secs(1);
const DIAL_AGAIN: Duration = Duration::from_millis(200);
/// The reported PostgreSQL port. Nothing listens there, and nothing connects to it.
const PORT: u32 = 5432;

/// The maximum number of fake agents. Each has its own group, and all groups must fit on one page of `ListGroups`.
const HANDS_MAX: u32 = 1_000;
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The revision of each signed record that the agent has received, keyed by the record's subject. Like a real agent,
/// the fake agent reports these revisions when it reconnects, so that the registry does not send the records again.
type RecordRevisions = BTreeMap<String, u64>;

/// Creates a region with `count` fake agents, each in its own group. They run until the returned set is dropped.
///
/// If the fleet was started without schema channels, they take tenants of any channel that was not pushed.
pub async fn region(fleet: &Fleet, region: &str, count: usize) -> Result<JoinSet<()>> {
    ensure!(count <= HANDS_MAX as usize, "{count} fake agents; at most {HANDS_MAX} are supported");
    let order = CreateRegionRequest {
        request_id: reeve_client::request_id(),
        region: Some(Region { name: region.to_owned(), ..Default::default() }),
        ..Default::default()
    };
    fleet.api().groups().create_region(order).await?;
    let mut hands = JoinSet::new();
    for number in 1..=count {
        let api = enlist(fleet, &format!("{region}-{number}"), region).await?;
        hands.spawn(work(api, facts(!fleet.schemas.is_empty())));
    }
    until("every group to be ready", READY_TIMEOUT, async || {
        let listed = fleet
            .api()
            .groups()
            .list_groups(ListGroupsRequest { page_size: HANDS_MAX, ..Default::default() })
            .await?;
        let groups = listed.into_inner().groups;
        let ready = groups
            .iter()
            .filter(|group| group.region == region)
            .flat_map(|group| &group.members)
            .filter(|member| member.state() == member::State::Ready)
            .count();
        Ok((ready == count).then_some(()))
    })
    .await?;
    Ok(hands)
}

/// Joins the cluster with a join token, as a real agent does.
async fn enlist(fleet: &Fleet, name: &str, region: &str) -> Result<Api> {
    let token = fleet.token(Role::Agent, name, region, &[]).await?;
    let (own, postgres) = (KeyRequest::generate()?, KeyRequest::generate()?);
    let hosts = ["127.0.0.1".to_owned()];
    let joined = join::join_agent(&fleet.addresses(), &token, &own, &postgres, &hosts).await?;
    Ok(Api::connect(&fleet.addresses(), &joined.identity.credentials)?)
}

/// Runs the agent's sessions until the task is aborted.
async fn work(api: Api, facts: MemberFacts) {
    let mut held = RecordRevisions::new();
    loop {
        // A session ends when its node stops, so reconnect.
        let _ = session(&api, &facts, &mut held).await;
        tokio::time::sleep(DIAL_AGAIN).await;
    }
}

async fn session(api: &Api, facts: &MemberFacts, held: &mut RecordRevisions) -> Result<()> {
    let (up, outbound) = mpsc::unbounded_channel();
    up.send(session_request(Up::Hello(hello(facts, held))))?;
    let dialled = api.agents().session(UnboundedReceiverStream::new(outbound)).await?;
    let mut inbound = dialled.into_inner();
    let mut beat = tokio::time::interval(BEAT);
    let mut sequence = 0;
    loop {
        tokio::select! {
            received = inbound.message() => match received?.and_then(|received| received.message) {
                Some(Down::Order(order)) => up.send(session_request(Up::Report(done(order))))?,
                Some(Down::Records(handed)) => {
                    for signed in handed.records {
                        let statement = signed_record::read(&signed.into())?;
                        held.insert(statement.body.subject().to_string(), statement.revision.0);
                    }
                }
                Some(_) => {}
                None => return Ok(()),
            },
            _ = beat.tick() => {
                sequence += 1;
                up.send(session_request(Up::Beat(Beat { sequence, facts: Some(facts.clone()), ..Default::default() })))?;
            }
        }
    }
}

fn session_request(message: Up) -> SessionRequest {
    SessionRequest { message: Some(message) }
}

fn hello(facts: &MemberFacts, held: &RecordRevisions) -> Hello {
    let record = |(subject, revision): (&String, &u64)| HeldRecord {
        subject: subject.clone(),
        revision: *revision,
        gone: false,
    };
    Hello {
        held_records: held.iter().map(record).collect(),
        boot_id: reeve_client::request_id(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        facts: Some(facts.clone()),
        ..Default::default()
    }
}

fn facts(fetches_channels: bool) -> MemberFacts {
    MemberFacts {
        endpoints: vec![Endpoint { network: "default".to_owned(), host: "127.0.0.1".to_owned(), port: PORT }],
        postgres_version: "16.4".to_owned(),
        postgres_up: true,
        system_identifier: "1".to_owned(),
        schemas: fetches_channels.then(Default::default),
        // The registry refuses to rotate its keys unless every agent reports this capability.
        steps: vec!["keys".to_owned()],
        ..Default::default()
    }
}

fn done(order: StepOrder) -> StepReport {
    StepReport {
        key: order.key,
        outcome: Outcome::Done.into(),
        epoch: order.epoch,
        schema_version: 1,
        ..Default::default()
    }
}
