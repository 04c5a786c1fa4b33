//! `reeve region`: lists and creates regions.

mod default;
pub(crate) mod views;

use clap::{Args, Subcommand};
use reeve_client::v1;

pub(crate) use self::default::given_or_only;
use self::views::{Region as Shown, Regions};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::Freshness;
use crate::session::Session;

#[derive(Debug, Args)]
pub struct Region {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the regions
    #[command(after_help = "Examples:\n  reeve region ls\n  reeve region ls -o name")]
    Ls,
    /// Add a region; regions cannot be deleted
    #[command(after_help = "Examples:\n  reeve region create vn --display-name Vietnam")]
    Create(Create),
}

#[derive(Debug, Args)]
struct Create {
    /// The region's name, made of a-z, 0-9 and '-'
    name: String,
    /// The name to display; by default the region's name
    #[arg(long, value_name = "TEXT")]
    display_name: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(region: Region, session: &Session) -> Result<(), Failure> {
    match region.verb {
        Verb::Ls => ls(session).await,
        Verb::Create(args) => create(args, session).await,
    }
}

async fn ls(session: &Session) -> Result<(), Failure> {
    let request = v1::ListRegionsRequest::default();
    let answer = session.api()?.groups().list_regions(session.ask(request)).await?;
    let answer = answer.into_inner();
    session.print(&Regions {
        regions: answer.regions.into_iter().map(Shown::from).collect(),
        freshness: Freshness::of(answer.freshness),
    })
}

async fn create(args: Create, session: &Session) -> Result<(), Failure> {
    let name = args.name;
    let stays = format!("region {name} was not created");
    let would = format!("region {name} would be created");
    let request = v1::CreateRegionRequest {
        request_id: session.request_id(),
        region: Some(v1::Region { display_name: args.display_name.unwrap_or_else(|| name.clone()), name }),
        validate_only: args.trial.dry_run,
    };
    let answer = session.api()?.groups().create_region(session.ask(request)).await;
    let answer = answer.map_err(|status| Failure::from(status).doing(stays))?;
    match answer.into_inner().region {
        Some(region) => args.trial.print(session, would, Shown::from(region)),
        None => Ok(()),
    }
}
