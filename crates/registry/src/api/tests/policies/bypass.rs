//! A policy that forbids an action also refuses other calls that would have the same effect.

use reeve_proto::v1::backup_service_client::BackupServiceClient;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use reeve_proto::{Rpc, codec::Protobuf};

use super::*;

/// Builds a request from a JSON object and sends it. Sets a new `request_id` if the request has that field.
pub(in crate::api::tests) async fn call(
    who: &Channel,
    rpc: Rpc,
    fields: serde_json::Value,
) -> Result<(), Status> {
    let input = crate::api::tests::samples::request_type(rpc);
    let mut message = prost_reflect::DynamicMessage::deserialize(input, fields).unwrap();
    let _ = message.try_set_field_by_name("request_id", prost_reflect::Value::String(id()));
    send(who, rpc, message).await
}

/// Waits for the first response of a call, and ignores its content.
pub(in crate::api::tests) async fn send(
    who: &Channel,
    rpc: Rpc,
    message: impl prost::Message + 'static,
) -> Result<(), Status> {
    let mut grpc = tonic::client::Grpc::new(who.clone());
    grpc.ready().await.unwrap();
    let (request, path) = (tonic::Request::new(message), rpc.path().parse().unwrap());
    grpc.server_streaming(request, path, Protobuf::<_, ()>::default()).await.map(drop)
}

#[tokio::test]
async fn a_call_is_refused_if_a_policy_forbids_any_action_that_it_implies() {
    use serde_json::json;
    let fleet = Fleet::start().await;
    let region = json!({"region": {"name": "eu"}});
    call(&fleet.admin, Rpc::GroupCreateRegion, region).await.unwrap();
    let operation =
        fleet.world.state().operations.values().find(|known| known.slug.as_str() == "prod").cloned();
    let operation = operation.unwrap().id.to_string();
    let (prod, group, channel) =
        (json!({"tenant": "prod"}), json!({"group": "vn-1"}), json!({"channel": "ehr"}));
    let latest = json!({"backup": "latest"});
    let clone = json!({"tenant": "prod", "slug": "copy", "source": latest});
    let new =
        json!({"slug": "new", "labels": {"env": "prod"}, "regionPolicy": {"home": "vn"}, "schema": channel});
    let mut import = new.clone();
    import["import"] = json!({});
    let update =
        |mask: &str| json!({"tenant": {"slug": "prod", "limits": {"connections": 9}}, "updateMask": [mask]});
    let exec = json!({"channel": "ehr", "version": "v9"});
    let service = json!({"role": "ROLE_SERVICE", "name": "mine"});
    let standby = json!({"role": "ROLE_AGENT", "name": "vn-2", "region": "vn", "group": "vn-1"});
    let unmasked = json!({"tenant": "prod", "rules": {}});
    let mut unmasked_clone = clone.clone();
    unmasked_clone["rules"] = json!({});
    let recover = json!({"group": "vn-1", "toGroup": "vn-9", "confirm": "vn-1"});
    let cases = [
        ("tenant.suspend", Rpc::TenantSuspendTenant, prod.clone()),
        ("tenant.suspend", Rpc::TenantSuspendTenant, json!({"tenant": "prod", "validateOnly": true})),
        ("tenant.delete", Rpc::TenantUpdateTenant, update("labels")),
        ("tenant.set_labels", Rpc::TenantUpdateTenant, update("labels")),
        ("tenant.set_limits", Rpc::TenantUpdateTenant, update("limits")),
        ("tenant.create", Rpc::TenantCreateTenant, new),
        ("tenant.create", Rpc::TenantCreateTenant, import.clone()),
        ("tenant.import", Rpc::TenantCreateTenant, import),
        ("tenant.clone_masked", Rpc::MaskCloneMasked, unmasked_clone.clone()),
        ("tenant.clone", Rpc::MaskCloneMasked, unmasked_clone),
        ("tenant.export_masked", Rpc::MaskExportMasked, unmasked.clone()),
        ("tenant.export", Rpc::MaskExportMasked, unmasked),
        ("tenant.delete", Rpc::MaskSetCopyExpiry, json!({"tenant": "prod", "expireAfter": "9s"})),
        ("tenant.clone", Rpc::BackupCloneTenant, clone.clone()),
        ("tenant.create", Rpc::BackupCloneTenant, clone),
        ("tenant.restore", Rpc::BackupRestoreTenant, json!({"tenant": "prod", "source": latest})),
        ("tenant.unhold", Rpc::BackupSetLegalHold, prod.clone()),
        ("tenant.move_back", Rpc::BackupMoveTenantBack, prod.clone()),
        ("backup.set_policy", Rpc::BackupUpdatePolicy, json!({"policy": {"every": "0s"}})),
        ("tenant.move", Rpc::BackupDrainGroup, group.clone()),
        ("tenant.move", Rpc::BackupUpgradeGroup, json!({"group": "vn-1", "to": "vn-9"})),
        ("tenant.recover", Rpc::BackupRecoverGroup, recover),
        ("group.restart", Rpc::GroupRestartGroup, group),
        ("group.fence", Rpc::GroupFenceGroup, json!({"group": "vn-1", "confirm": "vn-1"})),
        ("tenant.migrate", Rpc::MigrationStartRollout, channel.clone()),
        ("tenant.export", Rpc::MigrationExecRollout, exec),
        ("schema.check_drift", Rpc::MigrationCheckDrift, channel),
        ("operation.retry", Rpc::OperationRetryOperation, json!({"operation": operation})),
        ("encryption.require", Rpc::EncryptionRequireEncryption, json!({"region": "vn"})),
        ("credential.read", Rpc::AccessCreateJoinToken, service.clone()),
        ("credential.read", Rpc::IdentityCreateApiToken, service),
        ("tenant.export", Rpc::AccessCreateJoinToken, standby),
        ("login.read_write", Rpc::LoginCreateReadWriteLogin, json!({"tenant": "prod", "reason": "r"})),
    ];
    let mut allowed = Vec::new();
    for (action, rpc, fields) in cases {
        fleet.apply("p", &forbid_on_prod(action)).await;
        let result = call(&fleet.admin, rpc, fields).await;
        if !result.as_ref().is_err_and(|status| {
            status.message().contains(&format!("policy p forbids you the action {action}"))
        }) {
            allowed.push((action, rpc, result));
        }
    }
    assert!(allowed.is_empty(), "{allowed:#?}");

    fleet.apply("p", &forbid_on_prod("key.export").replace(IS_PROD, "true")).await;
    assert_refused(send(&fleet.admin, Rpc::KeyExportKeyRing, ()).await, "p");

    // A call is allowed if it does not affect the protected tenant. A label change is allowed if the policy still
    // protects the tenant afterwards.
    fleet.apply("p", &forbid_on_prod("credential.read")).await;
    enrol(&fleet.world, v1::Role::Service, "of-dev", &["dev"]).await;
    let more = labels("prod").into_iter().chain([("tier".to_owned(), "gold".to_owned())]);
    relabel(&fleet.admin, "prod", more.collect()).await.unwrap();

    for condition in [r#"resource.region == "vn""#, r#"resource.region == "eu""#] {
        let action = if condition.contains("vn") { "tenant.export" } else { "tenant.move" };
        fleet.apply("p", &forbid_on_prod(action).replace(IS_PROD, condition)).await;
        let moved = call(&fleet.admin, Rpc::BackupMoveTenant, json!({"tenant": "prod", "to": "eu"})).await;
        assert_refused(moved, "p");
    }
    fleet.apply("p", &forbid_on_prod("tenant.export").replace(IS_PROD, r#"resource.slug == "prod""#)).await;
    let clone = v1::CloneTenantRequest {
        request_id: id(),
        tenant: "prod".into(),
        slug: "copy".into(),
        source: Some(v1::RestoreSource { source: Some(v1::restore_source::Source::Backup("latest".into())) }),
        ..Default::default()
    };
    assert_refused(BackupServiceClient::new(fleet.admin.clone()).clone_tenant(clone).await, "p");
}

#[tokio::test]
async fn a_forbidden_credential_read_is_refused_and_audited() {
    let fleet = Fleet::start().await;
    let service = fleet.person(v1::Role::Service, "ehr").await;
    fleet.apply("p", &forbid_on_prod("credential.read")).await;
    let mut resolver = ResolverServiceClient::new(service);
    let password = |slug| v1::GetCredentialRequest { tenant_id: fleet.id_of(slug), ..Default::default() };
    resolver.get_credential(password("dev")).await.unwrap();
    let before = fleet.world.state().heads["fleet"].sequence;
    for _ in 0..20 {
        assert_refused(resolver.get_credential(password("prod")).await, "p");
    }
    let anonymous = send(&fleet.world.channel_as_nobody(), Rpc::TenantListTenants, ()).await;
    assert_eq!(reason(&anonymous.unwrap_err()), "UNAUTHENTICATED");

    wait_for(&fleet.world, |state| state.heads["fleet"].sequence >= before + 2).await;
    let log = records(&fleet.admin, "fleet").await.unwrap();
    let refused =
        log.iter().filter(|record| record.outcome == "refused" && !record.reason.contains("more within"));
    let mut refused: Vec<String> = refused
        .inspect(|record| assert!(!record.personal.is_empty(), "the address is recorded"))
        .map(|record| format!("{} {} {} {}", record.actor, record.action, record.resource, record.reason))
        .collect();
    refused.sort();
    assert_eq!(
        refused,
        [
            "anonymous call.refused action/tenant.read ListTenants: UNAUTHENTICATED: a certificate of this cluster is needed",
            "spiffe://hospital/svc/ehr call.refused action/credential.read GetCredential: \
             PERMISSION_DENIED: policy p forbids you the action credential.read",
        ]
    );
}
