//! `reeve tenant import --follow`: copies a live database (the source) while it takes writes. At the switch to the new
//! tenant, the source is closed to all sessions.
//!
//! The library module `reeve_import::follow` does the work on the source. This module connects the library to the
//! registry and the agent, and prints the library's progress messages.

mod calls;
mod ending;
mod needs;

use clap::Args;
use reeve_client::v1;
use reeve_domain::backup::restore::differences::Accept;
use reeve_import::follow::{Address, Foreign, Needs, Options, Run};
use serde::Serialize;

use self::calls::NewTenant;
use super::{Import, history_table, recover};
use crate::args::dry_run;
use crate::args::moving::{SwitchArgs, SwitchMode};
use crate::commands::tenant::create;
use crate::failure::Failure;
use crate::output::{Page, Show};
use crate::session::Session;
use crate::signals::Signals;

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct FollowArgs {
    /// Copy a live database while it keeps accepting writes
    ///
    /// At the switch to the new tenant, the source database is closed to all sessions. Needs PostgreSQL 13 or later.
    #[arg(long, conflicts_with_all = ["no_wait", "encoding"])]
    pub(super) follow: bool,
    #[command(flatten)]
    switching: SwitchArgs,
    /// With --follow: give up if the source keeps more WAL than this for the import
    #[arg(long, value_parser = crate::args::size::with_unit, default_value = "10GB", value_name = "SIZE", requires = "follow")]
    max_retained_wal: u64,
    /// Import nothing; only clean up after a killed `--follow` import
    ///
    /// Removes the objects that the killed import left in the database given by --from. No SLUG is needed.
    #[arg(long)]
    pub(super) clean_up: bool,
}

impl FollowArgs {
    pub(super) fn check(&self) -> Result<(), Failure> {
        if !self.follow && !self.switching.is_default() {
            let failure = Failure::usage("--switch, --max-pause and --transaction-wait need --follow", "");
            return Err(failure.fix("add --follow, or leave them out"));
        }
        Ok(())
    }

    pub(super) fn order(&self) -> v1::Import {
        v1::Import { follow: self.follow, switch_mode: self.switching.mode().into(), ..Default::default() }
    }
}

/// Returns the operation once the tenant is active, or `None` for a dry run.
pub(super) async fn run(import: &mut Import, session: &Session) -> Result<Option<v1::Operation>, Failure> {
    let mut signals = Signals::catch()?;
    let address = Address::parse(&import.from)?;
    let origin = address.origin();
    signals.or(recover::wait_for_earlier(&import.create.slug, import.label(), &origin, session)).await?;
    signals.or(import.create.choose_defaults(session)).await?;
    signals.or(check_order(import, session)).await?;
    let channel = import.channel(session).await;
    let foreign = signals.or(Box::pin(recover::open_source(import, &address, session))).await?;
    let leftovers = signals.or(foreign.leftovers()).await?;
    let FollowArgs { switching, max_retained_wal, .. } = import.following;
    let (closer, abandoned_slots) = needs::show(
        signals.or(Needs::check(&foreign, switching.max_pause)).await?,
        &leftovers,
        max_retained_wal,
        session,
    )?;
    needs::check_idle_slots(&abandoned_slots, import, session)?;
    if import.create.trial.dry_run {
        // Close these connections before the dry run reads the whole source database. While they are open, a real
        // import of that database cannot start.
        drop(closer);
        drop(foreign);
        let (dump, order) = signals.or(import.read(&channel, None, session)).await?;
        return signals.or(import.dry_run(dump, order, &channel, session)).await.map(|()| None);
    }
    signals.or(foreign.remove_leftovers(&leftovers, session)).await?;

    let options = Options {
        slug: import.create.slug.clone(),
        is_switch_manual: switching.switch_mode == SwitchMode::Manual,
        max_pause: switching.max_pause,
        transaction_wait: switching.transaction_wait,
        max_retained_wal,
        accept_differences: Accept::new(
            import.differences.accepts_any(),
            import.differences.accept_row_differences,
        ),
        abandoned_slots,
    };
    let run = Run::new(&foreign, &closer, options, session);
    let table = history_table(&channel);
    let mut tenant = NewTenant { import, channel: &channel, session };
    let ended = signals.or(run.copy(&mut tenant, &table)).await;
    ending::conclude(&run, ended, session).await.map(Some)
}

/// Validates the new tenant with the registry, before the source is touched.
async fn check_order(import: &Import, session: &Session) -> Result<(), Failure> {
    let request = v1::CreateTenantRequest {
        import: Some(import.following.order()),
        validate_only: true,
        ..create::order(&import.create, 0, reeve_client::request_id())?
    };
    let response = session.api()?.tenants().create_tenant(session.ask(request)).await;
    response.map(drop).map_err(|status| import.refused(status.into()))
}

#[derive(Serialize)]
struct Removed {
    publications: Vec<String>,
}

impl Show for Removed {
    fn page(&self) -> Page {
        Page::from(match self.publications.is_empty() {
            true => "nothing to remove".to_owned(),
            false => "removed what earlier imports left on the source".to_owned(),
        })
    }
}

pub(super) async fn clean_up(import: &Import, session: &Session) -> Result<(), Failure> {
    let address = Address::parse(&import.from)?;
    let foreign = Foreign::open(&address).await?;
    let publications = foreign.leftovers().await?;
    if import.create.trial.dry_run && !publications.is_empty() {
        let would = format!("the publication {} would be removed", publications.join(", "));
        return dry_run::print_result(session, would, Removed { publications });
    }
    foreign.remove_leftovers(&publications, session).await?;
    session.print(&Removed { publications })
}
