//! `reeve group restart`: restarts PostgreSQL on each member of a group.

use clap::Args;
use reeve_client::v1;

use super::config::Options;
use super::config::views::{GroupConfig, Member, Setting, State};
use super::{promote, status, wait};
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// Restart a group's PostgreSQL, and apply the settings that need a restart
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group restart vn-1\n  reeve group restart vn-1 --reason 'new shared_buffers' --no-wait\n\nEvery connection to the group is closed. Standbys restart first, one at a time; then the primary switches over to one of them and restarts. A primary that has unlogged tables restarts in place instead, which keeps their rows. So does the primary of a taken-over group, which keeps its old URLs working. If a limit such as max_connections is being lowered, the primary restarts first and stays the primary. If PostgreSQL does not start with a new setting, it starts with the previous value, and the exit code is 8."
)]
pub struct Restart {
    /// The group's name
    group: String,
    #[command(flatten)]
    options: Options,
}

pub(super) async fn run(Restart { group, options }: Restart, session: &Session) -> Result<(), Failure> {
    let request = v1::RestartGroupRequest {
        request_id: session.request_id(),
        group: group.clone(),
        reason: options.reason,
        validate_only: options.trial.dry_run,
    };
    let answer = session.api()?.groups().restart_group(session.ask(request)).await;
    let answer = answer
        .map_err(|status| Failure::from(status).doing(format!("{group} was not restarted")))?
        .into_inner();
    let before = GroupConfig::new(&group, &answer.config.unwrap_or_default(), &answer.members);
    let is_rolling = before.members.len() > 1;
    let mut statuses = answer.members.iter().filter_map(|member| member.status.as_ref());
    let order = if statuses.any(|status| status.lowers_limits) {
        ": the primary first, because a limit is being lowered, then the standbys one at a time"
    } else if is_rolling && is_taken_over(&group, session).await {
        ": the standbys one at a time, then the primary in place, because its server was taken over"
    } else if is_rolling {
        match status::replication_now(session, &group).await.ok().and_then(|status| status.has_unlogged) {
            Some(true) => {
                ": the standbys one at a time, then the primary in place, which keeps its unlogged tables"
            }
            Some(false) => ": the standbys one at a time, then the primary after a switchover",
            None => {
                ": the standbys one at a time, then the primary after a switchover, unless it has unlogged tables"
            }
        }
    } else {
        ""
    };
    if options.trial.dry_run || options.no_wait {
        let would = format!("PostgreSQL in group {group} would be restarted{order}");
        let shown = match options.trial.dry_run {
            // A dry run's response looks as if the restart had really been requested, so fetch the real state.
            true => wait::fetch(session, &group).await?,
            false => before,
        };
        return options.trial.print(session, would, shown);
    }
    if is_rolling {
        session.print_note(&format!("restarting {group}{order}"));
    }
    let after =
        wait::until_done(session, before.clone(), |member| member.restart_requested, "has restarted").await?;
    if is_rolling {
        let status = status::replication(session, &group).await?;
        wait::for_replication(session, &group, status, promote::primary_pending).await?;
        session.print_note(&format!("{} is the primary", promote::primary(session, &group).await?));
    }
    session.print_note(&format!("restarted {group}"));
    session.print(&after)?;
    let earlier: Vec<_> =
        rejections(&before).map(|(member, setting)| (&member.name, &setting.name)).collect();
    match rejections(&after).find(|(member, setting)| !earlier.contains(&(&member.name, &setting.name))) {
        None => Ok(()),
        Some((member, Setting { name, message, .. })) => {
            let what = format!("{} runs with the previous value of {name}", member.name);
            let fix = format!("set another value, or run `reeve group config unset {group} {name}`");
            Err(Failure::new(Exit::RolledBack, what, message).fix(fix))
        }
    }
}

fn rejections(config: &GroupConfig) -> impl Iterator<Item = (&Member, &Setting)> {
    config.rows().filter(|(_, setting)| setting.state == State::Rejected)
}

async fn is_taken_over(group: &str, session: &Session) -> bool {
    super::get(group, session).await.ok().flatten().is_some_and(|group| group.taken_over.is_some())
}
