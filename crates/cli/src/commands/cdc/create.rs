//! `reeve cdc create`: creates a change stream, and waits until the agents have checked whether the tenants' tables
//! can be streamed. If they cannot, the stream is refused.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{ArgGroup, Args};
use reeve_client::v1::{self, ErrorReason, StreamState};

use super::view::{Stream, WithSecret};
use super::{POLL, get, list, remove};
use crate::args::dry_run::{self, DryRunArgs};
use crate::args::sink::{CredentialArgs, NatsArgs};
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// Send a tenant's rows, and then every change, to an HTTP endpoint or NATS JetStream
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("source").required(true),
    after_help = "Examples:
  reeve cdc create cho-ray --to https://billing.example/changes --tables visit,invoice
  reeve cdc create --channel ehr --to tls://bus.example:4222/ehr.changes --region vn --mask rules.toml

An admin must have allowed the sink's host. An HTTP sink's signing secret is shown only once.
Unless the group has wal_level = logical, PostgreSQL must restart once before the first stream can run."
)]
pub struct Create {
    /// The tenant's id or slug
    #[arg(group = "source")]
    tenant: Option<String>,
    /// Stream every current and future tenant of this schema channel, except clones
    #[arg(long, group = "source")]
    channel: Option<String>,
    /// The sink's URL: https://HOST/PATH, or a NATS URL.
    ///
    /// A NATS URL is nats:// or tls://, followed by HOST:PORT[,HOST:PORT]/SUBJECT. Credentials in the URL are stored
    /// encrypted.
    #[arg(long = "to", value_name = "URL", env = "REEVE_SINK_URL", hide_env_values = true)]
    sink_url: String,
    /// The region that the sink is in [default: the tenant's only allowed region]
    #[arg(long)]
    region: Option<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
    #[command(flatten)]
    nats: NatsArgs,
    /// Only these tables, as TABLE or SCHEMA.TABLE [default: all]
    #[arg(long, value_name = "TABLE", value_delimiter = ',', num_args = 1..)]
    tables: Vec<String>,
    /// A file of masking rules; every column needs a rule
    #[arg(long, value_name = "RULES")]
    mask: Option<PathBuf>,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub(super) async fn run(args: Create, session: &Session) -> Result<(), Failure> {
    let request = session.ask(v1::CreateStreamRequest {
        mask: args.mask.as_deref().map(crate::commands::mask::rules_file::read).transpose()?,
        request_id: session.request_id(),
        tenant: args.tenant.unwrap_or_default(),
        channel: args.channel.unwrap_or_default(),
        sink_url: args.sink_url,
        region: args.region.unwrap_or_default(),
        tables: args.tables,
        signing_secret: String::new(),
        unique: false,
        credentials: args.credentials.read(Some(&args.nats))?,
        validate_only: args.trial.dry_run,
    });
    let response = session.api()?.cdc().create_stream(request).await?.into_inner();
    let mut stream = response.stream.unwrap_or_default();
    if args.trial.dry_run {
        let would = format!("a stream to {} would be created; its tables were not checked", stream.sink);
        stream.id.clear();
        return dry_run::print_result(session, would, Stream::from(stream));
    }

    let waited = wait(session, &mut stream).await;
    if stream.state() == StreamState::Refused {
        return Err(refused(session, stream).await);
    }
    // Print the result even if the wait failed: the stream exists, and its secret is never shown again.
    session.print(&WithSecret { stream: Stream::from(stream), signing_secret: response.signing_secret })?;
    warn_of_restarts(session, &waited?);
    Ok(())
}

/// Waits until agents have accepted a new stream's tables. Fails, and leaves no stream, if they are refused.
pub(crate) async fn until_accepted(session: &Session, mut stream: v1::Stream) -> Result<(), Failure> {
    let waited = wait(session, &mut stream).await;
    if stream.state() == StreamState::Refused {
        return Err(refused(session, stream).await);
    }
    warn_of_restarts(session, &waited?);
    Ok(())
}

async fn wait(session: &Session, stream: &mut v1::Stream) -> Result<Vec<v1::Stream>, Failure> {
    let id = stream.id.clone();
    tokio::select! {
        checked = until_checked(session, stream) => checked,
        () = tokio::time::sleep(session.wait_timeout()) => Err(not_checked(Exit::TimedOut, &id)),
        _ = tokio::signal::ctrl_c() => Err(not_checked(Exit::Interrupted, &id)),
    }
}

fn warn_of_restarts(session: &Session, members: &[v1::Stream]) {
    let waiting = members.iter().filter(|member| member.state() == StreamState::AwaitingRestart);
    for group in waiting.map(|member| &member.group).collect::<BTreeSet<_>>() {
        session.print_warning(&format!(
            "warning: nothing is sent from group {group} until its PostgreSQL has restarted with wal_level = logical. \
             The restart briefly disconnects all its tenants. Wait for the group's maintenance window if it has one, or run: \
             reeve group restart {group}"
        ));
    }
}

/// Reloads `stream` until it is refused, or until the tables of all its tenants have been checked. Returns the stream
/// of each tenant.
async fn until_checked(session: &Session, stream: &mut v1::Stream) -> Result<Vec<v1::Stream>, Failure> {
    loop {
        // A stream for a whole channel has one member stream per tenant. If it is refused, its members are removed.
        // Read the members first, and then the channel's stream. In the opposite order, a refusal between the two
        // reads would go unnoticed, and the empty list of members would look like success.
        let is_channel = !stream.channel.is_empty();
        let mut members = match is_channel {
            true => list(session, "", &stream.id).await?,
            false => Vec::new(),
        };
        *stream = get(session, &stream.id).await?;
        if !is_channel {
            members.push(stream.clone());
        }
        // If a stream is refused before any tenant was accepted, the registry removes the stream by itself. Wait for
        // that removal, which clears `sink`.
        let is_final = stream.sink.is_empty() || stream.accepted;
        if (stream.state() == StreamState::Refused && is_final) || members.iter().all(is_settled) {
            return Ok(members);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Whether to stop waiting for a stream. Waiting for a paused or stopped stream is pointless, because the agent checks
/// the tables only when the stream runs.
fn is_settled(stream: &v1::Stream) -> bool {
    stream.accepted || matches!(stream.state(), StreamState::Paused | StreamState::Stopped)
}

fn not_checked(exit: Exit, id: &str) -> Failure {
    let why = "the stream exists, but its tables were not checked yet; the stream is removed if the tables are refused";
    Failure::new(exit, format!("stopped waiting for stream {id}"), why).fix(format!("reeve cdc status {id}"))
}

/// Builds the error for a refused stream. Usually the registry has already removed the stream. However, it keeps a
/// stream for a whole channel if one tenant's tables were accepted before another tenant's were refused. This function
/// removes such a stream.
async fn refused(session: &Session, stream: v1::Stream) -> Failure {
    let (id, why) = (&stream.id, stream.detail);
    if stream.channel.is_empty() {
        let what = format!("tenant {} cannot be streamed; no stream was created", stream.tenant);
        return Failure::new(Exit::Conflict, what, why);
    }
    match remove(session, id, reeve_client::request_id(), false).await {
        Err(failure) if failure.reason != Some(ErrorReason::StreamNotFound) => {
            let what =
                format!("a tenant cannot be streamed, and stream {id} still sends the other tenants' rows");
            Failure::new(Exit::Conflict, what, why).fix(format!("reeve cdc rm {id}"))
        }
        _ => {
            let what = "a tenant cannot be streamed, so the stream was removed; rows of other tenants may have been sent";
            Failure::new(Exit::Conflict, what, why)
        }
    }
}
