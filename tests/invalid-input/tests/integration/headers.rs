//! Sends unusual and malformed headers to a node. HTTP/2 allows some of these headers, and forbids the others.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use http::Method;
use http_body_util::{BodyExt, Full};
use reeve_client::grpc::v1::resolver_service_client::ResolverServiceClient;
use reeve_client::v1::claim::Kind;
use reeve_client::v1::{Claim, ResolveRequest};
use reeve_invalid_input::fixture::{Caller, TestFleet};
use reeve_pki::{ExpectedNode, connector};
use reeve_proto::error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::codegen::Bytes;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};
use tonic::{Request, Status};
use tower::ServiceExt;

use crate::{ChangeDetector, Tally, note};

/// The node must respond to a malformed request, or close the connection, within this time.
const TIMEOUT: Duration = Duration::from_secs(10);
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: u8 = 4;
const HEADERS: u8 = 1;
const DATA: u8 = 0;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const RESOLVE: &str = "/reeve.v1.ResolverService/Resolve";

const ANSWERED: &str = "answered";
const RESET: &str = "reset";
const SENT_AWAY: &str = "GOAWAY";

type Header<'a> = (&'a [u8], &'a [u8]);

pub async fn play(world: &TestFleet, watch: &mut ChangeDetector, tally: &mut Tally) -> Result<()> {
    let long = "x".repeat(4_000);
    for (name, value) in [
        ("grpc-timeout", "-1S"),
        ("grpc-timeout", "5"),
        ("grpc-timeout", "123456789S"),
        ("grpc-timeout", "99999999H"),
        ("grpc-timeout", "later"),
        ("traceparent", "00-zz"),
        ("traceparent", long.as_str()),
        ("tracestate", "=,=,="),
        ("x-forwarded-host", "bach-mai.example"),
        ("x-forwarded-host", "a b\tc"),
        ("x-forwarded-for", "127.0.0.1, 10.0.0.1"),
        ("authorization", "Bearer ' OR 1=1 --"),
        ("x-tenant", "bach-mai"),
        ("x-real-ip", long.as_str()),
    ] {
        // The call must succeed. The node either does not read this header at all, or ignores an invalid value in it.
        let response = resolve(world, &[(name, value)]).await;
        let faults = response.as_ref().err().cloned().into_iter().collect();
        note(watch, tally, &format!("{name}: {:.40}", value), faults, &format!("{response:?}")).await?;
    }
    let twice = resolve(world, &[("grpc-timeout", "5S"), ("grpc-timeout", "-1S")]).await;
    let faults = twice.as_ref().err().cloned().into_iter().collect();
    note(watch, tally, "grpc-timeout twice", faults, &format!("{twice:?}")).await?;
    for (name, wanted, headers) in odd_headers() {
        let seen = raw(world, &headers).await;
        let faults = match &seen {
            Ok(seen) if *seen == wanted => Vec::new(),
            Ok(seen) => vec![format!("expected {wanted}, got {seen}")],
            Err(error) => vec![format!("{error:#}")],
        };
        note(watch, tally, &format!("raw: {name}"), faults, &format!("{seen:?}")).await?;
    }
    for call in spoken() {
        let seen = speak(world, &call).await;
        let faults = match &seen {
            Ok(seen) if seen == call.expected => Vec::new(),
            Ok(seen) => vec![format!("expected {:?}, got {seen:?}", call.expected)],
            Err(error) => vec![format!("{error:#}")],
        };
        note(watch, tally, &format!("HTTP/2: {}", call.name), faults, &format!("{seen:?}")).await?;
    }
    // The node still serves a valid request afterwards.
    let after = resolve(world, &[]).await;
    note(
        watch,
        tally,
        "a valid request afterwards",
        after.clone().err().into_iter().collect(),
        &format!("{after:?}"),
    )
    .await
}

async fn resolve(world: &TestFleet, headers: &[(&str, &str)]) -> Result<(), String> {
    let to_text = |error: &dyn std::fmt::Display| error.to_string();
    let channel = world.channel(Caller::Service).map_err(|error| to_text(&error))?;
    let mut request = Request::new(ResolveRequest {
        claim: Some(Claim { kind: Kind::Slug.into(), key: "cho-ray".to_owned() }),
        ..Default::default()
    });
    for (name, value) in headers {
        let name = AsciiMetadataKey::from_bytes(name.as_bytes()).map_err(|error| to_text(&error))?;
        let value = AsciiMetadataValue::try_from(*value).map_err(|error| to_text(&error))?;
        request.metadata_mut().append(name, value);
    }
    let answer = ResolverServiceClient::new(channel).resolve(request).await;
    answer.map(drop).map_err(|status| to_text(&status))
}

/// Each case's name, the node's expected reaction, and the complete list of headers to send.
fn odd_headers() -> Vec<(&'static str, &'static str, Vec<Header<'static>>)> {
    let good: Vec<Header<'static>> = vec![
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", RESOLVE.as_bytes()),
        (b":authority", b"hospital"),
        (b"content-type", b"application/grpc"),
        (b"te", b"trailers"),
    ];
    let with = |at: usize, header: Header<'static>| {
        let mut headers = good.clone();
        headers[at] = header;
        headers
    };
    let and = |header: Header<'static>| {
        let mut headers = good.clone();
        headers.push(header);
        headers
    };
    static LONG: [u8; 100_000] = [b'x'; 100_000];
    vec![
        ("valid headers", ANSWERED, good.clone()),
        ("an authority with spaces", RESET, with(3, (b":authority", b"a b c"))),
        ("an authority with a line end", RESET, with(3, (b":authority", b"a\r\nX-Tenant: b"))),
        ("an authority with a NUL", RESET, with(3, (b":authority", b"a\0b"))),
        ("no method", RESET, good[1..].to_vec()),
        ("no path", RESET, with(2, (b"x-path", b"/"))),
        ("a path traversal", ANSWERED, with(2, (b":path", b"/../../etc/passwd"))),
        ("a path with a line end", RESET, with(2, (b":path", b"/a\r\nb"))),
        ("an invalid path", RESET, with(2, (b":path", b"a b"))),
        ("a GET", ANSWERED, with(0, (b":method", b"GET"))),
        ("an invalid method", SENT_AWAY, with(0, (b":method", b"P OST"))),
        ("another content type", ANSWERED, with(4, (b"content-type", b"text/html"))),
        ("a name in capitals", SENT_AWAY, and((b"X-Tenant", b"bach-mai"))),
        ("a name with a space", SENT_AWAY, and((b"x tenant", b"bach-mai"))),
        ("a value with a line end", SENT_AWAY, and((b"x-tenant", b"a\r\nx-admin: b"))),
        ("a value with a NUL", SENT_AWAY, and((b"x-tenant", b"a\0b"))),
        ("a value that is not ASCII", ANSWERED, and((b"x-tenant", b"\xff\xfe"))),
        ("two paths", RESET, and((b":path", RESOLVE.as_bytes()))),
        ("an unknown pseudo-header", SENT_AWAY, and((b":tenant", b"bach-mai"))),
        ("a header that only HTTP/1 allows", RESET, and((b"connection", b"upgrade"))),
        ("a content length that differs from the body's", RESET, and((b"content-length", b"1"))),
        ("a negative content length", RESET, and((b"content-length", b"-1"))),
        ("binary that is not base64", ANSWERED, and((b"x-tenant-bin", b"!!!"))),
        ("an unknown encoding", ANSWERED, and((b"grpc-encoding", b"nonsense"))),
        ("a value of 100,000 bytes", SENT_AWAY, and((b"x-tenant", &LONG))),
    ]
}

/// A call with one unusual header, method or path. `expected` holds the HTTP status, the gRPC status and the reason.
struct HeaderCase {
    name: &'static str,
    expected: &'static str,
    method: Method,
    path: &'static str,
    header: (&'static str, &'static [u8]),
}

fn spoken() -> Vec<HeaderCase> {
    let with =
        |name, expected, header| HeaderCase { name, expected, method: Method::POST, path: RESOLVE, header };
    let content = |name, expected, content| with(name, expected, ("content-type", content));
    let plain = |name, expected| with(name, expected, ("te", b"trailers"));
    let bad = "200 3 BAD_FIELD";
    let not_offered = "200 12 NOT_OFFERED";
    vec![
        plain("no claim", bad),
        HeaderCase { path: "/../../etc/passwd", ..plain("a path traversal", not_offered) },
        HeaderCase { method: Method::GET, ..plain("a GET", "405") },
        content("another content type", "415", b"text/html"),
        content("the content type of an HTML form", "415", b"application/x-www-form-urlencoded"),
        content("a content type that only starts like gRPC's", "415", b"application/grpcx"),
        content("gRPC's content type with +proto", bad, b"application/grpc+proto"),
        with("a value that is not ASCII", bad, ("x-tenant", b"\xff\xfe")),
        with("binary that is not base64", bad, ("x-tenant-bin", b"!!!")),
        with("an unknown encoding", not_offered, ("grpc-encoding", b"nonsense")),
    ]
}

/// Sends the case as a plain HTTP/2 request, with an empty gRPC message.
async fn speak(world: &TestFleet, call: &HeaderCase) -> Result<String> {
    let channel = world.channel(Caller::Service)?;
    let mut request = http::Request::new(tonic::body::Body::new(Full::new(Bytes::from_static(&[0; 5]))));
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = call.path.parse()?;
    let (name, value) = call.header;
    let headers = request.headers_mut();
    headers.insert("content-type", "application/grpc".parse()?);
    headers.insert(name.parse::<http::HeaderName>()?, http::HeaderValue::from_bytes(value)?);
    let answer = channel.oneshot(request).await.map_err(|error| anyhow!("{error}"))?;
    let (parts, body) = answer.into_parts();
    let ended = body.collect().await.map_err(|error| anyhow!("{error}"))?;
    let status = Status::from_header_map(&parts.headers)
        .or_else(|| ended.trailers().and_then(Status::from_header_map));
    let summary = status.map(|status| {
        let reason = error::reason_name(error::info(&status).reason);
        format!(" {} {reason}", status.code() as i32)
    });
    Ok(format!("{}{}", parts.status.as_u16(), summary.unwrap_or_default()))
}

/// Sends one call as raw frames, and waits for a response, a stream reset or the end of the connection.
async fn raw(world: &TestFleet, headers: &[Header<'_>]) -> Result<&'static str> {
    let dial = connector(&world.service, ExpectedNode::AnyNode)?;
    let (host, port) = world.target_address.rsplit_once(':').context("the address has no port")?;
    let mut tls = dial.dial(host, port.parse()?).await?;
    let block: Vec<u8> = headers.iter().flat_map(|header| literal(*header)).collect();
    let mut sent = [PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[])].concat();
    sent.extend(heads(&block));
    // An empty message, which is a resolve request without a claim.
    sent.extend(frame(DATA, END_STREAM, 1, &[0, 0, 0, 0, 0]));
    // The node may close the connection during the write. The read below reports that.
    let _ = tls.write_all(&sent).await;
    let answer = async {
        loop {
            let mut head = [0; 9];
            if tls.read_exact(&mut head).await.is_err() {
                return "hung up";
            }
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let mut body = vec![0; length];
            if tls.read_exact(&mut body).await.is_err() {
                return "hung up";
            }
            match head[3] {
                HEADERS => return ANSWERED,
                3 => return RESET,
                7 => return SENT_AWAY,
                _ => {}
            }
        }
    };
    tokio::time::timeout(TIMEOUT, answer).await.context("the node did not react")
}

/// Splits a header block into a HEADERS frame and CONTINUATION frames.
fn heads(block: &[u8]) -> Vec<u8> {
    const FRAME_BYTES_MAX: usize = 16_384;
    const CONTINUATION: u8 = 9;
    let parts: Vec<&[u8]> = block.chunks(FRAME_BYTES_MAX).collect();
    let last = parts.len() - 1;
    let frames = parts.iter().enumerate().flat_map(|(i, part)| {
        let kind = if i == 0 { HEADERS } else { CONTINUATION };
        let flags = if i == last { END_HEADERS } else { 0 };
        frame(kind, flags, 1, part)
    });
    frames.collect()
}

fn frame(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    let mut bytes = (body.len() as u32).to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(body);
    bytes
}

/// Encodes a header as an HPACK literal without indexing.
fn literal((name, value): Header<'_>) -> Vec<u8> {
    let mut bytes = vec![0];
    for text in [name, value] {
        length(text.len(), &mut bytes);
        bytes.extend(text);
    }
    bytes
}

fn length(mut number: usize, bytes: &mut Vec<u8>) {
    const PREFIX_MAX: usize = 127;
    if number < PREFIX_MAX {
        return bytes.push(number as u8);
    }
    bytes.push(PREFIX_MAX as u8);
    number -= PREFIX_MAX;
    while number >= 128 {
        bytes.push((number % 128 + 128) as u8);
        number /= 128;
    }
    bytes.push(number as u8);
}
