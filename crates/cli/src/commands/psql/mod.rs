//! `reeve psql`: opens psql in a tenant's database.

mod process;

use std::ffi::OsString;

use clap::Args;

use crate::connect::personal::PersonalArgs;
use crate::connect::{Target, login};
use crate::failure::Failure;
use crate::session::Session;

const PSQL_HELP: &str = "Examples:
  reeve psql cho-ray --read-only --reason 'ticket 4411'
  reeve psql cho-ray --read-write --reason 'ticket 4411' --for 15m
  reeve psql cho-ray
  reeve psql cho-ray -- -c '\\dt'
  reeve psql cho-ray -- -v ON_ERROR_STOP=1 -f report.sql

psql verifies the server's certificate. This command exits with psql's exit code.
With --read-only or --read-write you get a login of your own, which lasts until psql exits.
Otherwise psql uses the application's login. That needs a service identity; `reeve setup` and `reeve dev` create one.
Both kinds of login are recorded in the audit log.";

/// Open psql in a tenant's database
#[derive(Debug, Args)]
#[command(after_help = PSQL_HELP)]
#[group(skip)]
pub struct Psql {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    personal: PersonalArgs,
    /// Arguments that are passed to psql unchanged
    #[arg(last = true, value_name = "PSQL_ARGUMENTS")]
    arguments: Vec<OsString>,
}

/// Runs psql, and ends this process with psql's exit code. This function returns only on failure.
pub async fn run(args: Psql, session: &Session) -> Result<(), Failure> {
    if let Some(personal) = args.personal.create(session, &args.target).await? {
        let ended = process::run(&personal.login, &args.arguments).await;
        personal.release(session).await;
        session.renew().await.unwrap_or_else(|warning| session.print_note(&warning));
        #[allow(
            clippy::disallowed_methods,
            reason = "this command exits with psql's code, and nothing is left to do"
        )]
        std::process::exit(ended?);
    }
    let login = login::fetch(session, &args.target, login::Purpose::Session).await?;
    Err(process::exec(&login, &args.arguments))
}
