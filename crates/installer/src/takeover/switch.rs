//! Restarts the server under the agent, or under its former manager. Writes stop only within these functions.

use std::time::{Duration, Instant};

use reeve_cli_core::Caller;
use reeve_cli_core::failure::{Exit, Failure};

use super::agent::Agent;
use super::failpoint::{self, Failpoint};
use super::journal::{Journal, Stage};
use super::server::Server;
use super::{POLL, debian, files, units};
use crate::process::systemctl;

/// How long the agent may take to start the postmaster, and a ready server to admit the superuser.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to ask whether the agent has failed. Asking systemd takes processor time from the start.
const FAILURE_POLL: Duration = Duration::from_secs(2);
/// The first checkpoint writes most changed pages, and the second those that changed meanwhile. Little is then left
/// for the shutdown, whatever the server's size.
const CHECKPOINTS: &str = "CHECKPOINT; CHECKPOINT;";

/// Restarts the server under the agent. If that fails, restarts it under its former manager.
pub(super) fn forward(journal: &mut Journal, agent: &Agent, caller: &dyn Caller) -> Result<(), Failure> {
    // After a reboot, the agent may have finished the switch by itself, and may have tenants by now.
    let is_in_use = journal.server.is_reeves() && journal.server.postmaster().is_some();
    let stopped_for = match to_agent(journal, agent, caller) {
        Ok(stopped_for) => stopped_for,
        Err(failure) if is_in_use => return Err(failure),
        Err(cause) => return Err(roll_back(journal, agent, cause)),
    };
    journal.enter(Stage::Running, agent.folder())?;
    caller.info(&match stopped_for {
        Some(time) => format!("Reeve runs the server; writes stopped for {:.1} s", time.as_secs_f64()),
        None => "Reeve runs the server".to_owned(),
    });
    if agent.has_unit() {
        // A unit's stop command fails if the server has already stopped. The other units have nothing to reset.
        for unit in journal.manager.units() {
            let _ = systemctl(&["reset-failed", unit]);
        }
        // Debian's generator reads start.conf.
        units::reload()?;
    }
    Ok(())
}

/// Returns how long writes stopped, if this run has stopped them.
fn to_agent(journal: &mut Journal, agent: &Agent, caller: &dyn Caller) -> Result<Option<Duration>, Failure> {
    let mut stopped_at = None;
    if !journal.server.is_reeves() {
        // The agent's unit waits for this target, which may take seconds. It starts even if the target fails.
        let _ = agent.control(&["start", "network-online.target"]);
        let is_running = journal.server.postmaster().is_some();
        if journal.stage == Stage::Preparing {
            // Until now, the former rules would have applied to this superuser. If the server has stopped meanwhile,
            // this fails, because the agent could never log in.
            journal.server.execute("postgres", "ALTER ROLE ctl_agent LOGIN;")?;
        }
        journal.enter(Stage::Switching, agent.folder())?;
        if is_running {
            caller.info("writing a checkpoint, then restarting the server");
            journal.server.execute("postgres", CHECKPOINTS)?;
            stopped_at = Some(Instant::now());
        }
        journal.manager.stop(&journal.server)?;
        failpoint::at(Failpoint::Stopped);
        if journal.server.postmaster().is_some() {
            let failure = Failure::new(Exit::Conflict, "another program has started the server again", "");
            return Err(failure.fix("stop the program that watches the server"));
        }
    }
    let server = &journal.server;
    files::activate(server)?;
    if let Some(cluster) = &journal.manager.debian {
        files::disable(server, cluster)?;
        debian::shield(server, cluster)?;
    }
    failpoint::at(Failpoint::Active);
    agent.start()?;
    wait_for_login(server, agent)?;
    Ok(stopped_at.map(|at| at.elapsed()))
}

/// Waits until the former superuser can log in at the former socket. Crash recovery may take any time.
fn wait_for_login(server: &Server, agent: &Agent) -> Result<(), Failure> {
    let (mut waiting_since, mut asked_at) = (Instant::now(), Instant::now());
    let (mut why, mut starting) = ("it has not started PostgreSQL".to_owned(), None);
    loop {
        if server.is_ready() {
            match server.psql("postgres", "SELECT 1;") {
                Ok(_) => return Ok(()),
                Err(failure) => why = format!("{}: {}", failure.what, failure.why),
            }
        } else if let Some(pid) = server.postmaster()
            && *starting.get_or_insert(pid) == pid
        {
            waiting_since = Instant::now();
        }
        if asked_at.elapsed() > FAILURE_POLL {
            if agent.has_failed() || waiting_since.elapsed() > START_TIMEOUT {
                let failure = Failure::error("the agent cannot run the server", why);
                return Err(failure
                    .fix(format!("read {}, correct the cause, and run the command again", agent.log())));
            }
            asked_at = Instant::now();
        }
        std::thread::sleep(POLL);
    }
}

/// Returns to the stage `Preparing`. Returns the error to report.
fn roll_back(journal: &mut Journal, agent: &Agent, cause: Failure) -> Failure {
    let undone = back(journal, agent)
        .and_then(|()| journal.enter(Stage::Preparing, agent.folder()))
        .and_then(|()| journal.server.execute("postgres", "ALTER ROLE ctl_agent NOLOGIN;"));
    match undone {
        Ok(_) => cause.doing("the server was not taken over, and runs as before"),
        Err(failure) => {
            let first =
                format!("the takeover failed ({}: {}), and was not fully undone", cause.what, cause.why);
            failure.doing(first)
        }
    }
}

/// Makes the former manager run the server, with its former files.
pub(super) fn back(journal: &Journal, agent: &Agent) -> Result<(), Failure> {
    let server = &journal.server;
    if server.is_reeves() {
        if server.is_ready() {
            // The checkpoints only shorten the stop.
            let _ = server.execute("postgres", CHECKPOINTS);
        }
        agent.stop()?;
        // An agent that has crashed leaves its server running.
        server.stop()?;
        failpoint::at(Failpoint::GivingBack);
        if let Some(cluster) = &journal.manager.debian {
            debian::unshield(server, cluster)?;
            files::enable(server, cluster)?;
        }
        files::deactivate(server)?;
    }
    files::restore_log(server)?;
    journal.manager.start(server)
}
