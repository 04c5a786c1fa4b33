//! The REST API of a running fleet.

use anyhow::{Context, Result};
use reeve_local::Fleet;
use reeve_proto::v1::Role;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::fixture::{self, Rest, send, tenant, text};
use crate::listener;

const NONE: Value = Value::Null;

#[tokio::test(flavor = "multi_thread")]
async fn a_portal_manages_tenants_over_rest() -> Result<()> {
    let files = tempfile::tempdir()?;
    let fleet = fixture::start(listener::configure(Fleet::builder(), files.path())?).await?;
    let admin = Rest::admin(&fleet).await?;
    changes_are_made_once(&fleet, &admin).await.context("idempotency")?;
    lists_have_pages(&admin).await.context("pages")?;
    a_stale_etag_changes_nothing(&admin).await.context("etags")?;
    crate::proxy::check(&admin, files.path()).await.context("nginx")?;
    tokens_have_the_rights_of_their_role(&fleet, &admin).await.context("roles")?;
    enrollment_needs_no_api_token(&admin).await.context("enrollment")?;
    listener::check(&fleet, &admin, files.path()).await.context("listener")?;
    newman_runs_a_tenants_life(&admin, files.path()).await.context("newman")?;
    a_consequence_needs_acceptance(&fleet, &admin).await.context("consequences")?;
    fleet.shutdown().await
}

async fn changes_are_made_once(fleet: &Fleet, admin: &Rest) -> Result<()> {
    admin.expect(200, "POST /v1/tenants?dry_run=true", tenant("cho-ray")).await?;
    let missing = admin.expect(404, "GET /v1/tenants/cho-ray", NONE).await?;
    assert_eq!(missing["error"]["reason"], "TENANT_NOT_FOUND");

    let create = |rest: &Rest, slug: &str| {
        rest.request("POST /v1/tenants", &tenant(slug)).header("idempotency-key", "k1")
    };
    let first = send(create(admin, "cho-ray")).await?;
    let created = first.json(202)?;
    let repeated = send(create(&listener::second_node(fleet, admin)?, "cho-ray")).await?.json(202)?;
    assert_eq!(repeated["operation"]["id"], created["operation"]["id"]);
    let reused = send(create(admin, "bach-mai")).await?.json(422)?;
    assert_eq!(reused["error"]["metadata"]["field"], "Idempotency-Key");
    let taken = admin.expect(409, "POST /v1/tenants", tenant("cho-ray")).await?;
    assert_eq!(taken["error"]["reason"], "CLAIM_TAKEN");

    let watch = format!("GET {}/watch", first.headers["location"].to_str()?);
    let lines = send(admin.request(&watch, &NONE)).await?.text;
    let last: Value = serde_json::from_str(lines.lines().last().context("no line")?)?;
    assert_eq!(last["operation"]["state"], "done", "{lines}");
    let by_id = admin.get(&format!("/v1/tenants/{}", text(&created["tenant"]["id"]))).await?;
    assert_eq!(by_id["tenant"]["slug"], "cho-ray");

    let records = send(admin.request("GET /v1/audit/records?shard=cho-ray&limit=1", &NONE)).await?;
    let record = &records.json(200)?["record"];
    assert!(text(&record["entry"]["actor"]).ends_with("/token/portal"), "{record}");
    Ok(())
}

async fn lists_have_pages(admin: &Rest) -> Result<()> {
    let second = admin.expect(202, "POST /v1/tenants", tenant("bach-mai")).await?;
    admin.finish(&second).await?;
    let page = admin.get("/v1/tenants?page_size=1").await?;
    let next = format!("/v1/tenants?page_size=1&page_token={}", text(&page["next_page_token"]));
    let next = admin.get(&next).await?;
    let mut slugs = [&page, &next].map(|page| text(&page["tenants"][0]["slug"]));
    slugs.sort_unstable();
    assert_eq!((slugs, text(&next["next_page_token"])), (["bach-mai", "cho-ray"], ""));
    Ok(())
}

async fn a_stale_etag_changes_nothing(admin: &Rest) -> Result<()> {
    let read = send(admin.request("GET /v1/tenants/cho-ray", &NONE)).await?;
    let rename = |name: &str| {
        let request = admin.request("PATCH /v1/tenants/cho-ray", &json!({"display_name": name}));
        send(request.header("if-match", &read.headers["etag"]))
    };
    rename("Chợ Rẫy").await?.json(200)?;
    assert_eq!(rename("Other").await?.json(412)?["error"]["reason"], "ETAG_MISMATCH");
    assert_eq!(admin.get("/v1/tenants/cho-ray").await?["tenant"]["display_name"], "Chợ Rẫy");
    Ok(())
}

async fn tokens_have_the_rights_of_their_role(fleet: &Fleet, admin: &Rest) -> Result<()> {
    admin.with_token("wrong").expect(401, "GET /v1/tenants", NONE).await?;
    admin.expect(403, "POST /v1/api-tokens", json!({"name": "more", "role": "auditor"})).await?;
    let auditor = Rest::with_role(fleet, "audit", Role::Auditor, &[]).await?;
    auditor.get("/v1/tenants/cho-ray").await?;
    let refused = auditor.expect(403, "DELETE /v1/tenants/cho-ray?confirm=cho-ray", NONE).await?;
    assert_eq!(refused["error"]["reason"], "PERMISSION_DENIED");

    let service = Rest::with_role(fleet, "clinic", Role::Service, &["cho-ray"]).await?;
    let resolved = service.get("/v1/resolutions?claim.kind=slug&claim.key=cho-ray").await?;
    let credential = service.get("/v1/tenants/cho-ray/credential").await?;
    assert_eq!(credential["role"], text(&resolved["resolution"]["role"]));
    service.expect(404, "GET /v1/tenants/bach-mai/credential", NONE).await?;

    let watch = service.request("GET /v1/resolutions/watch", &NONE).send().await?;
    admin.expect(200, "POST /v1/api-tokens/clinic/revoke", json!({})).await?;
    let lines = watch.text().await?;
    let last: Value = serde_json::from_str(lines.lines().last().context("no line")?)?;
    assert!(matches!(last["error"]["status"].as_u64(), Some(401 | 403)), "{lines}");
    Ok(())
}

/// Revoking a service rotates the password that it has saved, which stops whatever uses that password.
async fn a_consequence_needs_acceptance(fleet: &Fleet, admin: &Rest) -> Result<()> {
    let service = Rest::with_role(fleet, "report", Role::Service, &["cho-ray"]).await?;
    service.get("/v1/tenants/cho-ray/credential?instance=saved-1").await?;
    let id = format!("spiffe://{}/token/report", fleet.cluster());
    let revoke = format!("POST /v1/principals/{}/revoke", id.replace('/', "%2F"));
    let body = json!({"confirm": id});

    let tried = admin.expect(200, &format!("{revoke}?dry_run=true"), body.clone()).await?;
    let found = &tried["review"]["consequences"][0];
    assert!(found["kind"] == "stops_services" && found["accepted"] == false, "{tried}");
    let accepting = |kinds: &str| send(admin.request(&revoke, &body).header("reeve-accept", kinds));
    let refused = accepting("data_loss").await?.json(409)?;
    assert_eq!(refused["error"]["reason"], "CONSEQUENCES_NOT_ACCEPTED");
    assert_eq!(refused["review"], tried["review"]);
    let revoked = accepting("data_loss, stops_services").await?.json(200)?;
    assert!(revoked["principal"]["revoked"] == true && revoked["review"].is_null(), "{revoked}");
    Ok(())
}

/// Sends an empty enrollment request without an API token. The `BAD_FIELD` error comes from the handler, which proves
/// that the request got past authentication.
async fn enrollment_needs_no_api_token(admin: &Rest) -> Result<()> {
    let refused = admin.with_token("").expect(400, "POST /v1/enrollments", json!({})).await?;
    assert_eq!(refused["error"]["reason"], "BAD_FIELD", "{refused}");
    Ok(())
}

async fn newman_runs_a_tenants_life(admin: &Rest, dir: &std::path::Path) -> Result<()> {
    let (collection, report) = (dir.join("postman.json"), dir.join("report.json"));
    std::fs::write(&collection, admin.get("/postman.json").await?.to_string())?;
    let mut newman = Command::new(fixture::tools("node").await?.join("node_modules/.bin/newman"));
    newman
        .arg("run")
        .arg(&collection)
        .args(["--reporters", "cli,json", "--reporter-json-export"])
        .arg(&report);
    newman.args(["--env-var", &format!("baseUrl={}", admin.url)]);
    newman.args(["--env-var", &format!("token={}", admin.token)]);
    newman.args(["--env-var", "channel=ehr"]);
    println!("{}", fixture::run(&mut newman).await?);
    let report: Value = serde_json::from_slice(&std::fs::read(report)?)?;
    let last = report["run"]["executions"].as_array().and_then(|all| all.last());
    assert_eq!(last.context("nothing ran")?["item"]["name"], "Find it gone");
    Ok(())
}
