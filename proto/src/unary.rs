//! Sends and serves the unary calls of all generated clients and servers, with the messages already encoded as bytes.
//!
//! tonic's transport code is generic over the message types, so it would be compiled separately for each of over 200
//! RPCs. To avoid that, `build/services.rs` makes the generated code call these functions.

use std::convert::Infallible;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::client::GrpcService;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body, BoxFuture, EnabledCompressionEncodings, StdError, http};
use tonic::server::UnaryService;
use tonic::{GrpcMethod, Request, Response, Status};

use crate::review::Reviewer;

/// Makes the call at `path`, which is `/SERVICE/METHOD`.
pub(crate) async fn call<T>(
    client: &mut tonic::client::Grpc<T>,
    path: &'static str,
    mut request: Request<Vec<u8>>,
) -> Result<Response<Bytes>, Status>
where
    T: GrpcService<tonic::body::Body>,
    T::ResponseBody: Body + Send + 'static,
    <T::ResponseBody as Body>::Error: Into<StdError>,
{
    let not_ready = |error: T::Error| Status::unknown(format!("Service was not ready: {}", error.into()));
    let (service, method) = path[1..].split_once('/').unwrap_or_default();
    request.extensions_mut().insert(GrpcMethod::new(service, method));
    loop {
        client.ready().await.map_err(not_ready)?;
        let repeat =
            request.extensions().get::<Reviewer>().cloned().map(|reviewer| (reviewer, copy(&request)));
        let result = client.unary(request, PathAndQuery::from_static(path), Raw).await;
        let Some((reviewer, mut again)) = repeat else {
            return result;
        };
        if !reviewer.repeats(result.as_ref().map(Response::metadata), again.metadata_mut()) {
            return result;
        }
        request = again;
    }
}

fn copy(request: &Request<Vec<u8>>) -> Request<Vec<u8>> {
    Request::from_parts(request.metadata().clone(), request.extensions().clone(), request.get_ref().clone())
}

/// The configuration of a generated server.
pub(crate) struct Settings {
    pub accept_compression: EnabledCompressionEncodings,
    pub send_compression: EnabledCompressionEncodings,
    pub max_decoding_bytes: Option<usize>,
    pub max_encoding_bytes: Option<usize>,
}

/// Decodes a request, calls the service's method, and encodes the response.
pub(crate) struct Handler(pub Box<dyn Fn(Request<Bytes>) -> Handling + Send>);

type Handling = BoxFuture<Response<Vec<u8>>, Status>;

impl UnaryService<Bytes> for Handler {
    type Response = Vec<u8>;
    type Future = Handling;

    fn call(&mut self, request: Request<Bytes>) -> Handling {
        (self.0)(request)
    }
}

pub(crate) fn serve<B>(
    settings: Settings,
    request: http::Request<B>,
    handler: Handler,
) -> BoxFuture<http::Response<tonic::body::Body>, Infallible>
where
    B: Body + Send + 'static,
    B::Error: Into<StdError> + Send,
{
    let mut server = tonic::server::Grpc::new(Raw)
        .apply_compression_config(settings.accept_compression, settings.send_compression)
        .apply_max_message_size_config(settings.max_decoding_bytes, settings.max_encoding_bytes);
    Box::pin(async move { Ok(server.unary(handler, request).await) })
}

pub(crate) fn encode_request<M: Message>(request: Request<M>) -> Request<Vec<u8>> {
    let (metadata, extensions, message) = request.into_parts();
    Request::from_parts(metadata, extensions, message.encode_to_vec())
}

pub(crate) fn decode_request<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, decode(&bytes)?))
}

pub(crate) fn encode_response<M: Message>(response: Response<M>) -> Response<Vec<u8>> {
    let (metadata, message, extensions) = response.into_parts();
    Response::from_parts(metadata, message.encode_to_vec(), extensions)
}

pub(crate) fn decode_response<M: Message + Default>(
    response: Response<Bytes>,
) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(&bytes)?, extensions))
}

/// Decodes from `&[u8]` rather than `Bytes`. prost's decoder is generic over the buffer type, and most other code
/// passes a slice. Passing a slice here too avoids compiling a second decoder for each message.
fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Status> {
    M::decode(bytes).map_err(undecodable)
}

fn undecodable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Passes messages on as bytes.
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        crate::codec::buffers()
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        crate::codec::buffers()
    }
}
