//! Waits until a group's agents have reported on a change of settings or on a restart.

use std::time::Duration;

use reeve_client::v1;

use crate::failure::{Exit, Failure};
use crate::output::views::group_config::{GroupConfig, Member};
use crate::session::Session;

const POLL: Duration = Duration::from_millis(200);
/// After this time the command prints which agent it waits for.
const NOTICE_AFTER: Duration = Duration::from_secs(5);

/// The group's settings and their state now.
pub(super) async fn fetch(session: &Session, group: &str) -> Result<GroupConfig, Failure> {
    let request = v1::GetGroupConfigRequest {
        group: group.to_owned(),
        ..Default::default()
    };
    let answer = session
        .api()?
        .groups()
        .get_group_config(session.ask(request))
        .await?
        .into_inner();
    Ok(GroupConfig::new(
        group,
        &answer.config.unwrap_or_default(),
        &answer.members,
    ))
}

/// Polls until no member `is_busy`. An agent that is too old to answer is not waited for.
pub(super) async fn until_done(
    session: &Session,
    mut config: GroupConfig,
    is_busy: fn(&Member) -> bool,
) -> Result<GroupConfig, Failure> {
    let group = config.group.clone();
    let polling = async {
        let mut notice_at = Some(tokio::time::Instant::now() + NOTICE_AFTER);
        while let Some(member) = config.members.iter().find(|m| m.supported && is_busy(m)) {
            if notice_at
                .take_if(|at| *at <= tokio::time::Instant::now())
                .is_some()
            {
                let seen = member
                    .last_seen_ms
                    .map(|ms| format!("last seen {} s ago", ms / 1000));
                let seen = seen.as_deref().unwrap_or("not connected");
                session.say(&format!("waiting for agent {} ({seen})", member.name));
            }
            tokio::time::sleep(POLL).await;
            match fetch(session, &group).await {
                Ok(now) => config = now,
                Err(failure) if failure.exit == Exit::Unavailable => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(config)
    };
    let stopped = |exit| {
        let why = "the request is stored, and the agents carry it out as soon as they can";
        Failure::new(exit, format!("stopped waiting for group {group}"), why)
            .fix(format!("see the result with `reeve group config get {group}`"))
    };
    tokio::select! {
        done = polling => done,
        () = tokio::time::sleep(session.patience()) => Err(stopped(Exit::TimedOut)),
        _ = tokio::signal::ctrl_c() => Err(stopped(Exit::Interrupted)),
    }
}
