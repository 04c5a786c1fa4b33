//! Points at which a test can pause a takeover or a give-back, in order to kill the command at that exact moment.
//!
//! Failpoints work only with the feature `mutants`, in a process that is started with `REEVE_HOLD=FOLDER`. The test
//! writes the moment, such as `takeover stopped`, to the file `at` in that folder. When the command reaches that
//! moment, it writes the file `here` and pauses until `at` is removed.

#[derive(Clone, Copy)]
pub(super) enum Failpoint {
    /// The files, the role and the drop-ins exist, and the agent has not joined.
    Preparing,
    /// The server has stopped, and still belongs to its former manager.
    Stopped,
    /// The server belongs to the agent, which has not started.
    Active,
    /// The agent and the server have stopped, and the server still belongs to the agent.
    GivingBack,
    /// The former manager runs the server, which still has Reeve's roles.
    Cleaning,
}

#[cfg(not(feature = "mutants"))]
pub(super) fn at(_moment: Failpoint) {}

#[cfg(feature = "mutants")]
pub(super) fn at(moment: Failpoint) {
    let Some(folder) = std::env::var_os("REEVE_HOLD").map(std::path::PathBuf::from) else {
        return;
    };
    let this = match moment {
        Failpoint::Preparing => "takeover preparing",
        Failpoint::Stopped => "takeover stopped",
        Failpoint::Active => "takeover active",
        Failpoint::GivingBack => "takeover giving-back",
        Failpoint::Cleaning => "takeover cleaning",
    };
    let wanted = || std::fs::read_to_string(folder.join("at")).is_ok_and(|at| at == this);
    if !wanted() || std::fs::write(folder.join("here"), this).is_err() {
        return;
    }
    while wanted() {
        std::thread::sleep(super::POLL);
    }
}
