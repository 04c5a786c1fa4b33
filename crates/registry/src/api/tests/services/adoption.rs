//! Tests of adoption through the API, with a fake agent.

use reeve_domain::values::Name;
use reeve_proto::v1::schema_service_client::SchemaServiceClient;
use reeve_proto::v1::session_request::{Beat, Message as Up};
use reeve_proto::v1::step_order::Input;
use reeve_proto::v1::step_report::{Outcome, Result as StepResult};
use reeve_proto::v1::tenant_service_client::TenantServiceClient;

use super::external::{facts, join_external};
use crate::api::tests::fake_agent::{FakeAgent, session_request, wait_for};
use crate::api::tests::*;

const DATABASE: &str = "Acme Shop";

/// A node whose external group `rds` has adopted `DATABASE` as the tenant acme.
async fn adopted() -> (TestNode, FakeAgent, TenantServiceClient<Channel>) {
    let node = TestNode::founded().await;
    let mut agent = join_external(&node, "rds-1").await;
    let folder = v1::FolderChannel { channel: "ehr".into(), newest_version: 3 };
    let facts = v1::MemberFacts {
        steps: ["take_over_database", "seal_database", "return_database"].map(str::to_owned).into(),
        schemas: Some(v1::SchemaSupport { folders: vec![folder] }),
        ..facts(String::new())
    };
    let beat = Beat { facts: Some(facts), ..Default::default() };
    agent.up.send(session_request(Up::Beat(beat))).await.unwrap();
    wait_for(&node, |state| !reeve_domain::schema::channel_names(state).is_empty()).await;

    let mut tenants = TenantServiceClient::new(node.channel_as(ADMIN));
    let request = v1::AdoptTenantRequest {
        request_id: id(),
        group: "rds".into(),
        database: DATABASE.into(),
        slug: "acme".into(),
        channel: "ehr".into(),
        ..Default::default()
    };
    let tenant = tenants.adopt_tenant(request).await.unwrap().into_inner().tenant.unwrap();
    assert_eq!(tenant.placement.unwrap().database, DATABASE);
    agent.carry_out(&["create_roles"]).await;
    let order = agent.order().await;
    assert!(matches!(&order.input, Some(Input::TakeOverDatabase(input)) if input.database == DATABASE));
    assert!(!order.tenant.as_ref().unwrap().may_drop_adopted);
    let result = Some(StepResult::DatabaseTakenOver(Default::default()));
    assert_eq!(agent.report_with(&order, Outcome::Done, order.epoch, result).await, "");
    agent.carry_out(&["probe", "audit"]).await;
    wait_for(&node, |state| state.open.is_empty()).await;
    (node, agent, tenants)
}

/// Answers the next question to the agent, and returns that question.
async fn answer(node: &TestNode, adoption: v1::AdoptionAnswer) -> v1::AdoptionQuestion {
    let agent = Name::parse("rds-1").unwrap();
    let asked = async {
        loop {
            if let Some(question) = node.node.usage.exchange(&agent, None).pop() {
                return question;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let question = tokio::time::timeout(TIMEOUT, asked).await.unwrap();
    let activity = v1::MemberActivity { adoption: Some(adoption), ..Default::default() };
    node.node.usage.exchange(&agent, [(question.id, activity)]);
    question.adoption.unwrap()
}

#[tokio::test]
async fn a_tenants_unpushed_channel_is_listed_when_no_agent_reports_its_folder() {
    let (node, agent, _) = adopted().await;
    let facts = v1::MemberFacts { schemas: Some(v1::SchemaSupport::default()), ..facts(String::new()) };
    let beat = Beat { facts: Some(facts), ..Default::default() };
    agent.up.send(session_request(Up::Beat(beat))).await.unwrap();
    wait_for(&node, |state| reeve_domain::schema::channel_names(state).is_empty()).await;

    let mut schemas = SchemaServiceClient::new(node.channel_as(ADMIN));
    let listed = schemas.list_schemas(v1::ListSchemasRequest::default()).await.unwrap().into_inner().schemas;
    let listed: Vec<_> = listed.iter().map(|one| (one.name.as_str(), one.pushed, one.tenant_count)).collect();
    assert_eq!(listed, [("ehr", false, 1)]);
}

#[tokio::test]
async fn a_deletion_names_the_adopted_database_and_may_drop_it() {
    let (_node, mut agent, mut tenants) = adopted().await;
    let request = v1::DeleteTenantRequest {
        request_id: id(),
        tenant: "acme".into(),
        confirm: "acme".into(),
        skip_backup: true,
        ..Default::default()
    };
    tenants.delete_tenant(request).await.unwrap();
    let spec = agent.order().await.tenant.unwrap();
    assert_eq!((spec.adopted_database.as_str(), spec.may_drop_adopted), (DATABASE, true));
}

#[tokio::test]
async fn every_database_gets_a_plan_and_the_agent_checks_only_those_that_can_be_adopted() {
    let (node, _agent, mut tenants) = adopted().await;
    let request = v1::GetAdoptionPlansRequest {
        group: "rds".into(),
        databases: ["postgres", "new", DATABASE, "unanswered"].map(str::to_owned).into(),
        ..Default::default()
    };
    let plans = vec![v1::AdoptionPlan { database: "new".into(), ..Default::default() }];
    let checked = v1::AdoptionAnswer { plans, ..Default::default() };
    let (response, question) = tokio::join!(tenants.get_adoption_plans(request), answer(&node, checked));
    assert_eq!(question.databases, ["new", "unanswered"]);
    let plans = response.unwrap().into_inner().plans;
    assert_eq!(Vec::from_iter(plans.iter().map(|plan| plan.obstacles.len())), [1, 0, 1, 1]);
}

#[tokio::test]
async fn only_the_old_logins_of_known_unsealed_tenants_are_listed() {
    let (node, _agent, mut tenants) = adopted().await;
    let acme = node.state().find_tenant("acme").unwrap().id.to_string();
    let login = |tenant: &str| v1::OldLogin { tenant_id: tenant.into(), ..Default::default() };
    let found =
        v1::AdoptionAnswer { old_logins: vec![login(&acme), login("t_0123456789ab")], ..Default::default() };
    let request = v1::ListOldLoginsRequest::default();
    let (response, _) = tokio::join!(tenants.list_old_logins(request), answer(&node, found));
    assert_eq!(response.unwrap().into_inner().old_logins, [login(&acme)]);
}

#[tokio::test]
async fn sealing_is_refused_until_the_old_logins_were_watched_for_a_whole_period() {
    let (node, _agent, mut tenants) = adopted().await;
    let acme = node.state().find_tenant("acme").unwrap().id.to_string();
    let now = crate::controllers::now(&node.state());
    let watched_for = |millis: u64| {
        let watch_start_time = Some(reeve_convert::time::timestamp(reeve_domain::Stamp(now.0 - millis)));
        let login = v1::OldLogin { tenant_id: acme.clone(), watch_start_time, ..Default::default() };
        v1::AdoptionAnswer { old_logins: vec![login], ..Default::default() }
    };
    let request = || v1::SealTenantRequest { request_id: id(), tenant: "acme".into(), ..Default::default() };

    let (response, _) = tokio::join!(tenants.seal_tenant(request()), answer(&node, watched_for(1_000)));
    let refusal = response.unwrap_err();
    assert_eq!(reason(&refusal), "CONSEQUENCES_NOT_ACCEPTED");
    assert!(refusal.message().contains("of watching are left"), "{refusal:?}");
    let (response, _) = tokio::join!(tenants.seal_tenant(request()), answer(&node, watched_for(300_000)));
    response.unwrap();
}
