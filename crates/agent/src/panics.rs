//! Ends the process when one of the agent's tasks or threads panics, or when a permanent task returns.
//!
//! Tokio would drop the task and go on, and an agent without its certificate renewal or its lease would look healthy.
//! The service manager starts the agent again, and it adopts the PostgreSQL that kept running.

use std::panic::AssertUnwindSafe;

use futures::FutureExt;

/// `EX_SOFTWARE` of `sysexits.h`.
const EXIT_CODE: i32 = 70;

tokio::task_local! {
    static CONTAINED: ();
}

/// From now on, any panic outside [`contain`] ends the process.
pub(crate) fn exit_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if CONTAINED.try_with(|_| ()).is_err() {
            tracing::error!("the agent exits after a panic; PostgreSQL keeps running");
            exit();
        }
    }));
}

/// Ends the process as a panic does.
pub(crate) fn exit_for_dead_task(task: &str) -> ! {
    tracing::error!(task, "the agent exits because a task has ended; PostgreSQL keeps running");
    exit()
}

#[allow(clippy::disallowed_methods, reason = "an orderly exit would stop PostgreSQL")]
fn exit() -> ! {
    std::process::exit(EXIT_CODE)
}

/// Runs `work`, and returns `None` if it panics, without ending the process.
///
/// Steps run inside this. If a step's panic ended the process, the registry would order that step again after each
/// restart, so one tenant could keep the agent down.
pub(crate) async fn contain<T>(work: impl Future<Output = T>) -> Option<T> {
    CONTAINED.scope((), AssertUnwindSafe(work).catch_unwind()).await.ok()
}
