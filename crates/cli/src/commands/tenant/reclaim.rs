//! `reeve tenant reclaim`: registers a database as a tenant again, after the registry has lost its record of that
//! tenant.

use clap::Args;
use reeve_client::v1::{self, claim::Kind};
use reeve_convert as convert;

use super::default_channel;
use crate::args::differences::DifferencesArgs;
use crate::args::dry_run::{DryRunArgs, finish};
use crate::failure::{Failure, refused};
use crate::session::Session;
use crate::wait::WaitArgs;

/// Register a database as a tenant again, after the registry lost its record
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant reclaim t_0123456789ab cho-ray --channel ehr --domain cho-ray.example\n\nA restored registry lacks the tenants that are newer than its backup. `reeve status` and the report of a recovery name their databases. The tenant keeps its id and data, and gets new passwords, so its old logins stop working. A reclaim that fails or is cancelled leaves the database in place."
)]
pub struct Reclaim {
    /// The database's name, which is the tenant's id
    database: String,
    /// The tenant's slug: a-z, 0-9 and '-', 1 to 40 characters
    slug: String,
    /// The schema channel that the database was migrated with. Required if there are several channels
    #[arg(long, value_name = "NAME")]
    channel: Option<String>,
    /// Domains that route to this tenant
    #[arg(long, value_delimiter = ',', value_name = "DOMAINS")]
    domain: Vec<String>,
    /// Regions that may hold the tenant's data, in addition to the region that the database comes from
    #[arg(long, value_delimiter = ',', value_name = "REGIONS")]
    allow_region: Vec<String>,
    /// IP ranges that may connect; by default the fleet's allowlist
    #[arg(long, value_delimiter = ',', value_name = "CIDRS")]
    allow: Vec<String>,
    /// The ICU locale that the tenant was created with, for `reeve tenant get`. The database keeps its own
    #[arg(long, value_name = "LOCALE")]
    locale: Option<String>,
    /// The group that has the database, if Reeve has not reported the database
    ///
    /// If that group is lost, the database is restored from the group's WAL archive.
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Allow a slug that differs from the slug that the database had
    #[arg(long)]
    rename: bool,
    #[command(flatten)]
    differences: DifferencesArgs,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: Reclaim, session: &Session) -> Result<(), Failure> {
    let none = Vec::new();
    let claims = crate::args::claim::from_flags([
        ("--domain", Kind::Domain, &args.domain),
        ("--header", Kind::Header, &none),
        ("--subject", Kind::Subject, &none),
    ])?;
    let channel = match args.channel {
        Some(channel) => channel,
        None => default_channel::for_existing_database(session).await?,
    };
    let request = v1::ReclaimTenantRequest {
        request_id: session.request_id(),
        database: args.database.clone(),
        slug: args.slug.clone(),
        channel,
        claims: claims.iter().map(convert::claim).collect(),
        allowed_regions: args.allow_region,
        allowlist_cidrs: args.allow,
        locale: args.locale.unwrap_or_default(),
        group: args.group.unwrap_or_default(),
        rename: args.rename,
        validate_only: args.trial.dry_run,
        accept_differences: args.differences.accepts_any(),
        accept_row_differences: args.differences.accept_row_differences,
    };
    let response = session.api()?.backups().reclaim_tenant(session.ask(request)).await;
    let response = response.map_err(refused(format!("{} was not reclaimed", args.database)));
    let response = response.map_err(|failure| match failure.reason {
        Some(v1::ErrorReason::TenantNotFound) => failure
            .fix("`reeve status` names the unknown databases; if you know the database's group, add --group"),
        _ => failure,
    })?;
    let response = response.into_inner();
    let was = match response.former_slug.as_str() {
        "" => "slug not recorded".to_owned(),
        slug => format!("was {slug}"),
    };
    let would = format!("{} ({was}) would become tenant {}", args.database, args.slug);
    finish(session, would, response.operation, args.trial, &args.wait).await
}
