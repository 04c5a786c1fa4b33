//! A dry run changes nothing, reports what would change, and leaves its request id usable.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::FileDescriptorSet;
use reeve_proto::Rpc;
use reeve_proto::v1::alert_service_client::AlertServiceClient;
use reeve_proto::v1::cluster_service_client::ClusterServiceClient;
use reeve_proto::v1::database_service_client::DatabaseServiceClient;
use reeve_proto::v1::group_service_client::GroupServiceClient;
use reeve_proto::v1::migration_service_client::MigrationServiceClient;
use reeve_proto::v1::operation_service_client::OperationServiceClient;
use reeve_proto::v1::schema_service_client::SchemaServiceClient;
use reeve_proto::v1::step_report::Outcome;
use reeve_proto::v1::tenant_service_client::TenantServiceClient;

use super::fake_agent::{ONBOARD, onboarding, wait_for};
use super::*;
use crate::policy;

/// The name prefixes of read-only calls.
const READ_VERBS: [&str; 9] =
    ["Get", "List", "Resolve", "BatchResolve", "Watch", "Wait", "Tail", "WhoAmI", "Empty"];
/// Writes that have no dry run, and why.
const NOT_TRIED: &[(&str, &str)] = &[
    ("AgentService/SyncReplication", "a program's: what its PostgreSQL is doing"),
    ("AgentService/SyncAuditLog", "a program's: what happened in its PostgreSQL"),
    ("LoginService/SyncLogins", "a program's: which logins work"),
    ("LoginService/CreateReadOnlyLogin", "only the primary knows whether it would work"),
    ("LoginService/CreateReadWriteLogin", "only the primary knows whether it would work"),
    ("LoginService/ReleaseLogin", "it ends only what the caller has asked for"),
    ("AgentService/SyncStreams", "a program's: what its streams have sent"),
    ("KeyService/ExportKeyRing", "it changes nothing"),
    ("KeyService/SyncStoreKeys", "a program's: what it wrote to a store"),
    ("KeyService/RewrapBackupKeys", "a program's: it changes nothing"),
    ("CaService/CheckCertificate", "a program's: which roots it trusts"),
    ("IntegrityService/SyncIntegrity", "a program's: what it has found"),
    ("IntegrityService/CheckIntegrity", "a check only reads"),
    ("UsageService/ReadErrors", "it only reads"),
    ("UsageService/SyncUsage", "a program's: what it has measured"),
    ("UsageService/CancelSession", "GetActivity shows what it would cancel"),
    ("ClusterService/SaveSnapshot", "a copy changes nothing; the audit log says who took it"),
    ("ClusterService/JoinNode", "a program's: its token is good for one certificate"),
    ("ClusterService/RenewNode", "a program's: nothing but a certificate comes of it"),
    ("AccessService/Enroll", "a token is good for one certificate"),
    ("IdentityService/SignOut", "the caller's own session"),
    ("IdentityService/CheckSession", "the caller's own session"),
    ("IdentityService/CreateSignInLink", "the caller's own session"),
    ("IdentityService/RedeemSignInLink", "the caller's own session"),
    ("IdentityService/StartDeviceSignIn", "the caller's own session"),
    ("IdentityService/FinishDeviceSignIn", "the caller's own session"),
    ("IdentityService/StartBrowserSignIn", "the caller's own session"),
    ("IdentityService/FinishBrowserSignIn", "the caller's own session"),
    ("IdentityService/BackChannelLogout", "the identity provider's"),
    ("AccessService/RenewCertificate", "nothing but a certificate comes of it"),
    ("AgentService/Join", "a program's: its token is good for one certificate"),
    ("AgentService/Renew", "a program's: nothing but a certificate comes of it"),
    ("AgentService/Session", "a program's: what an agent has seen and done"),
    ("ResolverService/AcknowledgeCredential", "a program's: what it holds"),
    ("AgentService/SyncStores", "a program's: what it has tested and copied"),
    ("AgentService/SyncMove", "a program's: whether it holds a tenant's clients"),
    ("AgentService/SyncWalArchive", "a program's: what its WAL archive holds"),
];

fn name(rpc: Rpc) -> &'static str {
    rpc.path().trim_start_matches("/reeve.v1.")
}

/// All calls whose request has `validate_only`.
pub(super) fn tried() -> BTreeSet<&'static str> {
    let set = FileDescriptorSet::decode(reeve_proto::DESCRIPTORS).unwrap();
    let is_tried = |rpc: &&Rpc| {
        let (service, method) = name(**rpc).split_once('/').unwrap();
        let files = || set.file.iter().filter(|file| file.package() == "reeve.v1");
        let services = files().flat_map(|file| &file.service);
        let mut methods = services.filter(|s| s.name() == service).flat_map(|s| &s.method);
        let input = methods.find(|m| m.name() == method).unwrap().input_type();
        let mut messages = files().flat_map(|file| &file.message_type);
        let request = messages.find(|m| input == format!(".reeve.v1.{}", m.name())).unwrap();
        request.field.iter().any(|field| field.name() == "validate_only")
    };
    Rpc::ALL.iter().filter(is_tried).map(|rpc| name(*rpc)).collect()
}

#[test]
fn every_change_can_be_tried_or_says_why_not() {
    let tried = tried();
    for rpc in Rpc::ALL {
        let name = name(*rpc);
        let (_, method) = name.split_once('/').unwrap();
        let is_read_only = READ_VERBS.iter().any(|verb| method.starts_with(verb));
        let is_excused = NOT_TRIED.iter().any(|(call, _)| *call == name);
        assert_eq!(
            tried.contains(name),
            !is_read_only && !is_excused,
            "{name}: give its request validate_only, or say here why it has none"
        );
        // Writes must reject unknown fields: an ignored field could be `validate_only`.
        let is_read_whole = policy::is_change(policy::action(*rpc));
        assert!(is_read_whole || !tried.contains(name), "{name} is not read as a change");
        assert!(!is_read_whole || !is_read_only, "{name} is read as a change, and is named like a look");
    }
    for (call, why) in NOT_TRIED {
        assert!(Rpc::ALL.iter().any(|rpc| name(*rpc) == *call), "{call} ({why}) is no call");
    }
}

/// Does a dry run, then the real call with the same request id. Returns both responses.
macro_rules! try_and_mean {
    ($world:expr, $seen:expr, $client:ident.$call:ident($request:expr)) => {
        // Unoptimized, the values of all calls in one frame would overflow the stack.
        Box::pin(async {
            let mut request = $request;
            request.request_id = id();
            request.validate_only = true;
            let before = $world.node.consensus.published();
            let would = $client.$call(request.clone()).await.unwrap().into_inner();
            let after = $world.node.consensus.published();
            assert_eq!(
                (after.applied_index, after.state.hash()),
                (before.applied_index, before.state.hash()),
                "{} was only tried",
                stringify!($call)
            );
            request.validate_only = false;
            let did = $client.$call(request.clone()).await.unwrap().into_inner();
            let changed = $world.state();
            assert!(changed.revision > after.state.revision, "{} was meant", stringify!($call));
            request.validate_only = true;
            // The request was executed under this id, so it gets its original response.
            assert!($client.$call(request).await.is_ok());
            $seen.insert(stringify!($call));
            (would, did)
        })
        .await
    };
}
pub(super) use try_and_mean;

#[tokio::test]
async fn what_was_only_tried_changes_nothing_and_can_be_meant_under_the_same_id() {
    let (world, mut hand, _) = onboarding("allowed").await;
    hand.carry_out(&ONBOARD).await;
    let mut seen = BTreeSet::new();
    let mut tenants = TenantServiceClient::new(world.channel_as(ADMIN));
    for slug in ["rotated", "scanned", "deleted"] {
        tenants.create_tenant(wanted(slug)).await.unwrap();
        hand.carry_out(&ONBOARD).await;
    }
    wait_for(&world, |state| state.open.is_empty()).await;
    enrol(&world, v1::Role::Service, "ehr", &[]).await;

    let (_, made) = try_and_mean!(world, seen, tenants.create_tenant(wanted("hue")));
    let operation = made.operation.unwrap().id;
    assert_eq!(hand.order().await.name, "create_roles");
    let mut operations = OperationServiceClient::new(world.channel_as(ADMIN));
    let cancel = v1::CancelOperationRequest { operation: operation.clone(), ..Default::default() };
    let (would, _) = try_and_mean!(world, seen, operations.cancel_operation(cancel));
    assert_eq!(would.operation.unwrap().state(), v1::operation::State::Undoing);
    let undo = hand.order().await;
    assert_eq!(hand.report(&undo, Outcome::Failed, undo.epoch).await, "");
    let retry = v1::RetryOperationRequest { operation, ..Default::default() };
    try_and_mean!(world, seen, operations.retry_operation(retry));
    let limits = v1::SetOperationLimitsRequest {
        limits: Some(v1::OperationLimits { per_server: 9, per_region: 65 }),
        ..Default::default()
    };
    let (would, did) = try_and_mean!(world, seen, operations.set_operation_limits(limits));
    assert_eq!(would, did);

    let update = v1::UpdateTenantRequest {
        tenant: Some(v1::Tenant {
            slug: "allowed".into(),
            display_name: "Allowed".into(),
            ..Default::default()
        }),
        update_mask: vec!["display_name".into()],
        ..Default::default()
    };
    let (would, did) = try_and_mean!(world, seen, tenants.update_tenant(update));
    assert_eq!(would.tenant.unwrap().display_name, "Allowed");
    assert_eq!(would.revision, did.revision);
    let suspend = v1::SuspendTenantRequest { tenant: "allowed".into(), ..Default::default() };
    let (would, _) = try_and_mean!(world, seen, tenants.suspend_tenant(suspend));
    assert_eq!(would.tenant.unwrap().state(), v1::tenant::State::Suspended);
    let resume = v1::ResumeTenantRequest { tenant: "allowed".into(), ..Default::default() };
    try_and_mean!(world, seen, tenants.resume_tenant(resume));
    let allow = v1::SetAllowlistRequest {
        tenant: "allowed".into(),
        allowlist_cidrs: vec!["10.0.0.0/8".into()],
        ..Default::default()
    };
    let (would, did) = try_and_mean!(world, seen, tenants.set_allowlist(allow));
    let kind = |operation: Option<v1::Operation>| operation.unwrap().kind();
    assert_eq!(kind(would.operation), kind(did.operation));
    let delete =
        v1::DeleteTenantRequest { tenant: "deleted".into(), confirm: "deleted".into(), ..Default::default() };
    try_and_mean!(world, seen, tenants.delete_tenant(delete));

    let mut databases = DatabaseServiceClient::new(world.channel_as(ADMIN));
    let rotate = v1::RotateCredentialRequest { tenant: "rotated".into(), ..Default::default() };
    try_and_mean!(world, seen, databases.rotate_credential(rotate));
    let scan = v1::ScanIsolationRequest { tenant: "scanned".into(), ..Default::default() };
    try_and_mean!(world, seen, databases.scan_isolation(scan));

    let mut groups = GroupServiceClient::new(world.channel_as(ADMIN));
    let region = v1::CreateRegionRequest {
        region: Some(v1::Region { name: "eu".into(), ..Default::default() }),
        ..Default::default()
    };
    let (would, did) = try_and_mean!(world, seen, groups.create_region(region));
    assert_eq!(would, did);
    let fence = v1::FenceGroupRequest { group: "vn-1".into(), confirm: "vn-1".into(), ..Default::default() };
    let (would, _) = try_and_mean!(world, seen, groups.fence_group(fence));
    assert!(would.group.unwrap().fenced);
    let unfence = v1::UnfenceGroupRequest { group: "vn-1".into(), ..Default::default() };
    try_and_mean!(world, seen, groups.unfence_group(unfence));
    for cordoned in [true, false] {
        let cordon = v1::CordonGroupRequest { group: "vn-1".into(), cordoned, ..Default::default() };
        let (would, _) = try_and_mean!(world, seen, groups.cordon_group(cordon));
        assert_eq!(would.group.unwrap().cordoned, cordoned);
    }
    let mut encryption = v1::encryption_service_client::EncryptionServiceClient::new(world.channel_as(ADMIN));
    let attest =
        v1::AttestEncryptionRequest { member: "vn-1".into(), evidence: "vol-1".into(), ..Default::default() };
    try_and_mean!(world, seen, encryption.attest_encryption(attest));
    let require = v1::RequireEncryptionRequest { tenant: "scanned".into(), ..Default::default() };
    try_and_mean!(world, seen, encryption.require_encryption(require));
    let mut webhooks = v1::webhook_service_client::WebhookServiceClient::new(world.channel_as(ADMIN));
    let allow = v1::ChangeAllowedHostsRequest { add: vec!["loopback".into()], ..Default::default() };
    try_and_mean!(world, seen, webhooks.change_allowed_hosts(allow));
    let endpoint = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let create = v1::CreateWebhookRequest {
        name: "billing".into(),
        url: format!("http://{}/", endpoint.local_addr().unwrap()),
        ..Default::default()
    };
    std::thread::spawn(move || drop(endpoint.accept()));
    let (would, _) = try_and_mean!(world, seen, webhooks.create_webhook(create));
    assert_eq!(would.secret_key, "");
    let test = v1::TestWebhookRequest { name: "billing".into(), ..Default::default() };
    try_and_mean!(world, seen, webhooks.test_webhook(test));
    let replay = v1::ReplayWebhookRequest {
        name: "billing".into(),
        since: Some(Default::default()),
        ..Default::default()
    };
    try_and_mean!(world, seen, webhooks.replay_webhook(replay));
    let update =
        v1::UpdateWebhookRequest { name: "billing".into(), rotate_secret: true, ..Default::default() };
    let (would, _) = try_and_mean!(world, seen, webhooks.update_webhook(update));
    assert_eq!(would.secret_key, "");
    let remove = v1::RemoveWebhookRequest { name: "billing".into(), ..Default::default() };
    try_and_mean!(world, seen, webhooks.remove_webhook(remove));
    let mut checkpoints =
        v1::checkpoint_service_client::CheckpointServiceClient::new(world.channel_as(ADMIN));
    let settings = v1::UpdateCheckpointSettingsRequest { retention_days: 3_653, ..Default::default() };
    try_and_mean!(world, seen, checkpoints.update_checkpoint_settings(settings));
    let create = v1::CreateCheckpointRequest { request_id: id(), validate_only: true };
    let refused = checkpoints.create_checkpoint(create).await.unwrap_err();
    assert_eq!(reason(&refused), "STORE_NOT_FOUND");
    seen.insert("create_checkpoint");
    let mut ca = v1::ca_service_client::CaServiceClient::new(world.channel_as(ADMIN));
    let renew = v1::RenewCaRequest { keep_key: true, ..Default::default() };
    try_and_mean!(world, seen, ca.renew_ca(renew));
    let start = v1::RotateCaRequest { step: v1::rotate_ca_request::Step::Start as i32, ..Default::default() };
    try_and_mean!(world, seen, ca.rotate_ca(start));
    let offline = v1::SetOfflineLimitRequest {
        group: "vn-1".into(),
        limit: Some(prost_types::Duration { seconds: 60, nanos: 0 }),
        ..Default::default()
    };
    let (would, _) = try_and_mean!(world, seen, groups.set_offline_limit(offline));
    assert_eq!(would.group.unwrap().offline_limit.unwrap().seconds, 60);
    let configure = v1::UpdateGroupConfigRequest {
        group: "vn-1".into(),
        set: vec![v1::PostgresSetting { name: "work_mem".into(), value: "8MB".into(), revision: 0 }],
        ..Default::default()
    };
    let (would, _) = try_and_mean!(world, seen, groups.update_group_config(configure));
    assert_eq!(would.config.unwrap().settings[0].value, "8MB");
    let restart = v1::RestartGroupRequest { group: "vn-1".into(), ..Default::default() };
    try_and_mean!(world, seen, groups.restart_group(restart));
    super::services::replication::join_standby(&world, "vn-2").await;
    let durability = v1::ManageReplicationRequest {
        group: "vn-1".into(),
        action: Some(v1::manage_replication_request::Action::SetDurability(v1::Durability::Async.into())),
        ..Default::default()
    };
    let (would, _) = try_and_mean!(world, seen, groups.manage_replication(durability));
    assert_eq!(would.status.unwrap().durability(), v1::Durability::Async);

    let mut schemas = SchemaServiceClient::new(world.channel_as(ADMIN));
    let upload = v1::UploadSchemaChunksRequest { chunks: vec![vec![1]], ..Default::default() };
    let push = super::services::schema::push_of(&upload.chunks);
    let channel = push.channel.clone();
    try_and_mean!(world, seen, schemas.upload_schema_chunks(upload));
    let (would, did) = try_and_mean!(world, seen, schemas.push_schema(push));
    assert_eq!(would.added_versions, did.added_versions);
    let unused =
        v1::PushSchemaRequest { channel: "unused".into(), ..super::services::schema::push_of(&[vec![1]]) };
    try_and_mean!(world, seen, schemas.push_schema(unused));
    let delete = v1::DeleteSchemaRequest { channel: "unused".into(), ..Default::default() };
    try_and_mean!(world, seen, schemas.delete_schema(delete));

    let mut migrations = MigrationServiceClient::new(world.channel_as(ADMIN));
    let pin = v1::PinTenantRequest { tenant: "allowed".into(), ..Default::default() };
    try_and_mean!(world, seen, migrations.pin_tenant(pin));
    let check = v1::CheckDriftRequest { channel: channel.clone(), ..Default::default() };
    try_and_mean!(world, seen, migrations.check_drift(check));
    let start = v1::StartRolloutRequest { channel: channel.clone(), ..Default::default() };
    try_and_mean!(world, seen, migrations.start_rollout(start));
    let exec = v1::ExecRolloutRequest {
        channel: "code".into(),
        version: "1.0".into(),
        template: super::services::schema::push_of(&[vec![1]]).versions[0].file.clone(),
        ..Default::default()
    };
    let (would, did) = try_and_mean!(world, seen, migrations.exec_rollout(exec));
    assert!(would.rollout.unwrap().exec && did.rollout.unwrap().to_version == 1);
    let again = v1::BuildTemplateRequest {
        request_id: id(),
        channel: "code".into(),
        version: "1.0".into(),
        validate_only: true,
        ..Default::default()
    };
    let refused = migrations.build_template(again).await.unwrap_err();
    assert_eq!(reason(&refused), "BAD_FIELD");
    seen.extend(["build_template"]);
    // That rollout has ended, and the tenants' own channel is not pushed. A dry run is refused too.
    let pause = v1::ManageRolloutRequest {
        request_id: id(),
        rollout: channel,
        action: v1::manage_rollout_request::Action::Pause.into(),
        validate_only: true,
        ..Default::default()
    };
    let refused = migrations.manage_rollout(pause).await.unwrap_err();
    assert_eq!(reason(&refused), "WRONG_STATE");
    let migrate = v1::MigrateTenantRequest {
        request_id: id(),
        tenant: "allowed".into(),
        validate_only: true,
        ..Default::default()
    };
    let refused = migrations.migrate_tenant(migrate).await.unwrap_err();
    assert_eq!(reason(&refused), "BAD_FIELD");
    seen.extend(["manage_rollout", "migrate_tenant"]);
    let change = v1::SetTenantChannelRequest {
        request_id: id(),
        tenant: "allowed".into(),
        channel: "shop".into(),
        validate_only: true,
    };
    let refused = migrations.set_tenant_channel(change).await.unwrap_err();
    assert_eq!(reason(&refused), "BAD_FIELD");
    seen.extend(["set_tenant_channel"]);

    let mut alerts = AlertServiceClient::new(world.channel_as(ADMIN));
    let (_, raised) = try_and_mean!(
        world,
        seen,
        alerts.test_alert(v1::TestAlertRequest { validate_only: true, ..Default::default() })
    );
    let acknowledge = v1::AcknowledgeAlertRequest { alert: raised.alert.unwrap().id, ..Default::default() };
    try_and_mean!(world, seen, alerts.acknowledge_alert(acknowledge));

    let mut access = AccessServiceClient::new(world.channel_as(ADMIN));
    let token = v1::CreateJoinTokenRequest {
        role: v1::Role::Auditor.into(),
        name: "vera".into(),
        ..Default::default()
    };
    let (would, did) = try_and_mean!(world, seen, access.create_join_token(token));
    assert!(would.token.is_empty() && would.expire_time.is_some() && !did.token.is_empty());
    let service = "spiffe://hospital/svc/ehr";
    let revoke = v1::RevokePrincipalRequest {
        principal_id: service.into(),
        confirm: service.into(),
        ..Default::default()
    };
    let (would, did) = try_and_mean!(world, seen, access.revoke_principal(revoke));
    assert!(would.principal.unwrap().revoked && did.principal.unwrap().revoked);

    let mut identity = v1::identity_service_client::IdentityServiceClient::new(world.channel_as(ADMIN));
    for validate_only in [true, false] {
        let create = v1::CreateApiTokenRequest {
            name: "portal".into(),
            role: v1::Role::Auditor.into(),
            validate_only,
            ..Default::default()
        };
        let created = identity.create_api_token(create).await.unwrap().into_inner();
        assert_eq!(created.token.is_empty(), validate_only);
        assert_eq!(world.state().identities.tokens.is_empty(), validate_only);
    }
    let revoke = v1::RevokeApiTokenRequest { name: "portal".into(), ..Default::default() };
    try_and_mean!(world, seen, identity.revoke_api_token(revoke));
    let mut revoke = v1::RevokeEnrollmentTokenRequest::default();
    for validate_only in [true, false] {
        let create =
            v1::CreateEnrollmentTokenRequest { name: "pods".into(), validate_only, ..Default::default() };
        let created = identity.create_enrollment_token(create).await.unwrap().into_inner();
        assert_eq!(created.token.is_empty(), validate_only);
        assert_eq!(world.state().identities.enrollment_tokens.is_empty(), validate_only);
        revoke.id = created.enrollment_token.unwrap().id;
    }
    try_and_mean!(world, seen, identity.revoke_enrollment_token(revoke));
    identity.create_sign_in_link(v1::CreateSignInLinkRequest::default()).await.unwrap();
    let end = v1::EndSessionRequest {
        session_id: world.state().identities.sessions.keys().next().unwrap().to_string(),
        ..Default::default()
    };
    try_and_mean!(world, seen, identity.end_session(end));
    let update = v1::UpdatePersonRequest {
        request_id: id(),
        principal_id: ADMIN.into(),
        email: "admin@clinic.example".into(),
        ..Default::default()
    };
    try_and_mean!(world, seen, identity.update_person(update));
    // No person uses single sign-on here. A dry run reports that too.
    let reinstate = v1::ReinstatePersonRequest {
        request_id: id(),
        principal_id: service.into(),
        validate_only: true,
        ..Default::default()
    };
    let refused = identity.reinstate_person(reinstate).await.unwrap_err();
    assert_eq!(reason(&refused), "BAD_FIELD");
    seen.extend(["create_api_token", "create_enrollment_token", "reinstate_person"]);

    // The only node can neither be removed nor transfer leadership. A dry run reports that too.
    let mut cluster = ClusterServiceClient::new(world.channel_as(ADMIN));
    let remove = v1::RemoveNodeRequest {
        request_id: id(),
        node_id: 1,
        confirm: "hospital/1".into(),
        validate_only: true,
        ..Default::default()
    };
    let refused = cluster.remove_node(remove).await.unwrap_err();
    assert_eq!(reason(&refused), "WRONG_STATE");
    let transfer = v1::TransferLeaderRequest { validate_only: true, ..Default::default() };
    let refused = cluster.transfer_leader(transfer).await.unwrap_err();
    assert_eq!(reason(&refused), "WRONG_STATE");
    let erase = v1::EraseTenantRequest {
        request_id: id(),
        tenant: "nobody".into(),
        validate_only: true,
        ..Default::default()
    };
    let mut erasures = v1::erasure_service_client::ErasureServiceClient::new(world.channel_as(ADMIN));
    assert_eq!(reason(&erasures.erase_tenant(erase).await.unwrap_err()), "TENANT_NOT_FOUND");
    let revoke = v1::RevokeLoginRequest {
        request_id: id(),
        tenant: "nobody".into(),
        login: "l_0123456789ab".into(),
        validate_only: true,
    };
    let mut logins = v1::login_service_client::LoginServiceClient::new(world.channel_as(ADMIN));
    assert_eq!(reason(&logins.revoke_login(revoke).await.unwrap_err()), "TENANT_NOT_FOUND");
    seen.extend(["erase_tenant", "revoke_login"]);
    // `services::backup` has the dry runs of its service, and of MaskService.
    let mut all = tried();
    all.retain(|call| !call.starts_with("BackupService/"));
    all.retain(|call| !call.starts_with("MaskService/"));
    // `policies::approvals` has these.
    all.retain(|call| !call.starts_with("PolicyService/"));
    // `policies::streams` has these.
    all.retain(|call| !call.starts_with("CdcService/"));
    // The feature test `maintenance` has these.
    all.retain(|call| !call.starts_with("MaintenanceService/"));
    // `services::keys` has its own.
    all.retain(|call| !call.starts_with("KeyService/"));
    assert_eq!(seen.len() + 2, all.len(), "{seen:?} of {all:?}");
}

#[tokio::test]
async fn who_tries_is_refused_as_who_means_it() {
    let (world, mut hand, _) = onboarding("cho-ray").await;
    hand.carry_out(&ONBOARD).await;
    wait_for(&world, |state| state.open.is_empty()).await;
    let mut tenants = TenantServiceClient::new(world.channel_as(ADMIN));
    let suspend = |request_id: &str, etag: &str, validate_only| v1::SuspendTenantRequest {
        request_id: request_id.into(),
        tenant: "cho-ray".into(),
        etag: etag.into(),
        validate_only,
        ..Default::default()
    };
    let refused = tenants.suspend_tenant(suspend("stale", "t.1", true)).await.unwrap_err();
    assert_eq!(reason(&refused), "ETAG_MISMATCH");
    tenants.suspend_tenant(suspend("used", "", false)).await.unwrap();
    let resume = v1::ResumeTenantRequest {
        request_id: "used".into(),
        tenant: "cho-ray".into(),
        validate_only: true,
        ..Default::default()
    };
    let refused = tenants.resume_tenant(resume).await.unwrap_err();
    assert_eq!(reason(&refused), "REQUEST_ID_REUSED");
    let mut others = TenantServiceClient::new(enrol(&world, v1::Role::Service, "ehr", &[]).await);
    let refused = others.suspend_tenant(suspend("mine", "", true)).await.unwrap_err();
    assert_eq!(reason(&refused), "PERMISSION_DENIED");
    let delete = v1::DeleteTenantRequest {
        request_id: id(),
        tenant: "cho-ray".into(),
        validate_only: true,
        ..Default::default()
    };
    let refused = tenants.delete_tenant(delete).await.unwrap_err();
    assert_eq!(reason(&refused), "CONFIRMATION_MISSING");
}
