//! `reeve isolation`: reports, scans and tests the isolation between tenants.

mod suite;
mod views;

use clap::{Args, Subcommand};
use reeve_client::v1::{self, operation, tenant};
use reeve_proto::paging;
use serde::Serialize;

use self::views::{InstanceCheck, Report, Scan, Scans};
use crate::args::dry_run::{self, DryRunArgs};
use crate::args::scheduling::SchedulingArgs;
use crate::commands::tenant as tenants;
use crate::failure::{Exit, Failure};
use crate::output::Freshness;
use crate::output::operation::Operation;
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome};

/// The isolation check runs every minute. An instance without a completed check for three minutes counts as unchecked.
const ROUND_AGE_MAX_MS: u64 = 180_000;

#[derive(Debug, Args)]
pub struct Isolation {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the findings of the isolation checks, and when each instance was last checked
    #[command(
        after_help = "Examples:\n  reeve isolation report\n  reeve isolation report --tenant cho-ray --closed\n  reeve isolation report --group vn-1 -o json\n\nExit codes: 0 if no finding is open and every instance was checked recently, 10 otherwise."
    )]
    Report(ReportArgs),
    /// Check the isolation of tenants now
    ///
    /// A scan inspects the PostgreSQL instance, and then tests the isolation with each tenant's login.
    #[command(
        after_help = "Examples:\n  reeve isolation scan cho-ray\n  reeve isolation scan cho-ray bach-mai -o json\n  reeve isolation scan --all\n\nExit codes: 0 if every tenant passed, 10 if one failed or could not be checked."
    )]
    Scan(ScanArgs),
    /// Run the isolation checks as a test suite for CI
    ///
    /// The suite passes if every instance was checked recently, no finding is open, and each tenant passes a scan.
    #[command(
        after_help = "Examples:\n  reeve isolation test --all\n  reeve isolation test --all --junit isolation.xml\n  reeve isolation test cho-ray bach-mai -o json\n\nA case that could not be checked does not pass. If a tenant has a running operation, the scan waits for that operation to finish.\n\nExit codes: 0 if every case passed, 10 otherwise."
    )]
    Test(suite::Args),
}

#[derive(Debug, Default, Args)]
struct ReportArgs {
    /// Only findings for this tenant (id or slug)
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// Only findings on this group's instances
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Include recently closed findings
    #[arg(long)]
    closed: bool,
}

#[derive(Debug, Args)]
struct ScanArgs {
    /// Tenant ids or slugs
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    tenants: Vec<String>,
    /// Every active and suspended tenant that you may see
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    scheduling: SchedulingArgs,
}

pub async fn run(isolation: Isolation, session: &Session) -> Result<(), Failure> {
    match isolation.verb {
        Verb::Report(args) => report(args, session).await,
        Verb::Scan(args) => scan(args, session).await,
        Verb::Test(args) => suite::run(args, session).await,
    }
}

async fn report(args: ReportArgs, session: &Session) -> Result<(), Failure> {
    let report = findings(&args, session).await?;
    session.print(&report)?;
    verdict(&report)
}

/// Fetches all pages of findings.
async fn findings(args: &ReportArgs, session: &Session) -> Result<Report, Failure> {
    let api = session.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListFindingsRequest {
            page_size: 1000,
            page_token,
            tenant: args.tenant.clone().unwrap_or_default(),
            group: args.group.clone().unwrap_or_default(),
            include_closed: args.closed,
            ..Default::default()
        };
        api.databases().list_findings(session.ask(request)).await
    })
    .await?;
    let mut report = Report::default();
    report.findings.extend(listed.findings.into_iter().map(Into::into));
    report.audited = listed.audited.into_iter().map(Into::into).collect();
    report.freshness = Some(Freshness::of(listed.freshness));
    Ok(report)
}

/// Whether the instance has completed an isolation check recently.
fn was_checked(one: &InstanceCheck) -> bool {
    one.last_round_ms.is_some_and(|ago| ago <= ROUND_AGE_MAX_MS)
}

/// Fails if a finding is open, or if an instance was not checked recently.
fn verdict(report: &Report) -> Result<(), Failure> {
    let open = report.open();
    let unseen = report.audited.iter().filter(|one| !was_checked(one));
    let unseen: Vec<&str> = unseen.map(|one| one.agent.as_str()).collect();
    if open > 0 {
        let what = format!("{open} findings are open");
        let fix = "docs/isolation.md explains each rule and how to fix it";
        return Err(Failure::new(Exit::Found, what, "tenant isolation is weakened").fix(fix));
    }
    if !unseen.is_empty() {
        let what = format!("not checked recently: {}", unseen.join(", "));
        let fix = "check with `reeve group ls` that the agent and its PostgreSQL are running";
        return Err(
            Failure::new(Exit::Found, what, "isolation is unverified until the check has run").fix(fix)
        );
    }
    Ok(())
}

async fn scan(args: ScanArgs, session: &Session) -> Result<(), Failure> {
    let wanted = match args.all {
        true => everybody(session).await?,
        false => args.tenants,
    };
    if args.trial.dry_run {
        return plan(&wanted, args.scheduling, session).await;
    }
    let (mut scans, mut unseen, mut left) = (Vec::new(), 0, Ok(()));
    for (i, tenant) in wanted.iter().enumerate() {
        // Each scan needs its own request id, so only the first scan uses the id from `--request-id`.
        let request_id = match i {
            0 => session.request_id(),
            _ => reeve_client::request_id(),
        };
        match scan_one(tenant, args.scheduling, request_id, session).await {
            Ok(scan) => scans.push(scan),
            // If only one tenant was named, its error is the command's error.
            Err(failure) if wanted.len() == 1 && !args.all => return Err(failure),
            Err(failure) if failure.exit == Exit::Interrupted => {
                left = Err(failure);
                break;
            }
            Err(failure) => {
                session.print_warning(&failure.to_string());
                unseen += 1;
            }
        }
    }
    let scans = Scans { scans };
    session.print(&scans)?;
    left.and_then(|()| all_stand(&scans, unseen))
}

/// Fails if a tenant failed its scan or could not be scanned.
fn all_stand(scans: &Scans, unseen: usize) -> Result<(), Failure> {
    let all = scans.scans.len() + unseen;
    let what = match (scans.broken(), unseen) {
        (0, 0) => return Ok(()),
        (0, _) => format!("{unseen} of {all} tenants could not be checked"),
        (broken, 0) => format!("{broken} of {all} tenants failed the isolation check"),
        (broken, _) => {
            format!("{broken} of {all} tenants failed the isolation check; {unseen} could not be checked")
        }
    };
    let fix = "docs/isolation.md explains each rule and how to fix it";
    Err(Failure::new(Exit::Found, what, "the details are listed above").fix(fix))
}

/// The scans that a dry run would start.
#[derive(Serialize)]
struct Plan {
    operations: Vec<Operation>,
}

/// Validates each scan without starting it.
async fn plan(wanted: &[String], scheduling: SchedulingArgs, session: &Session) -> Result<(), Failure> {
    let mut operations = Vec::new();
    for tenant in wanted {
        let request = v1::ScanIsolationRequest {
            request_id: reeve_client::request_id(),
            tenant: tenant.clone(),
            turn: scheduling.wire(),
            validate_only: true,
        };
        operations.push(dry_run::unborn(begin(request, session).await?));
    }
    let slugs: Vec<&str> = operations.iter().map(|one| one.tenant_slug.as_str()).collect();
    let would = format!("the isolation of {} would be checked", slugs.join(", "));
    dry_run::print_result(session, would, Plan { operations })
}

async fn scan_one(
    tenant: &str,
    scheduling: SchedulingArgs,
    request_id: String,
    session: &Session,
) -> Result<Scan, Failure> {
    let request = v1::ScanIsolationRequest {
        request_id,
        tenant: tenant.to_owned(),
        turn: scheduling.wire(),
        ..Default::default()
    };
    let operation = begin(request, session).await?;
    session.print_note(&format!("{tenant}: {}", operation.id));
    let ended = wait::until_ended(session, &operation.id).await?;
    match ended.state() {
        operation::State::Done | operation::State::Undone => Ok(Scan::from(ended)),
        _ => wait::verdict(&ended, ExpectedOutcome::Done).map(|()| Scan::from(ended)),
    }
}

async fn begin(request: v1::ScanIsolationRequest, session: &Session) -> Result<v1::Operation, Failure> {
    let stays = format!("{} was not scanned", request.tenant);
    let answer = session.api()?.databases().scan_isolation(session.ask(request)).await;
    let answer = answer.map_err(|status| Failure::from(status).doing(stays))?;
    let operation = answer.into_inner().operation;
    operation.ok_or_else(|| Failure::error("the registry returned no operation", "its answer is incomplete"))
}

async fn everybody(session: &Session) -> Result<Vec<String>, Failure> {
    let mut all = Vec::new();
    for state in [tenant::State::Active, tenant::State::Suspended] {
        let tenants = tenants::list(session, "", state).await?.0;
        all.extend(tenants.into_iter().map(|tenant| tenant.id));
    }
    Ok(all)
}
