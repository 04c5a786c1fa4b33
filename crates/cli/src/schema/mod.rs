//! `reeve schema`: pushes migration folders to the registry, and shows what it stores.

mod drift;
mod history;
mod push;
mod show;
mod status;
mod tool_args;
mod upload;
mod versions;
mod views;
mod warnings;
pub(crate) mod way_back;

use clap::{Args, Subcommand};
use reeve_client::v1;

use crate::failure::Failure;
use crate::output::Freshness;
use crate::session::Session;
pub(crate) use push::{layout_parser, read};
pub(crate) use status::of_tenant;
pub(crate) use upload::{PushOptions, push_folder, upload_file};
pub(crate) use versions::{Versions, label, version_number};
use views::{Channels, Summary};

#[derive(Debug, Args)]
pub struct Schema {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Push(push::Push),
    /// List the schema channels: pushed ones, and folders on agents
    #[command(after_help = "Examples:\n  reeve schema ls\n  reeve schema ls -o json")]
    Ls,
    Show(show::Show),
    Status(status::Status),
    Drift(drift::Drift),
}

pub async fn run(schema: Schema, session: &Session) -> Result<(), Failure> {
    match schema.verb {
        Verb::Push(args) => push::run(args, session).await,
        Verb::Ls => ls(session).await,
        Verb::Show(args) => show::run(args, session).await,
        Verb::Status(args) => status::run(args, session).await,
        Verb::Drift(args) => drift::run(args, session).await,
    }
}

async fn ls(session: &Session) -> Result<(), Failure> {
    let (mut schemas, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = v1::ListSchemasRequest {
            page_size: 1000,
            page_token,
            ..Default::default()
        };
        let response = session
            .api()?
            .schemas()
            .list_schemas(session.ask(request))
            .await?;
        let response = response.into_inner();
        schemas.extend(response.schemas.into_iter().map(Summary::from));
        page_token = response.next_page_token;
        if page_token.is_empty() {
            let freshness = Freshness::of(response.freshness);
            return session.print(&Channels { schemas, freshness });
        }
    }
}

/// A refused migration or rollout. The registry's message already says what to do.
pub(crate) fn refused(status: tonic::Status, what: &str) -> Failure {
    let failure = Failure::from(status).doing(what);
    match failure.reason {
        Some(v1::ErrorReason::BadField | v1::ErrorReason::WrongState) => failure.fix(""),
        _ => failure,
    }
}

/// A pushed channel with its list of files.
pub(crate) async fn get(session: &Session, channel: &str) -> Result<v1::SchemaChannel, Failure> {
    let request = v1::GetSchemaRequest {
        channel: channel.to_owned(),
        ..Default::default()
    };
    let response = session.api()?.schemas().get_schema(session.ask(request)).await?;
    Ok(response.into_inner().schema.unwrap_or_default())
}
