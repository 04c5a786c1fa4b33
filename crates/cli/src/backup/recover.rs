//! `reeve group recover`: restores the tenants of a lost group on another one, and reports how much each lost.

use std::time::{Duration, SystemTime};

use clap::Args;
use futures::{StreamExt, stream};
use reeve_client::v1;
use serde::Serialize;

use crate::args::confirm::{Confirmation, confirmed};
use crate::args::differences::DifferencesArgs;
use crate::args::dry_run::DryRunArgs;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, col, lines, rough, table, time, to_the_second, wide, wrap};
use crate::session::Session;
use crate::tenant;
use crate::wait::{self, ExpectedOutcome};

/// Tenants that are recovered at once. Those that have not started stay on the lost group, so a second run finds them.
const AT_ONCE: usize = 4;

/// Restore a lost group's tenants on another group, when none of its members survives
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group fence vn-1 --confirm vn-1\n  reeve group recover vn-1 --to vn-2 --confirm vn-1\n  reeve group recover vn-1 --to vn-3 --tenants cho-ray,bach-mai --from-backups\n\nThe lost group must be fenced. Each tenant keeps its id and passwords, and is restored to the end of the group's WAL archive, or else from its last backup. Run the command again to continue after a failure or an interruption."
)]
pub struct Recover {
    /// The lost group
    group: String,
    /// The group that takes its tenants
    #[arg(long, value_name = "GROUP")]
    to: String,
    /// Only these tenants, in this order
    #[arg(long, value_delimiter = ',', value_name = "TENANTS")]
    tenants: Vec<String>,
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
}

#[derive(Serialize)]
struct Report {
    group: String,
    to: String,
    /// When a member of the lost group last reported. Empty if the registry's leader has changed since.
    last_seen: String,
    tenants: Vec<Outcome>,
}

#[derive(Default, Serialize)]
struct Outcome {
    tenant: String,
    recovered: bool,
    operation: String,
    /// It has what was committed by then.
    data_time: String,
    /// From `data_time` to `last_seen`, or else to the start of the recovery.
    lost_ms_at_most: Option<u64>,
    error: String,
    #[serde(skip)]
    exit: Option<Exit>,
}

pub async fn run(args: Recover, session: &Session) -> Result<(), Failure> {
    let (group, not_recovered) = (&args.group, format!("{} was not recovered", args.group));
    let lost = get(session, group).await?;
    get(session, &args.to).await?;
    if !lost.fenced {
        let failure = Failure::new(
            Exit::Conflict,
            not_recovered,
            "it is not fenced, so clients may still write to it",
        );
        return Err(failure.fix(format!(
            "if all its members are lost, run `reeve group fence {group}` first"
        )));
    }
    let tenants = match args.tenants.is_empty() {
        true => placed_on(session, group).await?,
        false => args.tenants.clone(),
    };
    let plan = format!("the tenants of {group} ({}) on {}", tenants.len(), args.to);
    let confirmation = Confirmation {
        expected: group,
        stays: not_recovered.clone(),
        warning: format!("this restores {plan}, without the writes that had not reached the backup store"),
    };
    if confirmed(args.confirm.clone(), &confirmation, args.trial)? != *group {
        return Err(Failure::usage(not_recovered, format!("--confirm is not {group}")));
    }
    let now = SystemTime::now();
    let silences = lost
        .members
        .iter()
        .filter_map(|member| Duration::try_from(member.last_seen?).ok());
    let last_seen = silences.min().and_then(|silence| now.checked_sub(silence));
    let count = tenants.len();
    let each = stream::iter(tenants).map(|tenant| one(session, &args, tenant, last_seen.unwrap_or(now)));
    let (mut running, mut outcomes) = (each.buffer_unordered(AT_ONCE), Vec::new());
    while let Some(outcome) = running.next().await {
        if outcome.exit == Some(Exit::Interrupted) {
            let why = format!(
                "{} of {count} tenants have finished, and those that have started continue",
                outcomes.len()
            );
            let failure = Failure::new(Exit::Interrupted, "interrupted", why);
            return Err(failure.fix("run the command again for the others"));
        }
        outcomes.push(outcome);
    }
    outcomes.sort_by(|a, b| a.tenant.cmp(&b.tenant));
    let failed: Vec<Exit> = outcomes.iter().filter_map(|outcome| outcome.exit).collect();
    let what = format!("{} of {count} tenants were not recovered", failed.len());
    let report = Report {
        group: group.clone(),
        to: args.to.clone(),
        last_seen: time(last_seen.map(Into::into)),
        tenants: outcomes,
    };
    args.trial
        .print(session, format!("this would restore {plan}"), report)?;
    match failed.first() {
        None => Ok(()),
        Some(exit) => {
            Err(Failure::new(*exit, what, "the report says why")
                .fix("correct that, and run the command again"))
        }
    }
}

async fn get(session: &Session, group: &str) -> Result<v1::Group, Failure> {
    let request = v1::GetGroupRequest {
        group: group.to_owned(),
        ..Default::default()
    };
    let response = session.api()?.groups().get_group(session.ask(request)).await?;
    Ok(response.into_inner().group.unwrap_or_default())
}

async fn placed_on(session: &Session, group: &str) -> Result<Vec<String>, Failure> {
    let (all, _) = tenant::list(session, "", v1::tenant::State::Unspecified).await?;
    let is_here = |tenant: &v1::Tenant| {
        tenant
            .placement
            .as_ref()
            .is_some_and(|placement| placement.group == group)
    };
    Ok(all
        .into_iter()
        .filter(is_here)
        .map(|tenant| tenant.slug)
        .collect())
}

async fn one(session: &Session, args: &Recover, tenant: String, lost_at: SystemTime) -> Outcome {
    let mut outcome = Outcome {
        tenant,
        ..Outcome::default()
    };
    match recover(session, args, &mut outcome).await {
        Ok(data_time) => {
            let restored_to = data_time.and_then(|at| SystemTime::try_from(at).ok());
            let lost = restored_to.map(|at| lost_at.duration_since(at).unwrap_or_default());
            outcome.lost_ms_at_most = lost.map(|lost| lost.as_millis() as u64);
            outcome.data_time = time(data_time);
            outcome.recovered = !args.trial.dry_run;
        }
        Err(failure) => {
            let parts = [failure.what, failure.why]
                .into_iter()
                .filter(|part| !part.is_empty());
            outcome.error = parts.collect::<Vec<_>>().join(": ");
            outcome.exit = Some(failure.exit);
        }
    }
    if !args.trial.dry_run {
        let result = if outcome.recovered {
            "recovered"
        } else {
            &outcome.error
        };
        session.say(&format!("{}: {result}", outcome.tenant));
    }
    outcome
}

/// Returns the time that the tenant's data is from, which a dry run knows only for a backup.
async fn recover(
    session: &Session,
    args: &Recover,
    outcome: &mut Outcome,
) -> Result<Option<prost_types::Timestamp>, Failure> {
    let request = v1::RecoverTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: outcome.tenant.clone(),
        from_group: args.group.clone(),
        to_group: args.to.clone(),
        from_backup: args.from_backups,
        validate_only: args.trial.dry_run,
        accept_differences: args.differences.accept_differences,
    };
    let response = session
        .api()?
        .backups()
        .recover_tenant(session.ask(request))
        .await?;
    let operation = response.into_inner().operation.unwrap_or_default();
    if args.trial.dry_run {
        return Ok(operation.data_time);
    }
    session.say(&format!(
        "{}: started (reeve op watch {})",
        outcome.tenant, operation.id
    ));
    outcome.operation = operation.id;
    let ended = wait::quietly(session, &outcome.operation).await?;
    wait::verdict(&ended, ExpectedOutcome::Done).map(|()| ended.data_time)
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
                to_the_second(&outcome.data_time),
                outcome.lost_ms_at_most.map(rough).unwrap_or_default(),
                outcome.error.clone(),
                outcome.operation.clone(),
            ]
        };
        let head = [
            col("TENANT"),
            col("RECOVERED"),
            col("RESTORED TO"),
            col("LOST AT MOST"),
            wrap("ERROR"),
            wide("OPERATION"),
        ];
        let page = table(head, self.tenants.iter().map(row)).or(&format!("{} has no tenants", self.group));
        match self.last_seen.as_str() {
            _ if self.tenants.is_empty() => page,
            "" => page.over(format!(
                "Losses are counted up to now: it is not known when {} last reported.",
                self.group
            )),
            at => page.over(format!(
                "Losses are counted up to {}, when {} last reported.",
                to_the_second(at),
                self.group
            )),
        }
    }
}
