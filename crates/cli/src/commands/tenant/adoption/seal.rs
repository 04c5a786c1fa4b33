//! `reeve tenant seal`: refuses the old logins of adopted tenants.

use clap::Args;
use reeve_client::v1;
use reeve_domain::consequence::{Consequence, Kind};
use reeve_domain::tenant::adoption::watch::{self, Sighting};

use super::Targets;
use super::batch::{self, Request};
use super::old_logins::{Answers, OldLogin, now};
use super::report::{self, Outcome, Row, Words};
use crate::args::dry_run::DryRunArgs;
use crate::args::scheduling::SchedulingArgs;
use crate::failure::Failure;
use crate::output::{Page, col, table, wrap};
use crate::session::Session;

const WORDS: Words = Words { done: "sealed", skipped: "already sealed" };
const HELP: &str = "Examples:
  reeve tenant seal --all --dry-run
  reeve tenant seal acme globex
  reeve tenant seal --channel app --force

The dry run shows each old login, and when it was last seen. A tenant is left out until its old logins have been \
watched for five minutes, and have had no session in that time. Only `reeve tenant release` admits the old logins again.";

/// Refuse the logins from before an adoption, and end their sessions
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Seal {
    #[command(flatten)]
    targets: Targets,
    /// Seal a tenant although an old login may be in use
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    scheduling: SchedulingArgs,
}

pub async fn run(args: Seal, session: &Session) -> Result<(), Failure> {
    let tenants = args.targets.fetch(session).await?;
    let only = match tenants.as_slice() {
        [tenant] => tenant.id.as_str(),
        _ => "",
    };
    let answers = Answers::fetch(only, session).await;
    let (mut rows, mut risks) = (Vec::new(), Vec::new());
    for tenant in &tenants {
        let (mut row, mut risk) = (Row::of(tenant), None);
        match &tenant.adoption {
            Some(adoption) if adoption.sealed => row.result = Outcome::Skipped,
            Some(_) => risk = check(&mut row, answers.of(tenant)),
            // The registry gives the reason for its refusal.
            None => {}
        }
        rows.push(row);
        risks.push(risk);
    }
    // One question covers all tenants. A dry run gets the consequences from the registry.
    let found: Vec<Consequence> = risks.iter().flatten().cloned().collect();
    let is_accepted = !args.trial.dry_run && session.check_consequences(&found, false).is_ok();
    for ((row, risk), tenant) in rows.iter_mut().zip(risks).zip(&tenants) {
        row.request = Some(Request::Seal(v1::SealTenantRequest {
            tenant: tenant.id.clone(),
            force: args.force || (is_accepted && risk.is_some()),
            turn: args.scheduling.wire(),
            ..Default::default()
        }));
        row.needs_force = args.trial.dry_run && !args.force && risk.is_some();
        if let Some(risk) = risk.filter(|_| !is_accepted && !args.trial.dry_run) {
            row.refuse(format!("{} (--{})", risk.description, Kind::OldLoginInUse.flag()));
        }
    }
    for row in rows.iter_mut().filter(|row| row.result == Outcome::Ready && !args.trial.dry_run) {
        // The operation gives the same warnings, for the time at which it seals.
        row.warnings.clear();
    }
    let sent = batch::run(session, &mut rows, WORDS, args.trial.dry_run).await;
    sent.and(report::conclude(session, &rows, logins_page(&rows), WORDS, args.trial.dry_run))
}

/// Returns the consequence of sealing the row's tenant. Refuses the row if an administrator is in use, because sealing
/// cannot refuse that login.
fn check(row: &mut Row, logins: Result<Vec<OldLogin>, String>) -> Option<Consequence> {
    let logins = match logins {
        Ok(logins) => logins,
        Err(why) => return watch::consequence(&row.slug, Err(why.as_str()), now()),
    };
    row.warnings.extend(logins.iter().filter_map(OldLogin::cannot_be_refused));
    for login in logins.iter().filter(|login| login.in_use && login.administrator) {
        row.refuse(format!(
            "the old login {} was in use in the last five minutes; move its clients to the tenant's login",
            login.role
        ));
    }
    let watched: Vec<Sighting> = logins.iter().map(|login| login.sighting.clone()).collect();
    row.old_logins = Some(logins);
    watch::consequence(&row.slug, Ok(watched.as_slice()), now()).filter(|_| row.result == Outcome::Ready)
}

fn logins_page(rows: &[Row]) -> Page {
    let mut cells = Vec::new();
    for row in rows {
        let logins = row.old_logins.iter().flatten();
        cells.extend(logins.map(|login| vec![row.slug.clone(), login.label(), login.last_seen()]));
    }
    match cells.is_empty() {
        true => Page::default(),
        false => table([col("TENANT"), col("OLD LOGIN"), wrap("LAST SEEN")], cells),
    }
}
