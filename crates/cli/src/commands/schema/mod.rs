//! `reeve schema`: pushes migration folders to the registry, and shows the stored migrations.

mod branch;
mod current_user;
pub(crate) mod declared;
pub(crate) mod downgrade;
mod drift;
mod folder_args;
mod history;
mod option_args;
mod passwords;
mod push;
mod rehearsal_report;
mod rehearse;
mod show;
mod status;
mod tool_args;
pub(crate) mod trial;
mod upload;
mod versions;
mod views;
mod warnings;

pub(crate) use show::words_of;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_proto::paging;

use crate::args::confirm::{Confirmation, confirmed};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::Freshness;
use crate::session::Session;
pub(crate) use branch::BranchArgs;
pub(crate) use push::{layout_parser, read};
pub(crate) use status::{of_tenant, status_of_channel};
pub(crate) use upload::{PushOptions, push_folder, upload_file};
pub(crate) use versions::{Versions, label, version_number};
use views::{Channels, Deleted, Summary};

#[derive(Debug, Args)]
pub struct Schema {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Push(Box<push::Push>),
    Rehearse(Box<rehearse::Rehearse>),
    /// List the schema channels
    #[command(after_help = "Examples:\n  reeve schema ls\n  reeve schema ls -o json")]
    Ls,
    Show(show::Show),
    Status(status::Status),
    Drift(drift::Drift),
    /// Delete a pushed channel that no tenant uses
    #[command(after_help = "Examples:\n  reeve schema delete beta --confirm beta")]
    Delete {
        /// The channel's name
        channel: String,
        /// The channel's name again, to confirm; on a terminal, you are prompted for it
        #[arg(long, value_name = "CHANNEL")]
        confirm: Option<String>,
        #[command(flatten)]
        trial: DryRunArgs,
    },
}

pub async fn run(schema: Schema, session: &Session) -> Result<(), Failure> {
    match schema.verb {
        Verb::Push(args) => push::run(*args, session).await,
        Verb::Rehearse(args) => rehearse::run(*args, session).await,
        Verb::Ls => ls(session).await,
        Verb::Show(args) => show::run(args, session).await,
        Verb::Status(args) => status::run(args, session).await,
        Verb::Drift(args) => drift::run(args, session).await,
        Verb::Delete { channel, confirm, trial } => delete(channel, confirm, trial, session).await,
    }
}

/// Lists every channel.
pub(crate) async fn list(session: &Session) -> Result<v1::ListSchemasResponse, Failure> {
    let api = session.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListSchemasRequest { page_size: 1000, page_token, ..Default::default() };
        api.schemas().list_schemas(session.ask(request)).await
    })
    .await?;
    Ok(listed)
}

async fn ls(session: &Session) -> Result<(), Failure> {
    let listed = list(session).await?;
    let schemas = listed.schemas.into_iter().map(Summary::from).collect();
    session.print(&Channels { schemas, freshness: Freshness::of(listed.freshness) })
}

async fn delete(
    channel: String,
    confirm: Option<String>,
    trial: DryRunArgs,
    session: &Session,
) -> Result<(), Failure> {
    let stake = Confirmation {
        expected: &channel,
        stays: format!("{channel} was not deleted"),
        warning: format!("this deletes the files and the rollouts of {channel} from the registry"),
    };
    if confirmed(confirm, &stake, trial)? != channel {
        return Err(Failure::usage(stake.stays, "--confirm is not the channel's name"));
    }
    let request = v1::DeleteSchemaRequest {
        request_id: session.request_id(),
        channel: channel.clone(),
        validate_only: trial.dry_run,
    };
    let response = session.api()?.schemas().delete_schema(session.ask(request)).await;
    response.map_err(|status| refused(status, &stake.stays))?;
    match trial.dry_run {
        true => crate::args::dry_run::print_result(
            session,
            format!("{channel} would be deleted"),
            Deleted { deleted: channel },
        ),
        false => session.print(&Deleted { deleted: channel }),
    }
}

/// Converts the registry's refusal of a migration or a rollout into a `Failure`. Drops the generic hint if the
/// registry's message already explains what to do.
pub(crate) fn refused(status: tonic::Status, what: &str) -> Failure {
    Failure::from(status).doing(what).without_generic_fix()
}

/// Fetches a pushed channel with its list of files.
pub(crate) async fn get(session: &Session, channel: &str) -> Result<v1::SchemaChannel, Failure> {
    let request = v1::GetSchemaRequest { channel: channel.to_owned(), ..Default::default() };
    let response = session.api()?.schemas().get_schema(session.ask(request)).await?;
    Ok(response.into_inner().schema.unwrap_or_default())
}
