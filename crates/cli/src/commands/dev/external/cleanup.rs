//! Removes the databases and roles that `reeve dev` has created in a user's PostgreSQL server. Also reports the
//! databases and roles that a killed run has left behind.

use sqlx::PgConnection;

use super::objects::Objects;
use super::records::LockedRun;
use super::release;
use super::server::UserServer;
use crate::failure::Failure;

const NAMES_SHOWN: usize = 5;

/// Runs `reeve dev --postgres URL --clean`.
///
/// Removes the databases and roles of abandoned runs of `reeve dev`. A run that used `--persist DIR` counts as
/// abandoned if DIR is missing, but the user may only have moved DIR. Cleaning up such a run therefore requires
/// `force`.
pub(in crate::commands::dev) async fn clean(url: &str, force: bool) -> Result<(), Failure> {
    let server = super::log_in(url).await?;
    // If an earlier run was killed, its agent may still be running. Stop that agent first, or it would recreate the
    // databases and roles that are dropped below.
    reeve_local::stop_orphans()?;
    let mut session = server.connect().await?;
    let abandoned = abandoned(&server, &mut session).await?;
    if abandoned.is_empty() {
        say!("nothing to remove: {} has no known leftovers from earlier runs of `reeve dev`", server.url);
    }
    let mut kept = Vec::new();
    for (run, objects) in abandoned {
        match run.run.persist.as_ref().filter(|_| !force) {
            Some(dir) => kept.push(format!("the fleet that was in {} has {objects}", dir.display())),
            None => remove_run(&server, run).await?,
        }
    }
    if kept.is_empty() {
        return Ok(());
    }
    let failure = Failure::usage("a persisted fleet was not removed", kept.join("; "));
    Err(failure.fix("if its folder was moved, move it back; to delete its data, add --force"))
}

/// Releases the databases that a run has adopted. Then drops the run's own databases and roles, and verifies that none
/// is left. After a failure, the run's record stays, so that `--clean` can continue.
pub(super) async fn remove_run(server: &UserServer, run: LockedRun) -> Result<(), Failure> {
    let removed = async {
        let (mut session, cluster_id) = (server.connect().await?, run.run.cluster_id.as_str());
        Objects::end_sessions(&mut session, cluster_id).await?;
        release::all(server, cluster_id, &Objects::find(&mut session, cluster_id).await?.adopted).await?;
        Objects::remove(&mut session, cluster_id).await
    };
    let removed = removed.await.map_err(|failure| {
        let failure = failure
            .doing(format!("the fleet's databases and roles were not all removed from {}", server.url));
        let force = run.run.persist.as_ref().map_or("", |_| " --force");
        failure.fix(format!("when the cause is fixed, run: {}{force}", command(&server.url.argument())))
    })?;
    say!("removed {removed} from {}, and verified that none is left", server.url);
    Ok(run.forget()?)
}

pub(super) async fn report_abandoned(server: &UserServer, session: &mut PgConnection) -> Result<(), Failure> {
    for (_, objects) in abandoned(server, session).await? {
        say!("  warning: an earlier run left {objects} in this server: {}", some_of(&objects.names()));
        say!("    To remove them: {}", command(&server.url.argument()));
        if !objects.adopted.is_empty() {
            let names: Vec<String> = objects.adopted.iter().map(|(_, name)| name.clone()).collect();
            say!("    That also releases the databases that it adopted: {}", some_of(&names));
        }
    }
    Ok(())
}

pub(super) fn command(url: &str) -> String {
    format!("reeve dev --postgres {url} --clean")
}

/// The first few names, and how many more there are.
pub(super) fn some_of(names: &[String]) -> String {
    match names.split_at_checked(NAMES_SHOWN) {
        Some((shown, more)) if !more.is_empty() => format!("{} and {} more", shown.join(", "), more.len()),
        _ => names.join(", "),
    }
}

/// Returns the abandoned runs that have databases or roles in this server. Prints a note for each abandoned run that
/// used another server.
async fn abandoned(
    server: &UserServer,
    session: &mut PgConnection,
) -> Result<Vec<(LockedRun, Objects)>, Failure> {
    let mut found = Vec::new();
    for run in LockedRun::abandoned()? {
        let objects = Objects::find(session, &run.run.cluster_id).await?;
        if !objects.is_empty() {
            found.push((run, objects));
        } else if run.run.url == server.url.argument() {
            run.forget()?;
        } else {
            say!("  note: an earlier run may have left databases and roles in another server (not checked)");
            say!("    To remove them: {}", command(&run.run.url));
            say!("    If that server is gone, delete {}", run.path().display());
        }
    }
    Ok(found)
}
