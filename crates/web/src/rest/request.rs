//! Builds a call's request message from an HTTP request's path, query, headers and body.

use http::HeaderMap;
use percent_encoding::percent_decode_str;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, Value};
use reeve_proto::error;
use serde_json::{Map, Value as Json};
use tonic::Status;

use super::error::unknown_field;
use super::json;
use super::route::{IDEMPOTENCY_KEY, IF_MATCH, Parameter, Place, Route};

/// The parts of an HTTP request that fill a message.
pub(super) struct Input<'a> {
    /// The values of the path's variables, still percent-encoded.
    pub variables: &'a [&'a str],
    pub query: &'a str,
    pub headers: &'a HeaderMap,
    pub body: &'a [u8],
}

pub(super) fn build(route: &Route, input: &Input<'_>) -> Result<DynamicMessage, Status> {
    let mut builder = Builder { route, message: DynamicMessage::new(route.call.input()), filled: Vec::new() };
    for (parameter, value) in route.parameters_in(Place::Path).zip(input.variables) {
        let text = percent_decode_str(value).decode_utf8();
        let text = text.map_err(|_| error::field(&parameter.name, "is not UTF-8"))?;
        builder.set(parameter, &from_text(&parameter.field.kind(), &text))?;
    }
    builder.add_query(input.query)?;
    builder.add_headers(input.headers)?;
    builder.add_body(input.body)?;
    Ok(builder.message)
}

struct Builder<'a> {
    route: &'a Route,
    message: DynamicMessage,
    filled: Vec<&'a Parameter>,
}

impl<'a> Builder<'a> {
    fn add_query(&mut self, query: &str) -> Result<(), Status> {
        let mut given: Vec<(&'a Parameter, Vec<String>)> = Vec::new();
        for (name, text) in url::form_urlencoded::parse(query.as_bytes()) {
            let parameter = self.parameter(Place::Query, &name)?;
            match given.iter().position(|(known, _)| known.name == parameter.name) {
                Some(index) => given[index].1.push(text.into_owned()),
                None => given.push((parameter, vec![text.into_owned()])),
            }
        }
        for (parameter, texts) in given {
            let value =
                from_query(&parameter.field, &texts).map_err(|why| error::field(&parameter.name, why))?;
            self.set(parameter, &value)?;
        }
        Ok(())
    }

    fn add_headers(&mut self, headers: &HeaderMap) -> Result<(), Status> {
        let route = self.route;
        let takes_etag = route.parameters_in(Place::Header).any(|known| known.name == IF_MATCH);
        if !takes_etag && headers.contains_key(IF_MATCH) && route.method != http::Method::GET {
            return Err(error::field(IF_MATCH, "is not supported by this route; leave the header out"));
        }
        for parameter in route.parameters_in(Place::Header) {
            let text = match headers.get(parameter.name.as_str()).map(|value| value.to_str()) {
                Some(Ok("*")) if parameter.name == IF_MATCH => continue,
                // A proxy that compresses a response marks the ETag as weak (`W/`). Accept such an ETag, because it
                // still identifies the tenant's exact version.
                Some(Ok(text)) if parameter.name == IF_MATCH => {
                    text.trim_start_matches("W/").trim_matches('"').to_owned()
                }
                Some(Ok(text)) => text.trim_matches('"').to_owned(),
                Some(Err(_)) => return Err(error::field(&parameter.name, "must be ASCII")),
                None if parameter.name == IDEMPOTENCY_KEY => uuid::Uuid::new_v4().to_string(),
                None => continue,
            };
            self.set(parameter, &Json::String(text))?;
        }
        Ok(())
    }

    fn add_body(&mut self, body: &[u8]) -> Result<(), Status> {
        let object = match body.trim_ascii() {
            [] => Map::new(),
            text => match json::parse(text)? {
                Json::Object(object) => object,
                _ => return Err(error::field("body", "must be a JSON object")),
            },
        };
        let mut mask = Vec::new();
        for (name, value) in &object {
            let parameter = self.parameter(Place::Body, name)?;
            self.set(parameter, value)?;
            if name != "etag" {
                mask.push(parameter.field.name());
            }
        }
        for parameter in self.route.parameters.iter().filter(|known| known.is_required) {
            let why = match (object.get(&parameter.name), parameter.is_nullable()) {
                (None, true) => "is required; send a duration, or null to turn it off",
                (None | Some(Json::Null), false) => "is required; send its value in the body",
                _ => continue,
            };
            return Err(error::field(&parameter.name, why));
        }
        if self.route.has_mask {
            if mask.is_empty() {
                return Err(error::field("body", "must have at least one field to change"));
            }
            // Sort the mask, so that a retry produces the same gRPC request even if its JSON keys are in another order.
            mask.sort_unstable();
            let mask = mask.into_iter().map(|name| Value::String(name.to_owned()));
            self.message.set_field_by_name("update_mask", Value::List(mask.collect()));
        }
        Ok(())
    }

    fn parameter(&self, place: Place, name: &str) -> Result<&'a Parameter, Status> {
        let route: &'a Route = self.route;
        let found = route.parameters_in(place).find(|known| known.name == name);
        found.ok_or_else(|| {
            if let Some(other) = route.parameters.iter().find(|known| known.name == name) {
                let place = format!("{:?}", other.place).to_lowercase();
                return error::field(name, format!("belongs in the request's {place}"));
            }
            let known: Vec<&str> = route.parameters_in(place).map(|known| known.name.as_str()).collect();
            let what = match place {
                Place::Query => "a query parameter",
                _ => "a field",
            };
            unknown_field(&json::shortened(name), what, &known)
        })
    }

    /// Sets the parameter's field in the message. A null `value` leaves the field unset.
    fn set(&mut self, parameter: &'a Parameter, value: &Json) -> Result<(), Status> {
        let Parameter { name, parents, field, .. } = parameter;
        if value.is_null() {
            return Ok(());
        }
        // Reject an empty etag, because the registry would treat it as no condition and make the change anyway.
        if field.name() == "etag" && value.as_str() == Some("") {
            return Err(error::field(name, "is empty; send the tenant's etag, or leave it out"));
        }
        if self.filled.iter().any(|known| known.field == *field && known.parents == *parents) {
            return Err(error::field(name, "is given twice; send it once"));
        }
        self.filled.push(parameter);
        let value = json::field_value(field, value, name)?;
        let mut message = &mut self.message;
        for parent in parents {
            if !message.has_field(parent) {
                json::set_field(message, parent, Value::default_value_for_field(parent), name)?;
            }
            let inner = message.get_field_mut(parent).as_message_mut();
            message = inner.ok_or_else(|| error::field(name, "is not in a message"))?;
        }
        json::set_field(message, field, value, name)
    }
}

/// Converts the values of a query parameter to JSON. For a list, the query has the parameter once per item. For a map,
/// the query has it once per entry, with the value `KEY=VALUE`.
fn from_query(field: &FieldDescriptor, texts: &[String]) -> Result<Json, &'static str> {
    let kind = field.kind();
    if field.is_map() {
        let pairs = texts.iter().map(|text| text.split_once('=').ok_or("must be KEY=VALUE"));
        let pairs = pairs.map(|pair| pair.map(|(key, value)| (key.to_owned(), Json::from(value))));
        return pairs.collect::<Result<Map<_, _>, _>>().map(Json::Object);
    }
    match texts {
        _ if field.is_list() => Ok(texts.iter().map(|text| from_text(&kind, text)).collect()),
        // A message type without fields acts as a flag: `true` sends the empty message, and `false` omits it.
        [text] if kind.as_message().is_some_and(|message| message.fields().len() == 0) => {
            match text.as_str() {
                "true" => Ok(Json::Object(Map::new())),
                "false" => Ok(Json::Null),
                _ => Err("must be true or false"),
            }
        }
        [text] => Ok(from_text(&kind, text)),
        _ => Err("is given twice; send it once"),
    }
}

/// Converts text to JSON. Text that does not parse as `kind` stays a string, and `json::field_value` rejects it later.
fn from_text(kind: &Kind, text: &str) -> Json {
    let parsed = match kind {
        Kind::String | Kind::Bytes | Kind::Enum(_) | Kind::Message(_) => None,
        Kind::Bool => text.to_ascii_lowercase().parse().ok().map(Json::Bool),
        _ => text.parse().ok().map(Json::Number),
    };
    parsed.unwrap_or_else(|| Json::from(text))
}
