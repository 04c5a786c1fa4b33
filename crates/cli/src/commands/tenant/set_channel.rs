//! `reeve tenant set-channel`: moves a tenant to another schema channel.

use clap::Args;
use reeve_client::v1;
use serde::Serialize;

use crate::args::dry_run::DryRunArgs;
use crate::commands::cdc::effects::Change;
use crate::commands::schema;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, pairs};
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome, WaitArgs};

/// Move a tenant to another schema channel
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant set-channel cho-ray beta --dry-run\n  reeve tenant set-channel cho-ray beta\n\nThe new channel must have every migration that the tenant has applied. This command runs no versioned migration.\n`reeve tenant migrate` or the next rollout applies the migrations that the tenant lacks."
)]
pub struct SetChannel {
    /// The tenant's id or slug
    tenant: String,
    /// The channel's name
    channel: String,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: SetChannel, session: &Session) -> Result<(), Failure> {
    let (tenant, channel) = (&args.tenant, &args.channel);
    let request = v1::SetTenantChannelRequest {
        request_id: session.request_id(),
        tenant: tenant.clone(),
        channel: channel.clone(),
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.migrations().set_tenant_channel(session.ask(request)).await;
    let refused = |status| schema::refused(status, &format!("{tenant} stays in its channel"));
    let response = response.map_err(refused)?.into_inner();
    let schema = response.schema.unwrap_or_default();
    if args.trial.dry_run {
        let place = Place {
            names: schema::Versions::of(session, channel).await?,
            channel: channel.clone(),
            version: schema.version,
            later_versions: schema.later_versions,
            wanted_version: schema.wanted_version,
        };
        let streams = Change::SetChannel { tenant, channel }.clauses(session, args.trial).await;
        return args.trial.print(session, format!("{tenant} would move to {channel}{streams}"), place);
    }
    let migrate = format!("`reeve tenant migrate {tenant}`");
    match wait::answer(session, response.operation, &args.wait, ExpectedOutcome::Done).await {
        Err(failure) if failure.exit == Exit::RolledBack => {
            let what =
                format!("{tenant} is in {channel}, but its database was not updated to match that channel");
            Err(Failure { what, ..failure }.fix(format!(
                "remove the cause, then run {migrate}. If a file is meant to drop values, add --accept-data-loss there"
            )))
        }
        Ok(()) if schema.version < schema.wanted_version => {
            session.print_note(&format!("{tenant} lacks migrations of {channel}; {migrate} applies them"));
            Ok(())
        }
        result => result,
    }
}

/// A tenant's schema version in a channel.
#[derive(Debug, Serialize)]
struct Place {
    #[serde(skip)]
    names: schema::Versions,
    channel: String,
    version: u32,
    /// If the tenant has not applied `version + 1`, this lists the higher versions that the tenant has applied.
    later_versions: Vec<u32>,
    wanted_version: u32,
}

impl Show for Place {
    fn page(&self) -> Page {
        pairs([
            ("channel", self.channel.clone()),
            ("version", self.names.label(self.version)),
            ("also has", self.names.list(&self.later_versions)),
            ("wanted", self.names.label(self.wanted_version)),
        ])
    }
}
