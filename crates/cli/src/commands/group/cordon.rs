//! `reeve group cordon` and `reeve group uncordon`: stop and resume placing tenants on a group.

use clap::Args;
use reeve_client::v1;

use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::session::Session;

#[derive(Debug, Args)]
pub struct Cordon {
    /// The group's name
    group: String,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Cordon, cordoned: bool, session: &Session) -> Result<(), Failure> {
    let group = args.group;
    let (stays, would) = match cordoned {
        true => (format!("{group} was not cordoned"), format!("{group} would take no new tenants")),
        false => (format!("{group} was not uncordoned"), format!("{group} would take new tenants again")),
    };
    let request = v1::CordonGroupRequest {
        request_id: session.request_id(),
        group,
        cordoned,
        reason: args.reason,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.groups().cordon_group(session.ask(request)).await;
    let response = response.map_err(|status| Failure::from(status).doing(stays))?;
    super::print(response.into_inner().group, would, args.trial, session)
}
