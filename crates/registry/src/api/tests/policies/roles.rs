//! Every role makes every call, over gRPC and over REST, and is refused exactly where the table says.

use axum::body::Body;
use axum::extract::ConnectInfo;
use reeve_domain::policy::{Action, Role};
use reeve_proto::Rpc;
use reeve_proto::v1::identity_service_client::IdentityServiceClient;
use tonic::codegen::Service;

use super::*;
use crate::policy::{self, tests::may_call};

const LACKS: &str = "lacks the permission";
/// Those that people, services and API tokens can have.
const CLIENT_ROLES: [(Role, v1::Role); 4] = [
    (Role::Service, v1::Role::Service),
    (Role::Operator, v1::Role::Operator),
    (Role::Auditor, v1::Role::Auditor),
    (Role::Admin, v1::Role::Admin),
];

/// These need a join token or a sign-in instead of a role.
fn is_public(rpc: Rpc) -> bool {
    policy::action(rpc) == Action::Join
}

#[tokio::test]
async fn grpc_follows_the_table_with_and_without_policies() {
    let world = TestNode::founded().await;
    let mut callers = vec![
        (Role::Node, world.channel_as("spiffe://hospital/node/1")),
        (Role::Agent, join_agent(&world, "vn-1").await),
    ];
    for (role, wire) in CLIENT_ROLES {
        callers.push((role, enrol(&world, wire, role.as_str(), &[]).await));
    }
    let nobody = world.channel_as_nobody();
    let mut wrong = Vec::new();
    for has_policy in [false, true] {
        if has_policy {
            apply(&world.channel_as(ADMIN), "p", &forbid_on_prod("tenant.delete")).await.unwrap();
        }
        for &rpc in Rpc::ALL.iter().filter(|rpc| !is_public(**rpc)) {
            for (role, channel) in &callers {
                let result = super::bypass::send(channel, rpc, ()).await;
                let is_refused = result.as_ref().is_err_and(|status| status.message().contains(LACKS));
                if is_refused == may_call(*role, rpc) {
                    wrong.push(format!("{role:?} {rpc:?}: {result:?}"));
                }
            }
            let refused = super::bypass::send(&nobody, rpc, ()).await.unwrap_err();
            assert_eq!(reason(&refused), "UNAUTHENTICATED", "{rpc:?}");
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The method, a valid path and the call of each route in the OpenAPI document.
fn routes() -> Vec<(String, String, Rpc)> {
    let value = |variable: &str| match variable {
        "{tenant}" => "t_0123456789ab",
        "{action}" => "pause",
        "{step}" => "revert",
        "{node}" | "{pid}" => "7",
        _ => "x",
    };
    let document = reeve_web::rest::openapi();
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let segments = path.split('/').map(|part| if part.starts_with('{') { value(part) } else { part });
        let filled = segments.collect::<Vec<_>>().join("/");
        for method in methods.as_object().unwrap().keys() {
            let method = method.to_uppercase();
            let rpc = reeve_web::rest::call_at(&method.parse().unwrap(), &filled).unwrap();
            routes.push((method, filled.clone(), rpc));
        }
    }
    routes
}

/// The fields without which REST refuses a request before it reaches the registry.
fn body_of(method: &str, rpc: Rpc) -> &'static str {
    match (method, rpc) {
        ("PATCH", Rpc::TenantUpdateTenant) => r#"{"labels":{}}"#,
        ("PUT", Rpc::TenantSetAllowlist) => r#"{"allowlist_cidrs":[]}"#,
        ("PUT", Rpc::OperationSetOperationLimits) => r#"{"limits":{}}"#,
        ("PUT", Rpc::BackupSetLegalHold) => r#"{"hold":true}"#,
        ("PUT", Rpc::GroupCordonGroup) => r#"{"cordoned":true}"#,
        ("PUT", Rpc::GroupSetOfflineLimit) => r#"{"limit":null,"services":[]}"#,
        ("PUT", Rpc::KeySetKeyProvider) => r#"{"provider":{}}"#,
        ("PUT", Rpc::KeySetRecoveryKey) => r#"{"public_key":"AAAA"}"#,
        ("PUT", Rpc::KeySetKeySchedule) => r#"{"rotate_every":null}"#,
        ("PUT", Rpc::SchemaPushSchema) => r#"{"versions":[],"repeatables":[]}"#,
        ("PUT", Rpc::MigrationSetTenantChannel) => r#"{"channel":"x"}"#,
        ("PUT", Rpc::PolicyApplyPolicy) => r#"{"text":"x"}"#,
        ("POST", Rpc::PolicyDecideApproval) => r#"{"approve":true}"#,
        _ => "",
    }
}

#[tokio::test]
async fn rest_follows_the_table() {
    let world = TestNode::founded().await;
    let grpc = crate::api::routes(world.node.clone(), Default::default(), world.shutdown.clone()).unwrap();
    let limits = reeve_web::BodyLimits { bytes: 1 << 20, timeout: TIMEOUT };
    let mut rest = reeve_web::rest::router(reeve_web::Gateway::new(grpc.into_axum_router()), limits);
    let routes = routes();
    assert!(routes.len() > 90, "{}", routes.len());
    let mut wrong = Vec::new();
    for (role, wire) in CLIENT_ROLES {
        let request =
            v1::CreateApiTokenRequest { name: role.as_str().into(), role: wire as i32, ..Default::default() };
        let created = IdentityServiceClient::new(world.channel_as(ADMIN)).create_api_token(request).await;
        let token = created.unwrap().into_inner().token;
        for (method, path, rpc) in routes.iter().filter(|(.., rpc)| !is_public(*rpc)) {
            let request = axum::http::Request::builder()
                .method(method.as_str())
                .uri(path)
                .header("authorization", format!("Bearer {token}"))
                .header("content-type", "application/json")
                .extension(ConnectInfo(world.address))
                .body(Body::from(body_of(method, *rpc)));
            let response = rest.call(request.unwrap()).await.unwrap();
            let status = response.status();
            // A stream that has begun may never end.
            let mut text = String::new();
            if !status.is_success() {
                let bytes = axum::body::to_bytes(response.into_body(), 1 << 20).await.unwrap();
                text = String::from_utf8_lossy(&bytes).into_owned();
            }
            if (status == 403 && text.contains(LACKS)) == may_call(role, *rpc) || status == 401 {
                wrong.push(format!("{role:?} {method} {path}: {status} {text}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
