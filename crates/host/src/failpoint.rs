//! Points at which a test can pause the agent, in order to kill a process at that exact moment.
//!
//! Failpoints work only with the feature `mutants`, in a process that is started with `REEVE_HOLD=FOLDER`. The test
//! writes the moment, such as `create_roles forward before`, to the file `at` in that folder. When the agent reaches
//! that moment, it writes the file `here` and pauses until `at` is removed.

/// A moment around a step, or within one.
#[derive(Clone, Copy, Debug)]
pub enum Failpoint {
    /// The step has not begun.
    Before,
    /// The agent has saved a password's checksum, and PostgreSQL does not have the password yet.
    WrittenDown,
    /// PostgreSQL has the password, but the agent has not yet tested it by logging in.
    Set,
    /// A backup is written but not yet committed, or a dump is loaded into a new database but not yet verified.
    Midway,
    /// A move's copy has caught up, and the tenant's clients are not paused yet.
    BeforeHold,
    /// A move has closed the source database to clients, and has not applied the last changes to the copy yet.
    Closed,
    /// A move's copy is complete, but the move's step has not returned yet.
    BeforeReport,
    /// The step is done, and the journal does not have its outcome yet.
    After,
    /// The outcome is in the journal, and has not been reported.
    Journaled,
}

#[cfg(not(feature = "mutants"))]
pub async fn at(_step: &str, _undo: bool, _moment: Failpoint) {}

#[cfg(feature = "mutants")]
pub async fn at(step: &str, undo: bool, moment: Failpoint) {
    const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);
    let Some(folder) = std::env::var_os("REEVE_HOLD").map(std::path::PathBuf::from) else {
        return;
    };
    let moment = match moment {
        Failpoint::Before => "before",
        Failpoint::WrittenDown => "written_down",
        Failpoint::Set => "set",
        Failpoint::Midway => "midway",
        Failpoint::BeforeHold => "before_hold",
        Failpoint::Closed => "closed",
        Failpoint::BeforeReport => "before_report",
        Failpoint::After => "after",
        Failpoint::Journaled => "journaled",
    };
    let way = if undo { "undo" } else { "forward" };
    let this = format!("{step} {way} {moment}");
    let wanted = || std::fs::read_to_string(folder.join("at")).is_ok_and(|at| at == this);
    if !wanted() || std::fs::write(folder.join("here"), &this).is_err() {
        return;
    }
    while wanted() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
