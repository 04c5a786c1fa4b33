//! Generates the Postman collection. Its first folder takes a tenant through its lifecycle, and can be run with
//! newman, Postman's command-line runner. The other folders list every route.

use reeve_proto::Rpc;
use serde_json::{Map, Value as Json, json};

use super::openapi::{INTRODUCTION, has_body, has_header};
use super::{example, text};
use crate::rest::call::JSON;
use crate::rest::route::{IDEMPOTENCY_KEY, Place, ROUTES, Route};

/// The Postman collection of the REST API, in format 2.1.
pub fn postman_collection() -> Json {
    let life = json!({
        "name": "A tenant's life",
        "description": "Creates the tenant `{{tenant}}`, and then updates, backs up, restores and deletes it. This folder needs an admin token and a backup store. A run of the collection ends after this folder.",
        "item": tenant_life(),
    });
    let mut folders = Map::new();
    for route in ROUTES.iter() {
        let service = route.call.parent_service();
        let name = text::tag(service);
        let folder = folders.entry(name.clone());
        let folder = folder
            .or_insert_with(|| json!({"name": name, "description": text::of_service(service), "item": []}));
        if let Some(items) = folder["item"].as_array_mut() {
            items.push(reference_item(route));
        }
    }
    let variables = [
        ("baseUrl", "https://localhost:7402"),
        ("token", ""),
        ("tenant", "postman-clinic"),
        ("region", "vn"),
        ("channel", ""),
    ];
    json!({
        "info": {
            "name": "Reeve",
            "description": INTRODUCTION,
            "schema": "https://schema.getpostman.com/json/collection/v2.1.0/collection.json",
        },
        "auth": {"type": "bearer", "bearer": [{"key": "token", "value": "{{token}}", "type": "string"}]},
        "variable": variables.map(|(key, value)| json!({"key": key, "value": value})),
        "item": std::iter::once(life).chain(folders.into_values()).collect::<Vec<_>>(),
    })
}

/// The collection's item for one route, with an example request. The example sets `dry_run=true` if the route has that
/// parameter.
fn reference_item(route: &Route) -> Json {
    let path = route.path.replace('{', ":").replace('}', "");
    let query = route.parameters_in(Place::Query).map(|known| {
        let is_dry_run = known.name == "dry_run";
        let value = if is_dry_run { "true" } else { "" };
        json!({"key": known.name, "value": value, "disabled": !is_dry_run, "description": text::of_field(&known.field)})
    });
    let body = has_body(route).then(|| example::request(route));
    let mut request = request(route, &path, query.collect(), body, "{{$guid}}");
    let variables = route.parameters_in(Place::Path).map(|known| {
        let value = example::variable(&known.field);
        json!({"key": known.name, "value": value.as_str().map_or_else(|| value.to_string(), str::to_owned)})
    });
    request["url"]["variable"] = variables.collect();
    request["description"] = text::of_route(route).into();
    json!({"name": text::summary(route), "request": request})
}

fn request(route: &Route, path: &str, query: Vec<Json>, body: Option<Json>, key: &str) -> Json {
    let mut headers = Vec::new();
    if has_header(route, IDEMPOTENCY_KEY) {
        headers.push(json!({"key": IDEMPOTENCY_KEY, "value": key}));
    }
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    let mut request = json!({
        "method": route.method.as_str(),
        "url": {"host": ["{{baseUrl}}"], "path": segments, "query": query},
    });
    if let Some(body) = body {
        headers.push(json!({"key": "Content-Type", "value": JSON}));
        request["body"] =
            json!({"mode": "raw", "raw": format!("{body:#}"), "options": {"raw": {"language": "json"}}});
    }
    request["header"] = headers.into();
    request
}

/// One request of the tenant lifecycle.
struct Step {
    name: &'static str,
    rpc: Rpc,
    status: u16,
    query: Option<(&'static str, &'static str)>,
    body: Option<Json>,
    key: &'static str,
    /// JavaScript that checks the response. The parsed response is in the variable `body`.
    check: &'static str,
}

fn tenant_life() -> Vec<Json> {
    let step = |name, rpc, status, check| Step {
        name,
        rpc,
        status,
        query: None,
        body: None,
        key: "{{$guid}}",
        check,
    };
    let with = |body: Json, step: Step| Step { body: Some(body), ..step };
    let create = |step: Step| {
        let body = json!({"slug": "{{tenant}}", "display_name": "Postman Clinic", "region_policy": {"home": "{{region}}"}, "schema": {"channel": "{{channel}}"}});
        with(body, Step { key: "{{createKey}}", ..step })
    };
    let wait = |name| {
        step(
            name,
            Rpc::OperationWaitOperation,
            200,
            "pm.expect(body.operation.state, body.operation.detail).to.equal('done');",
        )
    };
    let new_key = "pm.collectionVariables.set('createKey', pm.variables.replaceIn('{{$guid}}'));";
    let same_operation = "pm.expect(body.operation.id).to.equal(pm.collectionVariables.get('operation'));";
    let is_active = "pm.expect(body.tenant.state).to.equal('active');";
    let is_missing = "pm.expect(body.error.reason).to.equal('TENANT_NOT_FOUND');";
    let restore = json!({"source": {"backup": "latest"}, "confirm": "{{tenant}}"});
    let steps = [
        step("Check the token", Rpc::AccessWhoAmI, 200, new_key),
        Step {
            query: Some(("dry_run", "true")),
            ..create(step("Try to create", Rpc::TenantCreateTenant, 200, ""))
        },
        step("Find nothing yet", Rpc::TenantGetTenant, 404, is_missing),
        create(step("Create", Rpc::TenantCreateTenant, 202, "")),
        create(step("Repeat with the same key", Rpc::TenantCreateTenant, 202, same_operation)),
        wait("Wait for the database"),
        step("Read", Rpc::TenantGetTenant, 200, is_active),
        with(
            json!({"labels": {"plan": "gold"}}),
            step(
                "Label",
                Rpc::TenantUpdateTenant,
                200,
                "pm.expect(body.tenant.labels.plan).to.equal('gold');",
            ),
        ),
        step("Back up", Rpc::BackupCreateBackup, 202, ""),
        wait("Wait for the backup"),
        step(
            "List the backups",
            Rpc::BackupListBackups,
            200,
            "pm.expect(body.backups[0].state).to.equal('verified');",
        ),
        with(restore, step("Restore", Rpc::BackupRestoreTenant, 202, "")),
        wait("Wait for the restore"),
        step("Suspend", Rpc::TenantSuspendTenant, 200, "pm.expect(body.tenant.state).to.equal('suspended');"),
        step("Resume", Rpc::TenantResumeTenant, 200, is_active),
        Step { query: Some(("confirm", "{{tenant}}")), ..step("Delete", Rpc::TenantDeleteTenant, 202, "") },
        wait("Wait for the deletion"),
        step("Find it gone", Rpc::TenantGetTenant, 404, is_missing),
    ];
    let items = steps.iter().enumerate();
    items.filter_map(|(index, step)| life_item(step, steps.get(index + 1))).collect()
}

/// Builds the request and the test script of one step. The script stops the run at the first failure. This protects an
/// existing tenant with the same slug: an early step expects the slug to be free, so the run stops before it changes
/// anything.
fn life_item(step: &Step, next: Option<&Step>) -> Option<Json> {
    let route = ROUTES.iter().find(|route| route.rpc == step.rpc)?;
    let mut script =
        vec!["pm.execution.setNextRequest(null);".to_owned(), "const body = pm.response.json();".to_owned()];
    if step.rpc == Rpc::OperationWaitOperation {
        let is_open = "['queued', 'running', 'undoing'].includes(body.operation?.state)";
        script.push(format!("if ({is_open}) pm.execution.setNextRequest(pm.info.requestName);"));
        script.push("else".to_owned());
    }
    script.push(format!("pm.test({}, () => {{", json!(step.name)));
    script.push(format!("  pm.expect(pm.response.code, pm.response.text()).to.equal({});", step.status));
    script.extend((!step.check.is_empty()).then(|| format!("  {}", step.check)));
    if step.status == 202 {
        script.push("  pm.collectionVariables.set('operation', body.operation.id);".to_owned());
    }
    script.extend(next.map(|next| format!("  pm.execution.setNextRequest({});", json!(next.name))));
    script.push("});".to_owned());
    let path = route.path.replace('{', "{{").replace('}', "}}");
    let query = step.query.map(|(key, value)| json!({"key": key, "value": value}));
    let mut request = request(route, &path, query.into_iter().collect(), step.body.clone(), step.key);
    // The deletion also drops the database that the restore has replaced.
    if step.rpc == Rpc::TenantDeleteTenant {
        let accept = json!({"key": crate::rest::review::ACCEPT, "value": "backup_loss"});
        request["header"].as_array_mut()?.push(accept);
    }
    Some(json!({
        "name": step.name,
        "request": request,
        "event": [{"listen": "test", "script": {"type": "text/javascript", "exec": script}}],
    }))
}
