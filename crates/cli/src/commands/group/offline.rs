//! `reeve group offline`: lets a group and the services at its site keep working while they cannot reach the registry.

use std::time::Duration;

use clap::Args;
use reeve_client::v1;
use reeve_convert::time;

use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::session::{self, Session};

/// Keep a group and its site's services working while the registry is unreachable
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group offline vn-1 --for 7d --service ehr-hue\n  reeve group offline vn-1 --off\n\nThe certificates of the group and of the services are extended by twice the --for time. The services may also save the passwords of the group's tenants. Revocations, suspensions and rotations reach the site only when it can reach the registry again. Each run of this command replaces the earlier list of services."
)]
pub struct Offline {
    /// The group's name
    group: String,
    /// How long the site may work without the registry; at most 30d
    #[arg(long = "for", value_parser = session::duration, value_name = "TIME", required_unless_present = "off")]
    limit: Option<Duration>,
    /// A service at the site, by the name that it was enrolled with; may be repeated
    #[arg(long = "service", value_name = "NAME")]
    services: Vec<String>,
    /// Turn offline operation off; certificates that were already issued stay valid
    #[arg(long, conflicts_with_all = ["limit", "services"])]
    off: bool,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Offline, session: &Session) -> Result<(), Failure> {
    let name = args.group;
    let request = v1::SetOfflineLimitRequest {
        request_id: session.request_id(),
        group: name.clone(),
        limit: args.limit.map(time::duration),
        services: args.services,
        reason: args.reason,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.groups().set_offline_limit(session.ask(request)).await;
    let response =
        response.map_err(|status| Failure::from(status).doing(format!("{name} was not changed")))?;
    let group = response.into_inner().group;
    if !args.off && group.as_ref().is_some_and(|group| group.members.len() > 1) {
        session.print_note(&format!(
            "note: {name} cannot fail over without the registry; if its primary stops or loses all its standbys, \
             the group stays down until the site can reach the registry again"
        ));
    }
    let would = match args.off {
        true => format!("the site of {name} would need the registry again"),
        false => format!("the site of {name} would work without the registry"),
    };
    super::print(group, would, args.trial, session)
}
