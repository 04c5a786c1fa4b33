//! `reeve group recover`: restores a lost group's tenants on another group, and reports how much data each tenant lost.

use std::time::{Duration, SystemTime};

use clap::Args;
use reeve_client::v1::{self, evacuated_tenant};
use reeve_domain::group::liveness::AGENT_SILENT_MS;
use serde::Serialize;

use crate::args::confirm::{Confirmation, confirmed};
use crate::args::differences::DifferencesArgs;
use crate::args::dry_run::DryRunArgs;
use crate::args::timestamp::{TimeArg, Timestamp};
use crate::commands::cdc::effects::Change;
use crate::commands::group::evacuation;
use crate::commands::group::evacuation::unknown::{self, UnknownDatabases};
use crate::failure::{Exit, Failure, refused};
use crate::output::{Page, Show, col, lines, rounded_duration, table, time, to_the_second, wide, wrap};
use crate::session::Session;
use crate::wait::WaitArgs;

/// Restore a group's tenants on another group, after all its members were lost
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group fence vn-1 --confirm vn-1\n  reeve group recover vn-1 --to vn-2 --confirm vn-1\n  reeve group recover vn-1 --to vn-2 --time 2026-03-01T14:30:05+07:00\n  reeve group recover vn-1 --to vn-3 --tenants cho-ray,bach-mai --from-backups\n\nThe lost group must be fenced. If the target group is empty and has no standbys, pgBackRest restores the whole server there. Otherwise the tenants are loaded one at a time. Tenants keep their ids and passwords. The registry does the work, and continues if this command exits. Run the command again to retry tenants that failed."
)]
pub struct Recover {
    /// The lost group
    group: String,
    /// The group on which the tenants are restored
    #[arg(long, value_name = "GROUP")]
    to: String,
    /// Only these tenants, in this order
    #[arg(long, value_delimiter = ',', value_name = "TENANTS")]
    tenants: Vec<String>,
    /// Restore to this time, such as '10m ago'
    ///
    /// The default, `latest`, is the end of the WAL archive.
    #[arg(long, conflicts_with = "from_backups", value_name = "TIME")]
    time: Option<TimeArg>,
    /// Load each tenant by itself, even if the whole server could be restored
    #[arg(long)]
    logical: bool,
    /// Use each tenant's last backup, even if there is a WAL archive
    #[arg(long)]
    from_backups: bool,
    /// The lost group's name, to confirm; prompted for on a terminal
    #[arg(long, value_name = "GROUP")]
    confirm: Option<String>,
    #[command(flatten)]
    differences: DifferencesArgs,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Serialize)]
struct Report {
    group: String,
    to: String,
    /// The time of the last report from any member of the lost group. Empty if the registry's leader has changed since
    /// that report.
    last_seen: String,
    tenants: Vec<Outcome>,
    #[serde(flatten)]
    unknown: UnknownDatabases,
}

#[derive(Serialize)]
struct Outcome {
    tenant: String,
    recovered: bool,
    /// True if the recovery skipped the tenant because it had been deleted or erased. The registry can still list such
    /// a tenant if the registry itself was restored from a backup older than the deletion.
    deleted: bool,
    /// "server", "archive" or "backup".
    method: String,
    operation: String,
    /// The recovered tenant has everything that was committed by this time.
    data_time: String,
    /// At most this many milliseconds of writes were lost. The period starts at `data_time`. It ends at
    /// `Report::last_seen`, or at the start of the recovery if `last_seen` is unknown.
    lost_ms_at_most: Option<u64>,
    error: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

pub async fn run(args: Recover, session: &Session) -> Result<(), Failure> {
    let (group, not_recovered) = (&args.group, format!("{} was not recovered", args.group));
    let lost = get(session, group).await?;
    get(session, &args.to).await?;
    if !lost.fenced {
        let failure =
            Failure::new(Exit::Conflict, not_recovered, "it is not fenced, so clients may still write to it");
        return Err(
            failure.fix(format!("if all its members are lost, run `reeve group fence {group}` first"))
        );
    }
    let tenants = match args.tenants.len() {
        0 => lost.databases as usize,
        count => count,
    };
    let plan = format!("the tenants of {group} ({tenants}) on {}", args.to);
    let until = args.time.as_ref().and_then(TimeArg::fixed);
    let without = match until {
        Some(time) => format!("without the writes after {time}"),
        None => "without the writes that had not reached the backup store".to_owned(),
    };
    let confirmation = Confirmation {
        expected: group,
        stays: not_recovered.clone(),
        warning: format!("this restores {plan}, {without}"),
    };
    let confirm = confirmed(args.confirm.clone(), &confirmation, args.trial)?;
    if confirm != *group {
        return Err(Failure::usage(not_recovered, format!("--confirm does not match {group}")));
    }
    let now = SystemTime::now();
    let last_seen = silence(&lost).and_then(|silence| now.checked_sub(silence));
    let request = v1::RecoverGroupRequest {
        request_id: session.request_id(),
        group: group.clone(),
        to_group: args.to.clone(),
        tenants: args.tenants.clone(),
        time: until.map(Timestamp::to_wire),
        logical: args.logical,
        from_backups: args.from_backups,
        accept_differences: args.differences.accepts_any(),
        accept_row_differences: args.differences.accept_row_differences,
        confirm,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.backups().recover_group(session.ask(request)).await;
    let response = response.map_err(refused(not_recovered))?.into_inner();
    let mut recovery = response.evacuation.unwrap_or_default();
    if let Some(time) = &args.time {
        session.print_note(&time.explain_for_archive());
    }
    if !recovery.per_tenant_reason.is_empty() {
        session.print_note(&format!(
            "loading one tenant at a time, and not the whole server: {}",
            recovery.per_tenant_reason
        ));
    }
    if lost.taken_over.is_some() {
        session.print_note(&format!(
            "only tenants are recovered; `reeve backup restore-server` brings back the other databases of {group}"
        ));
    }
    if !args.trial.dry_run {
        if args.wait.no_wait {
            return session.print(&evacuation::View::from(recovery));
        }
        recovery = evacuation::follow(session, recovery).await?;
    }
    let outcomes = recovery.tenants.iter().map(|tenant| outcome(tenant, last_seen.unwrap_or(now)));
    let mut report = Report {
        group: group.clone(),
        to: args.to.clone(),
        last_seen: time(last_seen.map(Into::into)),
        tenants: outcomes.collect(),
        unknown: UnknownDatabases::of(&recovery),
    };
    report.tenants.sort_by(|a, b| a.tenant.cmp(&b.tenant));
    let streams = Change::of_evacuation(&recovery).clauses(session, args.trial).await;
    args.trial.print(session, format!("this would restore {plan}{streams}"), report)?;
    if let Some(warning) = unknown::warning(&recovery).filter(|_| !args.trial.dry_run) {
        session.print_note(&format!("warning: {warning}"));
    }
    evacuation::verdict(&recovery, "were not recovered").map_err(|failure| {
        failure.fix(
            "fix the cause and run the command again, perhaps with --logical or --from-backups; or abandon a \
             tenant with `reeve tenant delete --no-backup`",
        )
    })
}

/// Whether a group is fenced and all its agents have stopped reporting. False if the group cannot be fetched.
///
/// A recent report does not prove that an agent is alive, because the agent may have stopped a moment later. So this
/// function waits until an agent reports again, or until all agents have been silent for `AGENT_SILENT_MS`.
pub(crate) async fn is_lost(session: &Session, group: &str) -> bool {
    let mut before = Duration::ZERO;
    while let Ok(group) = get(session, group).await
        && group.fenced
    {
        match silence(&group) {
            Some(time) if time < before => break,
            Some(time) if time < Duration::from_millis(AGENT_SILENT_MS) => before = time,
            _ => return true,
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    false
}

/// The time since a member last reported. `None` if no member has reported to the registry's current leader.
fn silence(group: &v1::Group) -> Option<Duration> {
    let members = group.members.iter();
    members.filter_map(|member| Duration::try_from(member.last_seen?).ok()).min()
}

async fn get(session: &Session, group: &str) -> Result<v1::Group, Failure> {
    let request = v1::GetGroupRequest { group: group.to_owned(), ..Default::default() };
    let response = session.api()?.groups().get_group(session.ask(request)).await?;
    Ok(response.into_inner().group.unwrap_or_default())
}

fn outcome(tenant: &v1::EvacuatedTenant, lost_at: SystemTime) -> Outcome {
    let restored_to = tenant.data_time.and_then(|at| SystemTime::try_from(at).ok());
    let lost = restored_to.map(|at| lost_at.duration_since(at).unwrap_or_default());
    Outcome {
        tenant: tenant.slug.clone(),
        recovered: tenant.state() == evacuated_tenant::State::Done,
        deleted: tenant.state() == evacuated_tenant::State::Deleted,
        method: evacuation::method_of(tenant),
        operation: tenant.operation_id.clone(),
        data_time: time(tenant.data_time),
        lost_ms_at_most: lost.map(|lost| lost.as_millis() as u64),
        error: evacuation::error_of(tenant),
        warnings: tenant.warnings.clone(),
    }
}

impl Show for Report {
    fn lines(&self) -> Vec<String> {
        lines(&self.tenants)
    }

    fn page(&self) -> Page {
        let row = |outcome: &Outcome| {
            vec![
                outcome.tenant.clone(),
                if outcome.recovered { "yes" } else { "no" }.to_owned(),
                outcome.method.clone(),
                to_the_second(&outcome.data_time),
                outcome.lost_ms_at_most.map(rounded_duration).unwrap_or_default(),
                outcome.error.clone(),
                outcome.operation.clone(),
            ]
        };
        let head = [
            col("TENANT"),
            col("RECOVERED"),
            col("FROM"),
            col("RESTORED TO"),
            col("LOST AT MOST"),
            wrap("ERROR"),
            wide("OPERATION"),
        ];
        let page = table(head, self.tenants.iter().map(row)).or(&format!("{} has no tenants", self.group));
        let page =
            evacuation::with_warnings(page, self.tenants.iter().map(|one| (&one.tenant, &one.warnings)));
        let page = self.unknown.add_to(page);
        match self.last_seen.as_str() {
            _ if self.tenants.is_empty() => page,
            "" => page.over(format!(
                "LOST AT MOST is measured up to now, because the time of the last report from {} is unknown.",
                self.group
            )),
            at => page.over(format!(
                "LOST AT MOST is measured up to {}, when {} last reported.",
                to_the_second(at),
                self.group
            )),
        }
    }
}
