//! `reeve tenant migrate`, `pin` and `unpin`: change a tenant's schema version, or keep it.

use clap::Args;
use reeve_client::v1::{self, HalfAppliedAction};
use serde::Serialize;

use super::get;
use crate::args::dry_run::DryRunArgs;
use crate::args::locks::LockArgs;
use crate::args::scheduling::SchedulingArgs;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, col, table};
use crate::schema;
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome, WaitArgs};

/// Migrate a tenant to another schema version while it stays in use
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant migrate cho-ray\n  reeve tenant migrate cho-ray --to 20240611_add_orders --dry-run\n  reeve tenant migrate cho-ray --to 4\n  reeve tenant migrate cho-ray --retry\n\nAn earlier version runs the down scripts. To migrate every tenant of a channel, use `reeve rollout start`."
)]
pub struct Migrate {
    /// Its id or slug
    tenant: String,
    /// A version's number or name; by default the one it is pinned at, or the channel's current one
    #[arg(id = "target", long = "to", value_name = "VERSION")]
    version: Option<String>,
    /// Resume a half-applied file at the statement that failed
    #[arg(long, group = "repair")]
    retry: bool,
    /// Record a half-applied file as applied, after you finished it by hand
    #[arg(long, group = "repair")]
    mark_applied: bool,
    /// Forget a half-applied file, after you undid it by hand
    #[arg(long, group = "repair")]
    mark_undone: bool,
    #[command(flatten)]
    locks: LockArgs,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    scheduling: SchedulingArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Keep a tenant at a schema version; rollouts skip it
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant pin cho-ray\n  reeve tenant pin cho-ray 4\n\nPinning migrates nothing; `reeve tenant migrate` takes a tenant to the version that it is pinned at."
)]
pub struct Pin {
    /// Its id or slug
    tenant: String,
    /// A version's number or name; by default the one it has
    #[arg(id = "target", value_name = "VERSION")]
    version: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Let rollouts migrate a pinned tenant again
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve tenant unpin cho-ray")]
pub struct Unpin {
    /// Its id or slug
    tenant: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn migrate(args: Migrate, session: &Session) -> Result<(), Failure> {
    let (tenant, _) = get(session, &args.tenant).await?;
    let (slug, channel) = (&tenant.slug, tenant.schema.clone().unwrap_or_default().channel);
    let action = match (args.retry, args.mark_applied, args.mark_undone) {
        (true, ..) => HalfAppliedAction::Retry,
        (_, true, _) => HalfAppliedAction::MarkApplied,
        (.., true) => HalfAppliedAction::MarkUndone,
        _ => HalfAppliedAction::Unspecified,
    };
    let request = v1::MigrateTenantRequest {
        request_id: session.request_id(),
        tenant: tenant.id.clone(),
        version: args.version.unwrap_or_default(),
        locks: args.locks.wire(),
        half_applied_action: action.into(),
        turn: args.scheduling.wire(),
        validate_only: args.trial.dry_run,
    };
    let response = session
        .api()?
        .migrations()
        .migrate_tenant(session.ask(request))
        .await;
    let not_migrated = format!("{slug} was not migrated");
    let response = response
        .map_err(|status| schema::refused(status, &not_migrated))?
        .into_inner();
    let (from, to) = (response.from_version, response.to_version);
    if args.trial.dry_run {
        let would = match from == to {
            true => format!("{slug} would stay at version {to}"),
            false => format!("{slug} would go from version {from} to {to}"),
        };
        let plan = Plan::new(&schema::get(session, &channel).await?, from, to);
        return args.trial.print(session, would, plan);
    }
    match wait::answer(session, response.operation, &args.wait, ExpectedOutcome::Done).await {
        Err(failure) if failure.exit == Exit::RolledBack => {
            let now = schema::of_tenant(session, &channel, &tenant.id).await;
            Err(now.map_or(failure.clone(), |now| stopped(failure, &now, &channel, to)))
        }
        result => result,
    }
}

/// Says where a migration that failed has left the tenant, and what to do.
fn stopped(failure: Failure, now: &v1::TenantSchema, channel: &str, target: u32) -> Failure {
    let (slug, version) = (&now.slug, now.version);
    let Some(half) = &now.half_applied else {
        let what = format!("{slug} did not reach version {target}, and is at version {version}");
        return Failure { what, ..failure }.fix(format!(
            "remove the cause and run this again; a file that no tenant has applied can be corrected with \
             `reeve schema push {channel} DIR --replace`"
        ));
    };
    let what = format!("{} is half-applied in {slug}", half.path);
    Failure::new(Exit::NeedsPerson, what, failure.why).fix(format!(
        "remove the cause, then `reeve tenant migrate {slug} --retry` resumes where it stopped; use --mark-applied \
         instead if you finish it by hand, or --mark-undone if you undo it"
    ))
}

/// The files that a migration would run.
#[derive(Debug, Serialize)]
struct Plan {
    from_version: u32,
    to_version: u32,
    files: Vec<PlannedFile>,
}

#[derive(Debug, Serialize)]
struct PlannedFile {
    version: u32,
    name: String,
    /// "up" or "down".
    direction: &'static str,
    path: String,
}

impl Plan {
    fn new(channel: &v1::SchemaChannel, from: u32, to: u32) -> Plan {
        let is_down = to < from;
        let between = (1..)
            .zip(&channel.versions)
            .filter(|(number, _)| (from.min(to) + 1..=from.max(to)).contains(number));
        let planned = between.map(|(version, migration)| {
            let file = migration
                .down_file
                .as_ref()
                .filter(|_| is_down)
                .or(migration.file.as_ref());
            PlannedFile {
                version,
                name: migration.name.clone(),
                direction: if is_down { "down" } else { "up" },
                path: file.map(|file| file.path.clone()).unwrap_or_default(),
            }
        });
        let mut files: Vec<PlannedFile> = planned.collect();
        if is_down {
            files.reverse();
        }
        Plan {
            from_version: from,
            to_version: to,
            files,
        }
    }
}

impl Show for Plan {
    fn page(&self) -> Page {
        let row = |file: &PlannedFile| {
            vec![
                file.version.to_string(),
                file.direction.to_owned(),
                file.path.clone(),
            ]
        };
        table(
            [col("VERSION"), col("DIRECTION"), col("FILE")],
            self.files.iter().map(row),
        )
        .or("no version's file would run")
    }
}

pub async fn pin(args: Pin, session: &Session) -> Result<(), Failure> {
    set_pin(
        session,
        &args.tenant,
        args.version.unwrap_or_default(),
        false,
        args.trial,
    )
    .await
}

pub async fn unpin(args: Unpin, session: &Session) -> Result<(), Failure> {
    set_pin(session, &args.tenant, String::new(), true, args.trial).await
}

async fn set_pin(
    session: &Session,
    tenant: &str,
    version: String,
    unpin: bool,
    trial: DryRunArgs,
) -> Result<(), Failure> {
    let verb = if unpin { "unpinned" } else { "pinned" };
    let request = v1::PinTenantRequest {
        request_id: session.request_id(),
        tenant: tenant.to_owned(),
        version,
        unpin,
        validate_only: trial.dry_run,
    };
    let response = session.api()?.migrations().pin_tenant(session.ask(request)).await;
    let response = response.map_err(|status| schema::refused(status, &format!("{tenant} was not {verb}")))?;
    super::print(
        response.into_inner().tenant,
        format!("{tenant} would be {verb}"),
        trial,
        session,
    )
}
