//! `reeve group set-member` and `reeve group maintenance`: zones, failover priorities and automatic restarts.

use clap::builder::BoolishValueParser;
use clap::{ArgGroup, Args};
use reeve_client::v1::manage_replication_request::{self as request, Action};
use reeve_domain::group::policy::{NEVER, PRIORITY_MAX};

use super::manage::Change;
use crate::args::dry_run::{self, DryRunArgs};
use crate::failure::Failure;
use crate::session::Session;

const SET_MEMBER_HELP: &str = "Examples:
  reeve group set-member vn-1 vn-2 --zone hanoi-b
  reeve group set-member vn-1 vn-3 --priority never

If there are standbys outside the primary's zone, commits wait for those standbys. A failover
promotes the standby with the most WAL. If several standbys have that WAL, the priority decides.";

const MAINTENANCE_HELP: &str = "Examples:
  reeve group maintenance vn-1 --window 'sat,sun 19:00-21:00'
  reeve group maintenance vn-1 --automatic-restarts off

When a package update replaces PostgreSQL's programs, the standbys restart and the primary switches
over. By default the restarts begin at once. While they are delayed, the alert RestartPending is
open. The window also applies to the final switch of an online move away from the group.";

/// Set a member's zone or failover priority
#[derive(Debug, Args)]
#[command(after_help = SET_MEMBER_HELP, group(ArgGroup::new("change").required(true).multiple(true)))]
pub struct SetMember {
    /// The group's name
    group: String,
    /// The member's name
    member: String,
    /// The failure domain of the member's host, such as a room or an availability zone
    ///
    /// `none` removes the zone.
    #[arg(long, group = "change", value_name = "ZONE")]
    zone: Option<String>,
    /// The failover priority, from 1 to 100, or `never`
    ///
    /// A member with a higher priority is promoted first. A new member has priority 50.
    #[arg(long, group = "change", value_parser = priority, value_name = "PRIORITY")]
    priority: Option<u8>,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Choose when PostgreSQL restarts by itself after an update
#[derive(Debug, Args)]
#[command(after_help = MAINTENANCE_HELP, group(ArgGroup::new("change").required(true).multiple(true)))]
pub struct Maintenance {
    /// The group's name
    group: String,
    /// Days and times in UTC, such as '02:00-04:00' or 'mon-fri 23:00-01:00'; `any` removes the window
    #[arg(long, group = "change", value_name = "WINDOW")]
    window: Option<String>,
    /// `on` or `off`
    #[arg(long, group = "change", value_parser = BoolishValueParser::new(), hide_possible_values = true, value_name = "SWITCH")]
    automatic_restarts: Option<bool>,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

fn priority(text: &str) -> Result<u8, String> {
    match text.parse() {
        Ok(number) if (1..=PRIORITY_MAX).contains(&number) => Ok(number),
        _ if text.eq_ignore_ascii_case("never") => Ok(NEVER),
        _ => Err(format!("must be a number from 1 to {PRIORITY_MAX}, or `never`")),
    }
}

/// Converts a flag's value to lower case. If the value is the keyword in `removes`, such as `none`, returns an empty
/// string, which clears the setting.
fn value(text: &str, removes: &str) -> String {
    Some(text.to_ascii_lowercase()).filter(|text| text != removes).unwrap_or_default()
}

pub(super) async fn set_member(args: SetMember, session: &Session) -> Result<(), Failure> {
    let action = Action::SetMember(request::SetMember {
        member: args.member.clone(),
        zone: args.zone.map(|zone| value(&zone, "none")),
        priority: args.priority.map(u32::from),
    });
    let what = format!("member {} of {}", args.member, args.group);
    send(&args.group, action, &args.reason, args.trial, what, session).await
}

pub(super) async fn maintenance(args: Maintenance, session: &Session) -> Result<(), Failure> {
    let action = Action::SetMaintenance(request::SetMaintenance {
        automatic_restarts: args.automatic_restarts,
        window: args.window.map(|window| value(&window, "any")),
    });
    let what = format!("the maintenance policy of {}", args.group);
    send(&args.group, action, &args.reason, args.trial, what, session).await
}

/// Makes the change, and shows the group.
pub(super) async fn send(
    group: &str,
    action: Action,
    reason: &str,
    trial: DryRunArgs,
    what: String,
    session: &Session,
) -> Result<(), Failure> {
    let change = Change {
        group,
        action,
        reason,
        trial,
        accept_data_loss: false,
        unchanged: format!("{what} was not changed"),
    };
    change.send(session).await?;
    match trial.dry_run {
        true => dry_run::print_result(
            session,
            format!("{what} would be changed"),
            serde_json::json!({ "group": group }),
        ),
        false => super::status::show(group, session).await,
    }
}
