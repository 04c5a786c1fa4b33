//! Makes a route's gRPC call through the gateway, and turns the gRPC response into an HTTP response.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::header::{CONTENT_TYPE, ETAG, LOCATION};
use http::uri::PathAndQuery;
use http::{HeaderValue, StatusCode};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use reeve_proto::error::{self, Reason};
use serde::Serialize;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Status, Streaming};

use super::error::ApiError;
use super::json::AsJson;
use super::review;
use super::route::Route;
use crate::gateway::GatewayChannel;

pub(super) const JSON: &str = "application/json";
pub(super) const JSON_LINES: &str = "application/x-ndjson";
pub(super) const BINARY: &str = "application/octet-stream";
/// This header makes nginx forward each part of a response immediately, without buffering.
const UNBUFFERED: [(&str, &str); 1] = [("x-accel-buffering", "no")];
/// The interval between keep-alives on a stream. Proxies close a connection whose response is idle. For example, nginx
/// closes it after a minute.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

pub(super) async fn call(
    route: &'static Route,
    channel: GatewayChannel,
    request: tonic::Request<DynamicMessage>,
) -> Result<Response, Status> {
    let dry_run = request.get_ref().get_field_by_name("validate_only");
    let is_dry_run = dry_run.and_then(|value| value.as_bool()) == Some(true);
    // No size limit is needed here, because the registry already limits the size of its responses.
    let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    let path = PathAndQuery::from_static(route.rpc.path());
    let codec = DynamicCodec(route.call.output());
    if route.call.is_server_streaming() {
        let stream = grpc.server_streaming(request, path, codec).await?.into_inner();
        return Ok(match route.is_download {
            true => download(stream),
            false => json_lines(route, stream),
        });
    }
    let (metadata, message, _) = grpc.unary(request, path, codec).await?.into_parts();
    let body = match review::to_json(&reeve_proto::review::of(&metadata)) {
        Some(review) => line(&Reviewed { message: AsJson(&message), review }),
        None => line(&AsJson(&message)),
    };
    let mut response = ([(CONTENT_TYPE, JSON)], body?).into_response();
    let header = |text: String| HeaderValue::try_from(text).ok();
    if let Some(etag) = text_in(&message, "tenant", "etag").and_then(|etag| header(format!("\"{etag}\""))) {
        response.headers_mut().insert(ETAG, etag);
    }
    if !is_dry_run
        && route.starts_operation()
        && let Some(location) =
            text_in(&message, "operation", "id").and_then(|id| header(format!("/v1/operations/{id}")))
    {
        *response.status_mut() = StatusCode::ACCEPTED;
        response.headers_mut().insert(LOCATION, location);
    }
    Ok(response)
}

/// The text of `message.outer.inner`, unless it is empty.
fn text_in(message: &DynamicMessage, outer: &str, inner: &str) -> Option<String> {
    let outer = message.get_field_by_name(outer)?;
    let inner = outer.as_message()?.get_field_by_name(inner)?;
    inner.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

#[derive(Serialize)]
struct Reviewed<'a> {
    #[serde(flatten)]
    message: AsJson<'a>,
    review: serde_json::Value,
}

fn line(value: &impl Serialize) -> Result<Vec<u8>, Status> {
    let mut text = serde_json::to_vec(value).map_err(internal)?;
    text.push(b'\n');
    Ok(text)
}

/// Streams each message as one line of JSON. If the stream fails, the error is written as the last line, because the
/// HTTP status has already been sent.
fn json_lines(route: &'static Route, stream: Streaming<DynamicMessage>) -> Response {
    let lines = stream.map(move |item| {
        let text = item.and_then(|message| line(&AsJson(&message)));
        let failed = |status| format!("{}\n", ApiError::of_call(route, status).to_json()).into_bytes();
        Ok::<_, Infallible>(text.unwrap_or_else(failed))
    });
    // A keep-alive is a space, because JSON allows spaces before a value. An empty line would break a client that
    // parses each line as JSON.
    let lines = futures::stream::unfold(lines, |mut lines| async move {
        let next = tokio::time::timeout(KEEP_ALIVE, lines.next()).await;
        Some((next.unwrap_or_else(|_| Some(Ok(b" ".to_vec())))?, lines))
    });
    ([(CONTENT_TYPE, JSON_LINES)], UNBUFFERED, Body::from_stream(lines.fuse())).into_response()
}

/// Streams a file. An error ends the connection before the last chunk, so that no client mistakes a partial download
/// for the complete file.
fn download(stream: Streaming<DynamicMessage>) -> Response {
    let chunks = stream.map_err(io::Error::other).map_ok(|message| {
        let data = message.get_field_by_name("data");
        let data: Option<Bytes> = data.and_then(|value| value.as_bytes().cloned());
        data.unwrap_or_default()
    });
    ([(CONTENT_TYPE, BINARY)], UNBUFFERED, Body::from_stream(chunks)).into_response()
}

fn internal(cause: impl std::fmt::Display) -> Status {
    error::status(Reason::Internal, format!("cannot convert a message: {cause}"), &[])
}

/// Encodes any request, and decodes responses of one type.
#[derive(Clone)]
struct DynamicCodec(MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = DynamicCodec;
    type Decoder = DynamicCodec;

    fn encoder(&mut self) -> DynamicCodec {
        self.clone()
    }

    fn decoder(&mut self) -> DynamicCodec {
        self.clone()
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, message: DynamicMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        Message::encode(&message, buffer).map_err(internal)
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        DynamicMessage::decode(self.0.clone(), buffer).map(Some).map_err(internal)
    }
}
