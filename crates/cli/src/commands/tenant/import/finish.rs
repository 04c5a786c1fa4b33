//! `--migrate` and `--backup`: the work on an imported tenant once it is active.

use clap::Args;
use reeve_client::v1;
use reeve_proto::review::ACCEPT_KEY;

use crate::args::scheduling::SchedulingArgs;
use crate::commands::backup::summary_of;
use crate::commands::cdc;
use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome};

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct FinishArgs {
    /// Once the tenant is active, apply the migrations that it lacks
    #[arg(long, conflicts_with = "no_wait")]
    pub(super) migrate: bool,
    /// Once the tenant is active, take its first backup
    #[arg(long, conflicts_with = "no_wait")]
    backup: bool,
}

impl FinishArgs {
    /// Does nothing that is already done, so a repeated import can call it again.
    pub(super) async fn run(self, slug: &str, session: &Session) -> Result<(), Failure> {
        let failed = |what: &str, command: &str, failure: Failure| {
            let failure = failure.doing(format!("{slug} is imported and active, but {what}"));
            failure.fix(format!("remove the cause, and run `reeve {command} {slug}`"))
        };
        let migrated = if self.migrate { migrate(slug, session).await } else { Ok(()) };
        // A failed migration does not skip the backup, because the tenant may hold the only live data by now.
        let taken = match &migrated {
            _ if !self.backup => Ok(()),
            Err(failure) if failure.exit == Exit::Interrupted => Err(Failure::error("interrupted", "")),
            _ => back_up(slug, session).await,
        };
        let taken = taken.map_err(|failure| failed("not backed up", "backup create", failure));
        if let (Err(_), Err(failure)) = (&migrated, &taken) {
            session.print_warning(&format!("error: {failure}"));
        }
        let not_migrated = |failure: Failure| {
            let failure = failed("not migrated", "tenant migrate", failure);
            let fix = format!(
                "{}. If a migration is meant to drop values, add --accept-data-loss there",
                failure.fix
            );
            failure.fix(fix)
        };
        migrated.map_err(not_migrated).and(taken)
    }
}

async fn migrate(slug: &str, session: &Session) -> Result<(), Failure> {
    let send = async |validate_only: bool| -> Result<v1::MigrateTenantResponse, Failure> {
        let request = v1::MigrateTenantRequest {
            request_id: reeve_client::request_id(),
            tenant: slug.to_owned(),
            turn: SchedulingArgs::queued().wire(),
            validate_only,
            ..Default::default()
        };
        // The import's --accept-data-loss concerns the source, not the values that a migration drops.
        let mut request = session.ask(request);
        request.metadata_mut().remove(ACCEPT_KEY);
        Ok(session.api()?.migrations().migrate_tenant(request).await?.into_inner())
    };
    // A source may be ahead of the channel's current version. Migrating would then run down scripts.
    let planned = send(true).await?;
    if planned.to_version <= planned.from_version {
        return Ok(());
    }
    tokio::select! {
        () = cdc::until_first_snapshots_end(session, slug) => {}
        _ = tokio::signal::ctrl_c() => {
            return Err(Failure::new(Exit::Interrupted, "stopped waiting for a change stream", "interrupted"));
        }
    }
    session.phase("migrating");
    until_done(send(false).await?.operation, session).await
}

async fn back_up(slug: &str, session: &Session) -> Result<(), Failure> {
    if summary_of(session, slug).await?.backups > 0 {
        return Ok(());
    }
    session.phase("backing up");
    let request = v1::CreateBackupRequest {
        request_id: reeve_client::request_id(),
        tenant: slug.to_owned(),
        validate_only: false,
    };
    let response = session.api()?.backups().create_backup(session.ask(request)).await?;
    until_done(response.into_inner().operation, session).await
}

async fn until_done(operation: Option<v1::Operation>, session: &Session) -> Result<(), Failure> {
    let ended = wait::until_ended(session, &wait::started(operation)?.id).await?;
    wait::verdict(&ended, ExpectedOutcome::Done)
}
