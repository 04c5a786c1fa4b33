//! `reeve tenant move` and `reeve group drain`: take tenants to another group, and show the pause in their writes first.

use std::time::Duration;

use clap::Args;
use reeve_client::v1;
use serde::Serialize;

use super::{evacuation, finish, list, refused};
use crate::args::differences::DifferencesArgs;
use crate::args::dry_run::DryRunArgs;
use crate::args::scheduling::SchedulingArgs;
use crate::cdc::effects::Change;
use crate::failure::Failure;
use crate::output::{Page, Show, bytes, col, lines, rough, table, wide, wrap};
use crate::session::Session;
use crate::wait::WaitArgs;
use crate::{group, tenant};

/// For the steps whose duration does not depend on the size.
const FIXED_PAUSE: Duration = Duration::from_secs(5);
/// A cautious rate for dumping, loading and comparing, if no drill has measured one.
const BYTES_PER_MS: u64 = 10_000;
const WRITES: &str = "writes";

/// Move a tenant to another group; its writes are refused while it is copied
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant move cho-ray --to vn-2 --dry-run\n  reeve tenant move cho-ray --to eu\n\nThe tenant is copied through a backup, so a backup store is needed. Reads continue unless it leaves an external group, every row is compared, and clients switch automatically. If a step fails, the tenant stays where it was. The former database is kept, for 7 days by default."
)]
pub struct Move {
    /// The tenant's id or slug
    tenant: String,
    /// A group, or a region to use its group with the fewest tenants
    #[arg(long, value_name = "GROUP|REGION")]
    to: String,
    #[command(flatten)]
    differences: DifferencesArgs,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    scheduling: SchedulingArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Move all tenants of a group to other groups, one after the other
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group drain vn-1 --dry-run\n  reeve group drain vn-1 --to vn-3\n\nEach tenant's writes are refused while it is copied; see `reeve tenant move`. The registry does the work, and continues if this command exits. Run it again to retry tenants that failed. New tenants are still placed on the group unless it is cordoned."
)]
pub struct Drain {
    /// The group's name
    group: String,
    /// A group or a region; by default the group's own region
    #[arg(long, value_name = "GROUP|REGION")]
    to: Option<String>,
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
    tenants: Vec<Outcome>,
}

#[derive(Default, Serialize)]
struct Outcome {
    tenant: String,
    to: String,
    /// `None` until its database has been measured.
    database_bytes: Option<u64>,
    expected_pause_ms: Option<u64>,
    moved: bool,
    operation: String,
    error: String,
}

pub async fn run(args: Move, session: &Session) -> Result<(), Failure> {
    let (found, _) = tenant::get(session, &args.tenant).await?;
    let mut plan = estimate(session, &found).await?;
    let stopped = match &found.placement {
        Some(placement) => refused_during_move(&placement.group, session).await?,
        None => WRITES,
    };
    let request = v1::MoveTenantRequest {
        request_id: session.request_id(),
        tenant: found.id,
        to: args.to,
        turn: args.scheduling.wire(),
        validate_only: args.trial.dry_run,
        accept_differences: args.differences.accept_differences,
    };
    if !args.trial.dry_run {
        session.say(&format!("{}: {}", plan.tenant, plan.pause(stopped)));
    }
    let response = start(session, request, &mut plan).await?;
    let streams = Change::Move(vec![(&plan.tenant, &plan.to)])
        .clauses(session, args.trial)
        .await;
    let would = format!(
        "{} would move from {} to {}; {}{streams}",
        plan.tenant,
        response.from_group,
        plan.to,
        plan.pause(stopped)
    );
    finish(session, would, response.operation, args.trial, &args.wait).await
}

pub async fn drain(args: Drain, session: &Session) -> Result<(), Failure> {
    let stopped = refused_during_move(&args.group, session).await?;
    let (all, _) = tenant::list(session, "", v1::tenant::State::Unspecified).await?;
    let mut report = Report {
        group: args.group.clone(),
        tenants: Vec::new(),
    };
    for found in all.iter().filter(|one| {
        one.placement
            .as_ref()
            .is_some_and(|placement| placement.group == args.group)
    }) {
        report.tenants.push(estimate(session, found).await?);
    }
    report.tenants.sort_by(|a, b| a.tenant.cmp(&b.tenant));
    for plan in report.tenants.iter().filter(|_| !args.trial.dry_run) {
        session.say(&format!("{}: {}", plan.tenant, plan.pause(stopped)));
    }
    let request = v1::DrainGroupRequest {
        request_id: session.request_id(),
        group: args.group.clone(),
        to: args.to.unwrap_or_default(),
        validate_only: args.trial.dry_run,
        accept_differences: args.differences.accept_differences,
    };
    let response = session.api()?.backups().drain_group(session.ask(request)).await;
    let response = response.map_err(refused(format!("{} was not drained", args.group)))?;
    let mut drain = response.into_inner().evacuation.unwrap_or_default();
    if !args.trial.dry_run {
        if args.wait.no_wait {
            return session.print(&evacuation::View::from(drain));
        }
        drain = evacuation::follow(session, drain).await?;
    }
    let estimates = std::mem::take(&mut report.tenants);
    for tenant in &drain.tenants {
        let estimate = estimates.iter().find(|estimate| estimate.tenant == tenant.slug);
        report.tenants.push(Outcome {
            tenant: tenant.slug.clone(),
            to: tenant.to_group.clone(),
            database_bytes: estimate.and_then(|estimate| estimate.database_bytes),
            expected_pause_ms: estimate.and_then(|estimate| estimate.expected_pause_ms),
            moved: tenant.state() == v1::evacuated_tenant::State::Done,
            operation: tenant.operation_id.clone(),
            error: evacuation::error_of(tenant),
        });
    }
    let streams = Change::of_evacuation(&drain).clauses(session, args.trial).await;
    let reads = match stopped {
        WRITES => String::new(),
        stopped => format!("; each move refuses the tenant's {stopped}"),
    };
    args.trial.print(
        session,
        format!("{} would be drained{reads}{streams}", args.group),
        report,
    )?;
    evacuation::verdict(&drain, &format!("stay on {}", args.group))
}

/// What a tenant's services cannot do while it is copied from this group.
async fn refused_during_move(source: &str, session: &Session) -> Result<&'static str, Failure> {
    let is_external = group::get(source, session)
        .await?
        .is_some_and(|group| group.external.is_some());
    Ok(if is_external { "reads and writes" } else { WRITES })
}

async fn start(
    session: &Session,
    request: v1::MoveTenantRequest,
    plan: &mut Outcome,
) -> Result<v1::MoveTenantResponse, Failure> {
    let response = session.api()?.backups().move_tenant(session.ask(request)).await;
    let response = response
        .map_err(refused(format!("{} was not moved", plan.tenant)))?
        .into_inner();
    plan.to.clone_from(&response.to_group);
    Ok(response)
}

/// From the tenant's last drill, which loads and checks as a move does, or else from its size.
async fn estimate(session: &Session, found: &v1::Tenant) -> Result<Outcome, Failure> {
    let summary = list(session, &found.id).await?.summary.unwrap_or_default();
    let request = v1::GetHealthRequest {
        tenant: found.id.clone(),
        ..Default::default()
    };
    let health = session
        .api()?
        .databases()
        .get_health(session.ask(request))
        .await?
        .into_inner();
    let measured = health.vitals.and_then(|stats| stats.size_bytes);
    let database_bytes = measured.max(summary.latest.map(|backup| backup.database_bytes));
    let drill = summary.last_drill.filter(|drill| drill.error.is_empty());
    let drill = drill.and_then(|drill| Duration::try_from(drill.took?).ok());
    let copy = drill
        .map(|took| took * 2)
        .or(database_bytes.map(|size| Duration::from_millis(size / BYTES_PER_MS)));
    Ok(Outcome {
        tenant: found.slug.clone(),
        database_bytes,
        expected_pause_ms: copy.map(|copy| (FIXED_PAUSE + copy).as_millis() as u64),
        ..Outcome::default()
    })
}

impl Outcome {
    fn pause(&self, stopped: &str) -> String {
        match self.expected_pause_ms {
            Some(ms) => format!("a move refuses its {stopped} for about {}", rough(ms)),
            None => {
                format!(
                    "a move refuses its {stopped} for about 2 min for each GiB; its size is not known yet"
                )
            }
        }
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
                outcome.to.clone(),
                outcome.database_bytes.map(bytes).unwrap_or_default(),
                outcome.expected_pause_ms.map(rough).unwrap_or_default(),
                if outcome.moved { "yes" } else { "no" }.to_owned(),
                outcome.error.clone(),
                outcome.operation.clone(),
            ]
        };
        let head = [
            col("TENANT"),
            col("TO"),
            col("SIZE"),
            col("EXPECTED PAUSE"),
            col("MOVED"),
            wrap("ERROR"),
            wide("OPERATION"),
        ];
        table(head, self.tenants.iter().map(row)).or(&format!("{} has no tenants", self.group))
    }
}
