//! Extracts the fields of a request that matter for an approval. The approval is bound to a hash of these fields, and
//! the approver reads them.

use prost_reflect::{DynamicMessage, SerializeOptions};
use reeve_domain::consequence::Accepted;
use reeve_domain::digest::{self, Hash};
use reeve_domain::stream::allowed_hosts::Destination;
use reeve_proto::{Rpc, is_secret_field, v1};
use serde_json::Value;

/// The fields that are ignored, because they may differ when a request is repeated.
const VOLATILE: [&str; 3] = ["request_id", "validate_only", "etag"];
const MASK: &str = "***";
/// The fields that are maps. `visit` does not look inside them, because the caller chooses their keys, and a key such
/// as `token` is not a field name.
const MAPS: [&str; 3] = ["labels", "settings", "database_settings"];
const SHOWN_BYTES_MAX: usize = 8 << 10;

/// A request's content.
pub(crate) struct Fields {
    pub hash: Hash,
    /// The request as the approver sees it: JSON, with secrets masked.
    pub shown: String,
    pub reason: String,
}

impl Fields {
    /// Adds the reason from the call's metadata. The approver reads the reason, so the hash must cover it.
    pub(crate) fn or_because(mut self, reason: &str) -> Fields {
        if !reason.is_empty() {
            self.hash = digest::of_bytes(&[&self.hash, reason.as_bytes()]);
        }
        if self.reason.is_empty() {
            reason.clone_into(&mut self.reason);
        }
        self
    }

    /// Adds the kinds of the consequences that the caller has accepted. An approval then does not cover a change that
    /// has since gained another kind.
    pub(crate) fn accepting(mut self, accepted: &Accepted) -> Fields {
        if !accepted.is_empty() {
            self.hash = digest::of_bytes(&[&self.hash, &[0], accepted.to_string().as_bytes()]);
            let rest = self.shown.strip_prefix('{').unwrap_or(&self.shown);
            let comma = if rest == "}" { "" } else { "," };
            self.shown = format!("{{\"accepts\":\"{accepted}\"{comma}{rest}");
        }
        self
    }
}

/// Extracts the fields of an encoded request. Returns `None` if the request cannot be converted to JSON.
pub(crate) fn of(rpc: Rpc, message: &[u8]) -> Option<Fields> {
    let input = super::descriptors::request(rpc).clone();
    let options = SerializeOptions::new().use_proto_field_name(true);
    let message = DynamicMessage::decode(input, message).ok()?;
    let mut value = message.serialize_with_options(serde_json::value::Serializer, &options).ok()?;
    visit(&mut value, &|fields| fields.retain(|name, _| !VOLATILE.contains(&name.as_str())));
    // A trial has the same hash as its push, so that the push's approval also covers the trial.
    if let Some(fields) = value.as_object_mut().filter(|_| rpc == Rpc::SchemaPushSchema) {
        fields.retain(|name, _| name != "trial" && name != "trial_without_baseline");
    }
    value.sort_all_objects();
    let hash = digest::of_bytes(&[rpc.path().as_bytes(), &[0], value.to_string().as_bytes()]);

    let origin = origin(rpc, &message, &value);
    let request = super::descriptors::request(rpc).name();
    visit(&mut value, &|fields| {
        let secrets = fields.iter_mut().filter(|(name, _)| is_secret_field(request, name));
        secrets.for_each(|(_, secret)| *secret = MASK.into());
    });
    if let Some((field, origin)) = origin {
        value[field] = origin.into();
    }
    let mut shown = value.to_string();
    // Never truncate a policy, because the approver must read all of it. A policy has its own size limit.
    if shown.len() > SHOWN_BYTES_MAX && rpc != Rpc::PolicyApplyPolicy {
        let end = shown.floor_char_boundary(SHOWN_BYTES_MAX);
        shown = format!("{} ... ({} more bytes are not shown)", &shown[..end], shown.len() - end);
    }
    let reason = value["reason"].as_str().unwrap_or_default().to_owned();
    Some(Fields { hash, shown, reason })
}

/// The request's secret URL, as its field and the part that an approver must see: where the data would go.
fn origin(rpc: Rpc, message: &DynamicMessage, value: &Value) -> Option<(&'static str, String)> {
    match rpc {
        Rpc::CdcCreateStream | Rpc::CdcUpdateStream => {
            Some(("sink_url", super::sink::parse(value["sink_url"].as_str()?).ok()?.shown))
        }
        Rpc::WebhookCreateWebhook | Rpc::WebhookUpdateWebhook => {
            Some(("url", Destination::parse(value["url"].as_str()?).ok()?.to_string()))
        }
        Rpc::AlertCreateReceiver if value.get("secret_url").is_some() => {
            let wire = message.transcode_to::<v1::CreateReceiverRequest>().ok()?;
            Some(("secret_url", super::receiver::endpoint(&wire).ok()?.target.origin()))
        }
        _ => None,
    }
}

/// Hides the secrets that release 0.4 and earlier left in a stored [`Fields::shown`]. It works on the text, because
/// JSON that was truncated cannot be parsed.
pub(crate) fn of_stored(action: &str, shown: &str) -> String {
    let field = match action.split_once('.') {
        Some(("webhook", _)) => "url",
        Some(("store", _)) => "access_key",
        _ => return shown.to_owned(),
    };
    let key = format!("\"{field}\":\"");
    let Some((before, rest)) = shown.split_once(&key) else {
        return shown.to_owned();
    };
    let mut is_escaped = false;
    let end = rest.find(|c: char| {
        let is_end = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    });
    let (secret, after) = rest.split_at(end.unwrap_or(rest.len()));
    let origin = Destination::parse(secret).map_or_else(|_| MASK.to_owned(), |to| to.to_string());
    format!("{before}{key}{origin}{after}")
}

/// Turns [`Fields::shown`] into one line for each field. The reason is left out, because it is shown by itself.
pub(crate) fn lines(shown: &str) -> Vec<String> {
    // JSON that was truncated cannot be parsed.
    let Ok(Value::Object(fields)) = serde_json::from_str(shown) else {
        return vec![shown.to_owned()];
    };
    let own = fields.iter().filter(|(name, _)| name.as_str() != "reason");
    own.flat_map(|(name, value)| lines_of(name, value)).collect()
}

fn lines_of(path: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Object(fields) if fields.is_empty() => vec![path.to_owned()],
        Value::Object(fields) => {
            let line = |(name, inner): (&String, &Value)| {
                lines_of(&format!("{path}.{}", name.escape_debug()), inner)
            };
            fields.iter().flat_map(line).collect()
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            let line = |(index, item): (usize, &Value)| lines_of(&format!("{path}.{}", index + 1), item);
            items.iter().enumerate().flat_map(line).collect()
        }
        Value::Array(items) => {
            let words: Vec<String> = items.iter().map(|item| plain(path, item)).collect();
            let label = if path == "update_mask" { "changes" } else { path };
            vec![format!("{label}: {}", words.join(", "))]
        }
        other => vec![format!("{path}: {}", plain(path, other))],
    }
}

/// A value without quotes, unless it could then be misread. A map's values are the caller's own words.
fn plain(path: &str, value: &Value) -> String {
    match value {
        Value::String(text) if !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic()) => {
            let is_in_map = path.split('.').any(|name| MAPS.contains(&name));
            match super::descriptors::without_enum_prefix(text).filter(|_| !is_in_map) {
                Some(name) => name.to_lowercase().replace('_', " "),
                None => text.clone(),
            }
        }
        other => other.to_string(),
    }
}

/// The etag that an encoded request expects its tenant to have.
pub(crate) fn etag(rpc: Rpc, message: &[u8]) -> Option<String> {
    let message = DynamicMessage::decode(super::descriptors::request(rpc).clone(), message).ok()?;
    let value = serde_json::to_value(&message).ok()?;
    value["etag"].as_str().or(value["tenant"]["etag"].as_str()).map(str::to_owned)
}

/// Replaces the etag of an encoded request. Returns `None` if the request has none.
pub(crate) fn with_etag(rpc: Rpc, message: &[u8], current: String) -> Option<Vec<u8>> {
    etag(rpc, message)?;
    let mut request = DynamicMessage::decode(super::descriptors::request(rpc).clone(), message).ok()?;
    let holder = match request.has_field_by_name("etag") {
        true => &mut request,
        false => request.get_field_by_name_mut("tenant")?.as_message_mut()?,
    };
    holder.try_set_field_by_name("etag", prost_reflect::Value::String(current)).ok()?;
    Some(prost::Message::encode_to_vec(&request))
}

/// Calls `edit` on the fields of every message in a JSON value, including nested messages.
fn visit(value: &mut Value, edit: &dyn Fn(&mut serde_json::Map<String, Value>)) {
    match value {
        Value::Object(fields) => {
            edit(fields);
            let messages = fields.iter_mut().filter(|(name, _)| !MAPS.contains(&name.as_str()));
            messages.for_each(|(_, inner)| visit(inner, edit));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, edit)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_reflect::{Kind, MessageDescriptor, Value as Field};

    use super::*;

    fn update(request_id: &str, etag: &str, labels: &[(&str, &str)]) -> Fields {
        let request = v1::UpdateTenantRequest {
            request_id: request_id.into(),
            tenant: Some(v1::Tenant {
                etag: etag.into(),
                labels: labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
                ..Default::default()
            }),
            ..Default::default()
        };
        of(Rpc::TenantUpdateTenant, &request.encode_to_vec()).unwrap()
    }

    #[test]
    fn the_hash_ignores_volatile_fields() {
        let first = update("r1", "e1", &[("token", "1"), ("etag", "2"), ("a", "3")]);
        assert_eq!(first.shown, r#"{"tenant":{"labels":{"a":"3","etag":"2","token":"1"}}}"#);
        assert_eq!(first.hash, update("r2", "e2", &[("a", "3"), ("etag", "2"), ("token", "1")]).hash);
        assert_ne!(first.hash, update("r1", "e1", &[("token", "1"), ("etag", "9"), ("a", "3")]).hash);
        let long = update("r1", "", &[("a", &"é".repeat(SHOWN_BYTES_MAX))]);
        assert!(long.shown.ends_with("more bytes are not shown)"));
    }

    #[test]
    fn an_approver_sees_where_a_receiver_is_but_none_of_its_secrets() {
        let request = v1::CreateReceiverRequest {
            kind: v1::receiver::Kind::Pagerduty.into(),
            secret_url: "https://:s3cr3t@pager.example/s3cr3t".into(),
            secret_user: "s3cr3t".into(),
            routing_key: "s3cr3t".into(),
            ..Default::default()
        };
        let shown = of(Rpc::AlertCreateReceiver, &request.encode_to_vec()).unwrap().shown;
        assert!(shown.contains(r#""https://pager.example""#) && !shown.contains("s3cr3t"), "{shown}");
    }

    #[test]
    fn values_are_shown_in_plain_words() {
        for (shown, expected) in [
            (r#"{"action":"ACTION_ROLLBACK"}"#, "action: rollback"),
            (r#"{"update_mask":["labels","claims"]}"#, "changes: labels, claims"),
            (r#"{"switchover":{}}"#, "switchover"),
            (r#"{"claims":[{"kind":"KIND_DOMAIN"}]}"#, "claims.1.kind: domain"),
            (r#"{"labels":{"a":"ACTION_ROLLBACK"}}"#, "labels.a: ACTION_ROLLBACK"),
            (r#"{"name":"two words"}"#, r#"name: "two words""#),
        ] {
            assert_eq!(lines(shown), [expected]);
        }
    }

    #[test]
    fn a_secret_is_hashed_but_not_shown() {
        let enroll = |secret: &str| {
            let request = v1::EnrollRequest { token_secret: secret.into(), ..Default::default() };
            of(Rpc::AccessEnroll, &request.encode_to_vec()).unwrap()
        };
        assert_eq!(enroll("one").shown, r#"{"token_secret":"***"}"#);
        assert_ne!(enroll("one").hash, enroll("two").hash);
    }

    /// The fields that sound like a secret, and hold none.
    const PUBLIC: [&str; 5] =
        ["page_token", "public_key", "wrapped_key", "AddStoreRequest.url", "StepReport.proof"];

    fn sounds_secret(message: &str, name: &str) -> bool {
        let has = ["secret", "password", "proof"].iter().any(|part| name.contains(*part));
        let ends = ["token", "url", "uri", "dsn", "_key", "key_pem", "credentials"];
        (has || ends.iter().any(|end| name.ends_with(*end)))
            && !name.ends_with("_file")
            && !PUBLIC.iter().any(|public| *public == name || *public == format!("{message}.{name}"))
    }

    /// One message for each field that sounds like a secret, at any depth, in which only that field is set.
    fn with_each_secret(descriptor: &MessageDescriptor, depth: usize) -> Vec<DynamicMessage> {
        let mut all = Vec::new();
        for field in descriptor.fields().filter(|field| !field.is_map()) {
            let is_secret = sounds_secret(descriptor.name(), field.name());
            let values = match field.kind() {
                Kind::String if is_secret => vec![Field::String("https://a.example/s3cr3t".into())],
                Kind::Bytes if is_secret => vec![Field::Bytes(b"s3cr3t".to_vec().into())],
                Kind::Message(inner) if depth > 0 => {
                    with_each_secret(&inner, depth - 1).into_iter().map(Field::Message).collect()
                }
                _ => Vec::new(),
            };
            for value in values {
                let mut message = DynamicMessage::new(descriptor.clone());
                message.set_field(&field, if field.is_list() { Field::List(vec![value]) } else { value });
                all.push(message);
            }
        }
        all
    }

    #[test]
    fn no_request_shows_a_secret() {
        let mut count = 0;
        for rpc in Rpc::ALL.iter().copied() {
            for request in with_each_secret(crate::api::request::descriptors::request(rpc), 5) {
                let shown = of(rpc, &request.encode_to_vec()).unwrap().shown;
                // Bytes are shown in Base64.
                assert!(!shown.contains("s3cr3t") && !shown.contains("czNjcjN0"), "{rpc:?}: {shown}");
                assert_ne!(of(rpc, &[]).unwrap().hash, of(rpc, &request.encode_to_vec()).unwrap().hash);
                count += 1;
            }
        }
        assert!(count > 30, "{count}");
    }

    #[test]
    fn an_approver_sees_only_the_origin_of_a_webhook() {
        let request =
            v1::UpdateWebhookRequest { url: "https://a.example/s3cr3t".into(), ..Default::default() };
        let shown = of(Rpc::WebhookUpdateWebhook, &request.encode_to_vec()).unwrap().shown;
        assert_eq!(shown, r#"{"url":"https://a.example"}"#);
        assert_eq!(of_stored("webhook.update", &shown), shown);
    }

    #[test]
    fn the_secrets_that_an_earlier_release_stored_are_hidden() {
        for (action, stored, expected) in [
            ("webhook.create", r#"{"url":"https://a.example/?k=s3cr3t"}"#, r#"{"url":"https://a.example"}"#),
            ("webhook.create", r#"{"url":"x\"s3cr3t","z":1}"#, r#"{"url":"***","z":1}"#),
            ("webhook.update", r#"{"url":"https://a.example/s3 ... (9 more"#, r#"{"url":"***"#),
            ("store.add", r#"{"keys":{"access_key":"s3cr3t"}}"#, r#"{"keys":{"access_key":"***"}}"#),
            ("tenant.update", r#"{"labels":{"url":"a"}}"#, r#"{"labels":{"url":"a"}}"#),
        ] {
            assert_eq!(of_stored(action, stored), expected);
        }
    }
}
