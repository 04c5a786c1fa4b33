//! `reeve tenant move-back`: returns a tenant to its former group, where its old database was kept after the last
//! move. The command first shows the writes that would be lost.

use clap::Args;
use reeve_client::v1;
use serde::Serialize;

use crate::args::confirm::{Confirmation, confirmed};
use crate::args::differences::DifferencesArgs;
use crate::args::dry_run::{DryRunArgs, finish};
use crate::commands::cdc::effects::Change;
use crate::commands::tenant;
use crate::failure::{Failure, refused};
use crate::output::{Page, Show, time, to_the_second};
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome, WaitArgs};

/// Return a tenant to its former group, with its data as of the move
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant move-back cho-ray --compare\n  reeve tenant move-back cho-ray --confirm cho-ray --accept-data-loss --offline\n\nEverything written since the move is lost; without --confirm, the command first lists the tables that changed. Moving back is possible for as long as the former database is kept, 7 days by default. It works even if the tenant is now on a newer PostgreSQL version. If both groups run the same version, use `reeve tenant move` instead, which loses nothing."
)]
pub struct MoveBack {
    /// The tenant's id or slug
    tenant: String,
    /// Only list what would be lost; this reads the whole database
    #[arg(long, conflicts_with_all = ["confirm", "dry_run", "no_wait"])]
    compare: bool,
    /// The tenant's slug, to confirm; prompted for on a terminal
    #[arg(long, value_name = "SLUG")]
    confirm: Option<String>,
    #[command(flatten)]
    differences: DifferencesArgs,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Serialize)]
struct Loss {
    tenant: String,
    to: String,
    /// Commits after this time are lost.
    data_time: String,
    /// The result of comparing the current data with the data at `data_time`. The lines list the differences, the
    /// parts that were not checked, and a summary count.
    comparison: Vec<String>,
}

pub async fn run(args: MoveBack, session: &Session) -> Result<(), Failure> {
    let (found, _) = tenant::get(session, &args.tenant).await?;
    let slug = found.slug;
    let mut request = v1::MoveTenantBackRequest {
        tenant: found.id,
        accept_differences: args.differences.accepts_any(),
        accept_row_differences: args.differences.accept_row_differences,
        ..Default::default()
    };
    let mut warning = format!("this loses everything written to {slug} since its move");
    if args.confirm.is_none() && !args.trial.dry_run {
        let loss = compare(session, &slug, request.clone()).await?;
        if args.compare {
            return session.print(&loss);
        }
        for line in &loss.comparison {
            session.print_note(line);
        }
        warning = loss.summary();
    }
    let confirmation = Confirmation { expected: &slug, stays: format!("{slug} was not moved back"), warning };
    request.confirm = confirmed(args.confirm, &confirmation, args.trial)?;
    (request.request_id, request.validate_only) = (session.request_id(), args.trial.dry_run);
    let response = session.api()?.backups().move_tenant_back(session.ask(request)).await;
    let response = response.map_err(refused(confirmation.stays))?.into_inner();
    let loss = Loss::of(&slug, &response);
    let streams = Change::RestoreOn(vec![(&slug, &loss.to)]).clauses(session, args.trial).await;
    let would = format!("{}{streams}", loss.summary());
    if !args.trial.dry_run {
        session.print_note(&would);
    }
    finish(session, would, response.operation, args.trial, &args.wait).await
}

async fn compare(session: &Session, slug: &str, request: v1::MoveTenantBackRequest) -> Result<Loss, Failure> {
    let request =
        v1::MoveTenantBackRequest { request_id: reeve_client::request_id(), compare_only: true, ..request };
    let response = session.api()?.backups().move_tenant_back(session.ask(request)).await;
    let response = response.map_err(refused(format!("{slug} cannot be moved back")))?.into_inner();
    let mut loss = Loss::of(slug, &response);
    let id = wait::started(response.operation)?.id;
    session.print_note(&format!(
        "comparing {slug} with its former database on {} (reeve op watch {id})",
        loss.to
    ));
    let ended = wait::quietly(session, &id).await?;
    wait::verdict(&ended, ExpectedOutcome::Done)?;
    loss.comparison = ended.steps.into_iter().flat_map(|step| step.proof).collect();
    Ok(loss)
}

impl Loss {
    fn of(slug: &str, response: &v1::MoveTenantBackResponse) -> Loss {
        Loss {
            tenant: slug.to_owned(),
            to: response.to_group.clone(),
            data_time: time(response.data_time),
            comparison: Vec::new(),
        }
    }

    fn summary(&self) -> String {
        let since = to_the_second(&self.data_time);
        format!("going back to {} loses every write of {} since {since}", self.to, self.tenant)
    }
}

impl Show for Loss {
    fn page(&self) -> Page {
        Page::sentences(self.summary()).and(Page::sentences(self.comparison.join("\n")))
    }
}
