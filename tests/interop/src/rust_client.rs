//! Runs a contract case with the Rust client, and reports the result in the same JSON as the other languages.
//!
//! Every case runs as a raw gRPC call. A case that needs only a claim and a network also runs through `Fleet::resolve`.

use anyhow::{Context, Result, bail};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, SerializeOptions};
use reeve_client::{Error, Fleet, Resolution, Selector, grpc, grpc::Api, v1};
use serde_json::{Value, json};
use tonic::{Code, Response, Status};
use tonic_types::StatusExt;

use crate::cases::Case;

/// The parts of a response that `Fleet::resolve` does not return.
const UNREPORTED: [&str; 5] = [
    "/answer/freshness",
    "/answer/explanation",
    "/answer/resolution/claims",
    "/answer/resolution/not_ready/since",
    "/metadata",
];

/// A request with only a claim and a network. `Fleet::resolve` supports no other options.
pub struct ResolveQuery {
    selector: String,
    pub network: String,
}

impl ResolveQuery {
    /// Converts a case to a query. Returns `None` if the case is not a `Resolve` call, or needs another option.
    pub fn of(case: &Case) -> Option<ResolveQuery> {
        let request = case.request.as_object().filter(|_| case.call == "Resolve")?;
        let is_plain = request.keys().all(|key| key == "claim" || key == "network");
        let claim = request.get("claim").filter(|_| is_plain)?;
        let kind = claim["kind"].as_str()?.strip_prefix("KIND_")?.to_lowercase();
        let network = request.get("network").and_then(Value::as_str);
        Some(ResolveQuery {
            selector: format!("{kind}:{}", claim["key"].as_str()?),
            network: network.unwrap_or("default").to_owned(),
        })
    }

    /// Runs the query through `Fleet::resolve`, and reports the result.
    pub async fn ask(&self, fleet: &Fleet) -> Value {
        let lookup = async { fleet.resolve(&Selector::parse(&self.selector)?).await };
        let mut outcome = match lookup.await {
            Ok(found) => json!({"code": "OK", "answer": {"resolution": self.found(&found)}}),
            Err(error) => failed(&error),
        };
        let unreported = UNREPORTED.iter().filter(|path| outcome.pointer(path).is_none());
        outcome["untold"] = unreported.copied().collect();
        outcome
    }

    fn found(&self, tenant: &Resolution) -> Value {
        let host = |host: &reeve_client::Host| json!({"network": self.network, "host": host.host, "port": host.port});
        let not_ready = tenant.not_ready.as_ref();
        json!({
            "tenant_id": tenant.tenant.to_string(),
            "slug": tenant.slug(),
            "state": tenant.state.as_str_name(),
            "region": tenant.region(),
            "group": tenant.group(),
            "epoch": tenant.epoch.0,
            "placement_number": tenant.placement.0,
            "database": tenant.database(),
            "role": tenant.role(),
            "credential_version": tenant.credential_version.to_string(),
            "write": tenant.write().map(host),
            "read": tenant.read().iter().map(host).collect::<Vec<_>>(),
            "server_ca_pem": tenant.server_ca_pem(),
            "schema_version": tenant.schema_version,
            "mod_revision": tenant.changed.0,
            "not_ready": not_ready.map(|why| json!({"cause": why.cause.as_str_name(), "detail": why.detail})),
        })
    }
}

/// Maps a client error to the registry's status code and reason.
fn failed(error: &Error) -> Value {
    let (code, reason, fields) = match error {
        Error::Unknown(_) => ("NOT_FOUND", "TENANT_NOT_FOUND", vec![]),
        Error::NotServing { .. } => ("FAILED_PRECONDITION", "TENANT_NOT_SERVING", vec![]),
        // The client rejected the selector without sending it.
        Error::Invalid { .. } => ("INVALID_ARGUMENT", "BAD_FIELD", vec!["claim.key"]),
        Error::Retry(rpc_error) | Error::Denied(rpc_error) | Error::Refused(rpc_error) => {
            return refused(rpc_error.status());
        }
        other => return json!({"code": "an error outside the contract", "message": other.to_string()}),
    };
    json!({"code": code, "reason": reason, "fields": fields, "message": error.to_string()})
}

/// Runs a case as a raw call, and reports the result.
pub async fn ask(api: &Api, case: &Case) -> Result<Value> {
    let mut resolver = api.resolver();
    match case.call.as_str() {
        "Resolve" => outcome_json(case, resolver.resolve(request::<v1::ResolveRequest>(case)?).await),
        "BatchResolve" => {
            outcome_json(case, resolver.batch_resolve(request::<v1::BatchResolveRequest>(case)?).await)
        }
        "GetCredential" => {
            outcome_json(case, resolver.get_credential(request::<v1::GetCredentialRequest>(case)?).await)
        }
        "AcknowledgeCredential" => outcome_json(
            case,
            resolver.acknowledge_credential(request::<v1::AcknowledgeCredentialRequest>(case)?).await,
        ),
        other => bail!("case {:?}: {other:?} cannot be called", case.name),
    }
}

fn request<T: Message + Default>(case: &Case) -> Result<T> {
    let kind = kind(&format!("{}Request", case.call))?;
    let read = DynamicMessage::deserialize(kind, &case.request);
    let read = read.with_context(|| format!("case {:?}", case.name))?;
    Ok(read.transcode_to()?)
}

fn outcome_json<T: Message>(case: &Case, answered: Result<Response<T>, Status>) -> Result<Value> {
    Ok(match answered {
        Ok(answer) => json!({"code": "OK", "answer": shown(case, &answer.into_inner())?}),
        Err(status) => refused(&status),
    })
}

/// The response in proto3's JSON form, with the field names of the proto files.
fn shown(case: &Case, answer: &impl Message) -> Result<Value> {
    let mut message = DynamicMessage::new(kind(&format!("{}Response", case.call))?);
    message.transcode_from(answer)?;
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
    Ok(message.serialize_with_options(serde_json::value::Serializer, &options)?)
}

fn refused(status: &Status) -> Value {
    let details = status.get_error_details();
    let metadata = details.error_info().map(|info| &info.metadata);
    let violations = details.bad_request().map(|bad| bad.field_violations.as_slice());
    let fields: Vec<&str> = violations.unwrap_or_default().iter().map(|one| one.field.as_str()).collect();
    let reason = grpc::reason(status);
    json!({
        "code": code_name(status.code()),
        "reason": reason.map(|reason| reason.as_str_name().trim_start_matches("ERROR_REASON_")),
        "metadata": metadata,
        "fields": fields,
        "message": status.message(),
    })
}

/// Converts a status code to gRPC's spelling, for example `InvalidArgument` to `INVALID_ARGUMENT`.
fn code_name(code: Code) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

fn kind(name: &str) -> Result<MessageDescriptor> {
    let pool = DescriptorPool::decode(reeve_proto::DESCRIPTORS)?;
    let found = pool.get_message_by_name(&format!("reeve.v1.{name}"));
    found.with_context(|| format!("there is no message {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_names_use_grpc_spelling() {
        assert_eq!(code_name(Code::NotFound), "NOT_FOUND");
        assert_eq!(code_name(Code::Internal), "INTERNAL");
    }
}
