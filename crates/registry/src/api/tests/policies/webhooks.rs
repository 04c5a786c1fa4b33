//! A webhook receives only the events that its creator may see.

use reeve_proto::Rpc;
use reeve_proto::v1::webhook_service_client::WebhookServiceClient;
use serde_json::json;

use super::bypass::call;
use super::*;

#[tokio::test]
async fn a_failed_test_is_listed_with_its_error() {
    let fleet = Fleet::start().await;
    let admin = &fleet.admin;
    let mut client = WebhookServiceClient::new(admin.clone());
    call(admin, Rpc::WebhookChangeAllowedHosts, json!({"add": ["billing.example"]})).await.unwrap();
    let create = v1::CreateWebhookRequest {
        request_id: "create".into(),
        name: "billing".into(),
        url: "https://billing.example/events".into(),
        ..Default::default()
    };
    client.create_webhook(create).await.unwrap();
    // Without an allowed host, the test fails before it connects.
    call(admin, Rpc::WebhookChangeAllowedHosts, json!({"remove": ["billing.example"]})).await.unwrap();
    let test =
        v1::TestWebhookRequest { request_id: "test".into(), name: "billing".into(), validate_only: false };
    assert!(!client.test_webhook(test).await.unwrap().into_inner().delivered);
    let listed = client.list_webhooks(v1::ListWebhooksRequest::default()).await.unwrap().into_inner();
    let hook = &listed.webhooks[0];
    assert!(hook.test_failure_time.is_some() && hook.test_error.contains("not an allowed host"), "{hook:?}");
}

#[tokio::test]
async fn a_webhook_gets_no_event_of_a_tenant_that_is_hidden_from_its_creator() {
    let fleet = Fleet::start().await;
    let (admin, bob) = (&fleet.admin, fleet.person(v1::Role::Operator, "bob").await);
    // The test node does not deliver events, so they stay pending and the test can count them.
    let create = |name: &str| v1::CreateWebhookRequest {
        request_id: format!("create-{name}"),
        name: name.into(),
        url: "https://billing.example/events".into(),
        ..Default::default()
    };
    let (mut as_admin, mut as_bob) =
        (WebhookServiceClient::new(admin.clone()), WebhookServiceClient::new(bob.clone()));
    let allow = json!({"add": ["billing.example"]});
    let refused = call(&bob, Rpc::WebhookChangeAllowedHosts, allow.clone()).await;
    assert_eq!(reason(&refused.unwrap_err()), "PERMISSION_DENIED");
    assert_eq!(reason(&as_bob.create_webhook(create("early")).await.unwrap_err()), "BAD_FIELD");
    call(admin, Rpc::WebhookChangeAllowedHosts, allow).await.unwrap();
    as_admin.create_webhook(create("ann")).await.unwrap();
    let first = as_bob.create_webhook(create("bob")).await.unwrap().into_inner();
    let retried = as_bob.create_webhook(create("bob")).await.unwrap().into_inner();
    assert_eq!(first.secret_key, retried.secret_key);

    for slug in ["prod", "dev"] {
        call(admin, Rpc::TenantSuspendTenant, json!({"tenant": slug})).await.unwrap();
    }
    let hide = format!(r#"forbid (principal == Person::"bob", action, resource) when {{ {IS_PROD} }};"#);
    fleet.apply("hide", &hide).await;
    // Produce two events that only admins may see: a request for approval, and its rejection. Bob is an operator, so
    // his webhook must receive neither event.
    fleet
        .apply(
            "two",
            r#"forbid (principal, action == Action::"policy.apply", resource) unless { context.approved };"#,
        )
        .await;
    let vera = fleet.person(v1::Role::Admin, "vera").await;
    let approval = approvals::pending(apply(&vera, "more", &hide).await);
    approvals::decide(admin, &approval, false).await.unwrap();
    let listed = as_admin.list_webhooks(v1::ListWebhooksRequest::default()).await;
    let listed = listed.unwrap().into_inner().webhooks;
    let pending: Vec<_> = listed.iter().map(|hook| (hook.name.as_str(), hook.pending)).collect();
    assert_eq!(pending, [("ann", 4), ("bob", 1)]);

    // A retry of Bob's request must not reveal the secret of a later webhook with the same name.
    call(admin, Rpc::WebhookRemoveWebhook, json!({"name": "bob"})).await.unwrap();
    as_admin.create_webhook(create("bob")).await.unwrap();
    assert_eq!(reason(&as_bob.create_webhook(create("bob")).await.unwrap_err()), "ALREADY_EXISTS");
}

#[tokio::test]
async fn an_edit_obeys_the_policy_on_creating_webhooks_and_a_retry_never_reveals_a_newer_secret() {
    let fleet = Fleet::start().await;
    let admin = &fleet.admin;
    let allow = json!({"add": ["billing.example"]});
    call(admin, Rpc::WebhookChangeAllowedHosts, allow).await.unwrap();
    let mut client = WebhookServiceClient::new(admin.clone());
    let create = v1::CreateWebhookRequest {
        request_id: "create".into(),
        name: "billing".into(),
        url: "https://billing.example/events".into(),
        ..Default::default()
    };
    let first = client.create_webhook(create.clone()).await.unwrap().into_inner();
    let rule = r#"forbid (principal, action == Action::"webhook.create", resource);"#;
    let rotate = |id: &str| v1::UpdateWebhookRequest {
        request_id: id.into(),
        name: "billing".into(),
        rotate_secret: true,
        ..Default::default()
    };
    let second = client.update_webhook(rotate("one")).await.unwrap().into_inner();
    let retried = client.update_webhook(rotate("one")).await.unwrap().into_inner();
    assert!(second.secret_key == retried.secret_key && second.secret_key != first.secret_key);
    assert_eq!(reason(&client.create_webhook(create).await.unwrap_err()), "ALREADY_EXISTS");

    fleet.apply("no-webhooks", rule).await;
    client.update_webhook(rotate("two")).await.unwrap();
    assert_eq!(reason(&client.update_webhook(rotate("one")).await.unwrap_err()), "REQUEST_ID_REUSED");
    for edit in [
        json!({"name": "billing", "url": "https://billing.example/other"}),
        json!({"name": "billing", "allEventTypes": true}),
        json!({"name": "billing", "takeOver": true}),
    ] {
        let refused = call(admin, Rpc::WebhookUpdateWebhook, edit).await.unwrap_err();
        assert!(refused.message().contains("no-webhooks"), "{refused}");
    }
}

#[tokio::test]
async fn a_dry_run_names_the_hidden_values_that_differ() {
    let fleet = Fleet::start().await;
    call(&fleet.admin, Rpc::WebhookChangeAllowedHosts, json!({"add": ["billing.example"]})).await.unwrap();
    let mut client = WebhookServiceClient::new(fleet.admin.clone());
    let (url, first) = ("https://billing.example/events", format!("whsec_{}", "A".repeat(32)));
    let create = v1::CreateWebhookRequest {
        request_id: "create".into(),
        name: "billing".into(),
        url: url.into(),
        signing_secret: first.clone(),
        ..Default::default()
    };
    assert_eq!(client.create_webhook(create).await.unwrap().into_inner().secret_key, "");
    let probe = |url: &str, secret: &str| v1::UpdateWebhookRequest {
        request_id: "edit".into(),
        name: "billing".into(),
        url: url.into(),
        signing_secret: secret.into(),
        validate_only: true,
        ..Default::default()
    };
    let same = client.update_webhook(probe(url, &first)).await.unwrap().into_inner();
    assert!(same.changed_fields.is_empty() && same.webhook.unwrap().overlap_end_time.is_none());
    let edit = probe("https://billing.example/other", &first.replace('A', "B"));
    let changed = client.update_webhook(edit.clone()).await.unwrap().into_inner();
    assert_eq!(changed.changed_fields, ["url", "signing_secret"]);
    let done = client.update_webhook(v1::UpdateWebhookRequest { validate_only: false, ..edit }).await;
    let done = done.unwrap().into_inner();
    assert!(done.secret_key.is_empty() && done.webhook.unwrap().overlap_end_time.is_some());
    assert_eq!(reason(&client.update_webhook(probe(url, "whsec_AAAA")).await.unwrap_err()), "BAD_FIELD");
}
