//! Makes gRPC calls with arbitrary bytes as the message.

use std::time::Duration;

use anyhow::{Result, bail};
use prost::bytes::{Buf as _, BufMut as _};
use prost_reflect::MethodDescriptor;
use reeve_proto::v1::SessionResponse;
use reeve_proto::v1::session_response::Message as Down;
use tokio_stream::StreamExt;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

/// A call that gets no response within this time counts as stuck.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The `grpc-timeout` of most calls.
pub const DEADLINE: &str = "10S";
/// The `grpc-timeout` of calls that ask for a revision far in the future. The server waits for that revision until the
/// timeout expires.
pub const DEADLINE_SHORT: &str = "300m";

/// The result of a call.
#[derive(Debug)]
pub enum Outcome {
    Done,
    Refused(Status),
    /// The registry acknowledged an agent's message, but the acknowledgement contains this error text.
    TurnedAway(String),
}

/// Makes a call, and waits for its first response.
///
/// Set `is_bad` if the registry is expected to reject the message. In an agent's session, the registry acknowledges a
/// heartbeat before it validates the heartbeat. With `is_bad`, this function therefore skips successful
/// acknowledgements and waits for the rejection.
pub async fn ask(
    channel: &Channel,
    method: &MethodDescriptor,
    messages: Vec<Vec<u8>>,
    metadata: MetadataMap,
    is_bad: bool,
) -> Result<Outcome> {
    let response = tokio::time::timeout(TIMEOUT, call(channel, method, messages, metadata, is_bad));
    match response.await {
        Ok(Ok(outcome)) => Ok(outcome),
        Ok(Err(status)) => Ok(Outcome::Refused(status)),
        Err(_) => bail!("no answer within {} s", TIMEOUT.as_secs()),
    }
}

async fn call(
    channel: &Channel,
    method: &MethodDescriptor,
    mut messages: Vec<Vec<u8>>,
    metadata: MetadataMap,
    is_bad: bool,
) -> Result<Outcome, Status> {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let path = PathAndQuery::try_from(path).map_err(|error| Status::internal(error.to_string()))?;
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let is_last = method.is_server_streaming();
    if method.is_client_streaming() {
        // Keep the request stream open, as a real agent does.
        let outbound = tokio_stream::iter(messages).chain(tokio_stream::pending());
        let answer = grpc.streaming(request(outbound, metadata), path, RawCodec).await?;
        return session(answer.into_inner(), is_bad).await;
    }
    let message = messages.pop().unwrap_or_default();
    if is_last {
        let answer = grpc.server_streaming(request(message, metadata), path, RawCodec).await?;
        answer.into_inner().message().await?;
        return Ok(Outcome::Done);
    }
    grpc.unary(request(message, metadata), path, RawCodec).await?;
    Ok(Outcome::Done)
}

/// Reads the responses in an agent's session until the registry rejects a message. If `is_bad` is false, this also
/// stops at the first successful acknowledgement.
async fn session(mut answers: Streaming<Vec<u8>>, is_bad: bool) -> Result<Outcome, Status> {
    while let Some(bytes) = answers.message().await? {
        let answer: SessionResponse = prost::Message::decode(bytes.as_slice())
            .map_err(|error: prost::DecodeError| Status::data_loss(error.to_string()))?;
        let refused = match answer.message {
            Some(Down::ReportAck(ack)) => ack.refused,
            Some(Down::FindingsAck(ack)) => ack.refused,
            Some(Down::BeatAck(_)) => String::new(),
            _ => continue,
        };
        match refused.is_empty() {
            true if is_bad => {}
            true => return Ok(Outcome::Done),
            false => return Ok(Outcome::TurnedAway(refused)),
        }
    }
    Ok(Outcome::Done)
}

fn request<T>(message: T, metadata: MetadataMap) -> Request<T> {
    let mut request = Request::new(message);
    *request.metadata_mut() = metadata;
    request
}

struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = RawCodec;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> RawCodec {
        RawCodec
    }

    fn decoder(&mut self) -> RawCodec {
        RawCodec
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let mut bytes = vec![0; buffer.remaining()];
        buffer.copy_to_slice(&mut bytes);
        Ok(Some(bytes))
    }
}
