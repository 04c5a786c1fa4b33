//! Generates the OpenAPI document.

use reeve_proto::Rpc;
use reeve_proto::error::{Reason, reason_name};
use serde_json::{Map, Value as Json, json};

use super::schemas::{Schemas, reference};
use super::{example, text};
use crate::rest::call::{BINARY, JSON, JSON_LINES};
use crate::rest::names::{self, POOL};
use crate::rest::route::{IDEMPOTENCY_KEY, IF_MATCH, Parameter, Place, ROUTES, Route};

pub(super) const INTRODUCTION: &str = "\
Manages a fleet of PostgreSQL servers with one database per tenant. Any registry node serves every route.

- **Authentication.** Send `Authorization: Bearer TOKEN`, with a token from `reeve token create`.
- **Changes.** Add `?dry_run=true` to check a change without making it. Send an `Idempotency-Key` to make retries safe. A `Reeve-Audit-Reason` header, in percent-encoded UTF-8, goes into the audit log and to approvers. A retry with the same key normally gets the saved response, but a response with a new secret, such as a join token, is never sent twice.
- **Consequences.** A change that would do harm fails with `CONSEQUENCES_NOT_ACCEPTED`, unless the header `Reeve-Accept` lists the kind of each consequence. That error, and a dry run, have the field `review`, which lists the consequences and says whether the change needs an approval.
- **Operations.** A change that takes time returns 202 and an operation, which you can poll, wait for or watch.
- **Lists.** Send `next_page_token` as `page_token` until it is empty.
- **Compatibility.** Later releases add routes, fields and enum values. Ignore any that you do not recognize.";

/// An HTTP error status, and which routes can return it.
struct Failure {
    status: u16,
    name: &'static str,
    description: &'static str,
    reason: Reason,
    message: &'static str,
    applies: fn(&Route) -> bool,
}

#[rustfmt::skip]
const FAILURES: &[Failure] = &[
    Failure { status: 400, name: "BadRequest", applies: |_| true, reason: Reason::BadField,
        description: "A value is invalid or unknown. `metadata.field` names it.", message: "page_size: must be at most 1000" },
    Failure { status: 401, name: "Unauthenticated", applies: |_| true, reason: Reason::Unauthenticated,
        description: "The token is missing, unknown or expired.", message: "the request has no API token" },
    Failure { status: 403, name: "Forbidden", applies: |_| true, reason: Reason::PermissionDenied,
        description: "The token's role or a policy does not allow the request.", message: "the role does not allow this" },
    Failure { status: 404, name: "NotFound", applies: |_| true, reason: Reason::TenantNotFound,
        description: "The requested resource does not exist, or the token has no access to it.", message: "no tenant cho-ray" },
    Failure { status: 409, name: "Conflict", applies: |_| true, reason: Reason::WrongState,
        description: "The present state does not allow the request.", message: "the tenant is suspended" },
    Failure { status: 412, name: "Changed", applies: |route| has_header(route, IF_MATCH), reason: Reason::EtagMismatch,
        description: "The resource has changed since it was read.", message: "the tenant has changed" },
    Failure { status: 413, name: "TooLarge", applies: has_body, reason: Reason::BadField,
        description: "The body is too large.", message: "body: is larger than 2097152 bytes; send less at once" },
    Failure { status: 415, name: "NotJson", applies: has_body, reason: Reason::BadField,
        description: "The body is not declared as JSON.", message: "Content-Type: must be application/json" },
    Failure { status: 422, name: "KeyReused", applies: repeats_response, reason: Reason::RequestIdReused,
        description: "The `Idempotency-Key` was used for another request.", message: "the Idempotency-Key was used for another request" },
    Failure { status: 429, name: "TooManyRequests", applies: |_| true, reason: Reason::RateLimited,
        description: "A limit is reached. Retry after the seconds in `Retry-After`.", message: "too many calls" },
    Failure { status: 503, name: "Unavailable", applies: |_| true, reason: Reason::NoLeader,
        description: "This node cannot answer now. A change may still take effect: retry with the same `Idempotency-Key`.", message: "no leader is known" },
];

/// The OpenAPI 3.1 document of the REST API.
pub fn openapi() -> Json {
    let mut schemas = Schemas::default();
    let mut paths = json!({});
    let mut tags = Map::new();
    for route in ROUTES.iter() {
        let service = route.call.parent_service();
        let tag = text::tag(service);
        tags.insert(tag.clone(), json!({"name": tag, "description": text::of_service(service)}));
        paths[&route.path][route.method.as_str().to_lowercase()] = operation(route, &mut schemas);
    }
    let error = error_schema(&mut schemas);
    schemas.0.insert("ErrorResponse".to_owned(), error);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Reeve",
            "version": "1",
            "description": INTRODUCTION,
            "contact": {"name": "The Reeve authors"},
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/", "description": "The node that serves this document."}],
        "security": [{"token": []}],
        "tags": tags.into_values().collect::<Vec<_>>(),
        "paths": paths,
        "components": {
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer", "description": "A token from `reeve token create`."},
            },
            "responses": error_responses(),
            "schemas": schemas.0,
        },
    })
}

fn operation(route: &Route, schemas: &mut Schemas) -> Json {
    let outside_body = route.parameters.iter().filter(|known| known.place != Place::Body);
    let mut parameters: Vec<Json> = outside_body.map(|known| parameter(route, known, schemas)).collect();
    if route.call.input().get_field_by_name("validate_only").is_some() {
        let description =
            "The kinds of consequences that you accept, separated by commas. A dry run lists them.";
        let name = crate::rest::review::ACCEPT;
        parameters.push(
            json!({"name": name, "in": "header", "description": description, "schema": {"type": "string"}}),
        );
    }
    let mut operation = json!({
        "operationId": operation_id(route),
        "tags": [text::tag(route.call.parent_service())],
        "summary": text::summary(route),
        "description": text::of_route(route),
        "parameters": parameters,
    });
    if has_body(route) {
        operation["requestBody"] = request_body(route, schemas);
    }
    if route.is_public {
        operation["security"] = json!([]);
    }
    operation["responses"] = responses(route, schemas);
    operation
}

fn request_body(route: &Route, schemas: &mut Schemas) -> Json {
    let (mut properties, mut required) = (Map::new(), Vec::new());
    for parameter in route.parameters_in(Place::Body) {
        let mut schema = schemas.described(&parameter.field);
        if parameter.is_nullable() {
            schema["type"] = json!(["string", "null"]);
            schema["description"] =
                format!("{} Send null to unset it.", text::of_field(&parameter.field)).into();
        }
        if parameter.is_required {
            required.push(parameter.name.as_str());
        }
        properties.insert(parameter.name.clone(), schema);
    }
    let mut body = json!({"content": {JSON: {
        "schema": {"type": "object", "additionalProperties": false, "properties": properties},
        "example": example::request(route),
    }}});
    if !required.is_empty() {
        body["required"] = true.into();
        body["content"][JSON]["schema"]["required"] = json!(required);
    }
    body
}

/// Whether a request that repeats an `Idempotency-Key` gets the original response again. The route that creates a join
/// token cannot repeat its response, because the token's secret is not stored.
fn repeats_response(route: &Route) -> bool {
    has_header(route, IDEMPOTENCY_KEY) && route.rpc != Rpc::AccessCreateJoinToken
}

/// The OpenAPI `operationId`, which is the name of the gRPC call. If a call has several routes, only the first route
/// uses the plain name. The other routes append `By` and their path variables, as in `UpdateBackupPolicyByTenant`.
fn operation_id(route: &Route) -> String {
    let mut id = names::of(route.call.full_name()).to_owned();
    let first = ROUTES.iter().find(|known| known.rpc == route.rpc);
    if first.is_some_and(|first| !std::ptr::eq(first, route)) {
        id += "By";
        id.extend(route.parameters_in(Place::Path).map(|known| text::title(&known.name)));
    }
    id
}

fn parameter(route: &Route, parameter: &Parameter, schemas: &mut Schemas) -> Json {
    let Parameter { name, field, .. } = parameter;
    let mut description = text::of_field(field);
    let mut schema = json!({"type": "string"});
    match name.as_str() {
        IDEMPOTENCY_KEY => {
            description = match repeats_response(route) {
                true => "For 24 hours, a request with the same key gets the first response and changes nothing more. Use a UUID.",
                false => "This route does not deduplicate requests: each one creates another token, because the secret is shown only once.",
            }
            .to_owned();
            schema["pattern"] = "^[!-~]{1,64}$".into();
        }
        IF_MATCH => {
            description =
                "The tenant's `etag`. The request fails with 412 if the tenant has changed.".to_owned()
        }
        "tenant" if parameter.place == Place::Path => description = "A tenant's id or slug.".to_owned(),
        _ if field.is_map() => {
            description += " Repeat it, each time with KEY=VALUE.";
            schema = json!({"type": "array", "items": schema});
        }
        _ if field.kind().as_message().is_some_and(|message| message.fields().len() == 0) => {
            schema = json!({"type": "boolean"})
        }
        _ => schema = schemas.field(field),
    }
    let place = format!("{:?}", parameter.place).to_lowercase();
    let mut described = json!({"name": name, "in": place, "description": description, "schema": schema});
    if parameter.place == Place::Path {
        described["required"] = true.into();
        described["example"] = example::variable(field);
    }
    described
}

fn responses(route: &Route, schemas: &mut Schemas) -> Json {
    let output = route.call.output();
    let mut media = || json!({"schema": schemas.message(&output), "example": example::response(&output)});
    let mut responses = if route.is_download {
        let file = json!({"schema": {"type": "string", "format": "binary"}});
        json!({"200": {"description": "The file. If it cannot be completed, the connection is closed early.", "content": {BINARY: file}}})
    } else if route.call.is_server_streaming() {
        let description =
            "One JSON object on each line. If the stream fails, its last line is an `ErrorResponse`.";
        json!({"200": {"description": description, "content": {JSON_LINES: media()}}})
    } else if route.starts_operation() {
        let accepted = media();
        let location = json!({"description": "The operation's path.", "schema": {"type": "string"}});
        json!({
            "200": {"description": "No operation was started, as in a dry run.", "content": {JSON: {"schema": accepted["schema"]}}},
            "202": {"description": "The operation has begun.", "headers": {"Location": location}, "content": {JSON: accepted}},
        })
    } else {
        json!({"200": {"description": "Success.", "content": {JSON: media()}}})
    };
    let shared = |name: &str| json!({"$ref": format!("#/components/responses/{name}")});
    for failure in FAILURES.iter().filter(|failure| (failure.applies)(route)) {
        responses[failure.status.to_string()] = shared(failure.name);
    }
    responses["default"] = shared("OtherError");
    responses
}

fn error_responses() -> Json {
    let response = |description: &str, status: u16, reason: Reason, message: &str| {
        let error =
            json!({"status": status, "reason": reason_name(reason), "message": message, "metadata": {}});
        json!({"description": description, "content": {JSON: {"schema": reference("ErrorResponse"), "example": {"error": error}}}})
    };
    let mut responses = json!({"OtherError": response("Any other error.", 507, Reason::DiskFull, "the registry's disks are full")});
    for failure in FAILURES {
        responses[failure.name] =
            response(failure.description, failure.status, failure.reason, failure.message);
    }
    responses
}

fn error_schema(schemas: &mut Schemas) -> Json {
    let reasons = POOL.get_enum_by_name("reeve.v1.ErrorReason");
    let mut reason = reasons.map_or_else(|| json!({}), |reasons| schemas.enumeration(&reasons));
    reason["description"] = "A stable code for programs. `reeve explain REASON` says what to do.".into();
    let metadata = "What the error is about, such as the `field` or the `operation`.";
    let review = POOL.get_message_by_name("reeve.v1.Review");
    let mut review = review.map_or_else(|| json!({}), |review| schemas.message(&review));
    review["description"] = "The consequences that the change would have.".into();
    json!({
        "type": "object",
        "description": "The body of every error.",
        "required": ["error"],
        "properties": {"review": review, "error": {
            "type": "object",
            "description": "What went wrong.",
            "required": ["status", "reason", "message", "metadata"],
            "properties": {
                "status": {"type": "integer", "description": "The HTTP status."},
                "reason": reason,
                "message": {"type": "string", "description": "A human-readable message. Its wording may change."},
                "metadata": {"type": "object", "description": metadata, "additionalProperties": {"type": "string"}},
            },
        }},
    })
}

pub(super) fn has_body(route: &Route) -> bool {
    route.parameters_in(Place::Body).next().is_some()
}

pub(super) fn has_header(route: &Route, name: &str) -> bool {
    route.parameters_in(Place::Header).any(|known| known.name == name)
}
