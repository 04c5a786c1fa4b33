//! `reeve group pause`, `resume`, `durability`, `remove-member` and `reinit`: changes a group's standbys and failover settings.

use reeve_domain::group::external::features::Feature;
use reeve_domain::machine::frozen_text::HAS_NO_STANDBY;
use std::time::Duration;

use clap::{Args, ValueEnum};
use reeve_client::v1::manage_replication_request::resume_reverted::Choice;
use reeve_client::v1::manage_replication_request::{self as request, Action};
use reeve_client::v1::{self, ErrorReason, MemberRole, ReplicationPhase, ReplicationStatus};

use super::config::Options;
use super::views::replication::{GroupDetail, Replication};
use super::wait;
use crate::args::confirm::{Confirmation, confirmed};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::session::{self, Session};

/// Turn automatic failover off for a while
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group pause vn-1 --reason 'network maintenance'\n  reeve group pause vn-1 --for 15m --reason 'kernel update'\n\nSwitchovers and manual failovers still work, and a primary that loses its leases still stops."
)]
pub struct Pause {
    /// The group's name
    group: String,
    /// For how long; at most 7d
    #[arg(long = "for", value_parser = session::duration, default_value = "1h", value_name = "TIME")]
    pause: Duration,
    /// The reason, for `reeve group get` and the audit log
    #[arg(long, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Turn automatic failover on again, or open a primary that went back in time
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group resume vn-1\n  reeve group resume vn-1 --replay\n  reeve group resume vn-1 --from-here --confirm vn-1\n\nA primary is closed to clients if it has less WAL than it had before, for example after its machine was reverted to a snapshot. --replay and --from-here open it again. With either flag, the group begins a new WAL archive. You can still restore to times in the old archive."
)]
pub struct Resume {
    /// The group's name
    group: String,
    /// If the primary went back in time, restore it to the end of its WAL archive
    ///
    /// The host needs space for a second copy of the data, and keeps the former data directory.
    #[arg(long, group = "choice")]
    replay: bool,
    /// If the primary went back in time, open it without the commits that it lost
    #[arg(long, group = "choice")]
    from_here: bool,
    /// The group's name, to confirm --replay or --from-here; prompted for on a terminal
    #[arg(long, value_name = "GROUP", requires = "choice")]
    confirm: Option<String>,
    /// Return without waiting for the primary to open
    #[arg(long, requires = "choice")]
    no_wait: bool,
    /// Continue even if this may discard acknowledged commits
    ///
    /// That risk exists only while the group has no working primary.
    #[arg(long)]
    accept_data_loss: bool,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Choose whether commits wait for standbys
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group durability vn-1 strict\n  reeve group durability vn-1 default --dry-run"
)]
pub struct Durability {
    /// The group's name
    group: String,
    #[arg(value_enum)]
    mode: Mode,
    /// Continue even if this may discard acknowledged commits
    ///
    /// That risk exists only while the group has no working primary.
    #[arg(long)]
    accept_data_loss: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mode {
    /// Always wait for standbys; if there is no standby, writes stop
    Strict,
    /// Wait for standbys; if there is no standby, writes continue and automatic failover is off
    Available,
    /// Wait for no standby; a failover may lose the last commits
    Async,
    /// `strict` with three or more members in the primary's region, otherwise `available`
    Default,
}

/// Remove a standby or a spare agent from its group
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group remove-member vn-1 vn-3 --reason 'host retired'\n  reeve group remove-member vn-1 vn-3 --confirm vn-3\n\nThe member's agent is revoked. The member's data stays on its host. To remove the primary, run `reeve group switchover` first."
)]
pub struct RemoveMember {
    #[command(flatten)]
    standby: Standby,
}

/// Replace a standby's data with a new clone of the primary
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group reinit vn-1 vn-3\n  reeve group reinit vn-1 vn-3 --confirm vn-3 --no-wait"
)]
pub struct Reinit {
    #[command(flatten)]
    standby: Standby,
}

#[derive(Debug, Args)]
struct Standby {
    /// The group's name
    group: String,
    /// The standby's name
    member: String,
    /// The standby's name, to confirm; prompted for on a terminal
    #[arg(long, value_name = "MEMBER")]
    confirm: Option<String>,
    /// Continue even if this may lose data
    ///
    /// The standby may hold acknowledged commits that would be discarded. It may also hold the healthy copy of a
    /// database that is damaged on the primary.
    #[arg(long)]
    accept_data_loss: bool,
    #[command(flatten)]
    options: Options,
}

/// One call of `ManageReplication`.
pub(super) struct Change<'a> {
    pub group: &'a str,
    pub action: Action,
    pub reason: &'a str,
    pub trial: DryRunArgs,
    pub accept_data_loss: bool,
    /// The start of the error message if the call is refused.
    pub unchanged: String,
}

impl Change<'_> {
    pub(super) async fn send(&self, session: &Session) -> Result<ReplicationStatus, Failure> {
        let request = v1::ManageReplicationRequest {
            request_id: session.request_id(),
            group: self.group.to_owned(),
            reason: self.reason.to_owned(),
            validate_only: self.trial.dry_run,
            accept_data_loss: self.accept_data_loss,
            action: Some(self.action.clone()),
        };
        match session.api()?.groups().manage_replication(session.ask(request)).await {
            Ok(answer) => Ok(answer.into_inner().status.unwrap_or_default()),
            Err(status) => Err(with_next_command(status.into(), self.group).doing(&self.unchanged)),
        }
    }

    /// Prints the group and its replication `status`. In a dry run, `would` describes the change.
    pub(super) async fn print(
        &self,
        session: &Session,
        would: String,
        status: &ReplicationStatus,
    ) -> Result<(), Failure> {
        let Some(group) = super::get(self.group, session).await? else {
            return Ok(());
        };
        let is_setting = matches!(self.action, Action::Pause(_) | Action::Resume(_));
        let replication = Some(match self.trial.dry_run && !is_setting {
            // In a dry run, fetch and show the group's real state. `status` describes the group as if the change had
            // just begun, which would make a healthy group look broken.
            true => Replication::from(&ReplicationStatus {
                durability: status.durability,
                ..super::status::replication(session, self.group).await?
            }),
            false => Replication::from(status),
        });
        self.trial.print(session, would, GroupDetail { group, replication })
    }

    /// Sends the change, waits until `pending` reports no remaining work, and prints the group.
    async fn run(
        &self,
        session: &Session,
        would: String,
        no_wait: bool,
        pending: impl Fn(&ReplicationStatus) -> Option<String>,
    ) -> Result<(), Failure> {
        let mut status = self.send(session).await?;
        if !(no_wait || self.trial.dry_run) {
            status = wait::for_replication(session, self.group, status, pending).await?;
        }
        self.print(session, would, &status).await
    }
}

fn with_next_command(failure: Failure, group: &str) -> Failure {
    let fix = match (failure.reason, failure.field.as_deref()) {
        (Some(ErrorReason::Fenced), _) => format!("wait until `reeve group get {group}` shows a primary"),
        (Some(ErrorReason::ConsequencesNotAccepted), _) => {
            format!(
                "see `reeve group get {group}`; to go on, repeat the command with the flag in parentheses"
            )
        }
        (Some(ErrorReason::BadField), Some("accept_data_loss")) => {
            format!(
                "run `reeve group switchover {group}`, or repeat this command with --accept-data-loss --confirm {group}"
            )
        }
        (Some(ErrorReason::BadField), Some("group")) if failure.what.contains(HAS_NO_STANDBY) => {
            format!(
                "add a standby with `reeve cluster join-token --role agent --name NAME --region REGION --group {group}`"
            )
        }
        (Some(ErrorReason::BadField), Some("resume_reverted")) => {
            format!("`reeve group get {group}` shows the group's state and the next command")
        }
        (Some(ErrorReason::BadField), Some("group" | "to" | "member")) => {
            format!("`reeve group get {group}` shows the members, their roles and their lag")
        }
        _ => return failure,
    };
    failure.fix(fix)
}

pub(super) async fn pause(args: Pause, session: &Session) -> Result<(), Failure> {
    let group = &args.group;
    let change = Change {
        group,
        // The conversion to a protobuf duration cannot overflow, because `session::duration` allows at most a year.
        action: Action::Pause(args.pause.try_into().unwrap_or_default()),
        reason: &args.reason,
        trial: args.trial,
        accept_data_loss: false,
        unchanged: format!("automatic failover of {group} was not paused"),
    };
    let would = format!("automatic failover of {group} would be paused");
    change.print(session, would, &change.send(session).await?).await
}

pub(super) async fn resume(args: Resume, session: &Session) -> Result<(), Failure> {
    if args.replay || args.from_here {
        return resume_reverted(args, session).await;
    }
    let group = &args.group;
    let change = Change {
        group,
        action: Action::Resume(request::Resume {}),
        reason: &args.reason,
        trial: args.trial,
        accept_data_loss: args.accept_data_loss,
        unchanged: format!("automatic failover of {group} was not resumed"),
    };
    let would = format!("automatic failover of {group} would be resumed");
    change.print(session, would, &change.send(session).await?).await
}

async fn resume_reverted(args: Resume, session: &Session) -> Result<(), Failure> {
    let group = &args.group;
    let (choice, what) = match args.replay {
        true => (Choice::Replay, "be restored to the end of its WAL archive, without any later commits"),
        false => (Choice::FromHere, "open as it is, without the commits that it has lost"),
    };
    let would = format!("the primary of {group} would {what}");
    let stake =
        Confirmation { expected: group, stays: format!("{group} was not resumed"), warning: would.clone() };
    confirm(args.confirm.clone(), &stake, args.trial)?;
    let change = Change {
        group,
        action: Action::ResumeReverted(request::ResumeReverted {
            choice: choice.into(),
            confirm: group.clone(),
        }),
        reason: &args.reason,
        trial: args.trial,
        accept_data_loss: false,
        unchanged: stake.stays,
    };
    change.run(session, would, args.no_wait, opening_pending).await
}

pub(super) async fn durability(args: Durability, session: &Session) -> Result<(), Failure> {
    let Durability { group, mode, options, .. } = &args;
    let durability = match mode {
        Mode::Strict => v1::Durability::Strict,
        Mode::Available => v1::Durability::Available,
        Mode::Async => v1::Durability::Async,
        Mode::Default => v1::Durability::Unspecified,
    };
    let change = Change {
        group,
        action: Action::SetDurability(durability.into()),
        reason: &options.reason,
        trial: options.trial,
        accept_data_loss: args.accept_data_loss,
        unchanged: format!("the durability of {group} was not changed"),
    };
    let would = format!("the durability of {group} would be set");
    change.run(session, would, options.no_wait, quorum_pending).await
}

pub(super) async fn remove_member(
    RemoveMember { standby }: RemoveMember,
    session: &Session,
) -> Result<(), Failure> {
    let Standby { group, member, options, .. } = &standby;
    let would = format!("{member} would leave group {group}, and its agent would be revoked");
    let change = standby.confirmed(Action::RemoveMember(member.clone()), "removed", &would)?;
    change.run(session, would, options.no_wait, quorum_pending).await
}

pub(super) async fn reinit(Reinit { standby }: Reinit, session: &Session) -> Result<(), Failure> {
    let Standby { member, options, .. } = &standby;
    super::require(&standby.group, Feature::Failover, session).await?;
    let would = format!("the data of {member} would be replaced with a new clone of the primary");
    let change = standby.confirmed(Action::Reinit(member.clone()), "cloned again", &would)?;
    let pending = |status: &ReplicationStatus| clone_pending(status, member);
    change.run(session, would, options.no_wait, pending).await
}

impl Standby {
    fn confirmed(&self, action: Action, verb: &str, warning: &str) -> Result<Change<'_>, Failure> {
        let stake = Confirmation {
            expected: &self.member,
            stays: format!("{} was not {verb}", self.member),
            warning: warning.to_owned(),
        };
        confirm(self.confirm.clone(), &stake, self.options.trial)?;
        Ok(Change {
            group: &self.group,
            action,
            reason: &self.options.reason,
            trial: self.options.trial,
            accept_data_loss: self.accept_data_loss,
            unchanged: stake.stays,
        })
    }
}

/// Fails unless the user confirms with the expected name, in `--confirm` or at a prompt. A dry run needs no
/// confirmation.
pub(super) fn confirm(given: Option<String>, stake: &Confirmation, trial: DryRunArgs) -> Result<(), Failure> {
    if confirmed(given, stake, trial)? == stake.expected {
        return Ok(());
    }
    let why = format!("--confirm must repeat {}", stake.expected);
    Err(Failure::usage(&stake.stays, why).fix(format!("add --confirm {}", stake.expected)))
}

pub(crate) fn quorum_pending(status: &ReplicationStatus) -> Option<String> {
    let quorum = status.quorum.clone().unwrap_or_default();
    let is_wanted = quorum.synchronous == (status.durability() != v1::Durability::Async);
    let is_done = status.quorum_confirmed && (is_wanted || quorum.standbys.is_empty());
    (!is_done && !status.external).then(|| "the primary to apply the change".to_owned())
}

fn opening_pending(status: &ReplicationStatus) -> Option<String> {
    let primary = status.members.iter().find(|member| member.role() == MemberRole::Primary);
    match primary.map_or("", |primary| primary.error.as_str()) {
        _ if !status.reverted && status.phase() == ReplicationPhase::Steady => None,
        "" => Some("the primary to open".to_owned()),
        error => Some(format!("the primary to open ({error})")),
    }
}

fn clone_pending(status: &ReplicationStatus, name: &str) -> Option<String> {
    let member = status.members.iter().find(|member| member.name == name)?;
    let what = match member.role() {
        _ if member.reinit_pending => "to begin its clone",
        MemberRole::Cloning => "to finish its clone",
        MemberRole::Standby if member.streaming => return None,
        MemberRole::Primary if status.phase() == ReplicationPhase::Steady => return None,
        _ => "to stream from the primary",
    };
    Some(match member.error.as_str() {
        "" => format!("{name} {what}"),
        error => format!("{name} {what} ({error})"),
    })
}
