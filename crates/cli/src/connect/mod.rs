//! `reeve psql` and `reeve url`: connect to a tenant's database with the application's login, or with a personal one.

pub(crate) mod db_login;
mod login;
mod personal;
mod psql;
pub(crate) mod query;
pub(crate) mod servers;
mod url;

use std::ffi::OsString;

use clap::Args;
use serde::Serialize;

pub use self::login::sql_context;
use self::personal::PersonalArgs;
use crate::failure::Failure;
use crate::output::format::OutputFormat;
use crate::output::{Page, Show, pairs};
use crate::session::Session;

const PSQL_HELP: &str = "Examples:
  reeve psql cho-ray --read-only --reason 'ticket 4411'
  reeve psql cho-ray --read-write --reason 'ticket 4411' --for 15m
  reeve psql cho-ray
  reeve psql cho-ray -- -c '\\dt'
  reeve psql cho-ray -- -v ON_ERROR_STOP=1 -f report.sql

psql verifies the server's certificate, and its exit code is this command's.
With --read-only or --read-write you get a login of your own, which ends with psql.
Otherwise it uses the application's login, which outside `reeve dev` needs a service identity.
Both are audited.";

const URL_HELP: &str = "Examples:
  reeve url cho-ray
  reeve url cho-ray --format jdbc
  reeve url cho-ray --read-only --reason 'nightly report' --for 2h
  export DATABASE_URL=\"$(reeve url cho-ray --format prisma)\"

The URL holds the password and works until the next password rotation, manual or scheduled. It
names a CA file next to the context file. Outside `reeve dev` this needs a service identity; the
error explains how to get one. Reading the password is audited.

With --read-only or --read-write it holds a new login of your own, and works until that ends.";

/// Open psql in a tenant's database
#[derive(Debug, Args)]
#[command(after_help = PSQL_HELP)]
#[group(skip)]
pub struct Psql {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    personal: PersonalArgs,
    /// Passed to psql as they are
    #[arg(last = true, value_name = "PSQL_ARGUMENTS")]
    arguments: Vec<OsString>,
}

/// Print a connection URL for a tenant's database, password included
#[derive(Debug, Args)]
#[command(after_help = URL_HELP)]
#[group(skip)]
pub struct Url {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    personal: PersonalArgs,
    /// The driver that will read it
    #[arg(long, value_enum, default_value_t = url::Format::Libpq)]
    format: url::Format,
}

#[derive(Debug, Args)]
struct Target {
    /// The tenant's slug, id or domain
    tenant: String,
    /// The network that the addresses must be reachable from
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    network: String,
}

#[derive(Serialize)]
struct UrlOutput {
    database_url: String,
}

impl Show for UrlOutput {
    fn page(&self) -> Page {
        pairs([("url", self.database_url.clone())])
    }
}

/// Ends this process with psql's exit code, so it returns only on failure.
pub async fn psql(args: Psql, session: &Session) -> Result<(), Failure> {
    if let Some(personal) = args.personal.create(session, &args.target).await? {
        let ended = psql::run(&personal.login, &args.arguments).await;
        personal.release(session).await;
        session.renew().await.unwrap_or_else(|warning| session.say(&warning));
        #[allow(
            clippy::disallowed_methods,
            reason = "psql's exit code is this command's, and nothing is left to do"
        )]
        std::process::exit(ended?);
    }
    let login = login::fetch(session, &args.target).await?;
    Err(psql::exec(&login, &args.arguments))
}

pub async fn url(args: Url, session: &Session) -> Result<(), Failure> {
    let login = match args.personal.create(session, &args.target).await? {
        Some(personal) => personal.login,
        None => login::fetch(session, &args.target).await?,
    };
    let database_url = url::build(&login, args.format);
    match session.form() {
        OutputFormat::Table | OutputFormat::Wide => session.out(&database_url),
        _ => session.print(&UrlOutput { database_url }),
    }
}
