//! Tests of the safeguards that no policy can override.

use reeve_proto::Rpc;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use serde_json::json;

use super::bypass::{call, send};
use super::*;
use crate::api::tests::fake_agent::resolve;

#[tokio::test]
async fn the_last_admin_cannot_be_locked_out() {
    let world = TestNode::founded().await;
    let (ann, bob) = (world.channel_as(ADMIN), enrol(&world, v1::Role::Admin, "bob", &[]).await);
    let refused = apply(&bob, "all", "forbid (principal, action, resource);").await.unwrap_err();
    assert!(refused.message().contains("would lock you out"), "{refused:?}");

    apply(&bob, "not-ann", r#"forbid (principal == Person::"ann", action, resource);"#).await.unwrap();
    assert_refused(remove(&ann, "not-ann").await, "not-ann");
    assert_refused(send(&ann, Rpc::PolicyListPolicies, ()).await, "not-ann");
    send(&ann, Rpc::AccessWhoAmI, ()).await.unwrap();
    call(&ann, Rpc::AccessRenewCertificate, json!({"csrPem": request().csr_pem})).await.unwrap();

    let id = "spiffe://hospital/person/bob";
    call(&bob, Rpc::AccessRevokePrincipal, json!({"principalId": id, "confirm": id})).await.unwrap();
    assert_refused(send(&ann, Rpc::ClusterGetCluster, ()).await, "not-ann");
    send(&ann, Rpc::PolicyListPolicies, ()).await.unwrap();
    remove(&ann, "not-ann").await.unwrap();
    send(&ann, Rpc::ClusterGetCluster, ()).await.unwrap();
}

#[tokio::test]
async fn no_policy_widens_a_services_scope_or_stops_an_agent() {
    let mut fleet = Fleet::start().await;
    let mut resolver =
        ResolverServiceClient::new(enrol(&fleet.world, v1::Role::Service, "of-dev", &["dev"]).await);
    let refused = apply(&fleet.admin, "wide", "permit (principal, action, resource);").await.unwrap_err();
    assert_eq!(reason(&refused), "BAD_FIELD");
    let only_prod = r#"forbid (principal is Service, action, resource) unless { resource.slug == "prod" };"#;
    fleet.apply("wide", only_prod).await;
    assert_eq!(reason(&resolver.resolve(resolve("prod")).await.unwrap_err()), "TENANT_NOT_FOUND");
    let password = v1::GetCredentialRequest { tenant_id: fleet.id_of("prod"), ..Default::default() };
    assert_eq!(reason(&resolver.get_credential(password.clone()).await.unwrap_err()), "TENANT_NOT_FOUND");

    let only_admins = r#"forbid (principal, action, resource) unless { principal in Role::"admin" };"#;
    fleet.apply("admins", only_admins).await;
    TenantServiceClient::new(fleet.admin.clone()).create_tenant(wanted("third")).await.unwrap();
    fleet.agent.carry_out(&ONBOARD).await;
    let agent = fleet.world.channel_as("spiffe://hospital/agent/vn-1");
    ResolverServiceClient::new(agent).get_credential(password).await.unwrap();
}

#[tokio::test]
async fn the_leader_checks_each_proposal_against_the_policies_again() {
    use reeve_domain::access::role::Action;
    use reeve_domain::{Command, Refusal, TenantId};

    use crate::policy::{self, Caller};

    let fleet = Fleet::start().await;
    let spiffe = reeve_pki::SpiffeId::parse(ADMIN).unwrap();
    let caller = Caller::new(Some(spiffe), None, fleet.world.address);
    let tenant = TenantId::parse(&fleet.id_of("prod")).unwrap();
    let command = Command::SuspendTenant { tenant: tenant.clone(), etag: String::new() };
    // Proposes the command after checking it against the policies in `state`. Pass an old `state` to simulate a
    // lagging node. Set `evaluates` to false to simulate a faulty node that skips the check.
    let propose = async |state: reeve_domain::State, evaluates: bool| {
        let mut permit = policy::decide(&state, &caller, Action::ChangeTenant, Some(&tenant)).unwrap();
        if evaluates {
            permit.check_policies(&state, Rpc::TenantSuspendTenant, &command).unwrap();
        }
        let committed = policy::propose(&fleet.world.node, permit, command.clone(), TIMEOUT).await;
        committed.unwrap().outcome.unwrap_err()
    };
    let without_policies = fleet.world.state();
    fleet.apply("p", &forbid_on_prod("tenant.suspend").replace("env=prod", "env=dev")).await;
    assert_eq!(propose(without_policies, true).await, Refusal::PolicyChanged);
    assert!(propose(fleet.world.state(), false).await.to_string().contains("not evaluated"));

    let before_relabelling = fleet.world.state();
    relabel(&fleet.admin, "prod", labels("dev")).await.unwrap();
    assert!(propose(before_relabelling, true).await.to_string().starts_with("policy p forbids"));

    let rule = forbid_on_prod("tenant.suspend").replace(IS_PROD, "!context.approved");
    fleet.apply("p", &rule).await;
    assert_eq!(
        propose(fleet.world.state(), true).await,
        Refusal::PolicyChanged,
        "the proposal has no approval"
    );
}
