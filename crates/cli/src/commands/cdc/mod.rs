//! `reeve cdc`: change streams, which send tenants' changed rows to other systems.

pub(crate) mod create;
pub mod effects;
pub(crate) mod set;
mod view;

use std::time::Duration;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_proto::paging;

use self::view::{Removed, Status, Stream, Streams};
use crate::args::dry_run::{self, DryRunArgs};
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// How often `cdc create` and `cdc set` ask whether the agents have accepted or refused the stream's tables.
const POLL: Duration = Duration::from_millis(250);
/// `reeve cdc status` fails if a stream has been blocked for this long, for example by an open transaction.
const WAITING_SECONDS_MAX: u64 = 60;

#[derive(Debug, Args)]
pub struct Cdc {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Create(Box<create::Create>),
    /// List the streams
    #[command(after_help = "Examples:\n  reeve cdc ls\n  reeve cdc ls cho-ray -o wide")]
    Ls {
        /// Only the streams of this tenant
        tenant: Option<String>,
    },
    /// Show a stream's state, position and lag
    #[command(
        after_help = "Examples:\n  reeve cdc status cdc_0123456789ab\n  reeve cdc status cho-ray\n\nExits with 10 if the stream is failing, refused, stopped or not reported, or has been blocked for a minute."
    )]
    Status {
        /// The stream's id, or a tenant that has one stream
        stream: String,
    },
    Set(Box<set::Set>),
    /// Stop sending, and keep the changes for later
    #[command(
        after_help = "Examples:\n  reeve cdc pause cdc_0123456789ab\n\nThe server keeps a limited amount of WAL for a paused stream. If that limit is exceeded, the stream continues with a gap event and a new snapshot."
    )]
    Pause(Target),
    /// Continue a paused stream
    #[command(after_help = "Examples:\n  reeve cdc resume cdc_0123456789ab")]
    Resume(Target),
    /// Send a gap event, and then all rows again
    #[command(after_help = "Examples:\n  reeve cdc resnapshot cdc_0123456789ab")]
    Resnapshot(Target),
    /// Remove a stream, with its replication slot and its secrets
    #[command(after_help = "Examples:\n  reeve cdc rm cdc_0123456789ab")]
    Rm(Target),
}

#[derive(Debug, Args)]
struct Target {
    /// The stream's id, or a tenant that has one stream
    stream: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Cdc, session: &Session) -> Result<(), Failure> {
    match args.verb {
        Verb::Create(args) => create::run(*args, session).await,
        Verb::Set(args) => set::run(*args, session).await,
        Verb::Ls { tenant } => {
            let streams = list(session, &tenant.unwrap_or_default(), "").await?;
            session.print(&Streams::of(streams))
        }
        Verb::Status { stream } => status(session, &find(session, &stream).await?).await,
        Verb::Pause(target) => {
            let request = session.ask(v1::PauseStreamRequest {
                stream: find(session, &target.stream).await?,
                request_id: session.request_id(),
                validate_only: target.trial.dry_run,
            });
            let response = session.api()?.cdc().pause_stream(request).await?;
            target.print(session, "be paused", response.into_inner().stream)
        }
        Verb::Resume(target) => {
            let request = session.ask(v1::ResumeStreamRequest {
                stream: find(session, &target.stream).await?,
                request_id: session.request_id(),
                validate_only: target.trial.dry_run,
            });
            let response = session.api()?.cdc().resume_stream(request).await?;
            target.print(session, "be resumed", response.into_inner().stream)
        }
        Verb::Resnapshot(target) => {
            let request = session.ask(v1::ResnapshotStreamRequest {
                stream: find(session, &target.stream).await?,
                request_id: session.request_id(),
                validate_only: target.trial.dry_run,
            });
            let response = session.api()?.cdc().resnapshot_stream(request).await?;
            target.print(session, "send a new snapshot", response.into_inner().stream)
        }
        Verb::Rm(target) => {
            let removed = find(session, &target.stream).await?;
            remove(session, &removed, session.request_id(), target.trial.dry_run).await?;
            match target.trial.dry_run {
                true => dry_run::print_result(
                    session,
                    format!("stream {removed} would be removed"),
                    Removed { removed },
                ),
                false => session.print(&Removed { removed }),
            }
        }
    }
}

impl Target {
    fn print(&self, session: &Session, would: &str, stream: Option<v1::Stream>) -> Result<(), Failure> {
        let stream = Stream::from(stream.unwrap_or_default());
        self.trial.print(session, format!("stream {} would {would}", stream.id), stream)
    }
}

async fn status(session: &Session, id: &str) -> Result<(), Failure> {
    let wire = get(session, id).await?;
    let is_down = reeve_describe::stream::state(&wire).tone == reeve_describe::Tone::Bad;
    let members = match wire.tenant_id.is_empty() {
        true => list(session, "", id).await?,
        false => Vec::new(),
    };
    let has_waited = |stream: &v1::Stream| stream.waiting && stream.lag_seconds >= Some(WAITING_SECONDS_MAX);
    let is_stalled = has_waited(&wire) || members.iter().any(has_waited);
    let status = Status { stream: Stream::from(wire), members: Streams::of(members) };
    session.print(&status)?;
    let what = match (is_down, is_stalled) {
        (true, _) => format!("the state of stream {id} is {}", status.stream.words.state),
        (false, true) => format!("stream {id} has been blocked for over a minute"),
        (false, false) => return Ok(()),
    };
    Err(Failure::new(Exit::Found, what, status.stream.detail))
}

/// Finds a stream's id. `text` is either that id, or a tenant that has one stream. The two cannot be confused, because
/// a tenant's id or slug never begins with `cdc_`.
async fn find(session: &Session, text: &str) -> Result<String, Failure> {
    let text = text.trim().to_ascii_lowercase();
    if text.starts_with("cdc_") {
        return Ok(text);
    }
    if text.is_empty() {
        return Err(Failure::usage("no stream was named", "name a stream's id or a tenant"));
    }
    let ids: Vec<String> = list(session, &text, "").await?.into_iter().map(|stream| stream.id).collect();
    match ids.as_slice() {
        [only] => Ok(only.clone()),
        [] => Err(Failure::new(Exit::NotFound, format!("tenant {text} has no stream"), "")
            .fix("`reeve cdc create` creates one")),
        _ => Err(Failure::usage(format!("tenant {text} has several streams"), ids.join(", "))
            .fix("name one by its id")),
    }
}

pub(crate) async fn get(session: &Session, id: &str) -> Result<v1::Stream, Failure> {
    let request = session.ask(v1::GetStreamRequest { stream: id.to_owned() });
    let response = session.api()?.cdc().get_stream(request).await?;
    Ok(response.into_inner().stream.unwrap_or_default())
}

pub(crate) async fn list(session: &Session, tenant: &str, parent: &str) -> Result<Vec<v1::Stream>, Failure> {
    let api = session.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListStreamsRequest {
            tenant: tenant.to_owned(),
            parent: parent.to_owned(),
            page_size: 100,
            page_token,
        };
        api.cdc().list_streams(session.ask(request)).await
    });
    Ok(listed.await?.streams)
}

/// Waits while a stream of a new tenant sends its first snapshot, which a migration would interrupt. Does not wait if
/// the caller may not list the streams.
pub async fn until_first_snapshots_end(session: &Session, tenant: &str) {
    use v1::StreamState::{Pending, Snapshot};
    let is_sending =
        |stream: &v1::Stream| stream.generation == 1 && matches!(stream.state(), Pending | Snapshot);
    let mut is_announced = false;
    while list(session, tenant, "").await.unwrap_or_default().iter().any(is_sending) {
        if !std::mem::replace(&mut is_announced, true) {
            session.phase("waiting for a change stream");
            session.print_note(&format!(
                "waiting for the first snapshot of a change stream; see `reeve cdc status {tenant}`"
            ));
        }
        tokio::time::sleep(std::time::Duration::from_millis(250)).await;
    }
}

pub(crate) async fn remove(
    session: &Session,
    id: &str,
    request_id: String,
    validate_only: bool,
) -> Result<(), Failure> {
    let request = session.ask(v1::DeleteStreamRequest { request_id, stream: id.to_owned(), validate_only });
    session.api()?.cdc().delete_stream(request).await?;
    Ok(())
}
