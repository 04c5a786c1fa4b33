//! Catches the signals that would otherwise end a command before it has undone its changes.

use std::io;

use futures::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Exit, Failure};

/// Handlers for SIGINT and SIGTERM. Once the handlers are installed, these signals do not terminate the process, even
/// after this value is dropped.
pub(crate) struct Signals(Vec<Signal>);

impl Signals {
    pub(crate) fn catch() -> Result<Signals, Failure> {
        let caught = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().map(signal);
        caught.collect::<Result<_, _>>().map(Signals).map_err(not_installed)
    }

    /// Catches only Ctrl-C, so SIGTERM still terminates the process.
    pub(crate) fn catch_ctrl_c() -> Result<Signals, Failure> {
        signal(SignalKind::interrupt()).map(|caught| Signals(vec![caught])).map_err(not_installed)
    }

    pub(crate) async fn next(&mut self) -> Failure {
        select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
        Failure::new(Exit::Interrupted, "interrupted", "")
    }

    /// Runs `work` until a signal arrives. A signal that arrived earlier counts too.
    pub(crate) async fn or<T, E: Into<Failure>>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            interrupted = self.next() => Err(interrupted),
            result = work => result.map_err(Into::into),
        }
    }
}

/// Lets the process continue when its terminal closes. Tokio never removes a handler.
pub(crate) fn survive_hangup() -> Result<(), Failure> {
    signal(SignalKind::hangup()).map(drop).map_err(not_installed)
}

fn not_installed(error: io::Error) -> Failure {
    Failure::error("could not install a signal handler", error.to_string())
}
