//! `reeve psql` and `reeve url`: connect to a tenant's database with the tenant's own login.

mod login;
mod psql;
pub(crate) mod servers;
mod url;

use std::ffi::OsString;

use clap::Args;
use serde::Serialize;

pub use self::login::sql_context;
use crate::failure::Failure;
use crate::output::format::OutputFormat;
use crate::output::{Page, Show, pairs};
use crate::session::Session;

const PSQL_HELP: &str = "Examples:
  reeve psql cho-ray
  reeve psql cho-ray -- -c '\\dt'
  reeve psql cho-ray -- -v ON_ERROR_STOP=1 -f report.sql

psql verifies the server's certificate, and its exit code is this command's.
Outside `reeve dev` this needs a service identity; the error explains how to get one.
Reading the password is audited.";

const URL_HELP: &str = "Examples:
  reeve url cho-ray
  reeve url cho-ray --format jdbc
  export DATABASE_URL=\"$(reeve url cho-ray --format prisma)\"

The URL holds the password and works until the next `reeve secret rotate`. It names a CA file
next to the context file. Outside `reeve dev` this needs a service identity; the error explains
how to get one. Reading the password is audited.";

/// Open psql in a tenant's database
#[derive(Debug, Args)]
#[command(after_help = PSQL_HELP)]
#[group(skip)]
pub struct Psql {
    #[command(flatten)]
    target: Target,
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

/// Replaces this process with psql, so it returns only on failure.
pub async fn psql(args: Psql, session: &Session) -> Result<(), Failure> {
    let login = login::fetch(session, &args.target).await?;
    Err(psql::exec(&login, &args.arguments))
}

pub async fn url(args: Url, session: &Session) -> Result<(), Failure> {
    let login = login::fetch(session, &args.target).await?;
    let database_url = url::build(&login, args.format);
    match session.form() {
        OutputFormat::Table | OutputFormat::Wide => session.out(&database_url),
        _ => session.print(&UrlOutput { database_url }),
    }
}
