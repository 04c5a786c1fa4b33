//! Catches the signals that would otherwise end an import before it has undone its changes to the source database.

use futures::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Exit, Failure};

/// Handlers for SIGINT, SIGTERM and SIGHUP. Once the handlers are installed, these signals do not terminate the
/// process, even after this value is dropped.
pub(super) struct Signals(Vec<Signal>);

impl Signals {
    pub(super) fn catch() -> Result<Signals, Failure> {
        let hangup = (!ignores_hangup()).then(SignalKind::hangup);
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup);
        let caught = kinds.map(signal).collect::<Result<_, _>>();
        caught
            .map(Signals)
            .map_err(|error| Failure::error("could not install a signal handler", error.to_string()))
    }

    pub(super) async fn next(&mut self) -> Failure {
        select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
        Failure::new(Exit::Interrupted, "interrupted", "")
    }
}

/// Whether SIGHUP is ignored, as under `nohup`. In that case no handler is installed, so that a hangup still cannot
/// interrupt the import.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}
