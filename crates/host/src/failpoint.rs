//! Points at which a test can pause the agent, in order to kill a process at that exact moment.
//!
//! Built with the feature `mutants` alone, and only in a process that is started with `REEVE_HOLD=FOLDER`: what is
//! shipped has no such place. A file `at` there names the moment (`create_roles forward before`); the agent writes
//! `here` when it has come to it, and goes on once `at` is gone.

/// A moment around a step, or within one.
#[derive(Clone, Copy, Debug)]
pub enum Failpoint {
    /// Nothing of it was done.
    Before,
    /// A password is written down here, and PostgreSQL has not heard of it.
    WrittenDown,
    /// PostgreSQL has it, and nobody has come in with it.
    Set,
    /// A backup is written and not committed, or a side database is loaded and not verified.
    Midway,
    /// Its goal is true, and nothing of that is on disk here.
    After,
    /// The outcome is in the journal, and nobody has heard of it.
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
