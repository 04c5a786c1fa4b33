//! `reeve secret`: rotates tenants' credentials and shows their age. Never prints a password.

mod views;

use std::time::Duration;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_proto::paging;

use self::views::Secrets;
use crate::args::dry_run::DryRunArgs;
use crate::args::scheduling::SchedulingArgs;
use crate::commands::tenant as tenants;
use crate::failure::Failure;
use crate::output::Freshness;
use crate::session::{self, Session};
use crate::wait::{ExpectedOutcome, WaitArgs};

#[derive(Debug, Args)]
pub struct Secret {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Rotate(RotateArgs),
    Age(AgeArgs),
}

/// Rotate a tenant's password, and disable the old one once clients have switched
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve secret rotate cho-ray\n  reeve secret rotate cho-ray --grace 1h --no-wait\n  reeve secret rotate cho-ray --leaked\n\nClients switch automatically, but a URL from `reeve url` stops working. With --leaked, the old password is disabled at once and its sessions are terminated."
)]
struct RotateArgs {
    /// The tenant's id or slug
    tenant: String,
    /// Treat the old password as compromised
    ///
    /// Do not wait for clients to switch, and terminate all sessions that use the old password.
    #[arg(long, conflicts_with = "grace")]
    leaked: bool,
    /// How long clients may take to switch, 1s to 168h [default: 10m]
    #[arg(long, value_parser = session::duration, value_name = "TIME")]
    grace: Option<Duration>,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    scheduling: SchedulingArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Show the age of tenants' passwords, and which clients hold them
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve secret age\n  reeve secret age cho-ray --clients\n  reeve secret age --clients -o json\n\nThe oldest passwords come first. BEHIND counts the processes that still hold an older version of the password."
)]
struct AgeArgs {
    /// A tenant's id or slug; by default all tenants that you may see
    tenant: Option<String>,
    /// Also list the processes that hold each password
    #[arg(long)]
    clients: bool,
}

pub async fn run(secret: Secret, session: &Session) -> Result<(), Failure> {
    match secret.verb {
        Verb::Rotate(args) => rotate(args, session).await,
        Verb::Age(args) => age(args, session).await,
    }
}

async fn rotate(args: RotateArgs, session: &Session) -> Result<(), Failure> {
    let (tenant, _) = tenants::get(session, &args.tenant).await?;
    let grace = args.grace.map(prost_types::Duration::try_from).transpose();
    let request = v1::RotateCredentialRequest {
        request_id: session.request_id(),
        tenant: tenant.id.clone(),
        etag: tenant.etag.clone(),
        leaked: args.leaked,
        turn: args.scheduling.wire(),
        grace: grace.map_err(|_| Failure::usage("--grace is too long", "at most 168h are allowed"))?,
        validate_only: args.trial.dry_run,
    };
    let answer = session.api()?.databases().rotate_credential(session.ask(request)).await;
    let answer = answer.map_err(|status| {
        Failure::from(status).doing(format!("the password of {} was not rotated", tenant.slug))
    })?;
    let would = format!("the password of {} would be rotated", tenant.slug);
    let operation = answer.into_inner().operation;
    args.trial.answer(session, would, operation, &args.wait, ExpectedOutcome::Done).await
}

async fn age(args: AgeArgs, session: &Session) -> Result<(), Failure> {
    let (tenant, include_clients) = (&args.tenant, args.clients);
    let api = session.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListCredentialsRequest {
            page_size: 1000,
            page_token,
            tenant: tenant.clone().unwrap_or_default(),
            include_clients,
            ..Default::default()
        };
        api.databases().list_credentials(session.ask(request)).await
    })
    .await?;
    let mut secrets = Secrets::default();
    secrets.take(listed.credentials);
    secrets.freshness = Some(Freshness::of(listed.freshness));
    secrets.sort();
    session.print(&secrets)
}
