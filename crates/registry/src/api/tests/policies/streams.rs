//! Tests of the API for change data capture (CDC) streams. They check which callers may create a stream or receive its
//! secrets, and which stream configurations (`StreamOrder`) the agents receive.

use reeve_proto::Rpc;
use reeve_proto::v1::StreamState;
use reeve_proto::v1::cdc_service_client::CdcServiceClient;
use serde_json::json;

use super::bypass::call;
use super::*;
use crate::api::tests::dry_run::dry_run_then_apply;

/// The sink's URL. No test connects to it, because the agent is a fake.
const URL: &str = "http://billing:s3cr3t@localhost:9/s3cr3t?key=s3cr3t";

async fn start() -> Fleet {
    let fleet = Fleet::start().await;
    let hosts = json!({"add": ["loopback"]});
    call(&fleet.admin, Rpc::WebhookChangeAllowedHosts, hosts).await.unwrap();
    fleet
}

fn creation(tenant: &str, channel: &str) -> v1::CreateStreamRequest {
    v1::CreateStreamRequest {
        request_id: id(),
        tenant: tenant.into(),
        channel: channel.into(),
        sink_url: URL.into(),
        ..Default::default()
    }
}

async fn create(who: &Channel, request: v1::CreateStreamRequest) -> Result<v1::Stream, Status> {
    let response = CdcServiceClient::new(who.clone()).create_stream(request).await?;
    Ok(response.into_inner().stream.unwrap())
}

async fn get(who: &Channel, stream: &str) -> Result<v1::Stream, Status> {
    let request = v1::GetStreamRequest { stream: stream.into() };
    let response = CdcServiceClient::new(who.clone()).get_stream(request).await?;
    Ok(response.into_inner().stream.unwrap())
}

async fn list(who: &Channel) -> Vec<v1::Stream> {
    let mut client = CdcServiceClient::new(who.clone());
    let response = client.list_streams(v1::ListStreamsRequest::default()).await;
    response.unwrap().into_inner().streams
}

async fn sync(agent: &Channel, report: Option<(&str, StreamState)>) -> Vec<v1::StreamOrder> {
    let report = report.map(|(stream, state)| v1::StreamReport {
        stream_id: stream.into(),
        generation: 1,
        state: state.into(),
        error: "no table visit".into(),
        ..Default::default()
    });
    let request = v1::SyncStreamsRequest { reports: Vec::from_iter(report), epoch: 1 };
    let response = AgentServiceClient::new(agent.clone()).sync_streams(request).await;
    response.unwrap().into_inner().streams
}

#[tokio::test]
async fn secrets_reach_only_the_creator_and_the_tenants_primary() {
    let fleet = start().await;
    let mut client = CdcServiceClient::new(fleet.admin.clone());
    let request = creation("prod", "");
    let created = client.create_stream(request.clone()).await.unwrap().into_inner();
    let again = client.create_stream(request).await.unwrap().into_inner();
    assert!(created.signing_secret.starts_with("whsec_") && created == again);
    let stream = created.stream.unwrap();
    assert_eq!((stream.sink.as_str(), stream.region.as_str()), ("http://localhost:9", "vn"));

    let primary = fleet.world.channel_as("spiffe://hospital/agent/vn-1");
    let other = join_agent(&fleet.world, "vn-2").await;
    assert!(sync(&other, Some((&stream.id, StreamState::Refused))).await.is_empty());
    let orders = sync(&primary, Some((&stream.id, StreamState::Streaming))).await;
    assert_eq!(orders.len(), 1);
    assert!(
        orders[0].accepted && orders[0].sink_url == URL && orders[0].signing_secret == created.signing_secret
    );
    assert_eq!(get(&fleet.admin, &stream.id).await.unwrap().state(), StreamState::Streaming);

    let audit = records(&fleet.admin, &fleet.id_of("prod")).await.unwrap();
    assert!(audit.iter().any(|record| record.action == "cdc.create"));
    let state = fleet.world.state();
    let visible = format!("{:?} {audit:?} {:?} {orders:?}", list(&fleet.admin).await, state.cdc);
    assert!(!visible.contains("s3cr3t") && !visible.contains("whsec_"), "{visible}");

    let refused = create(&fleet.admin, creation("", "ehr")).await.unwrap();
    let orders = sync(&primary, None).await;
    let keys: std::collections::BTreeSet<_> = orders.iter().map(|order| &order.mask_key).collect();
    assert_eq!(keys.len(), 3, "each stream has its own masking key");
    let member = orders.iter().find(|order| !order.accepted).unwrap();
    assert_eq!(sync(&primary, Some((&member.stream_id, StreamState::Refused))).await.len(), 1);
    let refused = get(&fleet.admin, &refused.id).await.unwrap();
    assert_eq!((refused.state(), refused.detail.as_str()), (StreamState::Refused, "no table visit"));
    assert_eq!(list(&fleet.admin).await.len(), 1);
}

#[tokio::test]
async fn every_change_has_a_dry_run() {
    let fleet = start().await;
    let mut client = CdcServiceClient::new(fleet.admin.clone());
    let (would, did) = dry_run_then_apply!(fleet.world, client.create_stream(creation("dev", "")));
    assert!(would.signing_secret.is_empty());
    let stream = did.stream.unwrap().id;
    macro_rules! request {
        ($name:ident) => {
            v1::$name { stream: stream.clone(), ..Default::default() }
        };
    }
    let (_, paused) = dry_run_then_apply!(fleet.world, client.pause_stream(request!(PauseStreamRequest)));
    assert_eq!(paused.stream.unwrap().state(), StreamState::Paused);
    let (_, resumed) = dry_run_then_apply!(fleet.world, client.resume_stream(request!(ResumeStreamRequest)));
    assert_eq!(resumed.stream.unwrap().state(), StreamState::Pending);
    let (_, anew) =
        dry_run_then_apply!(fleet.world, client.resnapshot_stream(request!(ResnapshotStreamRequest)));
    assert_eq!(anew.stream.unwrap().generation, 2);
    let rotation = v1::UpdateStreamRequest { rotate_secret: true, ..request!(UpdateStreamRequest) };
    let (would, did) = dry_run_then_apply!(fleet.world, client.update_stream(rotation));
    assert!(would.signing_secret.is_empty() && did.signing_secret.starts_with("whsec_"));
    let _ = dry_run_then_apply!(fleet.world, client.delete_stream(request!(DeleteStreamRequest)));
    assert_eq!(reason(&get(&fleet.admin, &stream).await.unwrap_err()), "STREAM_NOT_FOUND");

    let unique = |slug| create(&fleet.admin, v1::CreateStreamRequest { unique: true, ..creation(slug, "") });
    let (first, second, other) = tokio::join!(unique("dev"), unique("dev"), unique("prod"));
    let refusals: Vec<Status> = [first, second].into_iter().filter_map(Result::err).collect();
    assert!(refusals.len() == 1 && reason(&refusals[0]) == "ALREADY_EXISTS", "{refusals:?}");
    assert_eq!(other.unwrap().tenant, "prod");
}

#[tokio::test]
async fn policies_scopes_and_approvals_cover_every_tenant_of_a_stream() {
    let fleet = start().await;
    for action in ["cdc.create", "tenant.export"] {
        fleet.apply("p", &forbid_on_prod(action)).await;
        assert_refused(create(&fleet.admin, creation("prod", "")).await, "p");
        assert_refused(create(&fleet.admin, creation("", "ehr")).await, "p");
    }
    let own = create(&fleet.admin, creation("dev", "")).await.unwrap();

    let with_approval = forbid_on_prod("cdc.create").replace(';', " unless { context.approved };");
    fleet.apply("p", &with_approval).await;
    let dan = fleet.person(v1::Role::Admin, "dan").await;
    let waiting = create(&dan, creation("", "ehr")).await.unwrap_err();
    let state = fleet.world.state();
    let fields = &state.policies.approvals.values().next().unwrap().request.fields;
    assert!(fields.contains("http://localhost:9") && !fields.contains("s3cr3t"), "{fields}");
    let decision = json!({"approval": metadata(&waiting, "approval"), "approve": true});
    let second = fleet.person(v1::Role::Admin, "cam").await;
    call(&second, Rpc::PolicyDecideApproval, decision).await.unwrap();
    let shared = create(&dan, creation("", "ehr")).await.unwrap();
    assert_eq!((shared.tenants, list(&fleet.admin).await.len()), (2, 4));

    fleet.apply("p", &forbid_on_prod("cdc.pause")).await;
    let pause = |stream: &v1::Stream| json!({"stream": stream.id});
    assert_refused(call(&fleet.admin, Rpc::CdcPauseStream, pause(&shared)).await, "p");
    fleet.apply("p", &forbid_on_prod("tenant.read")).await;
    let bob = fleet.person(v1::Role::Operator, "bob").await;
    let visible = list(&bob).await;
    assert!(visible.len() == 2 && visible.iter().all(|stream| stream.tenant == "dev"), "{visible:?}");
    let hidden = call(&bob, Rpc::CdcPauseStream, pause(&shared)).await.unwrap_err();
    assert_eq!(reason(&hidden), "STREAM_NOT_FOUND");
    call(&bob, Rpc::CdcPauseStream, pause(&own)).await.unwrap();
}

fn edit(stream: &v1::Stream) -> v1::UpdateStreamRequest {
    v1::UpdateStreamRequest { request_id: id(), stream: stream.id.clone(), ..Default::default() }
}

async fn update(who: &Channel, request: v1::UpdateStreamRequest) -> Result<v1::UpdateStreamResponse, Status> {
    Ok(CdcServiceClient::new(who.clone()).update_stream(request).await?.into_inner())
}

#[tokio::test]
async fn policies_on_creating_streams_and_on_exports_also_apply_to_an_edit() {
    let fleet = start().await;
    let stream = create(&fleet.admin, creation("prod", "")).await.unwrap();
    let redirect = || v1::UpdateStreamRequest {
        sink_url: "http://localhost:10/s3cr3t".into(),
        credentials: Some(v1::SinkCredentials { bearer_token: "s3cr3t".into(), ..Default::default() }),
        rotate_secret: true,
        ..edit(&stream)
    };
    for action in ["cdc.update", "cdc.create", "tenant.export"] {
        fleet.apply("p", &forbid_on_prod(action)).await;
        assert_refused(update(&fleet.admin, redirect()).await, "p");
    }
    let with_approval = forbid_on_prod("cdc.create").replace(';', " unless { context.approved };");
    fleet.apply("p", &with_approval).await;
    let dan = fleet.person(v1::Role::Admin, "dan").await;
    let waiting = update(&dan, redirect()).await.unwrap_err();
    let state = fleet.world.state();
    let shown = &state.policies.approvals.values().next().unwrap().request;
    assert!(shown.summary.contains("to http://localhost:10 in vn, all tables, not masked"), "{shown:?}");
    assert!(!format!("{shown:?}").contains("s3cr3t"), "{shown:?}");
    let decision = json!({"approval": metadata(&waiting, "approval"), "approve": true});
    let second = fleet.person(v1::Role::Admin, "cam").await;
    call(&second, Rpc::PolicyDecideApproval, decision).await.unwrap();

    let primary = fleet.world.channel_as("spiffe://hospital/agent/vn-1");
    let before = sync(&primary, None).await.remove(0);
    let request = redirect();
    let edited = update(&dan, request.clone()).await.unwrap();
    assert_eq!(edited, update(&dan, request).await.unwrap());
    let after = sync(&primary, None).await.remove(0);
    assert_eq!(after.credentials.unwrap().bearer_token, "s3cr3t");
    assert_ne!(after.signing_secret, before.signing_secret);
    assert_eq!(
        (after.signing_secret, after.previous_signing_secret, after.mask_key),
        (edited.signing_secret, before.signing_secret, before.mask_key)
    );
    assert_eq!(edited.stream.unwrap().credential_kinds, ["bearer_token"]);
}

#[tokio::test]
async fn large_masking_rules_reach_the_agent_once_and_are_spread_over_several_responses() {
    let fleet = start().await;
    let column = |number| v1::MaskColumn {
        column: format!("a_rather_long_column_{number}"),
        rule: "keep".into(),
        ..Default::default()
    };
    let tables: Vec<String> = (0..2_000).map(|number| format!("public.table_{number:04}")).collect();
    let rule = |table: &String| v1::MaskTable {
        table: table.clone(),
        columns: (0..16).map(column).collect(),
        ..Default::default()
    };
    let mask = v1::MaskRules { tables: tables.iter().map(rule).collect() };
    for _ in 0..5 {
        let request = v1::CreateStreamRequest {
            tables: tables.clone(),
            mask: Some(mask.clone()),
            ..creation("dev", "")
        };
        assert_eq!(create(&fleet.admin, request).await.unwrap().tables, tables);
    }
    let listed = list(&fleet.admin).await.remove(0);
    assert_eq!((listed.tables.len(), listed.table_count), (200, 2_000));
    let request = v1::UpdateStreamRequest { remove_tables: vec!["table_0007".into()], ..edit(&listed) };
    let edited = update(&fleet.admin, request).await.unwrap();
    assert_eq!(edited.stream.unwrap().pending_edit, edited.edit);

    let mut agent = AgentServiceClient::new(fleet.world.channel_as("spiffe://hospital/agent/vn-1"));
    let mut request = v1::SyncStreamsRequest::default();
    for known in 0..=5 {
        let response = agent.sync_streams(request.clone()).await.unwrap().into_inner();
        let bytes = prost::Message::encoded_len(&response);
        assert!(bytes < if known == 5 { 4 << 10 } else { 5 << 19 }, "{bytes}");
        for order in response.streams.into_iter().filter(|order| !order.rules_omitted) {
            assert!(order.tables == tables && order.mask.as_ref() == Some(&mask));
            let proposed =
                order.proposed_rules.map(|rules| (rules.tables.len(), rules.mask.unwrap().tables.len()));
            assert_eq!(proposed, (order.stream_id == listed.id).then_some((1_999, 2_000)));
            request.reports.push(v1::StreamReport {
                stream_id: order.stream_id,
                rules_hash: order.rules_hash,
                ..Default::default()
            });
        }
    }
    assert_eq!(request.reports.len(), 5);
}

#[tokio::test]
async fn a_dry_run_names_the_hidden_values_that_differ() {
    let fleet = start().await;
    let first = format!("whsec_{}", "A".repeat(32));
    let request = v1::CreateStreamRequest { signing_secret: first.clone(), ..creation("prod", "") };
    let created =
        CdcServiceClient::new(fleet.admin.clone()).create_stream(request).await.unwrap().into_inner();
    assert_eq!(created.signing_secret, "");
    let stream = created.stream.unwrap();
    let probe = |secret: &str| v1::UpdateStreamRequest {
        sink_url: URL.into(),
        signing_secret: secret.into(),
        validate_only: true,
        ..edit(&stream)
    };
    let same = update(&fleet.admin, probe(&first)).await.unwrap();
    assert!(same.changed_fields.is_empty() && same.stream.unwrap().overlap_end_time.is_none());
    let rotation = probe(&first.replace('A', "B"));
    assert_eq!(update(&fleet.admin, rotation.clone()).await.unwrap().changed_fields, ["signing_secret"]);
    let done =
        update(&fleet.admin, v1::UpdateStreamRequest { validate_only: false, ..rotation }).await.unwrap();
    assert!(done.signing_secret.is_empty() && done.stream.unwrap().overlap_end_time.is_some());

    // A policy against exports refuses only a dry run that would change something.
    fleet.apply("p", &forbid_on_prod("tenant.export")).await;
    let current = first.replace('A', "B");
    assert!(update(&fleet.admin, probe(&current)).await.unwrap().changed_fields.is_empty());
    assert_refused(update(&fleet.admin, probe(&first)).await, "p");
    let operator = fleet.person(v1::Role::Operator, "bob").await;
    for guess in [&current, &first] {
        assert_eq!(reason(&update(&operator, probe(guess)).await.unwrap_err()), "PERMISSION_DENIED");
    }
}
