//! `reeve cdc set`: edits a stream, and waits until its agents have checked new tables and masking rules.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use reeve_client::v1;

use super::view::{Stream, WithSecret};
use super::{POLL, find, get};
use crate::args::dry_run::{self, DryRunArgs};
use crate::args::sink::{CredentialArgs, NatsArgs};
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// Change a stream's sink, secret, tables or masking rules
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  reeve cdc set cho-ray --rotate-secret
  reeve cdc set cho-ray --to https://billing.example/v2/changes
  reeve cdc set cho-ray --add-tables payment --mask rules.toml

The stream keeps its position and its pseudonyms. A table's rows are sent in full only if the table was added or its masking rules changed.
A new sink gets no snapshot unless you run `reeve cdc resnapshot`. Exits with 4 if the agent refuses the tables.")]
pub struct Set {
    /// The stream's id, or a tenant that has one stream
    stream: String,
    /// The new sink's URL, as in `cdc create`; `-` reads it from REEVE_SINK_URL
    #[arg(long = "to", value_name = "URL")]
    sink_url: Option<String>,
    /// The region that the sink is in.
    ///
    /// By default the region is unchanged. If the sink's host changes, the default is the tenant's only allowed region.
    #[arg(long)]
    region: Option<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
    #[command(flatten)]
    nats: NatsArgs,
    /// Remove the stored CA, client certificate, token and NATS credentials
    #[arg(long = "no-credentials")]
    clear_credentials: bool,
    /// Make a new signing secret, and show it once
    #[arg(long)]
    rotate_secret: bool,
    /// How long to keep signing with the old secret, such as 7d or 0s [default: 24h]
    #[arg(long, value_name = "DURATION", requires = "rotate_secret", value_parser = overlap)]
    overlap: Option<Duration>,
    /// Send only these tables, as TABLE or SCHEMA.TABLE
    #[arg(long, value_name = "TABLE", value_delimiter = ',', num_args = 1..)]
    #[arg(conflicts_with_all = ["add_tables", "remove_tables", "all_tables"])]
    tables: Vec<String>,
    /// Also send these tables; a masked stream needs --mask again
    #[arg(long, value_name = "TABLE", value_delimiter = ',', num_args = 1..)]
    add_tables: Vec<String>,
    /// Stop sending these tables
    #[arg(long, value_name = "TABLE", value_delimiter = ',', num_args = 1..)]
    remove_tables: Vec<String>,
    /// Send all tables; a masked stream needs --mask again
    #[arg(long, conflicts_with_all = ["add_tables", "remove_tables"])]
    all_tables: bool,
    /// A file with the masking rules of all the stream's tables
    #[arg(long, value_name = "RULES")]
    mask: Option<PathBuf>,
    /// Send the rows unmasked
    #[arg(long = "no-mask", conflicts_with = "mask")]
    clear_mask: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub(super) async fn run(args: Set, session: &Session) -> Result<(), Failure> {
    let rules = args.mask.as_deref().map(crate::commands::mask::rules_file::read);
    let mut request = v1::UpdateStreamRequest {
        request_id: session.request_id(),
        stream: String::new(),
        sink_url: sink_url(args.sink_url)?,
        region: args.region.unwrap_or_default(),
        credentials: args.credentials.read(Some(&args.nats))?,
        clear_credentials: args.clear_credentials,
        rotate_secret: args.rotate_secret,
        signing_secret: String::new(),
        overlap: args.overlap.and_then(|overlap| overlap.try_into().ok()),
        tables: args.tables,
        add_tables: args.add_tables,
        remove_tables: args.remove_tables,
        all_tables: args.all_tables,
        mask: rules.transpose()?,
        clear_mask: args.clear_mask,
        validate_only: args.trial.dry_run,
    };
    let id = find(session, &args.stream).await?;
    let before = get(session, &id).await?;
    request.stream.clone_from(&id);
    let response = session.api()?.cdc().update_stream(session.ask(request)).await?;
    let response = response.into_inner();
    let (edit, mut stream) = (response.edit, response.stream.unwrap_or_default());
    let needs_check = stream.pending_edit == edit;
    if args.trial.dry_run {
        let would = match needs_check {
            true => {
                format!("stream {id} would be edited if its agents accept the tables, which were not checked")
            }
            false => format!("stream {id} would be edited"),
        };
        return dry_run::print_result(session, would, Stream::from(stream));
    }
    if before.pending_edit != 0 && before.pending_edit != edit && stream.refused_edit == before.pending_edit {
        session.print_warning("warning: this replaces an earlier edit that was not checked yet");
    }

    let waited = wait(session, &mut stream, edit).await;
    if waited.is_ok() {
        check_in_force(&stream, edit, needs_check)?;
    }
    // Print the result even if the wait failed. The edit may still take effect, and a new signing secret cannot be
    // shown later.
    session.print(&WithSecret {
        stream: Stream::from(stream.clone()),
        signing_secret: response.signing_secret,
    })?;
    waited?;
    if stream.sink != before.sink {
        session.print_note(&format!(
            "the new sink gets only the changes after the stream's current position; if the sink lacks the \
             earlier rows, run: reeve cdc resnapshot {id}"
        ));
    }
    if stream.edit == edit && !needs_check {
        session.print_warning("warning: the tables were not checked, since no agent runs the stream");
    }
    Ok(())
}

/// Waits until an edit has taken effect. `stream` is from the edit's response. Fails if agents refuse the edit.
pub(crate) async fn until_in_force(
    session: &Session,
    mut stream: v1::Stream,
    edit: u64,
) -> Result<(), Failure> {
    let needs_check = stream.pending_edit == edit;
    wait(session, &mut stream, edit).await?;
    check_in_force(&stream, edit, needs_check)
}

async fn wait(session: &Session, stream: &mut v1::Stream, edit: u64) -> Result<(), Failure> {
    let id = stream.id.clone();
    tokio::select! {
        checked = until_checked(session, stream, edit) => checked,
        () = tokio::time::sleep(session.wait_timeout()) => Err(not_checked(Exit::TimedOut, &id)),
        _ = tokio::signal::ctrl_c() => Err(not_checked(Exit::Interrupted, &id)),
    }
}

fn check_in_force(stream: &v1::Stream, edit: u64, needs_check: bool) -> Result<(), Failure> {
    if stream.refused_edit == edit || (needs_check && stream.edit < edit) {
        let what = format!("stream {} was not edited, and goes on as before", stream.id);
        return Err(Failure::new(Exit::Conflict, what, stream.edit_error.clone()));
    }
    Ok(())
}

/// Returns the value of `--to`, or of `REEVE_SINK_URL` for `--to -`. Unlike `cdc create`, this command does not use
/// the variable as a default. Otherwise every edit would change the sink while the variable is set.
fn sink_url(given: Option<String>) -> Result<String, Failure> {
    let url = match given.as_deref() {
        None => return Ok(String::new()),
        Some("-") => std::env::var("REEVE_SINK_URL").unwrap_or_default(),
        Some(url) => url.to_owned(),
    };
    match url.trim().is_empty() {
        true => Err(Failure::usage("--to names no sink", "give a URL, or - with REEVE_SINK_URL set")),
        false => Ok(url),
    }
}

fn overlap(text: &str) -> Result<Duration, String> {
    match text.trim() {
        "0" => Ok(Duration::ZERO),
        text => crate::session::duration(text),
    }
}

/// Reloads `stream` until the edit has taken effect or is refused.
async fn until_checked(session: &Session, stream: &mut v1::Stream, edit: u64) -> Result<(), Failure> {
    while stream.pending_edit == edit {
        tokio::time::sleep(POLL).await;
        *stream = get(session, &stream.id).await?;
    }
    Ok(())
}

fn not_checked(exit: Exit, id: &str) -> Failure {
    let why = "the edit takes effect once the agents have accepted its tables; until then the stream goes on as before";
    Failure::new(exit, format!("stopped waiting for the edit of stream {id}"), why)
        .fix(format!("reeve cdc status {id}"))
}
