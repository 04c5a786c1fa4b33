//! `reeve tenant seal`: refuses the old logins of adopted tenants.

use clap::Args;
use reeve_client::v1;

use super::Targets;
use super::batch::{self, Request};
use super::old_logins::{Answers, OldLogin};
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

The dry run shows each old login, and when it was last seen. A tenant is left out if an old login has used it in the \
last five minutes. Only `reeve tenant release` admits the old logins again.";

/// Refuse the logins from before an adoption, and end their sessions
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Seal {
    #[command(flatten)]
    targets: Targets,
    /// Seal a tenant although an old login is in use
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
    let mut rows = Vec::new();
    for tenant in &tenants {
        let mut row = Row::of(tenant);
        match &tenant.adoption {
            Some(adoption) if adoption.sealed => row.result = Outcome::Skipped,
            Some(_) => check(&mut row, answers.of(tenant), args.force),
            // The registry gives the reason for its refusal.
            None => {}
        }
        row.request = Some(Request::Seal(v1::SealTenantRequest {
            tenant: tenant.id.clone(),
            force: args.force,
            turn: args.scheduling.wire(),
            ..Default::default()
        }));
        rows.push(row);
    }
    for row in rows.iter_mut().filter(|row| row.result == Outcome::Ready && !args.trial.dry_run) {
        // The operation gives the same warnings, for the time at which it seals.
        row.warnings.clear();
    }
    let sent = batch::run(session, &mut rows, WORDS, args.trial.dry_run).await;
    sent.and(report::conclude(session, &rows, logins_page(&rows), WORDS, args.trial.dry_run))
}

/// Refuses a row whose old logins are in use. The agent checks this again when it seals the database.
fn check(row: &mut Row, logins: Result<Vec<OldLogin>, String>, force: bool) {
    let logins = match logins {
        Ok(logins) => logins,
        Err(why) => {
            row.warnings.push(format!("the old logins were not checked: {why}"));
            return;
        }
    };
    row.warnings.extend(logins.iter().filter_map(OldLogin::cannot_be_refused));
    for login in logins.iter().filter(|login| login.in_use) {
        let in_use = format!("the old login {} was in use in the last five minutes", login.role);
        if login.administrator {
            row.refuse(format!("{in_use}; move its clients to the tenant's login"));
        } else if force {
            row.warnings.push(in_use);
        } else {
            row.refuse(format!("{in_use}; move its clients to the tenant's login, or add --force"));
        }
    }
    row.old_logins = Some(logins);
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
