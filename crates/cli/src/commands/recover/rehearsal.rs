//! `reeve recover --rehearse`: runs a real recovery in a temporary folder, reports the result, and deletes the folder.
//!
//! The rehearsal's cluster listens only on loopback, and only reads the stores.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Instant;

use anyhow::Context as _;
use reeve_domain::cluster::registry_restore::ownership::Takeover;
use reeve_domain::consequence::Kind;
use reeve_installer::layout::make_open_dir;
use reeve_installer::machine::Machine;

use super::check::{self, Purpose};
use super::report::Report;
use super::source::Source;
use super::{Recover, groups, restore_registry, start_registry};
use crate::commands::host::machine;
use crate::failure::Failure;
use crate::session::Session;
use crate::signals::{self, Signals};

/// Where the temporary folder goes by default. `/tmp` is often in memory, and too small for the databases.
const PARENT: &str = "/var/tmp";

pub(super) async fn run(args: &Recover, source: &Source, session: &Session) -> Result<(), Failure> {
    let (began, mut signals) = (Instant::now(), Signals::catch()?);
    signals::survive_hangup()?;
    let parent = args.machine.dir().unwrap_or(Path::new(PARENT));
    let folder = tempfile::Builder::new().prefix("reeve-rehearsal-").tempdir_in(parent).map_err(|error| {
        Failure::usage(format!("cannot create a folder in {}", parent.display()), error.to_string())
            .fix("name a folder with space for all databases, with --dir")
    })?;
    let path = std::path::absolute(folder.path()).map_err(anyhow::Error::from)?;
    // Under root, PostgreSQL runs as another user, who must reach its files.
    fs::set_permissions(&path, Permissions::from_mode(0o711)).context("cannot prepare the folder")?;
    let mut machine = Machine::for_rehearsal(&path)?;
    session.print_note(&format!("rehearsing in {}; the store is only read", path.display()));
    let rehearsed = signals.or(recover(args, source, &mut machine, session)).await;
    machine.stop().await;
    let removed = folder
        .close()
        .with_context(|| format!("cannot remove {}, which holds tenants' rows", path.display()));
    let report = rehearsed?.rehearsed_in(began.elapsed());
    session.print(&report)?;
    removed?;
    report.verdict()
}

async fn recover(
    args: &Recover,
    source: &Source,
    machine: &mut Machine,
    session: &Session,
) -> Result<Report, Failure> {
    let mut checked = check::run(source, Some(machine), None, &[], Purpose::Rehearsal).await?;
    if !args.accept_older_rows {
        let problem = check::outdated_registry(&checked, || source.newest_registry_backup());
        checked.problems.extend(problem);
    }
    machine::refuse(&checked.problems, session)?;
    let scratch = machine.folder().join("store");
    make_open_dir(&scratch)?;
    let takeover = Takeover::Rehearsal { scratch_url: format!("file://{}", scratch.display()) };
    let mut progress = restore_registry(source, machine, &args.admin, checked.postgres, &takeover, session)?;
    let admin = start_registry(None, machine, &progress, session).await?;
    // No application uses a rehearsal's tenants, so this machine may lack their locales, or have a newer PostgreSQL.
    let admin = admin.accepting(Kind::OtherSettings).accepting(Kind::MajorUpgrade);
    let recovered = groups::recover(machine, &mut progress, BTreeSet::new(), &admin).await?;
    Ok(Report::rehearsal(&progress, &recovered))
}
