//! A receiver of alerts is stored only after it accepted a test, and no test is sent for a call that is refused.

use std::sync::Arc;

use axum::http::StatusCode;
use parking_lot::Mutex;
use reeve_domain::cluster::version::{RELEASE_0_4, RELEASE_0_5};
use reeve_domain::values::Name;
use reeve_proto::Rpc;
use reeve_proto::v1::alert_service_client::AlertServiceClient;
use serde_json::json;

use super::bypass::call;
use super::limited::is_allowed;
use super::*;
use crate::receiver_secret::Secret;

/// An HTTP server that counts its requests, and answers each with the status that the test has set.
struct Endpoint {
    url: String,
    seen: Arc<Mutex<(usize, StatusCode)>>,
}

impl Endpoint {
    async fn start() -> Endpoint {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/s3cr3t", listener.local_addr().unwrap());
        let seen = Arc::new(Mutex::new((0, StatusCode::OK)));
        let shared = seen.clone();
        let router = axum::Router::new().fallback(move |_: axum::body::Bytes| {
            let mut seen = shared.lock();
            seen.0 += 1;
            std::future::ready(seen.1)
        });
        tokio::spawn(async move { axum::serve(listener, router).await });
        Endpoint { url, seen }
    }

    fn requests(&self) -> usize {
        self.seen.lock().0
    }

    fn answer(&self, status: StatusCode) {
        self.seen.lock().1 = status;
    }

    fn receiver(&self, name: &str) -> v1::CreateReceiverRequest {
        v1::CreateReceiverRequest {
            request_id: id(),
            name: name.into(),
            kind: v1::receiver::Kind::Webhook.into(),
            secret_url: self.url.clone(),
            bearer_token: "s3cr3t".into(),
            ..Default::default()
        }
    }
}

async fn add(
    who: &Channel,
    request: v1::CreateReceiverRequest,
) -> Result<v1::CreateReceiverResponse, Status> {
    Ok(AlertServiceClient::new(who.clone()).create_receiver(request).await?.into_inner())
}

async fn list(who: &Channel) -> Vec<v1::Receiver> {
    let mut client = AlertServiceClient::new(who.clone());
    client.list_receivers(v1::ListReceiversRequest::default()).await.unwrap().into_inner().receivers
}

async fn test_all(who: &Channel, validate_only: bool) -> v1::ReceiverTest {
    let request = v1::TestReceiverRequest { request_id: id(), validate_only, ..Default::default() };
    let mut client = AlertServiceClient::new(who.clone());
    client.test_receiver(request).await.unwrap().into_inner().results.remove(0)
}

#[tokio::test]
async fn a_receiver_is_stored_only_after_it_accepted_a_test_and_its_secret_is_never_shown() {
    let (world, endpoint) = (TestNode::founded().await, Endpoint::start().await);
    let (admin, request) = (world.channel_as(ADMIN), endpoint.receiver(""));
    let would =
        add(&admin, v1::CreateReceiverRequest { validate_only: true, ..request.clone() }).await.unwrap();
    assert!(would.allowed_host.starts_with("127.0.0.1:") && endpoint.requests() == 0);

    endpoint.answer(StatusCode::NOT_FOUND);
    let refused = add(&admin, request.clone()).await.unwrap_err();
    assert_eq!(reason(&refused), "RECEIVER_TEST_FAILED");
    assert!(refused.message().contains("404"), "{refused}");
    assert!(world.state().alert_receivers.is_empty() && world.state().allowed_hosts.is_empty());

    endpoint.answer(StatusCode::OK);
    let added = add(&admin, request.clone()).await.unwrap();
    let sent = endpoint.requests();
    assert_eq!(add(&admin, request).await.unwrap().receiver, added.receiver);
    assert_eq!(reason(&add(&admin, endpoint.receiver("")).await.unwrap_err()), "ALREADY_EXISTS");
    assert_eq!(endpoint.requests(), sent);

    let state = world.state();
    let secret =
        Secret::open(&world.node.authority, &state.alert_receivers[&Name::parse("webhook").unwrap()]);
    let secret = secret.unwrap();
    assert_eq!((secret.url.as_str(), secret.bearer_token.as_str()), (endpoint.url.as_str(), "s3cr3t"));
    let log = records(&admin, "fleet").await.unwrap();
    assert!(
        log.iter().any(|record| record.action == "receiver.create" && record.resource == "receiver/webhook")
    );
    let everything = format!("{refused:?} {added:?} {:?} {log:?} {state:?}", list(&admin).await);
    assert!(!everything.contains("s3cr3t"));
}

#[tokio::test]
async fn a_replaced_receiver_keeps_its_secrets_only_for_the_same_server() {
    let (world, endpoint, other) =
        (TestNode::founded().await, Endpoint::start().await, Endpoint::start().await);
    let admin = world.channel_as(ADMIN);
    add(&admin, endpoint.receiver("team")).await.unwrap();
    let keeping = |secret_url: &str, fields: &[&str]| v1::CreateReceiverRequest {
        secret_url: secret_url.to_owned(),
        bearer_token: String::new(),
        hide_tenant_slugs: true,
        replace: true,
        keep_fields: fields.iter().map(ToString::to_string).collect(),
        ..endpoint.receiver("team")
    };
    add(&admin, keeping("", &["secret_url", "bearer_token"])).await.unwrap();
    let listed = list(&admin).await.remove(0);
    assert!(listed.hide_tenant_slugs);
    assert_eq!(listed.stored_fields, ["secret_url", "bearer_token"]);
    for (request, expected) in [
        (keeping(&other.url, &["bearer_token"]), "another kind or server"),
        (keeping(&endpoint.url, &["password"]), "may name only"),
        (keeping(&endpoint.url, &["secret_url"]), "may name only"),
    ] {
        let refused = add(&admin, request).await.unwrap_err();
        assert!(refused.message().contains(expected), "{refused}");
    }
    assert_eq!(other.requests(), 0);
}

#[tokio::test]
async fn the_list_shows_what_a_test_found_and_what_waits() {
    let (world, endpoint) = (TestNode::founded().await, Endpoint::start().await);
    let admin = world.channel_as(ADMIN);
    let host = add(&admin, endpoint.receiver("team")).await.unwrap().allowed_host;
    let sent = endpoint.requests();
    assert!(!test_all(&admin, true).await.delivered && endpoint.requests() == sent);

    endpoint.answer(StatusCode::NOT_FOUND);
    let failed = test_all(&admin, false).await;
    assert!(!failed.delivered && failed.error.contains("404"), "{failed:?}");
    // The test node does not deliver alerts, so this one stays pending.
    call(&admin, Rpc::AlertTestAlert, json!({})).await.unwrap();
    let listed = list(&admin).await.remove(0);
    assert!(
        listed.failing_since.is_some() && listed.error == failed.error && listed.pending == 1,
        "{listed:?}"
    );

    endpoint.answer(StatusCode::OK);
    let passed = test_all(&admin, false).await;
    assert!(passed.delivered && passed.receiver.unwrap().failing_since.is_none());

    call(&admin, Rpc::WebhookChangeAllowedHosts, json!({"remove": [host]})).await.unwrap();
    let sent = endpoint.requests();
    assert!(test_all(&admin, false).await.error.contains("not an allowed host"));
    assert_eq!(endpoint.requests(), sent);
    call(&admin, Rpc::AlertDeleteReceiver, json!({"name": " Team"})).await.unwrap();
    assert!(list(&admin).await.is_empty());
}

#[tokio::test]
async fn the_configured_webhook_is_listed_and_tested_also_during_the_upgrade() {
    for version in [RELEASE_0_4, RELEASE_0_5] {
        let endpoint = Endpoint::start().await;
        let world = TestNode::with_webhook(&endpoint.url, version).await;
        let admin = world.channel_as(ADMIN);
        assert!(!test_all(&admin, true).await.delivered && endpoint.requests() == 0);
        assert!(test_all(&admin, false).await.delivered && endpoint.requests() > 0);

        endpoint.answer(StatusCode::NOT_FOUND);
        let failed = test_all(&admin, false).await;
        assert!(!failed.delivered && failed.error.contains("404"), "{failed:?}");
        let listed = list(&admin).await.remove(0);
        assert_eq!(
            (listed.name.as_str(), listed.failing_since.is_some()),
            ("config", version == RELEASE_0_5)
        );
        assert!(!format!("{listed:?} {failed:?}").contains("s3cr3t"));
    }
}

#[tokio::test]
async fn a_refused_call_sends_nothing() {
    let (fleet, endpoint) = (Fleet::start().await, Endpoint::start().await);
    let (admin, bob) = (&fleet.admin, fleet.person(v1::Role::Operator, "bob").await);
    let refusal =
        |result: Result<v1::CreateReceiverResponse, Status>| result.unwrap_err().message().to_owned();
    assert!(refusal(add(&bob, endpoint.receiver("team")).await).contains("not an allowed host"));

    fleet.apply("p", r#"forbid (principal, action == Action::"allowed_host.change", resource);"#).await;
    assert!(refusal(add(admin, endpoint.receiver("team")).await).contains("not an allowed host"));
    let hide = format!(r#"forbid (principal == Person::"bob", action, resource) when {{ {IS_PROD} }};"#);
    fleet.apply("p", &hide).await;
    call(admin, Rpc::WebhookChangeAllowedHosts, json!({"add": ["loopback"]})).await.unwrap();
    assert!(refusal(add(&bob, endpoint.receiver("team")).await).contains("hides some from you"));

    let rule =
        r#"forbid (principal, action == Action::"receiver.create", resource) unless { context.approved };"#;
    fleet.apply("p", rule).await;
    let approval = approvals::pending(add(&bob, endpoint.receiver("team")).await);
    assert_eq!(endpoint.requests(), 0);
    approvals::decide(admin, &approval, true).await.unwrap();
    assert_eq!(add(&bob, endpoint.receiver("team")).await.unwrap().allowed_host, "");
    assert!(endpoint.requests() > 0);
}

#[tokio::test]
async fn only_its_creator_and_an_admin_are_offered_the_removal_of_a_receiver() {
    let (world, endpoint) = (TestNode::founded().await, Endpoint::start().await);
    let (admin, bob) = (world.channel_as(ADMIN), enrol(&world, v1::Role::Operator, "bob", &[]).await);
    add(&admin, endpoint.receiver("ops")).await.unwrap();
    add(&bob, endpoint.receiver("chat")).await.unwrap();
    let kind = v1::permission_question::Kind::Receiver;
    for (rpc, name, admin_may, bob_may) in [
        (Rpc::AlertDeleteReceiver, "ops", true, false),
        (Rpc::AlertDeleteReceiver, "chat", true, true),
        (Rpc::AlertDeleteReceiver, "config", false, false),
        (Rpc::AlertTestReceiver, "ops", true, true),
        (Rpc::AlertTestReceiver, "gone", false, false),
    ] {
        assert_eq!(is_allowed(&admin, rpc, kind, name).await, admin_may, "{rpc:?} {name}");
        assert_eq!(is_allowed(&bob, rpc, kind, name).await, bob_may, "{rpc:?} {name}");
    }
}
